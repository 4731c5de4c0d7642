"""Damage a data dir. Each function causes one kind of damage, and takes a random generator to choose the position.

The damage matrix in ``tests/damage`` looks these functions up by name to test the verdicts. A function raises
:class:`NotApplicable` if the data dir lacks the file or record to damage, such as a second WAL file.
"""

import os
import shutil
from collections.abc import Callable, Collection
from pathlib import Path
from random import Random
from typing import Literal

from requorum.etcd import datadir
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import Bolt, Page
from requorum.etcd.mvcc import dbfile
from requorum.etcd.raft import snapfile
from requorum.etcd.wal import scan, waldir
from requorum.etcd.wal.scan import Record

Damage = Callable[[Path, Random], object]


class NotApplicable(Exception):
    """The data dir lacks the file or record that this kind of damage targets."""


def write_at(path: str | Path, offset: int, content: bytes) -> None:
    """Overwrite a file with ``content``, starting at byte ``offset``."""
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(content)


def flip_bit(path: str | Path, offset: int, rng: Random) -> None:
    """Flip a random bit in the byte at ``offset``."""
    with open(path, "r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1 << rng.randrange(8)]))


def _layout(data_dir: Path) -> datadir.Layout:
    return datadir.layout_of(str(data_dir))


def segments(data_dir: Path) -> list[str]:
    """Return the paths of the WAL files, oldest first."""
    return [segment.path for segment in waldir.segments_of(_layout(data_dir).wal_dir)]


def _entries(data_dir: Path) -> list[Record]:
    return [
        record
        for record in waldir.records_of(_layout(data_dir).wal_dir)
        if record.type == scan.ENTRY and record.sound and waldir.entry_index(record.data)
    ]


def _last_entries(data_dir: Path) -> list[Record]:
    """Return the entries of the last WAL file that contains any."""
    records = _entries(data_dir)
    if not records:
        raise NotApplicable("the WAL has no entries")
    return [record for record in records if record.path == records[-1].path]


def consistent_index(data_dir: Path) -> int:
    """Return the index of the last entry that the db has applied."""
    return dbfile.read_facts(_layout(data_dir).db).consistent_index


def none(data_dir: Path, rng: Random) -> None:
    """Leave the data dir undamaged."""


def oldest_wal_gone(data_dir: Path, rng: Random) -> None:
    """Delete the oldest WAL file."""
    _require_wal_files(data_dir, 2)
    os.remove(segments(data_dir)[0])


def middle_wal_gone(data_dir: Path, rng: Random) -> None:
    """Delete the second of at least three WAL files."""
    _require_wal_files(data_dir, 3)
    os.remove(segments(data_dir)[1])


def last_wal_gone(data_dir: Path, rng: Random) -> None:
    """Delete the last WAL file."""
    _require_wal_files(data_dir, 2)
    os.remove(segments(data_dir)[-1])


def wal_gone(data_dir: Path, rng: Random) -> None:
    """Delete all WAL files."""
    for path in segments(data_dir):
        os.remove(path)


def _require_wal_files(data_dir: Path, count: int) -> None:
    if len(segments(data_dir)) < count:
        raise NotApplicable(f"fewer than {count} WAL files")


def last_wal_cut_in_a_record(data_dir: Path, rng: Random) -> None:
    """Truncate the last WAL file in the middle of its last entry."""
    last = _last_entries(data_dir)[-1]
    os.truncate(last.path, last.offset + 8 + max((last.end - last.offset) // 2, 4))


def last_wal_cut_between_records(data_dir: Path, rng: Random) -> None:
    """Truncate the last WAL file at a record boundary, dropping a few entries."""
    records = _last_entries(data_dir)
    if len(records) < 3:
        raise NotApplicable("too few entries in the last WAL file")
    os.truncate(records[-1].path, records[-rng.randrange(2, min(20, len(records)))].offset)


def last_wal_halved(data_dir: Path, rng: Random) -> None:
    """Truncate the last WAL file to half of its used length."""
    last = _last_entries(data_dir)[-1]
    os.truncate(last.path, last.end // 2)


def middle_wal_cut(data_dir: Path, rng: Random) -> None:
    """Truncate the second-to-last WAL file in the middle of a WAL record."""
    _require_wal_files(data_dir, 2)
    path = segments(data_dir)[-2]
    last = [record for record in _entries(data_dir) if record.path == path][-1]
    os.truncate(path, last.offset + 12)


def last_wal_flipped(data_dir: Path, rng: Random) -> None:
    """Flip a bit in an entry of the last WAL file."""
    _flip(rng.choice(_last_entries(data_dir)[:-1] or _last_entries(data_dir)), rng)


def middle_wal_flipped(data_dir: Path, rng: Random) -> None:
    """Flip a bit in an entry of the second-to-last WAL file."""
    _require_wal_files(data_dir, 2)
    path = segments(data_dir)[-2]
    _flip(rng.choice([record for record in _entries(data_dir) if record.path == path]), rng)


def tail_flipped(data_dir: Path, rng: Random, exclude: Collection[int] = ()) -> int:
    """Flip a bit in an entry that the db has not applied, and return its index. Indexes in ``exclude`` are skipped."""
    applied_index = consistent_index(data_dir)
    records = [record for record in _entries(data_dir) if waldir.entry_index(record.data) > applied_index]
    records = [record for record in records[:-1] if waldir.entry_index(record.data) not in exclude]
    if not records:
        raise NotApplicable("cannot corrupt an unapplied entry because the WAL has no suitable one")
    target = rng.choice(records)
    _flip(target, rng)
    return waldir.entry_index(target.data)


def _flip(record: Record, rng: Random) -> None:
    """Flip a bit in the second half of a WAL entry, so that the raft index in its header stays readable."""
    flip_bit(record.path, record.end - 8 - rng.randrange(max(len(record.data) // 2 - 8, 1)), rng)


def length_zeroed(data_dir: Path, rng: Random) -> None:
    """Zero the length field of a record in the last WAL file. etcd treats that as the end of the WAL."""
    write_at(_middle_entry(data_dir).path, _middle_entry(data_dir).offset, bytes(8))


def wal_block_zeroed(data_dir: Path, rng: Random) -> None:
    """Zero a 4 KiB block in the last WAL file."""
    middle = _middle_entry(data_dir)
    write_at(middle.path, (middle.offset + 4095) // 4096 * 4096, bytes(4096))


def _middle_entry(data_dir: Path) -> Record:
    records = _last_entries(data_dir)
    return records[len(records) // 2]


def last_sector_zeroed(data_dir: Path, rng: Random) -> None:
    """Simulate a torn write by zeroing a WAL file from a sector boundary inside one of its last entries."""
    for last in reversed(_last_entries(data_dir)):
        sector = (last.offset // scan.SECTOR + 1) * scan.SECTOR
        if sector < last.end:
            write_at(last.path, sector, bytes(os.path.getsize(last.path) - sector))
            return
    raise NotApplicable("no WAL record crosses a sector boundary")


def _snaps(data_dir: Path) -> list[str]:
    return [snap.path for snap in snapfile.read_snaps(_layout(data_dir).snap_dir)[0]]


def newest_snap_gone(data_dir: Path, rng: Random) -> None:
    """Delete the newest .snap file."""
    if not _snaps(data_dir):
        raise NotApplicable("no .snap file")
    os.remove(_snaps(data_dir)[0])


def newest_snap_flipped(data_dir: Path, rng: Random) -> None:
    """Flip a bit in the newest .snap file."""
    if not _snaps(data_dir):
        raise NotApplicable("no .snap file")
    path = _snaps(data_dir)[0]
    flip_bit(path, os.path.getsize(path) // 2, rng)


def snaps_gone(data_dir: Path, rng: Random) -> None:
    """Delete all .snap files."""
    if not _snaps(data_dir):
        raise NotApplicable("no .snap file")
    for path in _snaps(data_dir):
        os.remove(path)


def snaps_and_oldest_wal_gone(data_dir: Path, rng: Random) -> None:
    """Delete all .snap files and the oldest WAL file."""
    oldest_wal_gone(data_dir, rng)
    snaps_gone(data_dir, rng)


def db_empty(data_dir: Path, rng: Random) -> None:
    """Truncate the db file to zero bytes."""
    os.truncate(_layout(data_dir).db, 0)


def db_gone(data_dir: Path, rng: Random) -> None:
    """Delete the db file."""
    os.remove(_layout(data_dir).db)


def db_and_snaps_gone(data_dir: Path, rng: Random) -> None:
    """Delete the db file and all .snap files, leaving only the WAL."""
    db_gone(data_dir, rng)
    for path in _snaps(data_dir):
        os.remove(path)


def _leaves(bolt: Bolt) -> list[Page]:
    """Return the leaf pages of the key bucket in key order. An inline bucket has none."""
    bucket = bolt.bucket(b"key")
    pages: list[Page] = []
    pending = [bucket.root] if bucket is not None and bucket.inline is None else []
    while pending:
        page = bolt.page(pending.pop())
        if page.flags == bbolt.LEAF:
            pages.append(page)
        else:
            pending += [child for _, child in bbolt.branch_items(page)]
    return sorted(pages, key=lambda page: bytes(bbolt.leaf_items(page)[0].key) if page.elements else b"")


def _choose_leaf(data_dir: Path, rng: Random, position: Literal["any", "old", "last"] = "any") -> tuple[str, int, Page]:
    """Choose a leaf page of the key bucket. Return the db's path, the page's byte offset and the page."""
    path = _layout(data_dir).db
    with Bolt(path) as bolt:
        leaves = [page for page in _leaves(bolt) if page.elements]
        if len(leaves) < 2:
            raise NotApplicable("the db has too few pages for this kind of damage")
        page = (
            leaves[-1]
            if position == "last"
            else rng.choice(leaves[: len(leaves) // 2] if position == "old" else leaves[:-1])
        )
        return path, page.pgid * bolt.meta.page_size, page


def leaf_zeroed(data_dir: Path, rng: Random) -> None:
    """Zero a leaf page of the key bucket."""
    path, offset, page = _choose_leaf(data_dir, rng)
    write_at(path, offset, bytes(len(page.data)))


def last_leaf_zeroed(data_dir: Path, rng: Random) -> None:
    """Zero the leaf page that contains the newest key-value records."""
    path, offset, page = _choose_leaf(data_dir, rng, "last")
    write_at(path, offset, bytes(len(page.data)))


def leaf_misplaced(data_dir: Path, rng: Random) -> None:
    """Write a wrong page ID into the header of a leaf page."""
    path, offset, page = _choose_leaf(data_dir, rng)
    write_at(path, offset, (page.pgid + 1).to_bytes(8, "little"))


def leaf_flags_wrong(data_dir: Path, rng: Random) -> None:
    """Write an invalid page type into the header of a leaf page."""
    path, offset, _ = _choose_leaf(data_dir, rng)
    write_at(path, offset + 8, b"\xfd\xff")


def leaf_position_wrong(data_dir: Path, rng: Random) -> None:
    """Make an element of a leaf page point outside the page."""
    path, offset, _ = _choose_leaf(data_dir, rng)
    write_at(path, offset + bbolt.HEADER_SIZE + 4, b"\xf0\xff\xff\xff")


def revision_flipped(data_dir: Path, rng: Random) -> None:
    """Change the revision of a db record so that it is out of order."""
    path, offset, page = _choose_leaf(data_dir, rng)
    item = offset + bbolt.HEADER_SIZE + int.from_bytes(page.data[20:24], "little")
    write_at(path, item, b"\x7f")


def record_broken(data_dir: Path, rng: Random) -> None:
    """Corrupt a db record so that it cannot be decoded."""
    path, offset, page = _choose_leaf(data_dir, rng)
    element_fields = [int.from_bytes(page.data[16 + 4 * n : 20 + 4 * n], "little") for n in range(4)]
    write_at(path, offset + bbolt.HEADER_SIZE + element_fields[1] + element_fields[2], b"\xff\xff\xff")


def value_flipped(data_dir: Path, rng: Random) -> None:
    """Change a byte in an old value in the db. The change can be detected only by comparing members."""
    path, offset, page = _choose_leaf(data_dir, rng, "old")
    for item in bbolt.leaf_items(page):
        value_offset = bytes(item.value).find(b'"data":"')
        if value_offset > 0:
            page_offset = bytes(page.data).find(bytes(item.value)) + value_offset + 9
            write_at(path, offset + page_offset, b"X")
            return
    raise NotApplicable("the chosen page has no value to corrupt")


def root_zeroed(data_dir: Path, rng: Random) -> None:
    """Zero the db's root page."""
    path = _layout(data_dir).db
    with Bolt(path) as bolt:
        offset, size = bolt.meta.root * bolt.meta.page_size, bolt.meta.page_size
    write_at(path, offset, bytes(size))


def key_root_zeroed(data_dir: Path, rng: Random) -> None:
    """Zero the root page of the key bucket."""
    path = _layout(data_dir).db
    with Bolt(path) as bolt:
        bucket = bolt.bucket(b"key")
        if bucket is None or bucket.inline is not None:
            raise NotApplicable("the db has too few pages for this kind of damage")
        offset, size = bucket.root * bolt.meta.page_size, bolt.meta.page_size
    write_at(path, offset, bytes(size))


def newest_meta_flipped(data_dir: Path, rng: Random) -> None:
    """Flip a bit in the newer meta page, which makes etcd fall back to the older one."""
    path = _layout(data_dir).db
    with Bolt(path) as bolt:
        offset = bolt.meta.txid % 2 * bolt.meta.page_size
    flip_bit(path, offset + bbolt.HEADER_SIZE + 40 + rng.randrange(8), rng)


def both_metas_flipped(data_dir: Path, rng: Random) -> None:
    """Flip a bit in each of the two meta pages."""
    path = _layout(data_dir).db
    with Bolt(path) as bolt:
        size = bolt.meta.page_size
    for slot in (0, 1):
        flip_bit(path, slot * size + bbolt.HEADER_SIZE + 40 + rng.randrange(8), rng)


def db_cut(data_dir: Path, rng: Random) -> None:
    """Truncate the db file to half of its used size."""
    path = _layout(data_dir).db
    with Bolt(path) as bolt:
        size = bolt.meta.size
    os.truncate(path, size // 2)


def disk_gone(data_dir: Path, rng: Random) -> None:
    """Delete the data dir."""
    shutil.rmtree(data_dir)


WAL: dict[str, Damage] = {
    "oldest WAL gone": oldest_wal_gone,
    "middle WAL gone": middle_wal_gone,
    "last WAL gone": last_wal_gone,
    "all WAL gone": wal_gone,
    "last WAL cut in a record": last_wal_cut_in_a_record,
    "last WAL cut between records": last_wal_cut_between_records,
    "last WAL halved": last_wal_halved,
    "middle WAL cut": middle_wal_cut,
    "last WAL flipped": last_wal_flipped,
    "middle WAL flipped": middle_wal_flipped,
    "tail flipped": tail_flipped,
    "length zeroed": length_zeroed,
    "4 KiB of the log zeroed": wal_block_zeroed,
    "last sector zeroed": last_sector_zeroed,
    "newest .snap gone": newest_snap_gone,
    "newest .snap flipped": newest_snap_flipped,
    "all .snap gone": snaps_gone,
    "all .snap and oldest WAL gone": snaps_and_oldest_wal_gone,
}
DB: dict[str, Damage] = {
    "db empty": db_empty,
    "db gone": db_gone,
    "db and all .snap gone": db_and_snaps_gone,
    "leaf zeroed": leaf_zeroed,
    "last leaf zeroed": last_leaf_zeroed,
    "leaf misplaced": leaf_misplaced,
    "leaf flags wrong": leaf_flags_wrong,
    "leaf position wrong": leaf_position_wrong,
    "revision flipped": revision_flipped,
    "record broken": record_broken,
    "value flipped": value_flipped,
    "root zeroed": root_zeroed,
    "key root zeroed": key_root_zeroed,
    "newest meta flipped": newest_meta_flipped,
    "both metas flipped": both_metas_flipped,
    "db cut": db_cut,
}
ALL: dict[str, Damage] = {"none": none, **WAL, **DB, "disk gone": disk_gone}
