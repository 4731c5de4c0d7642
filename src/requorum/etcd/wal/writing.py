"""Write a new WAL. An existing WAL directory is never modified."""

import os
import struct
from functools import lru_cache
from typing import IO, Callable, Iterable, Tuple

from requorum.etcd import messages, protowire
from requorum.etcd.checksum import crc32c
from requorum.etcd.messages import Entry, HardState, SnapshotRecord
from requorum.etcd.wal.scan import CRC, ENTRY, METADATA, SNAPSHOT, STATE

FIRST_SEGMENT = f"{0:016x}-{0:016x}.wal"
_BUFFER_BYTES = 1 << 18
_CACHED_SIZES = 1 << 14


class RecordWriter:
    """A writer of WAL records, starting with a CRC of 0."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self.write = write
        self.crc = 0

    def write_record(self, kind: int, data: bytes) -> None:
        """Write one frame, padded to a multiple of 8 bytes, and update the running CRC (wal/encoder.go)."""
        body = protowire.int_field(1, kind)
        if kind == CRC:
            body += protowire.int_field(2, self.crc)
        else:
            self.crc = crc32c(data, self.crc)
            body += protowire.int_field(2, self.crc) + protowire.bytes_field(3, data)
        self.write(_length_field(len(body)) + body + bytes(-len(body) % 8))

    def write_requests(self, term: int, index: int, requests: Iterable[bytes]) -> int:
        """Write each request as an entry after ``index``, and return the last index.

        The bytes are those of :meth:`write_record`. There may be millions, so what depends only on a size is cached.
        """
        head = protowire.int_field(1, messages.ENTRY_NORMAL) + protowire.int_field(2, term) + b"\x18"
        crc, buffer = self.crc, bytearray()
        for request in requests:
            index += 1
            entry = b"".join((head, _varint(index), _data_tag(len(request)), request))
            crc = crc32c(entry, crc)
            stored = _varint(crc)
            start, tag, padding = _frame(len(entry), len(stored))
            buffer += b"".join((start, stored, tag, entry, padding))
            if len(buffer) >= _BUFFER_BYTES:
                self.write(bytes(buffer))
                buffer.clear()
        self.write(bytes(buffer))
        self.crc = crc
        return index


def _varint(value: int) -> bytes:
    """Encode a varint 14 bits at a time."""
    if value < 1 << 14:
        return _last_bits(value)
    if value < 1 << 28:
        return _low_bits(value & 0x3FFF) + _last_bits(value >> 14)
    return _low_bits(value & 0x3FFF) + _low_bits(value >> 14 & 0x3FFF) + _last_bits(value >> 28)


_last_bits = lru_cache(maxsize=None)(protowire.varint)


@lru_cache(maxsize=None)
def _low_bits(value: int) -> bytes:
    return bytes((value & 0x7F | 0x80, value >> 7 | 0x80))


@lru_cache(maxsize=_CACHED_SIZES)
def _data_tag(size: int) -> bytes:
    return b"\x22" + protowire.varint(size) if size else b""


@lru_cache(maxsize=_CACHED_SIZES)
def _frame(entry_size: int, crc_size: int) -> Tuple[bytes, bytes, bytes]:
    """Return the bytes of an entry's frame before its CRC, before the entry, and after it."""
    kind, tag = protowire.int_field(1, ENTRY) + b"\x10", b"\x1a" + protowire.varint(entry_size)
    size = len(kind) + crc_size + len(tag) + entry_size
    return _length_field(size) + kind, tag, bytes(-size % 8)


def _length_field(size: int) -> bytes:
    pad = -size % 8
    return struct.pack("<Q", size | ((0x80 | pad) << 56 if pad else 0))


class SegmentWriter(RecordWriter):
    """A writer of consecutive segments that belong to no member."""

    def __init__(self, write: Callable[[bytes], object], cluster_id: int) -> None:
        super().__init__(write)
        self._metadata = messages.encode_wal_metadata(0, cluster_id)

    def begin_segment(self) -> None:
        """Write the records that a segment starts with."""
        self.write_record(CRC, b"")
        self.write_record(METADATA, self._metadata)

    def add_entry(self, encoded: bytes) -> None:
        """Write an entry."""
        self.write_record(ENTRY, encoded)

    def commit(self, term: int, index: int) -> None:
        """Write a hard state that commits the entries up to ``index``."""
        self.write_record(STATE, messages.encode_hard_state(HardState(term, 0, index)))


def write_wal(
    wal_dir: str,
    *,
    member_id: int,
    cluster_id: int,
    marks: Iterable[SnapshotRecord],
    entries: Iterable[Entry],
    state: HardState,
) -> str:
    """Write and fsync a single-segment WAL, and return the segment's path. ``wal_dir`` must not exist yet."""
    os.mkdir(wal_dir, 0o700)
    path = os.path.join(wal_dir, FIRST_SEGMENT)
    with open(path, "xb") as file:
        os.fchmod(file.fileno(), 0o600)
        write_segment(file, member_id=member_id, cluster_id=cluster_id, marks=marks, entries=entries, state=state)
        file.flush()
        os.fsync(file.fileno())
    directory_fd = os.open(wal_dir, os.O_RDONLY)
    try:
        os.fsync(directory_fd)
    finally:
        os.close(directory_fd)
    return path


def write_segment(
    file: IO[bytes],
    *,
    member_id: int,
    cluster_id: int,
    marks: Iterable[SnapshotRecord],
    entries: Iterable[Entry],
    state: HardState,
) -> None:
    """Write the first segment of a WAL to a file or stream.

    The order matches etcd's: CRC record, metadata, snapshot records, entries, and a final hard state that commits all
    entries. Zeros follow, as in a preallocated segment.
    """
    writer = RecordWriter(file.write)
    writer.write_record(CRC, b"")
    writer.write_record(METADATA, messages.encode_wal_metadata(member_id, cluster_id))
    for snapshot in marks:
        writer.write_record(SNAPSHOT, messages.encode_snapshot_record(snapshot))
    for entry in entries:
        writer.write_record(ENTRY, messages.encode_entry(entry))
    writer.write_record(STATE, messages.encode_hard_state(state))
    file.write(bytes(1 << 20))
