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
from dataclasses import dataclass

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.codes import LogRefusalCode
from requorum.survey.evidence.model import MemberEvidence, Survey, Unknown, VoterSet
from requorum.survey.evidence.timelines import highest_revision, known_commit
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


@dataclass(frozen=True, slots=True, kw_only=True)
class _Proposal:
    """A start to be checked. Each surveyed member is either ``startable`` or ``left_behind``."""

    cluster: ClusterView
    baseline: LossBaseline
    startable: list[MemberEvidence]
    left_behind: list[LeftBehind]

    @property
    def with_wals(self) -> list[MemberEvidence]:
        """The counted members that have a WAL, including those that cannot start."""
        return [member for member in self.cluster.counted if member.known_log]

    @property
    def newest(self) -> MemberEvidence:
        """The member with the most up-to-date WAL, whether or not it can start."""
        return max(self.with_wals, key=_last_entry)

    @property
    def last_kept(self) -> tuple[int, int]:
        """The (term, index) of the newest entry that a startable member has."""
        return max(map(_last_entry, self.startable))

    @property
    def reachable_ids(self) -> set[int]:
        """The IDs of the startable members whose peer URLs are unchanged."""
        return {member_id(member) for member in self.startable if member.name not in self.cluster.identities.moved}


def start_as_is(
    survey: Survey, cluster: ClusterView, baseline: LossBaseline
) -> tuple[StartAsIs | None, NoStart | None]:
    """Return ``(start, None)`` if the cluster can start as is, or else ``(None, reason)``."""
    proposal = _propose(survey, cluster, baseline)
    # The first objection is reported. Each check may assume that those above it have passed.
    checks = (
        _check_any_member_starts,
        _check_voters_known,
        _check_quorums,  # too few members survive, or they moved to new addresses
        _check_newest_wal_starts,  # a new leader would overwrite entries that only a member left behind has
        _check_damaged_tails,  # WAL damage may hide acknowledged entries
        _check_newest_wal_reachable,  # a member that moved starts only after the others have elected a leader
        _check_electable,  # the voters lost entries that a learner still has
        _check_commits_kept,  # a WAL that was truncated at a record boundary looks intact
        _check_applied_writes_kept,  # a db can outlive the WAL entries that it applied
        _check_proven,  # a missing or reverted disk may have had acknowledged writes
        _check_writes_elsewhere,  # a fork or a restore left writes on another timeline or in a leftover directory
        _check_election,  # during a membership change, lagging members may be a quorum by themselves
    )
    for check in checks:
        if objection := check(proposal):
            return None, objection
    return _plan_start(proposal), None


def _propose(survey: Survey, cluster: ClusterView, baseline: LossBaseline) -> _Proposal:
    """Divide the surveyed members into those that can start and those that are left behind."""
    startable: list[MemberEvidence] = []
    left_behind: list[LeftBehind] = []
    for member in cluster.counted:
        if blocker := start_blocker(member, cluster):
            damaged = blocker.code not in _COMPARISON_CODES
            left_behind.append(LeftBehind(member=member.name, why=blocker.text, code=blocker.code, damaged=damaged))
        else:
            startable.append(member)
    counted = {member.name for member in cluster.counted}
    left_behind += [
        LeftBehind(member=member.name, why="the disk was excluded from the recovery", code="not-counted")
        for member in survey.members
        if member.name not in counted
    ]
    return _Proposal(cluster=cluster, baseline=baseline, startable=startable, left_behind=left_behind)


def _plan_start(proposal: _Proposal) -> StartAsIs:
    """Return the order in which the members start, for a proposal that passed every check."""
    cluster, startable = proposal.cluster, proposal.startable
    first = _first_to_start(startable, cluster)
    # If one of the first hosts dies, the next voter can replace it, unless the membership is changing.
    ranked: list[MemberEvidence] = []
    if len(cluster.voter_sets) == 1 and not _pending_voter_sets(startable, cluster):
        ranked = _rank_voters(startable, cluster)
    up_to_date = [member for member in ranked if _last_entry(member) == _last_entry(proposal.newest)]
    return StartAsIs(
        members=tuple(member.name for member in startable),
        first=tuple(member.name for member in first),
        left_behind=tuple(proposal.left_behind),
        revision=_min_revision(first, cluster),
        spares=tuple(member.name for member in ranked[len(first) :]),
        highest=tuple(member.name for member in up_to_date if not _considers_itself_learner(member)),
    )


def _describe_left_behind(proposal: _Proposal) -> str:
    return "; ".join(f"{member.member}: {member.why}" for member in proposal.left_behind)


