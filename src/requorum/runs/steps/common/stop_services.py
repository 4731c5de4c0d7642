"""Stop and fence the Kubernetes services on a host, so that they cannot write to etcd."""

from dataclasses import dataclass

from requorum.base.shell.shellwords import Line
from requorum.deployments import kinds
from requorum.deployments.controlplane import components
from requorum.deployments.controlplane import manual_commands as service_commands
from requorum.deployments.run_names import is_power_run
from requorum.deployments.staticpod.values import ControlPod
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.plans.model import Plan, PlanHost, PlanMember
from requorum.runs.support.context import Context
from requorum.runs.support.live_guard import refuse_if_live
from requorum.runs.support.manual_commands import fence_pod, stop_pod
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.model import Service


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopped:
    """The pods, units and containers that were stopped, in order."""

    stopped: tuple[str, ...] = ()


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    return (
        *(fence_pod(pod, plan.run) for pod in host.pods),
        *service_commands.fence(host.services, plan.run),
        *map(stop_pod, host.pods),
    )


def do(context: Context, host: PlanHost) -> Stopped:
    """Stop the host's services in order, and fence them so that a reboot cannot restart them.

    kubelet is stopped first, so that it cannot restart its containers. The control plane pods get only a short grace
    period: at this point they have either exited already, or cannot finish their work because etcd has no leader.
    """
    refuse_if_live(
        context,
        context.members,
        "etcd is still running and was not changed, but the services that write to it may have been stopped",
    )
    connection = context.connections[host.name]

    def prepare_and_stop() -> Stopped:
        for member in _members_to_fence(context, host):
            kinds.driver_for(member.deployment).prepare_fence(connection, member.deployment)
        return fence(connection, host, context.plan.run, components.GRACE_WITHOUT_ETCD)

    return batching.pipelined(connection, prepare_and_stop)


def _members_to_fence(context: Context, host: PlanHost) -> list[PlanMember]:
    """Return the members on a host that will be fenced after its services are stopped."""
    plan, fenced = context.plan, {step.member for step in context.steps() if step.kind == "fence"}
    fences_all = plan.kind == "shutdown" and plan.power.hold
    return [member for member in plan.members if member.host == host.name and (fences_all or member.name in fenced)]


def stop(context: Context, host: PlanHost) -> Stopped:
    """Fence and stop the host's services without checking whether the cluster is live."""
    return fence(context.connections[host.name], host, context.plan.run)


def fence(connection: Connection, host: PlanHost, run: str, grace: float = components.GRACE_SECONDS) -> Stopped:
    """Fence and stop a host's services on behalf of ``run``. Kill pod processes that outlast ``grace`` seconds."""
    components.fence(connection, host.components, run, grace)
    return Stopped(stopped=tuple(map(components.name_of, host.components)))


def undo(context: Context, host: PlanHost) -> None:
    """Restore the host's services to the state they were in before this run.

    If this run lifted a fence that an earlier run had set, set that fence again.
    """
    connection, inherited = context.connections[host.name], inherited_fences(context.plan)
    for member in _members_to_fence(context, host):
        kinds.driver_for(member.deployment).clear_temporary_settings(connection, member.deployment)
    for run in sorted(inherited):
        components.add_fences(connection, [it for it in host.components if run in fences_of(it)], run)
    components.release(connection, host.components, [context.plan.run])


def fences_of(service: Service | ControlPod) -> tuple[str, ...]:
    """Return the runs that had a fence on a unit or pod at the time of the survey.

    Older versions of requorum recorded at most one run, in ``fenced_by``.
    """
    return service.fences or ((service.fenced_by,) if service.fenced_by else ())


def inherited_fences(plan: Plan) -> frozenset[str]:
    """Return the names of the existing fences that a run takes over:

    - fences that ``requorum fence`` placed on this cluster's members
    - fences from a shutdown or startup
    - fences that an earlier run of this cluster left on a host that was down when the run ended

    Any other fence on kubelet or an API server belongs to another cluster on the same hosts, and stays in place.
    """
    member_fences = {member.deployment.fenced_by for member in plan.members}
    service_fences = {run for host in plan.hosts for component in host.components for run in component.fences}
    manual = {run for run in member_fences if run.startswith(MANUAL_FENCE_PREFIX)}
    return frozenset(
        manual | set(filter(is_power_run, member_fences | service_fences)) | (service_fences & set(plan.earlier_runs))
    )


def keep_stopped(context: Context, host: PlanHost) -> None:
    """Stop the host's services again if any has been restarted or unfenced since this run stopped them."""
    connection, run = context.connections[host.name], context.plan.run
    with batching.remembering(connection):
        states = components.read_states(connection, host.services)
        fences = components.read_all_fences(connection, host.components)
    if any(state.running for state in states.values()) or any(run not in runs for runs in fences.values()):
        stop(context, host)


STEP = StepType(
    kind="stop services",
    description="stops a host's services that write to etcd, and fences them so that they stay stopped after a reboot",
    runbook_lines=runbook_lines,
    do=do,
    result=Stopped,
    undo=undo,
    undo_title="restart the stopped services",
)
