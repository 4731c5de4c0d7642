"""A member's own files, and nothing else that lies in their folders: listed, moved, copied and compared.

etcd keeps them in two flat folders, ``member/snap`` and the WAL dir. Each of these may be a link, a mount, or hold what others
put there, and so may every folder above it: folders stay what they are and where they are, only files are moved.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
from collections.abc import Sequence
from pathlib import Path

from requorum.etcdfiles import ownfiles
from requorum.etcdfiles.faults import advise
from requorum.hosts.system import files
from requorum.hosts.system.files import copy_durably, copy_xattrs, fsync_dir, make_dir, own_like, part_of, remove_made
from requorum.hosts.timeouts import time_limit

STAYS = ("lost+found", ".requorum")
"""What stays in a folder that is a mount root when all else is moved."""
_GET_FLAGS = 0x80086601
"""``FS_IOC_GETFLAGS`` of linux/fs.h, with the two flags below."""
_IMMUTABLE, _APPEND_ONLY = 0x10, 0x20


def names_in(folder: Path, *, log: bool, others: bool = False) -> list[str]:
    """The names of etcd's own files in a member's folder of logs, or of snapshots; with ``others`` all that lies there."""
    try:
        found = sorted(os.listdir(folder))
    except (FileNotFoundError, NotADirectoryError):
        return []
    if others:
        return [name for name in found if name not in STAYS]
    return [name for name in found if is_own(name, log=log)]


def sizes_of(folder: Path, *, log: bool) -> tuple[str, ...]:
    """A member's own files as NAME BYTES. Inodes would tell more, and call a disk wrong that was copied to another meanwhile."""
    return tuple(f"{name} {os.lstat(folder / name).st_size}" for name in names_in(folder, log=log))


def is_own(name: str, *, log: bool) -> bool:
    """Whether etcd makes a file of this name in its folder of logs, or of snapshots."""
    return ownfiles.is_own(name, in_wal_dir=True) if log else ownfiles.is_own(f"member/snap/{name}")


@time_limit(600.0)
def move(source: Path, target: Path, work: Path, *, log: bool, others: bool = False) -> int:
    """Move a member's own files to another folder on the same file system, durable; returns how many.

    The new folder gets owner, mode and labels of the old one, which stays, and so do those above it. What was moved before
    stays moved; nothing is moved over something that is there (FileExistsError). ``work`` is the run's folder.
    """
    if not source.is_dir():
        return 0
    make_dir(work)
    _make_like(target, source, work)
    names = names_in(source, log=log, others=others)
    for name in names:
        files.rename(source / name, target / name)
    for folder in (target, source) if names else ():
        fsync_dir(folder)
    return len(names)


@time_limit(3600.0)
def copy(source: Path, target: Path, work: Path, *, log: bool) -> int:
    """Copy a member's own files to a new folder, whole or not at all; returns how many. One that is there stays as it is."""
    if target.is_dir() or not source.is_dir():
        return 0
    names = names_in(source, log=log)
    need, free = sum(os.stat(source / name).st_blocks * 512 for name in names), files.free_bytes(target)
    if need > free:
        raise OSError(
            errno.ENOSPC,
            f"No space left on device for a copy: {need} bytes are needed, {free} are free",
            os.fspath(target),
        )
    make_dir(work)
    _make_like(target, source, work, names)
    return len(names)


@time_limit(3600.0)
def part_from_others(folder: Path, work: Path, *, log: bool) -> int:
    """Let own files that have a second name (a backup by ``cp -al``) be files of their own: etcd writes to them in place, and
    would change the other, too. Returns how many. They are copied in ``work``, on the same file system."""
    shared = [name for name in names_in(folder, log=log) if os.stat(folder / name).st_nlink > 1]
    for name in shared:
        part = part_of(work / name)
        remove_made(part)
        _copy_file(folder / name, part)
        files.replace_durably(part, folder / name)
    return len(shared)


def _copy_file(path: Path, target: Path) -> None:
    copy_durably(path, target)
    copy_xattrs(path, target)
    own_like(target, path.stat())


def _make_like(folder: Path, like: Path, work: Path, names: Sequence[str] = ()) -> None:
    """Make a folder, and those above it, as others are; it holds copies of some files from the moment it has its name."""
    if folder.is_dir():
        return
    _make_like(folder.parent, like.parent, work)
    part = part_of(work / folder.name)
    remove_made(part)
    part.mkdir(0o700)
    for name in names:
        _copy_file(like / name, part / name)
    copy_xattrs(like, part)
    own_like(part, like.stat())
    fsync_dir(part)
    files.rename(part, folder)
    fsync_dir(folder.parent)


