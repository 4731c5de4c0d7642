"""What a survey learned from the manifests in the backup stores.

A stored backup's path is ``NAME/ID``, whichever store supplies it. Every other snapshot's path is absolute.

Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from requorum.hosts.location import BACKUP_ID as BACKUP_ID

BACKUP_NAME = re.compile(r"(?:(?!\.\.?/)([\w.-]+)/)?(latest|[0-9a-f][0-9a-fTZ-]*)")
"""How an operator names a stored backup: ``[NAME/]latest``, or ``[NAME/]ID`` with any unique part of the ID."""


def cluster_in(backup: str) -> str:
    """Return NAME from a stored backup's ``NAME/ID``."""
    return backup.partition("/")[0]


def id_in(backup: str) -> str:
    """Return ID from a stored backup's ``NAME/ID``."""
    return backup.partition("/")[2]


def archive_path(backup: str, last: int, after: int = 0) -> str:
    """Return the path of the WAL that the archive makes of the entries from a stored backup up to ``last``.

    With ``after``, they follow that entry instead, and ``backup`` only names the timeline that began with it.
    """
    return f"{backup}/archive-{after}-{last}" if after else f"{backup}/archive-{last}"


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
class StoredTimeline:
    """A timeline in the stores, the addresses of its members, and the time of its last backup or shipment."""

    id: str
    hosts: tuple[str, ...]
    until: str


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupElsewhere:
    """The cluster's latest backup, which was taken on other ``hosts``.

    ``moved`` is set if the cluster there replaces the one on the surveyed hosts. Otherwise that one is only a copy.
    """

    path: str
    hosts: tuple[str, ...]
    moved: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class MissedBackup:
    """A stored backup with writes that the disks lack.

    - ``wiped``: whether the disks were bootstrapped empty after it was taken.
    - ``higher``: whether its revision is higher than that of the disks.
    - ``archived``: whether it is the WAL archive after the backup that has the writes, and reaches ``revision``.
    - ``undecided``: whether it is the latest stored state, and nobody has accepted the disks that diverged from it.
    - ``selector``: the arguments of a restore that includes the WAL archive after it, if there is any.
    """

    path: str
    revision: int
    wiped: bool
    higher: bool
    archived: bool = False
    undecided: bool = False
    selector: tuple[str, ...] = ()

    @property
    def is_danger(self) -> bool:
        """Whether the operator must choose between it and the disks."""
        return self.higher or self.undecided

    @property
    def archive_is_ahead(self) -> bool:
        """Whether the WAL archive has later entries of the disks' own timeline."""
        return self.archived and not self.wiped and not self.undecided

    @property
    def restore_args(self) -> tuple[str, ...]:
        """The arguments of the restore that brings back the writes. An ID would leave out the WAL archive."""
        return self.selector or (f"{cluster_in(self.path)}/latest" if self.archived else self.path,)

    @property
    def restore_name(self) -> str:
        """The first of :attr:`restore_args`."""
        return self.restore_args[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchivedWal:
    """The entries that the WAL archive has after a stored ``backup``. They can be read at ``path``.

    - ``last``: the last entry that could be read. ``problem`` is why there is no later one, if there should be.
    - ``complete_at``: the time before which they have every acknowledged write, in RFC 3339 and UTC, if it is known.
    - ``unread``: the code of the reason why nothing could be opened, such as a missing key.
    - ``auth_enabled_at``: the last entry that turns authentication on, or 0.
    """

    backup: str
    path: str
    last: int
    complete_at: str = ""
    problem: str = ""
    unread: str = ""
    auth_enabled_at: int = 0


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
    - ``archives``: the parts of the WAL archive that the survey needed.
    - ``unsigned``: the directories with objects that are not used, because they have no valid signature.
    - ``other_selector``: the arguments of a restore that includes the WAL archive after the only one of ``others``.
    - ``timelines``: the timelines that may be alive at once. With ``undecided``, ``latest`` names none of them.
    - ``elsewhere``: the backup that ``latest`` names, if the cluster on these hosts is not the current one.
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
    archives: tuple[ArchivedWal, ...] = ()
    unsigned: tuple[str, ...] = ()
    other_selector: tuple[str, ...] = ()
    timelines: tuple[StoredTimeline, ...] = ()
    undecided: bool = False
    elsewhere: BackupElsewhere | None = None
