"""Find out whether a member is serving.

Invariant: the result has one of the ``DOWN_CODES`` only with evidence that the member serves no client.
"""

import os
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.deployments import surroundings
from requorum.deployments.config import MemberConfig
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import net, processes
from requorum.survey.evidence.model import LiveEvidence, MemberEvidence, ProcessEvidence, Unknown, known
from requorum.survey.member import health, status
from requorum.survey.readers import data_dir

NOT_RUNNING = Unknown(code="not-running", unknown="etcd is not running")
NOT_READY = Unknown(code="not-ready", unknown="etcd is running, but is still waiting for a quorum")
REACTION_SECONDS = 1.0
STARTING_SECONDS = 5.0
"""The time in which a member usually finds a leader, with etcd's default election timeout."""


def examine(
    connection: Connection, config: MemberConfig, binaries: Binaries | Unknown, process: ProcessEvidence
) -> tuple[MemberConfig, LiveEvidence | Unknown]:
    """Return the configuration with the endpoint that the member responds at, and its status or why there is none."""
    if not process.running and not status.is_listening(connection, config.endpoint):
        return config, NOT_RUNNING
    if isinstance(binaries, Unknown):
        failure = Unknown(code="no-answer", unknown=f"etcd cannot be queried: {binaries.unknown}")
        return config, _without_status(connection, config, process, failure)
    found = replace(config, endpoint=status.find_endpoint(connection, config, binaries, process.ports))
    live = status.query(connection, found, binaries)
    if isinstance(live, LiveEvidence):
        return found, live if found == config else replace(live, next_at=config.endpoint)
    return found, live if live.code == "auth-denied" else _without_status(connection, found, process, live)


def is_starting(connection: Connection, member: MemberEvidence) -> bool:
    """Return whether a member that was not serving has started or found a leader since it was read, or just started."""
    config, before = member.known_config, member.known_process
    if config is None or before is None or (member.known_live and member.known_live.leader):
        return False
    try:
        measured = known(health.read_metrics(connection, config)) if member.known_live else None
        if measured and status.from_metrics(measured).leader:  # it was asked during an election
            return True
        now = read_process(connection, config)
        if not (now.running and _may_be_etcd(now)):
            return False
        return not before.running or connection.call(processes.read_process_age, now.pids[0]) < STARTING_SECONDS
    except (RequorumError, OSError):
        return False


def without_config(process: ProcessEvidence) -> Unknown:
    """Return what the processes alone show about a data dir that has no known endpoint."""
    if _may_be_etcd(process):
        return Unknown(code="skipped", unknown="etcd is not queried when only a data dir is surveyed")
    return NOT_RUNNING


def read_process(connection: Connection, config: MemberConfig) -> ProcessEvidence:
    """Return the processes that use a member's files, or else the etcd on its port."""
    return connection.call(data_dir.read_process, [config.data_dir, config.wal_dir], status.port_of(config.endpoint))


def _without_status(
    connection: Connection, config: MemberConfig, before: ProcessEvidence, failure: Unknown
) -> LiveEvidence | Unknown:
    """Look for other evidence after etcdctl has failed. Return ``failure``, with more detail, if there is none."""
    if _waits_for_quorum(connection, config, before):
        return NOT_READY
    measured = health.read_metrics(connection, config)
    if not isinstance(measured, Unknown):
        return status.from_metrics(measured)
    # An etcd in a crash loop is sometimes caught running. It has exited by now, and may have been replaced.
    surroundings.of(connection).refresh_processes()
    after = read_process(connection, config)
    if not _may_be_etcd(after) or (before.running and set(before.pids).isdisjoint(after.pids)):
        return NOT_RUNNING
    # etcdctl reports a failed TLS handshake as a timeout. The HTTP request names the cause.
    return replace(failure, unknown=f"{failure.unknown}; {measured.unknown}") if connection.has_python else failure


def _waits_for_quorum(connection: Connection, config: MemberConfig, process: ProcessEvidence) -> bool:
    """Return whether etcd responds to peers, but has not begun to accept clients.

    etcd opens both ports when it starts, and leaves clients waiting until a quorum has confirmed its start
    (``serveCtx.serve`` in embed/serve.go). A frozen or overloaded etcd is silent on both ports, and may have a leader.
    """
    if not process.running or (process.ports and status.port_of(config.endpoint) not in process.ports):
        return False  # the silent port is not etcd's

    def peer_port_reacts() -> bool:
        urls = dict.fromkeys((*config.peer_urls, *config.listen_peer_urls))
        return any(connection.call(net.probe_reaction, url, REACTION_SECONDS) for url in urls)

    return peer_port_reacts() and connection.call(net.probe_reaction, config.endpoint, 2 * REACTION_SECONDS) is False


def _may_be_etcd(process: ProcessEvidence) -> bool:
    """Return whether a process may be a server, rather than a tool that holds the files. Pid 0 is a hidden process."""
    programs = [os.path.basename(command.split(" ")[0]) for command in process.commands]
    return bool(process.ports) or 0 in process.pids or any("etcd" in program for program in programs)
