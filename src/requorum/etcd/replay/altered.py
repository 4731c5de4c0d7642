"""Find a db record that differs from its original, given only parts of a WAL, a backup or a damaged db.

A record that matches no entry may simply come from a missing one. So a record counts as altered only if its original is
found: a similar write, which the db lacks, at the same place in the history. That place is given by anchors, which are
the puts that occur exactly once in both the db and the WAL.

All functions raise EtcdFileError, BadPage or WireError if a file cannot be read.
"""

import hashlib
import struct
from bisect import bisect_left, bisect_right
from collections import defaultdict
from itertools import islice, takewhile
from typing import Callable, Dict, Iterable, Iterator, List, NamedTuple, Set, Tuple

from requorum.etcd.messages import Entry, KeyValue
from requorum.etcd.mvcc import remnants
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.matching import Anchor, find_anchors, records_newest_first
from requorum.etcd.replay.provenance import MIN_MATCHES
from requorum.etcd.replay.writes import WalWrites, fingerprint

MIN_DISTINCTIVE_BYTES = 32
"""The size from which two independent writes are unlikely to differ in only one byte."""
MAX_BACKUP_RECORDS = 1_000_000
"""The maximum number of a backup's records that are compared with a db."""
MAX_ALTERED = 3
"""A backup that differs from a db in more records than this is assumed to be from another timeline."""
_RECORD_HASH = struct.Struct(">qq8s")


class _Suspect(NamedTuple):
    """A record that matches no entry. It was written by one of the entries ``first`` to ``last``.

    ``enclosed`` means that it lies between two anchors with no entry missing. ``uncompacted`` means that compaction
    cannot have removed the writes next to it.
    """

    revision: int
    record: KeyValue
    first: int
    last: int
    enclosed: bool
    uncompacted: bool


def compare_with_wal(facts: DbFacts, read_entries: Callable[[], Iterable[Entry]]) -> str:
    """Describe a record that differs from the entry that wrote it, or return an empty string.

    ``read_entries`` yields entries of the db's timeline, in any order and with any gaps. It is called up to twice.

    The put must have the record's key or value. Next to a gap, it must also be unconditional or differ in one byte.
    """
    writes = WalWrites(read_entries())
    if not writes.puts:
        return ""
    may_reject = bool(facts.alarms) or facts.auth_enabled or writes.may_reject
    suspects, stored = _find_suspects(facts, writes)
    by_content: Dict[bytes, List[_Suspect]] = defaultdict(list)
    for suspect in suspects:
        for content in {suspect.record.key, suspect.record.value} - {b""}:
            by_content[content].append(suspect)
    for entry in read_entries() if suspects else ():
        for put in requests.puts_of(requests.request_of(entry)):
            if fingerprint(put) in stored or put.key in writes.reused_keys:
                continue
            for suspect in (*by_content.get(put.key, ()), *by_content.get(put.value, ())):
                if suspect.first <= entry.index <= suspect.last and (
                    suspect.enclosed
                    or (suspect.uncompacted and not may_reject and simulate.has_only_plain_puts([entry]))
                    or (suspect.uncompacted and _differs_in_one_byte(put, suspect.record))
                ):
                    return f"revision {suspect.revision} in the db differs from the write in WAL entry {entry.index}"
    return ""


