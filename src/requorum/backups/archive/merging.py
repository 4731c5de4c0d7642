"""Merge the archive's small objects. This needs no key and no lock.

Invariant: a merge deletes only objects whose entries are all in the object that it has just written.
"""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.backups.archive import layout, shipments
from requorum.backups.archive.layout import Piece, Span
from requorum.backups.archive.shipments import Shipment
from requorum.backups.catalog import Altered
from requorum.backups.stores.base import Missing, Store, put_retrying
from requorum.hosts.parallel import parallel_map

MERGE_SECONDS = 900
"""The shipments of each quarter of an hour become one object, which gives 96 a day."""
_MAX_MERGED_BYTES = 512 << 20
_PARALLEL_DELETES = 4


class Unmergeable(Altered):
    """The object ``piece`` is damaged."""

    piece: Piece


def groups_to_merge(spans: Sequence[Span]) -> Iterator[list[Piece]]:
    """Yield the groups of objects to merge, newest first. The last quarter of an hour of a timeline may still grow."""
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
    parallel_map(store.delete, [piece.key for piece in group if piece.key != merged.key], limit=_PARALLEL_DELETES)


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
            damaged = Unmergeable(err.message, hint=err.hint)
            damaged.piece = piece
            raise damaged from None
    yield from filter(None, [idle])
