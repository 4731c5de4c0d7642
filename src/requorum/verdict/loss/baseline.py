"""Find the newest state on the surveyed disks, and count the writes that a recovery source lacks compared with it.

Raft would continue from the most up-to-date WAL by (term, index), so that WAL defines the newest state. A source
matches it up to some entry (raft's Log Matching property) and loses the writes after that entry.

For entries that can be replayed onto a db, the loss is the difference in revisions. Each remaining entry adds one write
unless it is known to write nothing. Writes on other timelines are added too. If the total is not exact, it is reported
as an upper bound, with the reason.

Every acknowledged write is in the WALs of a majority of voters. So if a majority of the WALs were read to the end, the
total covers every acknowledged write. Otherwise it is reported as unproven, and also includes the entries that only a
deposed leader has, because they may have been acknowledged.
"""

from dataclasses import dataclass, replace

from requorum.survey.evidence import revision_bumps
from requorum.survey.evidence.bases import find_base
from requorum.survey.evidence.leftovers import LeftoverRun
from requorum.survey.evidence.model import (
    DbEvidence,
    IndexRange,
    LogEvidence,
    MemberEvidence,
    MergedWal,
    ReplayResult,
    Survey,
)
from requorum.survey.evidence.ranges import IndexSet, count, minus, union, within
from requorum.survey.evidence.timelines import known_commit
from requorum.verdict.cluster import force_new_cluster
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.loss import divergent_writes, proof_gaps
from requorum.verdict.loss.divergent_writes import DivergentWrites
from requorum.verdict.model import Loss


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreState:
    """The revision of the store after the entry at ``index`` was applied.

    ``doubts`` lists the reasons why the revision is not exact. If there are any, ``revision`` is an upper bound and
    ``min_revision`` is a lower bound.
    """

    index: int
    revision: int
    doubts: tuple[str, ...]
    min_revision: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LossBaseline:
    """The newest state on the surveyed disks, against which every loss is counted.

    - ``wal``: the most up-to-date WAL, or None if no WAL is left.
    - ``last_index``: the last entry known to have existed on this timeline.
    - ``state``: the latest state of this timeline whose revision is known or bounded.
    - ``unreadable_tails``: unreadable entries at the ends of other WALs. They may be from a later term.
    - ``other_wals``: the remaining WALs of this timeline.
    - ``unproven``: why there may be acknowledged writes that no surveyed disk shows.
    - ``other_timelines``: the writes on other timelines.
    - ``leftover_dirs``: the writes in leftover directories.
    - ``non_members``: the writes on disks of other clusters and of removed members. If the loss is proven, only the
      clusters that preceded or succeeded this one are included.
    - ``unbounded``: why the number of lost writes has no upper bound.
    - ``ahead_of_repair``: the revision of a db with writes that etcd's repair removed from the WAL, and an
      explanation. It is (0, None) if there is no such db.
    - ``rebuild``: the work directories of the run that rebuilt this cluster.
    - ``maybe_denied``: the number of writes included in ``state`` that etcd may have rejected as unauthorized.
    """

    wal: LogEvidence | None
    last_index: int
    state: StoreState
    unreadable_tails: IndexSet
    other_wals: tuple[LogEvidence, ...]
    unproven: Doubt | None
    other_timelines: tuple[DivergentWrites, ...] = ()
    leftover_dirs: tuple[DivergentWrites, ...] = ()
    non_members: tuple[DivergentWrites, ...] = ()
    unbounded: Doubt | None = None
    ahead_of_repair: tuple[int, Doubt | None] = (0, None)
    rebuild: tuple[LeftoverRun, ...] = ()
    maybe_denied: int = 0

    @property
    def reached_revision(self) -> int:
        """The newest revision on the disks, excluding WAL writes that etcd may have rejected as unauthorized.

        This value is compared with snapshots and ``--seen-revision``, where an overestimate could hide missing writes.
        """
        return self.state.revision - self.maybe_denied

    @property
    def doubt(self) -> Doubt | None:
        """The reason why the number of lost writes is unproven, or None if it is proven."""
        return self.unproven or self.unbounded

    @property
    def divergent(self) -> tuple[DivergentWrites, ...]:
        """All writes that exist only outside this timeline."""
        return (*self.other_timelines, *self.leftover_dirs, *self.non_members)


