"""Check whether hooks can run: the API servers must be ready or, without Kubernetes, etcd must respond."""

import os
from dataclasses import dataclass

from requorum.deployments import controlplane
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import net, processes, systemd
from requorum.procedures.model import PlanHost
from requorum.run.state.journal import Journal

API_SERVER = controlplane.COMPONENTS[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Readiness:
    """Whether the cluster is ready for hooks to run.

    ``obstacle`` says why it is not ready, and is empty if it is. ``ready`` lists the hosts whose API server is ready.
    """

    obstacle: str = ""
    ready: tuple[str, ...] = ()


def probe(journal: Journal, connections: Connections, *, need_all: bool) -> Readiness:
    """Check once whether the cluster is ready for hooks. One ready API server is enough unless ``need_all`` is set.

    Hosts that are unreachable or whose member remains fenced are always ignored, because they stay down until they are
    replaced.
    """
    plan = journal.plan
    reachable = set(connections.names()) - journal.absent.keys()
    servers = [host for host in plan.hosts if _has_server(host)]
    if not servers:
        members = [member for member in plan.started if member.host in reachable]
        listening = parallel_map(
            lambda member: _is_listening(connections[member.host], member.config.endpoint), members
        )
        return Readiness(obstacle="" if any(listening) else "no etcd member is responding")
    probed = [host for host in servers if host.name in reachable]
    reasons = parallel_map(lambda host: _not_ready_reason(connections[host.name], host), probed)
    faults = {host.name: reason for host, reason in zip(probed, reasons, strict=True) if reason}
    ready = tuple(host.name for host in probed if host.name not in faults)
    down = {member.host for member in plan.members if member not in plan.started and not member.rejoins}
    blocking = [name for name in faults if not ready or (need_all and name not in down)]
    if blocking:
        return Readiness(
            obstacle="; ".join(f"the API server on {name} is not ready: {faults[name]}" for name in blocking)
        )
    return Readiness(obstacle="" if ready else "no API server host is reachable", ready=ready)


def _has_server(host: PlanHost) -> bool:
    services, pods = host.running([API_SERVER])
    return bool(pods) or any(service.wanted for service in services)


def _is_listening(connection: Connection, url: str) -> bool:
    try:
        return connection.call(net.probe_port, url)
    except (RequorumError, OSError):
        return False


def _not_ready_reason(connection: Connection, host: PlanHost) -> str:
    services, pods = host.running([API_SERVER])
    try:
        if pods:
            return connection.call(net.diagnose_apiserver, controlplane.ready_url(connection, pods[0]))
        (unit,) = connection.call(systemd.show_units, [services[0].unit])
        if unit.active != "active":
            return f"{unit.name} is {unit.active}"
        url = _ready_url_of_process(connection)
        return connection.call(net.diagnose_apiserver, url) if url else ""
    except (RequorumError, OSError) as err:
        return str(err)


def _ready_url_of_process(connection: Connection) -> str:
    """Return the /readyz URL of an API server process on the host network, or an empty string if there is none."""
    for command in connection.call(processes.list_processes):
        if command.on_host and os.path.basename(command.words[0]) == API_SERVER:
            return controlplane.ready_url_from_argv(command.words)
    return ""
