"""Patterns for the paths that etcd itself creates, relative to a data dir.

They are POSIX extended regular expressions, so that ``find -regex`` can use them on hosts without Python. They are
derived from etcd's server/storage/wal (wal.go, repair.go, file_pipeline.go), server/etcdserver/api/snap
(snapshotter.go, db.go), server/storage/backend (defrag), server/embed (``--auto-tls`` fixtures) and client/pkg/fileutil
(``.touch``).
"""

import re

_INDEX = "[0-9a-f]{16}"
WAL = rf"({_INDEX}-{_INDEX}\.wal(\.broken)?|[0-9]+\.tmp|\.touch)"
SNAP = (
    rf"(db|db\.tmp\.?[0-9]*|tmp[0-9]*|{_INDEX}-{_INDEX}\.snap(\.broken|\.tmp)?|{_INDEX}\.snap\.db(\.broken)?|\.touch)"
)
FILES = (
    rf"(member/wal(\.tmp|\.broken\.[0-9.]*)?/{WAL}|member/snap/{SNAP}|fixtures/(client|peer)/(cert|key)\.pem"
    rf"|(member/)?\.touch)"
)
DIRECTORIES = r"(member(/snap|/wal(\.tmp|\.broken\.[0-9.]*)?)?|fixtures(/client|/peer)?)"
"""The pattern for the directories that etcd creates. A symlink is matched by its own path, not by its target."""

_WAL, _FILES, _DIRECTORIES = (re.compile(pattern) for pattern in (WAL, FILES, DIRECTORIES))


def is_etcd_file(path: str, *, in_wal_dir: bool = False) -> bool:
    """Return whether ``path`` names a file that etcd itself creates.

    The path is relative to the data dir, or to the WAL dir if ``in_wal_dir`` is set.
    """
    return bool((_WAL if in_wal_dir else _FILES).fullmatch(path))


def is_etcd_directory(path: str) -> bool:
    """Return whether etcd creates a directory at ``path``, relative to the data dir."""
    return bool(_DIRECTORIES.fullmatch(path))
