"""Write the remains of a db as a snapshot, and describe it.

The meta pages come first and name the last page, so the layout is computed before any record is read.
"""

import errno
import hashlib
import tempfile
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import groupby
from pathlib import Path
from typing import BinaryIO

from requorum.etcd import faults
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import ELEMENT_SIZE, HEADER_SIZE
from requorum.etcd.bolt.layout import FIRST_PAGE, Layout, encode_leaf, encode_page, fill
from requorum.etcd.mvcc.dbfile import LOSS_MARK, LOSS_MARK_OFFSET
from requorum.etcd.protowire import signed
from requorum.features.salvage import ranges
from requorum.features.salvage.model import Gap, PageDamage, SalvageResult, main_of, revision_key
from requorum.features.salvage.read import leaves, pages, pieces
from requorum.features.salvage.read.keytree import KeyTree
from requorum.features.salvage.read.pieces import Piece, Pieces
from requorum.features.salvage.read.remains import DbRemains

_MASK = (1 << 64) - 1


_BATCH_BYTES = 4 << 20
_BATCHES_IN_FLIGHT = 8


class _Ledger:
    """The state of every key after the records that :meth:`add` was given, in order.

    A key is unverified if its versions skip without a gap, or its ``create_revision`` changes.
    """

    def __init__(self, tree: KeyTree, gaps: Sequence[Gap]) -> None:
        self.tree, self.gaps = tree, gaps
        self.live: dict[bytes, int] = {}
        """The version, create_revision and mod_revision of each live key, packed to save memory."""
        self.leases: dict[bytes, int] = {}
        self.unverified: set[bytes] = set()
        self._compact = tree.root.compact
        self._maybe_compacted: set[bytes] = set()
        self._lost_puts = {name: key for key, name in sorted(tree.named.items()) if ranges.contains(gaps, key)}
        self._explained: Counter[Gap] = Counter()

    def add(self, raw: bytes, start: int, middle: int, end: int) -> None:
        """Apply the record whose key, value and end are at these offsets. Raises OSError if it is no longer valid."""
        if middle == end:
            return
        key = raw[start:middle]
        fields = leaves.parse(raw, key, middle)
        if not fields:
            raise OSError(errno.EBUSY, "the db changed during the salvage")
        name, create, version, lease, _, _, _ = fields
        main, before = int.from_bytes(key[:8]), self.live.get(name, 0)
        if before:
            self.leases.pop(name, None)
            self._maybe_compacted.discard(name)
        if name in self._lost_puts and self._lost_puts[name] <= key:
            del self._lost_puts[name]
        if key in self.tree.unverified:
            self.unverified.add(name)
        if not version:
            self.live.pop(name, None)
            return
        self.live[name] = version << 128 | create << 64 | main
        if lease:
            self.leases[name] = signed(lease)
        if main <= self._compact:
            if ranges.contains(self.gaps, key):
                self._maybe_compacted.add(name)
        elif version > 1:
            since, seen = (before & _MASK, before >> 128) if before & _MASK >= create else (create, 0)
            if seen and before >> 64 & _MASK != create:
                self.unverified.add(name)  # the key existed throughout, so one create_revision is altered
            elif version - 1 != seen and since > self._compact:
                self._explain(name, version - 1 - seen, revision_key(since), key)

    def _explain(self, name: bytes, puts: int, low: bytes, high: bytes) -> None:
        """Attribute the ``puts`` that a key's version skips in [low, high) to a gap."""
        candidates = ranges.overlapping(self.gaps, low, high)
        if not candidates:
            self.unverified.add(name)  # nothing is lost, so a name or a version is altered
        elif len(candidates) == 1:
            self._explained[self.gaps[candidates[0]]] += puts

    def named_keys(self) -> frozenset[bytes]:
        """Return the keys whose last put is among the lost records."""
        return frozenset(self._lost_puts)

    def doubts(self) -> tuple[tuple[bytes, ...], tuple[bytes, ...], tuple[bytes, ...]]:
        """Return the keys that are missing, that may be stale, and that may be resurrected.

        A key is in doubt if a gap follows its last record, or if that record may have been compacted. A gap does not
        count if its number of records is known, and their names or other keys' skipped versions account for them all.
        """
        horizon = 0
        for gap in self.gaps:
            last, hole = _MASK if gap.last is None else gap.last, self.tree.holes.get(gap)
            known = hole and (all(item.name for item in hole) or self._explained[gap] == len(hole))
            # A finished compaction left one record per key, so a loss there supersedes no record that survives.
            if last > self.tree.root.finished and not known:
                horizon = last
        resurrected = sorted(
            name for name, state in self.live.items() if state & _MASK <= horizon or name in self._maybe_compacted
        )
        changed = [
            name
            for name in self._lost_puts
            if self.live.get(name, 0) & _MASK > horizon and name not in self._maybe_compacted
        ]
        missing = sorted(name for name in self._lost_puts if name not in self.live)
        return tuple(missing), tuple(sorted(resurrected + changed)), tuple(resurrected)


