"""Delete the data that a run set aside, but keep files that neither etcd nor the run created.

A directory set aside by a member replacement, or by an older requorum, may contain the operator's backups, scripts or
certificates.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from requorum.etcd import datadir
from requorum.hosts.system.files import fsync_dir, remove_created, same_content
from requorum.hosts.timeouts import time_limit

TREES = ("old", "copy", "new", "rolled-back")
"""The subdirectories in which a run keeps versions of a data dir.

If the member has a separate WAL directory, its versions use the same names with a ``-wal`` suffix.
"""


@time_limit(3600.0)
def remove_run(directory: Path, data_dir: Path, wal_dir: Path) -> tuple[str, ...]:
    """Delete a run's directory, except for the operator's own files, and return the paths of the files that remain.

    A file is the operator's if neither etcd nor the run created it. Such a file is kept unless an identical copy exists
    in ``data_dir`` or ``wal_dir``. Symlinks in ``directory`` are never followed. The function is idempotent.
    """
    if not directory.is_dir() or directory.is_symlink():
        remove_created(directory)
        return ()
    kept: list[str] = []
    for name in sorted(os.listdir(directory)):
        path, tree = directory / name, name[:-4] if name.endswith("-wal") else name
        if tree not in TREES or path.is_symlink() or not path.is_dir():
            remove_created(path)
            continue
        kept += _prune_tree(path, wal_dir if tree != name else data_dir, in_wal_dir=tree != name)
    with contextlib.suppress(OSError):  # not empty if files were kept
        directory.rmdir()
    if directory.parent.is_dir():
        fsync_dir(directory.parent)
    return tuple(sorted(kept))


def _prune_tree(tree: Path, current_dir: Path, *, in_wal_dir: bool) -> list[str]:
    """Delete etcd's files from ``tree``, and return the paths of the files that remain.

    Also delete empty directories, and any file that has a duplicate at the same relative path in ``current_dir``.
    """
    kept = []
    for directory, subdirectories, names in os.walk(tree, topdown=False):
        links = [name for name in subdirectories if os.path.islink(os.path.join(directory, name))]
        for name in (*names, *links):
            path = os.path.join(directory, name)
            relative = os.path.relpath(path, tree)
            belongs_to_etcd = datadir.is_etcd_file(relative, in_wal_dir=in_wal_dir)
            belongs_to_etcd = belongs_to_etcd or (
                os.path.islink(path) and not in_wal_dir and datadir.is_etcd_directory(relative)
            )
            if belongs_to_etcd or _is_duplicate(Path(path), current_dir / relative):
                os.unlink(path)
            else:
                kept.append(path)
        with contextlib.suppress(OSError):  # not empty if files were kept
            os.rmdir(directory)
    return kept


def _is_duplicate(path: Path, other: Path) -> bool:
    """Return whether two paths are distinct regular files with identical contents."""
    if any(entry.is_symlink() or not entry.is_file() for entry in (path, other)) or path.samefile(other):
        return False
    return same_content(path, other)
