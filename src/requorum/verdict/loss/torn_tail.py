"""The end of a log that a power cut tore: entries that its member had not on its disk yet, and that nobody else ever had.

A disk writes the pages of one write in any order, so a hole may have whole records behind it. Where half of the voters' logs
were read to an end before that, no majority held what lies there, and nobody was told that it was written: it is no loss, and no
reason to rebuild what can start.
"""

from dataclasses import replace

from requorum.evidence.model import LogEvidence, MemberEvidence, ReplayResult, Survey, TermRange
from requorum.evidence.ranges import within
from requorum.evidence.timelines import known_commit
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import enough, may_have_reached, runs_now, unreadable_behind
from requorum.verdict.loss.baseline import point_on
from requorum.verdict.loss.divergent_writes import index_counted
from requorum.verdict.loss.proof_gaps import own_words
from requorum.verdict.model import Finding


def taken_off(survey: Survey, cluster: ClusterView) -> tuple[Survey, tuple[Finding, ...]]:
    """The survey without such ends, and what is said of them; as it is where there are none."""
    findings = []
    for member in cluster.counted:
        if member.wal is None or runs_now(member):
            continue
        if last := _last_heard(member, member.wal, cluster):
            text = (
                f"what its log holds behind entry {last} is damaged, and no other voter has any of it: nobody was told that it "
                f"was written"
            )
            findings.append(Finding(code="torn-tail", level="info", subject=member.name, text=text))
            members = tuple(_ending_at(one, last) if one is member else one for one in survey.members)
            merged = tuple(one for one in survey.merged if one.tail.to_index <= last)
            survey = replace(survey, members=members, merged=merged)
    return survey, tuple(findings)


def _last_heard(holder: MemberEvidence, log: LogEvidence, cluster: ClusterView) -> int:
    """The last entry of a log that anybody else has, where what comes behind it is damaged and was never acknowledged;
    0 for anything else."""
    others = [
        member.wal
        for member in cluster.counted
        if member is not holder and member.name not in cluster.wal_checks.excluded and member.wal
    ]
    best = max((other.last for other in others), default=(0, 0))
    ends = max([log.last_index, *(run.last for run in log.unreadable)])
    damaged = unreadable_behind(holder, best[1]) or not log.end_is_read
    if (
        ends <= best[1]
        or not damaged
        or not any(run.term == best[0] and run.first <= best[1] <= run.last for run in log.runs)
    ):
        return 0
    may_have_held = {
        member_id(member)
        for member in cluster.counted
        if unreadable_behind(member, best[1]) or may_have_reached(member, best[1] + 1)
    }
    for voter_set in (*cluster.standing, *cluster.voter_sets):
        if len(cluster.read(voter_set.voters) - may_have_held - {member_id(holder)}) < enough(len(voter_set.voters)):
            return 0
    known = [own_words(cluster, "index")[0], *(other.commit for other in (log, *others))]
    known += [max(known_commit(member), index_counted(member, cluster)) for member in cluster.counted]
    return best[1] if max(known) <= best[1] else 0


def _ending_at(member: MemberEvidence, last: int) -> MemberEvidence:
    log, tail = member.log, member.tail
    assert isinstance(log, LogEvidence)
    runs = tuple(
        TermRange(first=run.first, last=min(run.last, last), term=run.term) for run in log.runs if run.first <= last
    )
    log = replace(
        log,
        runs=runs,
        last_term=runs[-1].term,
        last_index=last,
        possible_writes=within(log.possible_writes, 0, last),
        unreadable=within(log.unreadable, 0, last),
        voter_sets=tuple(voter_set for voter_set in log.voter_sets if voter_set.index <= last),
    )
    if isinstance(tail, ReplayResult) and tail.to_index > last and member.readable_db:
        revision = point_on(tail, member.readable_db, last).revision
        tail = replace(
            tail, to_index=last, to_term=runs[-1].term, revision=revision, writes=within(tail.writes, 0, last)
        )
    return replace(member, log=log, tail=tail)
