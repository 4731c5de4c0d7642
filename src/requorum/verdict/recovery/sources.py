"""List the rebuild sources, and rank them by the number of writes that each would lose."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from requorum.evidence.model import MemberEvidence, MergedWal, Survey
from requorum.evidence.revision_bumps import may_include_bump
from requorum.grammar import format_count
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason, text_of
from requorum.verdict.loss.baseline import LossBaseline, StoreState, compute_loss, last_matching_index, state_after
from requorum.verdict.loss.incarnations import describe_term_mismatch, other_incarnation_dbs
from requorum.verdict.loss.proof_gaps import server_log_high_water
from requorum.verdict.model import BARE_DB, MERGED_LOG, OWN_LOG, SNAPSHOT, Finding, Loss, Source
from requorum.verdict.recovery import backup_timelines, replays
from requorum.verdict.recovery.revision_bump import FALLBACK_BUMP, bump_for, cover_earlier_bumps
from requorum.verdict.recovery.snapshots import evaluate_snapshots

_KIND_ORDER = {OWN_LOG: 0, MERGED_LOG: 1, BARE_DB: 2, SNAPSHOT: 3}


def rank_sources(
    survey: Survey,
    cluster: ClusterView,
    merged_wals: tuple[MergedWal, ...],
    baseline: LossBaseline,
    keep_source: str = "",
) -> tuple[tuple[Source, ...], tuple[Finding, ...]]:
    """Return all recovery sources, smallest loss first, and the problems found while evaluating them.

    Ties are broken in favor of a loss that is proven, and then by the kind of source. A merged WAL is listed only if
    it loses less than every member's own files, or if its ID is ``keep_source``.
    """
    findings: list[Finding] = []
    sources = [source for member in cluster.counted for source in _member_sources(member, baseline, cluster)]
    sources = [_demote_if_altered(source, cluster) for source in sources]
    smallest_loss = min((loss_order(source.loss) for source in sources), default=None)
    merged = [
        _demote_if_altered(replays.merged_source(merged, survey, cluster, baseline), cluster) for merged in merged_wals
    ]
    sources += [
        source
        for source in merged
        if smallest_loss is None or loss_order(source.loss) < smallest_loss or source.id == keep_source
    ]
    if not sources and baseline.wal is not None:
        # A removed member's db is usable as a fallback, because all of its records match the cluster's WAL.
        sources = [
            source
            for member in cluster.verified_former_members
            for source in _member_sources(member, baseline, cluster)
        ]
    results = evaluate_snapshots(survey, baseline, cluster, findings)
    ahead, lacking, unconfirmed = results.ahead, results.lacking, results.unconfirmed
    unproven = [
        _demote_if_altered(source, cluster)
        for source in replays.unproven_sources(survey, cluster, baseline, [*sources, *results.sources])
    ]
    snapshots = [*results.sources, *unproven]  # the baseline includes neither, so each is judged by its own revision
    top_revision = _top_revision(snapshots)
    if ahead:  # a WAL copy may continue the snapshot
        lacking += top_revision - _top_revision(results.sources)
    complete = [source.revision for source in snapshots if source.revision_exact and source.loss.at_most == 0]
    if baseline.wal is not None and server_log_high_water(cluster, "index")[0] > baseline.last_index:
        findings.append(
            Finding(code="commit-ahead", level="danger", subject="cluster", text=text_of(baseline.unproven))
        )
    logged_revision, origin = server_log_high_water(cluster, "revision")
    served_revision = max(survey.seen_revision, logged_revision)
    if served_revision > max([baseline.reached_revision + ahead, *complete]):
        shortfall, verb = served_revision - baseline.reached_revision, "may be up to" if baseline.maybe_denied else "is"
        attribution = f" according to {origin}" if logged_revision > survey.seen_revision else ""
        gap = f"the usable data on the disks {verb} {format_count(shortfall, 'revision')} behind"
        if may_include_bump(shortfall):  # the difference says nothing about the number of writes
            gap = "no usable data on the disks reaches that revision"
        text = f"the cluster previously reached revision {served_revision}{attribution}, but {gap}"
        doubt: Doubt = Reason("revision-ahead", text)
        sources = [_add_loss(source, max(shortfall, lacking), doubt) for source in sources]
        snapshots = [
            _add_loss(source, min(served_revision - source.revision, shortfall), doubt)
            if source.revision < served_revision
            else source
            for source in snapshots
        ]
        findings.append(Finding(code="revision-ahead", level="danger", subject="cluster", text=text))
    elif ahead:
        text = (
            f"a snapshot is {format_count(ahead, 'revision')} ahead of every disk, which means that the disks "
            "have reverted to an older state"
        )
        if baseline.maybe_denied:
            text = (
                "a snapshot has a higher raft index than every disk, and is ahead by up to "
                f"{format_count(ahead, 'revision')}"
            )
        doubt = Reason("snapshot-ahead", text)
        # These writes are already included in each loss.
        leftover_writes = max((leftover.writes for leftover in baseline.leftover_dirs), default=0)
        sources = [_add_loss(source, max(lacking - leftover_writes, 0), doubt) for source in sources]
        # A snapshot that is itself ahead of the disks already has some of what they lack.
        extra_writes = [
            lacking if snapshot.revision <= baseline.state.revision else min(top_revision - snapshot.revision, lacking)
            for snapshot in snapshots
        ]
        snapshots = [
            _add_loss(snapshot, count, doubt) if snapshot.revision < top_revision else snapshot
            for snapshot, count in zip(snapshots, extra_writes, strict=True)
        ]
    if unconfirmed > lacking:
        text = (
            f"a snapshot has {format_count(unconfirmed, 'write')} not found in any db; that data may also be "
            "missing from the WALs because a disk was wiped or reverted"
        )
        doubt = Reason("snapshot-unconfirmed", text)
        sources, snapshots = (
            [_add_loss(source, unconfirmed - lacking, doubt) for source in group] for group in (sources, snapshots)
        )
    db_revision, truncation = baseline.ahead_of_repair
    if truncation:
        sources, snapshots = (
            [_add_loss(source, max(db_revision - source.revision, 0), truncation) for source in group]
            for group in (sources, snapshots)
        )
        findings.append(Finding(code="db-ahead-of-repair", level="danger", subject="cluster", text=truncation.text))
    other_incarnations = other_incarnation_dbs(cluster, baseline)
    sources = [_account_for_incarnations(source, other_incarnations) for source in (*sources, *snapshots)]
    sources += [
        source
        for member in cluster.counted
        if member.name in cluster.db_checks.rejected and member.readable_db
        for source in _rejected_sources(member, survey, cluster, baseline)
    ]
    sources.sort(key=lambda source: _rank(source, source.member in cluster.db_checks.contradicted, baseline))
    best_by_id = {source.id: source for source in reversed(sources)}  # one base can be planned for several WALs
    sources = [source for source in sources if best_by_id[source.id] is source]
    unbounded = baseline.unbounded
    if backup_timelines.describe_choice(survey, cluster, sources):
        unbounded = Reason("ambiguous", "the snapshots may be from different timelines")
    if unbounded:
        sources = [
            replace(source, loss=_remove_bound(source.loss, unbounded), bump=FALLBACK_BUMP) for source in sources
        ]
    saved = [source.revision for source in results.sources if source.saved_snapshot]
    highest = max(baseline.state.revision, served_revision, top_revision, *saved)
    return tuple(cover_earlier_bumps(source, highest) for source in sources), tuple(findings)


def _top_revision(sources: Sequence[Source]) -> int:
    return max((source.revision for source in sources if not source.last_resort), default=0)


def _remove_bound(loss: Loss, doubt: Doubt) -> Loss:
    """Mark ``loss`` as unknown, with ``doubt`` as the reason. If it is already unknown, keep the original reason."""
    return loss.unbounded(doubt) if loss.known else loss


def _add_loss(source: Source, extra_writes: int, doubt: Doubt) -> Source:
    """Return ``source`` with ``extra_writes`` added to its loss, and the loss marked as unproven."""
    loss = source.loss
    if loss.known:
        loss = replace(loss, at_most=loss.at_most + extra_writes, exact=False, why=(*loss.why, doubt.text))
    return replace(source, loss=loss.doubted(doubt), bump=FALLBACK_BUMP)


def last_resort_sources(member: MemberEvidence, doubt: Doubt) -> list[Source]:
    """Return a member's untrusted db as a last resort with an unknown loss, also with its own WAL if the two match."""
    bare = replace(_db_only_source(member, Loss.unknown(doubt), FALLBACK_BUMP), last_resort=True)
    alignment = member.readable_db.alignment if member.readable_db else None
    if alignment and alignment.kind == "altered":
        text = f"{doubt.text}; the db's data does not match the WAL entries ({alignment.why})"
        return [replace(bare, loss=Loss.unknown(replace(doubt, text=text)), revision_exact=False)]
    if member.replay and member.replay.writes and _matches_wal(member):
        return [_with_own_wal(bare, member), bare]
    return [bare]


