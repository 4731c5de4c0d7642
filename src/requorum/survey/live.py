"""A running member is asked on its own host, with the certificates that lie there."""

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from requorum.deployments.config import MemberConfig
from requorum.errors import RequorumError
from requorum.etcd import client, metrics, output
from requorum.etcd.binaries import Binaries
from requorum.hosts import net, programs
from requorum.hosts.connection import Connection
from requorum.hosts.everywhere import at_once
from requorum.survey.evidence import LiveEvidence, MemberEvidence, Peer, Unknown

MOST_PORTS = 4
"""So many are tried where a member does not answer at its own: each may take seconds."""
HASH_SECONDS = 15.0
"""A member reads all its records for its hash; one that takes longer is not compared."""


def answers(connection: Connection, url: str) -> bool:
    """Whether something listens at a URL, as seen from a host."""
    return connection.call(net.answers, url)


def where(connection: Connection, config: MemberConfig, binaries: Binaries, ports: Sequence[int]) -> str:
    """The endpoint at which a running member answers. Where its settings were changed since it started, that is another of the
    ``ports`` that it listens on, and somebody else may answer at the one that they name now."""
    if (not ports or port_of(config.endpoint) in ports) and answers(connection, config.endpoint):
        return config.endpoint
    tried = (replace(config, endpoint=url) for url in _other_urls(config, ports))
    found = (one.endpoint for one in tried if isinstance(ask(connection, one, binaries), LiveEvidence))
    return next(found, config.endpoint)


def port_of(url: str) -> int:
    """The port of a client URL; 0 where it is no URL."""
    try:
        return urlsplit(url).port or 2379
    except ValueError:
        return 0


def _other_urls(config: MemberConfig, ports: Sequence[int]) -> list[str]:
    """The endpoint, at the ports that are not its own and no peer's."""
    try:
        parts = urlsplit(config.endpoint)
        known = {parts.port, *(urlsplit(url).port for url in config.peer_urls)}
        name = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    except ValueError:
        return []
    return [f"{parts.scheme}://{name}:{port}" for port in ports if port not in known][:MOST_PORTS]


def ask(connection: Connection, config: MemberConfig, binaries: Binaries) -> LiveEvidence | Unknown:
    """A running member's own status."""
    flags = client.client_flags(config.endpoint, config.ca, config.cert, config.key)
    try:
        answer = connection.call(client.ctl_json, binaries, flags, ["endpoint", "status"], seconds=net.ANSWER_SECONDS)
        status = answer[0]["Status"]
        header = status["header"]
        listed = _listed(connection, binaries, flags)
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
            members=listed,
            applied_index=int(status.get("raftAppliedIndex", 0)),
        )
    except programs.ProgramError as err:
        if output.NO_USER in err.detail and (told := _measured(connection, config)):
            return told
        return Unknown(code="no-answer", unknown=f"it runs, but does not answer: {_plain(err.detail) or err}")
    except (KeyError, IndexError, TypeError, ValueError) as err:
        return Unknown(code="no-answer", unknown=f"it runs, but its answer cannot be read: {err!r}")


def _measured(connection: Connection, config: MemberConfig) -> LiveEvidence | None:
    """What a member that answers nobody without a password measures of itself; None where it does not tell."""
    told = metrics.read(connection.call(net.metrics, config.endpoint, config.ca, config.cert, config.key))
    if told is None:
        return None
    return LiveEvidence(
        member_id=told.member_id,
        cluster_id=0,
        leader=int(told.has_leader),
        revision=told.revision,
        raft_index=told.committed,
        raft_term=0,
        version=told.version,
        errors=(),
        learner=told.learner,
        applied_index=told.applied,
    )


def _listed(connection: Connection, binaries: Binaries, flags: Sequence[str]) -> tuple[Peer, ...]:
    """The members that a running one knows of; none where it may not be asked (a learner)."""
    try:
        answer = connection.call(client.ctl_json, binaries, flags, ["member", "list"], seconds=net.ANSWER_SECONDS)
        return peers_of(answer)
    except programs.ProgramError:
        return ()


def peers_of(answer: Any) -> tuple[Peer, ...]:
    """etcdctl's list of members."""
    return tuple(
        Peer(
            id=int(member["ID"]),
            name=str(member.get("name", "")),
            peer_urls=tuple(member.get("peerURLs") or ()),
            client_urls=tuple(member.get("clientURLs") or ()),
            learner=bool(member.get("isLearner", False)),
        )
        for member in answer.get("members", [])
    )


def _plain(text: str) -> str:
    """The error in etcdctl's JSON log line, or its last line."""
    line = programs.last_line(text)
    try:
        return str(json.loads(line).get("error", line))
    except (ValueError, AttributeError):
        return line


def hashed(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]
) -> list[MemberEvidence]:
    """The same members, those that serve with the hash of their records up to the lowest revision among them: two that serve
    with different data call themselves healthy all the same."""
    led = [
        member
        for member in members
        if isinstance(member.live, LiveEvidence) and member.live.leader and not member.live.learner
    ]
    asked = [member for member in led if isinstance(member.config, MemberConfig) and isinstance(member.tools, Binaries)]
    if len(asked) < 2:
        return list(members)
    revision = min(member.live.revision for member in asked if isinstance(member.live, LiveEvidence))
    told = at_once(lambda member: _hash(connection_of(member), member, revision), asked)
    hashes = dict(zip([member.name for member in asked], told, strict=True))
    return [
        replace(member, live=replace(member.live, hash=hashes[member.name]))
        if member.name in hashes and isinstance(member.live, LiveEvidence)
        else member
        for member in members
    ]


def _hash(connection: Connection, member: MemberEvidence, revision: int) -> str:
    config, binaries = member.config, member.tools
    assert isinstance(config, MemberConfig)
    assert isinstance(binaries, Binaries)
    flags = client.client_flags(config.endpoint, config.ca, config.cert, config.key)
    try:
        words = ["endpoint", "hashkv", "--rev", str(revision)]
        answer = connection.call(client.ctl_json, binaries, flags, words, seconds=HASH_SECONDS)[0]["HashKV"]
        return f"{int(answer['hash']):x} revision {revision}, compacted at {int(answer.get('compact_revision', 0))}"
    except (RequorumError, programs.ProgramError, KeyError, IndexError, TypeError, ValueError):
        return ""
