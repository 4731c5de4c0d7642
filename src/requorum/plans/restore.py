"""Plan a restore: a rebuild from one snapshot or revision, which may stop a serving cluster and always bumps."""

from collections.abc import Iterator
from dataclasses import replace

from requorum.base.errors import NoSource, Refused, RequorumError, Unreachable
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.plans import discarded, gates, key_files, outlines, purposes, recover
from requorum.plans.choices import NO_EXCLUSIONS, Exclusions
from requorum.plans.losses import suffix
from requorum.plans.model import Plan, Restore
from requorum.plans.route import Route, Users
from requorum.survey.evidence import identity
from requorum.survey.evidence.backup_order import taken_at
from requorum.survey.evidence.bases import find_base
from requorum.survey.evidence.codes import KEY_CODES
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.member_state import describe_not_examined
from requorum.survey.evidence.model import DbEvidence, SnapshotEvidence, Survey, Unknown
from requorum.verdict.checks import leftovers, packing
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import describe_source, format_utc
from requorum.verdict.model import Loss, Source, Verdict
from requorum.verdict.recovery import loss_rules
from requorum.verdict.recovery.candidates import Candidate, to_source
from requorum.verdict.recovery.snapshots import candidate_of

UNCHANGED = "nothing was changed"
COUNT_SCOPE = "the number covers only the data that is replaced, and not what any earlier wipe or restore removed"
_NOT_FINAL = Loss(at_most=-1, exact=False, why=("clients can write until etcd is stopped",), unproven="")
_USERS: dict[Users, str] = {
    "current": "stay as they are",
    "db": "will be as etcd last saved them in its db, without any later change that is only in the WAL",
    "snapshot": "will be those in the snapshot",
    "revision": "go back to that revision too",
}


def usable_snapshot(survey: Survey, verdict: Verdict, location: str) -> SnapshotEvidence:
    """Return the snapshot that the operator supplied to the survey as ``location``.

    Raises NoSource if it is unreadable or damaged, and Refused if it must not be restored.
    """
    supplied = [snapshot for snapshot in survey.snapshots if not snapshot.found]
    hint = "check the path, or name another snapshot"
    if len(supplied) > 1:  # an archive also supplies its other entries
        supplied = [file for file in supplied if location in (file.path, f"{file.host}:{file.path}")]
    if not supplied:
        raise NoSource(f"no snapshot was found at {location}", changed=UNCHANGED, hint=hint)
    snapshot, db = supplied[0], supplied[0].db
    if isinstance(db, Unknown):
        if db.code in KEY_CODES:
            hint = "rerun this command with the backup's private key, or name another snapshot"
            error = NoSource(f"cannot read {location}: {db.unknown}", changed=UNCHANGED, hint=hint)
            error.needs = "key"
            raise error
        if db.code == "store-failed":
            raise RequorumError(f"{location}: {db.unknown}", code="store-failed", changed=UNCHANGED)
        down = any(host.unreachable for host in survey.hosts if host.name == snapshot.host)
        raise (Unreachable if down else NoSource)(f"cannot read {location}: {db.unknown}", changed=UNCHANGED, hint=hint)
    if not db.sound:
        damage = db.faults[0].detail if db.faults else "revisions are missing"
        hint = "name another snapshot, or run `requorum salvage PATH -o FILE` on a local copy and restore the result"
        raise NoSource(f"{location} is damaged: {damage}", changed=UNCHANGED, hint=hint)
    for member in survey.members:
        running = member.known_process is not None and member.known_process.running
        if running and member.readable_db and member.readable_db.path == db.path and snapshot.host in ("", member.host):
            raise Refused(
                f"{location} is the db that {member.name} is running on, not a snapshot",
                code="member-running",
                changed=UNCHANGED,
                hint="name a file that `etcdctl snapshot save` wrote",
            )
    if db.known_checked is None and gates.members_with_leader(survey):
        raise Refused(
            f"cannot verify {location} in full on its host, and a serving cluster is stopped only for a verified snapshot",
            code="cluster-live",
            changed=UNCHANGED,
            hint="copy the snapshot to this machine and name the copy, or install python3 on that host",
        )
    return snapshot


