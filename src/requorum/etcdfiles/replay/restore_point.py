"""Compute a lower bound on the revision at which a member was restored from a snapshot, which etcd does not record.

Each WAL entry after the restore created at most one revision, so the bound is the current revision minus the number of
entries that may have written. Matching the entries with the db's records tightens the bound by ruling out those that
wrote nothing, such as failed transactions. A compacted revision cannot be checked, so it is assumed to match.
"""

from typing import Iterator, Optional, Sequence, Tuple

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import Bolt
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.mvcc.dbfile import parse_revision
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import requests, simulate

Change = Tuple[bytes, Optional[bytes]]
"""A (key, new value) pair. The value is None if the key was deleted."""


def min_restore_revision(db: str, revision: int, applied: Sequence[Entry]) -> int:
    """Return a lower bound on a db's revision before it applied the entries in ``applied``.

    ``revision`` is the db's revision after those entries. Later records are ignored. Returns 0 if a running etcd
    overwrote the db's pages during the read.
    """
    writes = set(simulate.possible_writes(applied))
    with Bolt(db) as bolt:
        newest_first = records(bolt)
        current, change = next(newest_first, (0, None))
        for entry in reversed(applied):
            while current > revision:
                newer, (current, change) = current, next(newest_first, (0, None))
                if current > newer:
                    return 0
            if current == revision and change is None:
                break
            if entry.index in writes and (current < revision or change is None or _may_have_written(entry, change)):
                revision -= 1
    return max(revision, 0)


def records(bolt: Bolt) -> Iterator[Tuple[int, Optional[Change]]]:
    """Yield (revision, change) for each db record, newest first. The change is None for a ``--bump-revision`` marker."""
    bucket = bolt.bucket(b"key")
    for item in bolt.backwards(bucket) if bucket is not None else ():
        revision, _, deleted = parse_revision(item.key)
        record = messages.decode_key_value(item.value)
        yield revision, (record.key, None if deleted else record.value) if item.value else None


def _may_have_written(entry: Entry, change: Change) -> bool:
    try:
        return _could_produce(requests.request_of(entry), change)
    except WireError:
        return True


def _could_produce(request: object, change: Change) -> bool:
    key, value = change
    if isinstance(request, requests.Txn):
        return any(_could_produce(operation, change) for operation in (*request.success, *request.failure))
    if isinstance(request, requests.Put):
        return request.key == key and value is not None and (request.ignore_value or request.value == value)
    if isinstance(request, requests.DeleteRange):
        return value is None and request.covers(key)
    return value is None and isinstance(request, requests.Revoke)
