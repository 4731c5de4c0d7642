"""Decide whether the cluster can start on its existing disks, keeping every write, its ID and its revisions.

All of these conditions must hold. This module checks the first three, and the plan ensures the last two.

1. The members to start are a majority of every voter set from the lowest known commit index to the last index.
2. One of them has the highest (term, index) readable on any disk, including damaged disks and learners. No commit
   index or consistent index on any disk is higher.
3. Their dbs were read in full without errors.
4. Every other member is fenced before the first start.
5. The WALs and dbs have been backed up.

A minimal majority that includes the most up-to-date WAL starts first, and the rest start once it has a leader. The
election then needs the vote of the most up-to-date member, which never votes for a candidate with an older WAL.

Condition 2 prevents silent loss. Suppose the leader and one follower acknowledge writes while the third member lags,
and that follower's WAL is later truncated at a record boundary, so that it looks intact. The two followers could elect
a leader, and the old leader would discard the acknowledged entries when it rejoined.
"""

import itertools
from collections.abc import Sequence

from requorum.evidence.codes import LogRefusalCode
from requorum.evidence.model import (
    MemberEvidence,
    Survey,
    Unknown,
    VoterSet,
)
from requorum.evidence.timelines import highest_revision, known_commit
from requorum.messages.phrases import join_names
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import format_needed, has_unreadable_after, majority, may_have_reached
from requorum.verdict.codes import LeftBehindCode, NoStartCode, Reason, text_of
from requorum.verdict.loss.baseline import LossBaseline
from requorum.verdict.loss.divergent_writes import trusted_db_index
from requorum.verdict.model import LeftBehind, StartAsIs

NoStart = Reason[NoStartCode]
StartBlocker = Reason[LeftBehindCode]

_COMPARISON_CODES = ("copied-disk", "member-removed", "db-contradicted", "data-diverged")
"""The ``LeftBehind`` codes that result from comparing members, rather than from damage to a member's own files."""
_CODE_BY_WAL_REFUSAL: dict[LogRefusalCode, LeftBehindCode] = {
    "wal-damaged": "wal-damaged",
    "db-ahead-of-wal": "db-ahead-of-wal",
}
MAX_INDEX_DRIFT = 64
"""The largest gap, in entries, between a db's consistent index and its data that is attributed to etcd#13766.

That bug affects etcd 3.5.0 to 3.5.2. A larger gap is reported as a general index mismatch.
"""


