"""Cache the results of full db reads in this process, so that an unchanged db is not read again."""

from __future__ import annotations

from requorum.etcdfiles.mvcc import verify
from requorum.etcdfiles.mvcc.fingerprint import Fingerprint, fingerprint_of
from requorum.etcdfiles.mvcc.records import KeyFilter
from requorum.etcdfiles.mvcc.verify import NO_KEYS, DbScan

MAX_RESULTS = 2
"""The maximum number of cached results per db: one for replaying its own WAL and one for a merged WAL."""
_RESULTS: dict[str, tuple[Fingerprint, list[tuple[KeyFilter, DbScan]]]] = {}
_EXPECTED: dict[str, KeyFilter] = {}
"""For each db path, the extra etcd keys whose state the next full read should collect for a WAL replay."""


def expect(path: str, wanted: KeyFilter) -> None:
    """Make the next full read of a db collect the state of the etcd keys in ``wanted``, for a later WAL replay."""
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
