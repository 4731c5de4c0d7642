"""Inspect and damage a rehearsal member's disk, and fingerprint its files to detect later changes."""

import errno
import hashlib
import os
import shutil
from dataclasses import dataclass
from pathlib import Path
from random import Random

from requorum.etcd import datadir
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import scan, waldir
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.damage import flip_bit


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskPosition:
    """A member's consistent index and last WAL term and index, used to choose which entry to damage."""

    consistent_index: int
    last_term: int
    last_index: int


def read_position(member: Member) -> DiskPosition:
    """Read the db's consistent index and the WAL's last term and index."""
    layout = datadir.layout_of(str(member.data_dir))
    term, index = waldir.read_log(layout.wal_dir).last
    return DiskPosition(
        consistent_index=dbfile.read_facts(layout.db).consistent_index, last_term=term, last_index=index
    )


def flip_entry(member: Member, index: int, rng: Random) -> bool:
    """Flip a bit in the WAL entry at ``index``, and return whether it is now the only unreadable entry."""
    layout = datadir.layout_of(str(member.data_dir))
    for record in waldir.records_of(layout.wal_dir):
        if record.type != scan.ENTRY or waldir.entry_index(record.data) != index:
            continue
        offset = record.end - len(record.data) // 2 - 8 - rng.randrange(min(8, max(len(record.data) // 4, 1)))
        flip_bit(record.path, offset, rng)
        return waldir.read_log(layout.wal_dir).unreadable == (index,)
    return False


def lose_disk(member: Member) -> None:
    """Delete the member's data dir."""
    shutil.rmtree(member.data_dir)


_BLOCK = 1 << 16
_ZEROES = bytes(_BLOCK)


def content_hash(path: Path) -> str:
    """Return a hash of the file's content. Holes are skipped for speed, because a 64 MB WAL file is mostly zeros."""
    digest = hashlib.sha256()
    with path.open("rb", buffering=0) as file:
        size, offset = os.fstat(file.fileno()).st_size, 0
        while offset < size:
            try:
                offset = os.lseek(file.fileno(), offset, os.SEEK_DATA) // _BLOCK * _BLOCK
            except OSError as err:
                if err.errno != errno.ENXIO:
                    raise
                break
            block = os.pread(file.fileno(), _BLOCK, offset)
            if block != (_ZEROES if len(block) == _BLOCK else bytes(len(block))):
                digest.update(offset.to_bytes(8, "big") + len(block).to_bytes(8, "big") + block)
            offset += _BLOCK
    digest.update(size.to_bytes(8, "big"))
    return digest.hexdigest()


Fingerprint = dict[str, tuple[object, ...]]


def fingerprint(directory: Path, ignore: tuple[str, ...] = ()) -> Fingerprint:
    """Return the content hash, owner, mode and extended attributes of everything under ``directory``, by path.

    Files whose names end with one of ``ignore`` are not opened, so they may vanish at any time.
    """
    entries: Fingerprint = {}
    if not directory.exists():
        return entries
    for path in sorted(directory.rglob("*")):
        if path.name.endswith(ignore):
            continue
        info = path.lstat()
        attributes = {
            name: os.getxattr(path, name, follow_symlinks=False) for name in os.listxattr(path, follow_symlinks=False)
        }
        content = ""
        if path.is_file() and not path.is_symlink():
            content = content_hash(path)
        entries[str(path.relative_to(directory))] = (
            content,
            info.st_uid,
            info.st_gid,
            info.st_mode,
            tuple(sorted(attributes.items())),
        )
    return entries