def compute_baseline(survey: Survey, cluster: ClusterView, merged_wals: tuple[MergedWal, ...]) -> LossBaseline:
    """Find the newest state in the cluster's data dirs and in the leftover directories of all surveyed members.

    Invariants:
    - ``state.index <= last_index``, and no counted disk shows a later entry of this timeline.
    - A doubt is never withdrawn, although a graver one may be reported in its place.
    - An unproven baseline counts every write that a proven one would, and also those on disks that the proof rules out.
    """
    forks, members, head_wal = survey.forks, survey.members, cluster.head_wal
    wals = tuple(member.known_log for member in cluster.counted if member.known_log)
    unproven = proof_gaps.find_proof_gap(cluster, forks) or force_new_cluster.check_forced_head(cluster, members)

    best, trusted_revision, maybe_denied = _newest_state(survey, cluster, merged_wals)
    last = _last_known_index(cluster, best)
    applied, damaged = _damaged_db_index(cluster, best.revision, unproven=bool(unproven))
    if head_wal and applied > last:
        text = f"the usable data ends at entry {last}, but {damaged}'s damaged db has applied entry {applied}"
        unproven = unproven or Reason("commit-ahead", text)
        last = applied

    reverted = _check_server_log(cluster, last)
    ahead_of_repair = proof_gaps.check_db_ahead_of_repair(cluster, trusted_revision)
    unproven = reverted or unproven or ahead_of_repair[1]
    unbounded = (
        cluster.unbounded
        or divergent_writes.check_unreadable_timelines(cluster, forks, members)
        or reverted
        or proof_gaps.check_commit_beyond_wals(cluster, best.index)
    )
    unreadable_tails = [entries for wal in wals for entries in within(wal.unreadable, wal.last_index + 1, 1 << 62)]
    baseline = LossBaseline(
        wal=head_wal,
        last_index=last,
        state=best,
        unreadable_tails=minus(unreadable_tails, [IndexRange(first=0, last=last)]) if head_wal else (),
        other_wals=tuple(wal for wal in wals if wal is not head_wal),
        unproven=unproven,
        unbounded=unbounded,
        other_timelines=divergent_writes.writes_on_other_timelines(
            cluster, forks, (*survey.compared, *survey.untied), deposed=bool(unproven)
        ),
        leftover_dirs=divergent_writes.writes_in_leftover_dirs(cluster, last, survey),
        non_members=_writes_of_non_members(survey, cluster, proven=not unproven),
        ahead_of_repair=ahead_of_repair,
        rebuild=revision_bumps.cluster_rebuild_records(members, cluster.cluster_id),
        maybe_denied=maybe_denied,
    )
    return _check_revisions(baseline, survey, cluster)


def _newest_state(
    survey: Survey, cluster: ClusterView, merged_wals: tuple[MergedWal, ...]
) -> tuple[StoreState, int, int]:
    """Return the state with the highest index, the highest trusted revision, and the writes that may have been denied.

    The state's revision is never too low, so it can bound a loss. The trusted revision is compared with other dbs.
    """
    states = _known_states(cluster, merged_wals)
    best, _ = max(states, key=lambda state: (state[0].index, not state[0].doubts, not state[1], state[0].revision))
    bases = [find_base(survey, merged.base) for merged in merged_wals]
    has_auth = any(map(_has_auth, cluster.counted)) or any(base and base.db.auth_enabled for base in bases)
    may_deny = survey.verified and has_auth
    trusted_revision = 0
    for state, altered in states:
        if not altered:
            trusted_revision = max(
                trusted_revision, state.min_revision if may_deny and state.doubts else state.revision
            )
    maybe_denied = max(best.revision - trusted_revision, 0) if may_deny and best.doubts else 0
    return best, trusted_revision, maybe_denied


