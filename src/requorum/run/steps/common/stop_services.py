"""Stop what writes to etcd on a host: only what runs or is enabled comes back."""

from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import controlplane, kinds, parked_manifests
from requorum.deployments.run_names import is_power_run
from requorum.deployments.staticpod.values import ControlPod
from requorum.deployments.systemd.manual_commands import systemctl
from requorum.deployments.values import BY_HAND
from requorum.evidence.model import Service
from requorum.hosts.connection import Connection
from requorum.hosts.system import systemd
from requorum.procedures.model import Plan, PlanHost, PlanMember
from requorum.run.support.context import Context
from requorum.run.support.live_guard import refuse_living
from requorum.run.support.manual_commands import fence_pod, stop_pod
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopped:
    """Programs and units, in the order in which they were stopped."""

    stopped: tuple[str, ...] = ()


def by_hand(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    """Pods and units are stopped in their order."""
    names = [service.unit for service in host.services]
    lines = [fence_pod(pod, plan.run) for pod in host.pods]
    lines += [line(*systemctl("stop", *names), note="and a fence for each, as for etcd")] if names else []
    return (*lines, *map(stop_pod, host.pods))


def do(context: Context, host: PlanHost) -> Stopped:
    """Fence and stop them, in their order: a reboot in the middle brings none of them back. kubelet is stopped before the
    containers of its pods are, so that nothing starts them again.

    The control plane gets little time to exit: plans have this step only where etcd has no leader, or it has already exited."""
    refuse_living(context, context.members, "etcd runs on as it was; what writes to it may be stopped")
    for member in _to_fence(context, host):
        kinds.of(member.deployment).prepare(context.host(member), member.deployment)
    return fence(context.connections[host.name], host, context.plan.run, controlplane.GRACE_WITHOUT_ETCD)


def _to_fence(context: Context, host: PlanHost) -> list[PlanMember]:
    """The members that are fenced on a host after its services."""
    plan, fenced = context.plan, {step.member for step in context.steps() if step.kind == "fence"}
    held = plan.kind == "shutdown" and plan.power.hold
    return [member for member in plan.members if member.host == host.name and (held or member.name in fenced)]


def stop(context: Context, host: PlanHost) -> Stopped:
    """Whatever lives."""
    return fence(context.connections[host.name], host, context.plan.run)


def fence(connection: Connection, host: PlanHost, run: str, grace: float = controlplane.GRACE_SECONDS) -> Stopped:
    """The same, in the name of a run. A pod's process that outlasts ``grace`` seconds is killed."""
    controlplane.fence(connection, host.pods, run)
    connection.call(systemd.fence, [service.unit for service in host.services], run, shared=True)
    controlplane.stop(connection, host.pods, grace=grace)
    return Stopped(stopped=(*(pod.program for pod in host.pods), *(service.unit for service in host.services)))


def undo(context: Context, host: PlanHost) -> None:
    """At the end of a rollback: as it was before, under the operator's own fence where it had that."""
    connection, before = context.connections[host.name], taken_over(context.plan)
    for member in _to_fence(context, host):
        kinds.of(member.deployment).forget(connection, member.deployment)
    for pod in host.pods:
        for run in fences_of(pod):
            if run in before:
                controlplane.fence(connection, [pod], run)
        controlplane.give_back(connection, [pod], context.plan.run)
    for service in host.services:
        for run in fences_of(service):
            if run in before:
                connection.call(systemd.fence, [service.unit], run, shared=True)
    connection.call(systemd.unfence, [service.unit for service in host.services], [context.plan.run])
    connection.call(systemd.start, [service.unit for service in reversed(host.services) if service.wanted], wait=False)


def fences_of(stopped: Service | ControlPod) -> tuple[str, ...]:
    """The runs that fenced it when it was found; a version before knew of one at most."""
    return stopped.fences or ((stopped.fenced_by,) if stopped.fenced_by else ())


def taken_over(plan: Plan) -> frozenset[str]:
    """The fences that a run takes over: those of ``requorum fence`` that this cluster's members had, those of a shutdown or a
    startup, and those that an earlier run of this cluster left on a host that missed its end.

    Whatever else fences kubelet or an API server is of another cluster on the same hosts, and stays."""
    own = {member.deployment.fenced_by for member in plan.members}
    shared = {run for host in plan.hosts for service in host.services for run in service.fences}
    shared |= {run for host in plan.hosts for pod in host.pods for run in pod.fences}
    manual = {run for run in own if run.startswith(BY_HAND)}
    return frozenset(manual | set(filter(is_power_run, own | shared)) | (shared & set(plan.earlier_runs)))


def keep_stopped(context: Context, host: PlanHost) -> None:
    """Stop again what somebody has brought back since this run stopped it."""
    connection, run = context.connections[host.name], context.plan.run
    states = connection.call(systemd.show, [service.unit for service in host.services]) if host.services else ()
    up = any(unit.main_pid or run not in unit.fences for unit in states if unit.there)
    if up or any(run not in parked_manifests.fences(connection, Path(pod.manifest)) for pod in host.pods):
        stop(context, host)


STEP = StepType(
    kind="stop services",
    does="stops what writes to etcd on a host, and fences it: a reboot brings none of it back",
    by_hand=by_hand,
    do=do,
    result=Stopped,
    undo=undo,
    undoing="bring the rest back",
)
