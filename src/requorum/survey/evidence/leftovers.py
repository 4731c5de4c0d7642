"""Data types for the files in and near a data dir that etcd does not read at startup.

Sizes are in bytes. A revision or index of 0 means that none was found.
"""

from __future__ import annotations

from dataclasses import dataclass

from requorum.hosts.system.hidden_data import HidingMount as HidingMount

CUT_OFF_LOG = "cut-off log"
RECEIVED_DB = "received db"
STRAY_WAL = "stray WAL"
DB = "db"
TEMPORARY = "temporary"
FOREIGN = "foreign"


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftoverFile:
    """A leftover file in or next to a data dir.

    ``kind`` is one of:

    - "cut-off log": a ``.wal.broken`` file, the original of a WAL file that etcd's repair truncated.
    - "stray WAL": the first of some WAL files that are not part of the member's WAL.
    - "received db": an ``INDEX.snap.db`` file, a complete db sent by a leader.
    - "db": a saved snapshot or a copy of a db, recognized by its contents.
    - "temporary": a file that etcd left partly written.
    - "foreign": a file that does not belong to etcd. The path of a directory ends with a slash.

    ``inside`` is true for a file within the data dir. ``ids`` and ``urls`` identify the members listed in a db.
    ``note`` explains why the file could not be read.
    """

    path: str
    kind: str
    inside: bool
    size: int = 0
    modified: str = ""
    revision: int = 0
    consistent_index: int = 0
    ids: tuple[int, ...] = ()
    urls: tuple[str, ...] = ()
    note: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftoverDir:
    """A directory other than the data dir that contains a member's db or WAL.

    ``path`` can be passed to ``requorum survey``. If the path was found in an etcd configuration file (or a backup of
    one), ``named_in`` is that file. ``unit`` is a stopped and disabled unit that has it as its data dir.
    ``origin`` is the volume, host path or container layer that a helper shows at ``path``.
    """

    path: str
    inside: bool = False
    named_in: str = ""
    modified: str = ""
    cluster_id: int = 0
    member_id: int = 0
    last_term: int = 0
    last_index: int = 0
    db: str = ""
    revision: int = 0
    consistent_index: int = 0
    ids: tuple[int, ...] = ()
    urls: tuple[str, ...] = ()
    note: str = ""
    unit: str = ""
    origin: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftoverRun:
    """The work directory that a requorum run keeps next to a data dir.

    - ``state``: the run's state, as shown by ``requorum runs``.
    - ``holds``: the non-empty subdirectories with this member's data, such as ``old``, ``old-wal`` and ``copy``.
    - ``rebuilt_cluster_id``: the ID of the cluster that a verified rebuild created, or 0 for other runs.
    - ``source_revision``: the recovery source's revision before any revision bump, or 0 if not known exactly.
    - ``source_db``: the file that the cluster was rebuilt from.
    - ``discarded``: the number of writes that the run's rollback set aside, or -1 if they could not be counted.
    - ``undone``: whether another run, which has since been cleaned up, restored those writes.
    - ``least_revision``: the lowest revision at which the run's members started.
    - ``bumped_from``: the last revision before a bump to ``least_revision``, or 0 if there was no bump.
    """

    run: str
    path: str
    cluster: str
    state: str
    holds: tuple[str, ...]
    rebuilt_cluster_id: int = 0
    source_revision: int = 0
    source_db: str = ""
    discarded: int = 0
    undone: bool = False
    least_revision: int = 0
    bumped_from: int = 0

    @property
    def bumped_to(self) -> int:
        """The last revision that the run's revision bump skipped, or 0 if there was no bump."""
        return self.least_revision if self.bumped_from else 0

    @property
    def half_done(self) -> bool:
        """Whether the run has neither finished nor been rolled back."""
        return self.state not in ("finished", "rolled back")


@dataclass(frozen=True, slots=True, kw_only=True)
class DisplacedFile:
    """A file that a running etcd has open but that is no longer in the data dir.

    ``path`` is its current location, or its last location if it was deleted. With ``in_container``, it is not on a
    volume, and ``path`` exists only inside etcd's container.
    """

    pid: int
    fd: int
    path: str
    deleted: bool
    in_container: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class UnreadPath:
    """A file or directory that was not read, with the reason."""

    path: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchedPlace:
    """A directory or glob that a survey searched for backups. An empty host name is the operator's machine."""

    pattern: str
    hosts: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupJob:
    """A place that a cron job or timer saves snapshots to.

    ``job`` is the crontab or timer file. ``pattern`` is a glob, or empty if it is unknown. ``skipped`` is the reason
    why the place is not searched, if any.
    """

    job: str
    pattern: str
    skipped: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerLogMarks:
    """The highest commit index and revision in etcd's server log since its last start. Each is 0 if not logged.

    ``where`` is the location of the log. ``unread`` is the error message if the log exists but could not be read.
    ``began_again`` is true if the log shows a start without a WAL after an earlier start.
    """

    member_id: int = 0
    index: int = 0
    revision: int = 0
    where: str = ""
    unread: str = ""
    began_again: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Leftovers:
    """Everything found in and near one member's data dir, other than its db and WAL.

    - ``held``: files that were moved or deleted while etcd has them open.
    - ``hidden_by``: a mount that covers the files that etcd has open. Those files are not in ``held``.
    - ``v2_keys``: the number of v2 API keys, which are not stored in any db. ``v2_some`` lists a few examples.
    - ``written``: the highest commit index and revision in the server log.
    - ``created``: the Unix time at which the ``member`` directory last changed, or 0 if it is unknown. etcd changes
      that directory only when it bootstraps, joins or is restored.
    """

    files: tuple[LeftoverFile, ...] = ()
    folders: tuple[LeftoverDir, ...] = ()
    runs: tuple[LeftoverRun, ...] = ()
    held: tuple[DisplacedFile, ...] = ()
    v2_keys: int = 0
    v2_some: tuple[str, ...] = ()
    unread: tuple[UnreadPath, ...] = ()
    written: ServerLogMarks = ServerLogMarks()
    created: float = 0.0
    v2_requests: int = 0
    """The number of clients' v2 API requests that etcd would replay at its next start."""
    backup_jobs: tuple[BackupJob, ...] = ()
    hidden_by: HidingMount | None = None
