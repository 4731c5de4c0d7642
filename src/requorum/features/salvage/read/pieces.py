"""A compact index of the leaves and single records that go into the snapshot. Their bytes stay on disk."""

import struct
from bisect import bisect_left
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from requorum.features.salvage.model import END, START, Origin
from requorum.features.salvage.read.leaves import Item

ORIGINS = tuple(Origin)
TREE, OLDER_TREE, ORPHAN, PARTIAL_LEAF = range(len(ORIGINS))
_PACKED = struct.Struct(">17sHB17sQQH")


class Piece(NamedTuple):
    """A whole leaf with ``elements`` records or, if that is 0, one record.

    ``first`` and ``last`` are revision keys without the deletion mark, and ``key_size`` is the first one's full size.
    ``origin`` is a position in ``ORIGINS``, or beyond it for another input.
    """

    first: bytes
    origin: int
    key_size: int
    last: bytes
    offset: int
    size: int
    elements: int

    @property
    def key(self) -> bytes:
        """The first key, as stored."""
        return self.first.ljust(self.key_size, b"t")


def of_record(item: Item, base: int, origin: int) -> Piece:
    """Return the piece for one record of a buffer that was read at offset ``base``."""
    return Piece(item.key[:17], origin, len(item.key), item.key[:17], base + item.start, item.end - item.start, 0)


class Pieces:
    """Pieces in key order, at about 100 bytes each."""

    def __init__(self) -> None:
        self._packed: list[bytes] = []
        self._sorted = True

    def add(self, piece: Piece) -> None:
        """Add a piece."""
        self._packed.append(_PACKED.pack(*piece))
        self._sorted = False

    def extend(self, other: "Pieces") -> None:
        """Add the pieces of ``other``."""
        self._packed += other._packed
        self._sorted = False

    def __iter__(self) -> Iterator[Piece]:
        """Yield every piece. This runs no Python code per piece, unlike :meth:`between`."""
        return map(partial(tuple.__new__, Piece), map(_PACKED.unpack, self._ordered()))

    def between(self, low: bytes = START, high: bytes = END) -> Iterator[Piece]:
        """Yield the pieces that overlap [low, high)."""
        packed = self._ordered()
        for position in range(max(bisect_left(packed, low[:17]) - 1, 0), len(packed)):
            piece = Piece._make(_PACKED.unpack(packed[position]))
            if piece.first >= high:
                return
            if piece.last >= low[:17]:
                yield piece

    def last_before(self, low: bytes) -> bytes:
        """Return the last key of the piece that precedes ``between(low)``, or START if there is none."""
        packed = self._ordered()
        position = bisect_left(packed, low[:17])
        ends = (Piece._make(_PACKED.unpack(raw)).last for raw in packed[max(position - 2, 0) : position])
        return max((last for last in ends if last < low[:17]), default=START)

    def remove(self, low: bytes, high: bytes) -> None:
        """Remove the pieces that start in [low, high)."""
        packed = self._ordered()
        del packed[bisect_left(packed, low) : bisect_left(packed, high)]

    @property
    def last(self) -> bytes:
        """The highest key, or START if there is none."""
        return Piece._make(_PACKED.unpack(self._ordered()[-1])).last if self._packed else START

    def _ordered(self) -> list[bytes]:
        if not self._sorted:
            self._packed.sort()
            self._sorted = True
        return self._packed