def _known_states(cluster: ClusterView, merged_wals: tuple[MergedWal, ...]) -> list[tuple[StoreState, bool]]:
    """Return each state that a db or a replay shows, and whether it relies on a db with an altered record.

    Every state is on the timeline of the most up-to-date WAL. The first stands for no data at all.
    """
    states = [(StoreState(index=0, revision=0, doubts=()), False)]
    for member in cluster.counted:
        db = member.sound_db
        if db is None or member.name in cluster.diverged:
            continue
        altered = member.name in cluster.db_checks.altered
        states.append((StoreState(index=db.applied_index, revision=db.revision, doubts=()), altered))
        if member.known_tail:
            shared_index = last_matching_index(member, cluster.head_wal, member.known_tail.to_index)
            states.append((state_after(member.known_tail, db, shared_index), altered))
    for merged in merged_wals:
        if all(wal_slice.proven for wal_slice in merged.pieces):
            replay = merged.tail
            least = replay.revision - count(replay.writes)
            state = StoreState(
                index=replay.to_index, revision=replay.revision, doubts=replay.doubts, min_revision=least
            )
            states.append((state, merged.base in cluster.db_checks.altered))
    return states


def _last_known_index(cluster: ClusterView, best: StoreState) -> int:
    """Return the last entry that a WAL holds, or that a disk shows to have been committed."""
    indexes = [best.index, cluster.head_wal.end_index if cluster.head_wal else 0]
    for member in cluster.counted:
        indexes.append(divergent_writes.trusted_db_index(member, cluster))
        if member.known_log:
            indexes.append(member.known_log.commit)
        if member.name not in cluster.diverged:
            indexes.append(known_commit(member))
    return max(indexes)


def _check_server_log(cluster: ClusterView, last: int) -> Doubt | None:
    """Return a doubt if etcd logged the commit of an entry after ``last``. Any number of writes may have followed."""
    committed, origin = proof_gaps.server_log_high_water(cluster, "index")
    if cluster.head_wal is None or committed <= last:
        return None
    return Reason(
        "commit-ahead",
        f"the data on disk ends at entry {last}, but {origin} shows that entry {committed} was committed; "
        "the disks were reverted or lost their last entries",
    )


def _writes_of_non_members(survey: Survey, cluster: ClusterView, *, proven: bool) -> tuple[DivergentWrites, ...]:
    """Return the writes on other disks than the members'. A proof leaves only the clusters before and after this one."""
    comparisons = (*survey.compared, *survey.untied)
    if proven:
        successors = divergent_writes.successor_members(cluster, survey.members)
        predecessors = divergent_writes.predecessor_members(cluster, survey.members, survey.untied)
        return (*divergent_writes.writes_in_other_clusters(cluster, (*successors, *predecessors), comparisons),)
    return (
        *divergent_writes.writes_in_other_clusters(cluster, survey.members, comparisons),
        *divergent_writes.writes_on_removed_members(cluster, survey.compared),
    )


def _check_revisions(baseline: LossBaseline, survey: Survey, cluster: ClusterView) -> LossBaseline:
    """Weaken a baseline if some db has a higher revision than all of the baseline's entries can produce."""
    max_revision = baseline.reached_revision + count_writes_after(baseline, baseline.state.index)[0]
    if not baseline.unproven and (ahead := proof_gaps.check_removed_member_ahead(cluster, max_revision)):
        removed = divergent_writes.writes_on_removed_members(cluster, survey.compared)
        baseline = replace(baseline, unproven=ahead, non_members=(*baseline.non_members, *removed))
    unbounded = (
        baseline.unbounded
        or proof_gaps.check_db_beyond_wals(cluster, baseline.last_index, max_revision)
        or proof_gaps.check_data_before_restore(cluster, survey.members, max_revision)
    )
    return replace(baseline, unbounded=unbounded)


