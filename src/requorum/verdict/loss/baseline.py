"""The newest state that the surveyed disks still show, and how many writes a choice loses against it.

How a loss is counted: the highest log on any disk, by (term, index), is what raft would go on from; it leads to the
newest state. A source shares that history up to some entry (Log Matching: two logs with the same term at an index are
the same up to it). It loses the writes behind: as many as the revisions that lie between, where a db with its log
unbroken tells, and one for every entry beyond that may be a write or that nobody can read. That is exact when nothing
is in doubt; else it is a bound, with the reason.

Why nothing else can be lost: an acknowledged write is in the logs of a majority of voters, so it is in at least one log
out of any majority that was read to its end. Without such a majority the loss is counted all the same, and called
unproven; then what a deposed leader's log holds on its own counts as well, as nothing shows that it was never acknowledged.
Where another log tells another history, what that holds behind the fork is lost with this one.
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
    """A state that is known: the store's revision after an entry, and what makes it doubtful.

    With ``doubts``, ``revision`` is an upper bound and ``least`` a lower bound.
    """

    index: int
    revision: int
    doubts: tuple[str, ...]
    least: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LossBaseline:
    """The newest state that the surveyed disks still show.

    ``log`` is the highest log (None when no log is left), ``last`` the last entry that is known to have been in it,
    ``point`` the furthest known state of its history, ``extra`` entries at the ends of other logs that nobody can read:
    they may be of a later term. ``aside`` is what other histories hold, ``beside`` what lies in a folder beside a data dir,
    ``strangers`` what members wrote as another cluster's: since this one stopped, or at all where nothing proves that this one's
    writes are all there.
    ``unproven``: why something else may be on disks that were not read; ``apart``: why some disk may hold acknowledged writes
    that nothing else has, and no log of these tells how many. ``cut``: the revision of a db whose log etcd's own repair has cut
    off before it, with that in words; 0 for none. ``rebuild``: the members' records of the rebuild that made this cluster.
    ``maybe_denied``: how many of the revisions up to ``point`` may not exist, because authentication may have denied them.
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
        """The revision to compare outside evidence with: denied writes must not hide that it is ahead."""
        return self.point.revision - self.maybe_denied

    @property
    def doubted(self) -> Doubt | None:
        """Why a loss is not proven; None where it is."""
        return self.unproven or self.apart

    @property
    def held(self) -> tuple[DivergentWrites, ...]:
        """All that is held aside of the history that is followed."""
        return (*self.aside, *self.beside, *self.strangers)


