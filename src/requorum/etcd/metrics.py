"""Parse a member's ``/metrics`` page, which can be read without a password even if authentication is enabled."""

from __future__ import annotations

import re
from dataclasses import dataclass

_METRIC = re.compile(r'^etcd_(?P<name>\w+)(?:\{\w+="(?P<label>[^"\n]*)"\})? (?P<value>[\d.e+]+)$', re.MULTILINE)
_ACTIVE_PEER = re.compile(r"^etcd_network_active_peers\{.*\} [1-9]", re.MULTILINE)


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


def parse(page: str) -> MemberMetrics | None:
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
