"""Keep the archive small: merge its small objects, and delete the entries that no retained backup needs.

Merging needs no lock, and no key other than the signing key.

Invariant: a merge deletes only objects whose entries are all in the object that it has just written.

Invariant: objects are deleted only from the start of a series, so a prune never leaves a gap inside a period.
"""

import functools
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.features.backups.archive import layout, shipments
from requorum.features.backups.archive.layout import Period, Piece, Series, Span
from requorum.features.backups.archive.shipments import Shipment
from requorum.features.backups.catalog import Altered
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores import signed
from requorum.features.backups.stores.base import Missing, Store, put_retrying
from requorum.hosts.parallel import parallel_map

MERGE_SECONDS = 900
"""The shipments of each quarter of an hour become one object, which gives 96 a day."""
_MAX_MERGED_BYTES = 512 << 20
_PARALLEL_DELETES = 4
_BATCH = 8


class Unmergeable(Altered):
    """The object ``piece`` is damaged."""

    piece: Piece


def groups_to_merge(spans: Sequence[Span]) -> Iterator[list[Piece]]:
    """Yield the groups of objects to merge, newest first. The last quarter of an hour of a series may still grow."""
    for span in reversed(spans):
        periods = itertools.groupby(span.pieces, key=lambda piece: piece.until // MERGE_SECONDS)
        for group in reversed([[*pieces] for _, pieces in periods][:-1]):
            sizes = itertools.accumulate(piece.size for piece in group)
            parts = itertools.groupby(zip(sizes, group, strict=True), key=lambda pair: pair[0] // _MAX_MERGED_BYTES)
            for _, part in parts:
                yield from (
                    [*whole.pieces] for whole in layout.spans_of(piece for _, piece in part) if len(whole.pieces) > 1
                )


def merge_intact(store: Store, group: Sequence[Piece]) -> list[Unmergeable]:
    """Merge a group around its damaged objects, and return their errors. Raises any other StoreError."""
    try:
        merge(store, group)
    except Unmergeable as err:
        rest = layout.spans_of(piece for piece in group if piece != err.piece)
        return [err, *(other for span in rest if len(span.pieces) > 1 for other in merge_intact(store, span.pieces))]
    return []


def merge(store: Store, group: Sequence[Piece]) -> None:
    """Replace consecutive objects with one. Raises Unmergeable, or another StoreError."""
    if any(piece.signatures for piece in group) and not signed.can_sign(store):
        return  # the result would not be trusted
    merged = replace(
        group[0],
        last=max(piece.last for piece in group),
        revision=max(piece.revision for piece in group),
        since=min(piece.since for piece in group),
        until=max(piece.until for piece in group),
    )
    try:
        put_retrying(store, merged.key, lambda: (shipment.encode() for shipment in _needed(store, group)))
    except Missing:
        return  # another archiver has merged them, or a prune has deleted them
    replaced = [piece for piece in group if piece.key != merged.key]
    parallel_map(functools.partial(_delete, store), replaced, limit=_PARALLEL_DELETES)


def _delete(store: Store, piece: Piece) -> None:
    for key in (piece.key, *piece.signatures):
        store.delete(key)


def _needed(store: Store, group: Sequence[Piece]) -> Iterator[Shipment]:
    """Yield the shipments, without repeated entries, and with only the last of those that merely confirm a time."""
    reached, idle = group[0].first - 1, None
    for piece in group:
        try:
            for shipment in shipments.read(store, piece):
                header = shipment.header
                if header.last > reached:
                    yield from filter(None, (idle, shipment))
                    reached, idle = header.last, None
                elif header.last == reached and (idle is None or header.complete_at > idle.header.complete_at):
                    idle = Shipment(replace(header, first=reached + 1, size=0, plain_size=0), b"")
        except Altered as err:
            damaged = Unmergeable(err.message, hint=err.advice)
            damaged.piece = piece
            raise damaged from None
    yield from filter(None, [idle])


@dataclass(frozen=True, slots=True)
class Expiry:
    """The objects to delete in order, and the spans that remain."""

    due: tuple[Piece, ...] = ()
    remaining: tuple[Span, ...] = ()


def needed_bases(periods: Sequence[Period], seconds: float, now: float) -> set[str]:
    """Return the backups without which a time in the last ``seconds`` could no longer be restored."""
    return {period.bases[0].id for period in _window(periods, seconds, now)}


def _window(periods: Sequence[Period], seconds: float, now: float) -> list[Period]:
    """Cut periods down to what keeps the last ``seconds`` restorable. They end with the archive, in case it has stalled."""
    cutoff = min(now, max((period.until for period in periods), default=now)) - seconds
    kept = []
    for period in periods:
        if period.until >= cutoff:
            start = max((number for number, base in enumerate(period.bases) if base.taken <= cutoff), default=0)
            kept.append(Period(period.span, period.bases[start:]))
    return kept


def plan_expiry(
    spans: Sequence[Span],
    periods: Sequence[Period],
    always: Sequence[Period],
    others: Sequence[Backup],
    seconds: float,
    now: float,
) -> Expiry:
    """Decide what the ``periods`` of the kept backups no longer need. If ``seconds`` is 0, they need all their entries.

    A series that is newer than every period is left alone, because its base may have been stored after the listing.
    So are the series of the clusters of ``others``. The periods in ``always`` are kept at any age.
    """
    starts: dict[Series, int] = {}
    for period in (*always, *(_window(periods, seconds, now) if seconds else periods)):
        first = period.bases[0].manifest.index - layout.OVERLAP
        starts[period.span.series] = min(starts.get(period.span.series, first), first)
    newest = max((number for number, span in enumerate(spans) if span.series in starts), default=0)
    foreign = {backup.manifest.cluster_id for backup in others}
    due: list[Piece] = []
    for number, span in enumerate(spans):
        if span.series in starts:
            due += [piece for piece in span.pieces if piece.last < starts[span.series]]
        elif number < newest and span.series.cluster_id not in foreign:
            due += span.pieces
    remaining = {piece for span in spans for piece in span.pieces} - set(due)
    return Expiry(tuple(due), tuple(layout.spans_of(remaining)))


def expire(store: Store, expiry: Expiry, diverged: Sequence[Series] = ()) -> None:
    """Delete the expired objects, oldest first, and merge the rest. Raises StoreError."""
    for start in range(0, len(expiry.due), _BATCH):
        parallel_map(functools.partial(_delete, store), expiry.due[start : start + _BATCH])
    for series in {piece.series for piece in expiry.due} - {span.series for span in expiry.remaining}:
        if series not in diverged:  # nothing else shows that wipe
            store.delete(series.key(layout.STARTED))
    for group in groups_to_merge(expiry.remaining):
        merge_intact(store, group)  # the archiver and `backup verify` report damage
