"""List mount points, and set the ownership of directory trees or sync them to disk."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from requorum.hosts.system.files import check_exists, copy_owner, fsync_dir, xattr_names
from requorum.hosts.system.mount_table import unescape
from requorum.hosts.timeouts import composite, primitive, time_limit

_LABEL = "security.selinux"


@composite
def own_like_first(path: Path, references: Sequence[Path]) -> None:
    """Give a directory tree the ownership of the first of ``references`` that exists, if any does."""
    for reference in references:
        if check_exists(reference):
            copy_ownership(path, reference)
            return


@primitive
def copy_ownership(path: Path, reference: Path) -> None:
    """Apply the owner and any SELinux label of ``reference`` to a directory tree. File modes are not changed."""
    info = reference.stat()
    label = os.getxattr(reference, _LABEL) if _LABEL in xattr_names(reference.resolve()) else b""
    for entry in [path, *path.rglob("*")]:
        if label and not entry.is_symlink():
            with contextlib.suppress(OSError):  # if the policy forbids this, the current label stays
                os.setxattr(entry, _LABEL, label)
        copy_owner(entry, info)


@time_limit(600.0)
def sync_tree(path: Path) -> None:
    """Sync every file and directory in a tree to disk."""
    for directory, _, names in os.walk(path, topdown=False):
        for name in names:
            fd = os.open(os.path.join(directory, name), os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
            try:
                os.fsync(fd)
            finally:
                os.close(fd)
        fsync_dir(Path(directory))


def list_mounts() -> list[Path]:
    """Return this host's mount points, or an empty list on macOS. Raises OSError if they cannot be read."""
    try:
        lines = Path("/proc/self/mounts").read_bytes().splitlines()
    except FileNotFoundError:
        return []
    return [Path(unescape(os.fsdecode(line.split()[1]))) for line in lines]
