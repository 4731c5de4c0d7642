"""Callbacks that let an operation ask for confirmation and report progress without depending on a terminal.

The CLI supplies prompts and a progress display. An unattended caller only needs ``Operator(yes=True, confirm=NAME)``.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Protocol

from requorum.base.errors import Refused
from requorum.base.shell.shellwords import quote
from requorum.plans import outage
from requorum.plans.model import Plan, Step
from requorum.reports.plan import PlanReport

__all__ = ["NullObserver", "Operator", "ProgressObserver"]


class ProgressObserver(Protocol):
    """An observer that receives a run's progress events and can ask the run to stop."""

    def phase(self, number: int, of: int, title: str) -> None:
        """Report the start of a phase. ``number`` is its position and ``of`` is the total; both are 0 if unnumbered."""

    def step(self, step: Step, state: str, detail: str) -> None:
        """Report that a step has started, finished or failed."""

    def moved(self, host: str, done: int, of: int) -> None:
        """Report the progress of a transfer to ``host``. ``done`` is the bytes sent so far, and ``of`` is the total."""

    def caught_up(self, member: str, applied: int, of: int) -> None:
        """Report a learner's progress. ``applied`` is its applied index, and ``of`` is the leader's index."""

    def pause(self) -> None:
        """Pause the progress display so that it does not overwrite a prompt."""

    def interrupted(self) -> bool:
        """Return whether the run should stop at the next safe point."""


class NullObserver:
    """A progress observer that ignores all events."""

    def phase(self, number: int, of: int, title: str) -> None:
        """Ignore the start of a phase."""

    def step(self, step: Step, state: str, detail: str) -> None:
        """Ignore a step's change of state."""

    def moved(self, host: str, done: int, of: int) -> None:
        """Ignore transfer progress."""

    def caught_up(self, member: str, applied: int, of: int) -> None:
        """Ignore a learner's progress."""

    def pause(self) -> None:
        """Do nothing, since there is no display to pause."""

    def interrupted(self) -> bool:
        """Return False, since this observer never stops a run."""
        return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Operator:
    """The confirmation settings and user interface callbacks for an operation.

    - ``yes``: never prompt, and proceed only if ``confirm`` matches
    - ``confirm``: the cluster's name, or comma-separated names for several clusters
    - ``attended``: whether a person is available to answer prompts
    - ``ask``: given a prompt and a cluster name, returns whether the user typed that name
    - ``agree``: given a description of the outage and a cluster name, returns whether to proceed (default: always)
    - ``show``: displays a plan before it is executed
    - ``watch``: returns a context manager that provides the progress observer for a run
    - ``ask_any``: like ``ask``, but accepts any of a cluster's names, current name first; if None, ``ask`` is used
    - ``brief``: whether the final confirmation omits the source and the loss if they are still as ``show`` gave them
    - ``offer``: given a situation and a question, returns whether to take an optional action (default: never)
    - ``tell``: displays a note during a run
    - ``ask_yes_no``: given a question, returns whether the user said yes; if None, such questions are not asked
    """

    yes: bool = False
    confirm: str = ""
    attended: bool = False
    ask: Callable[[str, str], bool] = lambda _text, _name: False
    agree: Callable[[str, str], bool] = lambda _text, _name: True
    show: Callable[[PlanReport], object] = lambda _planned: None
    watch: Callable[[], AbstractContextManager[ProgressObserver]] = lambda: nullcontext(NullObserver())
    ask_any: Callable[[str, Sequence[str]], bool] | None = None
    brief: bool = False
    offer: Callable[[str, str], bool] = lambda _text, _question: False
    tell: Callable[[str], object] = lambda _text: None
    ask_yes_no: Callable[[str], bool] | None = None

    def gate_presence(self) -> None:
        """Raise Refused if ``yes`` is not set and no one is available to answer a prompt."""
        if not self.yes and not self.attended:
            raise Refused(
                "cannot ask for confirmation because stdin is not a terminal",
                code="no-terminal",
                hint="add `--yes --confirm NAME` to run unattended; NAME is the cluster's name, shown as "
                "verdict.cluster in `requorum survey -o json`",
            )

    def gate_name(self, cluster: str, also: Sequence[str] = ()) -> None:
        """Raise Refused if ``--yes`` was given but ``--confirm`` does not name the cluster.

        ``also`` lists the cluster's former names, which are accepted too.
        """
        if self.yes and {cluster, *also}.isdisjoint(self.confirm.split(",")):
            reason = f"{self.confirm!r} is not this cluster's name" if self.confirm else "--yes requires --confirm"
            raise Refused(
                f"not confirmed: {reason}",
                code="not-confirmed",
                changed="nothing was changed",
                hint=f"use `--confirm {quote(cluster)}` to confirm this cluster",
            )

    def gate_outage(self, plan: Plan) -> None:
        """Ask for permission to stop the services that ``plan`` affects. Raises Refused if the operator declines.

        A member replacement skips this prompt, because it shows its own before stopping a serving member.
        """
        if not self.yes and plan.kind != "replace member" and not self.agree(outage.announcement(plan), plan.cluster):
            raise Refused("not confirmed", code="not-confirmed", changed="nothing was changed")

    def gate(self, text: str, cluster: str, also: Sequence[str] = ()) -> None:
        """Show ``text`` and ask the operator to type the cluster's name. Raises Refused if the operator does not
        confirm.

        ``cluster`` is the current name. Former names in ``also`` are accepted too.
        """
        self.gate_presence()
        self.gate_name(cluster, also)
        if self.yes:
            return
        if not (self.ask_any(text, (cluster, *also)) if also and self.ask_any else self.ask(text, cluster)):
            raise Refused("not confirmed", code="not-confirmed", changed="nothing was changed")
