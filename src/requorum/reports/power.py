"""The reports of the ``shutdown``, ``startup`` and ``maintain`` commands."""

from dataclasses import dataclass

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.etcd.mvcc.usage import Usage
from requorum.reports.hooks import HookResult
from requorum.reports.runs import IncompleteHost, Recovery
from requorum.runs.verify.prove import Proof
from requorum.survey.evidence.shutdown_record import ShutdownRecord

__all__ = ["DbSize", "Maintenance", "MaintenanceAction", "Shutdown", "ShutdownBackup", "Startup"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ShutdownBackup:
    """A shutdown's snapshot as a backup. ``stores`` have all of it, and ``verified`` means that it was test-restored."""

    id: str
    stores: tuple[str, ...]
    encrypted: bool
    verified: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Shutdown(HasWarnings):
    """The result of a shutdown.

    - ``certificate``: the shutdown record, or None if the shutdown ended before writing it
    - ``already``: whether the cluster was already shut down
    - ``safe``: the hosts that can now be powered off, in order
    - ``off``: the hosts that were asked to power off and have stopped responding
    - ``last``: the host running requorum, if it will power off in a few seconds
    - ``left``: the hosts on which services may still be running
    - ``backup``: the snapshot's copies in the backup stores, if any
    """

    schema: str = "requorum/Shutdown/v1"
    run: str
    cluster: str
    certificate: ShutdownRecord | None
    already: bool = False
    suspend: bool = False
    safe: tuple[str, ...] = ()
    off: tuple[str, ...] = ()
    last: str = ""
    left: tuple[IncompleteHost, ...] = ()
    backup: ShutdownBackup | None = None
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Startup(HasWarnings):
    """The result of a startup.

    - ``found``: a description of the cluster's state before the startup
    - ``certificate``: the shutdown record, if any
    - ``as_certified``: whether the members report the hash that is in the shutdown record
    - ``proof``: the verification result, or None if the members require a password
    - ``recovery``: the recovery that started etcd on its existing data, if the disks had no valid shutdown record
    """

    schema: str = "requorum/Startup/v1"
    run: str
    cluster: str
    found: str
    certificate: ShutdownRecord | None
    as_certified: bool
    proof: Proof | None
    recovery: Recovery | None = None
    uncordoned: tuple[str, ...] = ()
    left_cordoned: tuple[str, ...] = ()
    hooks: tuple[HookResult, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DbSize:
    """The file size, space in use, and quota of a member's db, in bytes."""

    member: str
    leader: bool
    size: int
    in_use: int
    quota: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MaintenanceAction:
    """The result of one maintenance action.

    ``before`` and ``after`` are in bytes: the space in use for a compaction, or the file size for a defragmentation.
    """

    action: str
    before: int
    after: int
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Maintenance(HasWarnings):
    """The report of ``requorum maintain``.

    - ``dbs``: the db sizes before maintenance
    - ``usage``: the space used by each resource type before maintenance, largest first
    - ``alarms``: the alarms that were active before maintenance
    - ``snapshot``: the ``HOST:PATH`` of the snapshot saved beforehand, if any
    - ``done``: the completed actions
    - ``alarms_left``: the alarms that are still active
    - ``known_faults``: the defragmentation bugs in the members' etcd versions, which do not affect the exit code
    """

    schema: str = "requorum/Maintenance/v1"
    cluster: str
    dbs: tuple[DbSize, ...]
    usage: tuple[Usage, ...]
    alarms: tuple[str, ...]
    snapshot: str = ""
    done: tuple[MaintenanceAction, ...] = ()
    alarms_left: tuple[str, ...] = ()
    known_faults: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
