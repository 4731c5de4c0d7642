"""Safety checks that must pass before a recovery is planned. Each refusal states the problem and how to fix it."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import NoSource, Refused, Unreachable, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.reasons import Reason
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.base.shell.shellwords import join, operands, quote, repeated
from requorum.plans import names, obstacles
from requorum.plans.choices import NO_EXCLUSIONS, Exclusions
from requorum.survey.evidence import source_ids
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.codes import NO_DATA_CODES
from requorum.survey.evidence.member_state import describe_not_examined, is_examined, members_without_etcd
from requorum.survey.evidence.model import DbEvidence, MemberEvidence, Survey, Unknown, known
from requorum.verdict import model
from requorum.verdict.checks import hidden_data, leftovers, members, packing, refusals
from requorum.verdict.checks.live_cluster import may_be_serving
from requorum.verdict.checks.members import is_inaccessible, is_not_located
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.cluster.wal_checks import majority
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import describe_serving, loss_text
from requorum.verdict.model import Source, Verdict
from requorum.verdict.recovery import stores

NOT_EXAMINED_HINT = (
    "change nothing while clients still work; fix what keeps etcd from being queried on its own host, then run "
    "`requorum survey --verify`. If etcd hangs, see `members-not-examined` in the manual's page on undecided verdicts"
)


class NothingToRecover(Refused):
    """A refusal to recover a cluster that still has quorum."""

    default_code = "nothing-to-recover"


def check_all(survey: Survey, verdict: Verdict, exclusions: Exclusions, source_id: str = "") -> None:
    """Run the safety checks for a recovery, and raise Refused at the first one that fails.

    ``source_id`` is an explicitly chosen recovery source. It lets the recovery proceed even if the verdict is undecided
    or etcd v2 keys would be lost. All other checks still apply.
    """
    without = exclusions.without
    snapshot = next((bare_snapshot(survey, source) for source in verdict.sources if source.id == source_id), None)
    refusal = refusals.for_snapshot(survey, snapshot, without) if snapshot else None
    if refusal:
        raise Refused(refusal.text, code=refusal.code, hint=refusal.hint)
    # A rebuild gives its files to etcd's user, and one from a snapshot does not depend on the members' version.
    avoided = {"files-denied": source_id, "version-mismatch": snapshot}.get(verdict.refusal_code)
    if verdict.refusal and not avoided:
        refused = Refused(verdict.refusal, code=verdict.refusal_code, hint=verdict.advice)
        _require_startable(survey, verdict, without, refused)
    if source_id and verdict.rebuild_refusal and not snapshot:
        raise Refused(verdict.rebuild_refusal, code=verdict.rebuild_refusal_code, hint=verdict.rebuild_hint)
    if hidden_data.affected(survey):  # every later refusal would ask for a backup, or call the wrong data live
        _require_startable(survey, verdict, without)
    _refuse_live_cluster(survey, verdict)
    if may_be_serving(survey) and (verdict.sources or verdict.rule_code == "members-not-examined"):
        _check_members(
            survey, verdict, without
        )  # an unread setting or an expired certificate has a more precise remedy
        raise Refused(
            f"the cluster may be serving: {describe_not_examined(survey)}",
            code="members-not-examined",
            changed="nothing was changed",
            hint=NOT_EXAMINED_HINT,
        )
    require_backups_opened(survey, verdict, source_id)
    if verdict.rule_code == "disks-not-read" and not any(is_inaccessible(survey, member) for member in survey.members):
        _check_members(replace(survey, members=tuple(filter(is_not_located, survey.members))), verdict, without)
    require_stores_read(survey, verdict, source_id)
    if needs_choice(verdict) and not source_id:
        raise Refused(
            verdict.summary,
            code="undecided",
            hint="; otherwise, ".join(filter(None, (_unread_files_hint(survey), undecided_hint(verdict)))),
        )
    reason, hint = leftovers.v2_refusal(survey)
    if reason and verdict.kind == model.REBUILD and not source_id:
        raise Refused(reason, code="v2-keys", hint=hint)
    _check_hosts(survey, verdict, exclusions)


def check_restore(survey: Survey, verdict: Verdict, snapshot: DbEvidence | None, exclusions: Exclusions) -> None:
    """Run the safety checks for a restore, which accepts any verdict. Raises Refused at the first one that fails."""
    if refusal := refusals.for_snapshot(survey, snapshot, exclusions.without):
        raise Refused(refusal.text, code=refusal.code, changed="nothing was changed", hint=refusal.hint)
    if verdict.refusal and verdict.refusal_code not in ("version-mismatch", "files-denied"):
        refused = Refused(verdict.refusal, code=verdict.refusal_code, hint=verdict.advice)
        _require_startable(survey, verdict, exclusions.without, refused)
    _check_hosts(survey, verdict, exclusions)


def bare_snapshot(survey: Survey, source: Source) -> DbEvidence | None:
    """Return the db of ``source`` if it is a snapshot that takes nothing from the members' disks, or else None."""
    if source.salvage and source.kind == model.SNAPSHOT:
        return next((known(item.db) for item in survey.salvaged if item.name == source.base), None)
    snapshots = survey.snapshots if source.kind == model.SNAPSHOT else ()
    return next((file.readable_db for file in snapshots if (file.host, file.path) == (source.host, source.db)), None)