def _damaged_db_index(cluster: ClusterView, revision: int, *, unproven: bool) -> tuple[int, str]:
    """Return the highest credible index that a damaged db has applied and the member's name, or (0, "").

    The index may itself be corrupt, so the db must also have records after ``revision``. If its records are unreadable,
    the index counts only if the loss is already ``unproven``.
    """
    indexes = [
        (db.applied_index, member.name)
        for member in cluster.counted
        if (db := member.readable_db) and not db.sound
        if (db.last_revision > revision and member.name not in cluster.diverged) or (unproven and db.last_revision < 2)
    ]
    return max(indexes, default=(0, ""))


def _has_auth(member: MemberEvidence) -> bool:
    in_db = member.readable_db is not None and member.readable_db.auth_enabled
    return in_db or (member.known_log is not None and member.known_log.auth_enabled_at > 0)


def state_after(replay: ReplayResult, db: DbEvidence, index: int) -> StoreState:
    """Return the state of ``db`` after entry ``index`` is replayed. If the replay ends sooner, return its final state."""
    if index >= replay.to_index:
        return StoreState(
            index=replay.to_index, revision=replay.revision, doubts=replay.doubts, min_revision=db.revision
        )
    return StoreState(
        index=index,
        revision=db.revision + count(within(replay.writes, 0, index)),
        doubts=replay.doubts,
        min_revision=db.revision,
    )


def last_matching_index(member: MemberEvidence, head_wal: LogEvidence | None, to_index: int) -> int:
    """Return the last index at which the member's WAL matches the most up-to-date WAL, capped at ``to_index``.

    The result is ``to_index`` unless the WALs disagree on a term, or the most up-to-date WAL ends before ``to_index``.
    In those cases, it is the last index at which both have the same term.
    """
    wal = member.known_log
    if head_wal is None or wal is None or wal is head_wal:
        return to_index
    last_match = 0
    contradicts = to_index > head_wal.end_index
    for entries in wal.runs:
        for other in head_wal.runs:
            first, last = max(entries.first, other.first), min(entries.last, other.last, to_index)
            if first <= last:
                last_match = last if entries.term == other.term else last_match
                contradicts = contradicts or entries.term != other.term
    return last_match if contradicts else to_index


def count_writes_after(baseline: LossBaseline, index: int) -> tuple[int, tuple[str, ...]]:
    """Return an upper bound on the writes after entry ``index``, and the reasons why the count is not exact."""
    later_entries = within([IndexRange(first=index + 1, last=baseline.last_index)], 0, baseline.last_index)
    if baseline.wal is None or not (later_entries or baseline.unreadable_tails):
        return count(later_entries), ()
    intact: IndexSet = ()
    non_writes: IndexSet = ()
    for wal in (baseline.wal, *baseline.other_wals):
        usable: IndexSet = tuple(IndexRange(first=entries.first, last=entries.last) for entries in wal.runs)
        if wal is not baseline.wal:
            usable = _uncontradicted_entries(wal, baseline.wal)
        intact = union(intact, usable)
        classified = within(usable, wal.classified_above + 1, baseline.last_index)
        non_writes = union(non_writes, minus(classified, wal.possible_writes))
    possible_writes = minus(later_entries, non_writes)
    unreadable = count(minus(later_entries, intact)) + count(baseline.unreadable_tails)
    reasons = []
    if unreadable:
        reasons.append(
            f"if an entry cannot be read from any disk, it is assumed to be one lost write ({unreadable} in total)"
        )
    if count(possible_writes) > count(minus(later_entries, intact)):
        reasons.append(
            "the write count for entries that follow a damaged entry is an upper bound: some transactions, "
            "deletes and lease operations may not have changed any keys"
        )
    return count(possible_writes) + count(baseline.unreadable_tails), tuple(reasons)


