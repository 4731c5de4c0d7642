"""Measure a db's space usage by Kubernetes resource. On a live db, pages that change during the read are skipped."""

from collections import defaultdict
from dataclasses import dataclass
from typing import DefaultDict, Dict, Tuple

from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.bolt.tree import Tree
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import decode_key_value
from requorum.etcd.protowire import WireError

MAX_KINDS = 10
_KUBECTL_NAMES = {"minions": "nodes", "controllers": "replicationcontrollers"}


@dataclass(frozen=True)
class Usage:
    """The number of keys of one Kubernetes resource type, and the space that they use in a db.

    ``live`` is the size of the current records in bytes. ``history`` is the size of older versions, which compaction
    frees.
    """

    kind: str
    keys: int
    live: int
    history: int


def kind_of(key: bytes) -> str:
    """Return a key's Kubernetes resource name, such as ``pods``, or the first path segment of a non-Kubernetes key."""
    parts = key[:200].decode(errors="replace").split("/")
    if parts[:2] == ["", "registry"] and len(parts) > 3:
        return f"{parts[3]}.{parts[2]}" if "." in parts[2] else _KUBECTL_NAMES.get(parts[2], parts[2])
    depth = 1 if parts[0] else 2
    return "/".join(parts[:depth]) + "/" if len(parts) > depth else "(other keys)"


def usage_of(path: str) -> Tuple[Usage, ...]:
    """Return the Kubernetes resource types that use the most space in a db, largest first.

    Raises EtcdFileError or OSError if the db cannot be read.
    """
    total: DefaultDict[str, int] = defaultdict(int)
    live: DefaultDict[str, Dict[int, int]] = defaultdict(dict)
    with Bolt(path) as bolt:
        try:
            bucket = bolt.bucket(b"key")
        except BadPage as err:
            raise EtcdFileError(path, err.why) from err
        for leaves in Tree(bolt).leaves(bucket) if bucket else ():
            for _, start, end in leaves.items:
                try:
                    record = decode_key_value(leaves.data[start:end])
                except WireError:
                    continue
                kind = kind_of(record.key)
                total[kind] += end - start
                if record.mod_revision:
                    live[kind][hash(record.key)] = end - start
                else:  # a tombstone
                    live[kind].pop(hash(record.key), None)
    sizes = {kind: sum(live[kind].values()) for kind in sorted(total, key=total.__getitem__, reverse=True)[:MAX_KINDS]}
    return tuple(Usage(kind, len(live[kind]), size, total[kind] - size) for kind, size in sizes.items())
