"""Cache the results of full db reads in this process, so that an unchanged db is not read again."""

from __future__ import annotations

from requorum.etcdfiles.mvcc import verify
from requorum.etcdfiles.mvcc.fingerprint import Fingerprint, fingerprint_of
from requorum.etcdfiles.mvcc.records import KeyFilter
from requorum.etcdfiles.mvcc.verify import NO_KEYS, DbScan

MAX_RESULTS = 2
"""The maximum number of cached scans per db. One is used to replay the member's own WAL, the other a merged WAL."""
_RESULTS: dict[str, tuple[Fingerprint, list[tuple[KeyFilter, DbScan]]]] = {}
_EXPECTED: dict[str, KeyFilter] = {}
"""The extra etcd keys that a later WAL replay needs, by db path. The next full read of the db collects their state."""


def expect(path: str, wanted: KeyFilter) -> None:
    """Register the etcd keys that a later WAL replay will need. The next full read of the db collects their state."""
    _EXPECTED[path] = wanted


def read(path: str, wanted: KeyFilter = NO_KEYS) -> DbScan:
    """Read and verify a whole db, or return the cached result. Results for a damaged db are not cached."""
    content = fingerprint_of(path)
    cached_content, results = _RESULTS.pop(path, (None, []))
    if content is None or content != cached_content:
        results = []
    verified = next((verified for collected, verified in results if collected.covers(wanted)), None)
    if verified is None:
        wanted = wanted.union(_EXPECTED.pop(path, NO_KEYS))
        verified = verify.verify_db(path, wanted)
        if verified.sound:
            results = [*results, (wanted, verified)][-MAX_RESULTS:]
    if content is not None and content == fingerprint_of(path):
        _RESULTS[path] = content, results
    return verified


def known_sound(path: str) -> bool:
    """Return whether this process has read the db in full without finding damage, and the db has not changed since."""
    content, results = _RESULTS.get(path, (None, []))
    return bool(results) and content == fingerprint_of(path)
