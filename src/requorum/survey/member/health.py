"""Probe a member's health and role over HTTP, which is cheap, and fall back to etcdctl.

The ``/metrics`` page can be read without a password, even if authentication is enabled.

HTTP fails if the host has no Python, if ``listen-client-http-urls`` is set, or if Python rejects a certificate that Go
accepts.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments.config import MemberConfig
from requorum.etcd import output
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands, net
from requorum.survey.evidence.model import Unknown
from requorum.survey.member.endpoint import Denied, Endpoint

_METRIC = re.compile(r'^etcd_(?P<name>\w+)(?:\{\w+="(?P<label>[^"\n]*)"\})? (?P<value>[\d.e+]+)$', re.MULTILINE)
_ACTIVE_PEER = re.compile(r"^etcd_network_active_peers\{.*\} [1-9]", re.MULTILINE)
FindBinaries = Callable[[], Binaries | Unknown]
"""A callback that locates the etcd binaries on demand, since searching a container for them is slow."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """The result of a health check.

    - ``serving``: the member was observed serving requests with quorum.
    - ``reason``: the result of each probe, if the check failed.
    """

    serving: bool
    reason: str = ""


def check(host: Connection, config: MemberConfig, find: FindBinaries, *, usually: bool = False) -> Health:
    """Return a member's health, ignoring alarms. Needs no credentials. A pipeline expects it to be as ``usually``."""
    tls = config.tls
    try:
        if batching.expect(usually, host, net.probe_health, config.endpoint, tls.ca, tls.cert, tls.key):
            return Health(serving=True)
        return Health(serving=False, reason=f"nothing is listening at {config.endpoint}, or the member has no leader")
    except OSError as err:
        failure = err.strerror
    if not host.call(net.probe_port, config.endpoint):
        return Health(serving=False, reason=f"nothing is listening at {config.endpoint}")
    binaries = find()
    fault = (
        binaries.unknown
        if isinstance(binaries, Unknown)
        else read_fault(Endpoint(host=host, binaries=binaries, config=config))
    )
    return Health(serving=not fault, reason=fault and f"{failure}; etcdctl: {fault}")


def read_fault(member: Endpoint) -> str:
    """Try a linearizable read on a member. Return the reason if it fails, or an empty string if it succeeds.

    Unlike ``etcdctl endpoint health``, this ignores active alarms.
    """
    try:
        member.json(["get", "health"], net.RESPONSE_SECONDS, log_in=False)
    except Denied:  # etcd checks permissions only after a quorum confirms the read (Range in etcdserver/v3_server.go)
        return ""
    except commands.ProgramError as err:
        if output.NOT_FOR_LEARNER in err.detail:  # some versions retry, and end with a timeout
            return f"reads are {output.NOT_FOR_LEARNER}s"
        return commands.last_line(err.detail) or str(err)
    return ""


def read_metrics(host: Connection, config: MemberConfig) -> MemberMetrics | Unknown:
    """Return a member's metrics, or why they cannot be read."""
    try:
        page = host.call(net.fetch_metrics, config.endpoint, config.tls.ca, config.tls.cert, config.tls.key)
    except OSError as err:
        return Unknown(code="no-answer", unknown=str(err.strerror))
    return parse_metrics(page) or Unknown(
        code="no-answer", unknown=f"{config.endpoint}/metrics did not return the expected etcd metrics"
    )


def is_leader(host: Connection, config: MemberConfig, find: Callable[[], Binaries]) -> bool | Unknown:
    """Return whether a running member is the leader. If its metrics and status are both unavailable, return the reason."""
    measured = read_metrics(host, config)
    if not isinstance(measured, Unknown):
        return measured.is_leader
    try:
        member = Endpoint(host=host, binaries=find(), config=config)
        status = member.json(["endpoint", "status"], net.RESPONSE_SECONDS)[0]["Status"]
        return int(status.get("leader", 0)) == int(status["header"]["member_id"])
    except Unreachable:
        raise
    except (RequorumError, commands.ProgramError, LookupError, TypeError, ValueError) as err:
        return Unknown(code="no-answer", unknown=f"{measured.unknown}; {err}")


@dataclass(frozen=True)
class MemberMetrics:
    """A member's state according to its metrics. ``committed`` and ``applied`` are raft indexes."""

    member_id: int
    version: str
    has_leader: bool
    is_leader: bool
    has_peers: bool
    learner: bool
    revision: int
    committed: int
    applied: int


def parse_metrics(page: str) -> MemberMetrics | None:
    """Parse the text of ``/metrics``. Return None if a required metric is missing or invalid."""
    matches = {match["name"]: match for match in _METRIC.finditer(page)}
    try:
        values = {name: int(float(match["value"])) for name, match in matches.items()}
        return MemberMetrics(
            member_id=int(matches["server_id"]["label"], 16),
            version=matches["server_version"]["label"],
            has_leader=bool(values["server_has_leader"]),
            is_leader=bool(values["server_is_leader"]),
            has_peers=bool(_ACTIVE_PEER.search(page)),
            learner=bool(values.get("server_is_learner", 0)),
            revision=values["debugging_mvcc_current_revision"],
            committed=values["server_proposals_committed_total"],
            applied=values["server_proposals_applied_total"],
        )
    except (KeyError, ValueError, TypeError, OverflowError):
        return None
