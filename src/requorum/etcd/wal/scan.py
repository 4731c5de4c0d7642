"""Scan a WAL segment frame by frame, including damaged records, and determine how the file ends.

A frame has a length field, a walpb.Record, and padding to a multiple of 8 bytes (wal/decoder.go, wal/encoder.go). The
length field is a little-endian u64 with the record size in the low 56 bits. If the top bit is set, bits 56-58 give the
padding. Each record stores a running CRC-32C of all data so far, so it can be verified from the previous record's
stored CRC, and one damaged record does not invalidate the rest. If damage hides the start of the next record,
:mod:`requorum.etcd.wal.chain` searches for it.
"""

import os
import time
from typing import Iterator, List, NamedTuple, Optional, Tuple

from requorum.etcd import protowire
from requorum.etcd.checksum import crc32c
from requorum.etcd.faults import BLOCK, BadBlocks, Damage, EtcdFileError, end_of_data, next_data, read_tolerant
from requorum.etcd.protowire import WireError
from requorum.etcd.wal.chain import CRC, ENTRY, METADATA, SNAPSHOT, STATE, Chains, parse_entry_header, read_budget

__all__ = [
    "BROKEN",
    "CLEAN",
    "CRC",
    "CUT",
    "ENTRY",
    "KINDS",
    "METADATA",
    "SECTOR",
    "SNAPSHOT",
    "STATE",
    "TORN",
    "Record",
    "Scan",
]
KINDS = {METADATA: "metadata", ENTRY: "entry", STATE: "state", CRC: "crc", SNAPSHOT: "snapshot"}
SECTOR = 512
"""The disk sector size. A torn write leaves whole sectors of zeros (decoder.go, isTornEntry)."""
_CHUNK = 1 << 20
_ZEROES = bytes(_CHUNK)
_LENGTH_MASK = (1 << 56) - 1
_POLL_SECONDS, _MAX_POLLS, _MAX_UNCHANGED = 0.02, 50, 5
"""The polling settings for a partly written WAL record: interval, maximum polls, and maximum polls without progress."""

_MAX_WRITE_SECONDS = 10.0
"""The maximum time, in seconds, that etcd is assumed to need to finish writing a WAL record."""

CLEAN, TORN, CUT, BROKEN = "clean", "torn", "cut", "broken"
ETCD_2_MESSAGE = (
    "the WAL was written by etcd 2 (its records are not 8-byte aligned); requorum supports etcd 3.4 and later"
)


class Record(NamedTuple):
    """A WAL record. ``sound`` is False if it failed its CRC check.

    ``checked`` is False for the first record after damage, whose data cannot be verified without the previous CRC.
    """

    path: str
    offset: int
    end: int
    type: int
    crc: int
    data: bytes
    sound: bool
    checked: bool = True


