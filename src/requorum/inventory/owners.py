"""Check the ownership and permissions of files that are discovered automatically, not specified by the operator.

An inventory can run programs on this machine through its ``tools`` and ``ssh_args`` settings. These checks keep
requorum from loading an inventory that another user planted in a shared directory.
"""

import grp
import os
import pwd
import stat
from pathlib import Path

from requorum.base.errors import Refused
from requorum.base.shell.shellwords import quote


def require_trusted(path: Path, option: str = "-i") -> None:
    """Raise Refused if a user other than the operator or root could have written the default file of ``option``."""
    if reason := distrust_reason(path):
        raise Refused(
            f"./{path.name} was not loaded automatically: {reason}; an untrusted inventory can run commands "
            "on this machine",
            code="inventory-not-trusted",
            changed="nothing was changed",
            hint=f"review the file; if you trust it, pass it explicitly with `{option} {quote(path.name)}`",
        )


def distrust_reason(path: Path) -> str:
    """Return how another user could modify a file or its directory, or an empty string if no other user could."""
    targets = dict.fromkeys((path, path.resolve(), path.resolve().parent, path.absolute().parent))
    return next((f"{target} {problem}" for target in targets if (problem := _permission_problem(target))), "")


def _permission_problem(path: Path) -> str:
    info = path.stat()
    if info.st_uid not in _trusted_uids():
        return f"is owned by {_user_name(info.st_uid)}"
    if info.st_mode & stat.S_IWOTH:
        return "is world-writable"
    if info.st_mode & stat.S_IWGRP and not _is_private_group(info.st_gid, info.st_uid):
        return f"is group-writable (gid {info.st_gid})"
    return ""


def _trusted_uids() -> set[int]:
    """Return the trusted user IDs: the current user, root, and the user who became root through sudo."""
    ids = {0, os.geteuid()}
    if os.geteuid() == 0 and os.environ.get("SUDO_UID", "").isdigit():
        ids.add(int(os.environ["SUDO_UID"]))
    return ids


def _is_private_group(gid: int, uid: int) -> bool:
    """Return whether ``gid`` is the user's private group, as created by Debian and Red Hat.

    Such a group has the user's name and no other members.
    """
    try:
        group, user = grp.getgrgid(gid), pwd.getpwuid(uid)
    except KeyError:
        return False
    return (group.gr_name, user.pw_gid) == (user.pw_name, gid) and set(group.gr_mem) <= {user.pw_name}


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"user {uid}"
