"""Hold the entries of an opened WAL archive on this machine, and serve them to the readers of WALs.

There may be millions. They stay compressed in one private file, and only their headers are parsed when they are added.
"""

import itertools
import os
import sys
import threading
from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from requorum.etcd import messages
from requorum.etcd.messages import Entry, HardState
from requorum.etcd.replay import permissions, requests
from requorum.etcd.spans import NO_INDEXES
from requorum.etcd.wal import hashes, scan, writing
from requorum.etcd.wal.chain import parse_entry_header
from requorum.etcd.wal.waldir import Log, Segment, TermRange
from requorum.features.backups.archive import shipments
from requorum.features.backups.archive.shipments import Header
from requorum.hosts.connection import Connection
from requorum.hosts.location import parse_archive_path
from requorum.hosts.system import files
from requorum.survey.datafiles import copies, native
from requorum.survey.datafiles.failures import CannotUnpack, NotUnpacked
from requorum.survey.datafiles.workspace import UnpackedConnection, Workspace
from requorum.survey.evidence.model import Unknown

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

T = TypeVar("T")
_SEGMENT_BYTES = 512 << 20
"""Each segment needs a file descriptor."""


@dataclass(frozen=True, slots=True)
class Opened:
    """A decrypted shipment. ``others`` are the entries that cannot add a revision."""

    header: Header
    compressed: bytes
    entries: list[bytes]
    runs: list[TermRange]
    others: list[Entry]


def open_shipment(header: Header, compressed: bytes) -> Opened:
    """Decompress a shipment. Raises ValueError unless it has the entries that its header names."""
    entries = _decompress(header, compressed)
    terms, indexes = native.positions(entries)
    is_whole = len(entries) == len(terms) == header.last - header.first + 1 and 0 not in terms
    if not is_whole or indexes != [*range(header.first, header.last + 1)]:
        raise ValueError(f"it does not have the entries {header.first} to {header.last}")
    runs, first = [], header.first
    for term, group in itertools.groupby(terms):
        runs.append(TermRange(first, first + len([*group]) - 1, term))
        first = runs[-1].last + 1
    rest = map(messages.decode_entry, itertools.filterfalse(requests.match_write, entries))
    others = [entry for entry in rest if not requests.may_write(requests.request_or_undecodable(entry))]
    return Opened(header, compressed, entries, runs, others)


def _decompress(header: Header, compressed: bytes) -> list[bytes]:
    try:
        return shipments.split_entries(zstd.ZstdDecompressor().decompress(compressed, header.plain_size))
    except zstd.ZstdError as err:
        raise ValueError("it cannot be decompressed") from err


@dataclass(frozen=True, slots=True)
class _Part:
    """The entries ``first`` to ``last`` of a shipment, and its place in the file."""

    first: int
    last: int
    header: Header
    offset: int
    size: int