def _matches_wal(member: MemberEvidence) -> bool:
    """Return whether the member's WAL shows at which entry the data in its db ends."""
    db, wal = member.sound_db, member.wal
    if db is None or wal is None or db.alignment is None or db.reapplied:
        return False
    if db.alignment.kind == "start":
        return any(peer.id == wal.member_id for peer in db.peers)
    return db.alignment.kind in ("records", "moved", "beyond")


def _rejected_sources(
    member: MemberEvidence, survey: Survey, cluster: ClusterView, baseline: LossBaseline
) -> list[Source]:
    """Return the last resorts that start from a db that failed a consistency check."""
    text = f"the db failed a consistency check: {cluster.db_checks.rejected[member.name]}"
    sources = last_resort_sources(member, Reason("db-contradicted", text))
    counted = {other.name for other in cluster.counted}
    ran = member.wal is not None and member.wal.last_index > (member.wal.restored_at or 0)
    for merged in survey.merged if ran and _matches_wal(member) else ():
        if merged.base == member.name and merged.follows in counted and merged.tail.revision > sources[0].revision:
            source = replays.merged_source(merged, survey, cluster, baseline)
            sources.append(replace(source, loss=sources[0].loss, bump=FALLBACK_BUMP, last_resort=True))
    return sources


def _demote_if_altered(source: Source, cluster: ClusterView) -> Source:
    """Mark a recovery source as a last resort if a record or the index in its db does not match the WAL.

    Replayed transaction conditions may evaluate differently on such a db, so the result cannot be predicted.
    """
    reason = cluster.db_checks.altered.get(source.member, "") if source.db and source.member else ""
    if not reason:
        return source
    doubt: Doubt = Reason("db-altered", reason)
    if source.member in cluster.db_checks.index_in_doubt:
        doubt = Reason("db-contradicted", reason)
    return replace(
        source,
        loss=replace(Loss.unknown(doubt), why=(f"{source.member}: {reason}",)),
        revision_exact=False,
        bump=FALLBACK_BUMP,
        last_resort=True,
    )


