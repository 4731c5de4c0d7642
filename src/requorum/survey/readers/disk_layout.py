"""Where a member's files really lie, and where a run may keep what it takes out of their folders.

Any folder on the way to them may be a link, a mount, or both. Links are resolved here, once; a run works with what came of it.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.etcdfiles.datadir import Layout
from requorum.evidence.model import DiskLayout, Unknown
from requorum.hosts.system import files, member_files, mounts
from requorum.shellwords import quote
from requorum.survey.readers import causes


@dataclass(frozen=True, slots=True, kw_only=True)
class Folder:
    """A folder with its links resolved. Files can be renamed between folders of one ``volume`` (a mount of a device); ``root``:
    it is where that begins, so nothing beside it is on the same one. ``linked``: a link led to it."""

    path: str
    volume: str
    root: bool
    linked: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Obstacle:
    """Why a run could not change a member's files, and what to do about it. ``read_only``: etcd cannot, either."""

    why: str = ""
    remedy: str = ""
    read_only: bool = False


def read_place(layout: Layout) -> DiskLayout | Unknown:
    """Where the files lie, and where a run may put its own."""
    try:
        member = os.path.dirname(layout.snap_dir)
        data, inner, snap, wal = (_folder(one) for one in (layout.data_dir, member, layout.snap_dir, layout.wal_dir))
        own = [*_own(snap.path, log=False), *_own(wal.path, log=True)]
        empty = [folder for folder in (snap, wal) if not any(os.path.dirname(path) == folder.path for path in own)]
        return place_of(
            data,
            inner,
            snap,
            wal,
            used=sum(os.lstat(one).st_blocks * 512 for one in own),
            free=files.free_bytes(Path(snap.path)),
            wal_free=files.free_bytes(Path(wal.path)),
            obstacle=not_mounted(empty, mounts.wanted_mounts())
            or _obstacle([layout.data_dir, member, layout.snap_dir, layout.wal_dir], own),
        )
    except OSError as err:
        return Unknown(code=causes.code_of(err), unknown=f"{err.filename or layout.data_dir}: {err.strerror}")


def place_of(
    data: Folder, member: Folder, snap: Folder, wal: Folder, *, used: int, free: int, wal_free: int, obstacle: Obstacle
) -> DiskLayout:
    """What a run keeps lies beside the data dir; what it takes out of a folder on another volume lies beside that one."""
    work = _beside(data)
    together = os.path.dirname(snap.path) == member.path and snap.volume == member.volume
    snap_work = work if snap.volume == data.volume else _beside(member if together else snap)
    apart = wal.path != f"{os.path.dirname(snap.path)}/wal" or wal.volume != snap.volume
    inside = wal.path.startswith(f"{data.path}/") and wal.volume == data.volume
    return DiskLayout(
        data_dir=data.path,
        snap_dir=snap.path,
        wal_dir=wal.path,
        work=work,
        snap_work=snap_work,
        wal_work=snap_work if not apart else work if inside else _beside(wal),
        wal_apart=apart,
        wal_inside=apart and wal.path.startswith(f"{data.path}/"),
        used=used,
        free=free,
        wal_free=wal_free,
        obstacle=obstacle.why,
        remedy=obstacle.remedy,
        read_only=obstacle.read_only,
        wal_fixed=wal.root or wal.linked,
    )


def _beside(folder: Folder) -> str:
    return f"{folder.path}/.requorum" if folder.root else f"{folder.path}.requorum"


def _folder(named: str) -> Folder:
    path = nearest = os.path.realpath(named)
    while not os.path.exists(nearest):
        nearest = os.path.dirname(nearest)
    points = {str(mount) for mount in mounts.mounts()} | {"/"}
    point = nearest
    while point not in points:
        point = os.path.dirname(point)
    device = os.stat(nearest).st_dev
    root = nearest == path and (point == path or os.stat(os.path.dirname(path)).st_dev != device)
    return Folder(path=path, volume=f"{device} {point}", root=root, linked=os.path.islink(named))


def _own(folder: str, *, log: bool) -> list[str]:
    return [f"{folder}/{name}" for name in member_files.names_in(Path(folder), log=log)]


def _obstacle(folders: list[str], own: list[str]) -> Obstacle:
    """The first thing that would keep a run from moving a member's files."""
    for path in folders:
        if os.path.islink(path) and not os.path.isdir(path):
            return leads_nowhere(path, os.path.realpath(path))
    points = {str(mount) for mount in mounts.mounts()}
    for path in own:
        if os.path.islink(path):
            return is_link(path, os.path.realpath(path)) if os.path.exists(path) else is_empty_link(path)
        if path in points:
            return Obstacle(
                why=f"{path} is a mount", remedy=f"umount {quote(path)}, put the file itself there, then plan again"
            )
    for path in [folder for folder in folders if os.path.isdir(folder)]:
        if os.statvfs(path).f_flag & os.ST_RDONLY:
            return read_only(path)
    if path := member_files.locked([Path(one) for one in (*folders, *own)]):
        return Obstacle(
            why=f"{path} may not be changed (chattr +i or +a)", remedy=f"chattr -i -a {quote(path)}, then plan again"
        )
    return Obstacle()


def not_mounted(empty: Sequence[Folder], wanted: Sequence[str]) -> Obstacle | None:
    """That a folder without data is where a disk should be mounted (``wanted``: by /etc/fstab), and is not: what looks like a
    lost disk is whole, and whatever is written there now is hidden once it is mounted."""
    for folder in empty:
        point = folder.volume.partition(" ")[2]
        missing = [
            path for path in wanted if len(path) > len(point) and f"{folder.path}/".startswith(f"{path.rstrip('/')}/")
        ]
        if missing:
            path = max(missing, key=len)
            return Obstacle(
                why=f"/etc/fstab wants a disk at {path}, and none is mounted there: its data may be on that disk",
                remedy=f"mount {quote(path)}, then plan again; if that disk is lost, first remove it from /etc/fstab",
            )
    return None


def leads_nowhere(path: str, target: str) -> Obstacle:
    """A link in the place of a folder, without what it leads to: a disk that was not mounted after the outage."""
    return Obstacle(
        why=f"{path} is a link to {target}, and no folder is there",
        remedy=f"mount the disk that {target} lies on, then plan again",
    )


def is_link(path: str, target: str) -> Obstacle:
    """A link in the place of a file: etcd itself replaces such a link by a file (at a defragmentation, or a snapshot)."""
    return Obstacle(
        why=f"{path} is a link to {target}; a folder may be a link, a file of etcd's may not",
        remedy=f"put the file itself there, with etcd stopped: "
        f"cp -p --remove-destination {quote(target)} {quote(path)}; then plan again",
    )


def is_empty_link(path: str) -> Obstacle:
    """A link in the place of a file, with nothing behind it: its disk is not mounted, or it leads to itself."""
    return Obstacle(
        why=f"{path} is a link, and nothing is behind it",
        remedy=f"mount the disk that it leads to (readlink {quote(path)}), or remove it if there is none; then plan again",
    )


def read_only(path: str) -> Obstacle:
    """A file system that the kernel, or somebody, has made read-only."""
    again = f'mount -o remount,rw "$(findmnt -no TARGET -T {quote(path)})"'
    return Obstacle(
        why=f"{path} is on a read-only file system",
        remedy=f"find out why (dmesg) and repair it; then: {again}; then plan again",
        read_only=True,
    )