def newest_of(survey: Survey, cluster: ClusterView, together: tuple[MergedLog, ...]) -> LossBaseline:
    """Compute it from the members that count, and from what lies beside any member's data dir."""
    forks, members, compared, untied = survey.forks, survey.members, survey.compared, survey.untied
    logs = tuple(member.wal for member in cluster.counted if member.wal)
    highest = cluster.head.wal if cluster.head is not None and cluster.head.wal else None
    why = proof_gaps.unproven(cluster, forks) or force_new_cluster.unproven(cluster, members)
    blank = LossBaseline(
        log=highest, last=0, point=Point(index=0, revision=0, doubts=()), extra=(), others=(), unproven=None
    )
    states = [(blank.point, False)]  # with whether some record of the db was altered
    for member in cluster.counted:
        if member.readable_db is None or not member.readable_db.sound or member.name in cluster.diverged:
            continue
        altered = member.name in cluster.db_checks.altered
        states.append(
            (Point(index=member.readable_db.applied_index, revision=member.readable_db.revision, doubts=()), altered)
        )
        if member.replay:
            to = shared_to(member, blank, member.replay.to_index)
            states.append((point_on(member.replay, member.readable_db, to), altered))
    for merged in together:
        if all(piece.proven for piece in merged.pieces):
            tail = merged.tail
            least = tail.revision - count(tail.writes)
            point = Point(index=tail.to_index, revision=tail.revision, doubts=tail.doubts, least=least)
            states.append((point, merged.base in cluster.db_checks.altered))
    best, _ = max(states, key=lambda state: (state[0].index, not state[0].doubts, not state[1], state[0].revision))
    with_auth = survey.verified and any(map(_has_auth, cluster.counted))
    told = max(
        point.least if with_auth and point.doubts else point.revision for point, altered in states if not altered
    )
    known = [log.commit for log in logs]
    known += [known_commit(member) for member in cluster.counted if member.name not in cluster.diverged]
    known += [divergent_writes.index_counted(member, cluster) for member in cluster.counted]
    last = max([*known, best.index, highest.last_index if highest else 0])
    if highest:
        last = max([last, *(run.last for run in highest.unreadable)])
    beyond = [run for log in logs for run in within(log.unreadable, log.last_index + 1, 1 << 62)]
    committed, who = proof_gaps.own_words(cluster, "index")
    back: Doubt | None = None
    if highest and committed > last:
        why = back = Reason(
            "commit-ahead",
            f"{who} says that entry {committed} was committed, and the disks end at {last}: since then they went back in time, "
            f"or lost their tails",
        )
    back = back or proof_gaps.before_its_commit(cluster, best.index)
    cut = proof_gaps.behind_a_cut(cluster, told)
    why = why or cut[1]
    strange = (
        members
        if why
        else (*divergent_writes.later(cluster, members), *divergent_writes.earlier(cluster, members, untied))
    )
    newest = LossBaseline(
        log=highest,
        last=last,
        point=best,
        extra=minus(beyond, [IndexRange(first=0, last=last)]) if highest else (),
        others=tuple(log for log in logs if log is not highest),
        unproven=why,
        apart=cluster.apart or divergent_writes.unread(cluster, forks, members) or back,
        aside=divergent_writes.histories(cluster, forks, (*compared, *untied), deposed=bool(why)),
        beside=divergent_writes.beside(cluster, last, survey),
        strangers=(
            *divergent_writes.strangers(cluster, strange, (*compared, *untied)),
            *(divergent_writes.gone(cluster, compared) if why else ()),
        ),
        cut=cut,
        rebuild=revision_bumps.of_cluster(members, cluster.cluster_id),
        maybe_denied=max(best.revision - told, 0) if with_auth and best.doubts else 0,
    )
    reach = newest.reached + behind(newest, best.index)[0]
    if not why and (ahead := proof_gaps.removed_member_ahead(cluster, reach)):
        newest = replace(
            newest, unproven=ahead, strangers=(*newest.strangers, *divergent_writes.gone(cluster, compared))
        )
    apart = newest.apart or proof_gaps.beyond_the_logs(cluster, last, reach)
    return replace(newest, apart=apart or proof_gaps.before_a_restore(cluster, members, reach))


def _has_auth(member: MemberEvidence) -> bool:
    in_db = member.readable_db is not None and member.readable_db.auth_enabled
    return in_db or (member.wal is not None and member.wal.auth_enabled_at > 0)


def point_on(tail: ReplayResult, db: DbEvidence, index: int) -> Point:
    """The state after an entry of a tail."""
    if index >= tail.to_index:
        return Point(index=tail.to_index, revision=tail.revision, doubts=tail.doubts, least=db.revision)
    return Point(
        index=index, revision=db.revision + count(within(tail.writes, 0, index)), doubts=tail.doubts, least=db.revision
    )


def shared_to(member: MemberEvidence, newest: LossBaseline, to_index: int) -> int:
    """The last entry, up to ``to_index``, that a member's own history shares with the highest log.

    Two logs with the same term at an index are the same up to it. Where they then contradict each other, or this one
    goes on where the highest one has ended, everything behind that index is its own.
    """
    own, highest = member.log, newest.log
    if highest is None or own is highest or not isinstance(own, LogEvidence):
        return to_index
    same = 0
    contradicts = to_index > highest.last_index and to_index > max((run.last for run in highest.unreadable), default=0)
    for run in own.runs:
        for other in highest.runs:
            first, last = max(run.first, other.first), min(run.last, other.last, to_index)
            if first <= last:
                same = last if run.term == other.term else same
                contradicts = contradicts or run.term != other.term
    return same if contradicts else to_index


