"""The words with which every command says that several timelines of a cluster may be alive."""

from collections.abc import Sequence
from typing import Protocol

from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import suggest

SETTLE = "run `requorum backup create --make-current` for the cluster that is to stay; the others' backups then stop"


class Timeline(Protocol):
    """A timeline in the stores."""

    @property
    def id(self) -> str:
        """Its name."""

    @property
    def hosts(self) -> tuple[str, ...]:
        """The addresses of its members."""

    @property
    def until(self) -> str:
        """The time of its last backup or shipment."""


def describe(rivals: Sequence[Timeline]) -> str:
    """Name the timelines."""
    subject = "two timelines may both" if len(rivals) == 2 else f"{len(rivals)} timelines may all"
    return f"{subject} be alive, because no move is recorded between them: {join_names(map(_describe_one, rivals))}"


def _describe_one(timeline: Timeline) -> str:
    """Say where a timeline ran, and until when it is stored."""
    return f"{timeline.id} (on {abridged(timeline.hosts)}; stored until {timeline.until})"


def ways_to_name(rivals: Sequence[Timeline], *command: str) -> Hint:
    """Return the hint that repeats a command for each timeline."""
    ways = (suggest(*command, "--timeline", it.id).when(f"if {it.id} is the one to keep", "choice") for it in rivals)
    return Hint("name the timeline to keep: ", join_hints(ways, " or "))
