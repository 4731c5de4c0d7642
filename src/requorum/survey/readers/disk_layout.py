"""Resolve a member's directories, and choose the work directories in which a run sets files aside.

Any directory on the path may be a symlink, a mount point or both. Symlinks are resolved once, in this module, and a run
uses only the resolved paths.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from requorum.base.shell.shellwords import quote
from requorum.etcd.datadir import Layout
from requorum.hosts.system import files, hidden_data, member_files, mounts
from requorum.survey.evidence.model import DiskLayout, Unknown
from requorum.survey.readers import causes


@dataclass(frozen=True, slots=True, kw_only=True)
class Directory:
    """A directory with its symlinks resolved.

    - ``volume``: the device and mount point. Files can be renamed only within one volume.
    - ``root``: the directory is the root of its volume, so its siblings are on a different one.
    - ``linked``: the original path was a symlink.
    - ``confined``: files can be created in the directory, but not beside it.
    """

    path: str
    volume: str
    root: bool
    linked: bool
    confined: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Obstacle:
    """A problem that keeps a run from changing a member's files, and its remedy.

    ``read_only`` means that etcd cannot write to the files either.
    """

    why: str = ""
    remedy: str = ""
    read_only: bool = False


def read_layout(layout: Layout) -> DiskLayout | Unknown:
    """Return a member's resolved directories, work directories and free space."""
    try:
        member = os.path.dirname(layout.snap_dir)
        data, inner, snap, wal = (_resolve(name) for name in (layout.data_dir, member, layout.snap_dir, layout.wal_dir))
        etcd_files = [*_etcd_files(snap.path, log=False), *_etcd_files(wal.path, log=True)]
        return build_layout(
            data,
            inner,
            snap,
            wal,
            used=sum(os.lstat(name).st_blocks * 512 for name in etcd_files),
            free=files.measure_free_space(Path(snap.path)),
            wal_free=files.measure_free_space(Path(wal.path)),
            obstacle=_find_obstacle([layout.data_dir, member, layout.snap_dir, layout.wal_dir], etcd_files),
            unmounted=hidden_data.find_missing_mounts([snap.path, wal.path]),
        )
    except OSError as err:
        return Unknown(code=causes.code_of(err), unknown=f"{err.filename or layout.data_dir}: {err.strerror}")


def build_layout(
    data: Directory,
    member: Directory,
    snap: Directory,
    wal: Directory,
    *,
    used: int,
    free: int,
    wal_free: int,
    obstacle: Obstacle,
    unmounted: tuple[hidden_data.MissingMount, ...],
) -> DiskLayout:
    """Build the disk layout from resolved directories.

    The main work directory is next to the data dir. A snap or WAL directory on another volume gets its own work
    directory.
    """
    work = _work_dir_for(data)
    snap_in_member = os.path.dirname(snap.path) == member.path and snap.volume == member.volume
    snap_work = work if snap.volume == data.volume else _work_dir_for(member if snap_in_member else snap)
    wal_separate = wal.path != f"{os.path.dirname(snap.path)}/wal" or wal.volume != snap.volume
    inside = wal.path.startswith(f"{data.path}/") and wal.volume == data.volume
    return DiskLayout(
        data_dir=data.path,
        snap_dir=snap.path,
        wal_dir=wal.path,
        work=work,
        snap_work=snap_work,
        wal_work=snap_work if not wal_separate else work if inside else _work_dir_for(wal),
        wal_apart=wal_separate,
        wal_inside=wal_separate and wal.path.startswith(f"{data.path}/"),
        used=used,
        free=free,
        wal_free=wal_free,
        obstacle=obstacle.why,
        remedy=obstacle.remedy,
        read_only=obstacle.read_only,
        wal_fixed=wal.root or wal.linked,
        unmounted=unmounted,
    )


def _work_dir_for(directory: Directory) -> str:
    return f"{directory.path}/.requorum" if directory.root or directory.confined else f"{directory.path}.requorum"


