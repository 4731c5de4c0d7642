"""Whose a file is that is read because it lies here, and not because somebody named it.

An inventory says which programs run on this machine (``tools``, ``ssh_args``). In a folder where others write, anybody could have
left one.
"""

import grp
import os
import pwd
import stat
from pathlib import Path

from requorum.errors import Refused
from requorum.shellwords import quote


def must_be_own(path: Path) -> None:
    """Raise Refused unless a file is the operator's own."""
    if why := why_not_own(path):
        raise Refused(
            f"./{path.name} is not taken by default: {why}, and an inventory says what runs on this machine",
            code="inventory-not-trusted",
            changed="nothing was changed",
            hint=f"read it; if it is yours, name it: -i {quote(path.name)}",
        )


def why_not_own(path: Path) -> str:
    """Who else could have written a file, itself or by the folder that it lies in; empty where nobody could."""
    places = dict.fromkeys((path, path.resolve(), path.resolve().parent, path.absolute().parent))
    return next((f"{place} {why}" for place in places if (why := _why_not(place))), "")


def _why_not(path: Path) -> str:
    """What lets somebody else write a file or a folder; empty where nothing does."""
    info = path.stat()
    if info.st_uid not in _operator():
        return f"belongs to {_name(info.st_uid)}"
    if info.st_mode & stat.S_IWOTH:
        return "can be written by anybody"
    if info.st_mode & stat.S_IWGRP and not _is_private(info.st_gid, info.st_uid):
        return f"can be written by its group ({info.st_gid})"
    return ""


def _operator() -> set[int]:
    """Who the operator may be: this user, root, and who became root by sudo."""
    ids = {0, os.geteuid()}
    if os.geteuid() == 0 and os.environ.get("SUDO_UID", "").isdigit():
        ids.add(int(os.environ["SUDO_UID"]))
    return ids


def _is_private(gid: int, uid: int) -> bool:
    """Whether a group is a user's own, of the same name and with nobody else in it, as Debian and Red Hat make them."""
    try:
        group, user = grp.getgrgid(gid), pwd.getpwuid(uid)
    except KeyError:
        return False
    return (group.gr_name, user.pw_gid) == (user.pw_name, gid) and set(group.gr_mem) <= {user.pw_name}


def _name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"user {uid}"
