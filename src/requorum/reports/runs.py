"""The reports of ``recover``, ``resume``, ``member replace``, ``rollback``, ``runs``, ``cleanup`` and ``fence``."""

from dataclasses import dataclass
from typing import ClassVar, Literal

from requorum.base.errors import Locked, Refused, RequorumError, UsageError
from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.reasons import HasWarnings, Reason, reasons_of
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.plans.guidance import member_commands
from requorum.plans.losses import LeasedKeys, LostWrites
from requorum.plans.model import PlanKind
from requorum.plans.route import Rewind
from requorum.reports.backup_create import BackupCreate
from requorum.reports.contents import Kept
from requorum.reports.hooks import HookResult
from requorum.reports.status import IncompleteHost
from requorum.runs.engine.newer_data import NewerData
from requorum.runs.engine.rollback_preview import Action
from requorum.runs.history.data_extent import Location
from requorum.runs.state.journal import KeptEdit
from requorum.runs.verify.prove import Proof
from requorum.verdict.model import Loss, Origin, RolledBackWrites

__all__ = [
    "Cleaned",
    "Cleanup",
    "DrillResult",
    "FenceRow",
    "Fences",
    "IncompleteHost",
    "LeftFenced",
    "NotCleaned",
    "Recovery",
    "Refusal",
    "RestoreResult",
    "Rollback",
    "RollbackPreview",
    "RunOnHosts",
    "RunRow",
    "Runs",
    "Snapshot",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftFenced:
    """A member that the run did not start, and why."""

    member: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """A snapshot file that a run saved on a host. ``size`` is in bytes."""

    host: str
    path: str
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreResult:
    """The snapshot that a restore went back to, its final count of discarded writes, and where the old data is."""

    snapshot: str
    discarded: Loss
    set_aside: tuple[Location, ...]
    at: Rewind | None = None
    """Set by a restore to a revision. ``snapshot`` is empty if it needed none."""
    other_hosts: tuple[str, ...] = ()
    """The peer URLs of the cluster that the data is from, if it is another. ``discarded`` does not count its writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillResult:
    """What a drill has restored, and the ``seconds`` from the command's start until the cluster was verified.

    ``revision`` is that of the restored data, before the bump. ``stopped`` has the components that stay fenced.
    """

    revision: int
    kept: Kept | None
    seconds: float
    stopped: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery(HasWarnings):
    """The result of a recovery, a restore or a member replacement.

    - ``verdict``: the kind of plan that was executed
    - ``source``: the ID of the recovery source that the cluster was rebuilt from, if any
    - ``predicted_lost_max``: the maximum number of lost writes, or None if it cannot be determined
    - ``bump``: the amount added to the revision
    - ``unproven``: why ``predicted_lost_max`` could not be proven; empty if it was proven
    - ``weaker``: the plan's guarantees that turned out to be weaker when the run surveyed the disks again
    - ``proof``: the result of verifying the running cluster
    - ``warnings``: all warnings, including those from the verification
    - ``removed``: the member that was removed without a replacement, if any
    - ``rolled_back_writes``: writes that earlier rollbacks set aside; not included in ``predicted_lost_max``
    - ``since``: the bootstrap or restore from which ``predicted_lost_max`` is counted, if the disks began with one
    - ``backup``: the backup that followed a rebuild or a restore, if the inventory has stores
    - ``keys_put_back``: the certificates and keys that came from a stored backup
    - ``leased_keys``: the leased keys that could go back to a former holder, if the run may have lost writes
    - ``leased_keys_dropped``: the number of those keys that the run deleted
    - ``no_old_data``: whether every data dir that the run planned to replace was empty
    - ``next``: the commands that complete the run. The command line fills it in.
    """

    schema: str = "requorum/Recovery/v1"
    run: str
    cluster: str
    verdict: PlanKind
    source: str
    predicted_lost_max: int | None
    bump: int
    unproven: str
    weaker: tuple[str, ...]
    proof: Proof
    snapshot: Snapshot | None
    warnings: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()
    left_fenced: tuple[LeftFenced, ...] = ()
    hooks: tuple[HookResult, ...] = ()
    removed: str = ""
    rolled_back_writes: tuple[RolledBackWrites, ...] = ()
    restore: RestoreResult | None = None
    since: Origin | None = None
    lost_writes: LostWrites | None = None
    backup: BackupCreate | None = None
    keys_put_back: tuple[Location, ...] = ()
    leased_keys: LeasedKeys | None = None
    leased_keys_dropped: int = 0
    no_old_data: bool = False
    drill: DrillResult | None = None
    next: tuple[Suggestion, ...] = ()

    @property
    def remaining(self) -> list[Suggestion]:
        """The commands that complete the run, without the options that select the hosts."""
        steps = [member_commands.replacement(fenced.member) for fenced in self.left_fenced]
        if any(reason.code.startswith("hook-") for reason in reasons_of(self)):
            steps.append(suggest("hooks", self.run))
        return [*steps, suggest("check")] if self.warnings else steps


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollback:
    """The result of a rollback.

    - ``undone``: the number of steps that were undone
    - ``set_aside_writes``: the number of writes made since the recovery that the rollback reverted
    - ``writes_exact``: if false, ``set_aside_writes`` is an estimate, and 0 means unknown
    - ``left``: the hosts that are not fully rolled back; rerun the rollback to finish them
    - ``removed``: the member that the run removed or began to remove; a rollback cannot add it back
    - ``set_aside``: the locations of the data that the rollback set aside
    - ``bring_back``: the command that restores the set-aside data; empty if that data has no new writes
    - ``running``: the members that have an etcd process after the rollback, whether healthy or not
    - ``stopped``: the members that have no etcd process after the rollback
    - ``fenced_by_hand``: the members whose manual fence from before the run is back in place
    - ``left_fenced``: the members that stay fenced because their start script could erase data
    - ``held``: the members that stay fenced because a member in ``left`` could start with newer data and join them
    - ``go_on``: the command that recovers the ``held`` members on their own; empty if they are too few to recover
    - ``edits``: the configuration files that both the run and someone else changed
    """

    schema: str = "requorum/Rollback/v1"
    run: str
    undone: int
    set_aside_writes: int
    left: tuple[IncompleteHost, ...] = ()
    removed: str = ""
    writes_exact: bool = True
    set_aside: tuple[Location, ...] = ()
    bring_back: str = ""
    running: tuple[str, ...] = ()
    stopped: tuple[str, ...] = ()
    fenced_by_hand: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    go_on: str = ""
    restart_clients: bool = False
    """Whether etcd clients may need a restart because the rollback invalidated their authentication tokens."""
    restart_watchers: bool = False
    """Whether etcd clients may have seen revisions that the rollback reverted, through a bump or through writes."""
    lost_writes: LostWrites | None = None
    left_fenced: tuple[LeftFenced, ...] = ()
    edits: tuple[KeptEdit, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal(KeepsCommands):
    """An error in serializable form, for inclusion in a report."""

    _ADVICE_FIELD: ClassVar[Literal["hint"]] = "hint"

    code: ErrorCode
    exit_code: int
    message: str
    hint: str = ""

    @staticmethod
    def of(err: RequorumError | OSError) -> "Refusal":
        """Create a Refusal from an exception."""
        error = err if isinstance(err, RequorumError) else RequorumError(str(err))
        return Refusal(code=error.code, exit_code=error.exit_code, message=error.message, hint=error.advice)

    def error(self) -> RequorumError:
        """Convert this refusal back to an exception with the same code, message and hint."""
        kind = {kind.exit_code: kind for kind in (UsageError, Refused, Locked)}.get(self.exit_code, RequorumError)
        return kind(self.message, hint=self.advice, changed="nothing was changed", code=self.code)


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackPreview:
    """The result of a rollback dry run.

    - ``cluster``: the cluster's current name
    - ``set_aside_writes``: the number of writes that would be reverted; -1 if unknown, or None if the rollback was
      refused before they were counted
    - ``left``: the hosts that would be skipped
    """

    schema: str = "requorum/RollbackPreview/v1"
    run: str
    cluster: str
    actions: tuple[Action, ...] = ()
    set_aside_writes: int | None = None
    writes_exact: bool = True
    left: tuple[IncompleteHost, ...] = ()
    removed: str = ""
    refusal: Refusal | None = None
    lost_writes: LostWrites | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Cleaned:
    """The result of cleaning up one run.

    - ``rolled_back``: whether the run was rolled back; if so, the cleanup deleted the data that the rollback set aside
    - ``kept``: the files that were preserved because neither etcd nor requorum created them, as ``HOST: PATH``
    - ``left``: the hosts that were skipped
    - ``newer``: the deleted data that may be missing from the cluster
    - ``only_on``: for a repeated cleanup, the hosts that had missed the first one
    - ``deleted_keys``: whether certificates or keys that the run had set aside were deleted too
    """

    schema: str = "requorum/Cleaned/v1"
    run: str
    rolled_back: bool
    kept: tuple[str, ...]
    left: tuple[str, ...] = ()
    newer: NewerData | None = None
    only_on: tuple[str, ...] = ()
    deleted_keys: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NotCleaned:
    """A run that could not be cleaned up, and why."""

    run: str
    refusal: Refusal


@dataclass(frozen=True, slots=True, kw_only=True)
class Cleanup:
    """The result of cleaning up all of a cluster's runs. ``too_new`` lists the runs skipped by ``--older-than``.

    ``cluster`` is the cluster's current name.
    """

    schema: str = "requorum/Cleanup/v1"
    cluster: str
    cleaned: tuple[Cleaned, ...]
    skipped: tuple[NotCleaned, ...]
    too_new: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RunRow:
    """A summary of a run that was started on this machine. All times are UTC.

    - ``steps``: the number of steps in the plan, of which ``done`` were completed and ``undone`` were rolled back
    - ``began``: the time when the run started
    - ``last_sign``: the time of the last journal entry
    - ``left``: the hosts on which a rollback is incomplete
    - ``by``: everyone who worked on the run, as ``user@machine``, beginning with the user who started it
    - ``plan_sha256``: the checksum of the run's plan.json
    - ``loss``: a description of the predicted data loss
    - ``seconds``: the time that the run took to finish or, failing that, to be rolled back; None if it has not ended
    - ``set_aside_writes``: the writes that a rollback from this machine reverted, or -1 if unknown
    - ``cleaned_up``, ``cleaned_by``: the time and user of the cleanup; empty until the run is cleaned up
    - ``rolled_back_writes``: writes that rollbacks of earlier runs set aside and this run did not restore
    """

    run: str
    cluster: str
    verdict: PlanKind
    state: str
    done: int
    undone: int
    steps: int
    last_sign: str
    left: tuple[str, ...] = ()
    by: tuple[str, ...] = ()
    began: str = ""
    plan_sha256: str = ""
    source: str = ""
    loss: str = ""
    predicted_lost_max: int | None = None
    unproven: str = ""
    seconds: float | None = None
    set_aside_writes: int = 0
    cleaned_up: str = ""
    cleaned_by: str = ""
    rolled_back_writes: tuple[RolledBackWrites, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOnHosts:
    """A run that is recorded on the hosts. ``state`` is empty until the run finishes or a rollback starts."""

    run: str
    hosts: tuple[str, ...]
    state: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Runs:
    """The report of ``requorum runs``.

    - ``runs``: the runs recorded on this machine, oldest first
    - ``unreadable``: an error message for each run that could not be read
    - ``not_asked``: the hosts that could not be queried and may have more runs, with the reasons
    """

    schema: str = "requorum/Runs/v1"
    runs: tuple[RunRow, ...]
    unreadable: tuple[str, ...]
    on_hosts: tuple[RunOnHosts, ...]
    not_asked: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class FenceRow(KeepsCommands):
    """The result of setting or lifting the fences on one host. ``what`` describes the outcome.

    If etcd had to stay fenced, ``ok`` is false and these fields are set:

    - ``kept_by``: the run that owns the fence
    - ``released``: the services and locks that were released anyway
    - ``command``: the command that puts the member back in service
    """

    _ADVICE_FIELD: ClassVar[Literal["command"]] = "command"

    host: str
    ok: bool
    what: str
    kept_by: str = ""
    released: tuple[str, ...] = ()
    command: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fences:
    """The report of ``requorum fence``. ``lifted`` is true if the fences were lifted rather than set."""

    schema: str = "requorum/Fence/v1"
    lifted: bool
    hosts: tuple[FenceRow, ...]

    @property
    def failed(self) -> tuple[FenceRow, ...]:
        """The results for the hosts on which the operation failed."""
        return tuple(row for row in self.hosts if not row.ok)