def _check_hosts(survey: Survey, verdict: Verdict, exclusions: Exclusions) -> None:
    if not survey.members:
        raise UsageError("cannot recover a cluster with no members", hint="list the members in the inventory")
    _check_exclusions(survey, exclusions.without)
    _check_members(survey, verdict, exclusions.without)
    _require_voters_surveyed(survey, verdict, exclusions)


def _is_denied(member: MemberEvidence) -> bool:
    return any(isinstance(part, Unknown) and part.code == "denied" for part in (member.db, member.log))


def _unread_files_hint(survey: Survey) -> str:
    """Return advice for files that were not read for lack of permission, a key, a store or a configuration, if any."""
    if denied := [member for member in survey.members if _is_denied(member)]:
        return f"the current user cannot read the members' files: {advice_for(denied[0], survey).gain_access}"
    if packing.lacks_key(survey):
        return "first rerun the command with the encrypted backup's private key, as `--identity FILE`"
    if places := stores.unread(survey):
        return f"first rerun the command once every backup store can be read ({'; '.join(places)})"
    if survey.stores.others and not any(member.readable_db or member.known_log for member in survey.members):
        return "run `requorum backup list` to see whether the backups with another name or other peer URLs are this cluster's"
    unread = [
        member.config.unknown
        for member in survey.members
        if member.reachable and isinstance(member.config, Unknown) and is_inaccessible(survey, member)
    ]
    return (
        (
            f"the etcd configuration cannot be read ({unread[0]}); first fix the configuration, or correct its path in "
            "the inventory"
        )
        if unread
        else ""
    )


def needs_choice(verdict: Verdict) -> bool:
    """Return whether the operator must name a source. :func:`raise_no_source` explains a failed salvage instead."""
    return verdict.kind == model.UNDECIDED and verdict.rule_code != "db-not-salvaged"


def undecided_hint(verdict: Verdict) -> str:
    """Return advice on how to choose a recovery source when the verdict is undecided."""
    if verdict.sources and not verdict.options:
        quoted = quote(verdict.sources[0].id)
        return f"supply a backup with `--snapshot FILE` or `--store URL`; to start over with no data, add `--source {quoted}`"
    if not verdict.sources:
        return (
            "supply a backup with `--snapshot FILE` or `--store URL`, and requorum replays any WAL that continues it; as "
            "a last resort, `--snapshot FILE --source 'snapshot FILE'` discards the writes that are only on the disks"
        )
    if len(verdict.options) == 1:
        quoted = quote(verdict.options[0].id)
        return (
            f"to accept the only source with data, add `--source {quoted}`; or supply a backup with `--snapshot FILE`"
        )
    # No revision is given, because the highest one may belong to the timeline with the fewest real writes.
    available = "; ".join(quote(source.id) for source in verdict.sources)
    salvage = ""
    if (best := verdict.sources[0]).salvage:
        salvage = f"to accept the highest-ranked salvage, add `--source {quote(best.id)}`; otherwise, "
    return (
        f"{salvage}choose a recovery source with `--source ID` (available: {available}), or restore a snapshot with "
        "`--snapshot FILE --source 'snapshot FILE'`; writes that are missing from the chosen source will be "
        "lost"
    )


def members_with_leader(survey: Survey) -> tuple[str, ...]:
    """Return the names of the members that respond and report a leader, regardless of what the disks show."""
    return tuple(member.name for member in survey.members if member.known_live and member.known_live.leader)


