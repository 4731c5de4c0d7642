"""List, move, copy and compare a member's etcd files, without touching unrelated files in the same directories.

etcd keeps its files in two flat directories: ``member/snap`` and the WAL directory. The ``wal`` parameter selects
between them. These directories and their parents may be symlinks or mount points, or may contain other data. They
therefore stay in place, and only files are moved.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
from collections.abc import Sequence
from pathlib import Path

from requorum.etcd import datadir
from requorum.etcd.faults import advise
from requorum.hosts.system import files
from requorum.hosts.system.files import (
    copy_durably,
    copy_xattrs,
    fsync_dir,
    make_dir,
    partial_path,
    remove_created,
    set_owner_and_mode,
)
from requorum.hosts.timeouts import time_limit

NEVER_MOVED = ("lost+found", ".requorum")
"""The directory entries that always stay in place when a member's files are moved."""
_GET_FLAGS = 0x80086601
"""The ``FS_IOC_GETFLAGS`` ioctl from linux/fs.h."""
_IMMUTABLE, _APPEND_ONLY = 0x10, 0x20


def list_names(directory: Path, *, wal: bool, others: bool = False) -> list[str]:
    """Return the names of etcd's files in a WAL or snap directory. With ``others``, include unrelated files too."""
    try:
        names = sorted(os.listdir(directory))
    except (FileNotFoundError, NotADirectoryError):
        return []
    if others:
        return [name for name in names if name not in NEVER_MOVED]
    return [name for name in names if is_etcd_file(name, wal=wal)]


def list_sizes(directory: Path, *, wal: bool) -> tuple[str, ...]:
    """Return "NAME BYTES" for each of etcd's files in a directory.

    Inode numbers are omitted, so that the listing still matches after the data is copied to a new disk.
    """
    return tuple(f"{name} {os.lstat(directory / name).st_size}" for name in list_names(directory, wal=wal))


def is_etcd_file(name: str, *, wal: bool) -> bool:
    """Return whether etcd creates a file with this name in its WAL directory (with ``wal``) or its snap directory."""
    return datadir.is_etcd_file(name, in_wal_dir=True) if wal else datadir.is_etcd_file(f"member/snap/{name}")


@time_limit(600.0)
def move(source: Path, target: Path, work: Path, *, wal: bool, others: bool = False) -> int:
    """Durably move etcd's files to another directory on the same file system, and return how many were moved.

    The ``source`` directory itself is not moved. If ``target`` or its parents must be created, they get the owner, mode
    and extended attributes of the corresponding source directories. An interrupted move can be repeated. Raises
    FileExistsError instead of overwriting a file. ``work`` is the run's directory.
    """
    if not source.is_dir():
        return 0
    make_dir(work)
    _make_matching_dir(target, source, work)
    names = list_names(source, wal=wal, others=others)
    for name in names:
        files.rename(source / name, target / name)
    for directory in (target, source) if names else ():
        fsync_dir(directory)
    return len(names)


@time_limit(3600.0)
def copy(source: Path, target: Path, work: Path, *, wal: bool) -> int:
    """Atomically copy etcd's files to a new directory, and return how many were copied. Do nothing if ``target``
    exists.
    """
    if target.is_dir() or not source.is_dir():
        return 0
    names = list_names(source, wal=wal)
    needed, free = sum(os.stat(source / name).st_blocks * 512 for name in names), files.measure_free_space(target)
    if needed > free:
        raise OSError(
            errno.ENOSPC,
            f"No space left on device: the copy needs {needed} bytes, but only {free} are free",
            os.fspath(target),
        )
    make_dir(work)
    _make_matching_dir(target, source, work, names)
    return len(names)


@time_limit(3600.0)
def break_hard_links(directory: Path, work: Path, *, wal: bool) -> int:
    """Replace each hard-linked etcd file with an independent copy, and return how many were replaced.

    etcd writes in place, so it would otherwise also modify a backup made with ``cp -al``. The copies are staged in
    ``work``, which must be on the same file system.
    """
    shared = [name for name in list_names(directory, wal=wal) if os.stat(directory / name).st_nlink > 1]
    for name in shared:
        part = partial_path(work / name)
        remove_created(part)
        _copy_file(directory / name, part)
        files.replace_durably(part, directory / name)
    return len(shared)


def _copy_file(path: Path, target: Path) -> None:
    copy_durably(path, target)
    copy_xattrs(path, target)
    set_owner_and_mode(target, path.stat())


def _make_matching_dir(directory: Path, reference: Path, work: Path, names: Sequence[str] = ()) -> None:
    """Atomically create ``directory`` with the same metadata as ``reference``, unless it already exists.

    ``names`` lists the files to copy from ``reference``. Each missing parent is created with the metadata of the
    corresponding parent of ``reference``.
    """
    if directory.is_dir():
        return
    _make_matching_dir(directory.parent, reference.parent, work)
    part = partial_path(work / directory.name)
    remove_created(part)
    part.mkdir(0o700)
    for name in names:
        _copy_file(reference / name, part / name)
    copy_xattrs(reference, part)
    set_owner_and_mode(part, reference.stat())
    fsync_dir(part)
    files.rename(part, directory)
    fsync_dir(directory.parent)


