"""Set operations on WAL indexes. Sets are stored as ranges, because a cluster can have hundreds of millions of entries."""

from collections.abc import Iterable

from requorum.evidence.model import IndexRange

IndexSet = tuple[IndexRange, ...]


def union(*sets: Iterable[IndexRange]) -> IndexSet:
    """Return the union of ``sets`` as sorted, non-overlapping ranges."""
    merged: list[IndexRange] = []
    for span in sorted(
        (span for ranges in sets for span in ranges if span.first <= span.last), key=lambda span: span.first
    ):
        if merged and span.first <= merged[-1].last + 1:
            merged[-1] = IndexRange(first=merged[-1].first, last=max(merged[-1].last, span.last))
        else:
            merged.append(span)
    return tuple(merged)


def minus(ranges: Iterable[IndexRange], other: Iterable[IndexRange]) -> IndexSet:
    """Return the indexes in ``ranges`` that are not in ``other``."""
    remaining = list(union(ranges))
    for removed in union(other):
        kept: list[IndexRange] = []
        for span in remaining:
            if removed.last < span.first or removed.first > span.last:
                kept.append(span)
                continue
            if span.first < removed.first:
                kept.append(IndexRange(first=span.first, last=removed.first - 1))
            if span.last > removed.last:
                kept.append(IndexRange(first=removed.last + 1, last=span.last))
        remaining = kept
    return tuple(remaining)


def within(ranges: Iterable[IndexRange], first: int, last: int) -> IndexSet:
    """Return the indexes in ``ranges`` from ``first`` to ``last``, inclusive."""
    return tuple(
        IndexRange(first=max(span.first, first), last=min(span.last, last))
        for span in ranges
        if span.last >= first and span.first <= last
    )


def count(ranges: Iterable[IndexRange]) -> int:
    """Return the total number of indexes in ``ranges``."""
    return sum(span.count for span in ranges)
