"""Restart a host's Kubernetes services once quorum is verified.

This applies to services that were running or enabled before the run.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import controlplane, kubelet, parked_manifests
from requorum.deployments.staticpod.values import ControlPod
from requorum.deployments.systemd.manual_commands import RELOAD, fence_drop_in, systemctl
from requorum.hosts.connection import Connection
from requorum.hosts.system import systemd
from requorum.procedures.model import Plan, PlanHost, host_of
from requorum.run.steps.common import pin_images, stop_services
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import restore_pod
from requorum.run.support.step_type import StepType
from requorum.shellwords import THEN, Line, comment, line


@dataclass(frozen=True, slots=True, kw_only=True)
class StartedServices:
    """The result of restarting a host's services.

    - ``started``: the units and pods that were started.
    - ``not_ready``: a message for each API server that was started but is not ready.
    - ``held``: a message for each service that stays stopped because another run also fences it.
    """

    started: tuple[str, ...] = ()
    not_ready: tuple[str, ...] = ()
    held: tuple[str, ...] = ()


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    """Return the commands that start the previously running or enabled units, and then the static pods."""
    fences, units = [fence_drop_in(service.unit, plan.run) for service in host.services], _units_to_start(plan, host)
    start_line = (
        line(*systemctl("start", *units))
        if units
        else comment("no units need to be started, because none were running before")
    )
    lines = [line("rm", "-f", *fences, THEN, *RELOAD), start_line] if fences else []
    return (*lines, *(restore_pod(pod, plan.run) for pod in host.pods))


def do(context: Context, host: PlanHost) -> StartedServices:
    """Lift this run's fences, start the systemd units, and restore the static pod manifests.

    The API server is restored first, and the other pods follow once it is ready. A service that is also fenced by
    another run stays stopped until that fence is lifted too.
    """
    connection = context.connections[host.name]
    own_fences = [context.plan.run, *stop_services.inherited_fences(context.plan)]
    connection.call(
        systemd.unfence,
        [service.unit for service in host.services],
        own_fences,
        reload=not _reloads_at_unlock(context, host),
    )
    units = _units_to_start(context.plan, host)
    connection.call(systemd.start, units, wait=True)
    servers = _api_server_pods(host)
    _restore_pods(context, host, servers, own_fences)
    # With kubeadm, an API server uses its local etcd, so it cannot become ready until that member has rejoined.
    rejoins = any(member.rejoins and member.host == host.name for member in context.plan.members)
    not_ready = () if rejoins else wait_for_api_servers(connection, host)
    _restore_pods(context, host, [pod for pod in host.pods if pod not in servers], own_fences)
    fenced = _remaining_fences(connection, host)
    started = [name for name in (*units, *(pod.program for pod in host.pods)) if name not in fenced]
    return StartedServices(
        started=tuple(started),
        not_ready=not_ready,
        held=tuple(
            f"{name} on {host.name} stays stopped because it is still fenced by run {' and '.join(runs)}"
            for name, runs in fenced.items()
            if not set(runs) <= set(context.following_runs)
        ),
    )


def _reloads_at_unlock(context: Context, host: PlanHost) -> bool:
    """Return whether a later unlock step on this host will reload systemd."""
    return any(step.kind == "unlock" and host_of(context.plan, step) == host.name for step in context.steps())


def _units_to_start(plan: Plan, host: PlanHost) -> list[str]:
    """Return the systemd units to start, in order.

    During a recovery, this is the reverse of the order in which they were stopped. During ``requorum startup``, the API
    server comes first.
    """
    return [service.unit for service in host.services[:: 1 if plan.switches else -1] if service.wanted]


def wait_for_api_servers(connection: Connection, host: PlanHost) -> tuple[str, ...]:
    """Wait for a host's API server pods, and return a message for each one that does not become ready."""
    unfenced = [pod for pod in _api_server_pods(host) if not parked_manifests.fences(connection, Path(pod.manifest))]
    if not unfenced or not kubelet.is_running(connection):
        return ()
    reasons = [controlplane.wait_ready(connection, pod) for pod in unfenced]
    return tuple(reason for reason in reasons if reason)


def _api_server_pods(host: PlanHost) -> list[ControlPod]:
    return [pod for pod in host.pods if pod.program == controlplane.COMPONENTS[0]]


def _restore_pods(context: Context, host: PlanHost, pods: Sequence[ControlPod], runs: Sequence[str]) -> None:
    pin_images.renew(context, host)
    for run in runs:
        controlplane.lift_fence(context.connections[host.name], pods, run)


def _remaining_fences(connection: Connection, host: PlanHost) -> dict[str, Sequence[str]]:
    """Return the units and pods that are still fenced, each with the runs that fence it."""
    states = (
        connection.call(systemd.show_units, [service.unit for service in host.services if service.wanted])
        if host.services
        else ()
    )
    fenced: dict[str, Sequence[str]] = {unit.name: unit.fences for unit in states if unit.fences}
    pods = {pod.program: parked_manifests.fences(connection, Path(pod.manifest)) for pod in host.pods}
    return fenced | {name: runs for name, runs in pods.items() if runs}


def undo(context: Context, host: PlanHost) -> None:
    """Stop the services again, so that they cannot write to etcd while the rollback moves data."""
    stop_services.stop(context, host)


STEP = StepType(
    kind="start services",
    description="restarts the Kubernetes services that were stopped on a host: first the systemd units, then "
    "the static pods",
    runbook_lines=runbook_lines,
    do=do,
    result=StartedServices,
    undo=undo,
    undo_title="stop the services that write to etcd",
    undone_after="stop services",
)
