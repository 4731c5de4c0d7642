"""Add to a survey what a start of etcd needs from each host.

Invariant: a host connects only to the configured peer URLs of the other surveyed members.
"""

import ipaddress
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.deployments import kinds, kubelet
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.shell.connection import SHELL_FALLBACKS, Shell
from requorum.hosts.system import files
from requorum.survey.evidence.member_state import state_of
from requorum.survey.evidence.model import Certificate, HostEvidence, MemberConfig, MemberEvidence
from requorum.survey.evidence.start import FileSystem, Outcome, PeerProbe, StartFacts, TakenPort
from requorum.survey.member import node, preparations
from requorum.survey.readers import data_dir, start_facts
from requorum.survey.readers.start_facts import Needs, Peer

_KUBELET_DIRECTORIES = ("/var/lib/kubelet", "/var/log/pods", "/run")
_SHELL_OUTCOMES: dict[str, Outcome] = {
    "Connection refused": "refused",
    "Network is unreachable": "no-route",
    "No route to host": "unreachable",
}


def measure(
    members: Sequence[MemberEvidence], hosts: Sequence[HostEvidence], connections: Connections
) -> tuple[list[StartFacts], list[HostEvidence]]:
    """Return each member's start facts, and the hosts with their Kubernetes certificates and links.

    A cluster in which every member serves has shown that its connections and certificates work, so they are skipped.
    """
    serving = all(state_of(member).state == "serving" for member in members)

    def examine(host: HostEvidence) -> HostEvidence:
        connection = connections[host.name]
        certified = Task(lambda: host if serving else _with_certificates(host, connection))
        return replace(node.with_node(host, members, connection), certificates=certified.result().certificates)

    examined = Task(lambda: parallel_map(examine, hosts))
    untrusted = Task(lambda: {} if serving else _find_untrusted(members, connections))
    peers = () if serving else tuple(peer for member in members for peer in _peer_urls(member))
    measured = parallel_map(lambda member: _facts(member, peers, connections[member.host]), members)
    completed = [
        replace(
            facts,
            listening=_listening_ports(member, measured, connections[member.host]),
            untrusted_by=untrusted.result().get(member.name, ()),
        )
        for member, facts in zip(members, measured, strict=True)
    ]
    return completed, examined.result()


def with_facts(member: MemberEvidence, facts: StartFacts) -> MemberEvidence:
    """Return a member with its start facts. A bad key joins the certificates' faults, so that a backup can replace it."""
    fault = "this private key is empty, or does not belong to its certificate"
    keys = (Certificate(path=path, fault=fault) for path in facts.bad_keys)
    return replace(member, start=facts, certificates=(*member.certificates, *keys))


def _listening_ports(member: MemberEvidence, measured: Sequence[StartFacts], connection: Connection) -> tuple[int, ...]:
    """Return the ports that a member held during a failed probe. It is examined again, because it may have exited."""
    before = member.known_process
    failed = any(it.member == member.name and it.outcome != "connected" for facts in measured for it in facts.peers)
    if not (failed and before and before.running):
        return ()
    try:
        after = connection.call(data_dir.read_process, [member.data_dir, member.wal_dir])
    except (RequorumError, OSError):
        return ()
    return tuple(port for port in before.ports if port in after.ports) if after.pids == before.pids else ()


def _find_untrusted(members: Sequence[MemberEvidence], connections: Connections) -> dict[str, tuple[str, ...]]:
    """Map each member to those whose peer CAs did not sign its peer certificate."""
    with_tls = [
        (member.name, connections[member.host], config.peer)
        for member in members
        if (config := member.known_config) and config.peer and all(url.startswith("https:") for url in config.peer_urls)
    ]
    if len(with_tls) < 2:
        return {}
    from requorum.survey.member import tls  # slow to import

    read = parallel_map(lambda it: (it[0], tls.read_all(it[1], it[2].ca), tls.read_all(it[1], it[2].cert)), with_tls)
    return {
        name: tuple(other for other, authorities, _ in read if not tls.may_trust(authorities, chain))
        for name, _, chain in read
    }


def _with_certificates(host: HostEvidence, connection: Connection) -> HostEvidence:
    if not (host.pods or any(service.unit == "kubelet.service" for service in host.services)):
        return host
    from requorum.survey.member.tls import kubernetes_certificates  # slow to import

    try:
        return replace(host, certificates=kubernetes_certificates(connection))
    except (RequorumError, OSError):
        return host


