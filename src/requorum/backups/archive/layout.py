"""Name the objects of the WAL archive, and work out from a listing alone what they can restore.

CLUSTER/wal/BASE-CLUSTERID/FIRST-LAST-rREVISION-SINCE-UNTIL.wal
CLUSTER/wal/BASE-CLUSTERID/started.txt

Each directory is one series, which begins with the backup BASE. An archiver adds to it only after it has found the
series' last request in the member's WAL, so all its objects have the same entry at each index, and may overlap.
"""

import datetime
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property

from requorum.backups import catalog
from requorum.backups.manifest import Manifest, timestamp
from requorum.backups.selection import SKEW, Backup
from requorum.backups.stores.base import StoredObject

DIRECTORY = "wal"
STARTED = "started.txt"
OVERLAP = 64
"""How many entries before a backup are kept with it. Their writes prove that the entries after it belong to it."""
_TIME = "[0-9]{8}T[0-9]{6}Z"
_KEY = re.compile(
    rf"([\w.-]+)/{DIRECTORY}/({_TIME}-[0-9a-f]{{6}})-([0-9a-f]{{1,16}})/"
    rf"([0-9]{{1,18}})-([0-9]{{1,18}})-r([0-9]{{1,15}})-({_TIME})-({_TIME})\.wal"
)


@dataclass(frozen=True, slots=True, order=True)
class Series:
    """One directory of the archive. ``base`` is the ID of the backup that it began with, which may be gone."""

    base: str
    cluster_id: str
    cluster: str

    def key(self, name: str) -> str:
        """Return the key of one of its objects."""
        return f"{self.cluster}/{DIRECTORY}/{self.base}-{self.cluster_id}/{name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece:
    """An object with the entries ``first`` to ``last``. It has none if ``first`` is higher.

    The series has every write that was acknowledged before the Unix time ``until`` by entry ``last``. The cluster was
    then at ``revision``. ``since`` is the same time for the object's first shipment. A time of 0 is unknown.
    """

    series: Series
    first: int
    last: int
    revision: int
    since: float
    until: float
    size: int = 0
    modified: float = 0.0

    @property
    def key(self) -> str:
        """The object's key."""
        times = (datetime.datetime.fromtimestamp(time, datetime.UTC) for time in (self.since, self.until))
        since, until = (f"{time:%Y%m%dT%H%M%SZ}" for time in times)
        return self.series.key(f"{self.first:012}-{self.last:012}-r{self.revision}-{since}-{until}.wal")


@dataclass(frozen=True)
class Span:
    """The objects of one series that have consecutive entries, in order."""

    series: Series
    pieces: tuple[Piece, ...]

    @cached_property
    def first(self) -> int:
        """The first entry."""
        return self.pieces[0].first

    @cached_property
    def end(self) -> Piece:
        """The object that reaches furthest."""
        return max(self.pieces, key=lambda piece: (piece.last, piece.modified, piece.until))

    @cached_property
    def last(self) -> int:
        """The last entry."""
        return self.end.last

    @cached_property
    def first_stored(self) -> float:
        """When the store received the oldest object."""
        return min(piece.modified for piece in self.pieces)

    @cached_property
    def revision(self) -> int:
        """The highest revision that the cluster was seen at."""
        return max(piece.revision for piece in self.pieces)

    @cached_property
    def until(self) -> float:
        """The time before which every acknowledged write is included. A fast clock cannot put it after the store's."""
        return max(min(piece.until, piece.modified) for piece in self.pieces)


@dataclass(frozen=True, slots=True)
class Period:
    """A span with the usable backups that it continues, oldest first. Any point from the first one on can be restored."""

    span: Span
    bases: tuple[Backup, ...]

    @property
    def since(self) -> float:
        """When the first base was taken."""
        return self.bases[0].taken

    @property
    def until(self) -> float:
        """The time before which every acknowledged write can be restored."""
        return max(self.span.until, self.since)


def pieces_in(objects: Iterable[StoredObject]) -> list[Piece]:
    """Return the archive's objects in a listing, in the order of their entries. Foreign files are ignored."""
    pieces = []
    for stored in objects:
        if (match := _KEY.fullmatch(stored.key)) and int(match[4]) <= int(match[5]) + 1:
            piece = Piece(
                series=Series(match[2], match[3], match[1]),
                first=int(match[4]),
                last=int(match[5]),
                revision=int(match[6]),
                since=catalog.id_time(match[7]),
                until=catalog.id_time(match[8]),
                size=stored.size,
                modified=stored.modified,
            )
            if piece.key == stored.key:
                pieces.append(piece)
    return sorted(pieces, key=order)


