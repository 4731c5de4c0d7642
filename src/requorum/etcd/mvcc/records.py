"""Scan a db's ``key`` bucket for live keys and missing revisions, and compute digests for comparing members.

Records are read in revision order. Several processes can each scan one range of revisions, and :meth:`Records.join`
combines their results. To save memory, :meth:`Records.flush` moves each batch of keys into a compact table.
"""

from array import array
from bisect import bisect_right
from dataclasses import dataclass, field
from typing import Callable, Dict, List, Optional, Set, Tuple

from requorum.etcd.bolt.leaves import Leaves
from requorum.etcd.checksum import crc32c
from requorum.etcd.messages import KeyValue, decode_key_value, scan_key_value
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.keytable import KeyTable
from requorum.etcd.protowire import WireError

DIGESTS_KEPT = 100_000
"""The number of recent revisions whose digests are kept.

It is large enough that members that crashed at the same time have a revision in common to compare.
"""
BATCH_KEYS = 200_000
"""The minimum number of changed keys that a db scan buffers before it calls :meth:`Records.flush`."""
_SPREAD = 0x9E3779B97F4A7C15
"""A multiplier that spreads a sum over all 64 bits. It is odd, so the multiplication loses no information."""
_MASK = 0xFFFFFFFFFFFFFFFF


@dataclass(frozen=True)
class KeyFilter:
    """A filter that selects keys by name, by [start, end) range, or by lease."""

    keys: Set[bytes] = field(default_factory=set)
    ranges: Tuple[Tuple[bytes, bytes], ...] = ()
    leases: Set[int] = field(default_factory=set)

    def __bool__(self) -> bool:
        return bool(self.keys or self.ranges or self.leases)

    def matches(self, key: bytes, lease: int) -> bool:
        """Return whether the filter selects a key. As in etcd, a range that ends at ``\\0`` has no upper bound."""
        if key in self.keys or lease in self.leases:
            return True
        return bool(self.ranges) and any(start <= key and (end == b"\0" or key < end) for start, end in self.ranges)

    def covers(self, other: "KeyFilter") -> bool:
        """Return whether this filter includes every key, range and lease of ``other``."""
        return other.keys <= self.keys and set(other.ranges) <= set(self.ranges) and other.leases <= self.leases

    def union(self, other: "KeyFilter") -> "KeyFilter":
        """Return a filter that matches a key if this filter or ``other`` does."""
        return KeyFilter(
            self.keys | other.keys, tuple(sorted({*self.ranges, *other.ranges})), self.leases | other.leases
        )


@dataclass(frozen=True)
class RevisionDigests:
    """The sums of a db's record checksums at each of its recent revisions, used to compare members.

    - ``live``: the sum over the records that are live at each revision. Compaction does not change it.
    - ``totals``: the sum over all records up to each revision. Subtracting two sums gives a digest of the writes
      between the two revisions, unless those writes were compacted.
    """

    revisions: "array[int]"
    live: "array[int]"
    totals: "array[int]"

    def at(self, revision: int) -> Optional[Tuple[int, int]]:
        """Return the ``live`` and ``totals`` digests at ``revision``, or None if it predates all stored digests."""
        position = bisect_right(self.revisions, revision) - 1
        if position < 0:
            return None
        return self.live[position] * _SPREAD & _MASK, self.totals[position] * _SPREAD & _MASK


