"""What is held aside of the history that is followed: other histories, folders beside a data dir, disks of other clusters, dbs of
members that are none any more. Where that history is chosen, it is lost.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from requorum.evidence import revision_bumps
from requorum.evidence.leftovers import FoundFolder
from requorum.evidence.majority import held_alone, writes_after
from requorum.evidence.model import (
    Comparison,
    DbEvidence,
    Fork,
    IndexRange,
    LogEvidence,
    MemberEvidence,
    Survey,
    WalAlignment,
)
from requorum.evidence.ranges import count, union, within
from requorum.evidence.timelines import agrees, fork_of, of_one_log, restored_at
from requorum.verdict.cluster.cluster_id import of_these
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason


@dataclass(frozen=True, slots=True, kw_only=True)
class DivergentWrites:
    """What is held aside of the history that is followed, and ``what`` it is: at most ``writes``, behind entry ``fork`` - 1.
    ``db``: the db that lies with it, and ``term`` that of its last entry, where it is a folder beside a data dir."""

    names: tuple[str, ...]
    fork: int
    last: int
    writes: int
    what: str = "tells another history"
    db: str = ""
    term: int = 0

    @property
    def text(self) -> str:
        """That, with its size."""
        return (
            f"{' and '.join(self.names)} {self.what} from entry {self.fork} on: {revision_bumps.at_most(self.writes)}"
        )


def beside(cluster: ClusterView, last: int, survey: Survey) -> tuple[DivergentWrites, ...]:
    """The folders beside data dirs that hold most of this cluster's log beyond all that the disks show, and most of what others
    wrote over: moved there, and forgotten. What the member itself holds now does not matter: it may have been wiped and booted
    since."""
    beyond: list[DivergentWrites] = []
    overwritten: list[DivergentWrites] = []
    for member in survey.members:
        for folder in member.leftovers.folders if member.leftovers and cluster.cluster_id else ():
            if folder.cluster_id != cluster.cluster_id:
                continue
            if diverged := _diverged_folder(member, folder, cluster, survey):
                (beyond if folder.last_index > last else overwritten).append(diverged)
            elif folder.last_index > last:
                first = _overwritten_from(member, folder, cluster) or last + 1
                beyond.append(_folder(member, folder, first, "holds more of this history"))
            elif fork := _overwritten_from(member, folder, cluster):
                overwritten.append(
                    _folder(member, folder, fork, "holds what others wrote over after it was moved there,")
                )
    return tuple(max(found, key=lambda aside: (aside.writes, aside.names)) for found in (beyond, overwritten) if found)


def _diverged_folder(
    member: MemberEvidence, folder: FoundFolder, cluster: ClusterView, survey: Survey
) -> DivergentWrites | None:
    """Return what a leftover directory holds if its db is, or may be, on another timeline than the data dirs.

    A cluster that was re-bootstrapped or rolled back can reuse terms, so the directory's last term and index do not show that.
    Once the WAL has been purged past the directory's end, the cluster has long continued without it, and it is not counted.
    """
    head = cluster.head.log if cluster.head is not None else None
    found = next((one for one in survey.snapshots if one.path == folder.db and one.host in ("", member.host)), None)
    db = found.db if found else None
    if found is None or not isinstance(db, DbEvidence) or not db.sound or not isinstance(head, LogEvidence):
        return None
    if not any(run.first <= folder.last_index for run in head.runs):
        return None
    trusted = {one.name for one in cluster.counted} - cluster.db_checks.contradicted - set(cluster.diverged)
    compared = [
        (comparison.records_up_to, mine.value == other.value)
        for comparison in survey.compared
        for mine in comparison.stands
        for other in comparison.stands
        if mine.member == found.name and other.member in trusted
    ]
    shared = max((revision for revision, same in compared if same), default=1)  # every store begins empty at revision 1
    other_term = any(run.first <= db.consistent_index <= run.last and 0 < db.term != run.term for run in head.runs)
    if shared >= db.revision or not (other_term or (compared and shared == 1)):
        return None
    own = db.revision - shared
    aside = _folder(member, folder, max(db.consistent_index - own, 0) + 1, "may tell another history")
    return replace(aside, writes=own + max(folder.last_index - db.consistent_index, 0))


def _folder(member: MemberEvidence, folder: FoundFolder, fork: int, what: str) -> DivergentWrites:
    return DivergentWrites(
        names=(f"{member.name}'s {folder.path}",),
        fork=fork,
        last=folder.last_index,
        writes=folder.last_index - fork + 1,
        what=what,
        db=folder.db,
        term=folder.last_term,
    )


def _overwritten_from(member: MemberEvidence, folder: FoundFolder, cluster: ClusterView) -> int:
    """The first entry at the end of a member's earlier data that the highest log has in a later term; 0 for none. It may have
    been acknowledged: the member has voted since with an empty disk, under the same id."""
    own, head = member.wal, cluster.head.log if cluster.head is not None else None
    if not isinstance(own, LogEvidence) or not isinstance(head, LogEvidence) or own.member_id != folder.member_id:
        return 0
    fork = min((run.first for run in head.runs if run.term > folder.last_term), default=0)
    if not 0 < fork <= folder.last_index:
        return 0
    logs = [member.wal for member in cluster.counted if member.wal]
    alike = any(run.term == folder.last_term and run.last == fork - 1 for log in logs for run in log.runs)
    return fork if alike else min(fork, folder.consistent_index + 1)


def histories(
    cluster: ClusterView, forks: Sequence[Fork], compared: Sequence[Comparison], *, deposed: bool
) -> tuple[DivergentWrites, ...]:
    """What the disks of other histories hold; of those that agree with each other, the one that holds most. ``deposed``: also
    what deposed leaders' logs hold on their own."""
    head = cluster.head
    if head is None:
        return ()
    leaving = list(cluster.rivals)
    if deposed:
        leaving += [
            member
            for member in (*cluster.counted, *cluster.gone)
            if member is not head and fork_of(member, head, forks)
        ]
    groups: list[list[MemberEvidence]] = []
    for member in leaving:
        if member.wal is None:
            continue
        group = next(
            (group for group in groups if agrees(member, group[0], forks) or agrees(group[0], member, forks)), None
        )
        if group is None:
            groups.append([member])
        else:
            group.append(member)
    out = [
        DivergentWrites(
            names=(member.wal.cut_off.path,),
            fork=member.wal.cut_off.fork,
            last=member.wal.cut_off.last,
            writes=member.wal.cut_off.writes,
        )
        for member in cluster.counted
        if member.wal and member.wal.cut_off is not None
    ][:1]
    for group in groups:
        told = []
        for member in group:
            assert member.wal
            tied = of_one_log(member, head, forks)  # else they part in what was purged since
            index = _parted_from(member.wal, head, fork_of(member, head, forks)) if tied else 1
            told.append((index, *_held_from(member, member.wal, index, cluster, compared, tied=tied)))
        out.append(
            DivergentWrites(
                names=tuple(sorted(member.name for member in group)),
                fork=min(index for index, _, _ in told),
                last=max(end for _, end, _ in told),
                writes=max(writes for _, _, writes in told),
                what="tells another history" if len(group) == 1 else "tell another history",
            )
        )
    return tuple(out)


