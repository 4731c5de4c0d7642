"""Locate the files in a data dir, and detect which kind of etcd file or directory a path is.

The patterns for etcd's own paths are POSIX extended regular expressions, so that ``find -regex`` can use them on hosts
without Python. They are derived from etcd's server/storage/wal (wal.go, repair.go, file_pipeline.go),
server/etcdserver/api/snap (snapshotter.go, db.go), server/storage/backend (defrag), server/embed (``--auto-tls``
fixtures) and client/pkg/fileutil (``.touch``).
"""

import os
import re
from dataclasses import dataclass
from typing import Optional

from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import EtcdFileError, open_regular
from requorum.etcd.raft import snapfile
from requorum.etcd.wal import waldir

_INDEX = "[0-9a-f]{16}"
WAL_PATTERN = rf"({_INDEX}-{_INDEX}\.wal(\.broken)?|[0-9]+\.tmp|\.touch)"
SNAP_PATTERN = (
    rf"(db|db\.tmp\.?[0-9]*|tmp[0-9]*|{_INDEX}-{_INDEX}\.snap(\.broken|\.tmp)?|{_INDEX}\.snap\.db(\.broken)?|\.touch)"
)
OWN_FILES = (
    rf"(member/wal(\.tmp|\.broken\.[0-9.]*)?/{WAL_PATTERN}|member/snap/{SNAP_PATTERN}|fixtures/(client|peer)/(cert|key)\.pem"
    rf"|(member/)?\.touch)"
)
OWN_DIRECTORIES = r"(member(/snap|/wal(\.tmp|\.broken\.[0-9.]*)?)?|fixtures(/client|/peer)?)"
"""The pattern for the directories that etcd creates. A symlink is matched by its own path, not by its target."""

_WAL, _FILES, _DIRECTORIES = (re.compile(pattern) for pattern in (WAL_PATTERN, OWN_FILES, OWN_DIRECTORIES))


@dataclass(frozen=True)
class Layout:
    """The paths in one member's data dir.

    ``wal_dir`` can be elsewhere if etcd runs with ``--wal-dir``. ``inner`` is the name of the member directory inside
    ``data_dir``. It is empty if ``data_dir`` is the member directory itself.
    """

    data_dir: str
    wal_dir: str
    inner: str = "member"

    @property
    def snap_dir(self) -> str:
        """The directory that contains the db and the .snap files."""
        return os.path.join(self.data_dir, self.inner, "snap")

    @property
    def db(self) -> str:
        """The path of the db file."""
        return os.path.join(self.snap_dir, "db")


def layout_of(data_dir: str, wal_dir: Optional[str] = None, inner: str = "member") -> Layout:
    """Return the layout of a data dir. ``wal_dir`` defaults to ``wal`` in the member directory."""
    return Layout(data_dir, wal_dir or os.path.join(data_dir, inner, "wal"), inner)


def is_member_dir(path: str) -> bool:
    """Return whether ``path`` has a db or .snap file in ``snap/``, or a WAL segment in ``wal/``."""
    snap_dir, wal_dir = os.path.join(path, "snap"), os.path.join(path, "wal")
    try:
        if any(name == "db" or name.endswith((".snap", ".snap.db")) for name in os.listdir(snap_dir)):
            return True
    except OSError:
        pass
    try:
        return any(waldir.SEGMENT_NAME.match(name) for name in os.listdir(wal_dir))
    except OSError:
        return False


def kind_of(path: str) -> str:
    """Classify a path as ``data dir``, ``member dir``, ``wal dir``, ``wal``, ``snap`` or ``db``.

    A data dir is recognized even if its ``member`` directory was renamed. Raises EtcdFileError if the path cannot be
    read or classified.
    """
    if os.path.isdir(path):
        names = _list_directory(path)
        if "member" in names:
            return "data dir"
        if any(waldir.SEGMENT_NAME.match(name) for name in names):
            return "wal dir"
        if is_member_dir(path):
            return "member dir"
        if member_dir_name(path):
            return "data dir"
        candidates = sorted(
            directory for directory in (os.path.join(path, name) for name in names) if _has_member_data(directory)
        )
        hint = f"; use {candidates[0]} instead, which contains member data" if candidates else ""
        raise EtcdFileError(path, f"not an etcd data dir (no member/ directory and no WAL files){hint}", "absent")
    name = os.path.basename(path)
    if waldir.SEGMENT_NAME.match(name):
        return "wal"
    if snapfile.SNAP_NAME.match(name):
        return "snap"
    return _kind_by_content(path)


def member_dir_name(path: str) -> str:
    """Return the name of the member directory in a data dir.

    The name is ``member`` if that exists. Otherwise, look for a single subdirectory with member data. Return an empty
    string if ``path`` is itself a member directory, or if there is no unique match.
    """
    names = _list_directory(path)
    if "member" in names:
        return "member"
    if is_member_dir(path):
        return ""
    candidates = [name for name in names if is_member_dir(os.path.join(path, name))]
    return candidates[0] if len(candidates) == 1 else ""


def _has_member_data(path: str) -> bool:
    return is_member_dir(path) or is_member_dir(os.path.join(path, "member"))


def _list_directory(path: str) -> "set[str]":
    try:
        return set(os.listdir(path))
    except OSError as err:
        raise EtcdFileError(path, err.strerror or str(err)) from err


def _kind_by_content(path: str) -> str:
    try:
        with open(path, "rb", opener=open_regular) as file:
            header = file.read(32)
            size = os.fstat(file.fileno()).st_size
    except OSError as err:
        raise EtcdFileError(path, err.strerror or str(err)) from err
    if size == 0:
        raise EtcdFileError(path, "the file is empty", "empty")
    if int.from_bytes(header[16:20], "little") == bbolt.MAGIC or (size >= 1024 and not header.strip(b"\0")):
        return "db"
    if len(header) >= 12 and header[8:10] == b"\x08\x04":
        return "wal"
    if header[:1] == b"\x08" and size < snapfile.MAX_SIZE:
        return "snap"
    return "db"


def is_etcd_file(path: str, *, in_wal_dir: bool = False) -> bool:
    """Return whether ``path`` names a file that etcd itself creates.

    The path is relative to the data dir, or to the WAL dir if ``in_wal_dir`` is set.
    """
    return bool((_WAL if in_wal_dir else _FILES).fullmatch(path))


def is_etcd_directory(path: str) -> bool:
    """Return whether etcd creates a directory at ``path``, relative to the data dir."""
    return bool(_DIRECTORIES.fullmatch(path))