def check_cluster(survey: Survey, verdict: Verdict, location: str, db: DbEvidence, *, allowed: bool) -> list[Reason]:
    """Return a warning if the snapshot at ``location`` is from a cluster with other members than these hosts have.

    Raises Refused if the hosts have data of their own, unless that is ``allowed``.
    """
    theirs, ours = identity.of_db(db), identity.of_members(survey.members, survey.members)
    if not ours.differs_from(theirs):
        return []
    text = f"{location} was taken from a cluster with other peer URLs ({abridged(sorted(theirs.peer_urls))})"
    if identity.has_data(survey.members) and not allowed:
        raise Refused(
            f"{text}, and these hosts hold the data of {verdict.cluster} ({abridged(sorted(ours.peer_urls))})",
            code="snapshot-other-cluster",
            changed=UNCHANGED,
            hint="check the inventory and the snapshot; to set this cluster's data aside and replace it with the other "
            "cluster's, add `--from-other-cluster`",
        )
    return [Reason(code="backup-other-cluster", subject=location, text=text)]


@leftovers.mention_unfinished_runs
def make_plan(
    survey: Survey,
    verdict: Verdict,
    location: str,
    lineage: Lineage,
    *,
    run: str,
    bin_dir: str,
    exclusions: Exclusions = NO_EXCLUSIONS,
    earlier_revision: int = 0,
    bump: int = 0,
    served: int = 0,
    route: Route | None = None,
    from_other_cluster: bool = False,
) -> Plan:
    """Return the plan that restores the snapshot at ``location``. Raises Refused if a safety check fails.

    - ``earlier_revision``: a revision that an earlier run reached, and that the hosts may no longer show.
    - ``bump``: the revision bump, if it is already fixed.
    - ``served``: the revision up to which the writes were counted before the fence, or 0.
    - ``route``: the way to a chosen revision. ``location`` is empty if it needs no snapshot.
    - ``from_other_cluster``: whether another cluster's snapshot may replace data on these hosts.
    """
    snapshot = usable_snapshot(survey, verdict, location) if location else None
    candidate = _candidate(snapshot, route, max(discarded.highest_revision(survey, run), earlier_revision))
    db = _base_db(survey, snapshot, candidate)

    warnings: list[Reason] = []
    if snapshot and db:
        warnings += check_cluster(survey, verdict, location, db, allowed=from_other_cluster)
        warnings += _warnings(survey, replace(snapshot, wal_dir="") if route else snapshot, db, lineage)
    for written in (db, *_dbs_beside_entries(survey, candidate)):
        gates.check_restore(survey, verdict, written, exclusions)

    source = to_source(candidate)
    if bump:  # the operator has agreed to it, and the data may be staged already
        source = replace(source, bump=bump)
    counted = _as_snapshot(source, snapshot) if route else source
    count = discarded.count(survey, verdict, counted, lineage, rewound=bool(route))
    if served and not count.known_exactly:
        count = discarded.recount(survey, counted, lineage, served) or count
    (adjusted,) = loss_rules.adjust([replace(candidate, count=count)], loss_rules.OF_THE_BASE, loss_rules.LossFacts())

    plan = recover.plan_from_source(
        # A restore discards served revisions on purpose, so they need no warning.
        replace(survey, seen_revision=0),
        verdict,
        replace(source, loss=adjusted.loss),
        run=run,
        bin_dir=bin_dir,
        exclusions=exclusions,
    )
    restore = Restore(
        snapshot=location,
        hash=_hash_of(snapshot),
        lineage=lineage,
        discarded=adjusted.loss,
        serving=gates.members_with_leader(survey),
        counted_to=discarded.serving_revision(survey),
        entry=snapshot.packing.entry if snapshot and snapshot.packing else "",
        at=route.rewind if route else None,
        from_other_cluster=from_other_cluster,
    )
    plan = add_warnings(_as_restore(plan, restore, source, survey), *warnings)
    return outlines.with_phases(plan, outlines.outline_for(plan))