def is_down(survey: Survey) -> bool:
    """Return whether no member has a leader, and the reachable members that were not examined cannot be a quorum."""
    return not members_with_leader(survey) and not may_be_serving(survey)


def fence_hint(verdict: Verdict) -> Hint:
    """Return a hint that explains how to stop a live cluster. A recovery never stops a live cluster itself."""
    return Hint(
        "to abandon the live cluster anyway, stop it with ",
        suggest("fence").when("to abandon the live cluster"),
        f" (add `--yes --confirm {quote(verdict.cluster)}` to skip the prompt) and then plan the recovery",
    )


def _refuse_live_cluster(survey: Survey, verdict: Verdict) -> None:
    """Raise Refused if the cluster is serving. The caller adds the next action, which may be a fence."""
    serving = members_with_leader(survey)
    disks_ahead = [reason for member in survey.members if (reason := reason_to_keep_disk(survey, member))]
    if serving and disks_ahead:
        raise Refused(
            f"{', '.join(serving)} {'is' if len(serving) == 1 else 'are'} serving, but another disk may have other "
            f"writes; {'; '.join(disks_ahead)}",
            code="stopped-disk-ahead",
            hint="do not replace or restore anything until you know which data is correct",
        )
    if verdict.has_quorum:
        hint: str | Hint = "a restore would discard the data of the running members"
        examined = all(is_examined(member) or not member.reachable for member in survey.members)
        if examined and not (verdict.all_serving and verdict.hazards):
            hint = join_hints([hint, fence_hint(verdict)])
        raise NothingToRecover(f"nothing to recover: {verdict.summary}", hint=hint)
    if serving:
        raise Refused(
            f"cannot recover a live cluster: {describe_serving(serving)}",
            code="cluster-live",
            hint="a recovery never stops a member that has a leader",
        )


def require_separate_data_dirs(survey: Survey) -> None:
    """Raise Refused if two members share a data dir, because a rebuild needs a separate one for each."""
    owners: dict[str, MemberEvidence] = {}
    for member in survey.members:
        other = next((owners[file] for file in member.disk if file in owners), None)
        if other is not None:
            raise Refused(
                f"{other.name} and {member.name} share a data dir: {other.data_dir} and {member.data_dir} "
                "resolve to the same files",
                code="shared-data-dir",
                hint="configure a separate data dir for one of the two members (it can be empty), then rerun "
                "the command",
            )
        owners |= dict.fromkeys(member.disk, member)


def _check_exclusions(survey: Survey, without: Sequence[str]) -> None:
    """Raise Refused if ``--without`` excludes a running member or a majority of the members.

    Excluded members are not fenced, so they could form a separate cluster.
    """
    if without and len(without) >= majority(len(survey.members)):
        raise Refused(
            f"cannot exclude {', '.join(without)}: excluded members are not fenced, and these members are a "
            "majority, so they could form a separate cluster",
            code="too-few-members",
            hint="`--without` can exclude only a minority of the members; repair some of their disks and "
            "exclude fewer members",
        )
    for member in survey.members:
        if member.name in without and member.known_process and member.known_process.running:
            raise Refused(
                f"etcd is running on {member.name}, and `--without {quote(member.name)}` would leave it running",
                code="member-running",
                hint=Hint("run ", suggest("fence"), " to stop etcd on every member, then rerun the command"),
            )


def _check_members(survey: Survey, verdict: Verdict, without: Sequence[str]) -> None:
    """Raise Refused unless every member, even one without data, can be fenced and started."""
    try:
        _check_access(survey, verdict, without)
    except Refused as err:
        _require_startable(survey, verdict, without, err)
    _require_startable(survey, verdict, without)


def _require_startable(survey: Survey, verdict: Verdict, without: Sequence[str], other: Refused | None = None) -> None:
    started = [member.name for member in survey.members if member.name not in without]
    obstacles.require_none(survey, verdict, started, other=other, without=without)