def write_snapshot(
    remains: DbRemains, target: Path, advance: Callable[[int], object] = lambda _: None, *, lacks_records: bool = False
) -> SalvageResult:
    """Write ``remains`` to ``target``, with mode 0600 and a SHA-256 trailer. The caller must sync it to keep it.

    ``advance`` receives the number of bytes read. ``lacks_records`` marks the file, so that a restore keeps the disks
    that it replaces. Raises OSError if ``target`` cannot be written, or if the db has changed or has too many bad
    sectors. ``target`` is unchanged then.
    """
    fd, partial = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.", suffix=".part")
    try:
        with open(fd, "wb") as output:
            result = _write(remains, output, advance, lacks_records=lacks_records)
        if remains.file.has_changed():
            raise OSError(errno.EBUSY, "the db changed during the salvage")
        Path(partial).replace(target)
    finally:
        Path(partial).unlink(missing_ok=True)
    return result


def _write(
    remains: DbRemains, output: BinaryIO, advance: Callable[[int], object], *, lacks_records: bool
) -> SalvageResult:
    ledger = _Ledger(remains.tree, remains.gaps)
    counts: Counter[str] = Counter()

    def load(piece: pieces.Piece) -> bytes:
        raw = remains.load(piece)
        for start, middle, end in (pages.elements(raw) or ()) if piece.elements else [(0, piece.key_size, len(raw))]:
            ledger.add(raw, start, middle, end)
        counts[remains.origins[piece.origin]] += piece.elements or 1
        advance(len(raw))
        return raw

    meta = dict(remains.buckets["meta"])
    if not remains.consistent_index and any(meta.get(b"consistent_index", b"")):
        del meta[b"consistent_index"]  # the records may be ahead of it
    sha256 = write_bolt_file(
        output,
        remains.file.page_size,
        remains.tree.pieces,
        load,
        {**remains.buckets, "meta": meta},
        lacks_records=lacks_records,
    )
    missing, stale, resurrected = ledger.doubts()
    leases = {int.from_bytes(key, "big", signed=True) for key in remains.buckets["lease"]}
    compact = max(main_of(meta.get(key, b"")) for key in (b"finishedCompactRev", b"scheduledCompactRev"))
    revision = max(main_of(remains.last_key), compact, 1)
    return SalvageResult(
        revision=revision,
        compact_revision=compact,
        consistent_index=remains.consistent_index,
        term=remains.term,
        size=output.tell(),
        sha256=sha256,
        records=dict(counts),
        live_keys=len(ledger.live),
        damage=tuple(PageDamage(*entry) for entry in sorted(remains.damage.items())),
        gaps=tuple(remains.gaps),
        missing_keys=missing,
        stale_keys=stale,
        resurrected_keys=resurrected,
        unverified_keys=tuple(sorted(ledger.unverified)),
        withheld_records=remains.withheld(),
        buckets=remains.states,
        lost_leases=tuple(sorted(set(ledger.leases.values()) - leases)),
        auth_enabled=_auth_enabled(remains),
        root_user_lost=bool(_auth_enabled(remains)) and b"root" not in remains.buckets["authUsers"],
        rolled_back=remains.basis.rolled_back,
        newest_revision_seen=max(remains.newest_seen, revision),
        checksum_mismatch=remains.checksum_mismatch,
        checksum_unconfirmed=remains.checksum_unconfirmed,
        has_valid_checksum=remains.has_valid_checksum,
        committed_revision=remains.basis.committed_revision,
        named_keys=ledger.named_keys(),
        lacked_records=remains.file.has_loss_mark,
    )


