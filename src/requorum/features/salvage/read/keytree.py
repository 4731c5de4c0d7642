"""Walk one transaction's ``key`` bucket, and find the ranges that its damaged pages held.

A page must have its own id and start with its parent's key, which exposes destroyed, misdirected and stale pages. Above
the compact revision, revisions and sub-revisions must be consecutive. If that revision is unknown, the check of
sub-revisions starts at the first deletion or repeated key. :mod:`.leaves` and :mod:`.values` check each record.
"""

import contextlib
import errno
import functools
from collections.abc import Callable, Iterator, Sequence

from requorum.etcd import workers
from requorum.etcd.mvcc.verify import MIN_PARALLEL_BYTES
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, Gap, Record, main_of
from requorum.features.salvage.read import leaves, pages, pieces, values
from requorum.features.salvage.read.buckets import Root
from requorum.features.salvage.read.leaves import Item

Advance = Callable[[int], None] | None


class KeyTree:
    """The records that can be reached from a root page."""

    def __init__(self, file: pages.PageFile, root: Root) -> None:
        self.file, self.root = file, root
        self.pieces = pieces.Pieces()
        self.gaps: list[Gap] = []
        self.reached = bytearray(file.pages)
        self.damage: dict[int, str] = {}
        self.lost_depths: set[int] = set()
        self.leaf_depth: int | None = None
        self.unverified: set[bytes] = set()
        """The revision keys of records whose values look like damage."""
        self.suspects: dict[bytes, pieces.Piece] = {}
        """The well-formed puts that were left out because their values look damaged, by revision key."""
        self.holes: dict[Gap, list[Item]] = {}
        """The damaged items of each gap that has no other losses."""
        self.named: dict[bytes, bytes] = {}
        """The etcd keys of records that were left out, by revision key."""
        self.misplaced: set[bytes] = set()
        """The upper bounds of the lost slots whose page has a valid header. The parent may be the stale page."""
        self.misnumbered: set[bytes] = set()
        """Revision keys that start a leaf, and appear to be the parent's key with a flipped bit."""
        self.starts_late = False
        """Whether the oldest records are absent although no page before the first leaf is damaged."""
        self._previous = START
        self._compact = root.compact
        self._bound = 0 if root.whole else leaves.NO_BOUND
        """A revision that compaction has not passed, in case the root's compact revision is out of date."""
        self._low: bytes | None = None
        self._hole: list[Item] | None = []

    def walk(
        self, within: Sequence[Gap] = (), advance: Advance = None, parallel_from: int = MIN_PARALLEL_BYTES
    ) -> "KeyTree":
        """Read the leaves that overlap ``within``, or all of them. ``parallel_from`` is a file size."""
        bucket = self.root.buckets.get("key")
        if bucket is None:
            self._open_gap()
        elif bucket.inline:
            slot = pages.Slot(self.root.pgid, None, None, 0, bucket.inline.data)
            if items := leaves.read(self.file, slot.raw, None):
                self._take_records(slot, items, self.root.key_offset)
            elif pages.elements(slot.raw) != []:
                self._lose(slot)
        elif within or not self.root.whole or self.file.size < parallel_from or workers.process_count() < 2:
            self._read(bucket.root, within, advance)
        else:
            self._read_halves(bucket.root, advance)
        self._close_gap(END)
        return self

    def records(self, low: bytes = START, high: bytes = END) -> Iterator[Record]:
        """Yield the records in [``low``, ``high``), in order."""
        return records_in(self.pieces, self.load, low, high)

    def load(self, piece: pieces.Piece) -> bytes:
        """Return the bytes of a piece of this file. Raises OSError if they have become unreadable."""
        raw = self.file.load(piece.offset, piece.size)
        if len(raw) != piece.size:
            raise OSError(errno.EIO, "a part of the db became unreadable during the salvage")
        return raw

    def _read(self, top: int, within: Sequence[Gap], advance: Advance = None) -> "KeyTree":
        branches: set[int] = set()
        for slot in self.file.slots(top, branches, within):
            self._visit(slot)
            if advance:
                advance(len(slot.raw))
        for pgid in branches:
            self.reached[pgid] = 1
        return self

    def _read_halves(self, top: int, advance: Advance) -> None:
        """Read the second half in a child process, which assumes that the first half ends with a sound leaf."""
        file = self.file
        middle = file.middle_key(top)
        slot = next(file.slots(top, set(), [Gap(middle, END)]), None)
        items = leaves.read(file, slot.raw, slot.pgid) if slot else []
        if not (slot and slot.high and items):
            self._read(top, (), advance)
            return
        halves = [[Gap(START, slot.high)], [Gap(slot.high, END)]]
        second = KeyTree(file, self.root)
        assumed = second._previous, second.leaf_depth, second._low = items[-1].key[:17], slot.depth, None
        task = functools.partial(second._read, top, halves[1])
        with contextlib.suppress(workers.ForkError), workers.run_forked([task], keep=(file.fd,)) as results:
            self._read(top, halves.pop(0), (lambda size: advance(2 * size)) if advance else None)
            if assumed == (self._previous, self.leaf_depth, self._low):
                self._join(*results())
                return
        for half in halves:
            self._read(top, half)

    def _join(self, other: "KeyTree") -> None:
        self.pieces.extend(other.pieces)
        self.reached[:] = (int.from_bytes(self.reached) | int.from_bytes(other.reached)).to_bytes(len(self.reached))
        self.gaps += other.gaps
        self.damage |= other.damage
        self.lost_depths |= other.lost_depths
        self.unverified |= other.unverified
        self.holes |= other.holes
        self.suspects |= other.suspects
        self.misplaced |= other.misplaced
        self.misnumbered |= other.misnumbered
        self.named |= other.named
        self.file.suspects |= other.file.suspects
        self.file.bad_blocks.starts |= other.file.bad_blocks.starts
        self._previous, self._low, self._hole = other._previous, other._low, other._hole

    def _visit(self, slot: pages.Slot) -> None:
        pgid, first, high, depth, raw = slot
        items = leaves.read(self.file, raw, pgid) if int.from_bytes(raw[:8], "little") == pgid else []
        good = [item for item in items if item.verdict != values.DAMAGED]
        if (
            not items
            or not (good or first == items[0].key)
            or self.leaf_depth not in (None, depth)
            or (first is not None and first != items[0].key and (good[0] is items[0] or good[0].key <= first))
            or (good and (good[0].key[:17] <= self._previous or (high is not None and good[-1].key >= high)))
        ):
            if first and items and self._is_misnumbered(items, first):
                self.misnumbered.add(items[0].key)
                self.file.suspects.add(first)
            self._lose(slot)
            return
        self.leaf_depth = depth
        if self._bound == leaves.NO_BOUND:
            self._bound = leaves.compaction_bound(items)
        size = self.file.page_size
        count = -(-min(items[-1].end, len(raw)) // size)
        if raw[8:10] != b"\x02\0" or len(raw) > (count + 1) * size:
            self.damage[pgid] = "the page header is damaged"
        previous, compact = self._previous, self._compact
        for item in items:
            if item.verdict or not ranges.follows(previous, item.key, compact):
                self.reached[pgid] = 1
                if len(good) == len(items):
                    self.reached[pgid : pgid + count] = b"\1" * count
                self._take_records(slot, items, pgid * size)
                return
            previous = item.key
        self.reached[pgid : pgid + count] = b"\1" * count
        key = items[0].key
        self._close_gap(key[:17])
        self._previous = previous[:17]
        self.pieces.add(pieces.Piece(key, pieces.TREE, len(key), previous, pgid * size, items[-1].end, len(items)))

    def _take_records(self, slot: pages.Slot, items: list[Item], base: int) -> None:
        """Take the sound records of a leaf one by one."""
        origin = pieces.PARTIAL_LEAF if any(item.verdict == values.DAMAGED for item in items) else pieces.TREE
        compact = max(self._compact, self._bound)
        for item, following in zip(items, [*(item.key for item in items[1:]), slot.high], strict=True):
            jumps = self._low is None and item.end - item.start > 17
            jumps = jumps and not ranges.follows(self._previous, item.key, self._compact)
            if item.verdict == values.DAMAGED or (
                jumps and item.key != slot.first and self._is_stray(item, following, compact)
            ):
                self.damage[slot.pgid] = f"some records of the leaf {'look' if item.suspect else 'are'} damaged"
                self.lost_depths.add(slot.depth)
                self._open_gap(item.key[:17] if item.name and item.key[9:] == bytes(8) and not jumps else None, item)
                if item.name:
                    self.named[item.key] = item.name
                if item.name and item.suspect and item.key > self._previous:
                    self.suspects[item.key] = pieces.of_record(item, base, pieces.PARTIAL_LEAF)
                continue
            if jumps:
                self.damage.setdefault(slot.pgid, f"records are missing before revision {main_of(item.key)}")
                self.lost_depths.add(slot.depth)
                self.starts_late |= not self._previous
                self._open_gap()
            if item.verdict == values.UNVERIFIED:
                self.unverified.add(item.key)
            self._close_gap(item.key[:17])
            self._previous = item.key[:17]
            self.pieces.add(pieces.of_record(item, base, origin))

    def _is_stray(self, item: Item, following: bytes | None, compact: int) -> bool:
        """Return whether an out-of-sequence key is confirmed neither by its mod_revision nor by the next key."""
        if item.key[9:] == bytes(8) or main_of(item.key) <= compact:
            return False
        if following and item.key[9:17] == bytes(8):
            return not ranges.follows(item.key, following, 0)
        return not following or following[:17] != ranges.after(item.key)

    def _is_misnumbered(self, items: list[Item], first: bytes) -> bool:
        """Return whether a leaf's first key is one bit away from ``first``, and no neighbor confirms it."""
        key = items[0].key
        if key[9:] == bytes(8) or not values.differ_by_one_bit(key, first) or ranges.follows(self._previous, key, 0):
            return False
        continued = len(items) > 1 and items[1].key[:17] == ranges.after(key)
        return not continued and (key > first or ranges.follows(self._previous, first, 0))

    def _lose(self, slot: pages.Slot) -> None:
        has_header = pages.kind_of(slot.raw, slot.pgid)
        if has_header:
            self.misplaced.add(slot.high or END)
            detail = "the page is malformed or belongs elsewhere"
        elif slot.pgid * self.file.page_size in self.file.bad_blocks.starts:
            detail = "the page cannot be read from the disk"
        else:
            detail = "the page has no valid header" if slot.raw else "the page is outside the file"
        self.damage[slot.pgid] = detail
        self.lost_depths.add(slot.depth)
        # The parent's key may be damaged too, so it bounds the gap only if it directly continues the last record.
        first = slot.first
        if first and not has_header and leaves.KEY.fullmatch(first) and first[:17] > self._previous:
            self._open_gap(first[:17] if ranges.follows(self._previous, first, 0) else None)
        else:
            self._open_gap()

    def _open_gap(self, low: bytes | None = None, item: Item | None = None) -> None:
        if self._low is None:
            self._low, self._hole = max(low or START, ranges.after(self._previous)), []
        if item and self._hole is not None:
            self._hole.append(item)
        else:
            self._hole = None

    def _close_gap(self, high: bytes) -> None:
        if self._low is None:
            return
        gap = Gap(self._low if self._low < high else ranges.after(self._previous), high)
        self.gaps.append(gap)
        if self._hole:
            self.holes[gap] = self._hole
            if not self._previous and high != END:  # each damaged record accounts for at most one revision
                self.starts_late |= main_of(high) > max(self._compact, 1) + 1 + len(self._hole)
        self._low = None


def records_in(held: pieces.Pieces, load: Callable[[pieces.Piece], bytes], low: bytes, high: bytes) -> Iterator[Record]:
    """Yield the records of ``held`` in [``low``, ``high``), in order."""
    for piece in held.between(low, high):
        raw = load(piece)
        for start, middle, end in (pages.elements(raw) or ()) if piece.elements else [(0, piece.key_size, len(raw))]:
            if low <= raw[start:middle] < high:
                yield Record(raw[start:middle], raw[middle:end])


def split(file: pages.PageFile, piece: pieces.Piece) -> Iterator[pieces.Piece]:
    """Yield a piece for each record of ``piece``."""
    if not piece.elements:
        yield piece
        return
    raw = file.read(piece.offset, piece.size)
    for start, middle, end in pages.elements(raw) or ():
        yield pieces.of_record(Item(raw[start:middle], start, end, b"", values.SOUND), piece.offset, piece.origin)
