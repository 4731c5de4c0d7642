"""Compare a db's records with their originals in WALs, backups and damaged dbs. Runs on the hosts.

A file that cannot be read yields no finding.
"""

from __future__ import annotations

import contextlib
import os
from itertools import chain
from typing import Iterator

from requorum.etcd import messages
from requorum.etcd.bolt.bbolt import BadPage
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import altered, provenance
from requorum.etcd.wal import waldir
from requorum.hosts.timeouts import time_limit

_UNREADABLE = (BadPage, WireError, EtcdFileError, OSError)


@time_limit(600.0)
def compare_with_wals(db: str, wal_dir: str, peer_entries: tuple[bytes, ...]) -> str:
    """Describe a record that differs from its entry in ``wal_dir`` or ``peer_entries``, or return an empty string."""
    with contextlib.suppress(*_UNREADABLE):
        return altered.compare_with_wal(
            dbfile.read_facts(db), lambda: chain(_entries(wal_dir), map(messages.decode_entry, peer_entries))
        )
    return ""


@time_limit(600.0)
def hash_backup(path: str, after: int, key: bytes) -> bytes:
    """Return keyed hashes of a backup's records after revision ``after``."""
    with contextlib.suppress(*_UNREADABLE):
        return altered.hash_backup(dbfile.read_facts(path), after, key)
    return b""


@time_limit(600.0)
def hash_damaged_db(path: str, after: int, key: bytes) -> bytes:
    """Return keyed hashes of the readable records after revision ``after`` in a member's damaged db."""
    with contextlib.suppress(*_UNREADABLE):
        return altered.hash_damaged_db(path, after, key)
    return b""


@time_limit(600.0)
def compare_with_backup(db: str, wal_dir: str, hashes: bytes, key: bytes, others: bytes) -> int:
    """Return the revision of a record that differs from a backup's and is not in the db's WAL or ``others``, or 0."""
    with contextlib.suppress(*_UNREADABLE):
        return altered.compare_with_backup(dbfile.read_facts(db), hashes, key, _entries(wal_dir), others)
    return 0


def _entries(wal_dir: str) -> Iterator[messages.Entry]:
    if wal_dir:
        wal = waldir.read_log(wal_dir, keep_after=1 << 62)
        if sum(os.path.getsize(segment.path) for segment in wal.segments) <= provenance.MAX_WAL_BYTES:
            yield from waldir.entries_of(wal)