def _account_for_incarnations(source: Source, other_incarnations: Mapping[str, str]) -> Source:
    """Mark a recovery source's loss as unknown if any db may be from another incarnation of the cluster.

    Such a db may contain any number of acknowledged writes that are in no WAL. A proven loss is left unchanged.
    """
    loss = source.loss
    db_owner = source.member if source.db else ""
    reason = next(
        (reason for name, reason in other_incarnations.items() if name != db_owner),
        other_incarnations.get(db_owner, ""),
    )
    if not reason or not loss.known or not loss.unproven:
        return source
    unknown = loss.unbounded(Reason("db-other-incarnation", reason))
    return replace(source, loss=unknown, bump=FALLBACK_BUMP)


def loss_order(loss: Loss) -> tuple[bool, int, bool, bool]:
    """Return a sort key that puts bounded losses first, smallest first. Ties favor proven counts, then exact ones."""
    return not loss.known, loss.at_most, bool(loss.unproven) or not loss.known, not (loss.exact and loss.known)


def _rank(source: Source, contradicted: bool, baseline: LossBaseline) -> tuple[object, ...]:
    """Return the sort key of a recovery source. Lower is better.

    Sources with an unknown loss are ordered by revision, except that untrusted snapshots come last, because they may
    be from another timeline. If two sources end at the same entry, the one whose db passed the consistency checks is
    preferred.
    """
    # A backup that continues the newest known state can have the same bound as that state, but it has more writes.
    uses_backup = source.from_snapshot or any(wal_slice.from_copy for wal_slice in source.pieces)
    continues = uses_backup and source.loss.at_most > 0 and source.revision > baseline.state.revision
    revision_order = -source.revision if continues or not source.loss.known else 0
    return (
        *loss_order(source.loss),
        source.last_resort and not source.member,
        source.loss.unknown_code == "snapshot-superseded",
        revision_order,
        source.last_resort,
        _KIND_ORDER[source.kind],
        -source.revision if source.kind == SNAPSHOT else 0,
        -source.to_term,
        -source.to_index,
        contradicted,
        -source.from_index if source.from_snapshot else 0,
        source.id,
    )


