"""Read files on a host, and change them durably.

A member's disk is changed only by atomic writes, renames, copies, new directories, and the removal of files that a run
created. A durable change is synced to disk before the function returns.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import hashlib
import os
import pwd
import shutil
import stat
from collections.abc import Sequence
from pathlib import Path

from requorum.etcd.faults import open_regular
from requorum.hosts.system import capabilities, commands
from requorum.hosts.timeouts import composite, is_forwarding, primitive, repeatable, time_limit

_FICLONE = 0x40049409
_BLOCK = 4 << 20
MAX_READ_BYTES = 8 << 20
"""The maximum size of a file that is read in full. No configuration file, journal or plan is larger."""
_RENAME_NOREPLACE = 1
_AT_FDCWD = -100


def fsync_dir(path: Path) -> None:
    """Sync a directory's entries to disk."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


@primitive
def make_dir(path: Path, mode: int = 0o700) -> None:
    """Durably create a directory and its parents. An existing directory is left unchanged."""
    if path.is_dir():
        return
    make_dir(path.parent, mode)
    try:
        path.mkdir(mode)
    except FileExistsError:
        if path.is_dir():
            return  # created concurrently
        raise
    path.chmod(mode)
    fsync_dir(path.parent)


@repeatable
@primitive
def read_file(path: Path) -> bytes:
    """Return a file's contents. Raises OSError, without blocking, for a pipe, a device or an oversized file."""
    with open(path, "rb", opener=open_regular) as file:
        if os.fstat(file.fileno()).st_size > MAX_READ_BYTES:
            raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
        return file.read()  # no size argument, because the kernel rejects large reads in /proc/sys


@repeatable
@primitive
def read_head(path: Path, size: int) -> bytes:
    """Return the first ``size`` bytes of a file."""
    with open(path, "rb", opener=open_regular) as file:
        return file.read(size)


@primitive
def read_range(path: Path, offset: int, size: int) -> bytes:
    """Return ``size`` bytes at ``offset``, or fewer at the end of the file."""
    with open(path, "rb", opener=open_regular) as file:
        file.seek(offset)
        return file.read(size)


@primitive
def read_tail(path: Path, size: int) -> bytes:
    """Return at most ``size`` bytes from the end of a file, starting at a line boundary."""
    with open(path, "rb", opener=open_regular) as file:
        file.seek(max(file.seek(0, 2) - size - 1, 0))
        return trim_to_line_start(file.read(size + 1), size)


def trim_to_line_start(tail: bytes, size: int) -> bytes:
    """Return at most the last ``size`` bytes of ``tail``, starting at a line boundary.

    Pass the last ``size + 1`` bytes of a file. The extra byte shows whether the first line is complete.
    """
    return tail.partition(b"\n")[2] if len(tail) > size else tail


@repeatable
@primitive
def check_exists(path: Path) -> bool:
    """Return whether a path exists. A dangling symlink counts as existing."""
    return os.path.lexists(path)


@repeatable
@primitive
def list_dir(path: Path) -> list[str]:
    """Return the sorted names in a directory, or an empty list if the directory does not exist."""
    try:
        return sorted(os.listdir(path))
    except (FileNotFoundError, NotADirectoryError):
        return []


@repeatable
@primitive
def resolve(path: Path) -> Path:
    """Return a path without links. It need not exist."""
    return Path(os.path.realpath(path))


def aside_path(path: Path, run: str) -> Path:
    """Return the path at which a run keeps the original of a configuration file that it changes."""
    return path.with_name(f"{path.name}.requorum-{run}")


def locate_config(path: Path) -> Path:
    """Return the path of a configuration file or, if the file is missing, of its newest set-aside copy."""
    if not path.exists():
        originals = list(path.parent.glob(f"{path.name}.requorum-*"))
        if originals:
            return max(originals, key=lambda entry: entry.stat().st_ctime_ns)
    return path


def keep_original(path: Path, run: str) -> None:
    """Preserve a file before a run replaces it. A hard link is used, so the original path never disappears."""
    original = aside_path(path, run)
    if os.path.lexists(path) and not os.path.lexists(original):
        os.link(path, original, follow_symlinks=False)
        fsync_dir(path.parent)


def restore_original(path: Path, run: str) -> None:
    """Restore a configuration file that a run set aside. Do nothing if the run did not change the file."""
    original = aside_path(path, run)
    if os.path.lexists(original):
        os.replace(original, path)
        fsync_dir(path.parent)


def partial_path(path: Path) -> Path:
    """Return the temporary path at which a file is written before it is renamed to ``path``."""
    return path.with_name(f".{path.name}.part")


