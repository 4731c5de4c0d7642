"""The report of ``requorum salvage``."""

from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.reasons import HasWarnings, Reason

__all__ = ["AffectedKey", "KeyProblem", "LostRevisions", "Salvage"]

KeyProblem = Literal[
    "missing",
    "possibly-missing",
    "unverified",
    "write-omitted",
    "write-guessed",
    "recounted",
    "stale",
    "resurrected",
    "corrected",
]


@dataclass(slots=True, kw_only=True)  # a frozen class is slow to create, and a report can have millions
class AffectedKey:
    """A key that the damage affects. ``title`` names its Kubernetes object, if it has one.

    A ``resurrected`` key may also be stale. ``found_in`` is an input with an old version of a ``possibly-missing`` key.
    ``named`` is false if no record or entry names the key, which is in doubt only because it is older than a lost write.
    """

    key: str
    title: str
    problem: KeyProblem
    found_in: str = ""
    named: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class LostRevisions:
    """An inclusive range of revisions that may lack records. ``last`` is null if the end is unknown."""

    first: int
    last: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Salvage(HasWarnings):
    """A salvaged snapshot, and what it may lack. It is ``complete`` if there are no warnings.

    - ``base``: the db that the other inputs were used to repair
    - ``records``: the number of records from each part of that db, and from each other input
    - ``auth_enabled``: null if authentication is off in the snapshot, but may have been on
    - ``omitted_writes``: an upper bound on the writes in the WAL's tail that the snapshot lacks
    """

    schema: str = "requorum/Salvage/v1"
    path: str
    size: int
    sha256: str
    revision: int
    live_keys: int
    complete: bool
    base: str
    damage: tuple[str, ...]
    records: dict[str, int]
    withheld_records: int
    gaps: tuple[LostRevisions, ...]
    keys: tuple[AffectedKey, ...]
    buckets: dict[str, str]
    auth_enabled: bool | None
    omitted_writes: int
    notes: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()
    next_command: str
