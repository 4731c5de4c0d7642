"""Download the entries that the WAL archive has after a backup.

Invariant: the entries are consecutive, each from a shipment whose digest matched and that age authenticated. They end
at the first entry that no store can supply, and the result says why.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from requorum.base.messages.long_lists import abridged
from requorum.etcd import messages
from requorum.etcd.replay import permissions
from requorum.etcd.wal import first_start
from requorum.features.backups.archive import layout, shipments
from requorum.features.backups.archive.layout import Piece, Series
from requorum.features.backups.archive.shipments import Archived, Shipment
from requorum.features.backups.catalog import Altered
from requorum.features.backups.reading.archived_log import ArchivedLog, Opened, open_shipment
from requorum.features.backups.stores.base import Missing, Store, StoreError
from requorum.hosts import activity
from requorum.hosts.parallel import in_background
from requorum.reports.backup_manifest import Manifest, may_have_term
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.unpacking import age
from requorum.survey.datafiles.workspace import Workspace
from requorum.survey.evidence.cluster_identity import parse_id

_RELISTS = 3
_GROUP_BYTES = 12 << 20


class Reader:
    """One series in some stores, any of which may supply each entry. The methods raise StoreError."""

    def __init__(self, stores: Sequence[Store], series: Series) -> None:
        self._stores, self._series = stores, series
        self._failures: dict[str, StoreError] = {}
        self._unread = self._list()
        self.problem = ""

    def _list(self) -> list[tuple[Piece, Store]]:
        found = []
        for store in self._stores:
            try:
                pieces = layout.pieces_in(store.objects(self._series.key("").rstrip("/")))
            except StoreError as err:
                self._failures[store.url] = err
            else:
                found += [(piece, store) for piece in pieces]
        return sorted(found, key=lambda pair: layout.order(pair[0]))

    def shipments(self, first: int, last: int, needed: int) -> Iterator[Shipment]:
        """Yield shipments without a gap, from about entry ``first`` to entry ``last``.

        Those before entry ``needed`` may be missing. If the rest cannot be read, stop early and set ``problem``.
        """
        self._unread = [pair for pair in self._unread if pair[0].last >= first]
        total = sum(
            piece.size for piece, _ in {pair[0].key: pair for pair in self._unread}.values() if piece.first <= last
        )
        reached, relists, damage = needed - 1, 0, ""
        done: set[str] = set()
        with activity.transferring("download the WAL archive", total) as advance:
            while True:
                # An object without entries may follow the last one, with a later time.
                if not self._unread or self._unread[0][0].first > reached + 1:
                    if reached >= last or relists == _RELISTS:
                        break
                    relists += 1  # an archiver may have merged the objects since the listing
                    self._unread = [pair for pair in self._list() if pair[0].last > reached]
                    continue
                piece, store = self._unread.pop(0)
                if piece.key in done or store.url in self._failures or piece.last >= piece.first > last:
                    continue
                try:
                    for shipment in shipments.read(store, piece):
                        if shipment.header.last >= shipment.header.first > last:
                            break
                        yield shipment
                        reached = max(reached, shipment.header.last)
                        advance(shipment.header.size)
                    done.add(piece.key)
                except Missing:
                    pass
                except Altered as err:
                    damage = err.message if piece.last > reached else damage
                except StoreError as err:
                    self._failures[store.url] = err
        if reached < last and self._failures:
            raise next(iter(self._failures.values()))
        if reached < last:
            self.problem = damage or f"the object with entry {reached + 1} is missing"


def unpack(
    stores: Sequence[Store],
    series: Series,
    base: Manifest | int,
    last: int,
    identities: Sequence[Path],
    work: Workspace,
) -> tuple[Archived, ArchivedLog]:
    """Fetch the entries from shortly before a backup or an index up to ``last``.

    Raises CannotUnpack if a key or a store is lacking, because the entries may then be intact.
    """
    decrypt, log = age.decryptor(identities), ArchivedLog(work, parse_id(series.cluster_id))
    after = base if isinstance(base, int) else base.index
    first, headers, problem = max(after - layout.OVERLAP, 1), [], ""

    def add(group: Sequence[Shipment]) -> None:
        for shipment in group:
            header = shipment.header
            if header.last >= max(header.first, first, log.last + 1):
                opened = _open(shipment, decrypt) if header.last > after else _open_overlap(shipment, decrypt)
                if opened:
                    if isinstance(base, Manifest):
                        _require_entry_of(base, opened)
                    log.add(opened, first, last)
            if header.last <= max(log.last, after):
                headers.append(header)

    try:
        reader = Reader(stores, series)
        rest = reader.shipments(first, last, after + 1)
        group = _next_group(rest)
        while group:  # download the next shipments while these are unpacked
            with in_background(partial(add, group)) as adding:
                group = _next_group(rest)
            adding.result()
        problem = reader.problem
    except ValueError as err:
        problem = f"a shipment in {series.key('')} cannot be used: {err}"
    except StoreError as err:
        raise CannotUnpack("store-failed", err.message, err.advice.text or "repair the store") from err
    found = Archived(
        after=after,
        last=max(log.last, after),
        headers=tuple(headers),
        problem=problem,
        auth_enabled_at=permissions.last_login_changes(log.notable)[0],
    )
    return found, log


def _next_group(rest: Iterator[Shipment]) -> list[Shipment]:
    group, size = [], 0
    while size < _GROUP_BYTES and (shipment := next(rest, None)):
        group.append(shipment)
        size += shipment.header.size
    return group


def _require_entry_of(base: Manifest, shipment: Opened) -> None:
    """Raise ValueError if a shipment has another entry at a backup's index."""
    if not shipment.header.first <= base.index <= shipment.header.last:
        return
    raw = shipment.entries[base.index - shipment.header.first]
    if base.request_id:
        matches = base.request_id == first_start.request_id_of(raw)
    else:
        matches = may_have_term(messages.decode_entry(raw).term, base.term)
    if not matches:
        raise ValueError(f"its entry {base.index} is not the last one of the backup {base.id}")


def _open_overlap(shipment: Shipment, decrypt: Callable[[bytes], bytes]) -> Opened | None:
    """Entries before the backup only help to prove the fit, and may be encrypted to a key that it no longer needs."""
    try:
        return _open(shipment, decrypt)
    except (ValueError, CannotUnpack):
        return None


def _open(shipment: Shipment, decrypt: Callable[[bytes], bytes]) -> Opened:
    header = shipment.header
    try:
        return open_shipment(header, decrypt(shipment.packed))
    except CannotUnpack as err:
        if err.code == "wrong-identity" and header.recipients:
            problem = f"entry {header.first} cannot be decrypted; it is encrypted to {abridged(header.recipients)}"
            raise CannotUnpack("wrong-identity", problem, "add `--identity FILE` with that key") from err
        raise