def order(piece: Piece) -> tuple[Series, int, int, float]:
    """Return the sort key that puts each object after those that it continues."""
    return piece.series, piece.first, piece.last, piece.until


def spans_of(pieces: Iterable[Piece]) -> list[Span]:
    """Split objects, which may be from several stores, wherever an entry is missing. The newest series comes last."""
    groups: list[list[Piece]] = []
    last = 0
    for piece in sorted(pieces, key=order):
        if not groups or piece.series != groups[-1][0].series or piece.first > last + 1:
            groups.append([])
            last = piece.last
        groups[-1].append(piece)
        last = max(last, piece.last)
    spans = [Span(group[0].series, tuple(group)) for group in groups]
    began = _beginnings(spans)
    return sorted(spans, key=lambda span: began[span.series])


def _beginnings(spans: Sequence[Span]) -> dict[Series, float]:
    """Return when each series began. A fast clock cannot put that after the store received one of its objects."""
    began: dict[Series, float] = {}
    for span in spans:
        earlier = began.get(span.series, catalog.id_time(span.series.base))
        began[span.series] = min(earlier, span.first_stored)
    return began


def timelines_of(manifest: Manifest, spans: Sequence[Span]) -> list[Series]:
    """Return the timelines of a backup's cluster that were current when it was taken, newest first.

    That is the last one to begin, and any that went on beside it, as in another store.
    """
    ours = [span for span in spans if span.series.cluster_id == manifest.cluster_id]
    began = _beginnings(ours)
    earlier = [it for it in began if it.base == manifest.id or began[it] <= timestamp(manifest.time)]
    if not earlier:
        return []
    last = next((series for series in earlier if series.base == manifest.id), earlier[-1])
    first_time = min(piece.since or piece.modified for span in ours if span.series == last for piece in span.pieces)
    beside = [span.series for span in ours if span.series in earlier[: earlier.index(last)] and span.until > first_time]
    return [*dict.fromkeys([last, *reversed(beside)])]


def span_after(manifest: Manifest, spans: Sequence[Span]) -> Span | None:
    """Return the span that continues a backup furthest, as far as names and times show. Only its entries can prove that."""
    timelines, index, found = timelines_of(manifest, spans), manifest.index, []
    for span in spans:
        if span.series in timelines and span.first <= index + 1 and index <= span.last:
            # A cluster that was wiped keeps its ID. Entries that were stored before a backup began cannot follow it.
            later = [max(piece.modified, piece.until) for piece in span.pieces if piece.last > index]
            if span.series.base == manifest.id or not later or min(later) + SKEW >= timestamp(manifest.time):
                found.append(span)
    return max(found, key=lambda span: (span.until, span.last), default=None)


def hole_after_backup(manifest: Manifest, spans: Sequence[Span]) -> str:
    """Describe the missing entries that keep a backup and its span from reaching later entries, or return ""."""
    if span := span_after(manifest, spans):
        return hole_after(span, spans)
    return _hole(timelines_of(manifest, spans), manifest.index, spans)


def periods_of(spans: Sequence[Span], backups: Iterable[Backup]) -> list[Period]:
    """Return the spans that continue a usable backup, oldest first."""
    bases: dict[int, list[Backup]] = {}
    for backup in sorted(backups, key=lambda backup: (backup.manifest.index, backup.taken)):
        if backup.usable and (span := span_after(backup.manifest, spans)):
            bases.setdefault(id(span), []).append(backup)
    periods = [Period(span, tuple(bases[id(span)])) for span in spans if id(span) in bases]
    return sorted(periods, key=lambda period: (period.since, period.until))


def hole_after(span: Span, spans: Sequence[Span]) -> str:
    """Describe the missing entries between a span and the rest of its series, or return "" if it is the last."""
    return _hole([span.series], span.last, spans)


def _hole(timelines: Sequence[Series], last: int, spans: Sequence[Span]) -> str:
    following = [span.first for span in spans if span.series in timelines and span.first > last + 1]
    return f"the objects with entries {last + 1} to {min(following) - 1} are missing" if following else ""
