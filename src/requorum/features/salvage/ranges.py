"""Arithmetic on ranges of revision keys."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter

from requorum.features.salvage.model import START, Gap

_HIGH = attrgetter("high")


def after(key: bytes) -> bytes:
    """Return the lowest revision key above ``key``."""
    return (int.from_bytes(key[:17], "big") + 1).to_bytes(17, "big") if key else START


def of_key(key: bytes) -> Gap:
    """Return the range that can hold only the record under a revision key."""
    return Gap(key[:17], after(key))


def follows(previous: bytes, key: bytes, compact: int) -> bool:
    """Return whether ``key`` can come directly after ``previous`` in a db that is compacted at ``compact``."""
    main = int.from_bytes(key[:8])
    if main <= compact:
        return True
    if key[9:17] == b"\0\0\0\0\0\0\0\0":
        return main - 1 == max(int.from_bytes(previous[:8]), compact, 1)
    return int.from_bytes(key[:17]) == int.from_bytes(previous[:17]) + 1


def union(ranges: Iterable[Gap]) -> list[Gap]:
    """Return the same keys as sorted, disjoint ranges."""
    merged: list[Gap] = []
    for gap in sorted(ranges, key=lambda gap: gap.low):
        if merged and gap.low <= merged[-1].high:
            merged[-1] = Gap(merged[-1].low, max(merged[-1].high, gap.high))
        elif gap.low < gap.high:
            merged.append(gap)
    return merged


def overlapping(gaps: Sequence[Gap], low: bytes, high: bytes) -> range:
    """Return the positions of the sorted, disjoint ``gaps`` that overlap [low, high)."""
    stop = bisect_right(gaps, False, key=lambda gap: gap.low >= high)
    return range(bisect_right(gaps, low, key=_HIGH), stop)


def intersects(gaps: Sequence[Gap], low: bytes, high: bytes) -> bool:
    """Return whether one of the sorted, disjoint ``gaps`` overlaps [low, high)."""
    position = bisect_right(gaps, low, key=_HIGH)
    return position < len(gaps) and gaps[position].low < high


def contains(gaps: Sequence[Gap], key: bytes) -> bool:
    """Return whether ``key`` lies in one of the sorted, disjoint ``gaps``."""
    return intersects(gaps, key, key + b"\0")


def subtract(gaps: Iterable[Gap], covered: Iterable[Gap]) -> list[Gap]:
    """Return the parts of ``gaps`` that are outside ``covered`` and can hold a record."""
    covers, left = union(covered), []
    for gap in union(gaps):
        low = gap.low
        for position in overlapping(covers, gap.low, gap.high):
            left.append(Gap(low, covers[position].low))
            low = covers[position].high
        left.append(Gap(low, gap.high))
    return [gap for gap in left if gap.low < gap.high and (gap.last is None or gap.last >= 2)]
