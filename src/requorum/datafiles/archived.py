"""Turn the entries that the WAL archive has after a backup into a WAL directory on this machine.

Invariant: the WAL has consecutive entries, each from a shipment whose digest matched and that age authenticated. It
ends at the first entry that no store can supply, and the result says why.
"""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from requorum.backups.archive import layout, shipments
from requorum.backups.archive.layout import Piece, Series
from requorum.backups.archive.shipments import Archived, Shipment
from requorum.backups.catalog import Altered
from requorum.backups.identity import parse_id
from requorum.backups.manifest import Manifest
from requorum.backups.stores.base import Missing, Store, StoreError
from requorum.datafiles import copies
from requorum.datafiles.failures import CannotUnpack
from requorum.datafiles.unpacking import age
from requorum.datafiles.workspace import BLOCK_BYTES, Workspace
from requorum.etcdfiles import messages
from requorum.etcdfiles.replay import permissions
from requorum.etcdfiles.wal import first_start, writing
from requorum.etcdfiles.wal.chain import parse_entry_header
from requorum.hosts import activity
from requorum.messages.long_lists import abridged

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_SEGMENT_BYTES = 7 << 20
"""Small segments keep the readers' memory low. They double after every few, because each needs a file descriptor."""
_SEGMENTS_PER_DOUBLING = 40
_RELISTS = 3
_SHORT_ENTRY = 400
"""A request that turns authentication on has only a header."""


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
) -> Archived:
    """Write the entries from shortly before a backup or an index up to ``last`` as the WAL ``work.root / "wal"``.

    Raises CannotUnpack if a key or a store is lacking, because the entries may then be intact.
    """
    decrypt, wal = age.decryptor(identities), _Wal(work, parse_id(series.cluster_id))
    after = base if isinstance(base, int) else base.index
    first, headers, problem = max(after - layout.OVERLAP, 1), [], ""
    try:
        reader = Reader(stores, series)
        for shipment in reader.shipments(first, last, after + 1):
            header = shipment.header
            if header.last >= max(header.first, first, wal.last + 1):
                for index, term, raw in (
                    _entries(shipment, decrypt) if header.last > after else _overlap(shipment, decrypt)
                ):
                    if index == after and isinstance(base, Manifest) and not _is_entry_of(base, term, raw):
                        raise ValueError(f"its entry {index} is not the last one of the backup {base.id}")
                    if max(first, wal.last + 1) <= index <= last:
                        wal.add(index, term, raw)
            if header.last <= max(wal.last, after):
                headers.append(header)
        problem = reader.problem
    except ValueError as err:
        problem = f"a shipment in {series.key('')} cannot be used: {err}"
    except StoreError as err:
        raise CannotUnpack("store-failed", err.message, err.hint or "repair the store") from err
    wal.close()
    return Archived(
        after=after,
        last=max(wal.last, after),
        headers=tuple(headers),
        problem=problem,
        auth_enabled_at=wal.auth_enabled_at,
    )


def _is_entry_of(base: Manifest, term: int, raw: bytes) -> bool:
    """etcd 3.4 stores no term in its db, so that of a manifest can be later than its entry's."""
    return base.request_id == first_start.request_id_of(raw) if base.request_id else term <= base.term


def _overlap(shipment: Shipment, decrypt: Callable[[bytes], bytes]) -> list[tuple[int, int, bytes]]:
    """Entries before the backup only help to prove the fit, and may be encrypted to a key that it no longer needs."""
    try:
        return _entries(shipment, decrypt)
    except (ValueError, CannotUnpack):
        return []


def _entries(shipment: Shipment, decrypt: Callable[[bytes], bytes]) -> list[tuple[int, int, bytes]]:
    """Return the index, term and bytes of each entry. Raises ValueError unless they are the ones that the header names."""
    header = shipment.header
    try:
        plain = zstd.ZstdDecompressor().decompress(decrypt(shipment.packed), header.plain_size)
    except CannotUnpack as err:
        if err.code == "wrong-identity" and header.recipients:
            problem = f"entry {header.first} cannot be decrypted; it is encrypted to {abridged(header.recipients)}"
            raise CannotUnpack("wrong-identity", problem, "add `--identity FILE` with that key") from err
        raise
    except zstd.ZstdError as err:
        raise ValueError("it cannot be decompressed") from err
    entries = []
    for index, raw in enumerate(shipments.split_entries(plain), header.first):
        if not (parsed := parse_entry_header(raw)) or parsed[1] != index:
            break
        entries.append((index, parsed[2], raw))
    if len(entries) != header.last - header.first + 1:
        raise ValueError(f"it does not have the entries {header.first} to {header.last}")
    return entries


class _Wal:
    """A WAL in a workspace, in which every entry is committed."""

    def __init__(self, work: Workspace, cluster_id: int) -> None:
        self._work, self._directory = work, work.root / "wal"
        self._directory.mkdir(mode=0o700)
        self._buffer = bytearray()
        self._writer = writing.SegmentWriter(self._buffer.extend, cluster_id)
        self._names: list[str] = []
        self._size = self._term = self.last = self.auth_enabled_at = 0

    def add(self, index: int, term: int, raw: bytes) -> None:
        limit = _SEGMENT_BYTES << len(self._names) // _SEGMENTS_PER_DOUBLING
        if self._names and index != self.last + 1:
            self._restart()
        if not self._names or self._size >= limit:
            self._begin_segment(index)
        self._writer.add_entry(raw)
        self._size += len(raw)
        self.last, self._term = index, term
        if len(raw) < _SHORT_ENTRY and permissions.last_login_changes([messages.decode_entry(raw)])[0]:
            self.auth_enabled_at = index
        if len(self._buffer) >= BLOCK_BYTES:
            self._flush()

    def close(self) -> None:
        if self._names:
            self._writer.commit(self._term, self.last)
            self._buffer += bytes(BLOCK_BYTES)  # as in a preallocated segment
            self._flush()

    def _restart(self) -> None:
        """Drop the entries so far. They precede the backup, and some of those that follow them are missing."""
        for name in self._names:
            os.unlink(self._directory / name)
        self._names.clear()
        self._buffer.clear()

    def _begin_segment(self, index: int) -> None:
        if self._names:
            self._writer.commit(self._term, self.last)
            self._flush()
        # A first segment with the number 0 would claim that the cluster began with these entries.
        self._names.append(f"{len(self._names) + 1:016x}-{index:016x}.wal")
        self._file, self._size = self._work.new_file(), 0
        (self._directory / self._names[-1]).symlink_to(copies.path_of(self._file))
        self._writer.begin_segment()

    def _flush(self) -> None:
        self._work.append(self._file, bytes(self._buffer))
        self._buffer.clear()
