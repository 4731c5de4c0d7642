"""Detect a member that was started with ``--force-new-cluster``, and decide whether it may have dropped writes.

The flag removes all other voters and discards the entries that the member does not know to be committed. A quorum of
the former voters may have acknowledged those entries. So although the member is now a quorum by itself, its WAL alone
cannot prove that no write was lost.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.model import LogEvidence, MemberEvidence
from requorum.survey.evidence.timelines import wiped_after_restore
from requorum.verdict.cluster.db_checks import describe_separate_restore
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import majority, read_quorum, was_read_to_end
from requorum.verdict.codes import Doubt, Reason


@dataclass(frozen=True, slots=True, kw_only=True)
class ForcedSplit:
    """Evidence that a member was forced into a one-member cluster.

    - ``former_voters``: the IDs of the voters before the split.
    - ``description``: the verb phrase that follows the member's name in messages.
    - ``index``: the first entry of the split, or 0 if it is unknown.
    """

    former_voters: tuple[int, ...]
    description: str
    index: int = 0


def find_forced_split(member: MemberEvidence, others: Iterable[MemberEvidence]) -> ForcedSplit | None:
    """Return evidence that ``--force-new-cluster`` made the member the only voter, or None if there is none.

    One sign is a WAL that removes all other voters at once. The other is a WAL that begins with the member as the only
    voter, while another member's WAL still lists both of them as voters.
    """
    wal = member.known_log
    if wal is None or not wal.voter_sets or wal.voter_sets[-1].voters != (wal.member_id,):
        return None
    index, former_voters = find_forced_removals(wal)
    if index:
        removed = "the other voter" if len(former_voters) == 2 else f"the other {len(former_voters) - 1} voters at once"
        return ForcedSplit(
            former_voters=former_voters,
            description=f"removed {removed} at entry {index}, which is what `--force-new-cluster` does",
            index=index,
        )
    first_set = wal.voter_sets[0]
    if len(wal.voter_sets) > 1 or first_set.index <= 1:
        return None  # the others were removed one by one, or the member was bootstrapped alone
    for other in others:
        other_wal = other.known_log
        if other_wal and other_wal.cluster_id == wal.cluster_id and other_wal.voter_sets and other is not member:
            voters = other_wal.voter_sets[-1].voters
            if (
                {wal.member_id, other_wal.member_id} <= set(voters)
                and len(voters) > 1
                and other_wal.last_index < first_set.index
            ):
                since = f"since before entry {first_set.index} (the oldest in its WAL)"
                return ForcedSplit(
                    former_voters=voters,
                    description=f"has been the only voter {since}, but {other.name} has no record of that change",
                )
    return None


def find_forced_removals(wal: LogEvidence) -> tuple[int, tuple[int, ...]]:
    """Find the member removals that ``--force-new-cluster`` appended to a WAL.

    Return the index of the first removal and the former voters' IDs, or (0, ()) if there are no such removals.

    The flag removes all other voters in consecutive entries at the end of a term. Learners may remain. Removing members
    manually can leave the same pattern, but only if the last voter is restarted before the next write. See
    restartAsStandaloneNode and createConfChangeEnts in etcd's etcdserver/raft.go.
    """
    sets = wal.voter_sets
    if len(sets) < 2 or sets[-1].voters != (wal.member_id,):
        return 0, ()
    sizes = [len(voter_set.voters) + len(voter_set.learners) for voter_set in sets]
    first = len(sets) - 1
    while first > 1 and sets[first - 1].index == sets[first].index - 1 and wal.member_id in sets[first - 1].voters:
        if sizes[first - 2] != sizes[first - 1] + 1:
            break
        first -= 1
    former_voters = sets[first - 1].voters
    ends_term = any(entries.last == sets[-1].index for entries in wal.runs) and wal.last_index > sets[-1].index
    if wal.member_id not in former_voters or sizes[first - 1] - sizes[-1] != len(sets) - first or not ends_term:
        return 0, ()
    return sets[first].index, former_voters


def voters_with_complete_wals(
    members: Iterable[MemberEvidence], voters: Sequence[int], initial_members: Iterable[int]
) -> set[int]:
    """Return the IDs of the ``voters`` whose WALs account for every entry that the voter acknowledged.

    A WAL qualifies only if it was read to the end. It must not have been re-created, restored separately from the other
    members, or truncated by ``--force-new-cluster``.
    """
    initial_ids = set(initial_members)
    members = tuple(members)
    wiped = wiped_after_restore(members)
    wals = [member.log for member in members if member.name not in wiped]
    return {
        wal.member_id
        for member in members
        if (wal := member.known_log)
        and wal.member_id in voters
        and was_read_to_end(member)
        and not wal.blank
        and not (wal.born_term > 1 and wal.member_id in initial_ids)
        and not describe_separate_restore(wal, wals)
        and not find_forced_removals(wal)[0]
    }


def initial_member_ids(members: Iterable[MemberEvidence]) -> set[int]:
    """Return the IDs of the cluster's initial members, according to the WALs."""
    return {peer_id for member in members if member.known_log for peer_id in member.known_log.founders}


