"""Restart a host's Kubernetes services once quorum is verified.

This applies to services that were running or enabled before the run.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from requorum.base.shell.shellwords import Line
from requorum.deployments.controlplane import components, programs, readiness
from requorum.deployments.controlplane import manual_commands as service_commands
from requorum.deployments.staticpod.values import ControlPod
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.plans import purposes
from requorum.plans.model import Plan, PlanHost, host_of
from requorum.runs.steps.common import pin_images, stop_services
from requorum.runs.support.context import Context
from requorum.runs.support.manual_commands import restore_pod
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.model import Service

Fences = dict[components.Component, tuple[str, ...]]
"""The runs that fence each component."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartedServices:
    """The result of restarting a host's services.

    - ``started``: the units, containers and pods that were started.
    - ``not_ready``: a message for each API server that is not ready, and each other component that does not stay running.
    - ``held``: a message for each service that stays stopped because another run also fences it.
    """

    started: tuple[str, ...] = ()
    not_ready: tuple[str, ...] = ()
    held: tuple[str, ...] = ()


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    """Return the commands that start the previously running or enabled services, and then the static pods."""
    host = _without_held(plan, host)
    lines = service_commands.release(_in_start_order(plan, host), plan.run)
    return (*lines, *(restore_pod(pod, plan.run) for pod in host.pods))


def do(context: Context, host: PlanHost) -> StartedServices:
    """Lift this run's fences, start the units and containers, restore the static pods, and wait until all work.

    The API server is restored first, and the other pods follow once it is ready. A service that is also fenced by
    another run stays stopped until that fence is lifted too.
    """
    connection, host = context.connections[host.name], _without_held(context.plan, host)
    own_fences = [context.plan.run, *stop_services.inherited_fences(context.plan)]
    services = _in_start_order(context.plan, host)

    def start() -> Fences:
        components.unfence(connection, services, own_fences, reload=not _reloads_at_unlock(context, host))
        components.start(connection, services, wait=True)
        return components.read_all_fences(connection, services)

    fences = batching.pipelined(connection, start)
    # With kubeadm, an API server uses its local etcd, so it cannot become ready until that member has rejoined.
    rejoins = any(member.rejoins and member.host == host.name for member in context.plan.members)
    servers = [pod for pod in host.pods if pod.program == programs.API_SERVER]
    _restore_pods(context, host, servers, own_fences)
    not_ready = _wait_for_unfenced(connection, host, fences) if servers and not rejoins else ()
    _restore_pods(context, host, [pod for pod in host.pods if pod not in servers], own_fences)
    if not (rejoins or not_ready):
        not_ready = _wait_for_unfenced(connection, host, fences)
    wanted: list[components.Component] = [*(it for it in services if it.wanted), *host.pods]
    fences |= components.read_all_fences(connection, host.pods)
    fenced = {components.name_of(it): fences[it] for it in wanted if fences[it]}
    started = [name for name in map(components.name_of, wanted) if name not in fenced]
    return StartedServices(
        started=tuple(started),
        not_ready=not_ready,
        held=tuple(
            f"{name} on {host.name} stays stopped because it is still fenced by run {' and '.join(runs)}"
            for name, runs in fenced.items()
            if not set(runs) <= set(context.following_runs)
        ),
    )


def _without_held(plan: Plan, host: PlanHost) -> PlanHost:
    """Leave out the components that a drill keeps fenced."""
    held = purposes.held_programs(plan)
    services = tuple(service for service in host.services if service.program not in held)
    return replace(host, services=services, pods=tuple(pod for pod in host.pods if pod.program not in held))


def _reloads_at_unlock(context: Context, host: PlanHost) -> bool:
    """Return whether a later unlock step on this host will reload systemd."""
    return any(step.kind == "unlock" and host_of(context.plan, step) == host.name for step in context.steps())


def _in_start_order(plan: Plan, host: PlanHost) -> tuple[Service, ...]:
    """Return a host's units and containers in the order in which they are started.

    During a recovery, this is the reverse of the order in which they were stopped. During ``requorum startup``, the API
    server comes first.
    """
    return host.services[:: 1 if plan.switches else -1]


def wait_until_ready(connection: Connection, host: PlanHost) -> tuple[str, ...]:
    """Wait for the unfenced part of a host's control plane. Return a message for each component that does not work."""
    return _wait_for_unfenced(connection, host, components.read_all_fences(connection, host.services))


def _wait_for_unfenced(connection: Connection, host: PlanHost, fences: Fences) -> tuple[str, ...]:
    # A disabled unit that had failed is not started, but nobody chose to stop it, so it is reported.
    covered = {it.program for it in host.components if components.is_wanted(it)}
    expected = [it for it in host.services if it.wanted or (it.active == "failed" and it.program not in covered)]
    watched: list[components.Component] = [it for it in expected if not fences[it]]
    kubelets = components.kubelets_in(host.services)
    if any(it in watched or components.read_state(connection, it).running for it in kubelets):
        watched += [pod for pod, runs in components.read_all_fences(connection, host.pods).items() if not runs]
    if all(it.program == programs.KUBELET for it in watched):
        return ()  # a host with only etcd can have a kubelet that was never configured
    return readiness.wait(connection, sorted(watched, key=lambda it: it.program != programs.API_SERVER))


def _restore_pods(context: Context, host: PlanHost, pods: Sequence[ControlPod], runs: Sequence[str]) -> None:
    pin_images.renew(context, host)
    connection = context.connections[host.name]
    batching.pipelined(connection, partial(components.unfence, connection, pods, runs))


def undo(context: Context, host: PlanHost) -> None:
    """Stop the services again, so that they cannot write to etcd while the rollback moves data."""
    stop_services.stop(context, host)


STEP = StepType(
    kind="start services",
    description="restarts the Kubernetes services that were stopped on a host: first the units and containers, then "
    "the static pods",
    runbook_lines=runbook_lines,
    do=do,
    result=StartedServices,
    undo=undo,
    undo_title="stop the services that write to etcd",
    undone_after="stop services",
)
