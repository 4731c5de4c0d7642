"""A member that was made a cluster of its own: what its log tells of that, and what nobody may know any more. Pure.

``--force-new-cluster`` throws all other voters out, and with them what the member does not know to be committed: a majority of
those others may have acknowledged it. Its own history is then proven by itself alone, which proves nothing of that.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from requorum.evidence.model import LogEvidence, MemberEvidence
from requorum.verdict.cluster.db_checks import restored_beside
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import enough, majority, read_to_end
from requorum.verdict.codes import Doubt, Reason


@dataclass(frozen=True, slots=True, kw_only=True)
class ForcedSplit:
    """Who voted ``before`` a member was alone, from entry ``index`` on (0 where that is not told), and ``how`` it came to be
    alone, in words."""

    before: tuple[int, ...]
    how: str
    index: int = 0


def parting(member: MemberEvidence, others: Iterable[MemberEvidence]) -> ForcedSplit | None:
    """How a member came to be alone, if not by the book: it threw all others out at once, or its log begins when it was alone
    already, and another disk of its cluster does not know of that."""
    log = member.log
    if not isinstance(log, LogEvidence) or not log.voter_sets or log.voter_sets[-1].voters != (log.member_id,):
        return None
    index, before = forced(log)
    if index:
        who = "the other one" if len(before) == 2 else f"{len(before) - 1} others"
        return ForcedSplit(
            before=before, how=f"threw {who} out at once at entry {index}, as --force-new-cluster does", index=index
        )
    begins = log.voter_sets[0]
    if len(log.voter_sets) > 1 or begins.index <= 1:
        return None  # its log tells: they were removed one by one, or it was founded alone
    for other in others:
        its = other.log
        if isinstance(its, LogEvidence) and its.cluster_id == log.cluster_id and its.voter_sets and other is not member:
            voters = its.voter_sets[-1].voters
            if {log.member_id, its.member_id} <= set(voters) and len(voters) > 1 and its.last_index < begins.index:
                when = f"since before entry {begins.index}, where its log begins"
                return ForcedSplit(before=voters, how=f"has been alone {when}, and {other.name} does not know of it")
    return None


def forced(log: LogEvidence) -> tuple[int, tuple[int, ...]]:
    """The entry from which on a log throws all other voters out, one in each entry, at the very end of a term, and who voted
    before: what ``--force-new-cluster`` writes before it starts; learners may stay. (0, ()) where it does not.

    An operator who removes members one by one leaves the same only if the last one is restarted before its cluster has written
    anything. etcd's source: etcdserver/raft.go, restartAsStandaloneNode and createConfChangeEnts.
    """
    sets = log.voter_sets
    if len(sets) < 2 or sets[-1].voters != (log.member_id,):
        return 0, ()
    size = [len(voter_set.voters) + len(voter_set.learners) for voter_set in sets]
    first = len(sets) - 1
    while first > 1 and sets[first - 1].index == sets[first].index - 1 and log.member_id in sets[first - 1].voters:
        if size[first - 2] != size[first - 1] + 1:
            break
        first -= 1
    before = sets[first - 1].voters
    at_an_end = any(run.last == sets[-1].index for run in log.runs) and log.last_index > sets[-1].index
    if log.member_id not in before or size[first - 1] - size[-1] != len(sets) - first or not at_an_end:
        return 0, ()
    return sets[first].index, before


def tell_all(members: Iterable[MemberEvidence], voters: Sequence[int], founders: Iterable[int]) -> set[int]:
    """The voters whose logs show all that they have ever acknowledged: read to their end, and neither begun anew, nor restored,
    nor cut by being forced."""
    known = set(founders)
    members = tuple(members)
    logs = [member.log for member in members]
    return {
        log.member_id
        for member in members
        if isinstance(log := member.log, LogEvidence)
        and log.member_id in voters
        and read_to_end(member)
        and not log.blank
        and not (log.born_term > 1 and log.member_id in known)
        and not restored_beside(log, logs)
        and not forced(log)[0]
    }


def founders_of(members: Iterable[MemberEvidence]) -> set[int]:
    """The members that the logs name as their cluster's first."""
    return {number for member in members if member.wal for number in member.wal.founders}


def _goes_on(member: MemberEvidence, found: ForcedSplit, head: MemberEvidence) -> bool:
    """Whether one of those that voted before holds entries behind the parting that the other never had."""
    log, its = member.log, head.log
    if not isinstance(log, LogEvidence) or not isinstance(its, LogEvidence) or log.member_id not in found.before:
        return False
    return any(
        term_run.last >= found.index
        and not any(
            run.term == term_run.term and run.last >= found.index for run in its.runs if run.first <= term_run.last
        )
        for term_run in log.runs
    )


def unproven(cluster: ClusterView, members: Sequence[MemberEvidence]) -> Doubt | None:
    """Why acknowledged writes may be gone that the head of a history threw away: too few of those that voted before are there
    to show what else they had. Where they hold anything behind it, that is another history."""
    head = cluster.head
    ours = [
        member
        for member in members
        if member.wal and member.wal.cluster_id == cluster.cluster_id and member is not head
    ]
    found = parting(head, ours) if head is not None else None
    if found is None or head is None:
        return None
    committed = max(found.index - 1, *(member.wal.commit for member in ours if member.wal), 0)
    short = sorted(
        member.name
        for member in ours
        if member.wal
        and member.wal.member_id in found.before
        and member.wal.end_is_read
        and member.wal.last_index < committed
        and not forced(member.wal)[0]
    )
    if len(found.before) - len(short) < majority(len(found.before)):
        return Reason(
            "forced-member",
            f"{head.name} {found.how}, and of those that voted before, {' and '.join(short)} end before entry {committed}, which "
            f"a majority held: disks went back in time, and nobody knows what else was on them",
        )
    read = tell_all(ours, found.before, founders_of(members))
    more = [member for member in ours if found.index and _goes_on(member, found, head)]
    without = read - {member.wal.member_id for member in more if member.wal}
    if more and len(found.before) - len(without) >= majority(len(found.before)):
        return Reason(
            "forced-member",
            f"{head.name} {found.how}, and {' and '.join(sorted(member.name for member in more))} held entries from there on "
            f"that it never had: nobody voted for its own terms",
        )
    wanted = enough(len(found.before))
    if len(read) >= wanted:
        return None
    return Reason(
        "forced-member",
        f"{head.name} {found.how}: what it did not know to be committed then is gone from it; of those that voted before, "
        f"{len(read)} can tell what that was, and {wanted} are needed",
    )


def serves_alone(stopped: Sequence[MemberEvidence], led: Sequence[MemberEvidence]) -> str:
    """How a member that serves alone came to be alone, while disks of others are there that may hold more; empty where it did
    not, or nobody's are."""
    for member in led:
        found = parting(member, stopped)
        if found is None or member.status is None or len(member.status.members) != 1:
            continue
        others = [other for other in stopped if other.wal is None or other.wal.member_id in found.before]
        if others:
            return (
                f"{member.name} serves as a cluster of 1: it {found.how}; {' and '.join(other.name for other in others)} may "
                f"hold what it lacks: was it forced?"
            )
    return ""