class ArchivedLog:
    """Consecutive, committed entries. Any thread may read them once the last has been added.

    - ``writes``: the index ranges of the entries that may add a revision.
    - ``notable``: the entries that concern the cluster itself: its members, users, alarms and compactions.
    """

    def __init__(self, work: Workspace, cluster_id: int) -> None:
        self._work, self._cluster_id, self._file = work, cluster_id, work.new_file()
        self._lock = threading.RLock()
        self._results: dict[Hashable, Any] = {}
        self._clear()

    def _clear(self) -> None:
        self._parts: list[_Part] = []
        self._runs: list[TermRange] = []
        self.writes: list[tuple[int, int]] = []
        self.notable: list[Entry] = []

    @property
    def last(self) -> int:
        """The index of the last entry, or 0."""
        return self._parts[-1].last if self._parts else 0

    def add(self, shipment: Opened, first: int, last: int) -> None:
        """Add those of a shipment's entries from ``first`` to ``last`` that are new. A gap drops all earlier ones."""
        header = shipment.header
        first, last = max(first, header.first, self.last + 1), min(last, header.last)
        if first > last:
            return
        if first != self.last + 1:
            self._clear()
        self._parts.append(_Part(first, last, header, self._file.tell(), len(shipment.compressed)))
        self._work.append(self._file, shipment.compressed)
        for run in shipment.runs:
            self._add_run(max(run.first, first), min(run.last, last), run.term)
        start = first
        for entry in shipment.others:
            if first <= entry.index <= last:
                self._add_writes(start, entry.index - 1)
                start = entry.index + 1
                if _is_notable(entry):
                    self.notable.append(entry)
        self._add_writes(start, last)

    def _add_run(self, first: int, last: int, term: int) -> None:
        if first <= last:
            continues = self._runs and self._runs[-1].term == term
            self._runs.append(TermRange(self._runs.pop().first if continues else first, last, term))

    def _add_writes(self, first: int, last: int) -> None:
        if first <= last:
            continues = self.writes and self.writes[-1][1] == first - 1
            self.writes.append((self.writes.pop()[0] if continues else first, last))

    def once(self, key: Hashable, compute: Callable[[], T]) -> T:
        """Return a result that depends only on these entries and on other data that cannot change."""
        with self._lock:
            result: T = self._results[key] if key in self._results else compute()
            if result is not None and not isinstance(result, Unknown):  # a failed read may succeed next time
                self._results[key] = result
            return result

    def has(self, first: int, last: int) -> bool:
        """Return whether every entry from ``first`` to ``last`` is here."""
        return bool(self._parts) and self._parts[0].first <= first and last <= self.last

    def batches(self, first: int, last: int) -> Iterator[tuple[bytes, ...]]:
        """Yield the encoded entries from ``first`` to ``last``, one shipment at a time."""
        for part in self._parts_with(first, last):
            entries = _decompress(part.header, os.pread(self._file.fileno(), part.size, part.offset))
            begin, end = max(first, part.first), min(last, part.last)
            yield tuple(entries[begin - part.header.first : end - part.header.first + 1])

    def _parts_with(self, first: int, last: int) -> Sequence[_Part]:
        low, high = (bisect_left(self._parts, index, key=lambda part: part.last) for index in (first, last))
        return self._parts[low : high + 1] if first <= last else ()

    def hash_sum(self, key: bytes, first: int, last: int) -> int | None:
        """Return the sum of some entries' hashes, as for a member's WAL, or None if one is missing."""
        if not (key and self.has(first, last)):
            return None
        total = 0
        for part in self._parts_with(first, last):
            of_part = self.once((key, part.first), partial(self._hash, key, part))
            if (subtotal := of_part.sum(max(first, part.first), min(last, part.last))) is None:
                return None
            total += subtotal
        return total & hashes.MASK

    def _hash(self, key: bytes, part: _Part) -> hashes.EntryHashes:
        found = hashes.EntryHashes(key)
        for raw in next(self.batches(part.first, part.last)):
            if header := parse_entry_header(raw):
                found.add_entry(raw, *header)
        return found

    def outline(self, path: str) -> Log | None:
        """Return the log as the reader of a WAL at ``path`` would, but with only the notable entries."""
        if not self._runs:
            return None
        first = self._runs[0].first
        return Log(
            wal_dir=path,
            # A first segment with the number 0 would claim that the cluster began with these entries.
            segments=(Segment(path, 1, first),),
            read_from=first,
            member_id=0,
            cluster_id=self._cluster_id,
            hard_state=HardState(self._runs[-1].term, 0, self.last),
            marks=(),
            runs=tuple(self._runs),
            entries={entry.index: entry for entry in self.notable},
            conf_changes=tuple(entry for entry in self.notable if entry.type != messages.ENTRY_NORMAL),
            unreadable=NO_INDEXES,
            damage=(),
            end=scan.CLEAN,
        )

    def write_wal(self) -> Path:
        """Write the entries as WAL files, and return their directory. Raises CannotUnpack or OSError."""
        return write_wal(self._work, self._cluster_id, self.batches(0, self.last))


def write_wal(work: Workspace, cluster_id: int, batches: Iterable[Sequence[bytes]]) -> Path:
    """Write committed entries as the directory ``wal`` of a workspace. Raises CannotUnpack or OSError."""
    directory, buffer = work.root / "wal", bytearray()
    files.remove_created(directory)
    files.make_dir(directory)
    writer = writing.SegmentWriter(buffer.extend, cluster_id)
    file, number = None, 0
    for batch in filter(None, batches):
        if file is None or file.tell() >= _SEGMENT_BYTES:
            # A segment with the number 0 would claim that the cluster began with these entries.
            file, number = work.new_file(), number + 1
            name = f"{number:016x}-{messages.decode_entry(batch[0]).index:016x}.wal"
            (directory / name).symlink_to(copies.path_of(file))
            writer.begin_segment()
        for raw in batch:
            writer.add_entry(raw)
        last = messages.decode_entry(batch[-1])
        writer.commit(last.term, last.index)
        work.append(file, bytes(buffer))
        buffer.clear()
    if file:
        work.append(file, bytes(1 << 20))  # as in a preallocated segment
    return directory


def _is_notable(entry: Entry) -> bool:
    """Leave out the requests that clients repeat without limit, such as logins and lease grants."""
    request = requests.request_of(entry)
    if request == requests.AUTH:
        return not permissions.is_query(entry)
    if isinstance(request, requests.Other):
        return request.membership or not entry.data
    return isinstance(request, requests.Compaction | requests.AlarmChange)


class ArchiveConnection(UnpackedConnection):
    """The reader of an archive's path. Only a caller that needs WAL files, such as a salvage, has them written."""

    is_archive = True

    def __init__(self, host: Connection, path: str, wal_dir: str, log: ArchivedLog, found: shipments.Archived) -> None:
        super().__init__(host, {path: wal_dir})
        self.log, self.found = log, found
        backup, _, after = parse_archive_path(path)
        self.backup = None if after else backup  # the stored backup that the entries follow

    def local_path(self, path: str) -> str:
        """Return the WAL directory for the archive's path. Raises RequorumError or OSError."""
        local = super().local_path(path)
        if local != path:
            try:
                self.log.once("files", self.log.write_wal)
            except CannotUnpack as err:
                raise NotUnpacked(path, err) from err
        return local
