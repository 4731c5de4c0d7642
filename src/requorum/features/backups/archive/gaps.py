"""Find the times that the WAL archive cannot restore, and their causes. No entry is read."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from requorum.features.backups.archive import layout
from requorum.features.backups.archive.layout import Period, Piece, Span
from requorum.features.backups.stores.base import Store, StoreError

_MAX_INTERVAL = 3700.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """The stretch between two Unix times. It is ``ongoing`` if no period follows it."""

    since: float
    until: float
    cause: str
    ongoing: bool = False


def find_gaps(periods: Sequence[Period], spans: Sequence[Span], pieces: Mapping[Store, Sequence[Piece]]) -> list[Gap]:
    """Return the gaps between, within and after the periods. The archive must not be empty."""
    gaps, furthest = [], periods[0] if periods else None
    for period in periods[1:]:  # periods can overlap, as after a rollback
        assert furthest
        is_joined = period.since < furthest.until or not layout.hole_after(furthest.span, spans)
        if furthest.until < period.since or not is_joined:
            cause = _cause(furthest, period, spans, pieces)
            gaps.append(Gap(since=furthest.until, until=period.since, cause=cause))
        furthest = period if period.until >= furthest.until else furthest
    gaps += [gap for period in periods for gap in _undated(period)]
    reached, newest = max((period.until for period in periods), default=0), max(span.until for span in spans)
    hole = layout.hole_after(furthest.span, spans) if furthest else ""
    if hole or reached < newest:
        since = reached or min(piece.modified for listed in pieces.values() for piece in listed)
        cause = hole or "no usable backup precedes these entries"
        gaps.append(Gap(since=since, until=max(newest, since), cause=cause, ongoing=True))
    return gaps


def _undated(period: Period) -> Iterator[Gap]:
    """Yield the long stretches without a shipment. Their entries are there, but their times are unknown."""
    known = period.since
    for piece in period.span.pieces:
        if piece.since > known + _MAX_INTERVAL:
            cause = "nothing was shipped meanwhile, so these writes can be restored by revision, but not by time"
            yield Gap(since=known, until=piece.since, cause=cause)
        known = max(known, piece.until)


def _cause(earlier: Period, later: Period, spans: Sequence[Span], pieces: Mapping[Store, Sequence[Piece]]) -> str:
    if hole := layout.hole_after(earlier.span, spans):
        return hole
    series = later.span.series
    if all(base.id != series.base for base in later.bases):
        return f"the backup {series.base} is gone or damaged"
    for store in pieces:
        with contextlib.suppress(StoreError):
            return layout.read_cause(store, series)
    return "the archive began again"
