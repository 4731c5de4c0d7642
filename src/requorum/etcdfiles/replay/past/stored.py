"""Index the records of a db, which may be damaged, without keeping their values."""

import contextlib
from dataclasses import dataclass, field
from functools import cached_property
from typing import Callable, Dict, Iterator, List, Optional, Set, Tuple, Union

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.tree import Tree
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import dbfile, remnants, verify
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import permissions
from requorum.etcdfiles.replay.past import spans
from requorum.etcdfiles.replay.past.versions import FREED, Change, Values


@dataclass
class Stored:
    """The contents of a db. The defaults describe a db of which nothing is known.

    - ``facts``: None unless all metadata is readable.
    - ``intact``: whether ``records`` has everything that etcd would serve.
    - ``freed``: further records, from pages outside the tree.
    - ``known``: the revisions of which ``records`` has every change.
    - ``bump``: the revision that the last ``--bump-revision`` skipped to, or 0.
    """

    facts: Optional[dbfile.DbFacts] = None
    index: int = 0
    revision: int = 1
    compact_revision: int = 0
    intact: bool = False
    records: List[Change] = field(default_factory=list)
    freed: List[Change] = field(default_factory=list)
    known: List[spans.Span] = field(default_factory=list)
    leases: Optional[Set[int]] = None
    policy: Optional[permissions.Policy] = None
    bump: int = 0

    @cached_property
    def latest(self) -> Dict[bytes, Change]:
        """Each key's last record, unless damage may hide a later one."""
        span = spans.span_at(self.known, self.revision) if self.facts else None
        first = 0 if self.intact else span[0] if span else spans.ENDLESS
        return {record.key: record for record in self.records if record.revision >= first}


class Reader:
    """A reader of dbs that shares equal keys between records. ``advance`` receives each number of bytes read."""

    def __init__(self, advance: Callable[[int], None]) -> None:
        self.values, self.advance = Values(), advance
        self.keys: Dict[bytes, bytes] = {}

    def read(self, path: str, origin: str, *, freed: bool) -> Stored:
        """Read a db, and its freed pages if asked to or if it is damaged. Raises EtcdFileError if nothing is usable."""
        try:
            stored, visited = self._read_stable(path, origin)
        except EtcdFileError as err:
            stored = Stored()
            if err.cause == "invalid":
                self._read_freed(path, stored, b"")
            if not stored.freed:
                raise
            return stored
        if freed or not stored.intact:
            self._read_freed(path, stored, visited)
        return stored

    def _read_stable(self, path: str, origin: str) -> Tuple[Stored, bytes]:
        for _ in range(dbfile.MAX_LIVE_READS):
            facts = dbfile.read_facts(path)
            readable = all(damage.kind == "meta page" for damage in facts.damage)
            stored = Stored(facts if readable else None, facts.consistent_index, facts.revision, facts.compact_revision)
            stored.policy = permissions.read_policy(facts)
            with bbolt.Bolt(path) as bolt:
                if bolt.meta.txid != facts.txid:
                    continue
                tree = Tree(bolt)
                with contextlib.suppress(bbolt.BadPage):
                    bucket = bolt.bucket(b"lease")
                    items = bolt.items(bucket) if bucket else ()
                    stored.leases = {int.from_bytes(item.key, "big", signed=True) for item in items}
                _collect(stored, self._walk(tree, origin))
                stored.intact = stored.intact and not _fails_checksum(bolt)
                bolt.reload()
                if bolt.meta.txid < facts.txid + (2 if stored.intact else 1):
                    return stored, bytes(tree.visited)
        raise EtcdFileError(path, "a running etcd is changing the db faster than it can be read", "changed")

    def _walk(self, tree: Tree, origin: str) -> Iterator[Optional[Change]]:
        """Yield the records in order, and None wherever some are unreadable."""
        try:
            bucket = tree.bolt.bucket(b"key")
        except bbolt.BadPage:
            bucket = None
        if bucket is None:
            yield None
            return
        size = tree.bolt.meta.page_size
        for leaves in tree.leaves(bucket):
            if tree.damage:
                tree.damage.clear()
                yield None
            self.advance(len(leaves.data))
            source = leaves.data if bucket.inline else tree.bolt.path
            start = leaves.spans[0][0] * size if leaves.spans and not bucket.inline else 0
            for name, begin, end in leaves.items:
                yield self._decode(name, leaves.data[begin:end], source, start + begin, origin)
        if tree.damage:
            yield None

    def _decode(
        self, name: bytes, data: bytes, source: Union[str, bytes], offset: int, origin: str
    ) -> Optional[Change]:
        try:
            main, sub, deleted = dbfile.parse_revision(name)
            kv = messages.decode_key_value(data)
        except WireError:
            return None
        key = self.keys.setdefault(kv.key, kv.key)
        if not data or (deleted and key):
            return Change(key, main, sub, deleted, origin)
        if not key or kv.mod_revision != main or (origin == FREED and remnants.ZEROED in kv.value):
            return None
        ref = self.values.refer(source, offset + data.rfind(kv.value), kv.value)
        previous = 0 if kv.version == 1 else kv.create_revision if kv.version == 2 else None
        return Change(
            key, main, sub, False, origin, kv.create_revision, kv.version, kv.lease, previous, ref, self.values
        )

    def _read_freed(self, path: str, stored: Stored, visited: bytes) -> None:
        found: Dict[Tuple[int, Optional[int]], Optional[Change]] = {}
        last = stored.revision if stored.facts else spans.ENDLESS
        for start, leaf in remnants.read_leaves(path, visited):
            self.advance(len(leaf.data))
            if visited.find(1, leaf.pgid, leaf.pgid + leaf.overflow + 1) >= 0:
                continue
            with contextlib.suppress(bbolt.BadPage):
                for item in bbolt.leaf_items(leaf):
                    data = bytes(item.value)
                    record = self._decode(bytes(item.key), data, path, start + leaf.data.find(data), FREED)
                    if record and record.key and record.revision <= last:
                        other = found.setdefault((record.revision, record.sub), record)
                        if other and (other.key, other.digest) != (record.key, record.digest):
                            found[record.revision, record.sub] = None  # one of the copies is damaged
        for record in stored.records if found else ():
            found.pop((record.revision, record.sub), None)
        stored.freed = [record for record in found.values() if record]


def _fails_checksum(bolt: bbolt.Bolt) -> bool:
    """Return whether a snapshot's checksum is wrong. Nothing else in a db reveals an altered value."""
    walk = verify.Walk(bolt, verify.NO_KEYS, trailer=True, processes=1)
    walk.verify_trailer()
    return bool(walk.tree.damage)


def _collect(stored: Stored, records: Iterator[Optional[Change]]) -> None:
    """Store the records, and find the revisions that neither compaction nor damage has touched."""
    floor = max(stored.compact_revision, 1) + 1 if stored.index or stored.facts else spans.ENDLESS
    known, damaged = [], False
    first, main, sub = floor, 0, 0
    for record in records:
        if record is None:
            known.append((first, main - 1))
            first, damaged = max(floor, main + 1), True
            continue
        if (record.revision, record.sub) not in ((main, sub + 1), (main + 1, 0)) and record.revision >= floor:
            known.append((first, min(main, record.revision - 1)))
            first = record.revision + bool(record.sub)
        main, sub = record.revision, record.sub or 0
        if record.key:
            stored.records.append(record)
        else:
            stored.bump = main
    stored.revision = max(stored.revision, main)
    stored.known = spans.merged([*known, (first, main)])
    stored.intact = bool(stored.facts) and not damaged and spans.covers(stored.known, floor, stored.revision)
