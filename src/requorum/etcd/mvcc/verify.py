"""Read and check a whole db, and compute the hash and counts that ``etcdutl snapshot status`` reports.

The checks cover the page tree (:mod:`requorum.etcd.bolt.tree`), each record's encoding and revision, and missing
main revisions above the compact revision (:mod:`requorum.etcd.mvcc.records`). bbolt has no page checksums, so a
flipped byte in a value cannot be detected from the db alone. Comparing members reveals it.

Several processes read a large db in parallel. At the first sign of damage a single process starts over, so the damage
report never depends on the number of processes.
"""

import contextlib
import hashlib
from dataclasses import dataclass
from typing import Callable, Dict, Optional, Sequence, Set, Tuple

from requorum.etcd import workers
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt, Bucket
from requorum.etcd.bolt.leaves import Leaves
from requorum.etcd.bolt.tree import Subtree, Tree
from requorum.etcd.checksum import crc32c, crc32c_combine
from requorum.etcd.faults import Damage, Unreadable, advise
from requorum.etcd.messages import KeyValue
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.records import KeyFilter, Records, RevisionDigests

MIN_PARALLEL_BYTES = 64 << 20
"""The minimum file size, in bytes, for reading a db with several processes."""


@dataclass(frozen=True)
class DbScan:
    """The result of reading a whole db. The hash, size and key counts are meaningful only if ``damage`` is empty.

    - ``hash``, ``total_size``: as in ``snapshot status``. The hash is a CRC-32C over all buckets.
    - ``total_keys``: the number of items in all buckets, which etcd 3.4 and 3.5 report as the key count.
    - ``live_keys``: the number of live keys, which etcd 3.6 reports as the key count.
    - ``gaps``: the inclusive ranges of main revisions that have no record.
    - ``live``, ``leases``: the live keys that the caller selected, and the ids of all leases.
    - ``digests``: the digests of recent revisions, used to compare members.
    - ``has_bump_marker``: whether ``live_keys`` includes the empty record that ``--bump-revision`` writes.
    """

    path: str
    hash: int
    revision: int
    total_keys: int
    live_keys: int
    total_size: int
    sha256: Optional[str]
    gaps: Tuple[Tuple[int, int], ...]
    damage: Tuple[Damage, ...]
    live: Dict[bytes, KeyValue]
    leases: Set[int]
    digests: RevisionDigests
    has_bump_marker: bool = False

    @property
    def sound(self) -> bool:
        """Whether the db has no damage and no missing revisions."""
        return not self.damage and not self.gaps


NO_KEYS = KeyFilter()


def verify_db(
    path: str, wanted: KeyFilter = NO_KEYS, *, trailer: bool = True, compacted: Optional[int] = None
) -> DbScan:
    """Read and check a whole db or snapshot. Raises EtcdFileError only if the page tree cannot be read at all.

    Pass ``trailer=False`` to skip the SHA-256 check of a snapshot that was just written. ``compacted`` replaces the
    db's own compact revision, up to which missing revisions are no damage.
    """
    with Bolt(path) as bolt:
        return Walk.verify(bolt, wanted, trailer=trailer, compacted=compacted)


class ParallelReadError(Exception):
    """The db cannot be read in parallel because it is too small, it is damaged, or a child process failed."""


class StatusHash:
    """The running hash and item count of consecutive leaves, computed as in ``snapshot status``."""

    def __init__(self) -> None:
        self.crc = self.size = self.items = 0

    def add(self, data: bytes) -> None:
        """Add bytes to the hash."""
        self.crc = crc32c(data, self.crc)
        self.size += len(data)

    def add_leaves(self, leaves: Leaves) -> None:
        """Add the keys and values of ``leaves`` to the hash and the item count."""
        data, crc, size = memoryview(leaves.data), self.crc, self.size
        for _, begin, end in leaves.spans:
            crc = crc32c(data[begin:end], crc)
            size += end - begin
        self.crc, self.size = crc, size
        self.items += len(leaves.items)

    def join(self, other: "StatusHash") -> None:
        """Extend this hash and its counts with ``other``, which must cover the next leaves in key order."""
        self.crc = crc32c_combine(self.crc, other.crc, other.size)
        self.size += other.size
        self.items += other.items


