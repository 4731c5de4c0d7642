"""Compute a lower bound on the revision at which a member was restored from a snapshot, which etcd does not record.

Each WAL entry after the restore created at most one revision, so the bound is the current revision minus the number of
entries that may have written. Matching the entries with the db's records tightens the bound by ruling out those that
wrote nothing, such as failed transactions. A compacted revision cannot be checked, so it is assumed to match.
"""

from typing import Sequence

from requorum.etcd.bolt.bbolt import Bolt
from requorum.etcd.messages import Entry
from requorum.etcd.replay import matching, requests
from requorum.etcd.replay.writes import EntryWrites, Revision, change_of


def min_restore_revision(db: str, revision: int, applied: Sequence[Entry]) -> int:
    """Return a lower bound on a db's revision before it applied the entries in ``applied``.

    ``revision`` is the db's revision after those entries. Later records are ignored. Returns 0 if a running etcd
    overwrote the db's pages during the read.
    """
    with Bolt(db) as bolt:
        newest_first = (
            Revision(main, frozenset([change_of(record, deleted=deleted)]))
            for main, _, deleted, record in matching.records_of(bolt)
        )
        current = next(newest_first, Revision(0))
        for entry in reversed(applied):
            while current.number > revision:
                newer, current = current, next(newest_first, Revision(0))
                if current.number > newer.number:
                    return 0
            stored = current if current.number == revision else Revision(revision)
            if revision < 1 or matching.is_bump(stored):
                break
            if EntryWrites(requests.request_or_undecodable(entry)).could_write(stored):
                revision -= 1
    return revision
