"""Find, fence, stop and start the Kubernetes components on a host, in whichever form they run.

Invariants:

1. A fence survives a reboot, and belongs to one run. A component starts only once no run fences it.
2. Every operation can be interrupted and repeated.
3. Only a unit or container that was running or enabled before its first fence is started.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from requorum.deployments import kubelet, parked_manifests, probes
from requorum.deployments.container import engines, fences
from requorum.deployments.controlplane import containers, pods, programs, units
from requorum.deployments.controlplane.programs import API_SERVER, Launch, State
from requorum.deployments.controlplane.values import Service
from requorum.deployments.staticpod.values import ControlPod
from requorum.hosts import batching, machine
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import call_with_timeout, in_background, parallel_map
from requorum.hosts.system import processes, systemd

Component = Service | ControlPod
GRACE_SECONDS = processes.STOP_SECONDS / 2
"""The delay between SIGTERM and SIGKILL when stopping a control plane process while etcd may still be serving."""
GRACE_WITHOUT_ETCD = 0.5
"""The delay in seconds between SIGTERM and SIGKILL when stopping a control plane process while etcd has no leader.

A longer wait would only add downtime. The API server cannot finish requests or shut down gracefully without etcd, and
has no local state to lose. The controller manager and the scheduler exit immediately.
"""


def find(host: Connection) -> tuple[Component, ...]:
    """Return a host's components in the order in which they are stopped, including those that are down or fenced."""
    with in_background(lambda: [*pods.find(host, kubelet.read(host))]) as static_pods:
        batching.read_ahead(host, *units.FIRST_READS, *engines.first_reads())
        services = units.find(host)
        # Podman's `docker` shim lists the same containers again, so the first engine wins.
        services += {it.unit: it for it in reversed([*containers.find(host, services)])}.values()
    services.sort(key=lambda service: (programs.PROGRAMS.index(service.program), service.unit))
    return (*static_pods.result(), *services)


def services_in(components: Sequence[Component]) -> tuple[Service, ...]:
    """Return the units and containers among ``components``."""
    return tuple(it for it in components if isinstance(it, Service))


def pods_in(components: Sequence[Component]) -> tuple[ControlPod, ...]:
    """Return the static pods among ``components``."""
    return tuple(it for it in components if isinstance(it, ControlPod))


def unit_names(components: Sequence[Component]) -> list[str]:
    """Return the names of the systemd units among ``components``."""
    return [service.unit for service in services_in(components) if not service.engine]


def name_of(component: Component) -> str:
    """Return the name of a unit or container, or a static pod's program."""
    return component.unit if isinstance(component, Service) else component.program


def short_names(components: Sequence[Component]) -> list[str]:
    """Return the components' names without ``.service``."""
    return [name_of(it).removesuffix(".service") for it in components]


def is_wanted(component: Component) -> bool:
    """Return whether a component should run once it is not fenced."""
    return isinstance(component, ControlPod) or component.wanted


def fence(host: Connection, components: Sequence[Component], run: str, grace: float = GRACE_SECONDS) -> None:
    """Fence and stop components on behalf of ``run``. Kill the pods and containers that outlast ``grace`` seconds."""
    add_fences(host, components, run, grace)
    pods.stop(host, pods_in(components), programs.COMPONENTS, grace)  # last, or kubelet would restart them


def add_fences(host: Connection, components: Sequence[Component], run: str, grace: float = GRACE_SECONDS) -> None:
    """Fence components on behalf of ``run``. This stops units and containers, but not the processes of static pods."""
    for pod in pods_in(components):
        parked_manifests.fence_shared(host, Path(pod.manifest), run)
    batching.later(host, systemd.fence, unit_names(components), run, shared=True)
    for service in services_in(components):
        if service.engine:
            fences.fence(host, service.engine, service.unit, run, grace=grace)


def unfence(host: Connection, components: Sequence[Component], runs: Sequence[str], *, reload: bool = True) -> None:
    """Lift the fences of ``runs``. kubelet then starts the static pods; the others need :func:`start`."""
    if not runs:
        return  # the functions below would lift every fence
    for component in components:
        if isinstance(component, ControlPod):
            for run in runs:
                parked_manifests.release(host, Path(component.manifest), run)
        elif component.engine:
            fences.unfence(host, component.engine, component.unit, runs)
    if names := unit_names(components):
        host.call(systemd.unfence, names, runs, reload=reload)


def start(host: Connection, services: Sequence[Service], *, wait: bool) -> None:
    """Start the wanted units, and then the wanted containers, in order. Those that are fenced stay stopped."""
    wanted = [service for service in services if service.wanted]
    host.call(systemd.start, unit_names(wanted), wait=wait)
    for service in wanted:
        if service.engine:
            containers.start(host, service)


