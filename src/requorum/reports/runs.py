"""What comes of a run: the answers of ``recover``, ``resume``, ``member replace``, ``rollback``, ``runs``, ``cleanup`` and
``fence``."""

from dataclasses import dataclass

from requorum.error_codes import ErrorCode
from requorum.errors import Locked, Refused, RequorumError, UsageError
from requorum.procedures.model import PlanKind
from requorum.proof.prove import Proof
from requorum.reasons import Reason
from requorum.reports.hooks import HookResult
from requorum.run.engine.newer_data import NewerData
from requorum.run.engine.rollback_preview import Action
from requorum.run.history.data_extent import Location
from requorum.verdict.model import RolledBackWrites


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftFenced:
    """A member that the run did not start, and why."""

    member: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """A snapshot file that a run saved on a host; ``size`` in bytes."""

    host: str
    path: str
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """How a run ended. ``verdict`` is the plan's kind; ``source`` the id of what was rebuilt from, empty for none.

    ``predicted_lost_max`` is None where the loss cannot be known; ``weaker`` what the last look at the disks promised less
    than the operator had agreed to. ``warnings`` are all that there are, those of the proof as well. ``removed`` names a
    member that was removed without a successor. ``rolled_back_writes`` stay out of service, in addition to
    ``predicted_lost_max``.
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


@dataclass(frozen=True, slots=True, kw_only=True)
class PartLeft:
    """A host on which a run could not be taken back to its end, and why."""

    host: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollback:
    """How many steps were undone, and how many writes accepted since the recovery went out of service. What is ``left`` is done
    by the same command later.

    ``removed`` names a member whose removal had begun, which nothing undoes. ``set_aside`` is where the data that was in service
    is now. ``bring_back`` is the command that recovers from it, or empty if it holds no writes. If ``writes_exact`` is false,
    ``set_aside_writes`` is an estimate, and 0 means unknown. ``running`` and ``stopped`` are the members with and without an etcd
    process at the end; nothing checks their health. ``fenced_by_hand`` are the members that have the fence again which
    ``requorum fence`` had set before the run.

    ``held`` are members that stay fenced, because one on a host that is ``left`` could start with the newer data and join them.
    ``go_on`` is the command that recovers them without that host, or empty if they are too few.
    """

    schema: str = "requorum/Rollback/v1"
    run: str
    undone: int
    set_aside_writes: int
    left: tuple[PartLeft, ...] = ()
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
    """Whether clients may hold authentication tokens that the old data does not know."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """An error as part of a report."""

    code: ErrorCode
    exit_code: int
    message: str
    hint: str = ""

    @staticmethod
    def of(err: RequorumError | OSError) -> "Refusal":
        """Return the record of an error."""
        error = err if isinstance(err, RequorumError) else RequorumError(str(err))
        return Refusal(code=error.code, exit_code=error.exit_code, message=error.message, hint=error.hint)

    def error(self) -> RequorumError:
        """Return an error with the same code, exit code and text."""
        kind = {kind.exit_code: kind for kind in (UsageError, Refused, Locked)}.get(self.exit_code, RequorumError)
        return kind(self.message, hint=self.hint, changed="nothing was changed", code=self.code)


@dataclass(frozen=True, slots=True, kw_only=True)
class RollbackPreview:
    """What a rollback would do. ``cluster`` is the cluster's current name; the hosts in ``left`` would be skipped.

    ``set_aside_writes`` would go out of service: -1 if unknown, and None if the ``refusal`` comes before they are counted.
    """

    schema: str = "requorum/RollbackPreview/v1"
    run: str
    cluster: str
    actions: tuple[Action, ...] = ()
    set_aside_writes: int | None = None
    writes_exact: bool = True
    left: tuple[PartLeft, ...] = ()
    removed: str = ""
    refusal: Refusal | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Cleaned:
    """A run that was cleaned up. ``rolled_back``: the data that it had restored was deleted, not the old data.

    ``kept`` is what neither etcd nor requorum made, as HOST: PATH. Nothing was deleted on the hosts in ``left``. ``newer`` is
    deleted data that the cluster may lack. ``only_on`` are the hosts that had missed an earlier cleanup of the run, if only their
    files were left.
    """

    schema: str = "requorum/Cleaned/v1"
    run: str
    rolled_back: bool
    kept: tuple[str, ...]
    left: tuple[str, ...] = ()
    newer: NewerData | None = None
    only_on: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class NotCleaned:
    """A run that could not be cleaned up, and why."""

    run: str
    refusal: Refusal


@dataclass(frozen=True, slots=True, kw_only=True)
class Cleanup:
    """The cleanup of many runs. ``cluster`` is the cluster's current name; the runs in ``too_new`` were not selected."""

    schema: str = "requorum/Cleanup/v1"
    cluster: str
    cleaned: tuple[Cleaned, ...]
    skipped: tuple[NotCleaned, ...]
    too_new: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RunRow:
    """A run that was begun on this machine: how many of its steps are done and undone, and when it last wrote (UTC); the hosts on
    which a rollback has ``left`` its part.

    ``by`` are all who worked on it, as ``user@machine``, first the one who ``began`` it. ``plan_sha256`` is that of its
    plan.json. ``seconds`` go from its beginning to its first end; None before. ``loss`` is in words what ``predicted_lost_max``
    and ``unproven`` say. ``cleaned_up`` (UTC) and ``cleaned_by`` are empty while its old data is kept.
    ``set_aside_writes`` were accepted since, and taken out of service by a rollback from here; -1 where no member told.
    ``rolled_back_writes`` were set aside by rollbacks of earlier runs, and this run did not bring them back.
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
    """A run that hosts know; ``state`` is empty while it has neither ended nor been taken back."""

    run: str
    hosts: tuple[str, ...]
    state: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Runs:
    """All runs, oldest first; ``unreadable`` says what lies among them and cannot be read. ``not_asked`` says which hosts
    may know more runs, and why they were not asked."""

    schema: str = "requorum/Runs/v1"
    runs: tuple[RunRow, ...]
    unreadable: tuple[str, ...]
    on_hosts: tuple[RunOnHosts, ...]
    not_asked: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class FenceRow:
    """What became of one host.

    If a lift had to keep etcd fenced, ``ok`` is false, ``kept_by`` is the run whose fence that is, ``released`` is what the
    lift removed all the same, and ``command`` brings the member back.
    """

    host: str
    ok: bool
    what: str
    kept_by: str = ""
    released: tuple[str, ...] = ()
    command: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fences:
    """What became of every host; ``lifted``: fences were taken away, not put up."""

    schema: str = "requorum/Fence/v1"
    lifted: bool
    hosts: tuple[FenceRow, ...]

    @property
    def failed(self) -> tuple[FenceRow, ...]:
        """The hosts on which it did not work."""
        return tuple(row for row in self.hosts if not row.ok)
