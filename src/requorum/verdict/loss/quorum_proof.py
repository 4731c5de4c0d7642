"""Why the highest log holds every acknowledged write, or why that is not proven: the proof as a value."""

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

ASSUMPTION = "assumed: each disk kept what it had fsynced"


def basis(newest: LossBaseline, cluster: ClusterView) -> QuorumProof | None:
    """What the logs prove; None where there is no log."""
    logs = [(member, member.wal) for member in cluster.counted if member.wal]
    if newest.log is None:
        return None
    highest, excluded = newest.log, cluster.wal_checks.excluded
    witnesses = tuple(
        WalSummary(
            member=member.name,
            votes=member_id(member) in cluster.voters,
            term=log.last_term,
            index=log.last_index,
            to_end=read_to_end(member),
            unreadable=log.unreadable,
            agrees_to=last_shared(log.runs, highest.runs),
            excluded=text_of(excluded.get(member.name)),
            excluded_code=excluded[member.name].code if member.name in excluded else "",
        )
        for member, log in logs
    )
    committed = max([log.commit for _, log in logs] + [known_commit(member) for member, _ in logs], default=0)
    return QuorumProof(
        follows=next(member.name for member, log in logs if log is highest),
        voters=len(cluster.voters),
        needed=enough(len(cluster.voters)),
        read=len(cluster.read(cluster.voters)),
        witnesses=witnesses,
        unproven=text_of(newest.doubted),
        unproven_code=newest.doubted.code if newest.doubted else "",
        assumption=_assumption(cluster.wal_checks.suspects),
        suspects=cluster.wal_checks.suspects,
        apart=text_of(newest.apart),
        apart_code=newest.apart.code if newest.apart else "",
        committed=committed,
        may_surface=behind(newest, committed)[0] if committed < newest.last else 0,
        elsewhere=tuple(aside.text for aside in (*newest.aside, *newest.strangers) if aside.writes),
        lost_elsewhere=sum(aside.writes for aside in (*newest.aside, *newest.strangers)),
    )


def start_loss(found: QuorumProof | None) -> Loss:
    """What is lost where the members start on their own disks."""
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
    return f"assumed: each disk but {' and '.join(suspects)}'s kept what it had fsynced" if suspects else ASSUMPTION
