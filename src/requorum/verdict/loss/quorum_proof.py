"""Build the proof that the most up-to-date WAL has every acknowledged write, or record why there is no proof."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.timelines import known_commit
from requorum.survey.evidence.wal_timeline import last_shared_index
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import read_quorum, was_read_to_end
from requorum.verdict.codes import Reason, text_of
from requorum.verdict.loss.baseline import LossBaseline, count_writes_after
from requorum.verdict.model import Loss, QuorumProof, WalSummary

ASSUMPTION = "assuming that each disk kept all fsynced data"


def build_quorum_proof(baseline: LossBaseline, cluster: ClusterView) -> QuorumProof | None:
    """Return the quorum proof for the cluster's WALs, or None if no WAL is left."""
    wals = [(member, member.known_log) for member in cluster.counted if member.known_log]
    if baseline.wal is None:
        return None
    head_wal, excluded = baseline.wal, cluster.wal_checks.excluded
    summaries = tuple(
        WalSummary(
            member=member.name,
            votes=member_id(member) in cluster.voters,
            term=wal.last_term,
            index=wal.last_index,
            to_end=was_read_to_end(member),
            unreadable=wal.unreadable,
            agrees_to=last_shared_index(wal.runs, head_wal.runs),
            excluded=text_of(excluded.get(member.name)),
            excluded_code=excluded[member.name].code if member.name in excluded else "",
        )
        for member, wal in wals
    )
    committed = max([wal.commit for _, wal in wals] + [known_commit(member) for member, _ in wals], default=0)
    return QuorumProof(
        follows=next(member.name for member, wal in wals if wal is head_wal),
        voters=len(cluster.voters),
        needed=read_quorum(len(cluster.voters)),
        read=len(cluster.fully_read_voters(cluster.voters)),
        witnesses=summaries,
        unproven=text_of(baseline.doubt),
        unproven_code=baseline.doubt.code if baseline.doubt else "",
        assumption=_assumption(cluster.wal_checks.suspects),
        suspects=cluster.wal_checks.suspects,
        apart=text_of(baseline.unbounded),
        apart_code=baseline.unbounded.code if baseline.unbounded else "",
        committed=committed,
        may_surface=count_writes_after(baseline, committed)[0] if committed < baseline.last_index else 0,
        elsewhere=tuple(
            divergent.text for divergent in (*baseline.other_timelines, *baseline.non_members) if divergent.writes
        ),
        lost_elsewhere=sum(divergent.writes for divergent in (*baseline.other_timelines, *baseline.non_members)),
    )


def start_loss(proof: QuorumProof | None) -> Loss:
    """Return the loss if the members are started as is, on their own disks."""
    loss = Loss(at_most=0, exact=True, why=(), unproven="")
    if proof is None:
        return loss
    loss = replace(loss, unproven=proof.unproven, unproven_code=proof.unproven_code, empty=proof.empty)
    if proof.apart:
        return loss.unbounded(Reason(proof.apart_code, proof.apart))
    if proof.lost_elsewhere:
        return replace(loss, at_most=proof.lost_elsewhere, exact=False, why=proof.elsewhere)
    return loss


def _assumption(suspects: Sequence[str]) -> str:
    return f"{ASSUMPTION}, except on {join_names(suspects)}" if suspects else ASSUMPTION
