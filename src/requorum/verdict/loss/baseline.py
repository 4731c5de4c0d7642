"""Find the newest state on the surveyed disks, and count the writes that a source loses relative to it.

Raft would continue from the most up-to-date WAL by (term, index), so that WAL defines the newest state. A source
matches it up to some entry (Log Matching: two logs with the same term at an index are identical up to that index), and
loses the writes after that entry.

As far as a WAL can be replayed onto a db, the loss is the difference in revisions. Each later entry counts as one write
if it may be a write or is unreadable. If anything is in doubt, the count is an upper bound and comes with the reason.
Writes made on another timeline after the fork point are added to it.

Every acknowledged write is in the WALs of a majority of voters. If a majority of the WALs were read to the end, no
other write can therefore be lost. Otherwise the loss is reported as unproven. It then also includes the entries that
only a deposed leader has, because they may have been acknowledged.
"""

from dataclasses import dataclass, replace

from requorum.evidence import revision_bumps
from requorum.evidence.leftovers import FoundRun
from requorum.evidence.model import (
    DbEvidence,
    IndexRange,
    LogEvidence,
    MemberEvidence,
    MergedLog,
    ReplayResult,
    Survey,
)
from requorum.evidence.ranges import IndexSet, count, minus, union, within
from requorum.evidence.timelines import known_commit
from requorum.verdict.cluster import force_new_cluster
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.loss import divergent_writes, proof_gaps
from requorum.verdict.loss.divergent_writes import DivergentWrites
from requorum.verdict.model import Loss


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """The revision of the store after the entry at ``index`` was applied.

    ``doubts`` lists the reasons why the revision is not exact. If there are any, ``revision`` is an upper bound and
    ``min_revision`` is a lower bound.
    """

    index: int
    revision: int
    doubts: tuple[str, ...]
    least: int = 0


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
    - ``unbounded``: why a disk may be the only one with an unknown number of acknowledged writes.
    - ``ahead_of_repair``: the revision of a db that is ahead because etcd's repair truncated its WAL, and the resulting
      doubt. It is (0, None) if there is no such db.
    - ``rebuild``: the members' records of the rebuild that created this cluster.
    - ``maybe_denied``: how many revisions up to ``state`` may not exist, because authentication may have denied the
      writes.
    """

    log: LogEvidence | None
    last: int
    point: Point
    extra: IndexSet
    others: tuple[LogEvidence, ...]
    unproven: Doubt | None
    aside: tuple[DivergentWrites, ...] = ()
    beside: tuple[DivergentWrites, ...] = ()
    strangers: tuple[DivergentWrites, ...] = ()
    apart: Doubt | None = None
    cut: tuple[int, Doubt | None] = (0, None)
    rebuild: tuple[FoundRun, ...] = ()
    maybe_denied: int = 0

    @property
    def reached(self) -> int:
        """The newest revision, excluding writes that authentication may have denied.

        Snapshots and observed revisions are compared with this value, so that denied writes cannot hide that they are
        ahead.
        """
        return self.point.revision - self.maybe_denied

    @property
    def doubted(self) -> Doubt | None:
        """The reason why the loss is unproven, or None if it is proven."""
        return self.unproven or self.apart

    @property
    def held(self) -> tuple[DivergentWrites, ...]:
        """All writes that exist only outside this timeline."""
        return (*self.aside, *self.beside, *self.strangers)


def newest_of(survey: Survey, cluster: ClusterView, merged_wals: tuple[MergedLog, ...]) -> LossBaseline:
    """Compute the loss baseline from the cluster's members and from the leftover directories of all surveyed members."""
    forks, members, compared, disjoint = survey.forks, survey.members, survey.compared, survey.untied
    wals = tuple(member.wal for member in cluster.counted if member.wal)
    head_wal = cluster.head_wal
    unproven = proof_gaps.unproven(cluster, forks) or force_new_cluster.unproven(cluster, members)
    empty_baseline = LossBaseline(
        log=head_wal, last=0, point=Point(index=0, revision=0, doubts=()), extra=(), others=(), unproven=None
    )
    states = [(empty_baseline.point, False)]  # (state, whether it relies on a db with an altered record)
    for member in cluster.counted:
        db = member.sound_db
        if db is None or member.name in cluster.diverged:
            continue
        altered = member.name in cluster.db_checks.altered
        states.append((Point(index=db.applied_index, revision=db.revision, doubts=()), altered))
        if member.replay:
            shared_index = shared_to(member, empty_baseline, member.replay.to_index)
            states.append((point_on(member.replay, db, shared_index), altered))
    for merged in merged_wals:
        if all(wal_slice.proven for wal_slice in merged.pieces):
            replay = merged.tail
            least = replay.revision - count(replay.writes)
            point = Point(index=replay.to_index, revision=replay.revision, doubts=replay.doubts, least=least)
            states.append((point, merged.base in cluster.db_checks.altered))
    best, _ = max(states, key=lambda state: (state[0].index, not state[0].doubts, not state[1], state[0].revision))
    with_auth = survey.verified and any(map(_has_auth, cluster.counted))
    trusted_revision = max(
        point.least if with_auth and point.doubts else point.revision for point, altered in states if not altered
    )
    commit_indexes = [wal.commit for wal in wals]
    commit_indexes += [known_commit(member) for member in cluster.counted if member.name not in cluster.diverged]
    commit_indexes += [divergent_writes.index_counted(member, cluster) for member in cluster.counted]
    last = max([*commit_indexes, best.index, head_wal.end_index if head_wal else 0])
    unreadable_tails = [entries for wal in wals for entries in within(wal.unreadable, wal.last_index + 1, 1 << 62)]
    committed, origin = proof_gaps.own_words(cluster, "index")
    rolled_back: Doubt | None = None
    if head_wal and committed > last:
        unproven = rolled_back = Reason(
            "commit-ahead",
            f"the disks were rolled back or lost their last entries: they end at entry {last}, but {origin} shows "
            f"that entry {committed} was committed",
        )
    rolled_back = rolled_back or proof_gaps.before_its_commit(cluster, best.index)
    ahead_of_repair = proof_gaps.behind_a_cut(cluster, trusted_revision)
    unproven = unproven or ahead_of_repair[1]
    candidates = (
        members
        if unproven
        else (*divergent_writes.later(cluster, members), *divergent_writes.earlier(cluster, members, disjoint))
    )
    baseline = LossBaseline(
        log=head_wal,
        last=last,
        point=best,
        extra=minus(unreadable_tails, [IndexRange(first=0, last=last)]) if head_wal else (),
        others=tuple(wal for wal in wals if wal is not head_wal),
        unproven=unproven,
        apart=cluster.apart or divergent_writes.unread(cluster, forks, members) or rolled_back,
        aside=divergent_writes.histories(cluster, forks, (*compared, *disjoint), deposed=bool(unproven)),
        beside=divergent_writes.beside(cluster, last, survey),
        strangers=(
            *divergent_writes.strangers(cluster, candidates, (*compared, *disjoint)),
            *(divergent_writes.gone(cluster, compared) if unproven else ()),
        ),
        cut=ahead_of_repair,
        rebuild=revision_bumps.of_cluster(members, cluster.cluster_id),
        maybe_denied=max(best.revision - trusted_revision, 0) if with_auth and best.doubts else 0,
    )
    max_revision = baseline.reached + behind(baseline, best.index)[0]
    if not unproven and (ahead := proof_gaps.removed_member_ahead(cluster, max_revision)):
        baseline = replace(
            baseline, unproven=ahead, strangers=(*baseline.strangers, *divergent_writes.gone(cluster, compared))
        )
    unbounded = baseline.apart or proof_gaps.beyond_the_logs(cluster, last, max_revision)
    return replace(baseline, apart=unbounded or proof_gaps.before_a_restore(cluster, members, max_revision))