def _candidate(snapshot: SnapshotEvidence | None, route: Route | None, highest: int) -> Candidate:
    """Return the data to restore. ``highest`` is the highest revision that clients may have seen."""
    if route:
        return replace(route.candidate, count=_NOT_FINAL, goes_back=True, reached=highest)
    assert snapshot is not None
    assert snapshot.readable_db is not None
    # etcd adds the bump to the revision of the last record, which compaction can leave below the db's revision.
    shortfall = max(snapshot.readable_db.revision - snapshot.readable_db.last_revision, 0)
    return replace(candidate_of(snapshot, _NOT_FINAL), goes_back=True, reached=highest + shortfall)


def _base_db(survey: Survey, snapshot: SnapshotEvidence | None, candidate: Candidate) -> DbEvidence | None:
    """Return the db that the restore starts from, or None for an empty store."""
    if snapshot:
        return snapshot.readable_db
    base = find_base(survey, candidate.base_name)
    return base.db if base else None


def _dbs_beside_entries(survey: Survey, candidate: Candidate) -> list[DbEvidence | None]:
    """Return the dbs of the members whose entries are replayed. They show which version of etcd wrote those entries."""
    suppliers = {piece.member for piece in candidate.pieces}
    return [member.sound_db for member in survey.members if member.name in suppliers]


def _as_snapshot(source: Source, snapshot: SnapshotEvidence | None) -> Source:
    """Describe a chosen revision like a snapshot that was taken at that revision, and has no place in any WAL."""
    return replace(source, id=snapshot.name if snapshot else source.id, kind="snapshot", base="")


def _hash_of(snapshot: SnapshotEvidence | None) -> str:
    db = snapshot.readable_db if snapshot else None
    return db.known_checked.hash if db and db.known_checked else ""


def _as_restore(plan: Plan, restore: Restore, source: Source, survey: Survey) -> Plan:
    """Turn the plan for a rebuild into that of a restore. ``source`` has no counted loss."""
    # The members' own NOSPACE alarm goes away with their data, unless their entries are replayed.
    full = any("NOSPACE" in alarm for alarm in source.alarms) or bool(source.slices and plan.full)
    plan = replace(
        plan,
        summary=f"restore revision {_format_revision(source)}" if restore.at else f"restore {restore.snapshot}",
        proof=(),
        named=bool(restore.snapshot),
        snapshots=(restore.snapshot,) if restore.snapshot else (),
        seen_revision=survey.seen_revision,
        full=full,
        restore=restore,
    )
    if restore.at and source.lowest_revision:
        plan = replace(plan, least_revision=source.lowest_revision + plan.bump)
    if restore.serving:  # clients are still writing, so the plan must promise no number
        return replace(plan, source=source, loss_at_most=source.loss.at_most)
    if not gates.is_down(survey):
        text = f"the restore stops a cluster that may be serving: {describe_not_examined(survey)}"
        return add_warnings(plan, Reason(code="members-not-examined", text=text))
    return plan


def _warnings(survey: Survey, snapshot: SnapshotEvidence, db: DbEvidence, lineage: Lineage) -> Iterator[Reason]:
    for code, text in packing.caveats(snapshot.packing):
        yield Reason(code=code, subject=snapshot.name, text=text)
    if lineage.diverged:
        yield Reason(
            code="divergent-writes-lost",
            subject=snapshot.name,
            text=f"the snapshot is not an earlier state of the cluster's data: their records differ after revision "
            f"{lineage.shared}. It is from before a restore or a wipe, or from another cluster with the same peer URLs",
        )
    if db.known_checked and not db.known_checked.trailer:
        text = "the file is a db copy without a checksum; if it was copied while etcd was running, it may lack records"
        text += ". The WAL that accompanies it is not replayed" if snapshot.wal_dir else ""
        yield Reason(code="snapshot-without-checksum", subject=snapshot.name, text=text)
    if not survey.seen_revision and not any(member.readable_db or member.known_live for member in survey.members):
        yield Reason(
            code="last-revision-unknown",
            text="the restored cluster may reuse revisions that clients have seen: no db is left to show a revision "
            "bump after this snapshot; if there was one, pass the highest revision as `--seen-revision N`",
        )


