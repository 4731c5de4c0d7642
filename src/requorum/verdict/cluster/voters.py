"""Who votes: the sets in force from the lowest known commit on, by the highest log, the dbs and those that live."""

import itertools
from collections.abc import Sequence

from requorum.evidence.model import DbEvidence, LogEvidence, MemberEvidence, VoterSet
from requorum.evidence.timelines import known_commit
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.wal_checks import WalChecks
from requorum.verdict.model import Finding


def voter_sets(
    counted: Sequence[MemberEvidence], head: MemberEvidence | None, seen: WalChecks, findings: list[Finding]
) -> tuple[list[MemberEvidence], tuple[VoterSet, ...]]:
    """The voter sets in force from the lowest known commit on, by the highest log; removed members sorted out."""
    logs = {
        member.name: member.log for member in counted if isinstance(member.log, LogEvidence) and member.log.voter_sets
    }
    alive = _living(counted)
    if alive is not None:
        in_force = [alive]
    elif logs:
        lead = logs.get(head.name) if head is not None else None
        highest = lead or max(logs.values(), key=lambda log: log.last)
        going_on = [log for name, log in logs.items() if name not in (*seen.excluded, *_left_by_their_dbs(counted))]
        lowest = min([log.commit for log in going_on] or [highest.commit])
        hidden = _hidden_change(next(member for member in counted if member.log is highest))
        sets = (*highest.voter_sets, *(hidden or _changes_read_elsewhere(highest, going_on)))
        in_force = [
            voter_set
            for number, voter_set in enumerate(sets)
            if number + 1 == len(sets) or sets[number + 1].index > lowest
        ]
        told = [log for log in going_on if log is not highest]
        in_force = [*_earlier(told, in_force), *in_force]
    else:
        peers = next((member.readable_db.peers for member in counted if member.readable_db), ())
        voters = tuple(sorted(peer.id for peer in peers if not peer.learner))
        in_force = [VoterSet(index=0, voters=voters, learners=())] if voters else []
    known = {
        member_id for voter_set in not_over(in_force, counted) for member_id in (*voter_set.voters, *voter_set.learners)
    }
    kept = []
    for member in counted:
        own = member_id(member)
        if known and own and own not in known and _ever_removed(own, counted):
            text = f"not counted: member {own:x} was removed from the cluster"
            findings.append(Finding(code="member-removed", level="danger", subject=member.name, text=text))
            continue
        if in_force and own in in_force[-1].learners:
            findings.append(
                Finding(code="learner", level="info", subject=member.name, text="a learner: its vote does not count")
            )
        kept.append(member)
    return kept, tuple(in_force)


def _left_by_their_dbs(counted: Sequence[MemberEvidence]) -> set[str]:
    """The members whose logs end before what their own dbs have applied: none of them starts as it is, so nobody goes by what
    such a log does not know yet."""
    return {
        member.name
        for member in counted
        if member.wal
        and member.readable_db
        and member.readable_db.sound
        and member.readable_db.consistent_index
        > max([member.wal.last_index, *(run.last for run in member.wal.unreadable)])
    }


def _ever_removed(own: int, counted: Sequence[MemberEvidence]) -> bool:
    """Whether a db or a log tells that a member was one once. Else the others know nothing of it: they were made anew, or went
    back in time, since it joined; or its own log has lost the entry that tells."""
    removed = {gone for other in counted if other.readable_db for gone in other.readable_db.removed}
    logs = [other.wal for other in counted if other.wal]
    return own in removed or any(own in (*one.voters, *one.learners) for log in logs for one in log.voter_sets)


def _earlier(logs: Sequence[LogEvidence], in_force: Sequence[VoterSet]) -> list[VoterSet]:
    """Who votes before all that the highest log knows of, by members that do not know yet that this is over: they start with it.
    Where the highest log has lost its .snap, its own first voters are those of its db, which is ahead of its index."""
    out: dict[tuple[int, ...], VoterSet] = {}
    for log in logs:
        for voter_set, after in itertools.pairwise(log.voter_sets):
            if after.index > log.commit and voter_set.index < in_force[0].index:
                out[voter_set.voters] = voter_set
    known = {voter_set.voters for voter_set in in_force}
    return sorted((voter_set for voters, voter_set in out.items() if voters not in known), key=lambda one: one.index)


def _hidden_change(member: MemberEvidence) -> tuple[VoterSet, ...]:
    """Who votes by a member's db, where its log has entries behind the last change that it tells of, and they cannot be read: one
    of them was another change."""
    log, db = member.log, member.db
    if not isinstance(log, LogEvidence) or not isinstance(db, DbEvidence) or not db.sound:
        return ()
    last = log.voter_sets[-1]
    hidden = [run.last for run in log.unreadable if run.last > last.index and run.first <= db.applied_index]
    voters = tuple(sorted(peer.id for peer in db.peers if not peer.learner))
    if not hidden or not voters or set(voters) == set(last.voters):
        return ()
    learners = tuple(sorted(peer.id for peer in db.peers if peer.learner))
    return (VoterSet(index=min(max(hidden), db.applied_index), voters=voters, learners=learners),)


def _changes_read_elsewhere(highest: LogEvidence, logs: Sequence[LogEvidence]) -> tuple[VoterSet, ...]:
    """Return the committed voter changes that other WALs have where the highest one is unreadable, after its last change."""
    found = {
        one.index: one
        for log in logs
        for one in log.voter_sets
        if highest.voter_sets[-1].index < one.index <= log.commit
        if any(run.first <= one.index <= run.last for run in highest.unreadable)
    }
    return tuple(found[index] for index in sorted(found))


def not_over(sets: Sequence[VoterSet], counted: Sequence[MemberEvidence]) -> Sequence[VoterSet]:
    """The sets that may still be in force: behind the last that some disk knows to be committed there is no way back."""
    committed = max((known_commit(member) for member in counted), default=0)
    return [
        voter_set
        for number, voter_set in enumerate(sets)
        if number + 1 == len(sets) or sets[number + 1].index > committed
    ]


def _living(counted: Sequence[MemberEvidence]) -> VoterSet | None:
    """Who votes as a living member with a leader says; None where none answers with its members."""
    for member in counted:
        if member.status and member.status.leader and member.status.members:
            return VoterSet(
                index=member.status.raft_index,
                voters=tuple(sorted(peer.id for peer in member.status.members if not peer.learner)),
                learners=tuple(sorted(peer.id for peer in member.status.members if peer.learner)),
            )
    return None
