"""Inspect and damage the disk of a powered-off lab host from outside."""

import shutil
from dataclasses import dataclass
from pathlib import Path

from lab.machines.host import Host
from requorum.etcd import datadir
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import scan, waldir
from requorum.etcd.wal.scan import Record

DATA_DIR = "var/lib/etcd"


@dataclass(frozen=True, kw_only=True)
class Disk:
    """A member's data dir and WAL dir, seen from outside the host."""

    data_dir: Path
    wal_dir: Path

    @property
    def db(self) -> Path:
        """The db file."""
        return self.data_dir / "member" / "snap" / "db"

    @property
    def consistent_index(self) -> int:
        """The index of the last entry applied to the db."""
        return dbfile.read_facts(str(self.db)).consistent_index

    @property
    def last(self) -> tuple[int, int]:
        """The term and index of the last WAL entry."""
        return waldir.read_log(str(self.wal_dir)).last

    def entry(self, index: int) -> Record:
        """Return the last WAL record with this entry index."""
        records = [
            record
            for record in waldir.records_of(str(self.wal_dir))
            if record.type == scan.ENTRY and waldir.entry_index(record.data) == index
        ]
        assert records, f"{self.wal_dir} holds no entry {index}"
        return records[-1]


def disk_of(host: Host, wal_dir: str = "") -> Disk:
    """Return the disk of the host's member. ``wal_dir`` is ETCD_WAL_DIR, or empty if that is not set."""
    data_dir = host.root / DATA_DIR
    default_wal_dir = datadir.layout_of(str(data_dir)).wal_dir
    return Disk(data_dir=data_dir, wal_dir=host.root / wal_dir.lstrip("/") if wal_dir else Path(default_wal_dir))


def corrupt_entry(disk: Disk, index: int) -> None:
    """Flip a bit in a WAL entry, so that this entry is unreadable and etcd refuses to start."""
    record = disk.entry(index)
    with Path(record.path).open("r+b") as file:
        file.seek(record.end - len(record.data) // 2 - 8)
        byte = file.read(1)[0]
        file.seek(-1, 1)
        file.write(bytes([byte ^ 0x10]))
    assert index in waldir.read_log(str(disk.wal_dir)).unreadable, f"entry {index} can still be read"


def corrupt_applied_entry(disk: Disk) -> None:
    """Flip a bit in an entry that the db has already applied, which loses no data."""
    corrupt_entry(disk, disk.consistent_index - 15)


def corrupt_unapplied_entry(disk: Disk) -> None:
    """Flip a bit in the first entry that the db has not applied, or in the last entry if it has applied all."""
    corrupt_entry(disk, min(disk.consistent_index + 1, disk.last[1]))


def truncate_after(disk: Disk, index: int) -> None:
    """Truncate the WAL at the record boundary after entry ``index``, so that it still looks intact."""
    record = disk.entry(index)
    for later in disk.wal_dir.glob("*.wal"):
        if later.name > Path(record.path).name:
            later.unlink()
    with Path(record.path).open("r+b") as file:
        size = file.seek(0, 2)
        file.truncate(record.end)
        file.truncate(size)


def delete_wal(disk: Disk) -> None:
    """Delete the WAL and the .snap files, but keep the db."""
    for path in disk.wal_dir.iterdir():
        path.unlink()
    for path in disk.db.parent.glob("*.snap"):
        path.unlink()


def wipe(disk: Disk) -> None:
    """Empty the data dir and the WAL dir."""
    for directory in (disk.data_dir, disk.wal_dir):
        for path in directory.iterdir() if directory.exists() else ():
            if path.is_dir() and path.name != "lost+found":
                shutil.rmtree(path)
            elif path.is_file():
                path.unlink()