def _continues_after_split(member: MemberEvidence, split: ForcedSplit, head: MemberEvidence) -> bool:
    """Return whether ``member`` is a former voter with entries that are missing from the WAL of ``head``.

    Only entries at or after ``split.index`` count.
    """
    wal, head_wal = member.known_log, head.known_log
    if wal is None or head_wal is None or wal.member_id not in split.former_voters:
        return False
    return any(
        entries.last >= split.index
        and not any(
            head_entries.term == entries.term and head_entries.last >= split.index
            for head_entries in head_wal.runs
            if head_entries.first <= entries.last
        )
        for entries in wal.runs
    )


def check_forced_head(cluster: ClusterView, members: Sequence[MemberEvidence]) -> Doubt | None:
    """Return why ``--force-new-cluster`` may have dropped acknowledged writes from the most up-to-date WAL, or None.

    Such a loss can be ruled out only if at least half of the original voters have complete WALs. Any entries that the
    removed voters wrote after the split are treated as a separate timeline.
    """
    return _check_split(cluster, members) or (_check_only_voter(cluster.head) if cluster.head else None)


def _check_only_voter(member: MemberEvidence) -> Doubt | None:
    """Raft never replaces an entry of the only voter, which acknowledges a write before it saves the commit index."""
    if (wal := member.known_log) is None:
        return None
    for index in wal.overwritten_writes:
        voters = [voter_set.voters for voter_set in wal.voter_sets if voter_set.index < index]
        if voters and voters[-1] == (wal.member_id,):
            return Reason(
                "forced-member",
                f"{member.name} discarded its entries from {index} on although it was the only voter, which is what "
                "`--force-new-cluster` does; they may have been acknowledged writes",
            )
    return None


def _check_split(cluster: ClusterView, members: Sequence[MemberEvidence]) -> Doubt | None:
    head = cluster.head
    if head is None:
        return None
    others = [
        member
        for member in members
        if member.known_log and member.known_log.cluster_id == cluster.cluster_id and member is not head
    ]
    split = find_forced_split(head, others)
    if split is None:
        return None
    voters = len(split.former_voters)
    committed = max(split.index - 1, *(member.known_log.commit for member in others if member.known_log), 0)
    lacking = sorted(member.name for member in others if _ends_before(member, committed, split))
    if voters - len(lacking) < majority(voters):
        return Reason(
            "forced-member",
            f"{head.name} {split.description}; {join_names(lacking)} may have lost an unknown amount of data; "
            f"a quorum had stored entry {committed}, but too few WALs have it now",
        )
    complete = voters_with_complete_wals(others, split.former_voters, initial_member_ids(members))
    ahead = [member for member in others if split.index and _continues_after_split(member, split, head)]
    not_ahead = complete - {member.known_log.member_id for member in ahead if member.known_log}
    if ahead and voters - len(not_ahead) >= majority(voters):
        return Reason(
            "forced-member",
            f"{head.name} {split.description}; {head.name} then became leader without a quorum of the former "
            "voters. It never received the newer entries stored on "
            f"{join_names(sorted(member.name for member in ahead))}",
        )
    required = read_quorum(voters)
    if len(complete) >= required:
        return None
    return Reason(
        "forced-member",
        f"{head.name} {split.description}; this may have discarded acknowledged writes, and there are too few "
        f"complete WALs from former voters to rule that out ({len(complete)} found, {required} needed)",
    )


def _ends_before(member: MemberEvidence, index: int, split: ForcedSplit) -> bool:
    """Return whether a former voter's WAL is known to end before entry ``index``, and was not forced itself."""
    wal = member.known_log
    if wal is None or wal.member_id not in split.former_voters:
        return False
    return wal.end_is_read and wal.last_index < index and not find_forced_removals(wal)[0]


def describe_forced_live_member(stopped: Sequence[MemberEvidence], serving: Sequence[MemberEvidence]) -> str:
    """Describe a serving member that may have been started with ``--force-new-cluster``, or return an empty string.

    Nothing is reported unless a stopped member may have writes that the serving member lacks.
    """
    for member in serving:
        split = find_forced_split(member, stopped)
        if split is None or member.known_live is None or len(member.known_live.members) != 1:
            continue
        others = [
            other for other in stopped if other.known_log is None or other.known_log.member_id in split.former_voters
        ]
        if others:
            return (
                f"{member.name} is serving alone and may have been forcibly split from the cluster: "
                f"{member.name} {split.description}; {join_names(other.name for other in others)} may have "
                f"writes that {member.name} lacks"
            )
    return ""
