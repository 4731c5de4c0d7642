"""List where each record of a db is, in columns, so that a million records cost little time and memory."""

import contextlib
import functools
from array import array
from bisect import bisect_left
from typing import Callable, Iterable, List, Sequence, Tuple

from requorum.etcd import messages, workers
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.leaves import Leaves
from requorum.etcd.bolt.tree import Subtree, Tree
from requorum.etcd.checksum import crc32c
from requorum.etcd.mvcc import dbfile, verify
from requorum.etcd.protowire import WireError

_COLUMNS = ("keys", "revisions", "subs", "deleted", "leases", "offsets", "sizes", "checksums")


class RecordTable:
    """The well-formed records of a ``key`` bucket, oldest first. Each has the same position in every column.

    - ``keys``: the etcd key, which is empty for the marker of a revision bump.
    - ``offsets``, ``sizes``, ``checksums``: the place and the CRC-32C of the encoded record.
    - ``inline``: the bytes that the offsets refer to if the bucket is inline. Otherwise they refer to the file.
    - ``breaks``: the positions before which some records are unreadable.
    """

    def __init__(self) -> None:
        self.keys: List[bytes] = []
        self.revisions, self.subs, self.leases, self.offsets = array("q"), array("q"), array("q"), array("q")
        self.deleted, self.sizes, self.checksums = array("B"), array("I"), array("I")
        self.inline = b""
        self.breaks: List[int] = []

    def has(self, revision: int, sub: int) -> bool:
        """Return whether there is a record at a revision and sub revision."""
        first, stop = bisect_left(self.revisions, revision), bisect_left(self.revisions, revision + 1)
        position = bisect_left(self.subs, sub, first, stop)
        return position < stop and self.subs[position] == sub

    def identity(self, position: int) -> Tuple[int, int, int, int]:
        """Return a value that is equal for the same record in two dbs."""
        return self.revisions[position], self.subs[position], self.sizes[position], self.checksums[position]

    def read(self, tree: Tree, batches: Iterable[Leaves], advance: Callable[[int], None]) -> "RecordTable":
        """Append the records of leaves that ``tree`` yields."""
        page_size = tree.bolt.meta.page_size
        for leaves in batches:
            if tree.damage:
                tree.damage.clear()
                self.breaks.append(len(self.keys))
            advance(len(leaves.data))
            self._append(leaves, leaves.spans[0][0] * page_size if leaves.spans and not self.inline else 0)
        if tree.damage:
            self.breaks.append(len(self.keys))
        return self

    def _append(self, leaves: Leaves, base: int) -> None:
        raw, view = leaves.data, memoryview(leaves.data)
        rows: List[Tuple[object, ...]] = []
        for name, start, end in leaves.items:
            try:
                main, sub, deleted = dbfile.parse_revision(name)
                scanned = messages.scan_key_value(raw, start, end)
                if scanned:
                    key, mod, lease = raw[scanned[0] : scanned[1]], scanned[2], scanned[3]
                else:
                    record = messages.decode_key_value(raw[start:end])
                    key, mod, lease = record.key, record.mod_revision, record.lease
            except WireError:
                self.breaks.append(len(self.keys) + len(rows))
                continue
            if start == end or (key and (deleted or mod == main)):
                rows.append((key, main, sub, deleted, lease, base + start, end - start, crc32c(view[start:end])))
            else:
                self.breaks.append(len(self.keys) + len(rows))
        for column, values in zip(_COLUMNS, zip(*rows)):
            getattr(self, column).extend(values)

    def extend(self, other: "RecordTable") -> None:
        """Append the records of the next part of the bucket."""
        self.breaks += [len(self.keys) + position for position in other.breaks]
        for column in _COLUMNS:
            getattr(self, column).extend(getattr(other, column))


def scan(bolt: bbolt.Bolt, advance: Callable[[int], None]) -> Tuple[RecordTable, bytes, bool]:
    """Return a db's records, a flag for each page of their tree, and whether it is a snapshot with a wrong checksum.

    Several processes read a large db. If its upper pages are damaged, one does.
    """
    table, tree = RecordTable(), Tree(bolt)
    try:
        bucket = bolt.bucket(b"key")
    except bbolt.BadPage:
        bucket = None
    if bucket is None:
        table.breaks.append(0)
        return table, bytes(tree.visited), False
    if bolt.file_size >= verify.MIN_PARALLEL_BYTES and workers.process_count() > 1:
        with contextlib.suppress(bbolt.BadPage, workers.ForkError):
            return _scan_in_parallel(bolt, bucket, advance)
    table.inline = bucket.inline.data if bucket.inline else b""
    return table.read(tree, tree.leaves(bucket), advance), bytes(tree.visited), _fails_checksum(bolt)


def _scan_in_parallel(
    bolt: bbolt.Bolt, bucket: bbolt.Bucket, advance: Callable[[int], None]
) -> Tuple[RecordTable, bytes, bool]:
    tree = Tree(bolt)
    first, *others = parts = tree.split(bucket, workers.process_count())

    def read_part(subtrees: Sequence[Subtree]) -> Tuple[RecordTable, bytes]:
        own = Tree(bolt)
        return RecordTable().read(own, own.subtree_leaves(subtrees), lambda _: None), bytes(own.visited)

    tasks: List[Callable[[], object]] = [functools.partial(_fails_checksum, bolt)]
    tasks += [functools.partial(read_part, part) for part in others]
    with workers.run_forked(tasks, keep=(bolt.fd,)) as results:
        table = RecordTable().read(tree, tree.subtree_leaves(first), lambda size: advance(size * len(parts)))
        fails_checksum, *rest = results()
    for part, visited in rest:
        if not tree.join(visited):
            raise bbolt.BadPage(bucket.root, "a page is referenced more than once")
        table.extend(part)
    return table, bytes(tree.visited), fails_checksum


def _fails_checksum(bolt: bbolt.Bolt) -> bool:
    """Return whether a snapshot's checksum is wrong. Nothing else in a db reveals an altered value."""
    walk = verify.Walk(bolt, verify.NO_KEYS, trailer=True, processes=1)
    walk.verify_trailer()
    return bool(walk.tree.damage)
