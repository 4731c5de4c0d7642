"""Decide whether two pieces of evidence are of the same cluster, and can be on one timeline.

No single value settles this. A rebuild changes the cluster ID and the member IDs, a move changes the peer URLs, and a
cluster that is wiped and bootstrapped again keeps all three. The UID of the kube-system namespace survives a rebuild and
a move, and changes with a wipe, so it decides whenever both sides are known.
"""

import re
from dataclasses import dataclass
from typing import NamedTuple


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterIdentity:
    """What is known of a cluster, in any of its incarnations. An empty set means that the values are unknown.

    ``kubernetes_uid`` is empty for a cluster without Kubernetes, and None if it is unknown.
    """

    cluster_ids: frozenset[int] = frozenset()
    member_ids: frozenset[int] = frozenset()
    peer_urls: frozenset[str] = frozenset()
    kubernetes_uid: str | None = None

    def same_cluster(self, other: "ClusterIdentity") -> bool | None:
        """Return whether both are of one cluster, or None if they have nothing to compare."""
        uids = (self.kubernetes_uid, other.kubernetes_uid)
        if None not in uids and any(uids):
            return self.kubernetes_uid == other.kubernetes_uid
        if self.cluster_ids and other.cluster_ids:
            shared_ids = self.cluster_ids & other.cluster_ids
        else:  # a db file has no cluster ID
            shared_ids = self.member_ids & other.member_ids
        if shared_ids or self.peer_urls & other.peer_urls:
            return True
        return False if self.peer_urls and other.peer_urls else None

    def differs_from(self, other: "ClusterIdentity") -> bool:
        """Return whether the two are known to be different clusters."""
        return self.same_cluster(other) is False


class Progress(NamedTuple):
    """The counters of a db or a backup. A term of 0 is unknown."""

    revision: int
    applied: int
    term: int

    def may_precede(self, later: "Progress") -> bool:
        """Return whether both can be on one timeline, in this order. No counter decreases without a restore."""
        return self.revision <= later.revision and self.applied <= later.applied and not 0 < later.term < self.term


def parse_id(text: str) -> int:
    """Convert a hexadecimal cluster or member ID to a number, or to 0 if it is invalid."""
    return int(text, 16) if re.fullmatch("[0-9a-fA-F]{1,16}", text) else 0