def _has_auth(member: MemberEvidence) -> bool:
    in_db = member.readable_db is not None and member.readable_db.auth_enabled
    return in_db or (member.wal is not None and member.wal.auth_enabled_at > 0)


def point_on(tail: ReplayResult, db: DbEvidence, index: int) -> Point:
    """Return the state of ``db`` after replaying up to entry ``index``, or to the end of the replay if that is earlier."""
    if index >= tail.to_index:
        return Point(index=tail.to_index, revision=tail.revision, doubts=tail.doubts, least=db.revision)
    return Point(
        index=index, revision=db.revision + count(within(tail.writes, 0, index)), doubts=tail.doubts, least=db.revision
    )


def shared_to(member: MemberEvidence, newest: LossBaseline, to_index: int) -> int:
    """Return the last index, at most ``to_index``, up to which the member's WAL matches the most up-to-date WAL.

    If the two disagree on a term, or the member's WAL is longer, this is the last index at which both have the same
    term.
    """
    wal, head_wal = member.wal, newest.log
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


def behind(newest: LossBaseline, index: int) -> tuple[int, tuple[str, ...]]:
    """Return an upper bound on the writes after entry ``index``, and the reasons why the count is not exact."""
    later_entries = within([IndexRange(first=index + 1, last=newest.last)], 0, newest.last)
    if newest.log is None or not (later_entries or newest.extra):
        return count(later_entries), ()
    intact: IndexSet = ()
    non_writes: IndexSet = ()
    for wal in (newest.log, *newest.others):
        usable: IndexSet = tuple(IndexRange(first=entries.first, last=entries.last) for entries in wal.runs)
        if wal is not newest.log:
            usable = _agreeing(wal, newest.log)
        intact = union(intact, usable)
        classified = within(usable, wal.classified_above + 1, newest.last)
        non_writes = union(non_writes, minus(classified, wal.possible_writes))
    possible_writes = minus(later_entries, non_writes)
    unreadable = count(minus(later_entries, intact)) + count(newest.extra)
    reasons = []
    if unreadable:
        reasons.append(f"each entry that is unreadable on every disk counts as one write ({unreadable} in total)")
    if count(possible_writes) > count(minus(later_entries, intact)):
        reasons.append(
            "the count after a damaged entry is an upper bound: some transactions, deletes and lease operations "
            "may not have added a revision"
        )
    return count(possible_writes) + count(newest.extra), tuple(reasons)