def start_as_is(
    survey: Survey, cluster: ClusterView, baseline: LossBaseline
) -> tuple[StartAsIs | None, NoStart | None]:
    """Return ``(start, None)`` if the cluster can start as is, or else ``(None, reason)``."""
    blockers = [(member, start_blocker(member, cluster)) for member in cluster.counted]
    startable = [member for member, blocker in blockers if not blocker]
    left_behind = [
        LeftBehind(
            member=member.name, why=blocker.text, code=blocker.code, damaged=blocker.code not in _COMPARISON_CODES
        )
        for member, blocker in blockers
        if blocker
    ]
    counted = {member.name for member in cluster.counted}
    left_behind += [
        LeftBehind(member=member.name, why="the disk was excluded from the recovery", code="not-counted")
        for member in survey.members
        if member.name not in counted
    ]
    reachable_ids = {member_id(member) for member in startable if member.name not in cluster.identities.moved}
    if not startable:
        return None, Reason(
            "no-member-fit",
            "no member can start: " + "; ".join(f"{member.member}: {member.why}" for member in left_behind),
        )
    with_wals = [member for member in cluster.counted if member.wal]
    if not cluster.voters or not with_wals:
        return None, Reason("no-voter-set", "no WAL shows which members are voters")
    for voter_set in (*cluster.voter_sets, *_pending_voter_sets(startable, cluster)):
        present = {member_id(member) for member in startable if member_id(member) in voter_set.voters}
        if len(present) < majority(len(voter_set.voters)):
            broken = "; ".join(f"{member.member}: {member.why}" for member in left_behind)
            return None, (
                Reason(
                    "no-quorum",
                    f"only {len(present)} of {len(voter_set.voters)} voters can start, but "
                    f"{format_needed(majority(len(voter_set.voters)))}" + (f" ({broken})" if broken else ""),
                )
            )
        if len(present & reachable_ids) < majority(len(voter_set.voters)) or (
            cluster.identities.moved and len(cluster.voter_sets) > 1
        ):
            old_urls = "; ".join(
                f"{name} at {', '.join(urls)}" for name, urls in sorted(cluster.identities.moved.items())
            )
            return None, Reason(
                "peer-urls-changed",
                f"the members would try to reach each other at outdated peer URLs ({old_urls})",
            )
    holder, highest = max(((member.name, _last_entry(member)) for member in with_wals), key=lambda pair: pair[1])
    best = max(map(_last_entry, startable))
    if best < highest:
        return None, (
            Reason(
                "newest-wal-unfit",
                f"{holder} has the most up-to-date WAL (term {highest[0]}, index {highest[1]}) but cannot "
                f"start; the members that can start have nothing after term {best[0]}, index {best[1]}, and "
                "would overwrite the newer entries",
            )
        )
    damaged_tails = [member.name for member in with_wals if has_unreadable_after(member, best[1])]
    if damaged_tails:
        return None, (
            Reason(
                "damaged-beyond-end",
                f"the WAL of {join_names(damaged_tails)} is damaged after entry {best[1]}, where the other WALs end; "
                "the damaged entries may have been acknowledged",
            )
        )
    if max(_last_entry(member) for member in startable if member_id(member) in reachable_ids) < highest:
        return None, Reason(
            "peer-urls-changed",
            f"{holder} has the most up-to-date WAL, but the other members have an outdated peer URL for that member",
        )
    if learner := _check_electable(startable, cluster):
        return None, learner
    commit_indexes = [member.wal.commit for member in with_wals if member.wal]
    commit_indexes += [known_commit(member) for member in cluster.counted if member.name not in cluster.diverged]
    commit_indexes += [trusted_db_index(member, cluster) for member in cluster.counted]
    if max(commit_indexes) > best[1]:
        return None, Reason(
            "commit-beyond-wals",
            f"entry {max(commit_indexes)} was committed, but the most up-to-date remaining WAL ends at entry {best[1]}",
        )
    if baseline.state.index > best[1] and baseline.state.revision > max(map(highest_revision, startable)):
        # A db whose WAL was truncated can fail its checks, but its revision still shows writes that the others lack.
        text = (
            f"a db has applied entry {baseline.state.index}, but the most up-to-date remaining WAL ends at entry "
            f"{best[1]}"
        )
        return None, Reason("commit-beyond-wals", text)
    if baseline.unproven:
        return None, Reason(
            "unproven", f"the disks are not proven to contain every acknowledged write: {baseline.unproven}"
        )
    for divergent in (*baseline.other_timelines, *baseline.leftover_dirs):
        if divergent.writes:
            return None, Reason("writes-elsewhere", divergent.text)
    first = _first_to_start(startable, cluster)
    if len(cluster.voter_sets) > 1 and (unsafe := _check_election(first, cluster)):
        return None, unsafe
    ranked = (
        _rank_voters(startable, cluster)
        if len(cluster.voter_sets) == 1 and not _pending_voter_sets(startable, cluster)
        else []
    )
    return StartAsIs(
        members=tuple(member.name for member in startable),
        first=tuple(member.name for member in first),
        left_behind=tuple(left_behind),
        revision=_min_revision(first, cluster),
        spares=tuple(member.name for member in ranked[len(first) :]),
        highest=tuple(
            member.name for member in ranked if _last_entry(member) == highest and not _considers_itself_learner(member)
        ),
    ), None


def _pending_voter_sets(startable: Sequence[MemberEvidence], cluster: ClusterView) -> list[VoterSet]:
    """Return the voter sets that are in the WALs of ``startable`` and are newer than ``cluster.voter_sets``.

    These membership changes take effect if they are replicated after the members start. For example, a member's WAL may
    end with an entry that removes that member.
    """
    last = cluster.voter_sets[-1]
    return [
        voter_set
        for member in startable
        if member.wal
        for voter_set in member.wal.voter_sets
        if voter_set.index > last.index
    ]


