"""Which logs tell one history, and where others leave it. Pure.

Two logs of one raft group that hold an entry of the same index and term are the same up to it. What follows may differ in
one way only: entries that a deposed leader could not get committed, of a lower term, behind all that is known to be
committed there. Anything else is two histories under one name: a member that was started with ``--force-new-cluster``, a
cluster that was bootstrapped again, a quorum of disks that had forgotten what they acknowledged.
"""

from collections.abc import Sequence

from requorum.evidence.model import DbEvidence, Fork, IndexRange, LogEvidence, MemberEvidence, TermRange
from requorum.evidence.ranges import count, union, within


def known_commit(member: MemberEvidence) -> int:
    """The last entry that a member's disk proves to be committed, by a checksum or by what its db holds of the log."""
    log, db = member.log, member.db
    if not isinstance(log, LogEvidence):
        return 0
    commit = min(log.commit, max([log.last_index, *(run.last for run in log.unreadable)]))
    if isinstance(db, DbEvidence) and db.sound and db.alignment:
        if db.alignment.kind in ("records", "start"):
            commit = max(commit, min(db.consistent_index, log.last_index), db.alignment.index)
        elif db.alignment.kind == "beyond":
            commit = max(commit, log.last_index + db.alignment.extra)
        elif db.alignment.kind in ("moved", "unclear"):
            commit = max(commit, db.alignment.index)
    return commit


def restored_with(member: MemberEvidence, boot: int = 0) -> int:
    """The revision of the snapshot that a disk was restored from, or a lower one: what its log may have written since is taken
    off. 0 where it was not restored, or nothing tells. Without a log the db does: an entry makes one revision at most, and those
    of the founders, with which every log begins (``boot``: how many), make none."""
    log, db = member.log, member.db
    if isinstance(db, DbEvidence) and db.sound and not isinstance(log, LogEvidence) and db.consistent_index:
        since = max(db.consistent_index - boot, db.applied_index - boot, 0)  # its index may be wrong
        held = db.last_revision - db.bumped
        return max(held - since, 1) if held > since + 1 else 0
    if not isinstance(log, LogEvidence) or not isinstance(db, DbEvidence) or not log.restored_at:
        return 0
    first, last = log.restored_at + 1, db.applied_index
    untold = max(min(last, log.classified_above) - first + 1, 0)
    written = untold + count(within(log.possible_writes, first + untold, last))
    return max(db.last_revision - db.bumped - written, db.restored_revision)


def restored_at(members: Sequence[MemberEvidence]) -> int:
    """The revision of the snapshot that a cluster began with, by its members; 0 where it began empty, or none of them tells."""
    return max((restored_with(member, founded(members)) for member in members), default=0)


def highest_revision(member: MemberEvidence) -> int:
    """The revision that a member's disk may come to at most: each entry behind its db that may be a write, or that nobody can
    read, counts as one."""
    index, revision = 0, 1
    if member.readable_db and member.readable_db.sound:
        index, revision = member.readable_db.applied_index, member.readable_db.revision
        if member.replay:
            index, revision = member.replay.to_index, max(revision, member.replay.revision)
    if member.wal is None:
        return revision
    log = member.wal
    end = max([log.last_index, *(run.last for run in log.unreadable)])
    untold = [IndexRange(first=index + 1, last=min(end, log.classified_above))] if index < log.classified_above else []
    held = union(within(log.possible_writes, index + 1, end), within(log.unreadable, index + 1, end), untold)
    return revision + count(held)


def founded(members: Sequence[MemberEvidence]) -> int:
    """How many entries name the founders, as far as a log that is left tells."""
    return max((len(member.wal.founders) for member in members if member.wal), default=0)