def _check_access(survey: Survey, verdict: Verdict, without: Sequence[str]) -> None:
    """Raise Refused unless every member can be reached, its settings are known, and its files can be moved."""
    unreachable = {host.name: host.unreachable for host in survey.hosts if host.unreachable}
    for member in survey.members:
        if not member.reachable:
            raise Refused(
                f"{member.host} is unreachable ({unreachable.get(member.host) or 'no response'}), so {member.name} "
                "may still be running and could form a separate cluster",
                code="member-unreachable",
                hint="bring the host back (`--wait 10m` waits for it), or add "
                f"`--powered-off {quote(member.host)}` if you are certain that it is off",
            )
        if isinstance(member.config, Unknown):
            raise Refused(
                f"{member.name}: {member.config.unknown}",
                code="config-unknown",
                changed="nothing was changed",
                hint=_reset_hint(survey, verdict)
                if member.host in reset_hosts(survey)
                else _data_dirs_hint(survey) + advice_for(member, survey).explain_settings,
            )
        if isinstance(member.deployment, Unknown):
            raise Refused(
                f"{member.name}: {member.deployment.unknown}",
                code="deployment-unknown",
                changed="nothing was changed",
                hint="use a requorum inventory to specify how etcd is deployed on this host; otherwise, once you have "
                "stopped etcd on every host, run `requorum survey --verify` to find the data dirs"
                if advice_for(member, survey).has_host
                else advice_for(member, survey).explain_settings,
            )
        if isinstance(member.place, Unknown):
            raise Refused(
                f"{member.name}: {member.place.unknown}",
                code="layout-unknown",
                hint="fix the problem, then rerun the command",
            )
        if member.name in without:
            continue
        if member.place.obstacle:
            disk_note = "" if member.known_log is None else " (the survey will still read its disk)"
            alternative = f"; or add `--without {quote(member.name)}` to recover without this member{disk_note}"
            can_exclude = len(without) + 1 < majority(len(survey.members))
            raise Refused(
                f"{member.name}: {member.place.obstacle}",
                code="layout-obstacle",
                hint=f"{member.place.remedy}{alternative if can_exclude else ''}",
            )


def reset_hosts(survey: Survey) -> list[str]:
    """Return the hosts that answer, but have neither etcd nor a data dir in a usual place, if another host has etcd."""
    return [member.host for member in members_without_etcd(survey) if not member.found_data_dirs]


def recovery_without_reset_hosts(survey: Survey, verdict: Verdict) -> Suggestion:
    """Return the command that recovers the cluster without the hosts from which etcd was removed."""
    hosts, known = reset_hosts(survey), names.from_survey(survey)
    # A host that has no etcd cannot always be matched to its voter. If the counts allow it, the missing ones were there.
    voters = [known.label(voter) for voter in verdict.unsurveyed] if len(verdict.unsurveyed) <= len(hosts) else []
    off = dict.fromkeys((*(host.name for host in survey.powered_off), *hosts, *voters))
    return suggest("recover", *repeated("--powered-off", off)).when("if etcd was removed from those hosts")


def _reset_hint(survey: Survey, verdict: Verdict) -> Hint:
    return Hint(
        f"if etcd was removed from {', '.join(reset_hosts(survey))}, as by a reset or a reinstall, run ",
        recovery_without_reset_hosts(survey, verdict),
        " to recover without it (the host can stay on); otherwise, install and configure etcd there (an "
        "empty data dir is fine)",
    )


def _data_dirs_hint(survey: Survey) -> str:
    """Return the command that reads the data dirs that a search found, as the first clause of a hint, or nothing."""
    if not (data_dirs := members.data_dirs_to_survey(survey)):
        return ""
    return f"run `requorum survey --verify {join(data_dirs)}` to read the data dirs that were found; otherwise, "


def _require_voters_surveyed(survey: Survey, verdict: Verdict, exclusions: Exclusions) -> None:
    """Raise Refused if a voter was neither surveyed nor declared powered off.

    Such voters cannot be fenced, so they could form a separate cluster.
    """
    if voters := [name for name in verdict.unsurveyed if name not in exclusions.powered_off]:
        cluster_names = names.from_survey(survey)
        labels = [cluster_names.label(voter) for voter in voters]
        urls = ", ".join(
            url for node in cluster_names.nodes if set(node.voters) & set(voters) for url in node.peer_urls
        )
        options = " ".join(f"--powered-off {quote(label)}" for label in labels)
        raise Refused(
            f"not every voting member was surveyed: {', '.join(labels)} may still be running and could form a "
            "separate cluster",
            code="member-not-surveyed",
            hint=f"add each missing host to the inventory{f' (peer URL {urls})' if urls else ''}, or pass "
            f"`{options}` if you are certain that every missing host is off",
        )


