"""Read etcd's files for the judge, without using any of the code under test.

The WAL format follows etcd's wal/decoder.go, and the db format follows bbolt's page.go, bucket.go and db.go. The reader
is strict: it omits invalid data and never tries to salvage it.
"""

import errno
import functools
import os
import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from crc32c import crc32c

METADATA, ENTRY, STATE, CRC = 1, 2, 3, 4
VALUE = re.compile(rb'\{(?:"kind":"Event","apiVersion":"v1",)?"writer":\d+,"n":\d+,"data":"[0-9a-f]*"\}')
"""The pattern of the values that the workload writes. Each value is unique."""
_KEY = re.compile(rb"\x0a(.)(?=/load/)", re.DOTALL)
"""The tag and length of a request's key."""
_FRAME = re.compile(rb"\0\0\0[\0\x81-\x87]\x08[\x01-\x05]\x10")
"""The last four bytes of a frame's length, and the start of its record."""
_MAGIC, _LEAF = 0xED0CDAED, 2
_MAX_DEPTH = 64


class Unreadable(Exception):
    """A file is malformed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A WAL record with a valid checksum. It starts at byte ``offset``, and its data starts at ``data_at``."""

    path: Path
    offset: int
    end: int
    data_at: int
    type: int
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Disk:
    """A summary of a data dir's WAL and db. Unknown numbers are 0.

    - ``values``: the values that are intact in the WAL or the db
    - ``damaged``: whether a WAL file has data after its last valid record
    """

    member_id: int
    last_index: int
    commit: int
    consistent_index: int
    values: frozenset[str]
    damaged: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyRecord:
    """One record of a db's key bucket."""

    revision: int
    sub: int
    deleted: bool
    key: str
    value: str
    lease: int


def fields(data: bytes) -> Iterator[tuple[int, int, int, int]]:
    """Yield (field number, varint value, start, end) for each protobuf field. The offsets delimit a bytes field."""
    offset = 0
    while offset < len(data):
        tag, offset = _varint(data, offset)
        if tag & 7 == 0:
            value, offset = _varint(data, offset)
            yield tag >> 3, value, offset, offset
        elif tag & 7 == 2:
            size, offset = _varint(data, offset)
            if offset + size > len(data):
                raise Unreadable("truncated protobuf field")
            yield tag >> 3, 0, offset, offset + size
            offset += size
        else:
            raise Unreadable(f"wire type {tag & 7}")


