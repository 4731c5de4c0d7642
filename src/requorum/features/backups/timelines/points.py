"""Find the backup and the last entry that restore a cluster to a time or past a revision. No key is needed."""

import contextlib
import math
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace

from requorum.base.serialization.times import format_time
from requorum.features.backups.archive.bounds import Bounds, Sample
from requorum.features.backups.archive.layout import Period, Piece, Span
from requorum.features.backups.archive.shipments import Header
from requorum.features.backups.catalog import Altered
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import inference

BACKUP_LATENCY_SECONDS = 30.0
"""The longest time from the start of a backup to its snapshot."""
Headers = Callable[[Piece], Iterable[Header]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Mark:
    """What a shipment or a backup shows of the cluster's progress.

    The entries up to ``index`` have every write that was acknowledged before the Unix time ``began``, and none from
    after ``read``. ``revision`` may not include the last ``uncounted`` of them. Entry ``anchor`` has ``request_id``.
    """

    index: int
    revision: int
    began: float
    read: float
    anchor: int
    request_id: str
    uncounted: int = 0
    shipped: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """The state after entry ``index``, which is replayed onto ``base``. The next three fields are as in a Mark.

    - ``limit``: the last archived entry that may also be from before the time.
    - ``covered``: whether the archive has every entry from before the time.
    - ``archived``: whether the archive continues ``base`` at all.
    - ``last_seen``: the last time at which the span or the backup shows the cluster running.
    """

    base: Backup
    index: int
    revision: int
    began: float
    read: float
    limit: int
    covered: bool
    archived: bool
    last_seen: float
    marks: tuple[Mark, ...]

    def describe(self, time: float) -> str:
        """Say how close the point is to ``time``."""
        is_base = self.index == self.base.manifest.index
        name = f"the backup {self.base.id}" if is_base else f"entry {self.index} of the WAL archive"
        text = f"{format_time(time)} is taken as {name}, which has no later write"
        if self.covered and self.limit == self.index:
            return f"{text}, and every earlier one"
        if not self.began:
            return f"{text}; it is unknown how many earlier writes it lacks"
        return f"{text}; writes from the {math.ceil(time - self.began // 1)} s after {format_time(self.began)} may be missing"


def mark_of_backup(backup: Backup) -> Mark:
    """Return a backup's mark. Its own time is rounded down, and a copied store's is too late."""
    manifest = backup.manifest
    return Mark(
        index=manifest.index,
        revision=manifest.revision,
        began=min(backup.taken, backup.stored),
        read=min(max(backup.taken + 1, backup.stored), backup.taken + BACKUP_LATENCY_SECONDS),
        anchor=manifest.index,
        request_id=manifest.request_id,
    )


def mark_of_shipment(header: Header) -> Mark:
    """Return a shipment's mark."""
    return Mark(
        index=header.last,
        revision=header.revision,
        began=header.complete_at,
        read=header.read_at,
        anchor=header.anchor.index,
        request_id=header.anchor.request_id,
        uncounted=header.last - header.first + 1,
        shipped=True,
    )


def marks_around(span: Span, time: float, headers: Headers) -> list[Mark]:
    """Return the marks of the shipments just before and after ``time``. Raises StoreError, but skips damaged objects."""
    marks: list[Mark] = []

    def load(piece: Piece) -> None:
        with contextlib.suppress(Altered):
            marks.extend(map(mark_of_shipment, headers(piece)))

    pieces = sorted(span.pieces, key=lambda piece: (piece.last, piece.until))
    named = Bounds(_named(span))
    following = next((piece for piece in pieces if piece.since > time), None)
    if following:
        load(following)
    for piece in reversed(pieces):
        # Whatever follows an object that is dated later was written later, even if a clock was set back.
        if piece.since <= time and not (following and piece.first > following.last + 1):
            if any(mark.index >= piece.last and named.earliest(mark.index) <= mark.read <= time for mark in marks):
                break
            load(piece)
    return marks


def _named(span: Span) -> list[Sample]:
    """Return what the names of a span's objects show, without reading any."""
    return [(piece.last, max(piece.since, piece.until), math.inf) for piece in span.pieces]


def at_time(
    periods: Sequence[Period],
    backups: Sequence[Backup],
    time: float,
    headers: Headers,
    rolled_back: Collection[int] = (),
) -> Point | None:
    """Return the last shipment or backup that has no write from after ``time``, if any. Raises StoreError.

    ``rolled_back`` has the IDs of the clusters that a rollback gave up.

    Invariant: on one timeline, this is the highest entry that is known to have been written by then. So neither a later
    time nor another shipment or backup gives an older point.
    """
    bases = {base.id for period in periods for base in period.bases}
    found = [_last_in(period.bases, period.span, time, headers) for period in periods]
    found += [_last_in([it], None, time, headers) for it in backups if it.usable and it.id not in bases]
    if not (candidates := [point for point in found if point]):
        return None
    resumed = any(point.covered for point in candidates)
    ended = inference.ended_by(time, backups, periods, rolled_back, resumed=resumed)
    candidates = [point for point in candidates if point.covered or _cluster(point) not in ended] or candidates
    newest = max(candidates, key=lambda point: (point.began, point.read))
    # A wipe keeps the cluster ID, so indexes are compared only between spans and backups that overlap in time.
    peers = [point for point in candidates if _cluster(point) == _cluster(newest) and point.last_seen >= newest.began]
    best = max(peers, key=lambda point: (point.index, point.began))
    furthest = max(
        (point for point in peers if point.limit >= best.index),
        key=lambda point: (point.covered, point.limit, point.archived, point.base.manifest.index),
    )
    return replace(furthest, index=best.index, revision=best.revision, began=best.began, read=best.read)


def _cluster(point: Point) -> str:
    return point.base.manifest.cluster_id


def _last_in(bases: Sequence[Backup], span: Span | None, time: float, headers: Headers) -> Point | None:
    """Return the last point by ``time`` among some backups, oldest first, and the span that continues them."""
    marks = [*map(mark_of_backup, bases), *(marks_around(span, time, headers) if span else ())]
    # Only a shipment's clock was checked against a member's, so a backup's date cannot overrule it.
    samples: list[Sample] = [(mark.index, mark.began if mark.shipped else 0, mark.read) for mark in marks]
    samples += _named(span) if span else []
    index = Bounds(samples).last_by(time)
    if not (usable := [base for base in bases if base.manifest.index <= index]):
        return None
    last = max((mark for mark in marks if mark.index == index and mark.read <= time), key=lambda mark: mark.began)
    complete = [at for at, began, _ in samples if began >= time]
    return Point(
        base=usable[-1],
        index=index,
        revision=last.revision,
        began=last.began,
        read=last.read,
        limit=max(min(complete, default=span.last if span else index), index),
        covered=bool(complete),
        archived=span is not None,
        last_seen=max(last.began, last.read, *(began for _, began, _ in samples)),
        marks=tuple(mark for mark in marks if mark.shipped),
    )


def past_revision(span: Span, revision: int) -> int:
    """Return an entry by which a span has reached ``revision``, or else its last entry."""
    sampled = min((piece.last for piece in span.pieces if piece.revision >= revision), default=span.last)
    # A revision is sampled just after the index, so it can be a little ahead of its own shipment.
    return min((piece.last for piece in span.pieces if piece.last > sampled), default=span.last)


def describe(periods: Sequence[Period]) -> str:
    """Say which times the archive can restore, for an error message."""
    ranges = [f"{format_time(period.since)} to {format_time(period.until)}" for period in periods]
    return f"the WAL archive covers {', '.join(ranges[-4:])}" + (", and earlier periods" if ranges[:-4] else "")
