"""Where a db or WAL is, and what kind of data it is.

A location is written as a path on this machine, or as ``HOST:PATH``. In the backup stores, ``NAME/ID`` is a backup, and
``NAME/ID/archive-LAST`` is the WAL that the archive has after it. Such text is parsed here, when a value is created from
the command line or from JSON. All other code reads the value's ``data_origin``.

Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Literal

DataOrigin = Literal["member-disk", "set-aside", "file", "stored-backup", "archive", "salvage"]
"""Where a db or WAL comes from.

- "member-disk": the files that a member uses.
- "set-aside": a member's former files, or a run's copy of them, in or next to its data dir.
- "file": any other snapshot or copy, which the operator named or the survey found.
- "stored-backup": a backup in the stores.
- "archive": entries from the WAL archive.
- "salvage": the remains of a damaged db.
"""

BACKUP_ID = r"[0-9]{8}T[0-9]{6}Z-[0-9a-f]{6}"
_STORED = re.compile(rf"((?!\.\.?/)[\w.-]+/{BACKUP_ID})(?:/archive-(?:([0-9]{{1,18}})-)?([0-9]{{1,18}}))?")


def origin_of(path: str) -> DataOrigin:
    """Return what a path alone shows. Only whoever finds a "file" can know that it is a member's, or was set aside."""
    match = _STORED.fullmatch(path)
    if match is None:
        return "file"
    return "archive" if match[3] else "stored-backup"


def parse_archive_path(path: str) -> tuple[str, int, int]:
    """Return the backup, the last entry, and the entry that the others follow, from a path whose origin is "archive"."""
    match = _STORED.fullmatch(path)
    assert match is not None
    return match[1], int(match[3]), int(match[2] or 0)


@dataclass(frozen=True, slots=True)
class Location:
    """A path on an inventory host. If ``host`` is empty, it is on this machine or in the stores."""

    host: str
    path: str
    data_origin: DataOrigin = field(default="file", compare=False)

    def __post_init__(self) -> None:
        if self.data_origin == "file" and not self.host:
            object.__setattr__(self, "data_origin", origin_of(self.path))

    def __str__(self) -> str:
        return f"{self.host}:{self.path}" if self.host else self.path

    @property
    def is_absolute(self) -> bool:
        """Whether the path is absolute."""
        return self.path.startswith("/")


def parse_location(text: str, hosts: Collection[str]) -> Location:
    """Parse ``HOST:PATH``. Text that does not start with one of ``hosts`` is a local path, even if it contains colons."""
    host, colon, path = text.partition(":")
    return Location(host, path) if colon and host in hosts else Location("", text)
