"""Read and set the owners of files, and check that etcd's user can use a member's files."""

from __future__ import annotations

import contextlib
import grp
import os
import pwd
import stat
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.hosts.system.files import xattr_names

MAX_REPORTED = 5
_READ, _WRITE, _ENTER = 4, 2, 1
_DYNAMIC_UIDS = range(61184, 65520)
"""The IDs that systemd lends to a unit with DynamicUser=. It corrects the owners itself."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """A file's owner, group and mode. A number stands in for a name that a host lacks, and -1 changes nothing."""

    user: str = ""
    uid: int = -1
    group: str = ""
    gid: int = -1
    mode: int


def read_owner(path: Path) -> Owner:
    """Return the owner of a file or directory, following links."""
    info, user, group = path.stat(), "", ""
    with contextlib.suppress(KeyError):
        user = pwd.getpwuid(info.st_uid).pw_name
    with contextlib.suppress(KeyError):
        group = grp.getgrgid(info.st_gid).gr_name
    return Owner(user=user, uid=info.st_uid, group=group, gid=info.st_gid, mode=stat.S_IMODE(info.st_mode))


def set_owner(path: Path, owner: Owner) -> None:
    """Durably set the owner of a file or directory. Names come first, because a reinstalled host has other numbers."""
    uid, gid = (_account(owner.user) or (owner.uid,))[0], owner.gid
    with contextlib.suppress(KeyError):
        gid = grp.getgrnam(owner.group).gr_gid
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        os.fchown(fd, uid, gid)
        os.fchmod(fd, owner.mode)
        os.fsync(fd)
    finally:
        os.close(fd)


def find_denied(data_dir: Path, wal_dir: Path, user: str, *, in_container: bool = False) -> list[str]:
    """Return the first paths that etcd needs, but whose owner and mode deny ``user``, a name or uid.

    This errs on the side of access. An ACL, or a group other than root's, may admit the user, because a unit or a pod can
    add groups. A container's user is in root's group unless it is given another.
    """
    needs = (
        (path, _READ if path.suffix == ".snap" else _READ | _WRITE | (_ENTER * os.path.isdir(path)))
        for path in _used_paths(data_dir, wal_dir)
    )
    return _denied(needs, user, in_container=in_container)[:MAX_REPORTED]


def find_closed(
    directories: Sequence[str], files: Sequence[str], user: str, *, mounts: Sequence[str] | None = None
) -> list[str]:
    """Return the ``files`` that ``user`` cannot read, and the parents of all the paths that the user cannot enter.

    A directory is returned with a slash at its end. Like :func:`find_denied`, this errs on the side of access.
    The ``directories`` and their contents are left to that function, because a run sets their owners.
    For a container, only its ``mounts`` and what is below them are checked, because it has its own directories above.
    """
    roots, in_container = [Path(root) for root in (["/"] if mounts is None else mounts)], mounts is not None

    def route(path: Path) -> list[Path]:
        """Return the path and its parents up to the innermost root, or nothing if it is in none."""
        steps = [path, *path.parents]
        return steps[: next((index + 1 for index, step in enumerate(steps) if step in roots), 0)]

    own = {Path(form) for path in directories for form in (path, os.path.realpath(path))}
    paths = own | {Path(form) for path in files for form in (path, os.path.realpath(path))}
    above = {parent for path in paths for parent in route(path)[1:]}
    parents = sorted(parent for parent in above if own.isdisjoint((parent, *parent.parents)))
    closed = _denied(((parent, _ENTER) for parent in parents), user, in_container=in_container)
    reads = ((path, _READ) for path in map(Path, dict.fromkeys(files)) if route(path))
    return [*(f"{parent}/" for parent in closed), *_denied(reads, user, in_container=in_container)]


def _denied(needs: Iterable[tuple[Path, int]], user: str, *, in_container: bool = False) -> list[str]:
    account = _account(user)
    if account is None or account[0] == 0 or account[0] in _DYNAMIC_UIDS:
        return []
    uid, groups = account[0], account[1:] or ((0,) if in_container else ())
    denied = []
    for path, needed in needs:
        with contextlib.suppress(OSError):
            info = path.stat()
            if info.st_uid == uid:
                granted = info.st_mode >> 6
            elif ":" in user:  # all its groups are known
                granted = info.st_mode >> 3 if info.st_gid in groups else info.st_mode
            else:
                granted = info.st_mode | (info.st_mode >> 3 if info.st_gid or 0 in groups else 0)
            if granted & needed != needed and "system.posix_acl_access" not in xattr_names(path):
                denied.append(str(path))
    return denied


def give_to_user(data_dir: Path, wal_dir: Path, user: str) -> None:
    """Make ``user`` the owner of the paths that etcd needs, with full access. Nothing else in them is changed."""
    if (account := _account(user)) is None:
        return
    for path in _used_paths(data_dir, wal_dir):
        if path.exists():
            os.chown(path, account[0], account[1] if len(account) > 1 else -1)
            path.chmod(stat.S_IMODE(path.stat().st_mode) | (0o700 if path.is_dir() else 0o600))


def admit_user(data_dir: Path, wal_dir: Path, user: str, others: Sequence[Path] = ()) -> None:
    """Give ``user``, as ``UID:GID[:GID…]``, those of etcd's files and of ``others`` that deny it. The rest stay as they are."""
    uid, gid = map(int, user.split(":")[:2])
    trees = [path for top in (data_dir / "member", wal_dir) for path in (top, *top.rglob("*"))]
    needs = [(path, _READ | _WRITE | (_ENTER * path.is_dir())) for path in (data_dir, *trees, *others)]
    needs += [(path, _ENTER) for path in data_dir.parents]
    for path in map(Path, _denied((need for need in needs if not need[0].is_symlink()), user)):
        os.chown(path, uid, gid)
        path.chmod(stat.S_IMODE(path.stat().st_mode) | (0o700 if path.is_dir() else 0o600))


def _account(user: str) -> tuple[int, ...] | None:
    """Return a user's ID, followed by the IDs of any groups with the primary one first. Return None if unknown."""
    if all(part.isdigit() for part in user.split(":")):
        return tuple(map(int, user.split(":")))
    try:
        account = pwd.getpwnam(user)
    except KeyError:
        return None
    return account.pw_uid, account.pw_gid, *os.getgrouplist(user, account.pw_gid)


def _used_paths(data_dir: Path, wal_dir: Path) -> Iterator[Path]:
    snap_dir = data_dir / "member/snap"
    yield from (data_dir, snap_dir.parent, snap_dir, wal_dir)
    for directory, pattern in ((snap_dir, "db"), (snap_dir, "*.snap"), (wal_dir, "*.wal")):
        yield from (path for path in sorted(directory.glob(pattern)) if not path.is_symlink())
