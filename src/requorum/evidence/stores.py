"""What a survey learned from the manifests in the backup stores.

A stored backup's path is ``NAME/ID``, whichever store supplies it. Every other snapshot's path is absolute.

Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

BACKUP_ID = r"[0-9]{8}T[0-9]{6}Z-[0-9a-f]{6}"
BACKUP_NAME = re.compile(r"(?:(?!\.\.?/)([\w.-]+)/)?(latest|[0-9a-f][0-9a-fTZ-]*)")
"""How an operator names a stored backup: ``[NAME/]latest``, or ``[NAME/]ID`` with any unique part of the ID."""


def is_stored(path: str) -> bool:
    """Return whether a snapshot's path names a backup in the stores."""
    return bool(re.fullmatch(rf"(?!\.\.?/)[\w.-]+/{BACKUP_ID}", path))


def is_in_backup(path: str) -> bool:
    """Return whether a file is in the directory of one backup, in a store or a copy of it."""
    return bool(re.search(rf"/{BACKUP_ID}/[^/]+\Z", path))


def is_side_file(path: str) -> bool:
    """Return whether a file is a part of a stored backup other than its snapshot."""
    return is_in_backup(path) and not path.rpartition("/")[2].startswith("snapshot")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreProblem:
    """Why a store, or the backup at the path ``subject``, could not be read.

    ``listed`` is set for a store whose backups are all known, because only a download failed.
    """

    subject: str
    text: str
    listed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSummary:
    """A stored backup, as its manifest describes it."""

    path: str
    revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MissedBackup:
    """A stored backup with writes that the disks lack.

    - ``wiped``: whether the disks were bootstrapped empty after it was taken.
    - ``higher``: whether its revision is higher than that of the disks.
    """

    path: str
    revision: int
    wiped: bool
    higher: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreEvidence:
    """The state of the stores.

    - ``searched``: whether the survey looked in any store.
    - ``skipped``: whether there are stores, but the command does not search them.
    - ``newest``: this cluster's newest backup without a known problem.
    - ``highest_revision``: the highest revision in those of the cluster's manifests that were read.
    - ``failures``: the stores that could not be read in full.
    - ``damaged``: the backups after ``newest`` whose manifests are unreadable.
    - ``others``: the newest backup with other peer URLs or, if there is none of this name, of each other name.
    - ``rivals``: the newest backup of each Kubernetes cluster, if several had these peer URLs.
    """

    searched: bool = False
    skipped: bool = False
    newest: BackupSummary | None = None
    highest_revision: int = 0
    missed: MissedBackup | None = None
    failures: tuple[StoreProblem, ...] = ()
    damaged: tuple[StoreProblem, ...] = ()
    others: tuple[str, ...] = ()
    rivals: tuple[str, ...] = ()