def _check_electable(startable: Sequence[MemberEvidence], cluster: ClusterView) -> NoStart | None:
    """Return a reason not to start the cluster if no electable voter has the newest entries, or else None.

    A new leader would overwrite entries that only a learner has. Those entries may have been acknowledged: a voter can
    lose entries through a torn write, or when its disk is reverted to an older state.
    """
    voters = [
        member for member in startable if member_id(member) in cluster.voters and not _considers_itself_learner(member)
    ]
    if not voters:
        return Reason("no-electable-voter", "none of the members that can start is a voter according to its own WAL")
    voters_end = max(_last_entry(member) for member in voters)
    learner = max((member for member in startable if member not in voters), key=_last_entry, default=None)
    if learner is None or _last_entry(learner) <= voters_end:
        return None
    torn = [member.name for member in voters if may_have_reached(member, voters_end[1] + 1)]
    torn_note = f"; the WAL of {join_names(torn)} appears to end in a torn write before those entries" if torn else ""
    return Reason(
        "learner-ahead",
        f"{learner.name} has entries that no voter has (index {voters_end[1] + 1} onward); it cannot be elected "
        f"leader, so it would discard them{torn_note}",
    )


def _considers_itself_learner(member: MemberEvidence) -> bool:
    """Return whether the member is still a learner according to the committed entries in its own WAL.

    Such a member will not start an election.
    """
    if member.wal is None:
        return False
    committed = [voter_set for voter_set in member.wal.voter_sets if voter_set.index <= member.wal.commit]
    return bool(committed) and member_id(member) in committed[-1].learners


def _last_entry(member: MemberEvidence) -> tuple[int, int]:
    return member.wal.last if member.wal else (0, 0)


def _rank_voters(startable: list[MemberEvidence], cluster: ClusterView) -> list[MemberEvidence]:
    """Return the startable voters whose peer URLs are unchanged, most up-to-date WAL first."""
    voters = (
        member
        for member in startable
        if member_id(member) in cluster.voters and member.name not in cluster.identities.moved
    )
    return sorted(voters, key=_last_entry, reverse=True)


def _first_to_start(startable: list[MemberEvidence], cluster: ClusterView) -> list[MemberEvidence]:
    """Return the members to start first.

    They form a minimal majority of each of their voter sets, and one has the most up-to-date WAL. If no such group
    exists, return all startable voters. A member whose peer URL has changed starts later, once a leader can record the
    new URL.
    """
    if len(cluster.voter_sets) == 1:
        return _rank_voters(startable, cluster)[: majority(len(cluster.voters))]
    voters = sorted(
        (member for member in startable if member_id(member) in cluster.voters), key=_last_entry, reverse=True
    )
    candidates = sorted(startable, key=_last_entry, reverse=True)
    candidates = [
        member
        for member in candidates
        if any(member_id(member) in voter_set.voters for voter_set in cluster.voter_sets)
    ]
    for size in range(1, len(candidates) + 1):
        for others in itertools.combinations(candidates[1:], size - 1):
            group = [candidates[0], *others]
            chosen = {member_id(member) for member in group}
            if all(
                len(chosen & set(voter_set.voters)) == majority(len(voter_set.voters))
                for voter_set in _sets_in_effect(group, cluster)
            ):
                return group
    return voters


def _sets_in_effect(group: Sequence[MemberEvidence], cluster: ClusterView) -> list[VoterSet]:
    """Return the voter sets that ``group`` may elect a leader with. A candidate first applies its committed changes."""
    commit = min(member.wal.commit if member.wal else 0 for member in group)
    earlier = [old for old, new in itertools.pairwise(cluster.voter_sets) if new.index > commit]
    return [*earlier, cluster.voter_sets[-1]]


def _check_election(first: Sequence[MemberEvidence], cluster: ClusterView) -> NoStart | None:
    """Return a reason not to start if some of ``first`` could elect a leader that lacks another's writes, or None."""
    head = max(first, key=_last_entry)
    assert head.wal
    last_write = max((entries.last for entries in head.wal.possible_writes), default=head.wal.classified_above)
    term = next((run.term for run in head.wal.runs if run.first <= last_write <= run.last), head.wal.last_term)
    behind = [member for member in first if _last_entry(member) < (term, last_write)]
    for voter_set in _sets_in_effect(first, cluster):
        names = [member.name for member in behind if member_id(member) in voter_set.voters]
        if len(names) >= majority(len(voter_set.voters)):
            return Reason(
                "election-unsafe",
                f"the membership was changing, so {join_names(names)} could elect a leader without the vote of "
                f"{head.name}, and overwrite its newest entries",
            )
    return None


