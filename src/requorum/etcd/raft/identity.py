"""The ids that etcd derives from peer URLs and a token (server/etcdserver/api/membership: member.go, cluster.go)."""

import hashlib
from typing import Iterable, Sequence


def _sha1_prefix(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data).digest()[:8], "big")  # noqa: S324 - etcd's choice, not a secret


def member_id(peer_urls: Sequence[str], token: str) -> int:
    """Compute a member's id at bootstrap. The same peer URLs and cluster token always give the same id."""
    return _sha1_prefix(("".join(sorted(peer_urls)) + token).encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """Compute a cluster's id from the ids of its initial members."""
    return _sha1_prefix(b"".join(member_id.to_bytes(8, "big") for member_id in sorted(member_ids)))
