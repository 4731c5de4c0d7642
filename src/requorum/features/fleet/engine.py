"""The interface between the fleet's workflows and the engines that run their tasks."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, Protocol

from requorum.base.errors import UsageError
from requorum.features.backups.create_options import CreateOptions
from requorum.features.fleet.model import Cluster, Fleet
from requorum.features.fleet.reports import Approval, ClusterResult, Operation
from requorum.plans.choices import Choices

RecordKind = Operation | Literal["saved-plan", "approvals", "batch", "matches"]
"""An operation's name stands for its latest result."""


class Records(Protocol):
    """One fleet's durable records, by kind and name. Methods raise RequorumError if the storage fails."""

    def read(self, kind: RecordKind, name: str) -> bytes | None:
        """Return a record, or None if it does not exist."""

    def read_many(self, kind: RecordKind, names: Iterable[str]) -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of each of these records that exists."""

    def write(self, kind: RecordKind, name: str, content: bytes) -> None:
        """Create or replace a record atomically."""

    def delete(self, kind: RecordKind, name: str) -> None:
        """Delete a record if it exists."""


MISSING_INPUT_CODES = ("backup-not-unpacked", "store-not-read")
"""The refusals that a key or a store would lift. Choosing another source instead would lose writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """One operation on one cluster. Running it again is safe.

    - ``batch``: lowercase letters, digits and hyphens that identify the fleet command, even after an interruption
    - ``timeout``: the seconds after which the engine stops the task, or 0 for no limit
    - ``wait``: the seconds to wait for hosts that are booting
    - ``approval``: for "recover", the plan to run
    - ``choices``: the operator's evidence and decisions; for "plan", None keeps the saved plan's while it is valid
    - ``verify``: for "survey", whether to read every file in full
    - ``backup``: for "backup", the options of ``requorum backup create``
    """

    operation: Operation
    cluster: Cluster
    batch: str
    timeout: float = 0.0
    wait: float = 0.0
    approval: Approval | None = None
    choices: Choices | None = None
    verify: bool = False
    backup: CreateOptions = field(default_factory=CreateOptions)


class Progress:
    """Receives a fleet command's progress. This base class ignores it."""

    def begin(self, operation: Operation, total: int) -> None:
        """Report that an operation starts on ``total`` clusters."""

    def working(self, cluster: str, activity: str) -> None:
        """Report what a running task is doing."""

    def finished(self, result: ClusterResult) -> None:
        """Report a cluster's result."""

    def note(self, text: str) -> None:
        """Report something about the whole command."""

    def end(self) -> None:
        """Report that the operation has ended."""


class Engine(Protocol):
    """Runs tasks, and keeps their records."""

    @property
    def name(self) -> str:
        """The value of ``--engine``."""

    @property
    def records(self) -> Records:
        """The records that the tasks read and write."""

    def user(self) -> str:
        """Return the operator's name, for approvals."""

    def run(self, tasks: Iterable[Task], working: Callable[[str, str], None]) -> Iterator[ClusterResult]:
        """Run tasks, and yield one stored result for each, even if it crashes or times out.

        The next task is taken only when there is room for it and all known results have been yielded. A generator can
        thus stop the remaining work. If the same task is still running for an earlier command, its result is awaited.
        """

    def running(self) -> set[tuple[Operation, str]]:
        """Return the operation and the cluster's ``key_of`` for each task that is pending or running now."""

    def unrecorded(
        self, clusters: Sequence[Cluster], stored: Mapping[str, Sequence[ClusterResult]], /
    ) -> Iterable[ClusterResult]:
        """Return what the ``stored`` results, by cluster, do not tell: why a task cannot start, or why it died."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """What a fleet command acts on.

    - ``args``: the options that select the same fleet file, engine and connection again
    - ``unusable``: the selected clusters that have an ``error``. They get a row, but no task.
    """

    fleet: Fleet
    clusters: tuple[Cluster, ...]
    engine: Engine
    progress: Progress
    args: tuple[str, ...] = ()
    unusable: tuple[Cluster, ...] = ()

    def require_one(self, option: str) -> None:
        """Raise UsageError unless one cluster is selected, because ``option`` is a decision about that cluster."""
        if len(self.clusters) != 1:
            raise UsageError(
                f"{option} applies to exactly one cluster, but {len(self.clusters)} are selected",
                hint="add the name of one cluster to the command",
            )
