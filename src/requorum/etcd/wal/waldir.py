"""Read a WAL directory record by record, continuing past damage.

A segment is named ``%016x-%016x.wal`` (sequence number, first index it can contain). It starts with a CRC record, the
member's ids and the last hard state, so it can be read on its own. :mod:`requorum.etcd.wal.scan` parses the
records, and :mod:`requorum.etcd.wal.reading` reconstructs the raft log from them.

etcd's own reader stops at the first error and, in write mode, zeroes the rest of the file. This reader continues, and
reports the intact entries, each damaged location, and how the WAL ends.
"""

import contextlib
import itertools
import os
import re
from typing import Dict, Iterable, Iterator, List, Optional, Tuple

from requorum.etcd import messages
from requorum.etcd.faults import EtcdFileError, open_regular
from requorum.etcd.protowire import WireError
from requorum.etcd.wal.chain import ENTRY, METADATA, SNAPSHOT, parse_entry_header
from requorum.etcd.wal.hashes import EntryHashes
from requorum.etcd.wal.reading import SEGMENT_BYTES, Log, Segment, TermRange, WalReader
from requorum.etcd.wal.scan import Record, Scan

__all__ = [
    "SEGMENT_NAME",
    "Log",
    "Segment",
    "TermRange",
    "broken_copies",
    "entries_of",
    "entry_index",
    "read_log",
    "read_segment",
    "records_of",
    "restored_at",
    "segments_of",
]

SEGMENT_NAME = re.compile(r"^([0-9a-f]{16})-([0-9a-f]{16})\.wal$")
MAX_INITIAL_RECORDS = 512
"""The number of records at the start of a WAL to search for its first hard state and its bootstrap entries."""
_BROKEN_NAME = re.compile(r"^([0-9a-f]{16})-([0-9a-f]{16})\.wal\.broken")
_MAX_ATTEMPTS = 3
_UNUSED_TAIL_BYTES = 4096


def segments_of(wal_dir: str) -> List[Segment]:
    """Return the segments in a WAL directory in order, ignoring ``.tmp``, ``.broken`` and other files.

    If ``wal_dir`` is the path of a ``.wal.broken`` file, return the segments as they were before etcd's repair. If it
    is the path of a segment, return those that form one WAL with it (see :func:`separate_wals`).
    """
    if SEGMENT_NAME.match(os.path.basename(wal_dir)):
        for wal in separate_wals(segments_of(os.path.dirname(wal_dir) or ".")):
            if any(os.path.basename(segment.path) == os.path.basename(wal_dir) for segment in wal):
                return wal
    if is_broken_copy(wal_dir):
        return _segments_before_repair(segments_of(os.path.dirname(wal_dir)), wal_dir)
    try:
        names = os.listdir(wal_dir)
    except OSError as err:
        raise EtcdFileError(wal_dir, err.strerror or str(err)) from err
    segments = []
    for name in names:
        match = SEGMENT_NAME.match(name)
        if match:
            segments.append(Segment(os.path.join(wal_dir, name), int(match.group(1), 16), int(match.group(2), 16)))
    return sorted(segments, key=lambda segment: segment.seq)


def is_broken_copy(path: str) -> bool:
    """Return whether ``path`` is named like the ``.wal.broken`` copy that etcd saves before it repairs a segment."""
    return bool(_BROKEN_NAME.match(os.path.basename(path)))


def is_wal_file(path: str) -> bool:
    """Return whether a WAL is named by one of its files, and not by its directory."""
    return is_broken_copy(path) or bool(SEGMENT_NAME.match(os.path.basename(path)))


def broken_copies(wal_dir: str) -> List[str]:
    """Return the ``.wal.broken`` copies that etcd saved before truncating segments (wal/repair.go), oldest first."""
    try:
        names = os.listdir(wal_dir)
    except OSError as err:
        raise EtcdFileError(wal_dir, err.strerror or str(err)) from err
    return [os.path.join(wal_dir, name) for name in sorted(names) if _BROKEN_NAME.match(name)]


