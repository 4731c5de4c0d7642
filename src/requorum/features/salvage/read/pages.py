"""Read the pages of a bbolt file in which anything may be damaged, including both meta pages."""

import contextlib
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from requorum.etcd import faults
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BRANCH, ELEMENT_SIZE, FREELIST, HEADER, HEADER_SIZE, LEAF
from requorum.etcd.mvcc import dbfile
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, Gap, NothingToSalvage

PAGE_SIZES = tuple(1024 << shift for shift in range(7))
MAX_NODE_BYTES = 64 << 20
"""The most that is read on the word of a page header alone."""
MAX_UNSPLIT = 4
"""bbolt splits a leaf that has more records than this and does not fit in one page (node.go, splitTwo)."""
_CHUNK = 1 << 20
_WINDOW = 120 << 10
_ENOUGH_VOTES = 16

Element = tuple[int, int, int]
"""The offsets of a leaf item's key, its value and its end."""


class Slot(NamedTuple):
    """A place in a tree that should hold a leaf. ``first`` and ``high`` bound its keys, where the parents do."""

    pgid: int
    first: bytes | None
    high: bytes | None
    depth: int
    raw: bytes


class PageFile:
    """An open db. ``metas`` holds its valid meta pages, newest first."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.size = os.fstat(fd).st_size
        if self.size > bbolt.MAX_FILE_BYTES:
            raise NothingToSalvage("the file is larger than any db that etcd could serve")
        self.bad_blocks = faults.BadBlocks()
        self.suspects: set[bytes] = set()
        """The revision keys of well-formed records that were rejected as possibly damaged, compacted or uncommitted."""
        self.metas = sorted(self._metas(), key=lambda meta: -meta.txid)
        self.page_size = self.metas[0].page_size if self.metas else self._detect_page_size()
        self.pages = -(-self.size // self.page_size)
        self.truncated = bool(self.metas) and self.metas[0].size > self.size
        self.is_snapshot = self.size % self.page_size == dbfile.TRAILER and not self.truncated
        self.pages -= self.is_snapshot
        self.has_valid_checksum = False
        """Whether the file is a snapshot whose SHA-256 matches. No value in it is then taken for damage."""
        self._window, self._window_at = b"", 0
        self._head = self.read(0, 2 * self.page_size)

    @property
    def has_loss_mark(self) -> bool:
        """Whether an earlier salvage wrote the file, and lost records."""
        return self._head.startswith(dbfile.LOSS_MARK, dbfile.LOSS_MARK_OFFSET)

    def has_changed(self) -> bool:
        """Return whether a transaction was committed since the file was opened."""
        return self.read(0, len(self._head)) != self._head

    def read(self, offset: int, size: int) -> bytes:
        """Read up to ``size`` bytes. Unreadable blocks are filled with 0xFF and added to ``bad_blocks``."""
        if offset >= self.size:
            return b""
        return faults.read_tolerant(self.fd, min(size, self.size - offset), offset, self.bad_blocks)

    def node(self, pgid: int) -> bytes:
        """Read a page, with its overflow pages if its header is valid."""
        size = self.page_size
        raw = self._buffered(pgid * size, HEADER_SIZE) if pgid >= 2 else b""
        if len(raw) < HEADER_SIZE:
            return raw
        stored, flags, _, overflow = HEADER.unpack(raw)
        wanted = (overflow + 1) * size if stored == pgid else size
        if wanted > MAX_NODE_BYTES:
            found = elements(self._buffered(pgid * size, size)) if flags == LEAF else None
            if not found or not 0 <= wanted - found[-1][2] <= size:
                wanted = MAX_NODE_BYTES
        return self._buffered(pgid * size, wanted)

    def load(self, offset: int, size: int) -> bytes:
        """Read bytes that were readable before. Return nothing if they no longer are."""
        raw, bad = self._buffered(offset, size), self.bad_blocks.starts
        return (
            b""
            if bad and not bad.isdisjoint(range(offset - offset % faults.BLOCK, offset + size, faults.BLOCK))
            else raw
        )

    def _buffered(self, offset: int, size: int) -> bytes:
        """Read through a window that grows while the reads are sequential."""
        start, length = offset - self._window_at, len(self._window)
        if start < 0 or start + size > length:
            ahead = min(4 * length, _WINDOW) if 0 <= start <= 2 * length else 0
            self._window, self._window_at = self.read(offset, max(size, ahead, 3 * self.page_size)), offset
            start = 0
        return self._window[start : start + size]

    def slots(self, root: int, branches: set[int], within: Sequence[Gap] = ()) -> Iterator[Slot]:
        """Yield the leaves under ``root`` (those that overlap ``within``, if given), and any damaged branches.

        The valid branches are added to ``branches``. bbolt keeps a branch's key equal to its child's first key
        (node.go, spill), which exposes most stale and misdirected pages.
        """
        todo: list[tuple[int, bytes | None, bytes | None, int]] = [(root, None, None, 0)]
        while todo:
            pgid, first, limit, depth = todo.pop()
            if within and not ranges.intersects(within, first or START, limit or END):
                continue
            raw = self.node(pgid)
            keys, children = branch(raw, pgid) if raw[8:9] == b"\1" else ([], [])
            if keys and pgid not in branches and first in (None, keys[0]) and (limit is None or keys[-1] < limit):
                branches.add(pgid)
                limits = [*keys[1:], limit]
                todo += [(children[n], keys[n], limits[n], depth + 1) for n in reversed(range(len(keys)))]
            else:
                yield Slot(pgid, first, limit, depth, raw)

    def middle_key(self, root: int) -> bytes:
        """Return a key that divides the tree under ``root`` about in half, or START if it has no valid branch."""
        keys, children = branch(self.node(root), root)
        keys = [key for child in children for key in branch(self.node(child), child)[0]] or keys
        return keys[len(keys) // 2] if keys else START

    def _metas(self) -> Iterator[bbolt.Meta]:
        for offset in (0, *PAGE_SIZES):
            with contextlib.suppress(ValueError):
                meta = bbolt.parse_meta(self.read(offset, 128), int(offset > 0))
                if offset in (0, meta.page_size):
                    yield meta
                    if offset:
                        return

    def _detect_page_size(self) -> int:
        """Return the size at which most page headers hold their own page number."""
        votes: Counter[int] = Counter()
        for start in range(0, self.size, _CHUNK):
            raw = self.read(start, _CHUNK)
            for offset in range(0, len(raw) - HEADER_SIZE, PAGE_SIZES[0]):
                pgid, flags, _, _ = HEADER.unpack_from(raw, offset)
                if pgid and flags in (BRANCH, LEAF) and (start + offset) / pgid in PAGE_SIZES:
                    votes[(start + offset) // pgid] += 1
            if votes.total() >= _ENOUGH_VOTES:
                break
        return votes.most_common(1)[0][0] if votes else 4096


def kind_of(raw: bytes, pgid: int) -> int:
    """Return a page's type, or 0 if its header is not that of page ``pgid``."""
    if len(raw) < HEADER_SIZE:
        return 0
    stored, flags, _, _ = HEADER.unpack_from(raw)
    return flags if stored == pgid and flags in (BRANCH, LEAF, FREELIST) else 0