def _resolve(original_path: str) -> Directory:
    path = nearest = os.path.realpath(original_path)
    while not os.path.exists(nearest):
        nearest = os.path.dirname(nearest)
    mount_points = {str(mount) for mount in mounts.list_mounts()} | {"/"}
    mount_point = nearest
    while mount_point not in mount_points:
        mount_point = os.path.dirname(mount_point)
    device = os.stat(nearest).st_dev
    root = nearest == path and (mount_point == path or os.stat(os.path.dirname(path)).st_dev != device)
    volume, linked = f"{device} {mount_point}", os.path.islink(original_path)
    return Directory(path=path, volume=volume, root=root, linked=linked, confined=_is_confined(path))


def _is_confined(path: str) -> bool:
    """Return whether the work directory must be inside ``path``. One that exists stays, whoever looks for it."""
    if os.path.isdir(f"{path}.requorum"):
        return False
    is_parent_closed = os.access(path, os.W_OK) and not os.access(os.path.dirname(path), os.W_OK)
    return is_parent_closed or os.path.isdir(f"{path}/.requorum")


def _etcd_files(directory: str, *, log: bool) -> list[str]:
    return [f"{directory}/{name}" for name in member_files.list_names(Path(directory), wal=log)]


def _find_obstacle(directories: list[str], etcd_files: list[str]) -> Obstacle:
    """Return the first problem that would keep a run from moving a member's files. If there is none, ``why`` is ""."""
    for path in directories:
        if os.path.islink(path) and not os.path.isdir(path):
            return broken_directory_link(path, os.path.realpath(path))
    mount_points = {str(mount) for mount in mounts.list_mounts()}
    for path in etcd_files:
        if os.path.islink(path):
            return symlinked_file(path, os.path.realpath(path)) if os.path.exists(path) else broken_file_link(path)
        if path in mount_points:
            return Obstacle(
                why=f"{path} is a mount point",
                remedy=f"run `umount {quote(path)}`, copy the mount's source file to that path, then rerun requorum",
            )
    for path in [directory for directory in directories if os.path.isdir(directory)]:
        if os.statvfs(path).f_flag & os.ST_RDONLY:
            return read_only(path)
    if path := member_files.find_immutable([Path(name) for name in (*directories, *etcd_files)]):
        return Obstacle(
            why=f"{path} is immutable or append-only (chattr +i or +a)",
            remedy=f"run `chattr -i -a {quote(path)}`, then rerun requorum",
        )
    return Obstacle()


def broken_directory_link(path: str, target: str) -> Obstacle:
    """Describe a broken symlink to a directory, and how to fix it. The usual cause is an unmounted disk."""
    return Obstacle(
        why=f"{path} is a symlink to {target}, which is missing or is not a directory",
        remedy=f"mount the disk that contains {target}, then rerun requorum",
    )


def symlinked_file(path: str, target: str) -> Obstacle:
    """Describe an etcd file that is a symlink, which is unsupported, and how to replace it with its target.

    etcd itself replaces such a symlink with a regular file when it defragments or receives a snapshot.
    """
    return Obstacle(
        why=f"{path} is a symlink to {target}; symlinks are supported for etcd's directories, but not for its files",
        remedy=f"with etcd stopped, run `cp -p --remove-destination {quote(target)} {quote(path)}` to replace "
        "the symlink with the file, then rerun requorum",
    )


def broken_file_link(path: str) -> Obstacle:
    """Describe an etcd file that is a dangling or looping symlink, and how to fix it."""
    return Obstacle(
        why=f"{path} is a broken symlink",
        remedy=f"mount the disk that contains the symlink's target (see `readlink {quote(path)}`), then rerun "
        "requorum; if there is no such disk, remove the symlink instead",
    )


def read_only(path: str) -> Obstacle:
    """Describe a path that is on a read-only file system, and how to make it writable."""
    remount = f'mount -o remount,rw "$(findmnt -no TARGET -T {quote(path)})"'
    return Obstacle(
        why=f"{path} is on a read-only file system",
        remedy=f"repair the file system (see `dmesg` for the cause); then remount it with `{remount}` and rerun "
        "requorum",
        read_only=True,
    )
