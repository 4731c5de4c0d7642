"""Write a new WAL. An existing WAL directory is never modified."""

import os
import struct
from typing import IO, Callable, Iterable

from requorum.etcdfiles import messages, protowire
from requorum.etcdfiles.checksum import crc32c
from requorum.etcdfiles.messages import Entry, HardState, SnapshotRecord
from requorum.etcdfiles.wal.scan import CRC, ENTRY, METADATA, SNAPSHOT, STATE

FIRST_SEGMENT = f"{0:016x}-{0:016x}.wal"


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
        pad = -len(body) % 8
        length = len(body) | ((0x80 | pad) << 56 if pad else 0)
        self.write(struct.pack("<Q", length) + body + b"\0" * pad)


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
