"""Read the committed entries of a WAL that etcd is writing.

Invariant: an entry is yielded only if it is the one that raft committed at its index. An entry in the file can still be
replaced, so it waits for one of two proofs:

- A later hard state in the same WAL commits it.
- The member reported it as committed before the read began, and the WAL was read to a clean end. etcd does not flush
  a hard state that changes only the commit index, so the last write of an idle cluster has no other proof.

A snapshot from the leader replaces entries without overwriting them in the file, so reading stops at one.
"""

import struct
from collections import deque
from typing import Callable, Deque, Iterator, List, NamedTuple, Optional, Sequence, Tuple

from requorum.etcd import messages, protowire
from requorum.etcd.checksum import crc32c
from requorum.etcd.protowire import WireError
from requorum.etcd.wal.chain import CRC, ENTRY, METADATA, SNAPSHOT, STATE, parse_entry_header
from requorum.etcd.wal.waldir import SEGMENT_NAME

_FIRST_READ, _LARGEST_READ = 1 << 18, 1 << 21
_MAX_RECORD = 1 << 28
_CLEAN_END = 1 << 16
"""The zeros that must follow the last record. A shorter run could be a lost sector, with more records after it."""

ReadRange = Callable[[str, int, int], bytes]
"""A function that takes a segment's name, an offset and a size. It returns fewer bytes only at the end of the file."""


class Lacking(Exception):
    """The WAL cannot supply the next entry. The message completes "the member's WAL"."""


class Place(NamedTuple):
    """The position of a record."""

    segment: str
    offset: int


class Committed(NamedTuple):
    """A committed entry, encoded as in the WAL."""

    number: int
    term: int
    raw: bytes
    place: Place


class Report(NamedTuple):
    """A member's report that the entries up to ``committed`` are committed.

    ``term`` is 0 if the member had saved them by then. Otherwise it is the member's term: etcd can apply an entry
    before it saves it, so the report then covers only the entries up to the last one of that term.
    """

    committed: int
    term: int = 0


class _Unfinished(Exception):
    """The bytes at ``place`` are not an intact record. etcd may be writing them."""

    def __init__(self, place: Place) -> None:
        super().__init__(f"is unreadable at byte {place.offset} of {place.segment}")


def committed_entries(
    names: Sequence[str], read: ReadRange, first: int, report: Report, start: Optional[Place] = None
) -> Iterator[Committed]:
    """Yield the entries from ``first`` on that are proven to be committed. ``start`` is the place of entry ``first``.

    ``names`` must have been listed after ``report`` was made. Raises Lacking if a reported entry cannot be read.
    """
    waiting: Deque[Committed] = deque()
    wanted = first
    try:
        for kind, data, place in _records(_segments_from(names, first, start), read, start):
            if kind == ENTRY:
                _append(waiting, wanted, first, data, place)
            elif kind == STATE:
                commit = messages.decode_hard_state(data).commit
                while waiting and waiting[0].number <= commit:
                    wanted += 1
                    yield waiting.popleft()
            elif kind == SNAPSHOT:
                mark = messages.decode_snapshot_record(data)
                if mark.index >= wanted and (mark.index, mark.term) not in (entry[:2] for entry in waiting):
                    raise Lacking(f"skips from entry {wanted} to a snapshot that the leader sent")
            elif kind is None and (waiting or wanted > first):
                raise _Unfinished(place)
    except (_Unfinished, WireError) as err:
        if wanted <= report.committed:
            raise Lacking(str(err) if isinstance(err, _Unfinished) else f"has an invalid record ({err})") from None
        return
    proven = [entry.number for entry in waiting if entry.number <= report.committed and report.term in (0, entry.term)]
    while proven and waiting and waiting[0].number <= proven[-1]:
        yield waiting.popleft()


def _append(waiting: Deque[Committed], wanted: int, first: int, data: bytes, place: Place) -> None:
    """Add an entry to those that wait for a proof. It replaces any at or after its index."""
    if (header := parse_entry_header(data)) is None:
        raise _Unfinished(place)
    _, index, term, _ = header
    if index < wanted and wanted > first:
        raise Lacking(f"replaces entry {index}, which was committed")
    while waiting and waiting[-1].number >= index:
        waiting.pop()
    if index > wanted + len(waiting):
        raise Lacking(f"does not have entry {wanted + len(waiting)}")
    if index >= wanted:
        waiting.append(Committed(index, term, data, place))


def _segments_from(names: Sequence[str], first: int, start: Optional[Place]) -> List[str]:
    segments = sorted(filter(SEGMENT_NAME.match, names))
    possible = [name for name in segments if (name == start.segment if start else int(name[17:33], 16) <= first)]
    if not possible:
        raise Lacking(f"no longer has entry {first}")
    return segments[segments.index(possible[-1]) :]


def _records(
    segments: Sequence[str], read: ReadRange, start: Optional[Place]
) -> Iterator[Tuple[Optional[int], bytes, Place]]:
    """Yield each record's type, data and place. The type is None if it is damaged. Raises _Unfinished."""
    crc: Optional[int] = None  # unknown for the first record, whose own CRC checks the next one
    for name in segments:
        for body, place in _frames(name, read, start.offset if start and name == start.segment else 0):
            try:
                fields = {number: value for number, _, value in protowire.fields(body)}
            except WireError:
                raise _Unfinished(place) from None
            kind, stored, data = fields.get(1), fields.get(2, 0), fields.get(3, b"")
            if not (isinstance(kind, int) and isinstance(stored, int) and isinstance(data, bytes)) or stored >> 32:
                raise _Unfinished(place)
            intact = crc is None or stored == (crc if kind == CRC else crc32c(data, crc))
            yield kind if intact and _fits_type(kind, data) else None, data, place
            crc = stored


def _fits_type(kind: int, data: bytes) -> bool:
    """The CRC does not cover a record's type. A hard state of term 1 or 2 looks like a membership entry without data."""
    header = parse_entry_header(data)
    is_entry = header is not None and (header[0] == messages.ENTRY_NORMAL or header[3] < len(data))
    return kind in (METADATA, ENTRY, STATE, CRC, SNAPSHOT) and is_entry == (kind == ENTRY)


def _frames(name: str, read: ReadRange, offset: int) -> Iterator[Tuple[bytes, Place]]:
    """Yield the encoded records of a segment from ``offset`` to its clean end. Raises _Unfinished."""
    base, chunk, step = offset, b"", _FIRST_READ

    def take(at: int, size: int) -> bytes:
        nonlocal base, chunk, step
        if at + size > base + len(chunk):
            base, chunk, step = at, read(name, at, max(size, step)), min(2 * step, _LARGEST_READ)
        return chunk[at - base : at - base + size]

    while (field := take(offset, 8)).strip(b"\0"):
        size = struct.unpack("<Q", field.ljust(8, b"\0"))[0] & ((1 << 56) - 1)
        if not 0 < size <= _MAX_RECORD or len(body := take(offset + 8, size)) < size:
            raise _Unfinished(Place(name, offset))
        yield body, Place(name, offset)
        offset += 8 + size + -size % 8
    if take(offset, _CLEAN_END).strip(b"\0"):
        raise _Unfinished(Place(name, offset))
