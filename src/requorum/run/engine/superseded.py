"""Find out whether something later has replaced a run's work. Rolling the run back would then take newer data out of service."""

from collections.abc import Sequence
from dataclasses import dataclass

from requorum.deployments import kinds as deployments
from requorum.errors import Refused
from requorum.procedures.model import PlanMember
from requorum.run.engine import registry, rollback
from requorum.run.history import data_extent, writes
from requorum.run.history.data_extent import Holding
from requorum.run.history.run_order import LaterRun
from requorum.run.state import journal as journals
from requorum.run.steps.common import verify
from requorum.run.support.context import Context
from requorum.shellwords import quote


@dataclass(frozen=True, slots=True, kw_only=True)
class Superseded:
    """``why`` a run is superseded, as a predicate. ``first`` is the run that can be rolled back before it, if any.

    Of an unfinished run, ``hosts`` are superseded, and ``rest`` can still be rolled back.
    """

    why: str
    first: str = ""
    hosts: tuple[str, ...] = ()
    rest: tuple[str, ...] = ()


def by_run(context: Context, later: Sequence[LaterRun]) -> Superseded | None:
    """Return how one of the ``later`` runs superseded this one, or None."""
    if not later:
        return None
    why = f"was superseded by run {later[0].run}"
    first = later[0].run if all(run.reversible for run in later) else ""
    everywhere = [member.host for member in context.plan.members]
    return _on(context, {host for run in later for host in run.hosts or everywhere}, why, first)


def by_data(context: Context, current: Sequence[Holding]) -> Superseded | None:
    """Return how the members' ids show a later change that left no record, such as a run that 0.2.0 cleaned up; or None."""
    journal, now = context.journal, data_extent.leading_id(current)
    if now not in (0, context.plan.cluster_id, writes.cluster_id_after(journal)):
        name = data_extent.current_name(context.plan, current)
        hosts = {held.member.host for held in current if held.cluster_id == now}
        return _on(context, hosts, f"was superseded: its members now belong to cluster {name}, which it did not start")
    proof = verify.STEP.of(journal)
    if proof is None or journal.state != journals.FINISHED:
        return None
    proven = {row.member: int(row.id, 16) for row in proof.rows}
    for held in current:
        if held.cluster_id == int(proof.cluster_id, 16) and proven.get(held.member.config.name) not in (
            None,
            held.member_id,
        ):
            return Superseded(why=f"was superseded: {held.member.name} has been replaced since")
    return None


def refusal(run: str, found: Superseded) -> Refused:
    """Return the error for a rollback of a superseded run."""
    if found.rest:
        flags = "".join(f" --without {quote(host)}" for host in found.hosts)
        hint = f"to roll back only {', '.join(found.rest)}: requorum rollback {run}{flags}"
    elif found.first and not found.hosts:
        hint = f"if you mean to undo that run too, start with it: requorum rollback {quote(found.first)}"
    else:
        hint = f"this run can no longer be rolled back; requorum cleanup {run} deletes the data that it set aside"
    return Refused(
        f"run {run} {found.why}; rolling it back would take the cluster's newer data out of service",
        code="run-superseded",
        changed="nothing was changed",
        hint=hint,
    )


def _on(context: Context, hosts: set[str], why: str, first: str = "") -> Superseded | None:
    """An unfinished run is superseded only where its rollback would still move data, and its fence no longer stops etcd."""
    journal = context.journal
    if journal.state == journals.FINISHED:
        return Superseded(why=why, first=first)
    if journal.state == journals.ROLLED_BACK or not registry.data_moved(journal):
        return None
    pending = [member for member in rollback.open_members(journal) if member.host not in journal.absent]
    taken = tuple(member.host for member in pending if member.host in hosts and not _is_fenced(context, member))
    rest = tuple(member.host for member in pending if member.host not in taken)
    return Superseded(why=why, hosts=taken, rest=rest) if taken else None


def _is_fenced(context: Context, member: PlanMember) -> bool:
    try:
        return deployments.of(member.deployment).fenced_by(context.host(member), member.deployment) == context.plan.run
    except data_extent.UNREADABLE:
        return False