def _agreeing(log: LogEvidence, head_wal: LogEvidence) -> IndexSet:
    """Return the intact entries of ``wal``, except those for which ``head_wal`` has a different term."""
    matching: IndexSet = ()
    for entries in log.runs:
        contradicted = [
            IndexRange(first=other.first, last=other.last) for other in head_wal.runs if other.term != entries.term
        ]
        matching = union(matching, minus([IndexRange(first=entries.first, last=entries.last)], contradicted))
    return matching


def loss_of(source: Point, shared: int, newest: LossBaseline) -> Loss:
    """Return the loss of a source that is in state ``source`` and matches the baseline up to entry ``shared_index``."""
    if newest.log is None:
        text = "no WAL is left to show what was written after the dbs were last saved"
        return (
            Loss(at_most=0, exact=False, why=(), unproven="").doubted(newest.doubted).unbounded(Reason("no-wal", text))
        )
    caveats: tuple[str, ...] = source.doubts
    lost = 0
    counted_to = shared
    if newest.point.index > shared:
        lost, counted_to = newest.point.revision - source.revision, newest.point.index
        caveats += newest.point.doubts
        if source.doubts:  # subtracting an upper bound would undercount by the writes that etcd rejected
            entries = behind(newest, shared)[0] - behind(newest, counted_to)[0]
            lost = max(lost, min(entries, newest.point.revision - source.least))
        if lost < 0:
            lost, counted_to = 0, shared
    elif newest.point.index == source.index and newest.reached > source.revision:
        # Same index, different revisions: one of the two was restored from data that the other lacks.
        lost = newest.point.revision - source.revision
    if lost:
        span = lost
        lost = revision_bumps.writes_between(newest.point.revision - span, newest.point.revision, newest.rebuild)
        if lost < span:
            caveats += ("revisions skipped by a later revision bump are not counted as writes",)
        if lost > newest.point.index or revision_bumps.may_include_bump(lost):  # an entry adds at most one revision
            caveats += ("the count is based on revisions, so it includes any unrecorded revision bump",)
    later_writes, reasons = behind(newest, counted_to)
    lost += later_writes
    for divergent in newest.held:
        if divergent.writes:
            lost += divergent.writes
            reasons += (divergent.text,)
    caveats = tuple(dict.fromkeys((*caveats, *reasons)))
    return Loss(at_most=lost, exact=not caveats and not later_writes, why=caveats, unproven="").doubted(newest.doubted)
