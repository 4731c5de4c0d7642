"""Find, inspect, start and stop the Docker and Podman containers that run Kubernetes components, as RKE1's do."""

from collections.abc import Iterator, Sequence

from requorum.deployments.container import engines, fences
from requorum.deployments.container.engines import Container
from requorum.deployments.controlplane import programs, scripts
from requorum.deployments.controlplane.programs import Launch, State
from requorum.deployments.controlplane.values import Service
from requorum.hosts.connection import Connection
from requorum.hosts.system import systemd


def find(host: Connection, units: Sequence[Service]) -> Iterator[Service]:
    """Yield the containers that run a component, except those that one of ``units`` controls completely."""
    for engine in engines.installed(host):
        try:
            listed = engines.list_containers(host, [engine])
        except engines.EngineError:  # many hosts have a stopped engine that Kubernetes does not use
            listed = []
        names = {container.name for container in listed}
        for container in listed:
            if service := _as_service(host, container, names, units):
                yield service
        # A fence must be reported and lifted even if its container is gone, or cannot be listed.
        for name in programs.PROGRAMS:
            if name not in names and (runs := fences.list_runs(host, engine, name)):
                yield Service(unit=name, engine=engine, active="inactive", wanted=True, fenced_by=runs[0], fences=runs)


def _as_service(host: Connection, container: Container, names: set[str], units: Sequence[Service]) -> Service | None:
    program = container.name if container.name in programs.PROGRAMS else ""
    if not program and container.host_network:  # on another network, it may belong to a nested cluster
        program = programs.identify(_launch_of(container).argv)
    if not program:
        return None
    before = fences.read_supervision(host, container)
    has_unit = any(unit.program == program and unit.wanted for unit in units)
    if has_unit and before.policy == "no" and not before.fences:
        return None
    # An upgrade by RKE1 can leave a stopped old-NAME beside NAME, with its restart policy.
    superseded = container.name.startswith("old-") and container.name.removeprefix("old-") in names
    return Service(
        unit=container.name,
        program=program,
        engine=container.engine,
        restart_policy=before.policy,
        active="active" if container.status == "running" else "activating" if container.active else "inactive",
        wanted=before.wanted and not superseded,
        fenced_by=next(iter(before.fences), ""),
        fences=before.fences,
    )


def _launch_of(container: Container) -> Launch:
    argv = scripts.unwrap(container.argv, container.variables)
    networks = (container.details.get("NetworkSettings") or {}).get("Networks") or {}
    return Launch(
        argv=argv,
        directory=container.details["Config"].get("WorkingDir") or "/",
        mounts=container.mounts,
        address=next(filter(None, (network.get("IPAddress") for network in networks.values())), ""),
        problem=scripts.problem_of(argv),
    )


def read_launch(host: Connection, service: Service) -> Launch:
    """Return how a service's container starts its program."""
    container = engines.find(host, service.engine, service.unit)
    return _launch_of(container) if container else Launch(problem=f"container {service.unit} does not exist")


def read_state(host: Connection, service: Service) -> State:
    """Return a container's current state."""
    if (container := engines.find(host, service.engine, service.unit)) is None:
        return State(running=False)  # its unit may be about to create it
    attempt = str(container.details["State"].get("StartedAt", ""))
    final = not container.active and not fences.read_supervision(host, container).units
    return State(running=container.status == "running", attempt=attempt, final=final)


def start(host: Connection, service: Service) -> None:
    """Start a container, unless it is fenced or gone."""
    if container := engines.find(host, service.engine, service.unit):
        fences.start(host, service.engine, service.unit, fences.read_supervision(host, container).units)


def stop(host: Connection, service: Service, grace: float) -> None:
    """Stop a container and any unit that would restart it, without a fence."""
    if container := engines.find(host, service.engine, service.unit):
        for unit in fences.read_supervision(host, container).units:
            host.call(systemd.stop, unit)
        fences.stop(host, service.engine, service.unit, grace)
