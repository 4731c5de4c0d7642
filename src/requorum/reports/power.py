"""The answers of ``shutdown``, ``startup`` and ``maintain``."""

from dataclasses import dataclass

from requorum.etcdfiles.mvcc.usage import Usage
from requorum.evidence.shutdown_record import PowerOff
from requorum.proof.prove import Proof
from requorum.reasons import Reason
from requorum.reports.hooks import HookResult
from requorum.reports.runs import PartLeft, Recovery


@dataclass(frozen=True, slots=True, kw_only=True)
class Shutdown:
    """How far a shutdown came. ``certificate`` is None where it did not come so far; ``already``: an earlier one had done it.

    Of the hosts, those in ``safe`` may be switched off, in this order; ``off`` were told to, and have stopped answering; ``last``
    is the one that requorum runs on, and goes in some seconds; on those that are ``left`` something may still run.
    """

    schema: str = "requorum/Shutdown/v1"
    run: str
    cluster: str
    certificate: PowerOff | None
    already: bool = False
    suspend: bool = False
    safe: tuple[str, ...] = ()
    off: tuple[str, ...] = ()
    last: str = ""
    left: tuple[PartLeft, ...] = ()
    warnings: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Startup:
    """What a startup ``found``, and brought back. ``as_certified``: the members answer with the hash that the
    ``certificate`` has. ``recovery`` is the start as is that came first, where no certificate covered the disks.
    ``proof`` is None where the members want a password."""

    schema: str = "requorum/Startup/v1"
    run: str
    cluster: str
    found: str
    certificate: PowerOff | None
    as_certified: bool
    proof: Proof | None
    recovery: Recovery | None = None
    uncordoned: tuple[str, ...] = ()
    left_cordoned: tuple[str, ...] = ()
    hooks: tuple[HookResult, ...] = ()
    warnings: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DbSize:
    """A member's db file, how much of it is ``in_use``, and its quota, in bytes."""

    member: str
    leader: bool
    size: int
    in_use: int
    quota: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Measured:
    """One ``action`` and its effect in bytes: on what is in use for a compaction, on the file for a defragmentation."""

    action: str
    before: int
    after: int
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Maintenance:
    """The dbs, what filled them (largest first) and the ``alarms`` before; what was ``done``; the alarms that are left.

    ``known_faults`` are the defragmentation bugs of the members' etcd versions. They do not change the exit code.
    """

    schema: str = "requorum/Maintenance/v1"
    cluster: str
    dbs: tuple[DbSize, ...]
    usage: tuple[Usage, ...]
    alarms: tuple[str, ...]
    snapshot: str = ""
    done: tuple[Measured, ...] = ()
    alarms_left: tuple[str, ...] = ()
    known_faults: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
