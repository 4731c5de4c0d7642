"""Check a db's values against the WAL entries that wrote them, which have checksums."""

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import replace

from requorum.etcdfiles.replay.provenance import puts_of
from requorum.salvage.fill_compare import looks_altered
from requorum.salvage.fill_log import Anchor, RaftLog, fingerprint, request_of
from requorum.salvage.fill_replay import encode
from requorum.salvage.model import Record, Remains


def check(db: Remains, log: RaftLog, suspects: set[bytes]) -> Iterator[tuple[bytes, Record | None]]:
    """Yield the key and the original of each put that is altered, and of each confirmed one among ``suspects``.

    The original is None if no entry wrote the record, and several or none resemble it.
    """
    anchors = [*log.anchors(db), Anchor(db.revision, db.consistent_index or log.last)]
    for key, stored in log.puts_in(db) if len(anchors) > 2 else ():
        if fingerprint(stored) in log.puts:
            if key in suspects:
                yield key, Record(key, encode(stored))
            continue
        position = bisect_left(anchors, (stored.mod_revision,))
        if not position:
            continue
        # An entry adds at most one revision, which narrows the range that contains the write.
        first, last = (
            near.entry + stored.mod_revision - near.revision for near in anchors[position - 1 : position + 1]
        )
        if first > last or not log.has_all(first - 1, last):
            continue
        puts = [put for entry in log.between(first - 1, last) for put, _ in puts_of(request_of(entry))]
        if any(put.key == stored.key and (put.ignore_value or put.ignore_lease) for put in puts):
            continue
        candidates = {
            Record(key, encode(replace(stored, key=put.key, value=put.value, lease=put.lease)))
            for put in puts
            if (len(put.key), len(put.value)) == (len(stored.key), len(stored.value))
            and (put.key == stored.key or put.value == stored.value)
        }
        if len(candidates) > 1:
            candidates = {record for record in candidates if looks_altered(Record(key, encode(stored)), record)}
        yield key, candidates.pop() if len(candidates) == 1 else None
