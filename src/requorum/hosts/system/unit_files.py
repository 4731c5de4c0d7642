"""Read a systemd unit together with the files that define it, which saves a round trip for each kind of file."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from pathlib import Path

from requorum.hosts.system import files, systemd
from requorum.hosts.system.systemd import Unit
from requorum.hosts.timeouts import repeatable


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """The result of ``files.read_head(path, size)``."""

    path: str
    size: int
    content: bytes


@repeatable
def read(*, name: str, size: int) -> tuple[Unit, tuple[Head, ...]]:
    """Return a unit, up to ``size`` bytes of each readable unit file and env file, and its program's first two bytes."""
    (unit,) = systemd.show_units([name])
    wanted = [(path, size) for path in (unit.fragment, *unit.drop_ins, *unit.env_files)]
    heads = []
    for path, count in (*wanted, (unit.program, 2)):
        with contextlib.suppress(OSError):
            if path:
                heads.append(Head(path=path, size=count, content=files.read_head(Path(path), count)))
    return unit, tuple(heads)
