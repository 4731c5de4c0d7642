"""Provide merged WALs as candidates. The loss is counted in the same way for every base and every location."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.survey.evidence import backup_order
from requorum.survey.evidence.bases import find_base, list_bases
from requorum.survey.evidence.leftovers import STRAY_WAL
from requorum.survey.evidence.model import BaseFit, MergedWal, Survey, WalCopy
from requorum.survey.evidence.ranges import count, within
from requorum.survey.evidence.source_ids import SINCE_RESTORE, WITH_WAL
from requorum.survey.evidence.timelines import is_restored_backup
from requorum.survey.evidence.wal_timeline import ends_at_archive
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import DoubtCode, Reason
from requorum.verdict.loss.baseline import LossBaseline, StoreState, compute_loss, entries_after
from requorum.verdict.loss.divergent_writes import extending_copies, max_writes_through
from requorum.verdict.loss.proof_gaps import check_replays
from requorum.verdict.model import BARE_DB, SNAPSHOT, Loss, Source
from requorum.verdict.recovery import backup_timelines, snapshot_match
from requorum.verdict.recovery.candidates import FALLBACK_BUMP, Candidate, as_last_resort
from requorum.verdict.recovery.snapshot_match import is_proven_base


def trusted_merges(survey: Survey, cluster: ClusterView) -> tuple[MergedWal, ...]:
    """Return the merged WALs that follow this cluster's members, and start from a base that is known to fit."""
    counted = {member.name for member in cluster.counted}
    bases = {"", *counted, *(member.name for member in cluster.verified_former_members)} - set(cluster.diverged)
    bases |= _partly_verified_bases(cluster)
    bases |= {member.name for member in survey.members if member.name not in counted and is_restored_backup(member)}
    bases |= {snapshot.name for snapshot in survey.snapshots if is_proven_base(snapshot, survey, cluster)}
    bases |= forced_bases(survey, cluster)
    bases &= {"", *(base.name for base in list_bases(survey.members, survey.snapshots))}
    return tuple(merged for merged in survey.merged if merged.follows in counted and merged.base in bases)


def forced_bases(survey: Survey, cluster: ClusterView) -> set[str]:
    """Return the members that ran with ``--force-new-cluster``, but whose latest records are of this timeline.

    The survey compares no other member's db with the members' WAL as if it were a backup.
    """
    members, counted = {member.name for member in survey.members}, {member.name for member in cluster.counted}
    return {fit.base for fit in survey.fits if fit.kind == "proven" and fit.base in members and fit.follows in counted}


def describe_forced_base(member: str) -> str:
    """Say why a replay onto one of the :func:`forced_bases` is not proven."""
    return (
        f"{member} appears to have run with `--force-new-cluster`, "
        "and the other members' WAL confirms only its db's latest records"
    )


def _partly_verified_bases(cluster: ClusterView) -> set[str]:
    """Return the removed members whose dbs' latest records match the WAL, if the cluster has no db of its own.

    Once the first WAL file is gone, no db can be verified in full.
    """
    if any(member.sound_db for member in cluster.counted):
        return set()
    return {
        member.name
        for member in cluster.former_members
        if (db := member.sound_db) and db.known_footing and db.known_footing.kind == "records" and not db.of_its_log
        if member.name not in cluster.diverged
    }


def replay(merged: MergedWal, survey: Survey, cluster: ClusterView, baseline: LossBaseline) -> Candidate:
    """Return the candidate that replays a merged WAL onto its base. Both must be on the timeline of ``baseline``."""
    result, base = merged.tail, find_base(survey, merged.base)
    end = StoreState(
        index=result.to_index,
        revision=result.revision,
        doubts=result.doubts,
        min_revision=base.db.revision if base else 0,
    )
    loss = compute_loss(end, result.to_index, baseline).doubted(check_replays([result]))
    if unproven := next((wal_slice for wal_slice in merged.pieces if not wal_slice.proven), None):
        reason = f"{unproven.entries} came from {unproven.origin}: {unproven.why}"
        loss = replace(loss, exact=False).doubted(Reason("merge-unproven", reason))
    loss = snapshot_match.add_fit_doubt(loss, survey.fit_of(merged.base, merged.follows))
    if merged.base in _partly_verified_bases(cluster):
        text = (
            f"{merged.base}'s db may not share the cluster's history: the member was removed, and the cluster's WAL "
            "confirms only the db's latest records"
        )
        loss = loss.doubted(Reason("replay-unproven", text))
    if merged.base in forced_bases(survey, cluster):
        loss = loss.doubted(Reason("replay-unproven", describe_forced_base(merged.base)))
    for snapshot in survey.snapshots:
        if snapshot.name == merged.base and snapshot_match.may_be_torn(snapshot, survey, cluster):
            loss = snapshot_match.add_checksum_doubt(loss)
    base_index = min(base.db.consistent_index, result.from_index) if base else 0
    return Candidate(
        id=_source_id(merged, survey),
        base=base,
        holder=None if base else next((member for member in survey.members if member.name == merged.follows), None),
        end=result,
        pieces=merged.pieces,
        since_restore=_is_since_restore(merged, survey),
        has_checksum=base is not None and base.has_checksum,
        count=loss,
        entries_after=entries_after(base_index, baseline, cluster),
    )


