"""What a member measures of itself, which it tells without a password where its status needs one. Pure."""

from __future__ import annotations

import re
from dataclasses import dataclass

_METRIC = re.compile(r'^etcd_(?P<name>\w+)(?:\{\w+="(?P<label>[^"\n]*)"\})? (?P<value>[\d.e+]+)$', re.MULTILINE)
_ACTIVE_PEER = re.compile(r"^etcd_network_active_peers\{.*\} [1-9]", re.MULTILINE)


@dataclass(frozen=True)
class Measured:
    """A member's own figures: revision, and the last entries that it knows to be committed, and has applied."""

    member_id: int
    version: str
    has_leader: bool
    is_leader: bool
    has_peers: bool
    learner: bool
    revision: int
    committed: int
    applied: int


def read(page: str) -> Measured | None:
    """The figures in the text of ``/metrics``; None where one of them is not there."""
    told = {match["name"]: match for match in _METRIC.finditer(page)}
    try:
        figures = {name: int(float(match["value"])) for name, match in told.items()}
        return Measured(
            member_id=int(told["server_id"]["label"], 16),
            version=told["server_version"]["label"],
            has_leader=bool(figures["server_has_leader"]),
            is_leader=bool(figures["server_is_leader"]),
            has_peers=bool(_ACTIVE_PEER.search(page)),
            learner=bool(figures.get("server_is_learner", 0)),
            revision=figures["debugging_mvcc_current_revision"],
            committed=figures["server_proposals_committed_total"],
            applied=figures["server_proposals_applied_total"],
        )
    except (KeyError, ValueError, TypeError, OverflowError):
        return None
