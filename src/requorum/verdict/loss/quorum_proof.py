"""Build the proof that the most up-to-date WAL has every acknowledged write, or record why there is no proof."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.evidence.merge_plan import last_shared
from requorum.evidence.timelines import known_commit
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import enough, read_to_end
from requorum.verdict.codes import Reason, text_of
from requorum.verdict.loss.baseline import LossBaseline, behind
from requorum.verdict.model import Loss, QuorumProof, WalSummary

ASSUMPTION = "assuming that each disk kept all fsynced data"


def basis(newest: LossBaseline, cluster: ClusterView) -> QuorumProof | None:
    """Return the quorum proof for the cluster's WALs, or None if no WAL is left."""
    wals = [(member, member.wal) for member in cluster.counted if member.wal]
    if newest.log is None:
        return None
    head_wal, excluded = newest.log, cluster.wal_checks.excluded
    summaries = tuple(
        WalSummary(
            member=member.name,
            votes=member_id(member) in cluster.voters,
            term=wal.last_term,
            index=wal.last_index,
            to_end=read_to_end(member),
            unreadable=wal.unreadable,
            agrees_to=last_shared(wal.runs, head_wal.runs),
            excluded=text_of(excluded.get(member.name)),
            excluded_code=excluded[member.name].code if member.name in excluded else "",
        )
        for member, wal in wals
    )
    committed = max([wal.commit for _, wal in wals] + [known_commit(member) for member, _ in wals], default=0)
    return QuorumProof(
        follows=next(member.name for member, wal in wals if wal is head_wal),
        voters=len(cluster.voters),
        needed=enough(len(cluster.voters)),
        read=len(cluster.read(cluster.voters)),
        witnesses=summaries,
        unproven=text_of(newest.doubted),
        unproven_code=newest.doubted.code if newest.doubted else "",
        assumption=_assumption(cluster.wal_checks.suspects),
        suspects=cluster.wal_checks.suspects,
        apart=text_of(newest.apart),
        apart_code=newest.apart.code if newest.apart else "",
        committed=committed,
        may_surface=behind(newest, committed)[0] if committed < newest.last else 0,
        elsewhere=tuple(divergent.text for divergent in (*newest.aside, *newest.strangers) if divergent.writes),
        lost_elsewhere=sum(divergent.writes for divergent in (*newest.aside, *newest.strangers)),
    )


def start_loss(found: QuorumProof | None) -> Loss:
    """Return the loss if the members are started as is, on their own disks."""
    loss = Loss(at_most=0, exact=True, why=(), unproven="")
    if found is None:
        return loss
    loss = replace(loss, unproven=found.unproven, unproven_code=found.unproven_code)
    if found.apart:
        return loss.unbounded(Reason(found.apart_code, found.apart))
    if found.lost_elsewhere:
        return replace(loss, at_most=found.lost_elsewhere, exact=False, why=found.elsewhere)
    return loss


def _assumption(suspects: Sequence[str]) -> str:
    return f"{ASSUMPTION}, except on {' and '.join(suspects)}" if suspects else ASSUMPTION