class Records:
    """The state of a scan over consecutive records of the ``key`` bucket.

    - ``compact``: the db's compact revision.
    - ``last_main``: the last main revision read.
    - ``live_checksums``: the checksum of each live record by ``hash(key)``, as of the last :meth:`flush`. The hash's
      seed is random, so the table is valid only in this process and its forks.
    - ``live``: the live records that match the filter ``wanted``.
    - ``gaps``: the inclusive ranges of main revisions that have no record.
    - ``touched``: for a scan that starts mid-bucket, the position in the digest arrays at which each key first changed.
      Such a scan does not know the key's previous checksum, so :meth:`join` subtracts it from that position on.
    """

    def __init__(self, wanted: KeyFilter, compact: int, *, continuation: bool = False) -> None:
        self.wanted = wanted
        self.compact = compact
        self.live_checksums = KeyTable("I", {})
        self.live: Dict[bytes, KeyValue] = {}
        self.gaps: List[Tuple[int, int]] = []
        self.last_main = 0
        self.touched = KeyTable("Q", {}) if continuation else None
        self.first_record: Optional[Tuple[int, int, bool]] = None
        """The first db record of a scan that starts in the middle of the ``key`` bucket.

        The tuple is (main revision, sub revision, whether ``--bump-revision`` wrote the record).
        """
        self._batch_live: Dict[int, int] = {}
        self._batch_touched: Dict[int, int] = {}
        """For each key changed since the last :meth:`flush`, the position of the first revision digest it affects."""
        self._sum = self._total = 0
        self._revisions, self._sums, self._totals = array("q"), array("Q"), array("Q")
        self._next_sub = 0
        """The next expected sub revision. Sub revisions start at 0 in each main revision (etcd, kvstore_txn.go)."""
        self._dropped = 0
        """The number of old digests that were discarded to limit memory use."""

    def read(self, leaves: Leaves, report: Callable[[int, str, str], None]) -> None:
        """Scan the next batch of leaf pages, and call ``report(pgid, kind, detail)`` for each damaged record."""
        raw = leaves.data
        data = memoryview(raw)
        if len(self._batch_touched) >= BATCH_KEYS and 8 * len(self._batch_touched) >= len(self.live_checksums):
            self.flush()
        live, first_at, wanted = self._batch_live, self._batch_touched, self.wanted or None
        next_sub = self._next_sub
        for revision_key, start, end in leaves.items:
            try:
                main, sub, tombstone = dbfile.parse_revision(revision_key)
                scanned = scan_key_value(raw, start, end) if start < end else None
                if scanned is None:
                    kv = decode_key_value(raw[start:end])
                    key, mod, lease = kv.key, kv.mod_revision, kv.lease
                else:
                    key_start, key_end, mod, lease = scanned
                    key = raw[key_start:key_end]
            except WireError as err:
                report(leaves.pgid_at(start), "record", f"{revision_key.hex()}: {err}")
                continue
            if main > self.last_main:
                next_sub = sub if self.touched is not None and self.first_record is None else 0
                self._start_revision(main, sub, is_marker=start == end)
            if sub != next_sub and main > self.compact and start < end:
                report(
                    leaves.pgid_at(start),
                    "record",
                    f"revision {main} has sub revision {sub} where {next_sub} was expected",
                )
            next_sub = sub + 1
            if start == end:
                if not tombstone:
                    live[hash(b"")] = 0  # the marker from --bump-revision, which etcd 3.6 counts as a key
                    first_at.setdefault(hash(b""), 0)
                continue
            checksum = crc32c(data[start - len(revision_key) : end])
            self._total += checksum
            if not tombstone and mod != main:
                report(
                    leaves.pgid_at(start),
                    "record",
                    f"the record stored at revision {main} has a mismatched mod_revision of {mod}",
                )
                continue
            key_hash = hash(key)
            old_checksum = live.get(key_hash)
            if old_checksum is None:
                old_checksum = 0
                if key_hash not in first_at:
                    first_at[key_hash] = self._dropped + len(self._revisions)
            if tombstone:
                self._sum -= old_checksum
                live.pop(key_hash, None)
                self.live.pop(key, None)
                continue
            self._sum += checksum - old_checksum
            live[key_hash] = checksum
            if wanted is None:
                continue
            if wanted.matches(key, lease):
                self.live[key] = decode_key_value(raw[start:end])
            elif self.live:
                self.live.pop(key, None)
        self._next_sub = next_sub
        self._drop_old_digests()

    def finish(self) -> RevisionDigests:
        """Finish the scan and return the digests of the most recent revisions."""
        self.flush()
        self._append_digests()
        self._drop_old_digests()
        return RevisionDigests(self._revisions, self._sums, self._totals)

    def flush(self) -> None:
        """Move the buffered keys into ``live_checksums``, and remove those keys' old checksums from the digests."""
        if not self._batch_touched:
            return
        is_first_batch = self.touched is None and not len(self.live_checksums)
        first_at, new = KeyTable("Q", {} if is_first_batch else self._batch_touched), KeyTable("I", self._batch_live)
        self._batch_touched.clear()
        self._batch_live.clear()
        total, changes = self._replace_keys(first_at, new, self._dropped)
        if self.touched is not None:
            self.touched.add_new(first_at)
        self._sum += total + sum(changes.values())
        for position in range(len(self._sums)) if total or changes else ():
            total += changes.get(self._dropped + position, 0)
            self._sums[position] = (self._sums[position] + total) & _MASK

    def _replace_keys(self, touched: KeyTable, current: KeyTable, begin: int) -> Tuple[int, Dict[int, int]]:
        """Replace the checksums of the changed keys in ``live_checksums``, and return ``(total, changes)``.

        Both results are corrections that remove the old checksums from the array of per-revision digests. Add ``total``
        to every digest from position ``begin`` on, and ``changes[n]`` to every digest from position ``n`` on.
        """
        total = 0
        changes: Dict[int, int] = {}
        for position, old_checksum in self.live_checksums.replace(touched, current):
            if position <= begin:
                total -= old_checksum
            else:
                changes[position] = changes.get(position, 0) - old_checksum
        return total, changes

    def join(self, other: "Records") -> bool:
        """Append ``other``, the scan of the next range of records. Return False if its first revision is out of
        sequence.
        """
        assert other.touched is not None
        self.flush()
        other.flush()
        if other.first_record is None:
            return not other.touched
        main, sub, is_marker = other.first_record
        if main < self.last_main:
            return False
        if sub != (0 if main > self.last_main else self._next_sub) and main > self.compact and not is_marker:
            return False
        if main > self.last_main:
            self._start_revision(main, sub, is_marker=is_marker)
        self._next_sub = other._next_sub
        # Skip the continuation's first digest: it describes the state before that range, which this scan has.
        begin = max(other._dropped, 1)
        if self.live:
            ids = {hash(key): key for key in self.live}
            for key_hash in other.touched.intersection(ids):
                del self.live[ids[key_hash]]
        total, changes = self._replace_keys(other.touched, other.live_checksums, begin)
        self.live.update(other.live)
        self.gaps += other.gaps
        if other._dropped:
            for column in (self._revisions, self._sums, self._totals):
                del column[:]
        base_sum = self._sum
        self._sum += total + sum(changes.values()) + other._sum
        for position in range(begin, other._dropped + len(other._revisions)):
            total += changes.get(position, 0)
            offset = position - other._dropped
            self._revisions.append(other._revisions[offset])
            self._sums.append((base_sum + total + other._sums[offset]) & _MASK)
            self._totals.append((self._total + other._totals[offset]) & _MASK)
        self._total += other._total
        self.last_main = other.last_main
        self._drop_old_digests()
        return True

    def _start_revision(self, main: int, sub: int, *, is_marker: bool) -> None:
        """Start a new main revision, and record any missing revisions before it.

        Revisions that were compacted, or skipped by ``--bump-revision``, do not count as missing.
        """
        if self.touched is not None and self.first_record is None:
            self.first_record = (main, sub, is_marker)
        elif main > self.last_main + 1 and main > self.compact + 1 and not is_marker:
            missing = max(self.last_main, self.compact) + 1
            if missing > 2 or main > 2:
                self.gaps.append((max(missing, 2), main - 1))
        self._append_digests()
        self.last_main = main

    def _append_digests(self) -> None:
        self._revisions.append(self.last_main)
        self._sums.append(self._sum & _MASK)
        self._totals.append(self._total & _MASK)

    def _drop_old_digests(self) -> None:
        while len(self._revisions) > 2 * DIGESTS_KEPT:
            self._dropped += DIGESTS_KEPT
            for column in (self._revisions, self._sums, self._totals):
                del column[:DIGESTS_KEPT]