def branch(raw: bytes, pgid: int) -> tuple[list[bytes], list[int]]:
    """Return the keys and children of a branch, or empty lists if the page is not a well-formed branch."""
    if kind_of(raw, pgid) != BRANCH:
        return [], []
    keys: list[bytes] = []
    children = []
    end = HEADER_SIZE + HEADER.unpack_from(raw)[2] * ELEMENT_SIZE
    if end > len(raw):
        return [], []
    for number, (position, size, child) in enumerate(bbolt.BRANCH_ELEMENT.iter_unpack(raw[HEADER_SIZE:end])):
        key = raw[end : end + size]
        if HEADER_SIZE + number * ELEMENT_SIZE + position != end or len(key) != size or (keys and key <= keys[-1]):
            return [], []
        keys.append(key)
        children.append(child)
        end += size
    return keys, children


def elements(raw: bytes, flags: int = 0) -> list[Element] | None:
    """Return a leaf's items, or None unless they all have ``flags`` and lie end to end, as bbolt writes them.

    Items can extend past the end of ``raw``.
    """
    offset = HEADER_SIZE
    end = offset + int.from_bytes(raw[10:12], "little") * ELEMENT_SIZE
    if end > len(raw) or (end == offset and any(raw[offset:])):
        return None
    found = []
    for stored, position, key, value in bbolt.LEAF_ELEMENT.iter_unpack(raw[offset:end]):
        if stored != flags or offset + position != end or not key:
            return None
        found.append((end, end + key, end + key + value))
        end += key + value
        offset += ELEMENT_SIZE
    return found


def guess_elements(raw: bytes) -> Iterator[Element]:
    """Yield the possible places of the items of a leaf whose element table is damaged. The caller must check each.

    An item counts only if it ends where another begins, or where the padding does, so that none is cut short.
    """
    for count in sorted({int.from_bytes(raw[10:12], "little"), int.from_bytes(raw[20:24], "little") // ELEMENT_SIZE}):
        end = HEADER_SIZE + count * ELEMENT_SIZE
        if end > len(raw):
            continue
        table = list(bbolt.LEAF_ELEMENT.iter_unpack(raw[HEADER_SIZE:end]))
        starts = [HEADER_SIZE + number * ELEMENT_SIZE + element[1] for number, element in enumerate(table)]
        padding = len(raw.rstrip(b"\0"))
        for number, (_, _, key, value) in enumerate(table):
            start, stop = starts[number], starts[number + 1] if number + 1 < count else padding
            following = sum(table[number + 1][2:]) if number + 1 < count else 0
            for begin in (start, end):
                finish = begin + key + value
                if finish == stop or finish + following in (*starts[number + 2 : number + 3], padding, padding + 1):
                    yield begin, begin + key, finish
                    end = finish
                    break
            else:
                if start == end:  # one of the two sizes is wrong
                    for finish in (stop, stop + 1) if stop == padding else (stop,):
                        yield from (
                            (start, middle, finish)
                            for middle in (start + key, finish - value)
                            if start < middle <= finish
                        )
                end = stop
