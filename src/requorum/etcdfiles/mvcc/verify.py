"""Read and check a whole db, and compute the hash and counts that ``etcdutl snapshot status`` reports.

The checks cover the page tree (:mod:`requorum.etcdfiles.bolt.tree`), each record's encoding and revision, and missing
main revisions above the compact revision (:mod:`requorum.etcdfiles.mvcc.records`). bbolt has no page checksums, so a
flipped byte in a value cannot be detected from the db alone. Comparing members reveals it.

Several processes read a large db in parallel. At the first sign of damage a single process starts over, so the damage
report never depends on the number of processes.
"""

import contextlib
import hashlib
from dataclasses import dataclass
from typing import Callable, Dict, Optional, Sequence, Set, Tuple

from requorum.etcdfiles import forks
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt, Bucket
from requorum.etcdfiles.bolt.leaves import Leaves
from requorum.etcdfiles.bolt.tree import Subtree, Tree
from requorum.etcdfiles.checksum import crc32c, crc32c_joined
from requorum.etcdfiles.faults import Damage, Unreadable, advise
from requorum.etcdfiles.messages import KeyValue
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.mvcc.records import KeysWanted, Records, States

SHARED_FROM = 64 << 20
"""The minimum file size, in bytes, for reading a db with several processes."""


@dataclass(frozen=True)
class Verified:
    """The result of reading a whole db.

    - ``hash``, ``total_size``: as in ``snapshot status``. The hash is a CRC-32C over all buckets.
    - ``total_keys``: the key count of etcd 3.4 and 3.5, which covers the items of all buckets.
    - ``live_keys``: the key count of etcd 3.6. These four values are meaningful only if ``damage`` is empty.
    - ``gaps``: the inclusive ranges of main revisions that have no record.
    - ``live``, ``leases``: the live keys that the caller selected, and the ids of all leases.
    - ``digests``: the digests of recent revisions, used to compare members.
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
    states: States

    @property
    def sound(self) -> bool:
        """Whether the db has no damage and no missing revisions."""
        return not self.damage and not self.gaps


NOTHING = KeysWanted()


def verify_db(path: str, wanted: KeysWanted = NOTHING, *, trailer: bool = True) -> Verified:
    """Read and check a whole db or snapshot. Raises EtcdFileError only if the page tree cannot be read at all.

    Pass ``trailer=False`` to skip the SHA-256 check of a snapshot that was just written.
    """
    with Bolt(path) as bolt:
        return Walk.over(bolt, wanted, trailer=trailer)


class NotShared(Exception):
    """The db cannot be read in parallel because it is too small, it is damaged, or a child process failed."""


class Content:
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

    def join(self, rest: "Content") -> None:
        """Append the hash and counts of the leaves that directly follow."""
        self.crc = crc32c_joined(self.crc, rest.crc, rest.size)
        self.size += rest.size
        self.items += rest.items


class Walk:
    """One pass over a db's page tree. With several ``processes``, :meth:`run` can raise ParallelReadError."""

    def __init__(self, bolt: Bolt, wanted: KeysWanted, *, trailer: bool, processes: int) -> None:
        self.check_trailer = trailer
        self.bolt = bolt
        self.wanted = wanted
        self.processes = processes
        self.tree = Tree(bolt)
        self.content = Content()
        self.records = Records(wanted, 0)
        self.leases: Set[int] = set()

    @classmethod
    def over(cls, bolt: Bolt, wanted: KeysWanted, *, trailer: bool) -> Verified:
        """Check a db, in parallel if it is large. Fall back to one process if the parallel read fails."""
        processes = forks.processors() if bolt.file_size >= SHARED_FROM else 1
        if processes > 1:
            with contextlib.suppress(NotShared):
                return cls(bolt, wanted, trailer=trailer, processes=processes).run()
        return cls(bolt, wanted, trailer=trailer, processes=1).run()

    def run(self) -> Verified:
        bolt, meta, tree = self.bolt, self.bolt.meta, self.tree
        for fault in bolt.meta_faults:
            tree.note(0, "meta page", fault)
        if meta.size > bolt.file_size:
            tree.note(meta.hwm, "truncated", f"the file is truncated to {bolt.file_size} of {meta.size} bytes")
        advise(bolt.fd, "WILLNEED")
        self.records.compact = dbfile.read_facts(bolt.path).compact_revision
        for leaves in tree.leaves(bolt.root_bucket()):
            for position, (name, start, end) in enumerate(leaves.items):
                pgid = leaves.pgid_at(start)
                if position not in leaves.buckets:
                    tree.note(pgid, "page", f"top-level key {name!r} is not a bucket")
                    continue
                try:
                    bucket = bbolt.bucket_at(leaves.data[start:end], pgid)
                except BadPage as err:
                    tree.note(pgid, err.kind, err.why)
                    continue
                self.content.add(name)
                self.bucket(name, bucket)
        digests = self.records.states()
        return Verified(
            path=bolt.path,
            hash=self.content.crc,
            revision=self.records.last_main,
            total_keys=self.content.items,
            live_keys=len(self.records.living),
            total_size=meta.size,
            sha256=self.trailer(),
            gaps=tuple(self.records.gaps),
            damage=tuple(tree.damage),
            live=self.records.live,
            leases=self.leases,
            states=digests,
        )

    def bucket(self, name: bytes, bucket: Bucket) -> None:
        if name == b"key":
            if self.processes > 1:
                self.key_bucket_shared(bucket)
                return
            for leaves in self.tree.leaves(bucket):
                self.key_leaves(leaves)
            return
        for leaves in self.tree.leaves(bucket):
            self.content.add_leaves(leaves)
            if name == b"lease":
                for key, _, _ in leaves.items:
                    self.leases.add(int.from_bytes(key, "big", signed=True))

    def key_leaves(self, leaves: Leaves) -> None:
        self.content.add_leaves(leaves)
        self.records.read(leaves, self.tree.note)

    def key_bucket_shared(self, bucket: Bucket) -> None:
        """Read the first part of the ``key`` bucket in this process, and the other parts in child processes."""
        if self.tree.damage:
            raise NotShared
        upper_tree = Tree(self.bolt)
        try:
            first_part, *other_parts = upper_tree.cut(bucket, self.processes)
            with forks.beside([self._part(part) for part in other_parts], keep=(self.bolt.fd,)) as results:
                self._read_whole(first_part)
                if not self.tree.join(bytes(upper_tree.seen)):
                    raise NotShared
                for content, records, visited in results():
                    self.content.join(content)
                    if not (self.tree.join(visited) and self.records.join(records)):
                        raise NotShared
        except (BadPage, forks.Failed) as err:
            raise NotShared from err

    def _read_whole(self, subtrees: Sequence[Subtree]) -> None:
        """Read part of the ``key`` bucket. Raises ParallelReadError at the first sign of damage."""
        for leaves in self.tree.below(subtrees):
            self.key_leaves(leaves)
            if self.tree.damage:
                break
        if self.tree.damage:
            raise NotShared

    def _part(self, subtrees: Sequence[Subtree]) -> Callable[[], object]:
        """Return a task for a child process, which resets its copy of this object and reads ``subtrees``."""

        def read() -> Tuple[Content, Records, bytes]:
            self.tree, self.content = Tree(self.bolt), Content()
            self.records = Records(self.wanted, self.records.compact, rest=True)
            self._read_whole(subtrees)
            return self.content, self.records, bytes(self.tree.seen)

        return read

    def trailer(self) -> Optional[str]:
        """Check and return the SHA-256 at the end of a snapshot. Return None if it is absent, skipped or invalid."""
        size = self.bolt.file_size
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
            self.tree.note_at(offset, "unreadable", err.why)
            return None
        if stored != digest.digest():
            self.tree.note_at(end, "trailer", "the snapshot's SHA-256 checksum does not match its contents")
            return None
        return digest.hexdigest()
