"""Index the records of a db, which may be damaged, without keeping their values."""

import contextlib
import functools
from dataclasses import dataclass, field
from typing import Callable, Container, Dict, Iterable, List, Optional, Set, Tuple, Union

from requorum.etcd import messages, spans
from requorum.etcd.bolt import bbolt
from requorum.etcd.checksum import crc32c
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile, remnants
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import permissions
from requorum.etcd.replay.past.table import RecordTable, scan
from requorum.etcd.replay.past.versions import FREED, Change, Values, changed_error, read_spans


@dataclass
class Stored:
    """The contents of a db. The defaults describe a db of which nothing is known.

    - ``facts``: None unless all metadata is readable.
    - ``intact``: whether ``table`` has everything that etcd would serve.
    - ``records``: the records of ``table``, decoded, except those of settled keys.
    - ``freed``: further records, from pages outside the tree.
    - ``known``: the revisions of which ``table`` has every change.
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
    table: RecordTable = field(default_factory=RecordTable)
    load: Callable[[Iterable[int]], List[Change]] = field(default_factory=lambda: lambda _: [])
    """A function that decodes the records at some positions of ``table``. It raises EtcdFileError."""

    def decode_all_but(self, settled: Container[bytes]) -> None:
        """Set ``records``. Raises EtcdFileError."""
        self.records = self.load([at for at, key in enumerate(self.table.keys) if key and key not in settled])

    @functools.cached_property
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

    def read(self, path: str, origin: str, *, freed: bool, decode: bool) -> Stored:
        """Read a db, and its freed pages if asked to or if it is damaged. Raises EtcdFileError if nothing is usable.

        Without ``decode``, the caller must call :meth:`Stored.decode_all_but`.
        """
        try:
            stored, visited = self._read_stable(path, origin, decode=decode)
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

    def _read_stable(self, path: str, origin: str, *, decode: bool) -> Tuple[Stored, bytes]:
        for _ in range(dbfile.MAX_LIVE_READS):
            facts = dbfile.read_facts(path)
            readable = all(damage.kind == "meta page" for damage in facts.damage)
            stored = Stored(facts if readable else None, facts.consistent_index, facts.revision, facts.compact_revision)
            stored.policy = permissions.read_policy(facts)
            with bbolt.Bolt(path) as bolt:
                if bolt.meta.txid != facts.txid:
                    continue
                with contextlib.suppress(bbolt.BadPage):
                    bucket = bolt.bucket(b"lease")
                    items = bolt.items(bucket) if bucket else ()
                    stored.leases = {int.from_bytes(item.key, "big", signed=True) for item in items}
                stored.table, visited, fails_checksum = scan(bolt, self.advance)
                stored.load = functools.partial(self._load, stored.table, stored.table.inline or path, origin)
                _find_known(stored)
                stored.intact = stored.intact and not fails_checksum
                try:
                    if decode:
                        stored.decode_all_but(())
                except EtcdFileError as err:
                    if err.cause != "changed":
                        raise
                    continue
                bolt.reload()
                if bolt.meta.txid < facts.txid + (2 if stored.intact else 1):
                    return stored, visited
        raise EtcdFileError(path, "a running etcd is changing the db faster than it can be read", "changed")

    def _load(
        self, table: RecordTable, source: Union[str, bytes], origin: str, positions: Iterable[int]
    ) -> List[Change]:
        records, positions = [], list(positions)
        places = ((table.offsets[at], table.sizes[at]) for at in positions)
        for at, data in zip(positions, read_spans(source, places)):
            name = table.revisions[at], table.subs[at], bool(table.deleted[at])
            is_unchanged = crc32c(data) == table.checksums[at]
            record = self._decode(name, data, source, table.offsets[at], origin) if is_unchanged else None
            if record is None:
                raise changed_error(str(source))
            records.append(record)
        return records

    def _decode(
        self, name: Tuple[int, int, bool], data: bytes, source: Union[str, bytes], offset: int, origin: str
    ) -> Optional[Change]:
        """Return a record, or None if it is malformed. ``name`` is its parsed revision key."""
        main, sub, deleted = name
        try:
            kv = messages.decode_key_value(data)
        except WireError:
            return None
        key = self.keys.setdefault(kv.key, kv.key)
        if deleted and key:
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
                    try:
                        name = dbfile.parse_revision(item.key)
                    except WireError:
                        continue
                    if name[0] > last or stored.table.has(*name[:2]):
                        continue
                    data = bytes(item.value)
                    record = self._decode(name, data, path, start + leaf.data.find(data), FREED)
                    if record:
                        other = found.setdefault((record.revision, record.sub), record)
                        if other and (other.key, other.digest) != (record.key, record.digest):
                            found[record.revision, record.sub] = None  # one of the copies is damaged
        stored.freed = [record for record in found.values() if record]


def _find_known(stored: Stored) -> None:
    """Find the revisions that neither compaction nor damage has touched."""
    floor = max(stored.compact_revision, 1) + 1 if stored.index or stored.facts else spans.ENDLESS
    table, known = stored.table, []
    first, main, sub, done = floor, 0, 0, 0
    for stop in [*table.breaks, None]:
        for revision, next_sub in zip(table.revisions[done:stop], table.subs[done:stop]):
            follows = next_sub == sub + 1 if revision == main else revision == main + 1 and not next_sub
            if not follows and revision >= floor:
                known.append((first, min(main, revision - 1)))
                first = revision + bool(next_sub)
            main, sub = revision, next_sub
        if stop is not None:
            known.append((first, main - 1))
            first, done = max(floor, main + 1), stop
    stored.bump = max((revision for revision, key in zip(table.revisions, table.keys) if not key), default=0)
    stored.revision = max(stored.revision, main)
    stored.known = spans.merged([*known, (first, main)])
    stored.intact = bool(stored.facts) and not table.breaks and spans.covers(stored.known, floor, stored.revision)
