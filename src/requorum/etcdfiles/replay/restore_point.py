"""Find the revision at which a member was restored from a snapshot. No file records it.

Each WAL entry after the restore wrote one revision or none. Counting the entries that could write gives a lower bound, which
drops by one with every failed transaction. Matching them with the db's records, newest first, skips the entries that wrote
nothing. A compacted revision matches any entry, so the result is still a lower bound.
"""

from typing import Iterator, Optional, Sequence, Tuple

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import Bolt
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.mvcc.dbfile import parse_revision
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import requests, simulate

Change = Tuple[bytes, Optional[bytes]]
"""A key and its new value, or None if it was deleted."""


def min_restore_revision(db: str, revision: int, applied: Sequence[Entry]) -> int:
    """Return a lower bound on the db's revision before it applied the entries in ``applied`` and reached ``revision``.

    The db may have advanced since. Returns 0 if etcd reused its pages during the read.
    """
    writes = set(simulate.possible_writes(applied))
    with Bolt(db) as bolt:
        records = _records(bolt)
        current, change = next(records, (0, None))
        for entry in reversed(applied):
            while current > revision:
                newer, (current, change) = current, next(records, (0, None))
                if current > newer:
                    return 0
            if current == revision and change is None:
                break
            if entry.index in writes and (current < revision or change is None or _may_have_written(entry, change)):
                revision -= 1
    return max(revision, 0)


def _records(bolt: Bolt) -> Iterator[Tuple[int, Optional[Change]]]:
    """Yield each record's revision and change, newest first. The marker left by ``--bump-revision`` has no change."""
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