@time_limit(3600.0)
def find_difference(source: Path, copied: Path, *, wal: bool) -> str:
    """Return the name of the first etcd file that is missing, extra or different in a copy, or an empty string.

    The copy is read from disk rather than from the page cache.
    """
    names, copied_names = list_names(source, wal=wal), list_names(copied, wal=wal)
    if names != copied_names:
        return min(set(names) ^ set(copied_names))
    for name in names:
        with open(copied / name, "rb") as file:
            advise(file.fileno(), "DONTNEED")
        if not files.same_content(source / name, copied / name):
            return name
    return ""


@time_limit(600.0)
def install_tree(tree: Path, directory: Path, displaced: Path | None = None) -> None:
    """Durably move the contents of ``tree`` into a member's directory, and remove the emptied tree.

    Subdirectories are merged with existing ones, even through symlinks. If a destination file already exists, it is
    first moved into the directory ``displaced`` under an unused name. If ``displaced`` is None, FileExistsError is
    raised instead.
    """
    if not tree.is_dir():
        return
    if not directory.is_dir():
        make_dir(directory.parent)
        files.rename(tree, directory)
        fsync_dir(directory.parent)
        return
    for name in sorted(os.listdir(tree)):
        path, target = tree / name, directory / name
        if path.is_dir() and not path.is_symlink() and target.is_dir():
            install_tree(path, target, displaced / name if displaced else None)
            continue
        if displaced and os.path.lexists(target):
            make_dir(displaced)
            files.rename(target, _unused_path(displaced / name))
            fsync_dir(displaced)
        files.rename(path, target)
    fsync_dir(directory)
    tree.rmdir()
    fsync_dir(tree.parent)


def _unused_path(path: Path) -> Path:
    """Return ``path``, with a numeric suffix if that is needed to make it unique."""
    names = (path, *(path.with_name(f"{path.name}.{number}") for number in range(1, 100)))
    return next((name for name in names if not os.path.lexists(name)), path)


def find_immutable(paths: Sequence[Path]) -> str:
    """Return the first path with the immutable or append-only flag, either of which prevents a rename.

    Return an empty string if there is none, or if the file system does not support these flags.
    """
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


def find_closed_ancestor(path: Path) -> str:
    """Return the nearest existing directory at or above ``path`` if this process cannot write to it, or else ""."""
    nearest = next(directory for directory in (path, *path.parents) if os.path.isdir(directory))
    return "" if os.access(nearest, os.W_OK) else str(nearest)


@time_limit(600.0)
def probe_set_aside(directory: Path, aside_dir: Path, size: int) -> str:
    """Test that a file can be moved from ``directory`` to ``aside_dir``, and that ``size`` bytes fit there.

    Return the reason for a failure, or an empty string on success. The test file is created with ``O_TMPFILE``, so it
    never appears in ``directory``, even after a crash. It is removed from ``aside_dir`` afterward.
    """
    while not directory.is_dir():
        directory = directory.parent
    probe = aside_dir / ".trial"
    try:
        for path in (aside_dir.parent, aside_dir):
            path.mkdir(0o700, exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            probe.unlink()
        _link_probe(directory, probe)
        _reserve(probe, size)
    except OSError as err:
        return _explain_probe_error(err, directory, aside_dir, size)
    finally:
        with contextlib.suppress(OSError):
            probe.unlink()
        with contextlib.suppress(OSError):
            aside_dir.rmdir()  # only if empty; the parent stays, because another run may share it
    return ""


def _link_probe(directory: Path, probe: Path) -> None:
    """Test whether a file can be renamed from ``directory`` to ``probe``.

    The test creates an unnamed file (``O_TMPFILE``) in ``directory`` and hard-links it to ``probe``. If unnamed files
    are not supported, it renames an empty file instead.
    """
    try:
        # Without the flag, opening a directory for writing fails with EISDIR.
        fd = os.open(directory, getattr(os, "O_TMPFILE", 0) | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    except OSError as err:
        if err.errno not in (errno.EOPNOTSUPP, errno.EISDIR, errno.EINVAL):
            raise
        named_file = directory / ".requorum-trial"  # some file systems, such as NFS, do not support unnamed files
        remove_created(named_file)
        named_file.touch(0o600)
        files.rename(named_file, probe)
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


def _explain_probe_error(err: OSError, directory: Path, aside_dir: Path, size: int) -> str:
    if err.errno == errno.EXDEV:
        return (
            f"{aside_dir} and {directory} are on different file systems, so files cannot be set aside by renaming them"
        )
    if err.errno in (errno.ENOSPC, errno.EDQUOT):
        if _lacks_inodes(directory):
            return f"{err.strerror}: the file system of {directory} has no free inodes (see `df -i`)"
        return (
            f"{err.strerror}: "
            + (f"{size} bytes are needed in" if size else "cannot create a file in")
            + f" {aside_dir}"
        )
    return f"{err.filename or directory}: {err.strerror}"


def _lacks_inodes(directory: Path) -> bool:
    try:
        stats = os.statvfs(directory)
    except OSError:
        return False
    # The probe needs up to three, and may not have released them yet. btrfs has no limit, and reports 0 in total.
    return stats.f_files > 0 and stats.f_favail < 3
