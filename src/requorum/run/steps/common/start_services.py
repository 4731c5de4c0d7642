"""Bring back what was stopped on a host, once quorum is proven; only what ran or was enabled before."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import controlplane, kubelet, parked_manifests
from requorum.deployments.staticpod.values import ControlPod
from requorum.deployments.systemd.manual_commands import RELOAD, drop_in, systemctl
from requorum.hosts.connection import Connection
from requorum.hosts.system import systemd
from requorum.procedures.model import Plan, PlanHost, host_of
from requorum.run.steps.common import pin_images, stop_services
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import restore_pod
from requorum.run.support.step_type import StepType
from requorum.shellwords import THEN, Line, comment, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Returned:
    """What was ``started``, and the API servers that came back but do not serve, with why. ``held`` is what stays stopped
    because another run fences it, too, and by which."""

    started: tuple[str, ...] = ()
    not_ready: tuple[str, ...] = ()
    held: tuple[str, ...] = ()


def by_hand(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    """Units come back in reverse, only those that ran or were enabled; then the pods."""
    fences, wanted = [drop_in(service.unit, plan.run) for service in host.services], _wanted(plan, host)
    begin = line(*systemctl("start", *wanted)) if wanted else comment("nothing ran here before")
    lines = [line("rm", "-f", *fences, THEN, *RELOAD), begin] if fences else []
    return (*lines, *(restore_pod(pod, plan.run) for pod in host.pods))


def do(context: Context, host: PlanHost) -> Returned:
    """Take this run's fences away, and start units in reverse order; then kubelet is given its pods again: the API server, and
    the rest once that is ready. What another run fences, too, comes back with the last of them."""
    connection = context.connections[host.name]
    own = [context.plan.run, *stop_services.taken_over(context.plan)]
    connection.call(
        systemd.unfence, [service.unit for service in host.services], own, reload=not _tidied(context, host)
    )
    wanted = _wanted(context.plan, host)
    connection.call(systemd.start, wanted, wait=True)
    servers = _servers(host)
    _give_back(context, host, servers, own)
    # An API server asks the etcd beside it, in kubeadm's layout: where that is to join anew, it waits for that.
    joins = any(member.rejoins and member.host == host.name for member in context.plan.members)
    not_ready = () if joins else why_not_ready(connection, host)
    _give_back(context, host, [pod for pod in host.pods if pod not in servers], own)
    held = _held(connection, host)
    started = [name for name in (*wanted, *(pod.program for pod in host.pods)) if name not in held]
    return Returned(
        started=tuple(started),
        not_ready=not_ready,
        held=tuple(
            f"{name} on {host.name} stays stopped until run {' and '.join(by)} ends, too"
            for name, by in held.items()
            if not set(by) <= set(context.behind)
        ),
    )


def _tidied(context: Context, host: PlanHost) -> bool:
    """Whether systemd's reload can be left to the step that unlocks a member on this host."""
    return any(step.kind == "unlock" and host_of(context.plan, step) == host.name for step in context.steps())


def _wanted(plan: Plan, host: PlanHost) -> list[str]:
    """The units to start: in the runbook's order after a recovery, the API server first in a startup."""
    return [service.unit for service in host.services[:: 1 if plan.switches else -1] if service.wanted]


def why_not_ready(connection: Connection, host: PlanHost) -> tuple[str, ...]:
    """Wait until the API servers of a host serve; returns why some do not."""
    back = [pod for pod in _servers(host) if not parked_manifests.fences(connection, Path(pod.manifest))]
    if not back or not kubelet.runs(connection):
        return ()
    reasons = [controlplane.wait_ready(connection, pod) for pod in back]
    return tuple(reason for reason in reasons if reason)


def _servers(host: PlanHost) -> list[ControlPod]:
    return [pod for pod in host.pods if pod.program == controlplane.PROGRAMS[0]]


def _give_back(context: Context, host: PlanHost, pods: Sequence[ControlPod], runs: Sequence[str]) -> None:
    pin_images.renew(context, host)
    for run in runs:
        controlplane.give_back(context.connections[host.name], pods, run)


def _held(connection: Connection, host: PlanHost) -> dict[str, Sequence[str]]:
    """What other runs still fence, by its name, and which."""
    states = (
        connection.call(systemd.show, [service.unit for service in host.services if service.wanted])
        if host.services
        else ()
    )
    held: dict[str, Sequence[str]] = {unit.name: unit.fences for unit in states if unit.fences}
    pods = {pod.program: parked_manifests.fences(connection, Path(pod.manifest)) for pod in host.pods}
    return held | {name: runs for name, runs in pods.items() if runs}


def undo(context: Context, host: PlanHost) -> None:
    """Before a rollback touches data: nothing may write meanwhile."""
    stop_services.stop(context, host)


STEP = StepType(
    kind="start services",
    does="brings back what was stopped on a host: units in reverse, then the control plane's pods",
    by_hand=by_hand,
    do=do,
    result=Returned,
    undo=undo,
    undoing="stop what writes to etcd",
    undone_after="stop services",
)
