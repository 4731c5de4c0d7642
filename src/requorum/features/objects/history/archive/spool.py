"""Keep the changes that archived entries made in private files. Each takes 12 bytes of memory.

The values are copied too. Commands read them key by key, and the archive can only be read a shipment at a time.
"""

import os
import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import overload

from requorum.etcd.messages import KeyValue
from requorum.etcd.replay.past.versions import WAL, Change, Values
from requorum.survey.datafiles import copies
from requorum.survey.datafiles.workspace import BLOCK_BYTES, Workspace

_REF_BYTES = 24
_ROW = struct.Struct(f"<IIqqqqq{_REF_BYTES}s")
"""Key number, sub revision, revision, create revision, version (0 for a deletion), lease, previous, value reference."""


class Spool:
    """Every change after revision ``start`` and up to entry ``last``. Writing raises CannotUnpack if space runs out.

    - ``indexes``: the entry that wrote each revision after ``start``.
    - ``expiries``: the revisions that lease revocations wrote.
    - ``keys``: a number for each key that the entries read or write.
    """

    def __init__(self, work: Workspace, start: int, last: int) -> None:
        self.start, self.last, self.indexes = start, last, array("Q")
        self.expiries: set[int] = set()
        self.keys: dict[bytes, int] = {}
        self._names: list[bytes] = []
        self._rows_by_key: list[array[int]] = []
        self._work, self._row_file, self._value_file = work, work.new_file(), work.new_file()
        self._row_buffer, self._value_buffer = bytearray(), bytearray()
        self._values, self._value_path = Values(), copies.path_of(self._value_file)
        self._row_count = self._value_bytes = self._sub = 0

    @property
    def revision(self) -> int:
        """The newest revision."""
        return self.start + len(self.indexes)

    def add_key(self, key: bytes) -> None:
        """Register a key that is not in ``keys`` yet."""
        self.keys[key] = len(self._names)
        self._names.append(key)
        self._rows_by_key.append(array("I"))

    def add(self, index: int, record: KeyValue, value: bytes, previous: int) -> None:
        """Append a change that entry ``index`` made to a registered key, whose mod revision was ``previous``."""
        if self.indexes and self.indexes[-1] == index:
            self._sub += 1
        else:
            self.indexes.append(index)
            self._sub = 0
        number = self.keys[record.key]
        ref = self._values.refer(self._value_path, self._value_bytes, value).to_bytes(_REF_BYTES)
        self._row_buffer += _ROW.pack(
            number, self._sub, self.revision, record.create_revision, record.version, record.lease, previous, ref
        )
        self._rows_by_key[number].append(self._row_count)
        self._row_count += 1
        self._value_buffer += value
        self._value_bytes += len(value)
        if len(self._value_buffer) + len(self._row_buffer) >= BLOCK_BYTES:
            self.flush()

    def flush(self) -> None:
        """Make the changes so far readable."""
        for file, buffer in ((self._row_file, self._row_buffer), (self._value_file, self._value_buffer)):
            if buffer:
                self._work.append(file, bytes(buffer))
                buffer.clear()

    def close(self) -> None:
        """Free the files before the command ends."""
        self._work.close()

    def truncate(self, index: int) -> None:
        """Forget the changes of the entries after ``index``. Nothing may be added afterward."""
        self.last = min(self.last, index)
        del self.indexes[bisect_right(self.indexes, index) :]
        self._row_count = self._rows_until(self.revision)
        self.expiries = {revision for revision in self.expiries if revision <= self.revision}
        for rows in self._rows_by_key:
            del rows[bisect_left(rows, self._row_count) :]

    def read(self, row: int) -> Change:
        """Return the change at a position."""
        data = os.pread(self._row_file.fileno(), _ROW.size, row * _ROW.size)
        number, sub, revision, created, version, lease, previous, ref = _ROW.unpack(data)
        key = self._names[number]
        if not version:
            return Change(key, revision, sub, True, WAL, previous=previous)
        return Change(
            key, revision, sub, False, WAL, created, version, lease, previous, int.from_bytes(ref), self._values
        )

    def versions_of(self, key: bytes, earlier: Sequence[Change] = ()) -> Sequence[Change]:
        """Return ``earlier``, followed by the changes of a registered key."""
        return _Versions(self, earlier, self._rows_by_key[self.keys[key]])

    def puts_between(self, after: int, before: int) -> Iterator[tuple[int, bytes]]:
        """Yield the revision and the key of each put between two revisions, oldest first."""
        for change in map(self.read, range(self._rows_until(after), self._row_count)):
            if change.revision >= before:
                return
            if not change.deleted:
                yield change.revision, change.key

    def _rows_until(self, revision: int) -> int:
        return bisect_right(range(self._row_count), revision, key=lambda row: self.read(row).revision)


class _Versions(Sequence[Change]):
    """One key's changes. Those in the spool are read on each use."""

    __slots__ = ("_earlier", "_rows", "_spool")

    def __init__(self, spool: Spool, earlier: Sequence[Change], rows: Sequence[int]) -> None:
        self._spool, self._earlier, self._rows = spool, earlier, rows

    def __len__(self) -> int:
        return len(self._earlier) + len(self._rows)

    def __iter__(self) -> Iterator[Change]:
        return chain(self._earlier, map(self._spool.read, self._rows))

    @overload
    def __getitem__(self, position: int) -> Change: ...
    @overload
    def __getitem__(self, position: slice) -> list[Change]: ...
    def __getitem__(self, position: int | slice) -> Change | list[Change]:
        chosen = range(len(self))[position]
        if isinstance(chosen, range):
            return [self[at] for at in chosen]
        if chosen < len(self._earlier):
            return self._earlier[chosen]
        return self._spool.read(self._rows[chosen - len(self._earlier)])
