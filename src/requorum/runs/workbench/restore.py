"""Write a restored data dir on a host. Every restore goes through this module, and none runs an etcd binary.

On a host without Python, this machine computes the changes from a few pages of the db, and the host copies the rest.
The directories must be new. The caller removes them after a failure, and syncs them if they must survive a power cut.
"""

from __future__ import annotations

import io
import os
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.etcd import new_cluster, versions
from requorum.etcd.bolt.bbolt import Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.new_cluster import NewCluster
from requorum.etcd.wal.reading import SEGMENT_BYTES
from requorum.etcd.wal.writing import FIRST_SEGMENT
from requorum.hosts.system import files
from requorum.hosts.timeouts import composite, time_limit


class _HostBolt(Bolt):
    """A bbolt file that is read through host primitives, and so also on a host without Python."""

    def _open(self) -> None:
        """Do nothing, because each read opens the file."""

    def _close(self) -> None:
        """Do nothing, because each read closes the file."""

    def _size(self) -> int:
        return files.read_size(self.path)

    def _pread(self, size: int, offset: int) -> bytes:
        return files.read_range(Path(self.path), offset, size)


@composite
@time_limit(3600.0)
def write_db(
    snapshot: Path, snap_dir: Path, cluster: NewCluster, *, bump: int, checksum: bool, move: bool = False
) -> None:
    """Create the db of ``cluster`` in ``snap_dir``, from a snapshot or a stopped member's db.

    ``snapshot`` is only read, unless ``move`` is set: then it becomes the db, which needs Python on the host.
    With ``checksum``, the snapshot must end with its SHA-256. Raises EtcdFileError if it is unusable, or OSError.
    """
    with _HostBolt(str(snapshot)) as bolt:
        if checksum and not dbfile.has_trailer(bolt.file_size):
            raise EtcdFileError(bolt.path, "the snapshot does not end with a SHA-256 checksum")
        if bolt.file_size < bolt.meta.size:
            raise EtcdFileError(bolt.path, f"the file is truncated to {bolt.file_size} of {bolt.meta.size} bytes")
        writes = new_cluster.db_writes(bolt, cluster, bump)
        size = bolt.file_size - dbfile.TRAILER if checksum else bolt.meta.size
        expected = bolt.read(size, dbfile.TRAILER).hex() if checksum else ""
    db = snap_dir / "db"
    files.make_dir(snap_dir)
    if move:
        files.rename(snapshot, db)
        os.truncate(db, size)
    else:
        files.copy_head(snapshot, db, size)
    if files.read_size(str(db)) != size:
        raise EtcdFileError(bolt.path, "the file shrank while it was being copied", "changed")
    if checksum and files.compute_sha256(db) != expected:
        raise EtcdFileError(bolt.path, "the snapshot's SHA-256 checksum does not match its contents")
    for offset, pages in writes:
        files.write_at(db, offset, pages)


@composite
def read_meta_pages(db: Path) -> bytes:
    """Return the two meta pages of a db. Raises EtcdFileError."""
    with _HostBolt(str(db)) as bolt:
        return bolt.read(0, 2 * bolt.meta.page_size)


@composite
@time_limit(600.0)
def edit_db(db: Path, meta_pages: bytes, cluster: NewCluster, *, bump: int) -> None:
    """Turn a run's own snapshot into the db of ``cluster``, in place. Raises EtcdFileError or OSError.

    ``meta_pages`` are the snapshot's. The edit overwrites no other page, so writing them back undoes any earlier
    attempt, however far it got. The revision is therefore never bumped twice.
    """
    files.write_at(db, 0, meta_pages)
    with _HostBolt(str(db)) as bolt:
        if bolt.file_size < bolt.meta.size:
            raise EtcdFileError(bolt.path, f"the file is truncated to {bolt.file_size} of {bolt.meta.size} bytes")
        writes = new_cluster.db_writes(bolt, cluster, bump)
    for offset, pages in writes:
        if offset < bolt.meta.size and offset + len(pages) > len(meta_pages):
            raise EtcdFileError(bolt.path, f"the restore would overwrite the snapshot's data at byte {offset}")
        files.write_at(db, offset, pages)


@composite
def write_snap(snap_dir: Path, cluster: NewCluster, version: str) -> None:
    """Create ``snap_dir``, with a .snap file if etcd ``version`` uses them."""
    files.make_dir(snap_dir)
    if versions.has_snap_files(version):
        name, content = new_cluster.snap_file(cluster)
        files.write_durably(snap_dir / name, content)


@composite
@time_limit(600.0)
def write_wal(wal_dir: Path, cluster: NewCluster, name: str, requests: tuple[bytes, ...] = ()) -> None:
    """Create the preallocated WAL of the member ``name``, with ``requests`` as committed entries."""
    if files.list_dir(wal_dir):
        raise RequorumError(f"cannot create a WAL in {wal_dir}: the directory is not empty")
    segment = io.BytesIO()
    new_cluster.write_wal(segment.write, cluster, name, requests)
    files.make_dir(wal_dir)
    files.write_durably(wal_dir / FIRST_SEGMENT, segment.getvalue())
    files.extend(wal_dir / FIRST_SEGMENT, SEGMENT_BYTES)