@time_limit(120.0)
@primitive
def write_durably(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Write a file atomically and sync it to disk."""
    part = partial_path(path)
    _write(part, data, mode)
    os.replace(part, path)
    fsync_dir(path.parent)


@composite
def write_unless_exists(path: Path, data: bytes) -> None:
    """Write a file durably, unless it exists."""
    if not check_exists(path):
        write_durably(path, data)


@composite
def measure_room(directory: Path, paths: Sequence[Path]) -> tuple[int, int]:
    """Return the free bytes in a directory, and the size of the largest of ``paths``."""
    return measure_free_space(directory), max(map(read_size_or_zero, paths))


@repeatable
@composite
def is_replaceable(path: Path) -> bool:
    """Return whether ``path`` is a regular file, and both it and its directory can be written."""
    if not is_forwarding():
        return os.path.isfile(path) and os.access(path, os.W_OK) and os.access(path.parent, os.W_OK)
    try:
        commands.run(["sh", "-c", '[ -f "$1" ] && [ -w "$1" ] && [ -w "${1%/*}/" ]', "sh", path], seconds=30.0)
    except commands.ProgramError:
        return False
    return True


def _write(path: Path, data: bytes, mode: int) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode)
    with open(fd, "wb") as file:
        os.fchmod(fd, mode)
        file.write(data)
        file.flush()
        os.fsync(fd)


def write_with_metadata(path: Path, data: bytes, reference: Path) -> None:
    """Write a file atomically, with the owner, mode and extended attributes of ``reference``."""
    part = partial_path(path)
    remove_created(part)
    _write(part, data, 0o600)
    copy_xattrs(reference, part)
    set_owner_and_mode(part, reference.stat())
    os.replace(part, path)
    fsync_dir(path.parent)


def create_exclusively(path: Path, data: bytes) -> bool:
    """Create a file atomically and durably. Return False if it already exists."""
    part = path.with_name(f".{path.name}.{os.getpid()}.part")
    write_durably(part, data)
    try:
        os.link(part, path)
    except FileExistsError:
        return False
    finally:
        part.unlink()
    fsync_dir(path.parent)
    return True


def rename_durably(source: Path, target: Path) -> None:
    """Durably rename a path within one file system. Raises FileExistsError if the target exists."""
    rename(source, target)
    fsync_dir(target.parent)
    if source.parent != target.parent:
        fsync_dir(source.parent)


def replace_durably(source: Path, target: Path) -> None:
    """Durably rename a path within one file system, replacing any existing target."""
    os.replace(source, target)
    fsync_dir(target.parent)
    if source.parent != target.parent:
        fsync_dir(source.parent)


def link_durably(source: Path, target: Path) -> None:
    """Durably create a hard link. Raises FileExistsError if the target exists."""
    os.link(source, target, follow_symlinks=False)
    fsync_dir(target.parent)


def rename(source: Path, target: Path) -> None:
    """Rename a path, or raise FileExistsError if the target exists. The caller must sync both directories."""
    libc = ctypes.CDLL(None, use_errno=True)
    renameat2 = getattr(libc, "renameat2", None)
    if renameat2 is not None:
        status = renameat2(_AT_FDCWD, os.fsencode(source), _AT_FDCWD, os.fsencode(target), _RENAME_NOREPLACE)
        if status == 0:
            return
        code = ctypes.get_errno()
        if code not in (errno.EINVAL, errno.ENOSYS):
            raise OSError(code, os.strerror(code), os.fspath(source), None, os.fspath(target))
    if os.path.lexists(target):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), os.fspath(target))
    os.rename(source, target)


@time_limit(1800.0)
def copy_durably(source: Path, target: Path, mode: int = 0o600) -> None:
    """Durably copy a file's contents to a new file. The copy is a reflink if possible, and never a hard link."""
    with source.open("rb") as reader:
        fd = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
        with open(fd, "wb", buffering=0) as writer:
            try:
                fcntl.ioctl(fd, _FICLONE, reader.fileno())
            except OSError:
                while block := reader.read(_BLOCK):
                    view = memoryview(block)
                    while view:
                        view = view[writer.write(view) :]
            os.fsync(fd)
    fsync_dir(target.parent)


@time_limit(3600.0)
@primitive
def copy_head(source: Path, target: Path, size: int) -> None:
    """Copy at most the first ``size`` bytes of a file to a new, private file. The copy is not synced."""
    with open(source, "rb", buffering=0, opener=open_regular) as reader:
        fd = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with open(fd, "wb") as writer:
            # Not every system can copy in the kernel. The second loop takes over, and reports any real error.
            with contextlib.suppress(AttributeError, OSError):
                while size and (count := os.copy_file_range(reader.fileno(), fd, min(size, 64 * _BLOCK))):
                    size -= count
            while size and (block := reader.read(min(size, _BLOCK))):
                size -= writer.write(block)


@primitive
def write_at(path: Path, offset: int, data: bytes) -> None:
    """Overwrite or extend part of a file that a run created. The write is not atomic, and is not synced."""
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


@primitive
def extend(path: Path, size: int) -> None:
    """Pad a file with zeros to at least ``size`` bytes, and allocate the space if the file system can."""
    with path.open("r+b") as file:
        file.truncate(max(size, file.seek(0, os.SEEK_END)))
        try:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, size)
        except OSError as err:
            if err.errno not in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
                raise