def behind(newest: LossBaseline, index: int) -> tuple[int, tuple[str, ...]]:
    """How many entries behind ``index``, up to the last known one, may be writes; and why that is no exact count."""
    wanted = within([IndexRange(first=index + 1, last=newest.last)], 0, newest.last)
    if newest.log is None or not (wanted or newest.extra):
        return count(wanted), ()
    whole: IndexSet = ()
    harmless: IndexSet = ()
    for log in (newest.log, *newest.others):
        here: IndexSet = tuple(IndexRange(first=run.first, last=run.last) for run in log.runs)
        if log is not newest.log:
            here = _agreeing(log, newest.log)
        whole = union(whole, here)
        told = within(here, log.classified_above + 1, newest.last)
        harmless = union(harmless, minus(told, log.possible_writes))
    maybe = minus(wanted, harmless)
    unreadable = count(minus(wanted, whole)) + count(newest.extra)
    reasons = []
    if unreadable:
        reasons.append(f"{unreadable} entries cannot be read on any disk: each is counted as one write")
    if count(maybe) > count(minus(wanted, whole)):
        reasons.append("writes behind a damaged entry: guards, deletes and leases may make it less")
    return count(maybe) + count(newest.extra), tuple(reasons)


def _agreeing(log: LogEvidence, highest: LogEvidence) -> IndexSet:
    """The whole entries of a log that the highest log does not contradict."""
    out: IndexSet = ()
    for run in log.runs:
        contradicted = [
            IndexRange(first=other.first, last=other.last) for other in highest.runs if other.term != run.term
        ]
        out = union(out, minus([IndexRange(first=run.first, last=run.last)], contradicted))
    return out


def loss_of(source: Point, shared: int, newest: LossBaseline) -> Loss:
    """What a source loses that stands at ``source``, and shares the newest history up to the entry ``shared``."""
    if newest.log is None:
        why_not = "no log is left to tell what was written after a db was last saved"
        return (
            Loss(at_most=0, exact=False, why=(), unproven="")
            .doubted(newest.doubted)
            .unbounded(Reason("no-wal", why_not))
        )
    why: tuple[str, ...] = source.doubts
    lost = 0
    reached = shared
    if newest.point.index > shared:
        lost, reached = newest.point.revision - source.revision, newest.point.index
        why += newest.point.doubts
        if source.doubts:  # subtracting an upper bound would hide as many lost writes as etcd has refused
            entries = behind(newest, shared)[0] - behind(newest, reached)[0]
            lost = max(lost, min(entries, newest.point.revision - source.least))
        if lost < 0:
            lost, reached = 0, shared
    elif newest.point.index == source.index and newest.reached > source.revision:
        lost = (
            newest.point.revision - source.revision
        )  # one of the two was restored from something that the other lacks
    if lost:
        span, lost = (
            lost,
            revision_bumps.writes_between(newest.point.revision - lost, newest.point.revision, newest.rebuild),
        )
        if lost < span:
            why += ("the cluster's revision was bumped since: the skipped revisions are not counted",)
        if lost > newest.point.index or revision_bumps.may_include_bump(lost):  # an entry makes at most one revision
            why += ("counted by revisions, which include any revision bump that no kept run records",)
    beyond, reasons = behind(newest, reached)
    lost += beyond
    for aside in newest.held:
        if aside.writes:
            lost += aside.writes
            reasons += (aside.text,)
    why = tuple(dict.fromkeys((*why, *reasons)))
    return Loss(at_most=lost, exact=not why and not beyond, why=why, unproven="").doubted(newest.doubted)
