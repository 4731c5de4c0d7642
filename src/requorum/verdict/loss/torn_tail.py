"""Ignore WAL tails that were torn by a power cut and cannot have been acknowledged.

A disk can persist the pages of one write in any order, so intact entries may follow a hole. If at least half of the
voters have complete WALs without those entries, no quorum stored them and no client received an acknowledgment. Such
entries are not reported as lost, and do not force a rebuild of a cluster that can start.
"""

from dataclasses import replace

from requorum.survey.evidence.model import LogEvidence, MemberEvidence, MergedWal, Survey, TermRange
from requorum.survey.evidence.ranges import count, within
from requorum.survey.evidence.timelines import known_commit
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import has_unreadable_after, is_running, may_have_reached, read_quorum
from requorum.verdict.loss.baseline import state_after
from requorum.verdict.loss.divergent_writes import trusted_db_index
from requorum.verdict.loss.proof_gaps import server_log_high_water
from requorum.verdict.model import Finding


def drop_torn_tails(survey: Survey, cluster: ClusterView) -> tuple[Survey, tuple[Finding, ...]]:
    """Return the survey with unacknowledged torn WAL tails removed, and a finding for each removed tail."""
    findings = []
    for member in cluster.counted:
        if member.known_log is None or is_running(member):
            continue
        if last := _index_before_torn_tail(member, member.known_log, cluster):
            text = (
                f"the WAL is damaged after entry {last}, but the affected entries never reached a quorum and "
                "were not acknowledged"
            )
            findings.append(Finding(code="torn-tail", level="info", subject=member.name, text=text))
            members = tuple(_truncate_evidence(other, last) if other is member else other for other in survey.members)
            merged = tuple(
                _truncate_merged(other, last, member.known_log.term_at(last)) if other.follows == member.name else other
                for other in survey.merged
                if other.follows != member.name or other.tail.from_index < last
            )
            survey = replace(survey, members=members, merged=merged)
    return survey, tuple(findings)


def _index_before_torn_tail(holder: MemberEvidence, wal: LogEvidence, cluster: ClusterView) -> int:
    """Return the last index before a damaged, unacknowledged tail of ``wal``, or 0 if no such tail is proven.

    This is the index at which the most up-to-date of the other members' WALs ends.
    """
    others = [
        member.known_log
        for member in cluster.counted
        if member is not holder and member.name not in cluster.wal_checks.excluded and member.known_log
    ]
    term, index = max((other.last for other in others), default=(0, 0))
    damaged = has_unreadable_after(holder, index) or not wal.end_is_read
    matches = any(entries.term == term and entries.first <= index <= entries.last for entries in wal.runs)
    if wal.end_index <= index or not damaged or not matches:
        return 0
    may_have_held = {
        member_id(member)
        for member in cluster.counted
        if has_unreadable_after(member, index) or may_have_reached(member, index + 1)
    }
    for voter_set in (*cluster.active_voter_sets, *cluster.voter_sets):
        if len(cluster.fully_read_voters(voter_set.voters) - may_have_held - {member_id(holder)}) < read_quorum(
            len(voter_set.voters)
        ):
            return 0
    commit_indexes = [server_log_high_water(cluster, "index")[0], *(other.commit for other in (wal, *others))]
    commit_indexes += [max(known_commit(member), trusted_db_index(member, cluster)) for member in cluster.counted]
    return index if max(commit_indexes) <= index else 0


def _truncate_merged(merged: MergedWal, last: int, term: int) -> MergedWal:
    replay = merged.tail
    if replay.to_index <= last:
        return merged
    writes = within(replay.writes, 0, last)
    revision = replay.revision - count(replay.writes) + count(writes)
    return replace(
        merged,
        pieces=tuple(replace(piece, last=min(piece.last, last)) for piece in merged.pieces if piece.first <= last),
        tail=replace(replay, to_index=last, to_term=term, revision=revision, writes=writes),
    )


def _truncate_evidence(member: MemberEvidence, last: int) -> MemberEvidence:
    wal, replay = member.known_log, member.known_tail
    assert wal
    term_ranges = tuple(
        TermRange(first=entries.first, last=min(entries.last, last), term=entries.term)
        for entries in wal.runs
        if entries.first <= last
    )
    wal = replace(
        wal,
        runs=term_ranges,
        last_term=term_ranges[-1].term,
        last_index=last,
        possible_writes=within(wal.possible_writes, 0, last),
        unreadable=within(wal.unreadable, 0, last),
        voter_sets=tuple(voter_set for voter_set in wal.voter_sets if voter_set.index <= last),
    )
    if replay and replay.to_index > last and member.readable_db:
        revision = state_after(replay, member.readable_db, last).revision
        replay = replace(
            replay,
            to_index=last,
            to_term=term_ranges[-1].term,
            revision=revision,
            writes=within(replay.writes, 0, last),
        )
    return replace(member, log=wal, tail=replay or member.tail)