def xattr_names(path: Path) -> list[str]:
    """Return the names of a file's extended attributes, without following symlinks.

    On systems other than Linux, return an empty list.
    """
    return os.listxattr(path, follow_symlinks=False) if hasattr(os, "listxattr") else []


def copy_xattrs(source: Path, target: Path) -> None:
    """Copy extended attributes from ``source`` to ``target``, skipping any that the kernel refuses to set."""
    for name in xattr_names(source):
        with contextlib.suppress(PermissionError):  # security.* labels that only the kernel may set
            os.setxattr(target, name, os.getxattr(source, name, follow_symlinks=False), follow_symlinks=False)


def copy_owner(path: Path, info: os.stat_result) -> None:
    """Set a file's owner and group to those in ``info``, as far as this process may.

    A process without that right cannot start etcd as another user either, so etcd can use the files that it owns.
    """
    if (path.lstat().st_uid, path.lstat().st_gid) == (info.st_uid, info.st_gid):
        return
    if capabilities.can_chown():
        os.chown(path, info.st_uid, info.st_gid, follow_symlinks=False)
        return
    with contextlib.suppress(PermissionError):
        os.chown(path, -1, info.st_gid, follow_symlinks=False)


def set_owner_and_mode(path: Path, info: os.stat_result) -> None:
    """Set a file's owner, group and mode to those in ``info``."""
    copy_owner(path, info)
    path.chmod(stat.S_IMODE(info.st_mode))


@time_limit(600.0)
@primitive
def remove_created(path: Path) -> None:
    """Remove a file or directory tree if it exists. Use this only for paths that a run created."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    elif os.path.lexists(path):  # on a read-only file system, unlink fails with EROFS even for a missing file
        with contextlib.suppress(FileNotFoundError):
            path.unlink()
    if path.parent.is_dir():
        fsync_dir(path.parent)


@time_limit(1800.0)
@primitive
def compute_sha256(path: Path) -> str:
    """Return the SHA-256 hex digest of a file."""
    digest = hashlib.sha256()
    with path.open("rb", buffering=0) as file:
        while block := file.read(_BLOCK):
            digest.update(block)
    return digest.hexdigest()


def same_content(path: Path, other: Path) -> bool:
    """Return whether two files have identical contents."""
    with path.open("rb", buffering=0) as file, other.open("rb", buffering=0) as other_file:
        if os.fstat(file.fileno()).st_size != os.fstat(other_file.fileno()).st_size:
            return False
        while block := file.read(_BLOCK):
            if block != other_file.read(_BLOCK):
                return False
    return True


@repeatable
@primitive
def read_size(path: str) -> int:
    """Return the size of a file in bytes."""
    return os.stat(path).st_size


@primitive
def measure_free_space(path: Path) -> int:
    """Return the bytes available on the file system that contains ``path`` or its nearest existing parent."""
    while not path.exists():
        path = path.parent
    stats = os.statvfs(path)
    return stats.f_bavail * stats.f_frsize


@primitive
def remove_if_empty(directory: Path) -> None:
    """Remove a directory if it is empty."""
    with contextlib.suppress(OSError):
        directory.rmdir()
        fsync_dir(directory.parent)


def check_writable(directory: Path, user: str) -> bool:
    """Return whether a directory's owner and mode let ``user``, a name or uid, create and remove entries in it."""
    groups: list[int] = []
    try:
        if user.isdigit():
            uid = int(user)
        else:
            account = pwd.getpwnam(user)
            uid, groups = account.pw_uid, os.getgrouplist(user, account.pw_gid)
    except KeyError:
        return False
    info = directory.stat()
    if uid == 0:
        return True
    if info.st_uid == uid:
        return info.st_mode & 0o300 == 0o300
    if info.st_gid in groups:
        return info.st_mode & 0o030 == 0o030
    return info.st_mode & 0o003 == 0o003


@primitive
def read_size_or_zero(path: Path) -> int:
    """Return the size of a file in bytes, or 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


@time_limit(1800.0)
def finish_transfer(part: Path, target: Path, sha256: str, known_sha256: str = "") -> bool:
    """Verify a received file and durably rename it to ``target``. If its checksum is wrong, delete it and return False.

    Pass ``known_sha256`` if the checksum was already computed during the transfer.
    """
    if (known_sha256 or compute_sha256(part)) != sha256:
        remove_created(part)
        return False
    os.chmod(part, 0o600)
    with part.open("rb") as file:
        os.fsync(file.fileno())
    os.replace(part, target)
    fsync_dir(target.parent)
    return True


def make_executable(path: Path) -> None:
    """Make a file executable, and accessible only to its owner."""
    path.chmod(0o700)


def free_for_root(usage: os.statvfs_result) -> int:
    """Return the bytes that root can still write. ext4 counts as free up to 4,096 blocks that it keeps for itself."""
    return max(usage.f_bavail, usage.f_bfree - min(usage.f_blocks // 50, 4096)) * usage.f_frsize