def unproven_replays(
    survey: Survey, cluster: ClusterView, baseline: LossBaseline, others: Sequence[Candidate]
) -> Iterator[Candidate]:
    """Yield the candidates that follow a WAL copy, or whose base is not proven to fit the members' WAL.

    ``others`` must include every usable base as a candidate of its own. A replay is trusted no more than its base.
    """
    trusted = trusted_merges(survey, cluster)
    bare_bases = {other.base_name: other for other in others if other.kind in (BARE_DB, SNAPSHOT)}
    counted = {member.name for member in cluster.counted}
    fetched = _stray_wal_paths(cluster)
    for merged in survey.merged:
        bare, fit = bare_bases.get(merged.base), survey.fit_of(merged.base, merged.follows)
        copy = next((copy for copy in survey.wal_copies if copy.name == merged.follows), None)
        if merged in trusted or (merged.base and bare is None):
            continue
        if copy is None and (fit is None or merged.follows not in counted):
            continue
        candidate = replay(merged, survey, cluster, baseline)
        if bare and bare.last_resort:
            yield as_last_resort(candidate, bare.count)
        elif copy and _only_adjoins(copy, cluster):
            why = "the members' WAL ends just before the archived entries, and the two have no entry in common"
            yield _as_unconfirmed(candidate, why)
        elif fit and not fit.confirmed:
            if copy is None or baseline.wal is None or copy.path in fetched:
                yield _as_unconfirmed(candidate, fit.why)
        elif copy is None:
            yield candidate
        elif copy in extending_copies(survey, cluster):
            extended = _continue_into(copy, merged, cluster, baseline)
            yield replace(replay(merged, survey, cluster, extended), beyond_wals=True)
        elif bare or baseline.wal is None:
            yield _separate_replay(candidate, bare, copy, _find_rival(merged, bare, survey, baseline, others))


def _stray_wal_paths(cluster: ClusterView) -> set[str]:
    scans = [member.known_around for member in cluster.counted if member.known_around]
    return {file.path for scan in scans for file in scan.files if file.kind == STRAY_WAL}


def _only_adjoins(copy: WalCopy, cluster: ClusterView) -> bool:
    """Return whether an archived WAL begins where a member's WAL ends, but agrees with no other WAL."""
    return any(ends_at_archive(member, copy) for member in cluster.counted) and not copy.agrees_with


def _as_unconfirmed(candidate: Candidate, why: str) -> Candidate:
    return as_last_resort(candidate, Loss.unknown(Reason("replay-unconfirmed", why)))


def assumed_restores(
    survey: Survey, cluster: ClusterView, baseline: LossBaseline, snapshots: Sequence[Candidate]
) -> Iterator[Candidate]:
    """Yield the replays of the whole WAL onto a usable snapshot that the cluster may have been restored from."""
    usable = {candidate.base_name for candidate in snapshots}
    for assumed in survey.assumed_restores:
        fit = assumed.fit
        follows_disks = baseline.wal is None or any(member.name == fit.follows for member in cluster.counted)
        if fit.base in usable and follows_disks:
            candidate = replay(assumed.merged, survey, cluster, baseline)
            # Plain puts do not show a bump, so clients may have seen revisions far above the replay's.
            reached = 0 if fit.bump else candidate.revision + FALLBACK_BUMP
            candidate = replace(
                candidate, id=fit.base + SINCE_RESTORE, since_restore=True, guessed=True, reached=reached
            )
            yield _as_unconfirmed(candidate, fit.why)


def replays_by_id(survey: Survey) -> dict[str, tuple[MergedWal, BaseFit | None]]:
    """Return each replay with its fit. Those that continue a base at its own index come before the assumed ones."""
    found = {
        _source_id(merged, survey): (merged, survey.fit_of(merged.base, merged.follows)) for merged in survey.merged
    }
    return found | {item.fit.base + SINCE_RESTORE: (item.merged, item.fit) for item in survey.assumed_restores}