def of_one_log(member: MemberEvidence, other: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Whether two members' logs share an entry, by index and term, before any that is known to differ: then they share all before
    it."""
    if member.wal is None or other.wal is None:
        return False
    same = (fork_of(member, other, forks) or 1 << 62) - 1
    return member.wal.cluster_id == other.wal.cluster_id and any(
        mine.term == its.term and max(mine.first, its.first) <= min(mine.last, its.last, same)
        for mine in member.wal.runs
        for its in other.wal.runs
    )


def fork_of(member: MemberEvidence, other: MemberEvidence, forks: Sequence[Fork]) -> int:
    """The first entry at which two members' logs are known to differ, by its term or by what it holds; 0 for none."""
    if member.wal is None or other.wal is None:
        return 0
    indexes = [_terms_differ(_terms_of(member, member.wal), _terms_of(other, other.wal))]
    for fork in forks:
        mine = [number for number, group in enumerate(fork.groups) if member.name in group]
        theirs = [number for number, group in enumerate(fork.groups) if other.name in group]
        if mine and theirs and mine != theirs:
            indexes.append(fork.index)
    return min((index for index in indexes if index), default=0)


def applied_alike(
    member: MemberEvidence, db: DbEvidence, other: MemberEvidence, log: LogEvidence, only: bool, forks: Sequence[Fork]
) -> int:
    """Up to which entry ``other``'s log surely holds what a member has applied to its db: what is known to be committed there,
    and what both hold under one term. 0 for another cluster's log, or another history's. Where the member's own log is gone,
    its db tells by its term, if the logs are of one cluster ``only``."""
    if member.wal:
        if member.wal.cluster_id != log.cluster_id or fork_of(other, member, forks):
            return 0
        both = [
            min(mine.last, theirs.last)
            for mine in member.wal.runs
            for theirs in log.runs
            if mine.term == theirs.term and max(mine.first, theirs.first) <= min(mine.last, theirs.last)
        ]
        return max([known_commit(other), *both])
    if not only:
        return 0
    term = next((run.term for run in log.runs if run.first <= db.consistent_index <= run.last), 0)
    return max(known_commit(other), db.consistent_index if term and term == db.term else 0)


def _terms_of(member: MemberEvidence, log: LogEvidence) -> tuple[TermRange, ...]:
    """The terms of a log's entries, and of one that cannot be read there any more where the db is at it, and its records are tied
    to the rest."""
    db = member.db
    if not isinstance(db, DbEvidence) or not db.sound or not db.term or db.alignment is None:
        return log.runs
    index = db.applied_index
    read = any(run.first <= index <= run.last for run in log.runs)
    if (
        db.alignment.kind not in ("records", "beyond")
        or read
        or index <= max((run.last for run in log.runs if run.term > db.term), default=0)
    ):
        return log.runs
    return tuple(sorted((*log.runs, TermRange(first=index, last=index, term=db.term)), key=lambda run: run.first))


def _terms_differ(runs: Sequence[TermRange], other: Sequence[TermRange]) -> int:
    """The first index at which two logs have different terms, whether both entries can be read or not: terms never fall along a
    log, so one that goes on in a lower term than another's entry had no entry of that term there. 0 for none."""
    indexes = []
    for mine in runs:
        for theirs in other:
            first = max(mine.first, theirs.first)
            if first <= min(mine.last, theirs.last) and mine.term != theirs.term:
                indexes.append(first)
            elif mine.term < theirs.term and mine.first > theirs.first:
                indexes.append(theirs.first)
            elif mine.term > theirs.term and mine.first < theirs.first:
                indexes.append(mine.first)
    return min(indexes, default=0)


def rewritten(member: MemberEvidence, other: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Whether two logs differ as no two logs of one raft group may: both have entries of one term at or after their fork.

    A term has one leader, and two logs with entries of that term both match the leader's log up to those entries. Two leaders
    can share a term only if a member voted twice, after its disk was wiped or rolled back.
    """
    fork = fork_of(member, other, forks)
    if not fork:
        return False
    assert member.wal
    assert other.wal
    mine, theirs = ({run.term for run in log.runs if run.last >= fork} for log in (member.wal, other.wal))
    return bool(mine & theirs)


def superseded(member: MemberEvidence, by: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Whether what a log holds behind the fork is a deposed leader's: the other log is the higher one, and nothing of it is
    known to be committed. Where they part, its term may be the later one all the same: a leader of a term between the two
    may have got nothing to anybody."""
    fork = fork_of(member, by, forks)
    return bool(fork) and _last(member) < _last(by) and not rewritten(member, by, forks) and known_commit(member) < fork


def agrees(member: MemberEvidence, head: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Whether a log is of the history that ``head`` ends: the same as far as both go, or left behind by right."""
    return member is head or not fork_of(member, head, forks) or superseded(member, head, forks)


def heads(members: Sequence[MemberEvidence], forks: Sequence[Fork]) -> tuple[MemberEvidence, ...]:
    """The ends of all histories that the members' logs tell, the highest log first: one, unless they contradict each other."""
    logs = [member for member in members if member.wal]
    logs.sort(key=lambda member: (_last(member), known_commit(member)), reverse=True)
    found: list[MemberEvidence] = []
    for member in logs:
        if not any(agrees(member, head, forks) for head in found):
            found.append(member)
    return tuple(found)


def _last(member: MemberEvidence) -> tuple[int, int]:
    assert member.wal
    return member.wal.last
