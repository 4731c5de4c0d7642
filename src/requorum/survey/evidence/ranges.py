"""The operations of :mod:`requorum.etcd.spans` for the index ranges in a survey."""

from collections.abc import Iterable

from requorum.etcd import spans
from requorum.survey.evidence.model import IndexRange

IndexSet = tuple[IndexRange, ...]


def _spans(ranges: Iterable[IndexRange]) -> list[spans.Span]:
    return [(span.first, span.last) for span in ranges]


def _ranges(pairs: Iterable[spans.Span]) -> IndexSet:
    return tuple(IndexRange(first=first, last=last) for first, last in pairs)


def union(*sets: Iterable[IndexRange]) -> IndexSet:
    """Return the union of ``sets`` as sorted, non-overlapping ranges."""
    return _ranges(spans.merged(span for ranges in sets for span in _spans(ranges)))


def minus(ranges: Iterable[IndexRange], other: Iterable[IndexRange]) -> IndexSet:
    """Return the indexes in ``ranges`` that are not in ``other``."""
    return _ranges(spans.minus(_spans(ranges), _spans(other)))


def within(ranges: Iterable[IndexRange], first: int, last: int) -> IndexSet:
    """Return the indexes in ``ranges`` from ``first`` to ``last``, inclusive."""
    return _ranges(spans.common(_spans(ranges), [(first, last)]))


def count(ranges: Iterable[IndexRange]) -> int:
    """Return the total number of indexes in ``ranges``."""
    return sum(span.count for span in ranges)