def _auth_enabled(remains: DbRemains) -> bool | None:
    if remains.buckets["auth"].get(b"authEnabled") == b"\x01":
        return True
    may_have_root = b"root" in remains.buckets["authUsers"] or not remains.states["authUsers"].exact
    commit_lost = remains.basis.rolled_back or remains.basis.tail_disputed
    could_be_enabled = remains.auth_seen or (commit_lost and may_have_root)
    return False if remains.states["auth"].exact and not could_be_enabled else None


def write_bolt_file(
    output: BinaryIO,
    page_size: int,
    pieces: Pieces,
    load: Callable[[Piece], bytes],
    buckets: Mapping[str, Mapping[bytes, bytes]],
    *,
    lacks_records: bool,
) -> str:
    """Write a snapshot, and return its trailer in hexadecimal. ``load`` is called once for each piece, in order."""
    layout = Layout(page_size)
    headers = {b"key": layout.bucket([(g[0].key, layout.reserve(_size(g))) for g in _leaves(pieces, page_size)])}
    for name in sorted(buckets):
        headers[name.encode("latin-1")] = layout.small_bucket(sorted(buckets[name].items()))
    head = layout.finish(headers)
    if lacks_records:
        head = head[:LOSS_MARK_OFFSET] + LOSS_MARK + head[LOSS_MARK_OFFSET + len(LOSS_MARK) :]

    def content() -> Iterator[bytes]:
        yield head
        pgid = FIRST_PAGE
        for group in _leaves(pieces, page_size):
            if group[0].elements:
                page = encode_page(
                    pgid, bbolt.LEAF, group[0].elements, memoryview(load(group[0]))[HEADER_SIZE:], page_size
                )
            else:
                items = [(piece.key, load(piece)[piece.key_size :]) for piece in group]
                page = encode_page(pgid, bbolt.LEAF, len(items), encode_leaf(items), page_size)
            pgid += len(page) // page_size
            yield page
        yield from layout.tail

    return _stream(output, content())


def _stream(output: BinaryIO, pages: Iterable[bytes]) -> str:
    """Hash and write ``pages`` in a second thread. Both calls release the GIL."""
    digest = hashlib.sha256()

    def store(data: bytes) -> None:
        digest.update(data)
        offset = output.tell()
        output.write(data)
        faults.advise(output.fileno(), "DONTNEED", offset, len(data))  # starts writeback, so fsync has little to do

    with ThreadPoolExecutor(1) as thread:
        pending: deque[Future[None]] = deque()
        for batch in fill(pages, len, _BATCH_BYTES):
            pending.append(thread.submit(store, b"".join(batch)))
            if len(pending) > _BATCHES_IN_FLIGHT:
                pending.popleft().result()
        for future in pending:
            future.result()
    output.write(digest.digest())
    return digest.hexdigest()


def _leaves(pieces: Pieces, page_size: int) -> Iterator[list[Piece]]:
    for whole, run in groupby(pieces, key=lambda piece: piece.elements > 0):
        if whole:
            yield from ([piece] for piece in run)
        else:
            yield from fill(run, lambda piece: piece.size, page_size)


def _size(leaf: list[Piece]) -> int:
    return leaf[0].size if leaf[0].elements else HEADER_SIZE + sum(ELEMENT_SIZE + piece.size for piece in leaf)