def _varint(data: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while position < len(data) and shift < 70:
        byte = data[position]
        value |= (byte & 127) << shift
        position, shift = position + 1, shift + 7
        if byte < 128:
            return value, position
    raise Unreadable("truncated varint")


def read_trimmed(path: Path) -> bytes:
    """Return a file's contents without trailing zeros, and avoid reading a WAL's preallocated hole."""
    with path.open("rb", buffering=0) as file:
        end = offset = 0
        while True:
            try:
                offset = end = os.lseek(file.fileno(), os.lseek(file.fileno(), offset, os.SEEK_DATA), os.SEEK_HOLE)
            except OSError as err:
                if err.errno != errno.ENXIO:
                    raise
                return os.pread(file.fileno(), end, 0).rstrip(b"\0")


def records(path: Path, *, past_holes: bool = False) -> Iterator[Record]:
    """Yield the records of a WAL file that have a valid chained checksum.

    Stop at the first malformed frame or, with ``past_holes``, continue at the next frame.
    """
    raw = read_trimmed(path) + bytes(8)
    offset, seed = 0, 0
    while offset + 8 <= len(raw):
        try:
            record, crc = _record_at(path, raw, offset)
        except Unreadable:
            if not past_holes or not (frame := _FRAME.search(raw, offset + 5)):
                return
            offset = frame.start() - 4
            continue
        if record.type == CRC or crc32c(record.data, seed) == crc:
            yield record
        seed, offset = crc, record.end


def _record_at(path: Path, raw: bytes, offset: int) -> tuple[Record, int]:
    """Return an unverified record and its stored checksum."""
    (length,) = struct.unpack_from("<Q", raw, offset)
    size = length & ((1 << 56) - 1)
    if size == 0 or offset + 8 + size > len(raw):
        raise Unreadable("invalid frame length")
    kind, crc, begin, end = 0, 0, 0, 0
    for number, value, first, last in fields(raw[offset + 8 : offset + 8 + size]):
        if number == 1:
            kind = value
        elif number == 2:
            crc = value
        elif number == 3:
            begin, end = offset + 8 + first, offset + 8 + last
    after = offset + 8 + size + (length >> 56 & 7 if length >> 63 else 0)
    return Record(path=path, offset=offset, end=after, data_at=begin, type=kind, data=raw[begin:end]), crc


def wal_files(directory: Path) -> list[Path]:
    """Return all WAL files under a directory, sorted by name. Include renamed files and follow symlinks."""
    return [path for path in files_under(directory) if ".wal" in path.name]


def files_under(directory: Path) -> list[Path]:
    """Return all files under a directory, sorted by name. Follow symlinks."""
    files, todo, visited = [], [directory], set()
    while todo:
        path = todo.pop()
        if not path.is_dir() or path.resolve() in visited:
            continue
        visited.add(path.resolve())
        for entry in path.iterdir():
            if entry.is_dir():
                todo.append(entry)
            elif entry.is_file():
                files.append(entry)
    return sorted(files, key=lambda path: path.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A WAL entry: the workload values that it puts, or the key that it deletes, and a hash of its bytes."""

    index: int
    term: int
    values: tuple[str, ...]
    deleted: str
    digest: int


def _entry(data: bytes) -> Entry:
    values = tuple(value.decode() for value in VALUE.findall(data))
    key = None if values or b"must never be stored" in data else _KEY.search(data)
    return Entry(
        index=varint_field(data, 3),
        term=varint_field(data, 2),
        values=values,
        deleted=data[key.end() : key.end() + key[1][0]].decode() if key else "",
        digest=hash(data),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class WalFile:
    """The contents of one WAL file.

    - ``entries``: the entries, in file order
    - ``whole``: whether only zeros follow the last valid record
    """

    member_id: int
    commit: int
    entries: tuple[Entry, ...]
    whole: bool


@dataclass(frozen=True, slots=True)
class _Version:
    """A cache key that is equal for unmodified copies of a file. Every case of a cluster copies the same files."""

    path: Path = field(compare=False)
    stamp: tuple[int, int, int]


def _version(path: Path) -> _Version:
    info = path.stat()
    with path.open("rb") as file:  # the members' files can have the same size and time
        return _Version(path, (info.st_size, info.st_mtime_ns, crc32c(file.read(1 << 20))))


def read_wal_file(path: Path, *, past_holes: bool = False) -> WalFile:
    """Read one WAL file."""
    version = _version(path)
    wal = _read_wal_file(version, past_holes=False)
    return _read_wal_file(version, past_holes=True) if past_holes and not wal.whole else wal


@functools.lru_cache(maxsize=64)
def _read_wal_file(version: _Version, *, past_holes: bool) -> WalFile:
    member_id = commit = 0
    entries, end = [], 0
    for record in records(version.path, past_holes=past_holes):
        end = record.end
        if record.type == ENTRY:
            entries.append(_entry(record.data))
        elif record.type == METADATA:
            member_id = varint_field(record.data, 1)
        elif record.type == STATE:
            commit = max(commit, varint_field(record.data, 3))
    whole = end >= len(read_trimmed(version.path))
    return WalFile(member_id=member_id, commit=commit, entries=tuple(entries), whole=whole)


def varint_field(data: bytes, wanted: int) -> int:
    """Return the value of a protobuf field, or 0 if it is absent."""
    return next((value for number, value, _, _ in fields(data) if number == wanted), 0)


def wal_entries(files: Iterable[Path], *, past_holes: bool = False) -> dict[int, Entry]:
    """Return a WAL's entries by index. As in raft, a repeated index replaces that entry and all later ones."""
    entries: dict[int, Entry] = {}
    for path in files:
        for entry in read_wal_file(path, past_holes=past_holes).entries:
            while entries and next(reversed(entries)) >= entry.index:
                entries.popitem()
            entries[entry.index] = entry
    return entries


def read_disk(data_dir: Path) -> Disk:
    """Summarize a data dir's db and its longest WAL, which may have been set aside."""
    found = [files for files in wals_under(data_dir) if files[0].suffix == ".wal" and files[0].parent.name == "wal"]
    active = max(found, key=lambda files: max(wal_entries(files), default=0), default=[])
    wals = [read_wal_file(path) for path in active]
    # When etcd repairs a torn WAL file, it keeps the original as .broken.
    broken = [read_wal_file(path) for path in wal_files(data_dir) if path.name.endswith(".wal.broken")]
    values = set(values_in_wals(data_dir))
    index, db = 0, data_dir / "member" / "snap" / "db"
    try:
        index = int.from_bytes(meta_values(db).get(b"consistent_index", (0, b""))[1], "big")
        values |= db_values(db)
    except (Unreadable, OSError):
        pass
    return Disk(
        member_id=next((wal.member_id for wal in wals if wal.member_id), 0),
        last_index=max(
            [
                next(reversed(wal_entries(active)), 0),
                *_snapshots(data_dir),
                *(entry.index for wal in broken for entry in wal.entries),
            ]
        ),
        commit=max((wal.commit for wal in wals), default=0),
        consistent_index=index,
        values=frozenset(values),
        damaged=not all(wal.whole for wal in (*wals, *broken)),
    )


def _snapshots(data_dir: Path) -> list[int]:
    """Return the indexes of a member's .snap files. A WAL may start at a snapshot and have no entries yet."""
    names = [path.stem.partition("-")[2] for path in (data_dir / "member/snap").glob("*.snap")]
    return [int(name, 16) for name in names if re.fullmatch("[0-9a-f]{16}", name)]


def wals_under(directory: Path) -> list[list[Path]]:
    """Return the files of each WAL under a directory. The ``.broken`` files count as a separate WAL."""
    wals: dict[tuple[Path, bool], list[Path]] = {}
    for path in wal_files(directory):
        wals.setdefault((path.parent, path.suffix == ".wal"), []).append(path)
    return [*wals.values()]


def values_in_wals(directory: Path) -> frozenset[str]:
    """Return the intact values in all WALs under a directory, except those in overwritten entries."""
    entries = (entry for files in wals_under(directory) for entry in wal_entries(files).values())
    return frozenset(value for entry in entries for value in entry.values)


def db_values(path: Path) -> frozenset[str]:
    """Return the values in a db's key bucket. Raise Unreadable if the db is malformed."""
    return frozenset(record.value for record in read_keys(path))


def _fnv(data: bytes) -> int:
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & (1 << 64) - 1
    return value


@dataclass(frozen=True, slots=True)
class Pages:
    """A db file's contents, page size and newest root page."""

    raw: bytes
    size: int
    root: int


def open_db(path: Path) -> Pages:
    """Open a db at its newest valid meta page. Raise Unreadable if there is none."""
    raw = path.read_bytes()
    best: tuple[int, int, int] | None = None
    for slot in (0, 1):
        for size in (4096, 8192, 16384, 32768, 65536):
            offset = slot * size + 16
            if offset + 64 > len(raw):
                continue
            magic, version, page_size, _, root, _, _, _, txid, check = struct.unpack_from("<IIIIQQQQQQ", raw, offset)
            good = magic == _MAGIC and version == 2 and page_size == size and _fnv(raw[offset : offset + 56]) == check
            if good and (best is None or txid > best[0]):
                best = (txid, root, size)
    if best is None:
        raise Unreadable("no valid meta page")
    return Pages(raw, best[2], best[1])


@dataclass(frozen=True, slots=True)
class Item:
    """An element of a leaf page. Its value starts at file offset ``at``."""

    key: bytes
    value: bytes
    at: int
    bucket: bool


def items(db: Pages, page: int, depth: int = 0) -> Iterator[Item]:
    """Yield the items of the subtree at ``page`` in key order. Raise Unreadable if it is malformed."""
    start = page * db.size
    if page < 2 or start + db.size > len(db.raw) or depth > _MAX_DEPTH:
        raise Unreadable(f"page {page} is out of range or nested too deeply")
    page_id, kind, count, overflow = struct.unpack_from("<QHHI", db.raw, start)
    if page_id != page or kind not in (1, _LEAF):
        raise Unreadable(f"page {page} has an invalid header")
    end = start + (overflow + 1) * db.size
    if kind == _LEAF:
        yield from _leaf(db.raw, start, end, count)
        return
    for n in range(count):
        offset = start + 16 + 16 * n
        if offset + 16 > min(end, len(db.raw)):
            raise Unreadable(f"page {page} has more elements than fit")
        _, _, child = struct.unpack_from("<IIQ", db.raw, offset)
        yield from items(db, child, depth + 1)


def _leaf(raw: bytes, start: int, end: int, count: int) -> Iterator[Item]:
    for n in range(count):
        offset = start + 16 + 16 * n
        if offset + 16 > min(end, len(raw)):
            raise Unreadable("a leaf has more elements than fit")
        flags, pos, ksize, vsize = struct.unpack_from("<IIII", raw, offset)
        begin = offset + pos
        if begin + ksize + vsize > min(end, len(raw)):
            raise Unreadable("an item extends past the end of its page")
        value = begin + ksize
        yield Item(raw[begin:value], raw[value : value + vsize], value, bool(flags & 1))


def bucket(db: Pages, name: bytes) -> Iterator[Item]:
    """Yield a bucket's items in key order. Raise Unreadable if it is malformed."""
    for item in items(db, db.root):
        if item.bucket and item.key == name:
            (root,) = struct.unpack_from("<Q", item.value)
            if root:
                yield from items(db, root)
            else:
                (count,) = struct.unpack_from("<H", item.value, 26)
                yield from _leaf(db.raw, item.at + 16, item.at + len(item.value), count)
            return


def meta_values(path: Path) -> dict[bytes, tuple[int, bytes]]:
    """Return the file offset and contents of each value in the meta bucket."""
    return {item.key: (item.at, item.value) for item in bucket(open_db(path), b"meta")}


def read_keys(path: Path) -> list[KeyRecord]:
    """Return a db's key records in revision order. Raise Unreadable if the db is malformed."""
    return [*_read_keys(_version(path))]


@functools.lru_cache(maxsize=32)
def _read_keys(version: _Version) -> list[KeyRecord]:
    key_records = []
    for item in bucket(open_db(version.path), b"key"):
        if len(item.key) not in (17, 18):
            raise Unreadable("invalid revision key")
        revision, _, sub = struct.unpack(">qcq", item.key[:17])
        key = value = ""
        lease = 0
        for number, number_value, begin, end in fields(item.value):
            if number == 1:
                key = item.value[begin:end].decode(errors="surrogateescape")
            elif number == 5:
                value = item.value[begin:end].decode(errors="surrogateescape")
            elif number == 6:
                lease = number_value
        key_records.append(
            KeyRecord(revision=revision, sub=sub, deleted=len(item.key) == 18, key=key, value=value, lease=lease)
        )
    return sorted(key_records, key=lambda record: (record.revision, record.sub))