def _find_suspects(facts: DbFacts, writes: WalWrites) -> Tuple[List[_Suspect], Set[int]]:
    """Return the records that match no entry, and the fingerprints of the entries' puts that the db has."""
    indexes = sorted(writes.indexes)
    oldest = facts.revision - (facts.consistent_index - indexes[0])  # an entry adds at most one revision
    matched: List[Tuple[int, int]] = []
    unmatched: List[Tuple[int, KeyValue]] = []
    for revision, _, tombstone, record in records_newest_first(facts):
        if revision < oldest:
            break
        mark = None if tombstone else writes.mark_of(record)
        if mark is not None and mark in writes.puts:
            matched.append((revision, mark))
        elif mark is not None:
            unmatched.append((revision, record))
    anchors = find_anchors(matched, writes)
    revisions = [anchor.revision for anchor in anchors]
    suspects = []
    for revision, record in unmatched if len(anchors) >= MIN_MATCHES else ():
        position = bisect_left(revisions, revision)
        before = anchors[position - 1] if position else Anchor(revision, 0)
        after = anchors[position] if position < len(anchors) else Anchor(facts.revision, facts.consistent_index)
        present = bisect_right(indexes, after.entry) - bisect_right(indexes, before.entry)
        suspects.append(
            _Suspect(
                revision,
                record,
                first=before.entry + revision - before.revision,
                last=min(after.entry - (after.revision - revision), facts.consistent_index),
                enclosed=0 < position < len(anchors) and present == after.entry - before.entry,
                uncompacted=before.revision >= facts.compact_revision,
            )
        )
    return suspects, {mark for _, mark in matched}


def _differs_in_one_byte(put: requests.Put, record: KeyValue) -> bool:
    return (
        put.key == record.key
        and len(put.value) == len(record.value) >= MIN_DISTINCTIVE_BYTES
        and sum(byte != record.value[offset] for offset, byte in enumerate(put.value)) == 1
    )


def hash_backup(facts: DbFacts, after: int, key: bytes) -> bytes:
    """Return the revisions and keyed hashes of a backup's newest records after revision ``after``."""
    return _pack_hashes(_changes_after(facts, after), key)


def hash_damaged_db(path: str, after: int, key: bytes) -> bytes:
    """Like :func:`hash_backup`, for the records that remain in a damaged db."""
    return _pack_hashes((change for change in remnants.read_puts(path) if change[0] > after), key)


def _pack_hashes(changes: Iterable[remnants.Change], key: bytes) -> bytes:
    records = islice(_hash_records(changes, key), MAX_BACKUP_RECORDS)
    return b"".join(_RECORD_HASH.pack(main, sub, digest) for main, sub, digest, _ in records)


def compare_with_backup(facts: DbFacts, hashes: bytes, key: bytes, entries: Iterable[Entry], others: bytes) -> int:
    """Return the revision of a record that differs from a backup's and that none of ``entries`` wrote, or 0.

    ``hashes`` is the result of :func:`hash_backup`. Timelines do not rejoin after a fork, so a difference counts only if
    a later record is identical. It does not count if ``others``, the hashes from other files, confirm the record.
    """
    originals = {(main, sub): digest for main, sub, digest in _RECORD_HASH.iter_unpack(hashes)}
    if not originals:
        return 0
    differing: Dict[Tuple[int, int, bytes], int] = {}
    same = 0
    for main, sub, digest, record in _hash_records(_changes_after(facts, min(originals)[0] - 1), key):
        if originals.get((main, sub)) == digest:
            same += 1
        elif same and (main, sub) in originals:
            differing[main, sub, digest] = fingerprint(record)
    if same < MIN_MATCHES or not 0 < len(differing) <= MAX_ALTERED:
        return 0
    revisions = {put: found[0] for found, put in differing.items() if _RECORD_HASH.pack(*found) not in others}
    for entry in entries:
        for put in requests.puts_of(requests.request_of(entry)):
            revisions.pop(fingerprint(put), None)
    return max(revisions.values(), default=0)


def _changes_after(facts: DbFacts, after: int) -> Iterator[remnants.Change]:
    return takewhile(lambda change: change[0] > after, records_newest_first(facts))


def _hash_records(changes: Iterable[remnants.Change], key: bytes) -> Iterator[Tuple[int, int, bytes, KeyValue]]:
    for main, sub, tombstone, record in changes:
        if not tombstone:
            header = b"%d %d %d %d " % (record.create_revision, record.version, record.lease, len(record.key))
            digest = hashlib.blake2b(header + record.key + record.value, key=key, digest_size=8).digest()
            yield main, sub, digest, record
