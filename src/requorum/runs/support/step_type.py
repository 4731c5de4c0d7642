"""The definition of a step kind.

Each kind has its own module in ``runs/steps`` and is listed in :mod:`requorum.runs.engine.registry`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, Literal, TypeVar

from requorum.base.shell.shellwords import Line
from requorum.plans.model import Plan, PlanHost, PlanMember, StepKind
from requorum.runs.state.journal import Journal
from requorum.runs.support.context import Context

T = TypeVar("T", PlanMember, PlanHost, None)
R = TypeVar("R")

Repeat = Literal["never", "until data is moved", "always"]


def nothing_to_undo(_: Context, __: object) -> None:
    """Do nothing. This is the undo for steps that change nothing, or only create files that ``cleanup`` removes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepType(Generic[T, R]):
    """The implementation of a step kind. Its target is a member, a host, or None for the whole cluster.

    - ``kind``: the identifier that is stored in plans and journals.
    - ``description``: a one-sentence summary of the step.
    - ``runbook_lines``: returns the equivalent manual commands.
    - ``do``: performs the step, even after a partial attempt. It raises RequorumError or OSError on failure.
    - ``result``: the type that ``do`` returns. Its fields are stored in the journal.
    - ``undo``: reverts a started step, based on the state of the disk. It can be interrupted and repeated.
    - ``undo_title``: the title that a rollback shows for ``undo``.
    - ``undone_after``: another step kind. Once that step has started, a rollback also undoes this one, because the
      operator may have performed it manually.
    - ``repeat``: whether a resumed run repeats the step after it has completed.
    - ``moves_data``: the step moves a member's data, or allows etcd to write to it.
    - ``pipelined``: the step of a member is sent with its journal line, by :func:`requorum.hosts.batching.pipelined`.
    - ``wait_note``: progress text that says what the step is waiting for, and for how long at most.
    - ``unlocked``: the step does not need the members' locks.
    - ``interactive``: the step may prompt the operator.
    - ``sequential``: the targets are processed one at a time.
    - ``staggered``: the targets start at intervals if the initial corruption check would make them wait for each other.
    - ``undo_sequential``: the targets are undone one at a time. A leader that is stopped together with its followers
      spends 15 seconds trying to transfer leadership to them.
    """

    kind: StepKind
    description: str
    runbook_lines: Callable[[Plan, T], tuple[Line, ...]]
    do: Callable[[Context, T], R]
    result: type[R]
    undo: Callable[[Context, T], None] = nothing_to_undo
    undo_title: str = ""
    undone_after: StepKind | None = None
    repeat: Repeat = "never"
    moves_data: bool = False
    pipelined: bool = False
    wait_note: str = ""
    unlocked: bool = False
    interactive: bool = False
    sequential: bool = False
    staggered: bool = False
    undo_sequential: bool = False

    def result_in(self, journal: Journal, target: str = "") -> R | None:
        """Return this step's recorded result, or None if it has not completed.

        ``target`` is the member or host, or empty for a cluster-wide step.
        """
        return journal.result(self.kind, target, self.result)