def choose_source(survey: Survey, verdict: Verdict, source_id: str, exclusions: Exclusions = NO_EXCLUSIONS) -> Source:
    """Return the recovery source with the ID ``source_id``, or the best one if ``source_id`` is empty.

    Raises UsageError for an unknown ID. Calls :func:`raise_no_source` if there is nothing to rebuild from.
    """
    for salvaged in survey.salvaged:
        if salvaged.failure and salvaged.name == source_ids.salvaged_name(source_id):
            text = f"the salvage for {source_id!r} failed: {salvaged.failure}"
            raise Refused(text, code="disks-not-read", hint="fix the problem, then rerun the command")
    if not verdict.sources:
        raise_no_source(survey, verdict, exclusions)
    if not source_id:
        return verdict.sources[0]
    for source in verdict.sources:
        if source_id == source.id:
            return source
    available = "; ".join(source.id for source in verdict.sources)
    raise UsageError(f"unknown source {source_id!r}", hint=f"available sources: {available}")


def require_backups_opened(survey: Survey, verdict: Verdict, source_id: str) -> None:
    """Raise Refused if a backup that could not be unpacked may have writes that the recovery would lose."""
    named = {reading.file for reading in source_ids.named_snapshots(source_id)}
    for snapshot in survey.snapshots:
        if snapshot.data_origin == "stored-backup" and isinstance(snapshot.db, Unknown) and snapshot.path in named:
            text = f"cannot open the backup {snapshot.path}: {snapshot.db.unknown}"
            raise Refused(text, code="backup-not-unpacked", changed="nothing was changed")
    best = verdict.source if verdict.kind == model.REBUILD and not source_id else None
    if best and best.loss.at_most and (backups := packing.describe_openable(survey)):
        raise Refused(
            f"a backup that may have more writes than {best.id} was not opened: {'; '.join(backups)}",
            code="backup-not-unpacked",
            hint=f"rerun the command once the backup can be opened, or add `--source {quote(best.id)}` to go on without it",
            changed="nothing was changed",
        )
    disks_read = not any(is_inaccessible(survey, member) for member in survey.members)
    if verdict.rule_code == "disks-not-read" and disks_read and (reason := packing.unread_reason(survey)):
        raise Refused(
            reason.text,
            code="backup-not-unpacked",
            hint="keep the file; rerun the command once it can be opened, or supply another with `--snapshot FILE`",
            changed="nothing was changed",
        )


def has_every_write(verdict: Verdict) -> bool:
    """Return whether the WALs prove that a rebuild loses nothing, so that no backup can have more."""
    proven = verdict.basis is not None and not verdict.basis.unproven
    return proven and verdict.kind == model.REBUILD and verdict.sources[0].loss.at_most == 0


def require_stores_read(survey: Survey, verdict: Verdict, source_id: str) -> None:
    """Raise Refused if a store or a manifest that could not be read may lead to writes that the recovery would lose."""
    is_empty = verdict.rule_code == "only-empty-data" or (verdict.start is not None and verdict.start.revision <= 1)
    if is_empty and not source_id and stores.may_have_restarted_empty(survey, verdict):
        raise Refused(
            f"the disks hold an empty cluster, and a backup that was not read may have its data: {stores.unread(survey)[0]}",
            code="store-not-read",
            hint="rerun the command once the store can be read; if the cluster is new, start etcd on its hosts instead",
            changed="nothing was changed",
        )
    best = verdict.source if verdict.kind == model.REBUILD and not source_id else None
    if best is None or has_every_write(verdict) or not (unread := stores.unread(survey)):
        return
    condition = "you have signed what is yours" if survey.stores.unsigned else "the store can be read"
    raise Refused(
        f"a backup that was not read may have more writes than {best.id}: {'; '.join(unread)}",
        code="store-not-read",
        hint=f"rerun the command once {condition}, or add `--source {quote(best.id)}` to go on without it",
        changed="nothing was changed",
    )


