"""Map paths to the file systems behind them, using a mount namespace's ``mountinfo`` (see proc_pid_mountinfo(5))."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

_OCTAL = re.compile(rb"\\([0-3][0-7]{2})")


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount:
    """A mount that shows the directory ``root`` of the file system on ``device`` at the path ``point``."""

    id: int
    parent: int
    device: str
    root: str
    point: str
    type: str
    source: str

    def locate(self, path: str) -> tuple[str, str]:
        """Return the device of a path below this mount, and its path within that file system."""
        return self.device, _rebase(path, self.point, self.root)


def parse(lines: Iterable[str]) -> list[Mount]:
    """Return the mounts in the lines of a ``mountinfo`` file."""
    table = []
    for line in lines:
        head, _, tail = line.partition(" - ")
        fields, file_system = head.split(" "), tail.split(" ")
        if len(fields) > 4 and len(file_system) > 1:
            table.append(
                Mount(
                    id=int(fields[0]),
                    parent=int(fields[1]),
                    device=fields[2],
                    root=unescape(fields[3]),
                    point=unescape(fields[4]),
                    type=file_system[0],
                    source=unescape(file_system[1]),
                )
            )
    return table


def unescape(field: str) -> str:
    """Decode the octal escapes in a field of fstab or of the kernel's mount tables."""
    return os.fsdecode(_OCTAL.sub(lambda match: bytes([int(match[1], 8)]), os.fsencode(field)))


def is_within(path: str, directory: str) -> bool:
    """Return whether ``path`` is ``directory`` or is below it."""
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")


def crossed_by(table: Sequence[Mount], path: str) -> list[Mount]:
    """Return the mounts that a lookup of a resolved path crosses. The last one holds the path.

    The table also lists mounts that a later mount covers, so the longest matching mount point can be the wrong one.
    """
    ids = {mount.id for mount in table}
    on_path = [mount for mount in table if is_within(path, mount.point)]
    children = [mount for mount in on_path if mount.parent not in ids or mount.parent == mount.id]
    crossed = []
    while children:
        crossed.append(min(reversed(children), key=lambda mount: len(mount.point)))
        children = [mount for mount in on_path if mount.parent == crossed[-1].id and mount not in crossed]
    return crossed


def location_of(table: Sequence[Mount], path: str) -> tuple[str, str] | None:
    """Return the device of a resolved path and its path within that file system, or None if no mount holds it."""
    crossed = crossed_by(table, path)
    return crossed[-1].locate(path) if crossed else None


def paths_to(table: Sequence[Mount], location: tuple[str, str]) -> Iterator[tuple[Mount, str]]:
    """Yield each mount that contains a location, and the path that leads there unless another mount covers it."""
    device, inner = location
    for mount in table:
        if mount.device == device and is_within(inner, mount.root):
            yield mount, _rebase(inner, mount.root, mount.point)


def _rebase(path: str, old: str, new: str) -> str:
    return os.path.normpath(os.path.join(new, os.path.relpath(path, old)))
