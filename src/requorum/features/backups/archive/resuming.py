"""Find where an archiver continues in a store, or why it needs a new base."""

from collections.abc import Callable, Sequence

from requorum.features.backups.archive import shipments
from requorum.features.backups.archive.layout import Span
from requorum.features.backups.archive.shipments import Header
from requorum.features.backups.catalog import Altered
from requorum.features.backups.stores.base import Archived, Missing, Store

_EMPTY = "the archive was empty"
_REBUILT = "the cluster was restored or rebuilt"
EXPECTED_CAUSES = (_EMPTY, _REBUILT)
"""The causes of a new series that need no warning."""
_MAX_READS = 3


class NeedsBase(Exception):
    """No series can be continued.

    After a run, ``--follow`` waits up to a minute for that run's own backup before it takes a base.
    """


def why_no_span(spans: Sequence[Span], cluster_id: str) -> NeedsBase:
    """Return the reason why none of a store's spans continues a cluster's newest backup."""
    if not spans:
        return NeedsBase(_EMPTY)
    if all(span.series.cluster_id != cluster_id for span in spans):
        return NeedsBase(_REBUILT)
    return NeedsBase("no usable backup precedes the archived entries")


def last_header(store: Store, span: Span, warn: Callable[[str], object] = str) -> Header:
    """Return the header of the last shipment in a span that can be read. Raises NeedsBase or StoreError."""
    for piece in sorted(span.pieces, key=lambda piece: (-piece.last, -piece.modified, -piece.until))[:_MAX_READS]:
        try:
            headers = [shipment.header for shipment in shipments.read(store, piece)]
        except (Missing, Archived):
            continue
        except Altered as err:
            warn(f"{err.message.removeprefix(f'{store.url}: ')}; its entries are shipped again")
            continue
        return max(headers, key=lambda header: (header.last, header.complete_at))
    raise NeedsBase("the last objects of the archive cannot be read")
