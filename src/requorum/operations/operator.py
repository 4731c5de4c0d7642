"""Whoever decides: how they are asked, what they agreed to beforehand, and how they are told what goes on.

A terminal hands in prompts and live rows; a program that agreed to everything beforehand hands in nothing but the cluster's
name. Nothing here knows of either.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Protocol

from requorum.errors import Refused
from requorum.procedures import outage
from requorum.procedures.model import Plan, Step
from requorum.reports.plan import Planned
from requorum.shellwords import quote


class Watch(Protocol):
    """Who is told how a run goes on, and may ask it to stop at the next barrier."""

    def phase(self, number: int, of: int, title: str) -> None:
        """A phase begins."""

    def step(self, step: Step, state: str, detail: str) -> None:
        """A step began, is done, or failed."""

    def moved(self, host: str, done: int, of: int) -> None:
        """So many bytes have gone to a host."""

    def caught_up(self, member: str, applied: int, of: int) -> None:
        """A learner has applied so many entries of the leader's."""

    def pause(self) -> None:
        """The operator is about to be asked: nothing may be drawn over the question."""

    def interrupted(self) -> bool:
        """Whether the run is to stop at its next barrier."""


class Silent:
    """Tells nobody."""

    def phase(self, number: int, of: int, title: str) -> None:
        """Nothing."""

    def step(self, step: Step, state: str, detail: str) -> None:
        """Nothing."""

    def moved(self, host: str, done: int, of: int) -> None:
        """Nothing."""

    def caught_up(self, member: str, applied: int, of: int) -> None:
        """Nothing."""

    def pause(self) -> None:
        """Nothing."""

    def interrupted(self) -> bool:
        """Never."""
        return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Operator:
    """``yes``: nobody is asked, and nothing is done but what was agreed to: ``confirm`` must be the cluster's name (of several
    clusters all names, with commas).
    ``attended``: there is somebody to ask. ``ask`` shows a text, and returns whether they typed the name that it is given.
    ``agree`` shows what will be stopped, and returns whether they said yes; by default that is not asked.
    ``show`` shows what is about to be done. ``watch`` is entered for as long as a run goes on.
    ``ask_any`` is like ``ask`` for a cluster with several names, the current one first; without it, ``ask`` is used."""

    yes: bool = False
    confirm: str = ""
    attended: bool = False
    ask: Callable[[str, str], bool] = lambda _text, _name: False
    agree: Callable[[str, str], bool] = lambda _text, _name: True
    show: Callable[[Planned], object] = lambda _planned: None
    watch: Callable[[], AbstractContextManager[Watch]] = lambda: nullcontext(Silent())
    ask_any: Callable[[str, Sequence[str]], bool] | None = None

    def gate_presence(self) -> None:
        """Refuse early where nobody could be asked later."""
        if not self.yes and not self.attended:
            raise Refused(
                "stdin is not a terminal, so nobody can be asked",
                code="no-terminal",
                hint="to run it unattended: --yes --confirm NAME (NAME is verdict.cluster in `requorum survey -o json`)",
            )

    def gate_name(self, cluster: str, also: Sequence[str] = ()) -> None:
        """Refuse what was agreed to beforehand for a cluster of another name. ``also`` are earlier names that count too."""
        if self.yes and {cluster, *also}.isdisjoint(self.confirm.split(",")):
            what = f"{self.confirm!r} is not this cluster's name" if self.confirm else "--yes needs --confirm"
            raise Refused(
                f"not confirmed: {what}",
                code="not-confirmed",
                changed="nothing was changed",
                hint=f"for this cluster: --confirm {quote(cluster)}",
            )

    def gate_outage(self, plan: Plan) -> None:
        """Go on only with consent to what a recovery stops first; a replacement asks by itself where it stops what serves."""
        if not self.yes and plan.kind != "replace member" and not self.agree(outage.announcement(plan), plan.cluster):
            raise Refused("not confirmed", code="not-confirmed", changed="nothing was changed")

    def gate(self, text: str, cluster: str, also: Sequence[str] = ()) -> None:
        """Go on only with consent to ``text``, given by the name ``cluster`` or one of the earlier names ``also``."""
        self.gate_presence()
        self.gate_name(cluster, also)
        if self.yes:
            return
        if not (self.ask_any(text, (cluster, *also)) if also and self.ask_any else self.ask(text, cluster)):
            raise Refused("not confirmed", code="not-confirmed", changed="nothing was changed")
