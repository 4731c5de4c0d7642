"""The reports of ``requorum backup list`` and ``requorum backup show``."""

from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.reports.backup_manifest import Manifest, Verification

__all__ = [
    "ArchiveGap",
    "ArchivePeriod",
    "BackupCopy",
    "BackupList",
    "BackupShow",
    "ListedArchive",
    "ListedBackup",
    "ListedStore",
    "ListedTimeline",
    "State",
]

State = Literal["verified", "unverified", "damaged", "unreadable", "incomplete", "unsigned"]
TimelineState = Literal["current", "copy", "replaced", "rolled-back", "undecided"]
Relation = Literal["", "other-cluster", "abandoned"]


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupCopy:
    """A backup in one store. ``size`` is in bytes, and ``checks`` has the oldest first."""

    store: str
    state: State
    problem: str
    size: int
    checks: tuple[Verification, ...]
    pinned: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedBackup:
    """A backup with its copies, best first. ``state`` is that of the best, and ``restored`` the latest test restore.

    ``relation`` is set if the backup is known to be of another cluster, or to have writes that the cluster gave up.
    """

    id: str
    state: State
    restored: Verification | None
    manifest: Manifest | None
    copies: tuple[BackupCopy, ...]
    relation: Relation = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedStore:
    """A store. ``problem`` is why it could not be read, and ``other_clusters`` are the other names in it.

    ``parent`` is the store to name instead, if this is only the directory of a cluster or a backup. ``missing`` is set
    if its directory does not exist, as with a disk that is not mounted.
    """

    store: str
    problem: str = ""
    other_clusters: tuple[str, ...] = ()
    parent: str = ""
    missing: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchivePeriod:
    """Times that can be restored, from the backup ``base`` and the entries after ``first`` up to ``last``."""

    since: str
    until: str
    base: str
    first: int
    last: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveGap:
    """Times that cannot be restored. ``ongoing`` is set if no period follows."""

    since: str
    until: str
    cause: str
    ongoing: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedArchive:
    """The WAL archive in all stores together, oldest first. Times are in RFC 3339 and UTC, and ``size`` is in bytes."""

    periods: tuple[ArchivePeriod, ...]
    gaps: tuple[ArchiveGap, ...]
    objects: int
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedTimeline:
    """A timeline that was recorded at ``time``. It left ``parent`` at ``fork_revision``, if those are known.

    ``moved`` is set if its restore was declared a move.
    """

    id: str
    state: TimelineState
    cause: str
    time: str
    parent: str
    fork_revision: int
    run: str
    moved: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupList(HasWarnings):
    """A cluster's backups, newest first, followed by those without a manifest. ``latest`` is an ID, or empty."""

    schema: Literal["requorum/BackupList/v1"] = "requorum/BackupList/v1"
    cluster: str
    latest: str
    backups: tuple[ListedBackup, ...]
    stores: tuple[ListedStore, ...]
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
    archive: ListedArchive | None = None
    timelines: tuple[ListedTimeline, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupShow(HasWarnings):
    """One backup."""

    schema: Literal["requorum/BackupShow/v1"] = "requorum/BackupShow/v1"
    cluster: str
    backup: ListedBackup
    stores: tuple[ListedStore, ...]
    warning_reasons: tuple[Reason, ...] = ()