class Scan:
    """A sequential scan of one WAL segment that continues past damage.

    - ``previous``: the previous record's CRC, if known.
    - ``following``: the next segment's initial CRC, if known.
    - ``broken_tail_bytes``: the size of the segment's damaged end without trailing zeros, or None if unknown.
    - ``live``: whether etcd may be writing the file. This becomes True if the file changes during the scan.
    - ``growing``: whether the scan stopped at a record that etcd was still writing, which does not count as damage.
    """

    def __init__(self, path: str, previous: Optional[int], following: Optional[int], *, live: bool = False) -> None:
        self.path = path
        self.previous = previous
        self.following = following
        self.live = live
        self.growing = False
        self.damage: List[Damage] = []
        self.end = CLEAN
        self.broken_tail_bytes: Optional[int] = None
        self.offset = 0
        self.bad_blocks = BadBlocks()
        self.last_entry = b""
        self.chains: Optional[Chains] = None
        self.waited_at = -1

    def report(self, offset: int, kind: str, detail: str) -> None:
        self.damage.append(Damage(self.path, offset, kind, detail))

    def records(self) -> Iterator[Record]:
        try:
            fd = os.open(self.path, os.O_RDONLY | getattr(os, "O_CLOEXEC", 0) | os.O_NONBLOCK)
        except OSError as err:
            raise EtcdFileError(self.path, err.strerror or str(err)) from err
        try:
            self.fd, self.stamp = fd, _size_and_mtime(fd)
            self.size = self.stamp[0]
            self.filled = end_of_data(fd)
            self.base, self.chunk = 0, b""
            self.budget = read_budget(self.size)
            yield from self._records()
            self.report_unreadable()
        except OSError as err:
            raise EtcdFileError(self.path, f"cannot be read at byte {self.offset}: {err.strerror or err}") from err
        finally:
            os.close(fd)

    def report_unreadable(self) -> None:
        """Prepend the unreadable disk blocks to ``damage``, so that they are listed before the errors that they caused."""
        ranges: List[List[int]] = []
        for block in sorted(self.bad_blocks.starts):
            if ranges and ranges[-1][1] == block:
                ranges[-1][1] += BLOCK
            else:
                ranges.append([block, block + BLOCK])
        self.damage[:0] = [
            Damage(self.path, begin, "unreadable", f"{end - begin} bytes cannot be read from the disk")
            for begin, end in ranges
        ]

    def bytes_at(self, offset: int, size: int) -> bytes:
        """Read ``size`` bytes at ``offset`` through a read-ahead buffer, or fewer at the end of the file."""
        start = offset - self.base
        if start < 0 or start + size > len(self.chunk):
            self.base, start = offset, 0
            wanted = min(max(size, _CHUNK), self.size - offset)
            self.chunk = read_tolerant(self.fd, wanted, offset, self.bad_blocks)
        return self.chunk[start : start + size]

    def frame_size(self, offset: int) -> Tuple[int, int]:
        """Decode the length field at ``offset`` into (record size, padding), like decodeFrameSize in wal/decoder.go."""
        value = int.from_bytes(self.bytes_at(offset, 8), "little")
        return value & _LENGTH_MASK, (value >> 56) & 7 if value >> 63 else 0

    def _records(self) -> Iterator[Record]:
        if self.size == 0:
            self.end = BROKEN
            self.report(0, "empty", "the file is empty")
            return
        if self.bytes_at(0, 12) == b"\x04\0\0\0\0\0\0\0\x08\x04\x10\0":
            raise EtcdFileError(self.path, ETCD_2_MESSAGE)
        while self.offset + 8 <= self.size:
            if self.budget < 0:
                self.stop_at(
                    BROKEN,
                    self.offset,
                    "frames",
                    "the WAL segment cannot be fully analyzed: it appears to contain too many damaged records",
                )
                return
            record = self.parse_fast() or self.parse_frame(self.offset)
            if record is None or not record.sound:
                if record is None and self.only_zeroes(self.offset):
                    return
                if self.wait_for_writer():
                    continue
            if record is None:
                next_record = self.resync(self.offset)
                if next_record is None:
                    self.report_tail()
                    return
                if next_record.offset > self.offset:
                    self.report(
                        self.offset, "frames", f"{next_record.offset - self.offset} bytes are not valid WAL records"
                    )
                record = next_record
            elif not record.sound and (self.is_torn(record) or (self.being_written() and self.only_zeroes(record.end))):
                self.stop_at(TORN, record.offset, "torn", "the last record was only partly written")
                return
            if record.type == CRC and record.offset != 0 and self.previous not in (None, record.crc):
                self.report(record.offset, "chain", "a CRC record does not match the preceding records")
            if record.sound and record.type == ENTRY:
                self.last_entry = record.data
            yield record
            self.offset = record.end
            self.previous = record.crc if record.type or record.sound else None
        if self.offset > self.size or self.bytes_at(self.offset, 8).strip(b"\0"):
            self.stop_at(CUT, min(self.offset, self.size), "cut", "the file ends in the middle of a WAL frame")

    def stop_at(self, end: str, offset: int, kind: str, detail: str) -> None:
        """End the scan at an incomplete WAL record, and report it as damage unless etcd is still writing the file."""
        if self.being_written():
            self.growing = True
            return
        self.end = end
        self.report(offset, kind, detail)

    def being_written(self) -> bool:
        """Return whether etcd is running and modified the file so recently that a write may still be in progress."""
        return self.live and time.time() - os.fstat(self.fd).st_mtime < _MAX_WRITE_SECONDS

    def wait_for_writer(self) -> bool:
        """Wait for etcd to finish writing the current WAL record, and return whether to read it again.

        The wait ends when the record is complete or stops changing. The scan waits at most once for each record.
        """
        if not self.live and _size_and_mtime(self.fd) == self.stamp:
            return False
        self.live = True
        if self.waited_at == self.offset:
            return False
        unchanged, previous_chunk = 0, b""
        for _ in range(_MAX_POLLS):
            self.base, self.chunk, self.size = 0, b"", _size_and_mtime(self.fd)[0]
            if self.offset + 8 > self.size or self.parse_fast() is not None or self.only_zeroes(self.offset):
                return True
            unchanged = unchanged + 1 if previous_chunk == self.chunk else 0
            if unchanged == _MAX_UNCHANGED:
                break
            previous_chunk = self.chunk
            time.sleep(_POLL_SECONDS)
        self.waited_at, self.chains = self.offset, None
        return True

    def parse_fast(self) -> Optional[Record]:
        """Parse the current WAL record on the fast path. Return None unless it has etcd's usual framing and a valid
        CRC.
        """
        offset = self.offset
        start = offset - self.base
        chunk = self.chunk
        if start < 0 or start + 32 > len(chunk):
            self.bytes_at(offset, 32)
            start, chunk = offset - self.base, self.chunk
        try:
            length = chunk[start] | chunk[start + 1] << 8 | chunk[start + 2] << 16 | chunk[start + 3] << 24
            if chunk[start + 8] != 0x08 or chunk[start + 10] != 0x10 or chunk[start + 16] != 0x1A:
                return None
            kind = chunk[start + 9]
            raw = int.from_bytes(chunk[start + 11 : start + 16], "little")
            if raw & 0xF080808080 != 0x0080808080 or self.previous is None or not METADATA <= kind <= SNAPSHOT:
                return None
            crc = raw & 0x7F | raw >> 1 & 0x3F80 | raw >> 2 & 0x1FC000 | raw >> 3 & 0xFE00000 | raw >> 4 & 0xF0000000
            size, pos = chunk[start + 17], start + 18
            if size > 0x7F:
                size, pos = size & 0x7F | chunk[pos] << 7, pos + 1
                if size >> 14:
                    size, pos = size & 0x3FFF | chunk[pos] << 14, pos + 1
                    if size >> 21:
                        return None
        except IndexError:
            return None
        if pos + size - start - 8 != length or kind == CRC:
            return None
        padded = -length % 8
        if chunk[start + 4 : start + 8] != (_PADDED[padded]):
            return None
        if pos + size > len(chunk):
            if offset + 8 + length > self.size:
                return None
            body = self.bytes_at(offset, 8 + length)
            if len(body) != 8 + length:
                return None
            data = body[pos - start :]
        else:
            data = chunk[pos : pos + size]
        if crc32c(data, self.previous) != crc:
            return None
        return Record(self.path, offset, offset + 8 + length + padded, kind, crc, data, True)

    def parse_frame(self, offset: int) -> Optional[Record]:
        """Parse the frame at ``offset``, tolerating damage. Return None if no record is recognizable.

        A record also encodes its own length, so one with a valid CRC is found even if the frame's length field is
        wrong.
        """
        stated, pad = self.frame_size(offset)
        fits = 0 < stated <= self.size - offset - 8
        stated_end = _round_up(offset + 8 + stated)
        if not stated and not self.bytes_at(offset + 8, 8).strip(b"\0"):
            return None
        parsed = self.parse_record(offset + 8)
        if parsed is None:
            return self.parse_untyped(offset, stated_end) if fits else None
        kind, crc, data, length = parsed
        record_end = _round_up(offset + 8 + length)
        lengths_agree = stated == length and pad == record_end - offset - 8 - length
        if kind == CRC:
            sound = not data
        elif self.previous is None:
            return None
        else:
            computed = crc32c(data, self.previous)
            sound = computed == crc
            if not sound and self.chain_continues(record_end, computed):
                # The next record confirms this record's data, so only the stored CRC is damaged.
                self.report(offset, "stored checksum", "the record's stored checksum is wrong, but its data is intact")
                crc, sound = computed, True
        if sound:
            if not lengths_agree:
                self.report(offset, "length", "the record's length field is wrong, but its data is intact")
            return Record(self.path, offset, record_end, kind, crc, data, True)
        if lengths_agree or self.chain_continues(record_end, crc):
            return Record(self.path, offset, record_end, kind, crc, data, False)
        if fits and self.chain_continues(stated_end, crc):
            return Record(self.path, offset, stated_end, kind, crc, data, False)
        return None

    def parse_untyped(self, offset: int, end: int) -> Optional[Record]:
        """Parse a WAL frame whose record type is invalid. Return a record with type 0, or None if the frame has no
        record.

        The CRC covers only the data, so it can confirm that the data is intact even though the type is damaged.
        """
        parsed = self.parse_record(offset + 8, any_type=True)
        if parsed is None or self.previous is None or crc32c(parsed[2], self.previous) != parsed[1]:
            record = self.resync(offset)
            confirmed = record is not None and record.offset == end
            return Record(self.path, offset, end, 0, 0, b"", False) if confirmed else None
        self.report(offset, "type", "the record's type field is wrong, but its data is intact")
        return Record(self.path, offset, end, 0, parsed[1], parsed[2], True)

    def parse_record(self, at: int, *, any_type: bool = False) -> Optional[Tuple[int, int, bytes, int]]:
        """Parse a walpb.Record into (type, CRC, data, length), ignoring its frame. Return None if it is malformed."""
        header = self.bytes_at(at, 32)
        try:
            if len(header) < 4 or header[0] != 0x08:
                return None
            kind, pos = protowire.read_varint(header, 1)
            if not (any_type or METADATA <= kind <= SNAPSHOT) or header[pos] != 0x10:
                return None
            crc, pos = protowire.read_varint(header, pos + 1)
            if crc >> 32:
                return None
            if kind == CRC and (pos >= len(header) or header[pos] != 0x1A):
                return kind, crc, b"", pos
            if header[pos] != 0x1A:
                return None
            length, pos = protowire.read_varint(header, pos + 1)
        except (IndexError, WireError):
            return None
        if length > self.size - at - pos:
            return None
        self.budget -= length
        return kind, crc, self.bytes_at(at + pos, length), pos + length

    def chain_continues(self, offset: int, crc: int) -> bool:
        """Return whether the CRC of the WAL record at ``offset`` continues from ``crc``.

        If ``offset`` is past the segment's last record, check the next segment's initial CRC instead.
        """
        parsed = self.parse_record(offset + 8) if offset + 8 < self.size else None
        if parsed is None:
            return self.following == crc and (offset >= self.size or self.only_zeroes(offset))
        kind, stored, data, _ = parsed
        return stored == crc if kind == CRC else crc32c(data, crc) == stored

    def resync(self, offset: int) -> Optional[Record]:
        """Return the first WAL record at or after ``offset`` that is part of a verified CRC chain, or None."""
        header = parse_entry_header(self.last_entry)
        record = None
        for _ in range(_MAX_UNCHANGED if self.live else 1):
            if self.chains is None:
                self.chains = Chains(self.fd, self.size, offset, self.following, self.bad_blocks)
            record = self.chains.next_from(offset, header[1] if header else 0)
            if record is not None:
                break
            if self.live:  # etcd may have been in the middle of writing the last record
                time.sleep(_POLL_SECONDS)
                self.chains, self.size = None, _size_and_mtime(self.fd)[0]
        if record is None:
            return None
        start, end, kind, crc, data = record
        return Record(self.path, start, end, kind, crc, data, True, False)

    def is_torn(self, record: Record) -> bool:
        """Return whether a record is a torn write: one of its sectors is all zeros, and only zeros follow the record."""
        start = record.offset
        while start < record.end:
            stop = min(record.end, (start // SECTOR + 1) * SECTOR)
            sector = self.bytes_at(start, stop - start)
            if sector and not sector.strip(b"\0"):
                return self.only_zeroes(record.end)
            start = stop
        return False

    def only_zeroes(self, offset: int) -> bool:
        """Return whether the file has only zeros from ``offset`` on, without reading holes or preallocated space."""
        end = self.size if self.live or _size_and_mtime(self.fd) != self.stamp else min(self.size, self.filled)
        while offset < end:
            data = next_data(self.fd, offset)
            if data is None:
                return True
            offset = data
            block = self.bytes_at(offset, min(_CHUNK, self.size - offset))
            if not block:
                return True
            if block != _ZEROES[: len(block)]:
                return False
            offset += len(block)
        return True

    def data_end(self, offset: int) -> int:
        """Return the offset just past the file's last nonzero byte, or ``offset`` if only zeros follow it."""
        end = offset
        while offset < self.size:
            data = next_data(self.fd, offset)
            block = self.bytes_at(data, min(_CHUNK, self.size - data)) if data is not None else b""
            if data is None or not block:
                break
            if length := len(block.rstrip(b"\0")):
                end = data + length
            offset = data + len(block)
        return end

    def report_tail(self) -> None:
        """Report the unparsable end of a segment as a torn write, a truncated record or other damage."""
        # As in etcd (wal/decoder.go, isTornEntry), a length field followed only by zeros is also a torn write.
        stated, _ = self.frame_size(self.offset)
        frame = Record(self.path, self.offset, _round_up(self.offset + 8 + stated), 0, 0, b"", False)
        if 0 < stated <= self.size - self.offset - 8 and self.is_torn(frame):
            self.stop_at(TORN, self.offset, "torn", "the last record was only partly written")
            return
        if stated > self.size - self.offset - 8 and self.bytes_at(self.offset + 8, 1) in (b"\x08", b""):
            self.stop_at(CUT, self.offset, "cut", "the file ends in the middle of a record")
            return
        why = self.chains.why if self.chains else ""
        self.broken_tail_bytes = self.data_end(self.offset) - self.offset
        self.stop_at(BROKEN, self.offset, "frames", why or "the rest of the file contains no valid WAL records")


_PADDED = [b"\0\0\0\0"] + [bytes((0, 0, 0, 0x80 | pad)) for pad in range(1, 8)]
"""The upper four bytes of the length field for a WAL record under 4 GiB, indexed by the amount of padding."""


def _size_and_mtime(fd: int) -> Tuple[int, int]:
    info = os.fstat(fd)
    return info.st_size, info.st_mtime_ns


def _round_up(offset: int) -> int:
    """Round ``offset`` up to the next frame boundary, a multiple of 8."""
    return (offset + 7) // 8 * 8