def statement(plan: Plan) -> str:
    """Describe what a restore will do to the data. The text stays true while clients keep writing."""
    restore, source = plan.restore, plan.source
    assert restore is not None
    assert source is not None
    taken = taken_at(source.db, source.modified)
    date = f", dated {taken:%Y-%m-%d %H:%M} UTC" if taken else ""
    writes, caveat = discarded.describe(restore.discarded), rolled_back.format_caveat(plan.rolled_back_writes)
    entry = f"entry {restore.entry}, " if restore.entry else ""
    lines = [f"{plan.cluster} will go back to {restore.snapshot} ({entry}revision {source.revision}{date})."]
    if restore.at:
        holder = source.base if source.from_snapshot else f"{source.member}'s db"
        origin = describe_source(source) if source.slices else f"the history in {holder}"
        if restore.at.index:
            origin = f"{restore.snapshot} and the WAL archive up to entry {restore.at.index}"
        until = restore.at.kept_until
        kept = f" Writes acknowledged before {format_utc(until)} are kept." if until else ""
        lines = [
            f"{plan.cluster} will go back to revision {_format_revision(source)}, using {origin}.",
            f"Every write after that revision is discarded.{kept}",
            f"etcd's users and roles, and whether authentication is enabled, {_USERS[restore.at.users]}.",
        ]
        if not plan.drop_leased_keys:
            lines.append("Keys whose lease has ended since will come back, and expire unless a client renews it.")
    has_count = restore.discarded.known or not plan.is_drill  # the original's later writes are not a drill's loss
    if restore.counted_to and plan.lost_writes:
        lines += [
            f"Up to revision {restore.counted_to}, the restore discards {writes}{suffix(plan.lost_writes)}{caveat}.",
            "The cluster is SERVING, so every later write is discarded too, until etcd is stopped.",
        ]
    elif restore.counted_to:
        lines.append(
            f"The cluster is SERVING. The restore discards {writes} up to revision {restore.counted_to}, and every "
            f"later write until etcd is stopped{caveat}."
        )
    elif has_count:
        lines.append(f"The restore discards {writes}{suffix(plan.lost_writes)}{caveat}.")
    if has_count and restore.discarded.why and not restore.discarded.exact:
        lines.append(f"The number is not exact: {restore.discarded.why[0]}.")
    if restore.discarded.known and (restore.lineage.diverged or restore.lineage.shared == 1):
        lines.append(f"{COUNT_SCOPE.capitalize()}.")
    if restore.counted_to and restore.lineage.shared > 1 and not restore.lineage.unbroken:
        lines.append(
            "The data has diverged, so the bound after the fence may cover every write since revision 1."
            if restore.lineage.diverged
            else "A comparison with a running member can miss differences, so the number may rise after the fence."
        )
    lines.append(
        f"The revision will be bumped to {'' if source.revision_exact else 'at least '}{plan.least_revision}."
        if plan.bump
        else f"This etcd cannot bump the revision, so it will restart at {source.revision}, and clients may see "
        "revision numbers reused. Restart every client that watches or caches keys."
    )
    places = abridged([*dict.fromkeys(member.place.snap_work or member.place.work for member in plan.started)])
    lines.append(f"Any current data will be set aside in {places}, and a rollback puts it back.")
    lines += [*key_files.statement(plan), *purposes.statement(plan)]
    return "\n".join(lines)


def _format_revision(source: Source) -> str:
    return str(source.revision) if source.revision_exact else f"{source.revision} at most"


def update(agreed: Plan, current: Plan, survey: Survey) -> Plan:
    """Return ``current``, the plan made after fencing, as the continuation of the ``agreed`` restore.

    Raises Refused if the snapshot was replaced in the meantime, or if the agreed bump turns out to be too small.
    """
    before, after = agreed.restore, current.restore
    assert before is not None
    assert after is not None
    current = purposes.carry_over(agreed, current)
    assert current.restore is not None
    after = current.restore
    if after.serving:
        raise Refused(f"{', '.join(after.serving)} still reports a leader despite the fence", code="cluster-live")
    if before.hash not in ("", after.hash):
        raise Refused(f"{before.snapshot} has changed since it was verified", code="plan-outdated")
    if current.bump and current.least_revision <= (highest := discarded.highest_revision(survey, agreed.run)):
        raise Refused(
            f"the cluster reached revision {highest}, so a new restore needs `--seen-revision {highest}`",
            code="plan-outdated",
        )
    after = replace(after, serving=before.serving, replace_keys=before.replace_keys, selector=before.selector)
    return replace(current, restore=after)
