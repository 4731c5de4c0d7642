"""Find where an archiver continues in a store, or why it needs a new base."""

from collections.abc import Callable, Sequence

from requorum.backups.archive import layout, shipments
from requorum.backups.archive.layout import Span
from requorum.backups.archive.shipments import Header
from requorum.backups.catalog import Altered
from requorum.backups.selection import Backup
from requorum.backups.stores.base import Missing, Store

_EMPTY = "the archive was empty"
_REBUILT = "the cluster was restored or rebuilt"
EXPECTED_CAUSES = (_EMPTY, _REBUILT)
"""The causes of a new series that need no warning."""
_MAX_READS = 3


class NeedsBase(Exception):
    """No series can be continued."""


def span_to_continue(spans: Sequence[Span], backups: Sequence[Backup], cluster_id: str) -> Span:
    """Return the entries that follow the newest of ``backups`` in a cluster's newest series. Raises NeedsBase."""
    if not spans:
        raise NeedsBase(_EMPTY)
    if not (ours := [span for span in spans if span.series.cluster_id == cluster_id]):
        raise NeedsBase(_REBUILT)
    series = ours[-1].series
    indexes = [it.manifest.index for it in backups if series in layout.timelines_of(it.manifest, spans)]
    reachable = [span for span in ours if span.series == series and span.first <= max([-1, *indexes]) + 1]
    if not indexes or not reachable:
        raise NeedsBase("no usable backup precedes the archived entries")
    return reachable[-1]


def last_header(store: Store, span: Span, warn: Callable[[str], None]) -> Header:
    """Return the header of the last shipment in a span that can be read. Raises NeedsBase or StoreError."""
    for piece in sorted(span.pieces, key=lambda piece: (-piece.last, -piece.modified, -piece.until))[:_MAX_READS]:
        try:
            headers = [shipment.header for shipment in shipments.read(store, piece)]
        except Missing:
            continue
        except Altered as err:
            warn(f"{err.message.removeprefix(f'{store.url}: ')}; its entries are shipped again")
            continue
        return max(headers, key=lambda header: (header.last, header.complete_at))
    raise NeedsBase("the last objects of the archive cannot be read")