def read_log(
    wal_dir: str,
    *,
    from_index: int = 0,
    keep_after: int = 0,
    key: bytes = b"",
    live: bool = False,
    with_broken: str = "",
    start: int = 0,
    until: int = 0,
) -> Log:
    """Read a WAL, starting with the segment that contains ``from_index``.

    - ``keep_after``: keep the payloads of the entries after this index.
    - ``key``: hash every intact entry with this key of up to 64 bytes (:mod:`requorum.etcd.wal.hashes`).
    - ``live``: etcd may be writing the WAL, so a partly written last record is not damage.
    - ``with_broken``: read this ``.wal.broken`` copy instead of the repaired segment, and ignore later segments.
    - ``start``: the index of the snapshot that etcd would start from. As in etcd, entries up to it are skipped. A
      skipped entry does not truncate the log, so the result can include stale entries that raft had discarded.
    - ``until``: skip the later segments once this entry is committed, and so final, unless there was damage.

    Raises EtcdFileError if the directory cannot be listed or has no segments, or if a segment cannot be read.
    """
    for attempt in range(_MAX_ATTEMPTS if live else 1):
        segments = _segments_before_repair(segments_of(wal_dir), with_broken)
        if not segments:
            raise EtcdFileError(wal_dir, "the directory contains no WAL files", "absent")
        try:
            reader = WalReader(wal_dir, max(keep_after, start), EntryHashes(key) if key else None, start)
            return _read(wal_dir, _without_other_wals(segments, reader), reader, from_index, live, until)
        except EtcdFileError:
            # A running etcd purges old segments, so retry if one has disappeared.
            if attempt + 1 == _MAX_ATTEMPTS or not live or all(os.path.exists(segment.path) for segment in segments):
                raise
    raise AssertionError


def _segments_before_repair(segments: List[Segment], broken: str) -> List[Segment]:
    match = _BROKEN_NAME.match(os.path.basename(broken))
    if not broken:
        return segments
    if match is None:
        raise EtcdFileError(broken, "the file name does not match etcd's SEQUENCE-INDEX.wal.broken format")
    copy = Segment(broken, int(match.group(1), 16), int(match.group(2), 16))
    return [*(segment for segment in segments if segment.seq < copy.seq), copy]


def separate_wals(segments: List[Segment]) -> List[List[Segment]]:
    """Split a directory's segments into the WAL that begins with the first, and those that were copied in.

    A copied file can continue the sequence numbers and the indexes, so its entries would otherwise be replayed. A
    segment of another member of the same cluster is no separate WAL, because raft's rules apply to its entries.
    """
    if len(segments) < 2:
        return [segments]
    if _is_only_segment_since_restore(segments[0]):
        return [segments[:1], *separate_wals(segments[1:])]
    ids = [_cluster_id_of(segment) for segment in segments]
    own = next(filter(None, ids), 0)
    wals: Dict[int, List[Segment]] = {}
    for segment, cluster_id in zip(segments, ids):
        wals.setdefault(cluster_id or own, []).append(segment)
    return [*wals.values()]


def _is_only_segment_since_restore(segment: Segment) -> bool:
    """Return whether a restore created a segment, and etcd never went on to another.

    A restore with the same token keeps the IDs, so the headers cannot tell the old WAL's files from the new one's. But
    etcd truncates a segment to its records before it begins the next (``cut`` in wal.go).
    """
    try:
        if segment.seq or os.path.getsize(segment.path) != SEGMENT_BYTES:
            return False
        with open(segment.path, "rb", opener=open_regular) as file:
            file.seek(-_UNUSED_TAIL_BYTES, os.SEEK_END)
            return not any(file.read()) and bool(_restore_index(Scan(segment.path, None, None).records()))
    except (OSError, EtcdFileError):
        return False  # the reader reports it


def _without_other_wals(segments: List[Segment], reader: WalReader) -> List[Segment]:
    """Report and omit the segments that are not of the directory's own WAL."""
    own, *others = separate_wals(segments)
    for segment in itertools.chain(*others):
        cluster_id = _cluster_id_of(segment)
        is_foreign = cluster_id not in (0, _cluster_id_of(own[0]))
        fault = f"belongs to another cluster ({cluster_id:x})" if is_foreign else "does not continue the restored WAL"
        reader.report(segment.path, 0, "identity", f"the WAL segment {fault}, so its entries are not part of this WAL")
    return own


def read_member_id(wal_dir: str) -> int:
    """Return the member ID in the newest segment with a readable header, or 0. Raises EtcdFileError."""
    return next(filter(None, (_ids_of(segment)[0] for segment in reversed(segments_of(wal_dir)))), 0)