def _held_from(
    member: MemberEvidence,
    log: LogEvidence,
    index: int,
    cluster: ClusterView,
    compared: Sequence[Comparison],
    *,
    tied: bool,
) -> tuple[int, int]:
    """The last entry of another history, and how many writes it may hold from one on. What a disk was restored from is in no log;
    and what its db shares with one of this history is not lost, whichever entries wrote it."""
    end, writes = _from(log, index)
    if member.readable_db and member.readable_db.sound:
        own, footing = _of_its_own(member, cluster, compared), member.readable_db.footing
        known = isinstance(footing, WalAlignment) and footing.kind in (
            "records",
            "start",
        )  # else its index is a mere claim
        held = member.readable_db.applied_index if known else 0
        if log.restored_at or (held and not (own and tied)):
            return end, own + _from(log, max(index, held + 1))[1]
    return end, writes + _behind_its_log(member, cluster, max(end, index - 1))


def _behind_its_log(member: MemberEvidence, cluster: ClusterView, end: int) -> int:
    """How many writes a db may hold that its log, which ends at an entry, lacks; of an index that something contradicts no more
    than it has revisions."""
    if counted := index_counted(member, cluster):
        return max(counted - end, 0)
    if member.readable_db is None or not member.readable_db.sound:
        return 0
    return max(min(member.readable_db.applied_index - end, member.readable_db.last_revision - 1), 0)


