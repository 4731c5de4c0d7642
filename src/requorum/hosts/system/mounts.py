"""Folders with all that is in them: given away, made durable; and where file systems are mounted."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

from requorum.hosts.system.files import fsync_dir, xattr_names
from requorum.hosts.timeouts import time_limit

_LABEL = "security.selinux"
_OCTAL = re.compile(rb"\\([0-7]{3})")


def own_tree_like(path: Path, like: Path) -> None:
    """Give a new folder and all in it the owner of another, and its SELinux label where it has one; modes stay."""
    info = like.stat()
    label = os.getxattr(like, _LABEL) if _LABEL in xattr_names(like.resolve()) else b""
    for entry in [path, *path.rglob("*")]:
        if label and not entry.is_symlink():
            with contextlib.suppress(OSError):  # a policy may forbid it: then the folder's own label stays
                os.setxattr(entry, _LABEL, label)
        status = entry.lstat()
        if (status.st_uid, status.st_gid) != (info.st_uid, info.st_gid):
            os.chown(entry, info.st_uid, info.st_gid, follow_symlinks=False)


@time_limit(600.0)
def sync_tree(path: Path) -> None:
    """Make a folder that a program wrote durable, file by file."""
    for folder, _, names in os.walk(path, topdown=False):
        for name in names:
            fd = os.open(os.path.join(folder, name), os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
            try:
                os.fsync(fd)
            finally:
                os.close(fd)
        fsync_dir(Path(folder))


def mounts() -> list[Path]:
    """Return every mount point of this host; none on macOS, where no member is changed. Raises OSError."""
    try:
        lines = Path("/proc/self/mounts").read_bytes().splitlines()
    except FileNotFoundError:
        return []
    return [Path(os.fsdecode(_OCTAL.sub(_byte, line.split()[1]))) for line in lines]


def wanted_mounts() -> list[str]:
    """Every mount point that /etc/fstab has mounted at boot."""
    try:
        return mount_points(Path("/etc/fstab").read_text(errors="surrogateescape"))
    except FileNotFoundError:
        return []


def mount_points(fstab: str) -> list[str]:
    """The mount points in the text of an fstab, without those that wait for somebody to mount them."""
    lines = [line.split() for line in fstab.splitlines() if not line.lstrip().startswith("#")]
    return [
        os.fsdecode(_OCTAL.sub(_byte, os.fsencode(fields[1])))
        for fields in lines
        if len(fields) > 2 and fields[1].startswith("/") and "noauto" not in (*fields[3:4], "")[0].split(",")
    ]


def _byte(escaped: re.Match[bytes]) -> bytes:
    return bytes([int(escaped[1], 8)])