class Walk:
    """One pass over a db's page tree. With several ``processes``, :meth:`run` can raise ParallelReadError."""

    def __init__(self, bolt: Bolt, wanted: KeyFilter, *, trailer: bool, processes: int) -> None:
        self.check_trailer = trailer
        self.bolt = bolt
        self.wanted = wanted
        self.processes = processes
        self.tree = Tree(bolt)
        self.content = StatusHash()
        self.records = Records(wanted, 0)
        self.leases: Set[int] = set()

    @classmethod
    def verify(cls, bolt: Bolt, wanted: KeyFilter, *, trailer: bool, compacted: Optional[int] = None) -> DbScan:
        """Check a db, in parallel if it is large. Fall back to one process if the parallel read fails."""
        processes = workers.process_count() if bolt.file_size >= MIN_PARALLEL_BYTES else 1
        if processes > 1:
            with contextlib.suppress(ParallelReadError):
                return cls(bolt, wanted, trailer=trailer, processes=processes).run(compacted)
        return cls(bolt, wanted, trailer=trailer, processes=1).run(compacted)

    def run(self, compacted: Optional[int] = None) -> DbScan:
        bolt, meta, tree = self.bolt, self.bolt.meta, self.tree
        for fault in bolt.meta_faults:
            tree.report(0, "meta page", fault)
        if meta.size > bolt.file_size:
            tree.report(meta.hwm, "truncated", f"the file is truncated to {bolt.file_size} of {meta.size} bytes")
        advise(bolt.fd, "WILLNEED")
        self.records.compact = dbfile.read_facts(bolt.path).compact_revision if compacted is None else compacted
        for leaves in tree.leaves(bolt.root_bucket()):
            for position, (name, start, end) in enumerate(leaves.items):
                pgid = leaves.pgid_at(start)
                if position not in leaves.buckets:
                    tree.report(pgid, "page", f"top-level key {name!r} is not a bucket")
                    continue
                try:
                    bucket = bbolt.parse_bucket(leaves.data[start:end], pgid)
                except BadPage as err:
                    tree.report(pgid, err.kind, err.why)
                    continue
                self.content.add(name)
                self.read_bucket(name, bucket)
        digests = self.records.finish()
        return DbScan(
            path=bolt.path,
            hash=self.content.crc,
            revision=self.records.last_main,
            total_keys=self.content.items,
            live_keys=len(self.records.live_checksums),
            total_size=meta.size,
            sha256=self.verify_trailer(),
            gaps=tuple(self.records.gaps),
            damage=tuple(tree.damage),
            live=self.records.live,
            leases=self.leases,
            digests=digests,
            has_bump_marker=bool(self.records.live_checksums.intersection({hash(b"")})),
        )

    def read_bucket(self, name: bytes, bucket: Bucket) -> None:
        if name == b"key":
            if self.processes > 1:
                self.read_keys_in_parallel(bucket)
                return
            for leaves in self.tree.leaves(bucket):
                self.read_key_leaves(leaves)
            return
        for leaves in self.tree.leaves(bucket):
            self._add_leaves(leaves)
            if name == b"lease":
                for key, _, _ in leaves.items:
                    self.leases.add(int.from_bytes(key, "big", signed=True))

    def read_key_leaves(self, leaves: Leaves) -> None:
        self._add_leaves(leaves)
        self.records.read(leaves, self.tree.report)

    def _add_leaves(self, leaves: Leaves) -> None:
        """Hash the leaves of a top-level bucket. etcd nests no buckets, and panics on a value that is marked as one."""
        self.content.add_leaves(leaves)
        for position in leaves.buckets:
            self.tree.report(leaves.pgid_at(leaves.items[position][1]), "page", "a value is marked as a nested bucket")

    def read_keys_in_parallel(self, bucket: Bucket) -> None:
        """Read the first part of the ``key`` bucket in this process, and the other parts in child processes."""
        if self.tree.damage:
            raise ParallelReadError
        upper_tree = Tree(self.bolt)
        try:
            first_part, *other_parts = upper_tree.split(bucket, self.processes)
            with workers.run_forked([self._child_task(part) for part in other_parts], keep=(self.bolt.fd,)) as results:
                self._read_part(first_part)
                if not self.tree.join(bytes(upper_tree.visited)):
                    raise ParallelReadError
                for content, records, visited in results():
                    self.content.join(content)
                    if not (self.tree.join(visited) and self.records.join(records)):
                        raise ParallelReadError
        except (BadPage, workers.ForkError) as err:
            raise ParallelReadError from err

    def _read_part(self, subtrees: Sequence[Subtree]) -> None:
        """Read part of the ``key`` bucket. Raises ParallelReadError at the first sign of damage."""
        for leaves in self.tree.subtree_leaves(subtrees):
            self.read_key_leaves(leaves)
            if self.tree.damage:
                break
        if self.tree.damage:
            raise ParallelReadError
        self.records.flush()  # otherwise the parent would do this for every part, while the other processes are idle

    def _child_task(self, subtrees: Sequence[Subtree]) -> Callable[[], object]:
        """Return a function that reads ``subtrees`` in a forked child process, starting with fresh scan state."""

        def read() -> Tuple[StatusHash, Records, bytes]:
            self.tree, self.content = Tree(self.bolt), StatusHash()
            self.records = Records(self.wanted, self.records.compact, continuation=True)
            self._read_part(subtrees)
            return self.content, self.records, bytes(self.tree.visited)

        return read

    def verify_trailer(self) -> Optional[str]:
        """Verify and return the SHA-256 at the end of a snapshot.

        Return None if the check is disabled, or if the checksum is missing or fails verification. A checksum that
        is followed by other bytes is verified but not returned, because etcdutl cannot find it.
        """
        displaced = dbfile.has_displaced_trailer(self.bolt)
        size = self.bolt.meta.size + dbfile.TRAILER if displaced else self.bolt.file_size
        if not self.check_trailer or not dbfile.has_trailer(size):
            return None
        digest = hashlib.sha256()
        offset, end = 0, size - dbfile.TRAILER
        try:
            while offset < end:
                block = self.bolt.read(offset, min(1 << 20, end - offset))
                if not block:
                    break
                digest.update(block)
                offset += len(block)
            stored = self.bolt.read(end, dbfile.TRAILER)
        except Unreadable as err:
            self.tree.report_at(offset, "unreadable", err.why)
            return None
        if stored != digest.digest():
            self.tree.report_at(end, "trailer", "the snapshot's SHA-256 checksum does not match its contents")
            return None
        return None if displaced else digest.hexdigest()