def unread(cluster: ClusterView, forks: Sequence[Fork], members: Sequence[MemberEvidence]) -> Doubt | None:
    """That another history, or a cluster that one of these became, goes on behind what can be read of its log: nobody can tell
    how much was acknowledged there."""
    for member in later(cluster, members):
        if member.wal is None or not member.wal.end_is_read:
            return Reason(
                "other-timeline-unreadable",
                f"{member.name} became another cluster, and no log tells all that was acknowledged there",
            )
    for member in cluster.rivals:
        if cluster.head is not None and member.wal and not member.wal.end_is_read:
            fork = fork_of(member, cluster.head, forks)
            return Reason(
                "other-timeline-unreadable",
                f"{member.name} tells another history from entry {fork} on, and its log cannot be read to its end: more may have "
                f"been acknowledged there",
            )
    return None


def _parted_from(log: LogEvidence, head: MemberEvidence, fork: int) -> int:
    """The entry from which on two histories may differ: before the first one that is known to, some may be unreadable, or cut off
    with the end of a log whose db goes further."""
    if head.wal:
        fork = min(fork, log.last_index + 1, head.wal.last_index + 1)
    hidden = [*log.unreadable, *(head.wal.unreadable if head.wal else ())]
    while any(run.first <= fork - 1 <= run.last for run in hidden):
        fork -= 1
    return fork


def strangers(
    cluster: ClusterView, members: Sequence[MemberEvidence], compared: Sequence[Comparison]
) -> tuple[DivergentWrites, ...]:
    """What the disks of other clusters hold: a member that was emptied, or restored by itself, and then served."""
    out = []
    for member in members:
        if member.wal is None or member.wal.cluster_id in (0, cluster.cluster_id):
            continue
        index = 1 + (member.wal.restored_at or 0)
        last, writes = _from(member.wal, index)
        shared = _shared(member, cluster, compared)
        if shared > 1:  # up to the snapshot that this cluster began with the two are of one history
            began = restored_at(cluster.counted)
            if not _differs_by(began, member, cluster, compared):
                shared = max(shared, began)
            writes = writes_after(member, shared)
        elif member.wal.restored_at and member.readable_db and member.readable_db.sound:
            writes = _from(member.wal, max(index, member.readable_db.applied_index + 1))[1]
            writes += _of_its_own(member, cluster, compared)
        what = "is another cluster's, and holds what was written to it"
        out.append(DivergentWrites(names=(member.name,), fork=index, last=last, writes=writes, what=what))
    return tuple(out)


def _differs_by(revision: int, member: MemberEvidence, cluster: ClusterView, compared: Sequence[Comparison]) -> bool:
    """Return whether a comparison up to ``revision`` or less shows other records in the member's db than in the cluster's."""
    own = {other.name for other in cluster.counted}
    for comparison in compared:
        mine = {stand.value for stand in comparison.stands if stand.member == member.name}
        theirs = {stand.value for stand in comparison.stands if stand.member in own}
        if 0 < comparison.records_up_to <= revision and mine and theirs and not mine & theirs:
            return True
    return False


def later(cluster: ClusterView, members: Sequence[MemberEvidence]) -> tuple[MemberEvidence, ...]:
    """The members that became another cluster, and served as one, after this one had stopped: what clients wrote there since is
    nowhere else, however well this one is proven. By itself only a cluster of one serves; others, and one that this cluster was
    rebuilt from, are of an earlier life."""
    head = cluster.head.wal if cluster.head is not None and cluster.head.wal else None
    with_logs = [member for member in cluster.counted if member.wal] or cluster.counted
    stopped = max((member.readable_db.modified for member in with_logs if member.readable_db), default="")
    known = {*cluster.voters, *(head.founders if head is not None else ())}
    return tuple(
        member
        for member in members
        if _without_log(member, known, stopped)
        or (
            member.wal
            and member.wal.cluster_id not in (0, cluster.cluster_id)
            and member.wal.restored_at is not None
            and member.wal.voter_sets
            and member.wal.voter_sets[-1].voters == (member.wal.member_id,)
            and not (head is not None and head.restored_at and not member.wal.restored_at)
            and (member.readable_db.modified > stopped if member.readable_db else bool(member.wal.restored_at))
        )
    )


