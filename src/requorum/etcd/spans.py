"""Sets of integers, such as revisions and raft indexes, as sorted lists of inclusive ranges.

Ranges are stored instead of members, because one range can span hundreds of millions of entries.
"""

from bisect import bisect_left
from typing import Iterable, Iterator, List, Optional, Sequence, Tuple, Union, overload

Span = Tuple[int, int]
ENDLESS = 1 << 63


def merged(spans: Iterable[Span]) -> List[Span]:
    """Return the union of any ranges."""
    return merged_in_order(sorted(spans))


def merged_in_order(spans: Iterable[Span]) -> List[Span]:
    """Return the union of sorted ranges, without holding them all in memory."""
    result: List[Span] = []
    for first, last in spans:
        if first > last:
            continue
        if not result or first > result[-1][1] + 1:
            result.append((first, last))
        elif last > result[-1][1]:
            result[-1] = (result[-1][0], last)
    return result


def common(left: Sequence[Span], right: Sequence[Span]) -> List[Span]:
    """Return the intersection of two small sets."""
    return [(max(a, c), min(b, d)) for a, b in left for c, d in right if a <= d and c <= b]


def minus(spans: Iterable[Span], others: Iterable[Span]) -> List[Span]:
    """Return the members of any ``spans`` that are in none of ``others``."""
    remaining = merged(spans)
    for low, high in merged(others):
        kept: List[Span] = []
        for first, last in remaining:
            if first < low:
                kept.append((first, min(last, low - 1)))
            if last > high:
                kept.append((max(first, high + 1), last))
        remaining = kept
    return remaining


def span_at(spans: Sequence[Span], number: int) -> Optional[Span]:
    """Return the range that contains ``number``, or None."""
    position = bisect_left(spans, (number + 1,))
    return spans[position - 1] if position and number <= spans[position - 1][1] else None


def covers(spans: Sequence[Span], first: int, last: int) -> bool:
    """Return whether the set has every number from ``first`` to ``last``."""
    span = span_at(spans, last)
    return first > last or (span is not None and span[0] <= first)


class Indexes(Sequence[int]):
    """An ascending sequence of indexes that behaves like a tuple. ``ranges`` holds inclusive (first, last) pairs."""

    def __init__(self, ranges: Iterable[Span] = ()) -> None:
        self.ranges = tuple(ranges)

    def __len__(self) -> int:
        return sum(last - first + 1 for first, last in self.ranges)

    def __iter__(self) -> Iterator[int]:
        for first, last in self.ranges:
            yield from range(first, last + 1)

    def __contains__(self, index: object) -> bool:
        return isinstance(index, int) and any(first <= index <= last for first, last in self.ranges)

    @overload
    def __getitem__(self, position: int) -> int: ...
    @overload
    def __getitem__(self, position: slice) -> Tuple[int, ...]: ...
    def __getitem__(self, position: Union[int, slice]) -> Union[int, Tuple[int, ...]]:
        if isinstance(position, slice):
            return tuple(self[number] for number in range(*position.indices(len(self))))
        offset = position if position >= 0 else position + len(self)
        for first, last in self.ranges:
            if 0 <= offset <= last - first:
                return first + offset
            offset -= last - first + 1
        raise IndexError(position)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Indexes):
            return self.ranges == other.ranges
        return isinstance(other, tuple) and len(other) == len(self) and all(a == b for a, b in zip(self, other))

    def __hash__(self) -> int:
        return hash(self.ranges)

    def __repr__(self) -> str:
        return f"Indexes({self.ranges})"


NO_INDEXES = Indexes()
"""The empty set of indexes."""
