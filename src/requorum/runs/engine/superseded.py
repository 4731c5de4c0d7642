"""Detect whether the cluster was recovered or changed again after a run, which makes rolling that run back unsafe."""

from collections.abc import Sequence
from dataclasses import dataclass

from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import repeated
from requorum.deployments import kinds as deployments
from requorum.plans.model import PlanMember
from requorum.runs.engine import registry, rollback
from requorum.runs.history import data_extent, writes
from requorum.runs.history.data_extent import DataExtent
from requorum.runs.history.run_order import LaterRun
from requorum.runs.state import journal as journals
from requorum.runs.steps.common import verify
from requorum.runs.support.context import Context


@dataclass(frozen=True, slots=True, kw_only=True)
class Superseded:
    """A description of how a run was superseded.

    - ``why``: text that follows the run ID in a message, such as "was superseded by run X".
    - ``first``: the later run to roll back first, if that is possible.
    - ``hosts``: for an unfinished run, the hosts on which it was superseded.
    - ``remaining_hosts``: for an unfinished run, the hosts that can still be rolled back.
    """

    why: str
    first: str = ""
    hosts: tuple[str, ...] = ()
    remaining_hosts: tuple[str, ...] = ()


def by_run(context: Context, later: Sequence[LaterRun]) -> Superseded | None:
    """Check whether one of the ``later`` runs superseded this run. Return the details, or None."""
    if not later:
        return None
    why = f"was superseded by run {later[0].run}"
    first = later[0].run if all(run.reversible for run in later) else ""
    all_hosts = [member.host for member in context.plan.members]
    return _superseded_on(context, {host for run in later for host in run.hosts or all_hosts}, why, first)


def by_data(context: Context, current: Sequence[DataExtent]) -> Superseded | None:
    """Check whether the cluster ID or a member ID shows that the run was superseded. Return the details, or None.

    This detects changes that are not recorded in any journal. For example, a cleanup by requorum 0.2.0 may have deleted
    the journal of a newer run.
    """
    journal, current_id = context.journal, data_extent.dominant_cluster_id(current)
    if current_id not in (0, context.plan.cluster_id, writes.cluster_id_after(journal)):
        name = data_extent.current_name(context.plan, current)
        hosts = {extent.member.host for extent in current if extent.cluster_id == current_id}
        return _superseded_on(
            context, hosts, f"was superseded: the members now belong to cluster {name}, which this run did not create"
        )
    proof = verify.STEP.result_in(journal)
    if proof is None or journal.state != journals.FINISHED:
        return None
    verified_ids = {row.member: int(row.id, 16) for row in proof.rows}
    for extent in current:
        if extent.cluster_id == int(proof.cluster_id, 16) and verified_ids.get(extent.member.config.name) not in (
            None,
            extent.member_id,
        ):
            return Superseded(why=f"was superseded: {extent.member.name} has since been replaced")
    return None


def refusal(run: str, superseded: Superseded) -> Refused:
    """Return the error for an attempt to roll back a superseded run."""
    if superseded.remaining_hosts:
        flags = repeated("--without", superseded.hosts)
        hint = Hint(
            "run ", suggest("rollback", run, *flags), f" to roll back only {', '.join(superseded.remaining_hosts)}"
        )
    elif superseded.first and not superseded.hosts:
        hint = Hint("to undo the newer run as well, first run ", suggest("rollback", superseded.first))
    else:
        hint = Hint(
            "this run can no longer be rolled back; use ",
            suggest("cleanup", run),
            " to delete the data that it set aside",
        )
    return Refused(
        f"run {run} {superseded.why}; rolling it back would take the cluster's newer data out of service",
        code="run-superseded",
        changed="nothing was changed",
        hint=hint,
    )


def _superseded_on(context: Context, hosts: set[str], why: str, first: str = "") -> Superseded | None:
    """Check whether a later change on ``hosts`` supersedes the run. Return the details, or None.

    An unfinished run is superseded on a host only if the run has moved data, the host has not been rolled back yet, and
    the run's fence on that host is gone.
    """
    journal = context.journal
    if journal.state == journals.FINISHED:
        return Superseded(why=why, first=first)
    if journal.state == journals.ROLLED_BACK or not registry.data_moved(journal):
        return None
    pending = [member for member in rollback.pending_members(journal) if member.host not in journal.absent]
    superseded_hosts = tuple(
        member.host for member in pending if member.host in hosts and not _is_fenced(context, member)
    )
    remaining_hosts = tuple(member.host for member in pending if member.host not in superseded_hosts)
    return Superseded(why=why, hosts=superseded_hosts, remaining_hosts=remaining_hosts) if superseded_hosts else None


def _is_fenced(context: Context, member: PlanMember) -> bool:
    try:
        return (
            deployments.driver_for(member.deployment).fenced_by(context.host(member), member.deployment)
            == context.plan.run
        )
    except data_extent.READ_ERRORS:
        return False