@time_limit(3600.0)
def difference(source: Path, copied: Path, *, log: bool) -> str:
    """The name of the first own file that a copy lacks, or has more, or with another content; empty when there is none.

    The copy is read from the disk, not from memory.
    """
    names, others = names_in(source, log=log), names_in(copied, log=log)
    if names != others:
        return min(set(names) ^ set(others))
    for name in names:
        with open(copied / name, "rb") as file:
            advise(file.fileno(), "DONTNEED")
        if not files.same_content(source / name, copied / name):
            return name
    return ""


@time_limit(600.0)
def put_in(tree: Path, folder: Path, displaced: Path | None = None) -> None:
    """Move all that lies in a folder of a run into a member's, durable; the emptied folder goes.

    A folder that is there already, or a link to one, is gone into. A file that is there already is moved to ``displaced``, beside
    whatever an earlier try has moved there; where that is not named it is an error (FileExistsError).
    """
    if not tree.is_dir():
        return
    if not folder.is_dir():
        make_dir(folder.parent)
        files.rename(tree, folder)
        fsync_dir(folder.parent)
        return
    for name in sorted(os.listdir(tree)):
        path, place = tree / name, folder / name
        if path.is_dir() and not path.is_symlink() and place.is_dir():
            put_in(path, place, displaced / name if displaced else None)
            continue
        if displaced and os.path.lexists(place):
            make_dir(displaced)
            files.rename(place, _free(displaced / name))
            fsync_dir(displaced)
        files.rename(path, place)
    fsync_dir(folder)
    tree.rmdir()
    fsync_dir(tree.parent)


def _free(path: Path) -> Path:
    """A name that nothing has, made of this one."""
    names = (path, *(path.with_name(f"{path.name}.{number}") for number in range(1, 100)))
    return next((name for name in names if not os.path.lexists(name)), path)


def locked(paths: Sequence[Path]) -> str:
    """The first of some files and folders that has the flag immutable or append-only: no rename takes it away. Empty where none
    has, or the file system knows no flags."""
    for path in paths:
        try:
            fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            continue
        try:
            (flags,) = struct.unpack("l", fcntl.ioctl(fd, _GET_FLAGS, struct.pack("l", 0)))
        except OSError:
            flags = 0
        finally:
            os.close(fd)
        if flags & (_IMMUTABLE | _APPEND_ONLY):
            return os.fspath(path)
    return ""


@time_limit(600.0)
def trial(folder: Path, kept: Path, room: int) -> str:
    """Try what a run will do: move a file from a member's folder to where its old ones will be kept, and write so many bytes
    there. Returns why that fails; empty when it does not. Nothing is left behind.

    The file has no name in the member's folder (``O_TMPFILE``): an etcd that runs does not see it, and a kill leaves none.
    """
    while not folder.is_dir():
        folder = folder.parent
    probe = kept / ".trial"
    try:
        for made in (kept.parent, kept):
            made.mkdir(0o700, exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            probe.unlink()
        _bring(folder, probe)
        _reserve(probe, room)
    except OSError as err:
        return _why(err, folder, kept, room)
    finally:
        with contextlib.suppress(OSError):
            probe.unlink()
        with contextlib.suppress(OSError):
            kept.rmdir()  # unless something is kept there already; the folder above may be another run's, too
    return ""


def _bring(folder: Path, probe: Path) -> None:
    """Make a file in a folder that gets its name in another: what forbids a rename forbids this."""
    try:
        # Without the flag, opening a directory for writing fails with EISDIR.
        fd = os.open(folder, getattr(os, "O_TMPFILE", 0) | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    except OSError as err:
        if err.errno not in (errno.EOPNOTSUPP, errno.EISDIR, errno.EINVAL):
            raise
        named = folder / ".requorum-trial"  # a file system that knows no nameless files, as NFS
        remove_made(named)
        named.touch(0o600)
        files.rename(named, probe)
        return
    try:
        os.link(f"/proc/self/fd/{fd}", probe, src_dir_fd=fd)
    finally:
        os.close(fd)


def _reserve(path: Path, size: int) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if size and hasattr(os, "posix_fallocate"):
            os.posix_fallocate(fd, 0, size)
    finally:
        os.close(fd)


def _why(err: OSError, folder: Path, kept: Path, room: int) -> str:
    if err.errno == errno.EXDEV:
        return f"{kept} is on another file system than {folder}: nothing can be set aside by rename"
    if err.errno in (errno.ENOSPC, errno.EDQUOT):
        return f"{err.strerror}: {room} bytes are needed in {kept}"
    return f"{err.filename or folder}: {err.strerror}"
