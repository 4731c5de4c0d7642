"""The end of what a run kept beside a data dir: what etcd and the run made goes, what anybody else had put there stays.

What a replacement sets aside, and what a version before this one did, may hold a backup that was saved there, a script, a
certificate.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from requorum.etcdfiles import ownfiles
from requorum.hosts.system.files import fsync_dir, remove_made, same_content
from requorum.hosts.timeouts import time_limit

TREES = ("old", "copy", "new", "rolled-back")
"""The folders of a run that hold a member's data dir; its WAL dir, where that lies apart, is in ``TREE-wal``."""


@time_limit(3600.0)
def remove_run(folder: Path, data_dir: Path, wal_dir: Path) -> tuple[str, ...]:
    """Remove the folder of a run, but for what is neither etcd's nor the run's. Returns the paths of what stays, where it lies.

    What the member's dirs hold to the byte as well goes, too. Links are never followed. Done twice, the second time changes
    nothing.
    """
    if not folder.is_dir() or folder.is_symlink():
        remove_made(folder)
        return ()
    kept: list[str] = []
    for name in sorted(os.listdir(folder)):
        path, tree = folder / name, name[:-4] if name.endswith("-wal") else name
        if tree not in TREES or path.is_symlink() or not path.is_dir():
            remove_made(path)
            continue
        kept += _empty(path, wal_dir if tree != name else data_dir, in_wal_dir=tree != name)
    with contextlib.suppress(OSError):  # something stays
        folder.rmdir()
    if folder.parent.is_dir():
        fsync_dir(folder.parent)
    return tuple(sorted(kept))


def _empty(tree: Path, now: Path, *, in_wal_dir: bool) -> list[str]:
    """Remove what is etcd's in a dir that was set aside, and the folders that are empty then."""
    kept = []
    for folder, folders, names in os.walk(tree, topdown=False):
        links = [name for name in folders if os.path.islink(os.path.join(folder, name))]
        for name in (*names, *links):
            path = os.path.join(folder, name)
            relative = os.path.relpath(path, tree)
            own = ownfiles.is_own(relative, in_wal_dir=in_wal_dir)
            own = own or (os.path.islink(path) and not in_wal_dir and ownfiles.is_own_folder(relative))
            if own or _same(Path(path), now / relative):
                os.unlink(path)
            else:
                kept.append(path)
        with contextlib.suppress(OSError):  # something stays in it
            os.rmdir(folder)
    return kept


def _same(path: Path, other: Path) -> bool:
    """Whether two regular files hold the same, and are not one file."""
    if any(entry.is_symlink() or not entry.is_file() for entry in (path, other)) or path.samefile(other):
        return False
    return same_content(path, other)
