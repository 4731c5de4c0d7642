"""Count the writes that exist only outside a timeline, and that are lost if that timeline is chosen.

They can be on other timelines, in leftover directories, on disks of other clusters, or in the dbs of removed members.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence import revision_bumps
from requorum.survey.evidence.leftovers import LeftoverDir
from requorum.survey.evidence.majority import max_unique_writes, writes_after
from requorum.survey.evidence.model import Comparison, Fork, LogEvidence, MemberEvidence, Survey, WalCopy
from requorum.survey.evidence.timelines import (
    cluster_restore_revision,
    find_fork_point,
    is_on_timeline,
    max_writes_from,
    wals_overlap,
)
from requorum.verdict.cluster.cluster_id import shares_members
from requorum.verdict.cluster.force_new_cluster import find_forced_removals
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason


@dataclass(frozen=True, slots=True, kw_only=True)
class DivergentWrites:
    """A group of writes that the chosen timeline lacks.

    - ``names``: the members or paths that have the writes.
    - ``fork``, ``last``: the indexes of the first and the last entry.
    - ``writes``: an upper bound on the number of writes.
    - ``description``: the verb phrase that follows ``names`` in messages.
    - ``db``, ``term``: for a leftover directory, the path of its db and the term of its last entry.
    """

    names: tuple[str, ...]
    fork: int
    last: int
    writes: int
    description: str = "follows a different timeline"
    db: str = ""
    term: int = 0

    @property
    def text(self) -> str:
        """A sentence that gives the location of the divergent writes and an upper bound on their number."""
        return (
            f"{join_names(self.names)} {self.description} (from entry {self.fork}, "
            f"{revision_bumps.format_max_writes(self.writes)})"
        )


def writes_in_leftover_dirs(cluster: ClusterView, last: int, survey: Survey) -> tuple[DivergentWrites, ...]:
    """Return the writes of this cluster that exist only in leftover directories.

    Two kinds of directory qualify: those whose WAL extends past entry ``last``, and those with entries that the cluster
    later overwrote. For each kind, only the directory with the most writes is reported. Members that now have another
    cluster ID are searched too, because they may have re-bootstrapped after their data was moved.
    """
    ahead: list[DivergentWrites] = []
    overwritten: list[DivergentWrites] = []
    for member in survey.members:
        if not member.known_around or not cluster.cluster_id:
            continue
        for directory in member.known_around.folders:
            if directory.cluster_id != cluster.cluster_id:
                continue
            if diverged := _writes_in_diverged_dir(member, directory, cluster, survey):
                (ahead if directory.last_index > last else overwritten).append(diverged)
            elif directory.last_index > last:
                first = _first_overwritten_index(member, directory, cluster) or last + 1
                ahead.append(_writes_in_dir(member, directory, first, "has newer entries than the data dirs"))
            elif fork := _first_overwritten_index(member, directory, cluster):
                overwritten.append(
                    _writes_in_dir(member, directory, fork, "has entries that the cluster later overwrote")
                )
    ahead += [
        DivergentWrites(
            names=(copy.name,),
            fork=last + 1,
            last=copy.wal.last_index,
            writes=writes,
            description="has newer entries than the data dirs",
            term=copy.wal.last_term,
        )
        for copy in extending_copies(survey, cluster)
        if (writes := max_writes_through(copy, last + 1))
        if all((known.term, known.last) != copy.wal.last for known in ahead)
    ]
    return tuple(
        max(candidates, key=lambda divergent: (divergent.writes, divergent.names))
        for candidates in (ahead, overwritten)
        if candidates
    )


def max_writes_through(copy: WalCopy, first: int) -> int:
    """Return an upper bound on the writes from entry ``first`` to the end of a copy, which may begin after ``first``."""
    start = max(first, copy.wal.runs[0].first)
    return start - first + max_writes_from(copy.wal, start)


def extending_copies(survey: Survey, cluster: ClusterView) -> list[WalCopy]:
    """Return the WAL copies that continue after the last entry of the members' most up-to-date WAL.

    A copy that begins after that entry qualifies if it shares entries with another such copy.
    """
    head = cluster.head
    if head is None or head.known_log is None:
        return []
    term, index = head.known_log.last
    ahead = [copy for copy in survey.wal_copies if copy.wal.last > head.known_log.last]
    later = [copy for copy in ahead if all(entries.first > index for entries in copy.wal.runs)]
    linked = [
        copy
        for copy in ahead
        if head.name in copy.agrees_with
        if any(entries.term == term and entries.last >= index for entries in copy.wal.runs)
    ]
    found: list[WalCopy] = []
    while linked:
        found += linked
        linked = [copy for copy in later if copy not in found and any(link.name in copy.agrees_with for link in found)]
    return found


def _writes_in_diverged_dir(
    member: MemberEvidence, directory: LeftoverDir, cluster: ClusterView, survey: Survey
) -> DivergentWrites | None:
    """Return the writes in a leftover directory whose db may have diverged from the current data dirs.

    Key-value records are compared, because a cluster can reuse terms and indexes after it is re-bootstrapped or
    reverted to an older state. A directory is ignored as obsolete if its data ends before the current WAL begins.
    """
    head_wal = cluster.head_wal
    matches = (file for file in survey.snapshots if file.path == directory.db and file.host in ("", member.host))
    snapshot = next(matches, None)
    if snapshot is None or (db := snapshot.sound_db) is None or head_wal is None:
        return None
    if not any(entries.first <= directory.last_index for entries in head_wal.runs):
        return None
    trusted = {candidate.name for candidate in cluster.counted} - cluster.db_checks.contradicted - set(cluster.diverged)
    compared = [
        (comparison.records_up_to, result.value == other.value)
        for comparison in survey.compared
        for result in comparison.stands
        for other in comparison.stands
        if result.member == snapshot.name and other.member in trusted
    ]
    shared = max((revision for revision, same in compared if same), default=1)  # every store begins empty at revision 1
    other_term = any(
        entries.first <= db.consistent_index <= entries.last and 0 < db.term != entries.term
        for entries in head_wal.runs
    )
    if shared >= db.revision or not (other_term or (compared and shared == 1)):
        return None
    unique_writes = db.revision - shared
    divergent = _writes_in_dir(
        member, directory, max(db.consistent_index - unique_writes, 0) + 1, "may follow a different timeline"
    )
    return replace(divergent, writes=unique_writes + max(directory.last_index - db.consistent_index, 0))


def _writes_in_dir(member: MemberEvidence, directory: LeftoverDir, fork: int, description: str) -> DivergentWrites:
    return DivergentWrites(
        names=(f"{member.name}'s {directory.path}",),
        fork=fork,
        last=directory.last_index,
        writes=directory.last_index - fork + 1,
        description=description,
        db=directory.db,
        term=directory.last_term,
    )


def _first_overwritten_index(member: MemberEvidence, directory: LeftoverDir, cluster: ClusterView) -> int:
    """Return the index of the first entry in a member's leftover directory that the cluster later overwrote, or 0.

    Raft normally overwrites only unacknowledged entries. However, a member that rejoins with an empty data dir can help
    to elect a leader that lacks acknowledged entries, which are then overwritten too. ``--force-new-cluster``
    overwrites entries without starting a new term.
    """
    wal, head_wal = member.known_log, cluster.head_wal
    if head_wal and head_wal.member_id != directory.member_id:
        forced, former_voters = find_forced_removals(head_wal)
        if directory.member_id in former_voters and forced <= directory.last_index:
            return forced
    if wal is None or head_wal is None or wal.member_id != directory.member_id:
        return 0
    fork = min((entries.first for entries in head_wal.runs if entries.term > directory.last_term), default=0)
    if not 0 < fork <= directory.last_index:
        return 0
    wals = [member.known_log for member in cluster.counted if member.known_log]
    term_ends_at_fork = any(
        entries.term == directory.last_term and entries.last == fork - 1 for other in wals for entries in other.runs
    )
    return fork if term_ends_at_fork else min(fork, directory.consistent_index + 1)


def writes_on_other_timelines(
    cluster: ClusterView, forks: Sequence[Fork], compared: Sequence[Comparison], *, deposed: bool
) -> tuple[DivergentWrites, ...]:
    """Count the writes on each timeline that diverges from the cluster's.

    If a timeline has several members, the highest count is used. If ``deposed`` is true, entries that exist only in the
    WALs of deposed leaders are included too.
    """
    head = cluster.head
    if head is None:
        return ()
    diverging = list(cluster.rivals)
    if deposed:
        diverging += [
            member
            for member in (*cluster.counted, *cluster.former_members)
            if member is not head and find_fork_point(member, head, forks)
        ]
    groups = _group_by_timeline(diverging, forks)
    divergent = [
        DivergentWrites(
            names=(member.known_log.cut_off.path,),
            fork=member.known_log.cut_off.fork,
            last=member.known_log.cut_off.last,
            writes=member.known_log.cut_off.writes,
        )
        for member in cluster.counted
        if member.known_log and member.known_log.cut_off is not None
    ][:1]
    for group in groups:
        extents = []
        for member in group:
            assert member.known_log
            overlaps = wals_overlap(member, head, forks)  # if not, the fork point has been purged
            index = 1
            if overlaps:
                index = _earliest_possible_fork(member.known_log, head, find_fork_point(member, head, forks))
            extents.append(
                (index, *_timeline_extent(member, member.known_log, index, cluster, compared, overlaps=overlaps))
            )
        divergent.append(
            DivergentWrites(
                names=tuple(sorted(member.name for member in group)),
                fork=min(index for index, _, _ in extents),
                last=max(end for _, end, _ in extents),
                writes=max(writes for _, _, writes in extents),
                description="follows a different timeline" if len(group) == 1 else "follow a different timeline",
            )
        )
    return tuple(divergent)


def _group_by_timeline(members: Sequence[MemberEvidence], forks: Sequence[Fork]) -> list[list[MemberEvidence]]:
    """Group the members that have a WAL. Each joins the first group whose first member shares its timeline."""
    groups: list[list[MemberEvidence]] = []
    for member in members:
        if member.known_log is None:
            continue
        for group in groups:
            if is_on_timeline(member, group[0], forks) or is_on_timeline(group[0], member, forks):
                group.append(member)
                break
        else:
            groups.append([member])
    return groups


def _timeline_extent(
    member: MemberEvidence,
    wal: LogEvidence,
    index: int,
    cluster: ClusterView,
    compared: Sequence[Comparison],
    *,
    overlaps: bool,
) -> tuple[int, int]:
    """Return the last WAL index of a member on another timeline, and an upper bound on its writes from ``index`` on.

    The bound includes data restored from a snapshot, which is only in the db. Records that also exist on the timeline
    being recovered are not lost, even if different entries wrote them.
    """
    end = wal.end_index
    if db := member.sound_db:
        unique_writes = _unique_db_writes(member, cluster, compared)
        # Trust the db's index only if the WAL confirms it.
        applied = db.applied_index if db.known_footing and db.known_footing.kind in ("records", "start") else 0
        if wal.restored_at or (applied and not (unique_writes and overlaps)):
            return end, unique_writes + max_writes_from(wal, max(index, applied + 1))
    return end, max_writes_from(wal, index) + _db_writes_after(member, cluster, max(end, index - 1))


def _db_writes_after(member: MemberEvidence, cluster: ClusterView, end: int) -> int:
    """Return an upper bound on the writes that the member's db applied after entry ``end``.

    If the db's index is not trusted, the result is capped at the number of revisions in the db.
    """
    if applied := trusted_db_index(member, cluster):
        return max(applied - end, 0)
    db = member.sound_db
    return max(min(db.applied_index - end, db.last_revision - 1), 0) if db else 0


def check_unreadable_timelines(
    cluster: ClusterView, forks: Sequence[Fork], members: Sequence[MemberEvidence]
) -> Doubt | None:
    """Check the WALs of the members that diverged or formed a separate cluster.

    If one cannot be read to the end, the number of lost writes is unknown. Return the reason in that case, and None
    otherwise.
    """
    for member in successor_members(cluster, members):
        if member.known_log is None or not member.known_log.end_is_read:
            return Reason(
                "other-timeline-unreadable",
                f"{member.name} formed a separate cluster, and no complete WAL shows which writes that cluster "
                "acknowledged",
            )
    for member in cluster.rivals:
        if cluster.head is not None and member.known_log and not member.known_log.end_is_read:
            fork = find_fork_point(member, cluster.head, forks)
            return Reason(
                "other-timeline-unreadable",
                f"{member.name} may have acknowledged more writes: its WAL follows a different timeline "
                f"starting at entry {fork}, and cannot be read to the end",
            )
    return None


def _earliest_possible_fork(wal: LogEvidence, head: MemberEvidence, fork: int) -> int:
    """Return the earliest index at which two timelines may differ, given the first known difference ``fork``.

    The entries just before ``fork`` may be unreadable, or missing from a WAL that ends before its db.
    """
    if head.known_log:
        fork = min(fork, wal.last_index + 1, head.known_log.last_index + 1)
    unreadable = [*wal.unreadable, *(head.known_log.unreadable if head.known_log else ())]
    while any(entries.first <= fork - 1 <= entries.last for entries in unreadable):
        fork -= 1
    return fork


def writes_in_other_clusters(
    cluster: ClusterView, members: Sequence[MemberEvidence], compared: Sequence[Comparison]
) -> tuple[DivergentWrites, ...]:
    """Return the writes on those ``members`` whose disks belong to another cluster.

    Such a member was typically wiped or restored on its own, and then served clients.
    """
    divergent = []
    for member in members:
        if member.known_log is None or member.known_log.cluster_id in (0, cluster.cluster_id):
            continue
        index = 1 + (member.known_log.restored_at or 0)
        last, writes = member.known_log.end_index, max_writes_from(member.known_log, index)
        shared = _last_shared_revision(member, cluster, compared)
        if shared > 1:  # both clusters have the same data up to the snapshot that this one was restored from
            restore_revision = cluster_restore_revision(cluster.counted)
            if not _differs_up_to(restore_revision, member, cluster, compared):
                shared = max(shared, restore_revision)
            writes = writes_after(member, shared)
        elif member.known_log.restored_at and member.sound_db:
            writes = max_writes_from(member.known_log, max(index, member.sound_db.applied_index + 1))
            writes += _unique_db_writes(member, cluster, compared)
        description = "has writes that were made in another cluster"
        divergent.append(
            DivergentWrites(names=(member.name,), fork=index, last=last, writes=writes, description=description)
        )
    return tuple(divergent)


def _differs_up_to(revision: int, member: MemberEvidence, cluster: ClusterView, compared: Sequence[Comparison]) -> bool:
    """Return whether the member's db is known to differ from the cluster's dbs at or before ``revision``."""
    names = {other.name for other in cluster.counted}
    for comparison in compared:
        own_values = {result.value for result in comparison.stands if result.member == member.name}
        cluster_values = {result.value for result in comparison.stands if result.member in names}
        if (
            0 < comparison.records_up_to <= revision
            and own_values
            and cluster_values
            and not own_values & cluster_values
        ):
            return True
    return False


def successor_members(cluster: ClusterView, members: Sequence[MemberEvidence]) -> tuple[MemberEvidence, ...]:
    """Return the members that served as separate one-member clusters after this cluster stopped.

    Recovering this cluster loses the writes that those members accepted. A lone member of a larger cluster is excluded,
    because it had no quorum to accept writes. So is a member of the older cluster from which this one was rebuilt.
    """
    head_wal = cluster.head_wal
    with_wals = [member for member in cluster.counted if member.known_log] or cluster.counted
    stopped_at = max((member.readable_db.modified for member in with_wals if member.readable_db), default="")
    known_ids = {*cluster.voters, *(head_wal.founders if head_wal is not None else ())}
    return tuple(
        member
        for member in members
        if _is_successor_db(member, known_ids, stopped_at)
        or (
            member.known_log
            and member.known_log.cluster_id not in (0, cluster.cluster_id)
            and member.known_log.restored_at is not None
            and member.known_log.voter_sets
            and member.known_log.voter_sets[-1].voters == (member.known_log.member_id,)
            and not (head_wal is not None and head_wal.restored_at and not member.known_log.restored_at)
            and (member.readable_db.modified > stopped_at if member.readable_db else bool(member.known_log.restored_at))
        )
    )


def predecessor_members(
    cluster: ClusterView, members: Sequence[MemberEvidence], disjoint: Sequence[Comparison]
) -> tuple[MemberEvidence, ...]:
    """Return the members whose disks may have writes from before the cluster was restored or re-bootstrapped.

    While the cluster's WAL still has its first entry, the cluster is considered new and every old disk is reported, in
    case the operator overlooked it. Later, a disk is reported only if a db comparison found writes that the cluster
    lacks.
    """
    head_wal = cluster.head_wal
    if head_wal is None:
        return ()
    successors = successor_members(cluster, members)
    return tuple(
        member
        for member in members
        if member.known_log
        and member.known_log.cluster_id not in (0, cluster.cluster_id)
        and member not in successors
        and (head_wal.restored_at is not None or max_unique_writes(member, disjoint))
        and shares_members(member, members, cluster.cluster_id)
    )


def _is_successor_db(member: MemberEvidence, known_ids: Collection[int], stopped_at: str) -> bool:
    """Return whether the member has no WAL and its db appears to come from a newer single-member cluster.

    Such a db was modified after ``stopped_at``, and its only member is not in ``known_ids``.
    """
    db = member.sound_db
    if member.known_log or db is None or not known_ids:
        return False
    return len(db.peers) == 1 and db.peers[0].id not in known_ids and db.modified > stopped_at


def writes_on_removed_members(cluster: ClusterView, compared: Sequence[Comparison]) -> tuple[DivergentWrites, ...]:
    """Return the writes that may exist only in the dbs of removed members.

    A db is skipped if all of its records were verified against the WAL and it is not ahead of the most up-to-date WAL.
    """
    divergent = []
    last = cluster.head_wal.last_index if cluster.head_wal else 0
    for member in cluster.former_members:
        db = member.sound_db
        if db is None or (member in cluster.verified_former_members and db.applied_index <= last):
            continue
        if writes := _unique_db_writes(member, cluster, compared):
            description = "is no longer a member, but its db may have writes that the other members lack"
            fork = max(db.applied_index - writes, 0) + 1
            divergent.append(
                DivergentWrites(
                    names=(member.name,), fork=fork, last=db.applied_index, writes=writes, description=description
                )
            )
    return tuple(divergent)


def _unique_db_writes(member: MemberEvidence, cluster: ClusterView, compared: Sequence[Comparison]) -> int:
    """Return an upper bound on the writes in the member's db after the last revision it shares with the cluster."""
    shared = _last_shared_revision(member, cluster, compared)
    last = member.readable_db.last_revision if member.readable_db else 0
    return revision_bumps.writes_between(shared, last, revision_bumps.member_rebuild_records(member))


def _last_shared_revision(member: MemberEvidence, cluster: ClusterView, compared: Sequence[Comparison]) -> int:
    """Return the last revision up to which the member's db is known to match a trusted db of the cluster.

    If no match is known, return 1, the revision of an empty store.
    """
    trusted = {other.name for other in cluster.counted} - cluster.db_checks.contradicted - set(cluster.diverged)
    shared = 1
    for comparison in compared:
        own_values = [result.value for result in comparison.stands if result.member == member.name]
        cluster_values = {result.value for result in comparison.stands if result.member in trusted}
        if comparison.of_records and own_values and own_values[0] in cluster_values:
            shared = max(shared, comparison.records_up_to)
    return shared


def trusted_db_index(member: MemberEvidence, cluster: ClusterView) -> int:
    """Return the applied index of the member's db, or 0 if the db is missing, damaged or failed a consistency check."""
    if member.sound_db is None or member.name in cluster.diverged or member.name in cluster.db_checks.unstartable:
        return 0
    return member.sound_db.applied_index