def _check_any_member_starts(proposal: _Proposal) -> NoStart | None:
    if proposal.startable:
        return None
    return Reason("no-member-fit", f"no member can start: {_describe_left_behind(proposal)}")


def _check_voters_known(proposal: _Proposal) -> NoStart | None:
    if proposal.cluster.voters and proposal.with_wals:
        return None
    return Reason("no-voter-set", "no WAL shows which members are voters")


def _check_quorums(proposal: _Proposal) -> NoStart | None:
    """Require that a majority of each voter set can start at the peer URLs that the others know."""
    cluster = proposal.cluster
    startable_ids = {member_id(member) for member in proposal.startable}
    moved = cluster.identities.moved
    # _first_to_start holds back the members that moved only if there is a single voter set.
    moved_during_change = bool(moved) and len(cluster.voter_sets) > 1
    for voter_set in (*cluster.voter_sets, *_pending_voter_sets(proposal.startable, cluster)):
        needed = majority(len(voter_set.voters))
        present = startable_ids.intersection(voter_set.voters)
        if len(present) < needed:
            text = f"only {len(present)} of {len(voter_set.voters)} voters can start, but {format_needed(needed)}"
            if proposal.left_behind:
                text += f" ({_describe_left_behind(proposal)})"
            return Reason("no-quorum", text)
        if len(present & proposal.reachable_ids) < needed or moved_during_change:
            old_urls = "; ".join(f"{name} at {', '.join(urls)}" for name, urls in sorted(moved.items()))
            return Reason(
                "peer-urls-changed", f"the members would try to reach each other at outdated peer URLs ({old_urls})"
            )
    return None


def _check_newest_wal_starts(proposal: _Proposal) -> NoStart | None:
    """Require that a startable member has the newest entry of any WAL."""
    term, index = _last_entry(proposal.newest)
    kept_term, kept_index = proposal.last_kept
    if (kept_term, kept_index) >= (term, index):
        return None
    return Reason(
        "newest-wal-unfit",
        f"{proposal.newest.name} has the most up-to-date WAL (term {term}, index {index}) but cannot "
        f"start; the members that can start have nothing after term {kept_term}, index {kept_index}, and "
        "would overwrite the newer entries",
    )


def _check_damaged_tails(proposal: _Proposal) -> NoStart | None:
    """Require that no WAL has unreadable entries after the last entry that the start keeps."""
    _, end = proposal.last_kept
    damaged = [member.name for member in proposal.with_wals if has_unreadable_after(member, end)]
    if not damaged:
        return None
    return Reason(
        "damaged-beyond-end",
        f"the WAL of {join_names(damaged)} is damaged after entry {end}, where the other WALs end; "
        "the damaged entries may have been acknowledged",
    )


def _check_newest_wal_reachable(proposal: _Proposal) -> NoStart | None:
    """Require that a startable member with an unchanged peer URL has the newest entry of any WAL."""
    newest = proposal.newest
    reachable = [member for member in proposal.startable if member_id(member) in proposal.reachable_ids]
    if max(map(_last_entry, reachable)) >= _last_entry(newest):
        return None
    return Reason(
        "peer-urls-changed",
        f"{newest.name} has the most up-to-date WAL, but the other members have an outdated peer URL for that member",
    )


def _check_commits_kept(proposal: _Proposal) -> NoStart | None:
    """Require that the start keeps every entry that a WAL or a trusted db shows to be committed."""
    cluster = proposal.cluster
    _, end = proposal.last_kept
    commits = [member.known_log.commit for member in cluster.counted if member.known_log]
    commits += [known_commit(member) for member in cluster.counted if member.name not in cluster.diverged]
    commits += [trusted_db_index(member, cluster) for member in cluster.counted]
    if max(commits) <= end:
        return None
    return Reason(
        "commit-beyond-wals",
        f"entry {max(commits)} was committed, but the most up-to-date remaining WAL ends at entry {end}",
    )


def _check_applied_writes_kept(proposal: _Proposal) -> NoStart | None:
    """Require that the newest known state is not ahead of the startable members in both index and revision."""
    state = proposal.baseline.state
    _, end = proposal.last_kept
    # A db whose WAL was truncated can fail its checks, but its revision still shows writes that the others lack.
    if state.index > end and state.revision > max(map(highest_revision, proposal.startable)):
        return Reason(
            "commit-beyond-wals",
            f"a db has applied entry {state.index}, but the most up-to-date remaining WAL ends at entry {end}",
        )
    return None


