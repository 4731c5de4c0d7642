"""Cache the results of full db reads in this process, so that an unchanged db is not read again."""

from __future__ import annotations

import os
from typing import NamedTuple

from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import verify
from requorum.etcd.mvcc.dbfile import Fingerprint, fingerprint_of
from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.mvcc.verify import NO_KEYS, DbScan


class _Version(NamedTuple):
    content: Fingerprint
    txid: int
    mtime_ns: int


MAX_RESULTS = 2
"""The maximum number of cached scans per db. One is used to replay the member's own WAL, the other a merged WAL."""
_RESULTS: dict[str, tuple[_Version, list[tuple[KeyFilter, DbScan]]]] = {}
_EXPECTED: dict[str, KeyFilter] = {}
"""The extra etcd keys that a later WAL replay needs, by db path. The next full read of the db collects their state."""


def expect(path: str, wanted: KeyFilter) -> None:
    """Register the etcd keys that a later WAL replay will need. The next full read of the db collects their state."""
    _EXPECTED[path] = wanted


def read(path: str, wanted: KeyFilter = NO_KEYS) -> DbScan:
    """Read and verify a whole db, or return the cached result. Results for a damaged db are not cached."""
    version = _version_of(path)
    cached, results = _RESULTS.pop(path, (None, []))
    if not _is_unchanged(cached, version):
        results = []
    verified = next((verified for collected, verified in results if collected.covers(wanted)), None)
    if verified is None:
        wanted = wanted.union(_EXPECTED.pop(path, NO_KEYS))
        verified = verify.verify_db(path, wanted)
        if verified.sound:
            results = [*results, (wanted, verified)][-MAX_RESULTS:]
    if version and _is_unchanged(version, _version_of(path)):
        _RESULTS[path] = version, results
    return verified


def known_sound(path: str) -> bool:
    """Return whether this process has read the db in full without finding damage, and the db has not changed since."""
    cached, results = _RESULTS.get(path, (None, []))
    return bool(results) and _is_unchanged(cached, _version_of(path))


def _version_of(path: str) -> _Version | None:
    content = fingerprint_of(path)
    try:
        with Bolt(path) as bolt:
            return _Version(content, bolt.meta.txid, os.fstat(bolt.fd).st_mtime_ns) if content else None
    except (EtcdFileError, BadPage, OSError):
        return None


def _is_unchanged(old: _Version | None, new: _Version | None) -> bool:
    """Return whether a scan still applies. Only a commit explains a new mtime; other writes may have changed any page."""
    return bool(old and new and old.content == new.content and (old == new or old.txid < new.txid))