def _min_revision(first: list[MemberEvidence], cluster: ClusterView) -> int:
    """Return the minimum revision that the cluster can have after it starts.

    This is the lowest revision among the members of ``first`` whose WALs are recent enough to win an election.
    """
    lowest = sorted(_last_entry(member) for member in first)[majority(len(cluster.voters)) - 1]
    electable = [member for member in first if _last_entry(member) >= lowest]
    db_revisions = [member.readable_db.revision for member in electable if member.readable_db]
    exact_revisions = [member.replay.revision for member in electable if member.replay and not member.replay.doubts]
    return min(exact_revisions) if len(exact_revisions) == len(electable) else min(db_revisions)


def start_blocker(member: MemberEvidence, cluster: ClusterView) -> StartBlocker | None:
    """Return why a member must not be started, based on its own files and those of the other members, or None."""
    if member.name in cluster.identities.copies:
        return Reason("copied-disk", cluster.identities.copies[member.name])
    if cluster.voter_sets and member_id(member) not in (*cluster.voters, *cluster.voter_sets[-1].learners, 0):
        return Reason(
            "member-removed", "a WAL entry removes this member from the cluster, so etcd would exit after starting"
        )
    if member.wal and member.wal.voter_sets:
        committed = [voter_set for voter_set in member.wal.voter_sets if voter_set.index <= member.wal.commit]
        if committed and member_id(member) not in (*committed[-1].voters, *committed[-1].learners):
            return Reason(
                "member-removed",
                "a committed entry in the member's own WAL removes it from the cluster, so its etcd would exit",
            )
    if member.name in cluster.db_checks.rejected:
        return Reason(
            "db-contradicted", f"the db failed a consistency check: {cluster.db_checks.rejected[member.name]}"
        )
    if member.name in cluster.diverged:
        return Reason("data-diverged", "the member's data differs from the majority's")
    contradicted = cluster.db_checks.unstartable.get(member.name)
    return disk_start_blocker(member) or (Reason("db-contradicted", contradicted) if contradicted else None)


def disk_start_blocker_text(member: MemberEvidence) -> str:
    """Explain why the member cannot start from its own files. Return an empty string if they do not prevent a start."""
    return text_of(disk_start_blocker(member))


def disk_start_blocker(member: MemberEvidence) -> StartBlocker | None:
    """Return why the member's own files prevent it from starting, or None if they do not."""
    deployed = member.known_deployment is not None  # a copied data dir may be on read-only media
    if deployed and member.layout and member.layout.read_only:
        return Reason("read-only", member.layout.obstacle or "the file system is read-only")
    if isinstance(member.log, Unknown):
        return Reason("wal-unreadable", f"the WAL cannot be read: {member.log.unknown}")
    if isinstance(member.db, Unknown):
        return Reason("db-unreadable", f"the db cannot be read: {member.db.unknown}")
    if member.db.faults:
        return Reason("db-damaged", f"the db is damaged: {member.db.faults[0].detail}")
    if not member.db.sound:
        return Reason("db-revision-gaps", "the db is missing revisions")
    if member.log.refusals:
        code = member.log.refusal_codes[0] if member.log.refusal_codes else "unspecified"
        return Reason(_CODE_BY_WAL_REFUSAL.get(code, "wal-refused"), member.log.refusals[0])
    # After a snapshot from the leader, the WAL's entries end before its commit index.
    if member.acknowledged > (end := max(_last_entry(member)[1], member.log.commit, member.db.consistent_index)):
        return Reason(
            "acknowledged-entries-lost",
            f"the disk ends at entry {end}, but the member has acknowledged entry {member.acknowledged}, as happens "
            "when an old copy of a disk is restored; etcd panics with 'tocommit is out of range'",
        )
    lag = member.db.consistent_index - member.db.applied_index
    misaligned = member.db.alignment is not None and member.db.alignment.kind in ("moved", "unclear", "refuted")
    if member.db.alignment and misaligned and not 0 < lag <= MAX_INDEX_DRIFT:
        return Reason(
            "index-mismatch",
            f"the db's consistent index ({member.db.consistent_index}) does not match its data: "
            f"{member.db.alignment.why}",
        )
    if member.db.applied_index != member.db.consistent_index:
        return Reason(
            "index-drift",
            f"the db lacks writes that it records as applied (the data ends at entry {member.db.applied_index}, "
            f"but the consistent index is {member.db.consistent_index}); etcd 3.5.0 to 3.5.2 are known to cause "
            "this (etcd#13766)",
        )
    return None
