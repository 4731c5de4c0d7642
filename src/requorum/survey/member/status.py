"""Query a running member on its own host, using that host's TLS files."""

import contextlib
import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError
from requorum.deployments.config import MemberConfig
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, net
from requorum.survey.evidence.model import DbEvidence, LiveEvidence, LogEvidence, MemberEvidence, Peer, Unknown
from requorum.survey.member import health
from requorum.survey.member.endpoint import Denied, Endpoint

MAX_PORTS = 4
"""The maximum number of other listening ports to probe if a member does not respond on its configured port."""
HASH_SECONDS = 15.0
"""The timeout for ``endpoint hashkv``. A member that exceeds it is left out of the hash comparison."""


def is_listening(connection: Connection, url: str) -> bool:
    """Return whether the host can connect to ``url``."""
    return batching.expect(False, connection, net.probe_port, url)


def find_endpoint(connection: Connection, config: MemberConfig, binaries: Binaries, ports: Sequence[int]) -> str:
    """Return the endpoint at which a running member responds, or the configured endpoint if none is found.

    The member's other listening ``ports`` are tried if needed, because its configuration may have changed since it
    started. A different server may even be using the configured port.
    """
    if (not ports or port_of(config.endpoint) in ports) and is_listening(connection, config.endpoint):
        return config.endpoint
    candidates = (replace(config, endpoint=url) for url in _other_urls(config, ports))
    responding = (
        candidate.endpoint
        for candidate in candidates
        if isinstance(query(connection, candidate, binaries), LiveEvidence)
    )
    return next(responding, config.endpoint)


def port_of(url: str) -> int:
    """Return the port of a client URL (2379 by default), or 0 if the URL is invalid."""
    try:
        return urlsplit(url).port or 2379
    except ValueError:
        return 0


def _other_urls(config: MemberConfig, ports: Sequence[int]) -> list[str]:
    """Return a candidate client URL for each of ``ports`` other than the configured client and peer ports."""
    try:
        parts = urlsplit(config.endpoint)
        configured = {parts.port, *(urlsplit(url).port for url in config.peer_urls)}
        name = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    except ValueError:
        return []
    return [f"{parts.scheme}://{name}:{port}" for port in ports if port not in configured][:MAX_PORTS]


def query(connection: Connection, config: MemberConfig, binaries: Binaries) -> LiveEvidence | Unknown:
    """Return a running member's status. If the request fails authentication, derive the status from ``/metrics``."""
    member = Endpoint(host=connection, binaries=binaries, config=config)
    with contextlib.suppress(Denied):
        return _request_status(member, log_in=False)
    measured = health.read_metrics(connection, config)
    if not isinstance(measured, Unknown) and (measured.learner or not measured.has_leader):
        return from_metrics(measured)  # a learner or a member without a leader cannot serve a login
    try:
        response = _request_status(member, log_in=True)
    except Denied as err:
        if isinstance(measured, Unknown):
            return Unknown(code="auth-denied", unknown=f"{err.message}; {measured.unknown}")
        return replace(from_metrics(measured), denied=err.message)
    return response if isinstance(response, LiveEvidence) or isinstance(measured, Unknown) else from_metrics(measured)


def _request_status(member: Endpoint, *, log_in: bool) -> LiveEvidence | Unknown:
    """Return the results of ``endpoint status`` and ``member list``. Raises Denied if etcd denies the status request."""
    try:
        status = member.json(["endpoint", "status"], net.RESPONSE_SECONDS, log_in=log_in)[0]["Status"]
        header = status["header"]
        return LiveEvidence(
            member_id=int(header["member_id"]),
            cluster_id=int(header["cluster_id"]),
            leader=int(status.get("leader", 0)),
            revision=int(header.get("revision", 0)),
            raft_index=int(status.get("raftIndex", 0)),
            raft_term=int(status.get("raftTerm", header.get("raft_term", 0))),
            version=str(status.get("version", "")),
            errors=tuple(str(error) for error in status.get("errors") or ()),
            learner=bool(status.get("isLearner", False)),
            members=() if status.get("isLearner") else _member_list(member, log_in=bool(status.get("leader"))),
            applied_index=int(status.get("raftAppliedIndex", 0)),
        )
    except commands.ProgramError as err:
        return Unknown(
            code="no-answer", unknown=f"etcd is running but does not respond: {_error_message(err.detail) or err}"
        )
    except (KeyError, IndexError, TypeError, ValueError) as err:
        return Unknown(code="no-answer", unknown=f"etcd is running, but its response cannot be parsed: {err!r}")


