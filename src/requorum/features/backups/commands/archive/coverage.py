"""Describe the times that the WAL archive can restore, and the gaps between them. No entry is read."""

from collections.abc import Mapping, Sequence

from requorum.base.serialization.times import format_time
from requorum.features.backups.archive.gaps import find_gaps
from requorum.features.backups.archive.layout import Piece
from requorum.features.backups.reports.backup_list import ArchiveGap, ArchivePeriod, ListedArchive
from requorum.features.backups.stores.base import Store
from requorum.features.backups.timelines.history import History


def describe(pieces: Mapping[Store, Sequence[Piece]], history: History) -> ListedArchive | None:
    """Describe what the objects in all stores restore together, or return None if there are none."""
    everything = [piece for listed in pieces.values() for piece in listed]
    if not everything:
        return None
    spans, periods = history.spans, history.periods()
    gaps = [
        ArchiveGap(since=format_time(gap.since), until=format_time(gap.until), cause=gap.cause, ongoing=gap.ongoing)
        for gap in find_gaps(periods, spans, pieces)
    ]
    return ListedArchive(
        periods=tuple(
            ArchivePeriod(
                since=format_time(period.since),
                until=format_time(period.until),
                base=period.bases[0].id,
                first=period.bases[0].manifest.index,
                last=period.span.last,
            )
            for period in periods
        ),
        gaps=tuple(sorted(gaps, key=lambda gap: gap.since)),
        objects=len({piece.key for piece in everything}),
        size=sum({piece.key: piece.size for piece in everything}.values()),
    )