def entries_after(index: int, baseline: LossBaseline, cluster: ClusterView) -> int | None:
    """Return an upper bound on the entries after ``index`` on any timeline, or None if a voter's WAL was not read."""
    ids_with_wal = {member_id(member) for member in cluster.counted if member.known_log}
    if not cluster.voters or set(cluster.voters) - ids_with_wal:
        return None
    ends = [baseline.last_index, *(wal.last_index for wal in baseline.other_wals)]
    ends += [writes.last for writes in (*baseline.other_timelines, *baseline.leftover_dirs)]
    return max(ends) - index


def _uncontradicted_entries(wal: LogEvidence, head_wal: LogEvidence) -> IndexSet:
    """Return the intact entries of ``wal``, except those for which ``head_wal`` has a different term."""
    matching: IndexSet = ()
    for entries in wal.runs:
        contradicted = [
            IndexRange(first=other.first, last=other.last) for other in head_wal.runs if other.term != entries.term
        ]
        matching = union(matching, minus([IndexRange(first=entries.first, last=entries.last)], contradicted))
    return matching


def compute_loss(source: StoreState, shared_index: int, baseline: LossBaseline) -> Loss:
    """Compute how many writes would be lost by recovering from ``source``.

    ``source`` and ``baseline`` have the same history up to entry ``shared_index``. The loss is the sum of three parts,
    none of which is ever too low: the revisions up to the baseline's state, the entries after that state, and the
    writes on other timelines.
    """
    if baseline.wal is None:
        text = "no WAL is left, so any writes made after the dbs were last saved are unknown"
        return (
            Loss(at_most=0, exact=False, why=(), unproven="").doubted(baseline.doubt).unbounded(Reason("no-wal", text))
        )
    caveats = [*source.doubts]
    if baseline.state.index > shared_index:
        caveats += baseline.state.doubts
    revisions, counted_to = _missing_revisions(source, shared_index, baseline)
    lost, bump_caveats = _writes_in(revisions, baseline)
    caveats += bump_caveats

    later_writes, later_caveats = count_writes_after(baseline, counted_to)
    lost += later_writes
    caveats += later_caveats

    for divergent in baseline.divergent:
        if divergent.writes:
            lost += divergent.writes
            caveats.append(divergent.text)
    exact = not caveats and not later_writes
    return Loss(at_most=lost, exact=exact, why=tuple(dict.fromkeys(caveats)), unproven="").doubted(baseline.doubt)


def _missing_revisions(source: StoreState, shared_index: int, baseline: LossBaseline) -> tuple[int, int]:
    """Return how many of the baseline's revisions a source lacks, and the entry up to which that covers the loss."""
    newest = baseline.state
    if newest.index <= shared_index:
        # With the same index and different revisions, one of the two was restored from data that the other lacks.
        is_behind = newest.index == source.index and baseline.reached_revision > source.revision
        return newest.revision - source.revision if is_behind else 0, shared_index
    missing = newest.revision - source.revision
    if source.doubts:  # subtracting an upper bound would undercount by the writes that etcd rejected
        entries = count_writes_after(baseline, shared_index)[0] - count_writes_after(baseline, newest.index)[0]
        missing = max(missing, min(entries, newest.revision - source.min_revision))
    if missing < 0:  # the revisions are not comparable, so every entry after the shared one is counted instead
        return 0, shared_index
    return missing, newest.index


def _writes_in(revisions: int, baseline: LossBaseline) -> tuple[int, list[str]]:
    """Return the writes among the baseline's last ``revisions``, and the reasons why that is not exact."""
    if not revisions:
        return 0, []
    newest, caveats = baseline.state, []
    writes = revision_bumps.writes_between(newest.revision - revisions, newest.revision, baseline.rebuild)
    if writes < revisions:
        caveats.append("revisions skipped by a revision bump are not counted as lost writes")
    if writes > newest.index or revision_bumps.may_include_bump(writes):  # an entry adds at most one revision
        caveats.append(
            "the loss is computed from revision numbers, so it is overestimated if there was an unrecorded revision bump"
        )
    return writes, caveats
