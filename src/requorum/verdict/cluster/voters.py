"""Determine the cluster's voter sets from the running members, the most up-to-date WAL or the dbs."""

import itertools
from collections.abc import Sequence

from requorum.survey.evidence.model import LogEvidence, MemberEvidence, VoterSet
from requorum.survey.evidence.timelines import known_commit
from requorum.verdict.cluster.identity import listed_members, member_id
from requorum.verdict.cluster.wal_checks import WalChecks
from requorum.verdict.model import Finding


def resolve_membership(
    counted: Sequence[MemberEvidence], head: MemberEvidence | None, wal_checks: WalChecks, findings: list[Finding]
) -> tuple[list[MemberEvidence], tuple[VoterSet, ...]]:
    """Return the members that were not removed, and the voter sets to consider.

    These are the sets that were in effect at or after the lowest known commit index, oldest first. If the voters are
    unknown, there are no sets and every member is kept. Append a finding to ``findings`` for each removed member and
    each learner.
    """
    sets = _find_voter_sets(counted, head, wal_checks)
    kept: list[MemberEvidence] = []
    for member in counted:
        peer_id = member_id(member)
        if _was_removed(peer_id, sets, counted):
            text = f"disk excluded: this member (ID {peer_id:x}) was removed from the cluster"
            findings.append(Finding(code="member-removed", level="danger", subject=member.name, text=text))
            continue
        if sets and peer_id in sets[-1].learners:
            text = "this member is a learner and does not vote"
            findings.append(Finding(code="learner", level="info", subject=member.name, text=text))
        kept.append(member)
    return kept, tuple(sets)


def _find_voter_sets(
    counted: Sequence[MemberEvidence], head: MemberEvidence | None, wal_checks: WalChecks
) -> list[VoterSet]:
    """Return the voter sets from the best evidence: a member with a leader, then the WALs, then a db."""
    if live_set := _live_voter_set(counted):
        return [live_set]
    wals = {member.name: member.known_log for member in counted if member.known_log and member.known_log.voter_sets}
    if not wals:
        return _voter_sets_from_db([member for member in counted if not _removed_active_member(member, counted)])
    head_wal = max(wals.values(), key=lambda wal: wal.last)
    if head is not None:
        head_wal = wals.get(head.name, head_wal)
    unusable = {*wal_checks.excluded, *_with_db_ahead_of_wal(counted)}
    usable_wals = [wal for name, wal in wals.items() if name not in unusable]
    return _voter_sets_from_wals(counted, head_wal, usable_wals)


def _removed_active_member(member: MemberEvidence, counted: Sequence[MemberEvidence]) -> bool:
    """Return whether a db has removed a member that went on committing other entries, as after ``--force-new-cluster``."""
    db = member.readable_db
    if db is None:
        return False
    wals = [other.known_log for other in counted if other.known_log and other.known_log.member_id in db.removed]
    return any(wal.commit > db.consistent_index and 0 < wal.term_at(db.consistent_index) < db.term for wal in wals)


def _voter_sets_from_wals(
    counted: Sequence[MemberEvidence], head_wal: LogEvidence, usable_wals: Sequence[LogEvidence]
) -> list[VoterSet]:
    """Return the voter sets that a member with one of ``usable_wals`` may still use. There is at least one."""
    # Damage to the most up-to-date WAL can hide a membership change that its db or another WAL still shows.
    owner = next(member for member in counted if member.known_log is head_wal)
    hidden = _change_from_db(owner) or _changes_from_other_wals(head_wal, usable_wals)
    # A member that stopped before it learned that a change was committed starts with the earlier voters.
    lowest_commit = min((wal.commit for wal in usable_wals), default=head_wal.commit)
    applicable = _sets_since((*head_wal.voter_sets, *hidden), lowest_commit)
    other_wals = [wal for wal in usable_wals if wal is not head_wal]
    return [*_earlier_voter_sets(other_wals, applicable), *applicable]


def _voter_sets_from_db(counted: Sequence[MemberEvidence]) -> list[VoterSet]:
    """Return the voters in the first readable db as a single set, or no set if there are none."""
    peers = next((member.readable_db.peers for member in counted if member.readable_db), ())
    voters = tuple(sorted(peer.id for peer in peers if not peer.learner))
    if not voters:
        return []
    return [VoterSet(index=0, voters=voters, learners=())]


def _was_removed(peer_id: int, sets: Sequence[VoterSet], counted: Sequence[MemberEvidence]) -> bool:
    """Return whether member ``peer_id`` was removed by a change that is known to be committed."""
    current_ids: set[int] = set()
    for voter_set in drop_replaced_sets(sets, counted):
        current_ids.update(voter_set.voters, voter_set.learners)
    if not peer_id or not current_ids:
        return False  # an unknown ID or membership proves no removal
    return peer_id not in current_ids and _was_ever_member(peer_id, counted)