def from_metrics(measured: health.MemberMetrics) -> LiveEvidence:
    """Return the part of a member's status that its metrics show."""
    return LiveEvidence(
        member_id=measured.member_id,
        cluster_id=0,
        leader=int(measured.has_leader),
        revision=measured.revision,
        raft_index=measured.committed,
        raft_term=0,
        version=measured.version,
        errors=(),
        learner=measured.learner,
        applied_index=measured.applied,
    )


def from_disk(
    member: Endpoint, denial: Unknown, db: DbEvidence | Unknown, wal: LogEvidence | Unknown
) -> LiveEvidence | Unknown:
    """Derive a running member's status from its files, for use if the status request and ``/metrics`` both fail.

    If the files are unreadable or a linearizable read fails, return ``denial``, the original authentication error. The
    revision may be slightly stale, because etcd commits to the db in batches (every 100 ms by default).
    """
    if not isinstance(db, DbEvidence) or not isinstance(wal, LogEvidence) or health.read_fault(member):
        return denial
    return LiveEvidence(
        member_id=wal.member_id,
        cluster_id=wal.cluster_id,
        leader=1,
        revision=db.revision,
        raft_index=max(wal.commit, db.applied_index),
        raft_term=0,
        version=member.binaries.version,
        errors=(),
        applied_index=db.applied_index,
        denied=denial.unknown,
    )


def _member_list(member: Endpoint, *, log_in: bool) -> tuple[Peer, ...]:
    """Return the member list of a running member, or an empty tuple if the request fails."""
    try:
        return peers_of(member.json(["member", "list"], net.RESPONSE_SECONDS, log_in=log_in))
    except (commands.ProgramError, Denied):
        return ()


def peers_of(response: Any) -> tuple[Peer, ...]:
    """Parse the JSON output of ``etcdctl member list``."""
    return tuple(
        Peer(
            id=int(member["ID"]),
            name=str(member.get("name", "")),
            peer_urls=tuple(member.get("peerURLs") or ()),
            client_urls=tuple(member.get("clientURLs") or ()),
            learner=bool(member.get("isLearner", False)),
        )
        for member in response.get("members", [])
    )


def _error_message(text: str) -> str:
    """Return the last line of etcdctl's output, or only its ``error`` field if the line is JSON."""
    line = commands.last_line(text)
    try:
        return str(json.loads(line).get("error", line))
    except (ValueError, AttributeError):
        return line


def with_hashes(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]
) -> list[MemberEvidence]:
    """Return the members, adding a KV hash to each voter that has a leader.

    All hashes are taken at the lowest revision among those voters. Comparing the hashes reveals members whose data has
    diverged, which a health check does not detect.
    """
    serving = [
        member for member in members if member.known_live and member.known_live.leader and not member.known_live.learner
    ]
    queried = [member for member in serving if member.known_config and member.known_tools and not member.bad_page]
    if len(queried) < 2:
        return list(members)
    revision = min(member.known_live.revision for member in queried if member.known_live)
    results = parallel_map(lambda member: _with_hash(connection_of(member), member, revision), queried)
    return [replace(member, live=results[queried.index(member)]) if member in queried else member for member in members]


def _with_hash(connection: Connection, member: MemberEvidence, revision: int) -> LiveEvidence:
    assert member.known_config
    assert member.known_tools
    assert member.known_live
    endpoint = Endpoint(host=connection, binaries=member.known_tools, config=member.known_config)
    try:
        response = endpoint.json(["endpoint", "hashkv", "--rev", str(revision)], HASH_SECONDS)[0]["HashKV"]
        digest = (
            f"{int(response['hash']):x} revision {revision}, compacted at {int(response.get('compact_revision', 0))}"
        )
    except Denied as err:
        return replace(member.known_live, denied=err.message)
    except (RequorumError, commands.ProgramError, KeyError, IndexError, TypeError, ValueError):
        return member.known_live
    return replace(member.known_live, hash=digest)