def _cluster_id_of(segment: Segment) -> int:
    return _ids_of(segment)[1]


def _ids_of(segment: Segment) -> Tuple[int, int]:
    """Return the member and cluster IDs in a segment's header, or zeros if it is damaged or cannot be read."""
    with contextlib.suppress(EtcdFileError, WireError):
        for record in itertools.islice(Scan(segment.path, None, None).records(), 2):
            if record.type == METADATA and record.sound:
                return messages.decode_wal_metadata(record.data)
    return 0, 0


def _read(wal_dir: str, segments: List[Segment], reader: WalReader, from_index: int, live: bool, until: int) -> Log:
    first = 0
    for number, segment in enumerate(segments):
        if segment.first_index <= from_index:
            first = number
    for number, segment in enumerate(segments[first:], first):
        previous = segments[number - 1] if number > first else None
        if previous is not None and segment.seq != previous.seq + 1:
            reader.report_missing_segment(segment, previous.seq + 1)
        following = segments[number + 1] if number + 1 < len(segments) else None
        seed = _seed_of(following) if following else None
        reader.read_segment(segment, seed, last=following is None, live=live and following is None)
        if 0 < until <= reader.committed and not (reader.damage or reader.leader_snapshots):
            break
    return reader.result(tuple(segments), segments[first].first_index)


def restored_at(log: Log) -> Optional[int]:
    """Return the index of the snapshot record that a restore wrote at the start of a WAL (etcdutl, makeWALAndSnap).

    Return 0 if the WAL starts with an empty store. Return None if the WAL starts with a snapshot from the leader, or if
    its first records are missing or damaged.
    """
    if log.segments[0].seq:
        return None
    return _restore_index(records_of(log.wal_dir))


def _restore_index(records: Iterable[Record]) -> Optional[int]:
    last = 0
    try:
        for record in itertools.islice(records, MAX_INITIAL_RECORDS):
            if not record.sound:
                return None
            if record.type == ENTRY:
                entry = messages.decode_entry(record.data)
                if entry.index != last + 1:
                    return None
                last = entry.index
                if entry.type == messages.ENTRY_NORMAL:
                    return 0
            elif record.type == SNAPSHOT:
                snapshot_index = messages.decode_snapshot_record(record.data).index
                if snapshot_index:
                    return snapshot_index if snapshot_index == last else None
    except (EtcdFileError, WireError):
        return None
    return 0 if last else None


def records_of(wal_dir: str) -> Iterator[Record]:
    """Yield every record of a WAL in file order, including damaged ones."""
    previous: Optional[int] = None
    for segment in separate_wals(segments_of(wal_dir))[0]:
        scan = Scan(segment.path, previous, None)
        yield from scan.records()
        previous = scan.previous


def entries_of(log: Log) -> Iterator[messages.Entry]:
    """Reread a WAL from disk and yield the intact entries that were not overwritten.

    Raises EtcdFileError if the WAL cannot be read.
    """
    for record in records_of(log.wal_dir):
        if record.type == ENTRY and record.sound:
            with contextlib.suppress(WireError):
                entry = messages.decode_entry(record.data)
                if log.term_at(entry.index) == entry.term:
                    yield entry


def entry_index(data: bytes) -> int:
    """Return the raft index of an encoded entry, or 0 if the data is not an entry."""
    header = parse_entry_header(data)
    return header[1] if header else 0


def read_segment(path: str) -> Log:
    """Read a single WAL segment or ``.wal.broken`` copy. Raises EtcdFileError if it cannot be read."""
    match = SEGMENT_NAME.match(os.path.basename(path)) or _BROKEN_NAME.match(os.path.basename(path))
    segment = Segment(path, int(match.group(1), 16), int(match.group(2), 16)) if match else Segment(path, 0, 0)
    reader = WalReader(os.path.dirname(path), keep_after=1 << 62)
    reader.read_segment(segment, None, last=True, live=False)
    return reader.result((segment,), segment.first_index)


def _seed_of(segment: Segment) -> Optional[int]:
    """Return a segment's initial CRC, which should equal the previous segment's last CRC, or None if it is unreadable."""
    try:
        first = next(Scan(segment.path, None, None).records(), None)
    except EtcdFileError:
        return None
    return first.crc if first is not None and first.type == 4 and first.checked else None