def release(host: Connection, components: Sequence[Component], runs: Sequence[str]) -> None:
    """Lift the fences of ``runs``, and start the components without waiting, because etcd may be down."""
    unfence(host, components, runs)
    start(host, services_in(components)[::-1], wait=False)


def stop(host: Connection, components: Sequence[Component], names: Sequence[str], grace: float) -> list[Component]:
    """Stop those of a host's components that run the programs ``names``, without a fence, and return them."""
    chosen = [it for it in components if it.program in names]
    if pods_in(chosen):
        probes.cancel_timer(host)
        for service in kubelets_in(components):  # or it would restart the pods
            _stop_service(host, service, grace)
        pods.stop(host, pods_in(chosen), names, grace)
    parallel_map(lambda service: _stop_service(host, service, grace), services_in(chosen))
    return chosen


def kubelets_in(components: Sequence[Component]) -> list[Service]:
    """Return the units and containers among ``components`` that run kubelet."""
    return [service for service in services_in(components) if service.program == programs.KUBELET]


def _stop_service(host: Connection, service: Service, grace: float) -> None:
    if service.engine:
        containers.stop(host, service, grace)
        return
    try:
        seconds = grace if service.program == API_SERVER else math.inf
        call_with_timeout(lambda: host.call(systemd.stop, service.unit), seconds)
    except TimeoutError:
        machine.output_or_empty(host, "systemctl", "kill", "--signal=KILL", service.unit)
        host.call(systemd.stop, service.unit)


def read_all_fences(host: Connection, components: Sequence[Component]) -> dict[Component, tuple[str, ...]]:
    """Return the runs that fence each component now."""
    shown = _show_units(host, components)
    of_pods = pods.read_fences(host, pods_in(components))
    found: dict[Component, tuple[str, ...]] = {}
    for component in components:
        if isinstance(component, ControlPod):
            found[component] = of_pods[component]
        elif component.engine:
            found[component] = fences.list_runs(host, component.engine, component.unit)
        else:
            found[component] = shown[component].fences
    return found


def read_fences(host: Connection, component: Component) -> tuple[str, ...]:
    """Return the runs that fence a component now."""
    return read_all_fences(host, [component])[component]


def read_states(host: Connection, components: Sequence[Component]) -> dict[Component, State]:
    """Return whether each component is running now."""
    shown = _show_units(host, components)
    of_pods = pods.read_states(host, pods_in(components))
    found: dict[Component, State] = {}
    for component in components:
        if isinstance(component, ControlPod):
            found[component] = of_pods[component]
        elif component.engine:
            found[component] = containers.read_state(host, component)
        else:
            found[component] = units.state_of(shown[component])
    return found


def read_state(host: Connection, component: Component) -> State:
    """Return whether a component is running now."""
    return read_states(host, [component])[component]


def _show_units(host: Connection, components: Sequence[Component]) -> dict[Service, systemd.Unit]:
    return units.show(host, [service for service in services_in(components) if not service.engine])


def read_launch(host: Connection, component: Component) -> Launch:
    """Return how a component is started. If its settings do not show the arguments, take them from its process."""
    if isinstance(component, ControlPod):
        return pods.read_launch(host, component)
    launch = containers.read_launch(host, component) if component.engine else units.read_launch(host, component)
    hidden = launch.problem or not launch.flags or not programs.identify(launch.argv)
    if hidden and (process := programs.find_process(host, component.program)):
        return replace(launch, argv=process.words, problem="")
    return launch


def read_log(host: Connection, service: Service, lines: int) -> str:
    """Return the last lines that a unit or container printed."""
    if service.engine:
        return engines.read_log(host, service.engine, service.unit, lines)
    (unit,) = host.call(systemd.show_units, [service.unit])
    return host.call(systemd.read_log_or_error, unit.name, lines, invocation=unit.invocation)


def why_unmanaged(host: Connection, found: Sequence[Component], *, expected: bool) -> str:
    """Return why a host may have an API server that is not among ``found``, or an empty string.

    ``expected`` means that the inventory lists the host in the control plane.
    """
    if any(it.program == API_SERVER for it in found):
        return ""
    if process := programs.find_process(host, API_SERVER):
        return f"no static pod, unit or container was found for the API server with pid {process.pid}"
    try:
        if expected:
            engines.list_containers(host)
    except engines.EngineError as err:
        return err.message.removeprefix(f"{host.name}: ")
    return ""


def has_api_server(host: Connection) -> bool:
    """Return whether an API server runs on a machine or, if that is not this one, is meant to."""
    if programs.find_process(host, API_SERVER):
        return True
    return not host.local and any(it.program == API_SERVER and is_wanted(it) for it in find(host))
