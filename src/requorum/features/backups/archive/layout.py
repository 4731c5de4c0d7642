"""Name the objects of the WAL archive, and find the consecutive entries in a listing.

CLUSTER/wal/BASE-CLUSTERID/FIRST-LAST-rREVISION-SINCE-UNTIL.wal
CLUSTER/wal/BASE-CLUSTERID/started.txt

Each directory is one series, which begins with the backup BASE. An archiver adds to it only after it has found the
series' last request in the member's WAL, so all its objects have the same entry at each index, and may overlap.
"""

import contextlib
import datetime
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property

from requorum.features.backups.selection import Backup
from requorum.features.backups.stores import signatures
from requorum.features.backups.stores.base import Archived, Missing, Store, StoredObject, take
from requorum.survey.evidence.backup_ids import id_time

DIRECTORY = "wal"
STARTED = "started.txt"
OVERLAP = 64
"""How many entries before a backup are kept with it. Their writes prove that the entries after it belong to it."""
_TIME = "[0-9]{8}T[0-9]{6}Z"
_MAX_CAUSE = 1000
_SERIES = rf"([\w.-]+)/{DIRECTORY}/({_TIME}-[0-9a-f]{{6}})-([0-9a-f]{{1,16}})/"
_STARTED_KEY = re.compile(_SERIES + re.escape(STARTED))
_KEY = re.compile(rf"{_SERIES}([0-9]{{1,18}})-([0-9]{{1,18}})-r([0-9]{{1,15}})-({_TIME})-({_TIME})\.wal")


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
    ``signatures`` has the keys of its signatures.
    """

    series: Series
    first: int
    last: int
    revision: int
    since: float
    until: float
    size: int = 0
    modified: float = 0.0
    signatures: tuple[str, ...] = ()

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
    """Return the archive's objects in a listing, in the order of their entries. Foreign files are ignored.

    So are unsigned objects, because even their names make claims.
    """
    pieces, objects = [], [stored for stored in objects if not stored.unsigned]
    signed = signatures.by_subject(objects)
    for stored in objects:
        if (match := _KEY.fullmatch(stored.key)) and int(match[4]) <= int(match[5]) + 1:
            piece = Piece(
                series=Series(match[2], match[3], match[1]),
                first=int(match[4]),
                last=int(match[5]),
                revision=int(match[6]),
                since=id_time(match[7]),
                until=id_time(match[8]),
                size=stored.size,
                modified=stored.modified,
                signatures=tuple(signed.get(stored.key, ())),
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
        earlier = began.get(span.series, id_time(span.series.base))
        began[span.series] = min(earlier, span.first_stored)
    return began


def hole_after(span: Span, spans: Sequence[Span]) -> str:
    """Describe the missing entries between a span and the rest of its series, or return "" if it is the last."""
    return hole_in([other for other in spans if other.series == span.series], span.last)


def hole_in(spans: Sequence[Span], last: int) -> str:
    """Describe the missing entries between entry ``last`` and the next of some spans, or return ""."""
    following = [span.first for span in spans if span.first > last + 1]
    return f"the objects with entries {last + 1} to {min(following) - 1} are missing" if following else ""


def read_cause(store: Store, series: Series) -> str:
    """Return why a series began. Raises StoreError."""
    text = take(store.get(series.key(STARTED)), _MAX_CAUSE)[:_MAX_CAUSE].decode(errors="replace")
    return "".join(filter(str.isprintable, text))


def diverged_series(store: Store, objects: Iterable[StoredObject]) -> list[Series]:
    """Return the series that an earlier release began for a cluster that had diverged. Raises StoreError.

    That release stored the fact only in these words.
    """
    found = []
    for match in filter(None, (_STARTED_KEY.fullmatch(stored.key) for stored in objects)):
        series = Series(match[2], match[3], match[1])
        with contextlib.suppress(Missing, Archived):
            if re.search("another request than the archive|before the archive's entry", read_cause(store, series)):
                found.append(series)
    return found
