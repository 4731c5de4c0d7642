"""The report of the ``requorum fleet`` commands, and the stored results behind it. Times are RFC 3339, in UTC."""

from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.suggestion import Need, Suggestion

__all__ = [
    "Approval",
    "ArchiveState",
    "ClusterResult",
    "ClusterState",
    "FleetReport",
    "FleetRow",
    "Operation",
    "PlanSummary",
]

Operation = Literal["check", "survey", "backup", "plan", "recover", "archive"]
ClusterState = Literal[
    "unfinished",  # a run stopped partway
    "failed",
    "unreachable",
    "timed-out",
    "refused",
    "locked",
    "needs-approval",  # a plan is saved for `fleet approve`
    "not-started",  # a plan needs no approval, but has not run
    "down",
    "critical",
    "overdue",
    "warning",
    "running",
    "recovered",
    "ok",
]
"""The states of a cluster, worst first."""
ArchiveState = Literal["", "never", "shipped", "unknown"]
"""Whether any store has a cluster's WAL archive. It is empty if none is configured."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanSummary:
    """A saved recovery plan.

    - ``digest``: ``sha256:HEX`` of the plan and the state of the disks that it was made for
    - ``loss_at_most``: the most writes that it can lose, or None if unknown
    - ``loss``: the loss, in one line
    - ``automatic``: whether it starts the cluster as is, and provably loses nothing
    """

    digest: str
    run: str
    verdict: str
    loss_at_most: int | None
    loss: str
    automatic: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Approval:
    """Who allowed the plan with this digest to run, and when."""

    digest: str
    by: str
    at: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterResult:
    """The result of one operation on one cluster.

    - ``batch``: the ID of the fleet command that asked for it
    - ``code``: the error code, if the operation failed
    - ``next_args``: the arguments of the next ``requorum`` command, without the inventory, fleet file or engine
    - ``next_needs``: what the operator must supply or fix before that command
    - ``finished``: empty while the operation runs
    - ``succeeded``: when this operation last did its job for the cluster, in this or an earlier batch
    - ``archive_lag``: for a check or backup, by how many seconds the most recent store's WAL archive lagged, if any
    - ``archive``, ``archive_problem``: for a check or backup, the archive's state and the warning about it, if any
    - ``backup_seen``: for a check, when the newest backup that it found in the stores was taken; for a recovery,
      when it took one
    - ``down``: whether no member had a leader, in a state that does not say so by itself
    - ``disks``: for a check or survey, IDs of the members' dbs that are unique until their hosts restart
    - ``cause``: for a survey, the code of the reason why members are down
    - ``stores_unread``: for a check, whether a store was not read, and may have a newer backup than ``backup_seen``
    """

    schema: Literal["requorum/FleetResult/v1"] = "requorum/FleetResult/v1"
    cluster: str
    operation: Operation
    batch: str
    state: ClusterState
    exit_code: int
    summary: str
    details: tuple[str, ...] = ()
    code: str = ""
    hint: str = ""
    next_args: tuple[str, ...] = ()
    started: str = ""
    finished: str = ""
    succeeded: str = ""
    backup_seen: str = ""
    archive_lag: int | None = None
    verdict: str = ""
    revision: int | None = None
    plan: PlanSummary | None = None
    approval: Approval | None = None
    down: bool = False
    disks: tuple[str, ...] = ()
    next_needs: Need = ""
    cause: str = ""
    stores_unread: bool = False
    archive: ArchiveState = ""
    archive_problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetRow:
    """One cluster's state, and the ``results`` that it comes from. ``next_command`` is the first of ``next``, quoted.

    ``state`` names what to attend to first. These facts are given whatever it is:

    - ``down``: whether the cluster is known to have no leader
    - ``needs_approval``: whether a saved plan waits for ``fleet approve``
    - ``backup_problem``: why the latest backup attempt failed, if no backup has been taken since
    - ``archive_problem``: what is wrong with the WAL archive, such as that it has never run or has stalled
    """

    name: str
    labels: dict[str, str]
    priority: int
    state: ClusterState
    exit_code: int
    summary: str
    next_command: str
    last_check: str = ""
    last_backup: str = ""
    archive_lag: int | None = None
    overdue: tuple[Operation, ...] = ()
    results: tuple[ClusterResult, ...] = ()
    down: bool = False
    needs_approval: bool = False
    backup_problem: str = ""
    next: tuple[Suggestion, ...] = ()
    archive: ArchiveState = ""
    archive_problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetReport:
    """The selected clusters, worst first. ``periods`` gives the expected seconds between checks and between backups."""

    schema: str = "requorum/FleetReport/v1"
    fleet: str
    command: str
    engine: str
    at: str
    exit_code: int
    periods: dict[str, int]
    clusters: tuple[FleetRow, ...]
    notes: tuple[str, ...] = ()
