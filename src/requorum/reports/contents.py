"""What a recovery keeps, and how the data of its possible sources differs."""

from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.suggestion import Suggestion
from requorum.features.objects.forks import Divergence

__all__ = ["Fork", "ForkComparison", "Kept", "Side"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """The data that a recovered cluster will have.

    - ``objects``: the Kubernetes objects among ``keys``, or 0 if there are none or they were not counted.
    - ``other_keys``: the keys that Kubernetes did not write, if ``objects`` is set.
    - ``precision``: "before-replay" if only the db was counted, without the WAL entries that are replayed onto it.
    - ``time``: a time in RFC 3339 and UTC, or empty. ``time_of`` says what it is the time of:
      "last-write", a "recent-write" that others may have followed, the "backup", or the end of the "archive".
    - ``surveyed_at``: the time of the survey.
    """

    keys: int
    objects: int = 0
    other_keys: int = 0
    precision: Literal["exact", "about", "before-replay"] = "exact"
    time: str = ""
    time_of: Literal["", "last-write", "recent-write", "backup", "archive"] = ""
    surveyed_at: str = ""

    @property
    def is_empty(self) -> bool:
        """Whether the data is known to have no key."""
        return self.keys == 0 and self.precision == "exact"


@dataclass(frozen=True, slots=True, kw_only=True)
class Side:
    """The sources of one timeline.

    ``number`` is that of the best one in the verdict's sources, counted from 1. It is 0 if the verdict lists none, as
    for a member that runs as a cluster of its own.
    """

    number: int
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ForkComparison:
    """How two sides differ. ``command`` lists every difference. If a side cannot be read, ``problem`` says why."""

    first: Side
    second: Side
    command: Suggestion
    divergence: Divergence | None = None
    problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fork:
    """The comparisons of the best-ranked side with each other side. ``omitted`` numbers the sources left unread."""

    comparisons: tuple[ForkComparison, ...]
    omitted: tuple[int, ...] = ()