def find_open_replays(survey: Survey, sources: Sequence[Source], code: DoubtCode) -> list[Source]:
    """Return the replays that are distrusted for the reason ``code``, but may have later writes than the best source.

    The most plausible comes first.
    """
    if not sources or sources[0].loss.at_most == 0:
        return []
    best, by_id, found = sources[0], {source.id: source for source in sources}, []
    for source_id, (merged, fit) in replays_by_id(survey).items():
        source = by_id.get(source_id)
        if source is None or not merged.tail.writes or not source.last_resort or source.loss.unknown_code != code:
            continue
        may_continue = code == "replay-unconfirmed" or outlasts_members(merged, survey)
        is_ahead = may_continue and source.revision > best.revision
        # Nothing ties a backup with an unknown loss to the disks, so its higher revision may be of another timeline.
        may_be_current = best.from_snapshot and not best.loss.known and not _is_later(best, merged, survey)
        if is_ahead or may_be_current:
            found.append((bool(fit and fit.contested), source))
    return [source for _, source in sorted(found, key=lambda pair: pair[0])]


def outlasts_members(merged: MergedWal, survey: Survey) -> bool:
    """Return whether a replay follows a WAL copy that shares the members' entries, and is more up to date than theirs.

    A later leader may have replaced their last entries, which makes the two look like different timelines.
    """
    wals = {member.name: member.known_log for member in survey.members if member.known_log}
    return any(
        copy.name == merged.follows
        and not wals.keys().isdisjoint(copy.agrees_with)
        and all(copy.wal.last > wal.last for wal in wals.values())
        for copy in survey.wal_copies
    )


def _is_later(source: Source, merged: MergedWal, survey: Survey) -> bool:
    """Return whether a source may continue a replay, or is clearly newer than the data that the replay follows."""
    if _may_continue(source, merged, survey):
        return True
    places = {(copy.host, copy.path) for copy in survey.wal_copies if copy.name == merged.follows}
    return _follows_rebuild(source, places, survey) or _is_newer_backup(source, places, survey)


def _may_continue(source: Source, merged: MergedWal, survey: Survey) -> bool:
    """Return whether a source reaches a replay's last entry and revision, and is not known to mismatch its WAL."""
    fit = survey.fit_of(source.base, merged.follows)
    own = replays_by_id(survey).get(source.id)
    # An index in a WAL of another timeline says nothing about this one.
    replayed = source.to_index if own and _agree(own[0].follows, merged.follows, survey) else 0
    if not fit or fit.kind == "mismatch":
        return False
    return max(fit.index, replayed) >= merged.tail.to_index and source.revision >= merged.tail.revision


def _follows_rebuild(source: Source, places: set[tuple[str, str]], survey: Survey) -> bool:
    """Return whether a source was taken after a rebuild that set aside a WAL at one of ``places`` (host, path)."""
    date = backup_order.taken_at(source.db, source.modified)
    runs = [run for member in survey.members if member.known_around for run in member.known_around.runs]
    for run in runs:
        # A finished rebuild has either replayed the WAL that it set aside, or discarded it with the operator's consent.
        replaced = run.state == "finished" and any(path.startswith(f"{run.path}/old") for _, path in places)
        if not replaced or not run.rebuilt_cluster_id:
            continue
        started = backup_order.parse_time(run.run)
        if started and date and date >= started and source.revision >= run.least_revision:
            return True
    return False


def _is_newer_backup(source: Source, places: set[tuple[str, str]], survey: Survey) -> bool:
    """Return whether a source's base is newer than a backup whose WAL is at one of ``places`` (host, path)."""
    sound = [snapshot for snapshot in survey.snapshots if snapshot.sound_db]
    return any(
        backup_order.is_newer(own, other)
        for own in sound
        for other in sound
        if own.name == source.base and (other.host, other.wal_dir) in places
    )


def _agree(one: str, other: str, survey: Survey) -> bool:
    """Return whether two members or WAL copies are known to have the same entries."""
    pairs = {(copy.name, name) for copy in survey.wal_copies for name in copy.agrees_with}
    return one == other or (one, other) in pairs or (other, one) in pairs


