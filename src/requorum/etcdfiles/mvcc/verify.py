"""A db read in full: page structure, every record, the hash and counts of ``etcdutl snapshot status``, revision gaps.

bbolt has no page checksums: a flipped value byte cannot be seen in one file alone, only by comparing members. What can
be seen is seen here: that the tree is sound (:mod:`requorum.etcdfiles.bolt.tree`), each record's proto and its revision, and
that no main revision above the compact revision is missing (:mod:`requorum.etcdfiles.mvcc.records`).

A large db is read by several processes, as long as it is whole; at the first damage one process begins again, so what is
said of a damaged db never depends on who read it.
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
"""A file of so many bytes is worth more than one process."""


@dataclass(frozen=True)
class Verified:
    """What a full reading of a db says.

    ``hash`` (CRC-32C over all buckets), ``total_keys`` (items of all buckets, as 3.4 and 3.5 count), ``live_keys``
    (as 3.6 counts) and ``total_size`` are those of ``snapshot status``. They say nothing unless ``damage`` is empty.
    ``gaps`` are inclusive ranges of main revisions of which no record is left. ``live`` and ``leases`` answer
    :class:`KeysWanted`. ``states`` is there to compare members by.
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
        """No damage, no gap."""
        return not self.damage and not self.gaps


NOTHING = KeysWanted()


def verify_db(path: str, wanted: KeysWanted = NOTHING, *, trailer: bool = True) -> Verified:
    """Read all of a db or saved snapshot; raises EtcdFileError only when there is no tree to read at all.

    Without ``trailer`` the sha256 at the end of a saved snapshot is not compared: for one that was just written.
    """
    with Bolt(path) as bolt:
        return Walk.over(bolt, wanted, trailer=trailer)


class NotShared(Exception):
    """Several processes cannot read this db: it is small, or not whole, or there can be no more processes."""


class Content:
    """What ``snapshot status`` tells of a run of leaves: their hash, and the number of their items."""

    def __init__(self) -> None:
        self.crc = self.size = self.items = 0

    def add(self, data: bytes) -> None:
        """Go on with some bytes."""
        self.crc = crc32c(data, self.crc)
        self.size += len(data)

    def add_leaves(self, leaves: Leaves) -> None:
        """Continue with the keys and values of some leaves."""
        data, crc, size = memoryview(leaves.data), self.crc, self.size
        for _, begin, end in leaves.spans:
            crc = crc32c(data[begin:end], crc)
            size += end - begin
        self.crc, self.size = crc, size
        self.items += len(leaves.items)

    def join(self, rest: "Content") -> None:
        """Add what comes right behind."""
        self.crc = crc32c_joined(self.crc, rest.crc, rest.size)
        self.size += rest.size
        self.items += rest.items


class Walk:
    """One pass over the tree of one transaction. With several ``processes`` :meth:`run` raises NotShared where they cannot
    do it."""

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
        """What is found with as many processes as are good for the file."""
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
            tree.note(meta.hwm, "truncated", f"{bolt.file_size} of {meta.size} bytes are there")
        advise(bolt.fd, "WILLNEED")
        self.records.compact = dbfile.read_facts(bolt.path).compact_revision
        for leaves in tree.leaves(bolt.root_bucket()):
            for position, (name, start, end) in enumerate(leaves.items):
                pgid = leaves.pgid_at(start)
                if position not in leaves.buckets:
                    tree.note(pgid, "page", f"{name!r} at the top is no bucket")
                    continue
                try:
                    bucket = bbolt.bucket_at(leaves.data[start:end], pgid)
                except BadPage as err:
                    tree.note(pgid, err.kind, err.why)
                    continue
                self.content.add(name)
                self.bucket(name, bucket)
        states = self.records.states()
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
            states=states,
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
        """This process reads the first part of the key bucket while forks of it read the others."""
        if self.tree.damage:
            raise NotShared
        above = Tree(self.bolt)
        try:
            own, *others = above.cut(bucket, self.processes)
            with forks.beside([self._part(buckets) for buckets in others], keep=(self.bolt.fd,)) as results:
                self._read_whole(own)
                if not self.tree.join(bytes(above.seen)):
                    raise NotShared
                for content, records, seen in results():
                    self.content.join(content)
                    if not (self.tree.join(seen) and self.records.join(records)):
                        raise NotShared
        except (BadPage, forks.Failed) as err:
            raise NotShared from err

    def _read_whole(self, subtrees: Sequence[Subtree]) -> None:
        """Read a part of the key bucket; raises NotShared at the first damage."""
        for leaves in self.tree.below(subtrees):
            self.key_leaves(leaves)
            if self.tree.damage:
                break
        if self.tree.damage:
            raise NotShared

    def _part(self, subtrees: Sequence[Subtree]) -> Callable[[], object]:
        """What a fork does: the fields of its own copy of this begin anew."""

        def read() -> Tuple[Content, Records, bytes]:
            self.tree, self.content = Tree(self.bolt), Content()
            self.records = Records(self.wanted, self.records.compact, rest=True)
            self._read_whole(subtrees)
            return self.content, self.records, bytes(self.tree.seen)

        return read

    def trailer(self) -> Optional[str]:
        """The sha256 at the end of a saved snapshot, once it is proven right; ``None`` where there is no trailer."""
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
            self.tree.note_at(end, "trailer", "the sha256 at the end does not match")
            return None
        return digest.hexdigest()
