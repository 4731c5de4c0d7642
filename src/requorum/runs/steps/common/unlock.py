"""Unlock a member at the end of a run."""

from dataclasses import dataclass

from requorum.base.shell.shellwords import Line, line
from requorum.deployments import kinds
from requorum.deployments.controlplane import components
from requorum.hosts.system import systemd
from requorum.plans.model import Plan, PlanMember
from requorum.runs.state import lock
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.survey.member import shutdown_record


@dataclass(frozen=True, slots=True, kw_only=True)
class Unlocked:
    """The result of unlocking a member. ``kept`` is the directory that contains the set-aside data."""

    kept: str


def runbook_lines(_: Plan, member: PlanMember) -> tuple[Line, ...]:
    return (line("rm", "-f", lock.path_of(member)),)


def do(context: Context, member: PlanMember) -> Unlocked:
    """Release the member's lock. Set-aside data is kept until ``requorum cleanup``."""
    host = context.host(member)
    kinds.driver_for(member.deployment).clear_temporary_settings(host, member.deployment)
    if units := components.unit_names(context.plan.host(member.host).services):
        host.call(systemd.reload_if_stale, units)
    if context.plan.kind != "shutdown":
        shutdown_record.close(host, member.place, member.config, context.plan.run, again=context.plan.switches)
    lock.release(host, member, context.plan.run)
    return Unlocked(kept=str(context.work_dir(member)))


STEP = StepType(
    kind="unlock",
    description="releases a member's lock and keeps the set-aside data",
    runbook_lines=runbook_lines,
    do=do,
    result=Unlocked,
    repeat="always",
    unlocked=True,
    pipelined=True,
)