def earlier(
    cluster: ClusterView, members: Sequence[MemberEvidence], untied: Sequence[Comparison]
) -> tuple[MemberEvidence, ...]:
    """The disks of another cluster of these members, while this one is young: its log still shows how it began, restored or
    empty. Who began it may not have known what they hold. An older one has long been what clients write to; then only those
    that hold what it surely lacks."""
    head = cluster.head.wal if cluster.head is not None and cluster.head.wal else None
    if head is None:
        return ()
    told = later(cluster, members)
    return tuple(
        member
        for member in members
        if member.wal
        and member.wal.cluster_id not in (0, cluster.cluster_id)
        and member not in told
        and (head.restored_at is not None or held_alone(member, untied))
        and of_these(member, members, cluster.cluster_id)
    )


def _without_log(member: MemberEvidence, known: Collection[int], stopped: str) -> bool:
    """Whether a db whose log is gone is a later cluster's of one."""
    db = member.db
    if member.wal or not isinstance(db, DbEvidence) or not db.sound or not known:
        return False
    return len(db.peers) == 1 and db.peers[0].id not in known and db.modified > stopped


def gone(cluster: ClusterView, compared: Sequence[Comparison]) -> tuple[DivergentWrites, ...]:
    """What the dbs of members that are none any more may hold, and nothing of this history does. One whose records are all what
    its log wrote holds nothing else, as far as the highest log goes."""
    out = []
    last = cluster.head.wal.last_index if cluster.head and cluster.head.wal else 0
    for member in cluster.gone:
        if member in cluster.removed and member.readable_db and member.readable_db.applied_index <= last:
            continue
        writes = _of_its_own(member, cluster, compared) if member.readable_db and member.readable_db.sound else 0
        if writes:
            what = "is no member any more, and has a db that may hold what the others do not,"
            index = member.readable_db.applied_index if member.readable_db else 0
            out.append(
                DivergentWrites(
                    names=(member.name,), fork=max(index - writes, 0) + 1, last=index, writes=writes, what=what
                )
            )
    return tuple(out)


def _of_its_own(member: MemberEvidence, cluster: ClusterView, compared: Sequence[Comparison]) -> int:
    """How many writes a restored db may hold that no disk of the cluster does: those behind the last revision up to which it is
    known to hold the same as one of theirs."""
    shared = _shared(member, cluster, compared)
    last = member.readable_db.last_revision if member.readable_db else 0
    return revision_bumps.writes_between(shared, last, revision_bumps.of_member(member))


def _shared(member: MemberEvidence, cluster: ClusterView, compared: Sequence[Comparison]) -> int:
    """The last revision up to which a db is known to hold the same as one of the cluster; 1, an empty store, where nothing is."""
    own = {other.name for other in cluster.counted} - cluster.db_checks.contradicted - set(cluster.diverged)
    shared = 1
    for comparison in compared:
        mine = [stand.value for stand in comparison.stands if stand.member == member.name]
        theirs = {stand.value for stand in comparison.stands if stand.member in own}
        if comparison.of_records and mine and mine[0] in theirs:
            shared = max(shared, comparison.records_up_to)
    return shared


def _from(log: LogEvidence, index: int) -> tuple[int, int]:
    """The last entry of a log, and how many from one on may be writes."""
    end = max([log.last_index, *(run.last for run in log.unreadable)])
    untold = [IndexRange(first=index, last=min(end, log.classified_above))] if index <= log.classified_above else []
    return end, count(union(within(log.possible_writes, index, end), within(log.unreadable, index, end), untold))


def index_counted(member: MemberEvidence, cluster: ClusterView) -> int:
    """The index up to which a db's data goes, as far as it may move the yardstick: 0 for one that is not sound, or that
    something contradicts."""
    if member.readable_db is None or not member.readable_db.sound:
        return 0
    if member.name in cluster.diverged or member.name in cluster.db_checks.unfit:
        return 0
    return member.readable_db.applied_index