def _facts(member: MemberEvidence, peers: Sequence[Peer], connection: Connection) -> StartFacts:
    config, deployment = member.known_config, member.known_deployment
    if config is None or deployment is None:
        return StartFacts()
    running = member.known_process is None or member.known_process.running
    of_kubelet = _KUBELET_DIRECTORIES if deployment.traits.needs_kubelet else ()
    pairs = [
        (config.server_certificate, config.server_key),
        *([(config.peer.cert, config.peer.key)] if config.peer else []),
    ]
    needs = Needs(
        listeners=tuple(dict.fromkeys((address, 0 if running else port) for address, port in _listeners(config))),
        directories=(member.data_dir, member.wal_dir, *of_kubelet),
        key_pairs=tuple(pair for pair in pairs if all(pair) and config.loads(pair[1])),
        authorities=tuple(
            path
            for path in dict.fromkeys((config.ca, config.peer.ca if config.peer else ""))
            if path in config.certificates and config.loads(path)
        ),
        user=deployment.user,
        units=deployment.traits.listening_units,
        peers=tuple(peer for peer in peers if peer.member != member.name and config.listen_urls),
    )
    try:
        facts = connection.call(start_facts.measure, replace(needs, mounts=kinds.direct_mounts(connection, deployment)))
        if state_of(member).state == "serving":
            return facts
        can_bootstrap = facts.kubeadm and _kubelet_can_bootstrap(connection)
        return replace(
            facts, preparations=preparations.read(connection, deployment.units), kubelet_can_bootstrap=can_bootstrap
        )
    except (RequorumError, OSError) as err:
        return StartFacts(unmeasured=str(err))


def _kubelet_can_bootstrap(host: Connection) -> bool:
    settings = kubelet.read(host)
    path = settings.bootstrap_flag
    return not (settings.certain and path) or host.call(files.check_exists, Path(path))


def _listeners(config: MemberConfig) -> Iterator[tuple[str, int]]:
    for host, port in filter(None, map(_host_and_port, config.listen_urls)):
        try:
            yield str(ipaddress.ip_address("127.0.0.1" if host == "localhost" else host)), port
        except ValueError:
            continue  # etcd rejects a name here, which is a fault of the settings


def _peer_urls(member: MemberEvidence) -> Iterator[Peer]:
    """Yield where a member's peers reach it. A container's own network may exist only while it runs, so it is skipped."""
    config = member.known_config
    for url in config.peer_urls if config and config.listen_urls else ():
        if target := _host_and_port(url):
            yield Peer(member=member.name, url=url, host=target[0], port=target[1])


def _host_and_port(url: str) -> tuple[str, int] | None:
    try:
        parts = urlsplit(url)
        return (
            (parts.hostname, parts.port)
            if parts.scheme in ("http", "https") and parts.hostname and parts.port
            else None
        )
    except ValueError:
        return None


def _measure_in_shell(host: Shell, needs: Needs) -> StartFacts:
    """Measure a host that has no Python. Only its addresses, ports, file systems and connections are examined."""
    arguments = [
        *(("bind", *listener) for listener in needs.listeners),
        *(("disk", directory, "-") for directory in needs.directories),
        *(("peer", peer.host, peer.port) for peer in needs.peers),
    ]
    script = shell_scripts.load("survey/member/scripts/measure_start.sh")
    output = host.check_output(script, start_facts.CONNECT_SECONDS, *(word for triple in arguments for word in triple))

    disks = re.findall(r"^disk (\d+) (\d+) (\d+) (\d+) (.+)$", output, re.MULTILINE)
    return StartFacts(
        hostname="".join(re.findall(r"^hostname (.*)$", output, re.MULTILINE)),
        missing_addresses=tuple(dict.fromkeys(re.findall(r"^missing (.+)$", output, re.MULTILINE))),
        host_addresses=tuple(re.findall(r"^address (.+)$", output, re.MULTILINE)),
        taken_ports=tuple({taken.port: taken for taken in _taken_in_shell(output)}.values()),
        file_systems=tuple(
            FileSystem(
                path=path,
                mount_point=mount,
                free=int(blocks) * int(size),
                free_inodes=int(free) if int(total) else None,
            )
            for path, (blocks, size, total, free, mount) in zip(needs.directories, disks, strict=False)
            if len(disks) == len(needs.directories)
        ),
        peers=tuple(probe for peer in needs.peers if (probe := _probe_in_shell(output, peer))),
        kubeadm="\nkubeadm yes" in output,
    )


def _taken_in_shell(output: str) -> Iterator[TakenPort]:
    pattern = r'^listener (\S+) (\d+) \[?(\S+?)\]?:\d+ users:\(\("(.*?)",pid=(\d+)'
    for address, port, bound, program, pid in re.findall(pattern, output, re.MULTILINE):
        # An etcd may be the member itself, in the first moment of a restart.
        if program != "etcd" and (bound == address or {bound, address} & {"*", "0.0.0.0", "::"}):  # noqa: S104 - not bound
            yield TakenPort(address=address, port=int(port), pid=int(pid), program=program)


def _probe_in_shell(output: str, peer: Peer) -> PeerProbe | None:
    found = re.search(rf"^peer {re.escape(peer.host)} {peer.port} (\d+) ?(.*)$", output, re.MULTILINE)
    by_status: dict[str, Outcome] = {"0": "connected", "124": "timeout"}
    outcome = found and (by_status.get(found[1]) or _SHELL_OUTCOMES.get(found[2].rpartition(": ")[2]))
    return PeerProbe(member=peer.member, url=peer.url, outcome=outcome) if outcome else None


SHELL_FALLBACKS[start_facts.measure] = _measure_in_shell
