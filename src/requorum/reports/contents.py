"""What a recovery keeps."""

from dataclasses import dataclass
from typing import Literal

__all__ = [
    "Kept",
]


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