def _continue_into(copy: WalCopy, merged: MergedWal, cluster: ClusterView, baseline: LossBaseline) -> LossBaseline:
    """Return the baseline for a source that continues past the members' WALs into ``copy``."""
    first = max(merged.tail.to_index, baseline.last_index) + 1
    leftovers = tuple(
        replace(leftover, fork=first, writes=max_writes_through(copy, first))
        if (leftover.fork, leftover.term, leftover.last) == (baseline.last_index + 1, *copy.wal.last)
        else leftover
        for leftover in baseline.leftover_dirs
    )
    if copy.wal.commit <= baseline.last_index and copy.wal.member_id not in cluster.fully_read_voters(cluster.voters):
        # One member can be ahead by uncommitted entries, and the quorum proof does not rely on this one.
        return replace(baseline, leftover_dirs=leftovers)
    text = f"{copy.name} is ahead of every member's WAL, so the members' disks have lost data"
    return replace(baseline, leftover_dirs=leftovers, unproven=baseline.unproven or Reason("wal-copy-ahead", text))


def _find_rival(
    merged: MergedWal, bare: Candidate | None, survey: Survey, baseline: LossBaseline, others: Sequence[Candidate]
) -> str:
    """Name trusted data that continues a replay's base differently than the WAL copy does, or return an empty string."""
    head_entries = baseline.wal.runs if baseline.wal and bare and bare.count.known else ()
    if any(entries.first <= merged.tail.to_index and merged.tail.from_index < entries.last for entries in head_entries):
        return "the members' WAL"
    unrelated = {copy.name for copy in survey.wal_copies if merged.follows not in (copy.name, *copy.agrees_with)}
    for rival in survey.merged if bare else ():
        fit = survey.fit_of(merged.base, rival.follows)
        if rival.base == merged.base and rival.follows in unrelated and rival.tail.writes and fit and fit.confirmed:
            return rival.follows
    abandoned = backup_timelines.likely_abandoned(survey)
    for other in others:
        if other.base_name in abandoned and merged.base and merged.base not in abandoned:
            continue  # the operator is asked about the two timelines of snapshots
        fit = survey.fit_of(other.base_name, merged.follows)
        lead = other.revision - (bare.revision if bare else 0)
        is_newer = lead > 0 or (
            lead == 0 and any(own.base == other.base_name and own.tail.writes for own in survey.merged)
        )
        if (
            fit
            and is_newer
            and not other.last_resort
            and _contradicts(fit, other, merged, bare.revision if bare else 1)
        ):
            return other.id
    return ""


def _contradicts(fit: BaseFit, other: Candidate, merged: MergedWal, start: int) -> bool:
    """Return whether another base has different records than a replay from revision ``start``, or a revision that it
    rules out.
    """
    result = merged.tail
    is_bounded = result.recorded_revision or not result.doubts
    if fit.kind != "unconfirmed" or other.kind not in (BARE_DB, SNAPSHOT) or not is_bounded:
        return fit.kind == "mismatch"
    later = count(within(result.writes, fit.index + 1, result.to_index))
    low = high = result.revision - later
    if result.recorded_revision:  # any of the requests may have failed
        low = result.recorded_revision - later
        high = min(result.revision, start + count(result.writes) - later)
    return not low <= other.revision <= high + max(fit.index - result.to_index, 0)


def _separate_replay(candidate: Candidate, bare: Candidate | None, copy: WalCopy, rival: str) -> Candidate:
    """Count the loss of a replay whose WAL does not continue the members' WALs. It loses no more than its base does."""
    if rival:
        text = f"{copy.name} and {rival} may be from different incarnations of the cluster"
        return as_last_resort(candidate, Loss.unknown(Reason("snapshot-other-incarnation", text)))
    text = f"no disk is left to show what was written after the last entry in {copy.name}"
    loss = replace(bare.count, exact=False) if bare and bare.count.known else Loss.unknown(Reason("no-disk", text))
    return replace(candidate, count=loss, beyond_wals=True)


def _is_since_restore(merged: MergedWal, survey: Survey) -> bool:
    """Return whether the operator or a run's record says that the WAL begins with the restore of this snapshot."""
    fit = survey.fit_of(merged.base, merged.follows)
    return bool(fit and fit.stated) and all(member.name != merged.base for member in survey.members)


def _source_id(merged: MergedWal, survey: Survey) -> str:
    members = {member.name for member in survey.members}
    suffix = "" if merged.follows in members else f" ({merged.follows})"
    if merged.base in members:
        return f"merged log on {merged.base}'s db{suffix}"
    if _is_since_restore(merged, survey):
        return f"{merged.base}{SINCE_RESTORE}{suffix}"
    if merged.base:
        is_first = merged is next((other for other in survey.merged if other.base == merged.base), None)
        return merged.base + WITH_WAL + ("" if is_first else f" ({merged.follows})")
    holders = {wal_slice.member for wal_slice in merged.pieces}
    return (
        f"{holders.pop()}: log from its first entry"
        if len(holders) == 1
        else f"merged log from its first entry{suffix}"
    )