def _with_db_ahead_of_wal(counted: Sequence[MemberEvidence]) -> set[str]:
    """Return the names of the members whose db is ahead of their WAL.

    etcd is never restarted on these files, so the outdated voter sets in their WALs cannot take effect.
    """
    return {
        member.name
        for member in counted
        if member.known_log and member.sound_db and member.sound_db.consistent_index > member.known_log.end_index
    }


def _was_ever_member(peer_id: int, counted: Sequence[MemberEvidence]) -> bool:
    """Return whether any db or WAL shows that ``peer_id`` was once a member.

    This distinguishes a removed member from one whose "add member" entry was lost, for example because the other
    members were re-bootstrapped or reverted to an older state.
    """
    removed = {removed_id for other in counted if other.readable_db for removed_id in other.readable_db.removed}
    wals = [other.known_log for other in counted if other.known_log]
    return peer_id in removed or any(
        peer_id in (*voter_set.voters, *voter_set.learners) for wal in wals for voter_set in wal.voter_sets
    )


def _earlier_voter_sets(wals: Sequence[LogEvidence], applicable: Sequence[VoterSet]) -> list[VoterSet]:
    """Return the voter sets that predate ``applicable`` but could still take effect.

    A member would start with one of these sets if its commit index is out of date.
    """
    # The most up-to-date WAL can lack these sets. Without a .snap file, its first voter set is taken from the db, whose
    # member list can be newer than its consistent index.
    by_voters: dict[tuple[int, ...], VoterSet] = {}
    for wal in wals:
        for voter_set, next_set in itertools.pairwise(wal.voter_sets):
            if next_set.index > wal.commit and voter_set.index < applicable[0].index:
                by_voters[voter_set.voters] = voter_set
    known = {voter_set.voters for voter_set in applicable}
    return sorted(
        (voter_set for voters, voter_set in by_voters.items() if voters not in known),
        key=lambda voter_set: voter_set.index,
    )


def _change_from_db(member: MemberEvidence) -> tuple[VoterSet, ...]:
    """Infer a change of voters from the db's member list, if the WAL entry for the change is unreadable.

    Return a tuple with the new voter set, or an empty tuple if there is no such change. Only entries after the WAL's
    last readable membership change are considered.
    """
    wal, db = member.known_log, member.sound_db
    if wal is None or db is None:
        return ()
    if wal.cut_by_etcd and db.term > wal.last_term:
        return ()  # the db changed after etcd's repair, for example through --force-new-cluster
    last = wal.voter_sets[-1]
    hidden = [
        entries.last for entries in wal.unreadable if entries.last > last.index and entries.first <= db.applied_index
    ]
    voters = tuple(sorted(peer.id for peer in db.peers if not peer.learner))
    if not hidden or not voters or set(voters) == set(last.voters):
        return ()
    learners = tuple(sorted(peer.id for peer in db.peers if peer.learner))
    return (VoterSet(index=min(max(hidden), db.applied_index), voters=voters, learners=learners),)


def _changes_from_other_wals(head_wal: LogEvidence, wals: Sequence[LogEvidence]) -> tuple[VoterSet, ...]:
    """Return the committed voter changes that are unreadable in ``head_wal`` but readable in another WAL.

    Only entries after the last readable change in ``head_wal`` are considered.
    """
    changes = {
        voter_set.index: voter_set
        for wal in wals
        for voter_set in wal.voter_sets
        if head_wal.voter_sets[-1].index < voter_set.index <= wal.commit
        if any(entries.first <= voter_set.index <= entries.last for entries in head_wal.unreadable)
    }
    return tuple(changes[index] for index in sorted(changes))


def drop_replaced_sets(sets: Sequence[VoterSet], counted: Sequence[MemberEvidence]) -> Sequence[VoterSet]:
    """Return the voter sets that may still apply, omitting those replaced by a change that is known to be committed."""
    committed = max((known_commit(member) for member in counted), default=0)
    return _sets_since(sets, committed)


def _sets_since(sets: Sequence[VoterSet], index: int) -> list[VoterSet]:
    """Return the voter sets that are in effect at or after entry ``index``. The last of ``sets`` always is."""
    earlier = [old for old, new in itertools.pairwise(sets) if new.index > index]
    return [*earlier, *sets[-1:]]


def _live_voter_set(counted: Sequence[MemberEvidence]) -> VoterSet | None:
    """Return the voter set reported by a running member that has a leader, or None if no member reports one."""
    for member in counted:
        if member.known_live and member.known_live.leader and (listed := listed_members(member)):
            return VoterSet(
                index=member.known_live.raft_index,
                voters=tuple(sorted(peer.id for peer in listed if not peer.learner)),
                learners=tuple(sorted(peer.id for peer in listed if peer.learner)),
            )
    return None