def _check_proven(proposal: _Proposal) -> NoStart | None:
    if doubt := proposal.baseline.unproven:
        return Reason("unproven", f"the disks are not proven to contain every acknowledged write: {doubt}")
    return None


def _check_writes_elsewhere(proposal: _Proposal) -> NoStart | None:
    for divergent in (*proposal.baseline.other_timelines, *proposal.baseline.leftover_dirs):
        if divergent.writes:
            return Reason("writes-elsewhere", divergent.text)
    return None


def _pending_voter_sets(startable: Sequence[MemberEvidence], cluster: ClusterView) -> list[VoterSet]:
    """Return the voter sets that are in the WALs of ``startable`` and are newer than ``cluster.voter_sets``.

    These membership changes take effect if they are replicated after the members start. For example, a member's WAL may
    end with an entry that removes that member.
    """
    last = cluster.voter_sets[-1]
    return [
        voter_set
        for member in startable
        if member.known_log
        for voter_set in member.known_log.voter_sets
        if voter_set.index > last.index
    ]


def _check_electable(proposal: _Proposal) -> NoStart | None:
    """Return a reason not to start the cluster if no electable voter has the newest entries, or else None.

    A new leader would overwrite entries that only a learner has. Those entries may have been acknowledged: a voter can
    lose entries through a torn write, or when its disk is reverted to an older state.
    """
    cluster, startable = proposal.cluster, proposal.startable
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
    if member.known_log is None:
        return False
    committed = [voter_set for voter_set in member.known_log.voter_sets if voter_set.index <= member.known_log.commit]
    return bool(committed) and member_id(member) in committed[-1].learners


def _last_entry(member: MemberEvidence) -> tuple[int, int]:
    return member.known_log.last if member.known_log else (0, 0)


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
    commit = min(member.known_log.commit if member.known_log else 0 for member in group)
    earlier = [old for old, new in itertools.pairwise(cluster.voter_sets) if new.index > commit]
    return [*earlier, cluster.voter_sets[-1]]


def _check_election(proposal: _Proposal) -> NoStart | None:
    """Require that the members that start first cannot elect a leader that lacks the writes of one of them."""
    cluster = proposal.cluster
    if len(cluster.voter_sets) == 1:
        return None  # a minimal majority needs every vote, including that of the most up-to-date member
    first = _first_to_start(proposal.startable, cluster)
    head = max(first, key=_last_entry)
    assert head.known_log
    last_write = max(
        (entries.last for entries in head.known_log.possible_writes), default=head.known_log.classified_above
    )
    term = next(
        (run.term for run in head.known_log.runs if run.first <= last_write <= run.last), head.known_log.last_term
    )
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
    exact_revisions = [
        member.known_tail.revision for member in electable if member.known_tail and not member.known_tail.doubts
    ]
    return min(exact_revisions) if len(exact_revisions) == len(electable) else min(db_revisions)


def start_blocker(member: MemberEvidence, cluster: ClusterView) -> StartBlocker | None:
    """Return why a member must not be started, based on its own files and those of the other members, or None."""
    if member.name in cluster.identities.copies:
        return Reason("copied-disk", cluster.identities.copies[member.name])
    if cluster.voter_sets and member_id(member) not in (*cluster.voters, *cluster.voter_sets[-1].learners, 0):
        return Reason(
            "member-removed", "a WAL entry removes this member from the cluster, so etcd would exit after starting"
        )
    if member.known_log and member.known_log.voter_sets:
        committed = [
            voter_set for voter_set in member.known_log.voter_sets if voter_set.index <= member.known_log.commit
        ]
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
    if deployed and member.known_place and member.known_place.read_only:
        return Reason("read-only", member.known_place.obstacle or "the file system is read-only")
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
    misaligned = member.db.known_footing is not None and member.db.known_footing.kind in ("moved", "unclear", "refuted")
    if member.db.known_footing and misaligned and not 0 < lag <= MAX_INDEX_DRIFT:
        return Reason(
            "index-mismatch",
            f"the db's consistent index ({member.db.consistent_index}) does not match its data: "
            f"{member.db.known_footing.why}",
        )
    if member.db.applied_index != member.db.consistent_index:
        return Reason(
            "index-drift",
            f"the db lacks writes that it records as applied (the data ends at entry {member.db.applied_index}, "
            f"but the consistent index is {member.db.consistent_index}); etcd 3.5.0 to 3.5.2 are known to cause "
            "this (etcd#13766)",
        )
    return None