def raise_no_source(survey: Survey, verdict: Verdict, exclusions: Exclusions) -> None:
    """Raise an error that explains why there is nothing to rebuild from.

    Raises Unreachable if a host is down, and Refused if a file was not read in full or a snapshot is from another
    cluster. Otherwise, raises NoSource.
    """
    for finding in verdict.findings:
        if finding.code == "snapshot-other-cluster":
            text = f"{finding.subject}: {finding.text}"
            hint = Hint(
                "supply a snapshot of this cluster; if the cluster has moved to these hosts, run ",
                suggest("restore", *operands(finding.subject), "--dry-run"),
            )
            raise Refused(text, code="snapshot-other-cluster", hint=hint)
    off = [*exclusions.powered_off, *(member.name for member in survey.members if not member.reachable)]
    if off:
        raise Unreachable(
            f"found no usable data to rebuild from so far; the disks of {', '.join(dict.fromkeys(off))} were not read",
            hint="bring one of these hosts back (etcd need not be running) and rerun the command, or supply a "
            "snapshot with `--snapshot FILE`",
            changed="nothing was changed",
        )
    unread = unread_files(survey)
    if unread:
        unread += tuple(
            f"a salvage finds no key in the db of {item.name}"
            for item in survey.salvaged
            if not (item.summary or item.failure)
        )
        on_hosts = all(advice_for(member, survey).has_host for member in survey.members)
        how = " (as root, or copied off a failing disk)" if on_hosts else ""
        raise Refused(
            "found no usable data to rebuild from, but there may be some in these files, which could not be "
            f"read in full: {'; '.join(unread)}",
            code="disks-not-read",
            hint=f"do not modify these disks. Rerun the command once the files are readable{how}. Alternatively, supply a "
            "snapshot with `--snapshot FILE`",
            changed="nothing was changed",
        )
    snapshot_faults = [
        f"{finding.subject}: {finding.text}"
        for finding in verdict.findings
        if finding.code in ("snapshot-unreadable", "snapshot-damaged")
    ]
    searched = [finding.text for finding in verdict.findings if finding.code == "places-searched"]
    raise NoSource(
        "; ".join([verdict.summary, *snapshot_faults, *searched]),
        hint="find another snapshot and supply it with `--snapshot FILE`",
    )


def unread_files(survey: Survey) -> tuple[str, ...]:
    """Describe each db, WAL and snapshot that was not read in full because of permissions, I/O errors or damage.

    Files that were supplied as snapshots but turned out not to be etcd snapshots are omitted.
    """
    unread = []
    for member in survey.members:
        for part, evidence in (("db", member.db), ("WAL", member.log)):
            if isinstance(evidence, Unknown):
                if evidence.code not in NO_DATA_CODES:
                    unread.append(f"{member.name}'s {part} ({evidence.unknown})")
            elif evidence.faults:
                unread.append(f"{member.name}'s {part} ({evidence.faults[0].detail})")
    unread += [
        f"{snapshot.path} ({snapshot.db.unknown})"
        for snapshot in survey.snapshots
        if isinstance(snapshot.db, Unknown) and snapshot.db.code not in (*NO_DATA_CODES, "invalid")
    ]
    unread += [
        f"the db of {item.name} (its salvage failed: {item.failure})" for item in survey.salvaged if item.failure
    ]
    return tuple(unread)


def source_choice_warnings(verdict: Verdict, source: Source) -> tuple[Reason, ...]:
    """Return warnings about the operator's choice of recovery source, unless it is the recommended one."""
    warnings = []
    # A salvage has its own warnings, which say what the choice loses.
    accepts_salvage = verdict.rule_code == "salvage-incomplete" and all(other.salvage for other in verdict.sources)
    if verdict.kind == model.UNDECIDED and not accepts_salvage and verdict.options != [source]:
        warnings.append(
            Reason(
                code="source-chosen-undecided",
                subject=source.id,
                text=f"you chose to rebuild from {source.id}, so any writes that exist only in the other "
                "recovery sources will be lost; requorum cannot determine which source is correct "
                f"({verdict.summary})",
            )
        )
    best = verdict.sources[0]
    if verdict.kind == model.START_AS_IS and verdict.start is not None:
        warnings.append(
            Reason(
                code="source-chosen-over-start",
                subject=source.id,
                text=f"you chose to rebuild from {source.id}, which reaches revision {source.revision}; "
                "starting the members as is would preserve the cluster at revision "
                f"{verdict.start.revision} or later",
            )
        )
    elif best.id != source.id:
        warnings.append(
            Reason(
                code="source-chosen-over-best",
                subject=source.id,
                text=f"you chose {source.id}, which reaches revision {source.revision}; a rebuild from "
                f"{best.id} would reach revision {best.revision} "
                f"({loss_text(best.loss)}{rolled_back.format_caveat(verdict.rolled_back_writes)})",
            )
        )
    return tuple(warnings)