def _member_sources(member: MemberEvidence, baseline: LossBaseline, cluster: ClusterView) -> list[Source]:
    """Return the sources that a member provides on its own: its db with WAL replay, and its db alone."""
    db = member.sound_db
    if db is None or member.name in cluster.diverged:
        return []
    db_point = StoreState(index=db.applied_index, revision=db.revision, doubts=())
    loss = compute_loss(db_point, db.applied_index, baseline)
    if reason := describe_term_mismatch(member, baseline):
        loss = Loss.unknown(Reason("db-other-incarnation", reason))
    elif member.name in cluster.db_checks.forced and cluster.db_checks.unbounded:
        loss = Loss.unknown(cluster.db_checks.unbounded)
    db_only = _db_only_source(member, loss, bump_for(loss, db.applied_index, baseline, cluster))
    replay = member.replay
    if replay is None or replay.to_index <= replay.from_index:
        return [db_only]
    shared = last_matching_index(member, baseline, replay.to_index)
    loss = compute_loss(state_after(replay, db, shared), shared, baseline)
    if shared < replay.to_index:
        loss = replace(
            loss, why=(*loss.why, f"the member's WAL diverges from the most up-to-date WAL after entry {shared}")
        )
    bump = bump_for(loss, db.applied_index, baseline, cluster)
    return [replace(_with_own_wal(db_only, member), loss=loss, bump=bump), db_only]


def _with_own_wal(db_only: Source, member: MemberEvidence) -> Source:
    replay = member.replay
    assert replay
    return replace(
        db_only,
        id=f"{member.name}: db + own log",
        kind="own log",
        wal_dir=member.wal.wal_dir if member.wal else member.wal_dir,
        from_index=replay.from_index,
        to_index=replay.to_index,
        to_term=replay.to_term,
        revision=replay.revision,
        revision_exact=not replay.doubts,
    )


def _db_only_source(member: MemberEvidence, loss: Loss, bump: int) -> Source:
    db = member.readable_db
    assert db
    return Source(
        id=f"{member.name}: bare db",
        kind="bare db",
        base=member.name,
        member=member.name,
        host=member.host,
        db=db.path,
        modified=db.modified,
        wal_dir=member.wal_dir,
        from_index=db.applied_index,
        to_index=db.applied_index,
        to_term=db.term,
        revision=db.revision,
        revision_exact=True,
        saved_snapshot=db.saved_snapshot,
        loss=loss,
        bump=bump,
        alarms=db.alarms,
    )
