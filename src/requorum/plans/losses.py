"""The description of a loss, as it appears in plans and reports."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class LostObject:
    """The lost writes to one object, of which ``deletions`` deleted it. A plain key has no ``kind``."""

    kind: str
    namespace: str
    name: str
    writes: int
    deletions: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LostKind:
    """The totals for one kind. A write that changes several objects counts once for each."""

    kind: str
    objects: int
    writes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LostWrites:
    """What the lost writes changed. It is for display only, and no decision depends on it.

    - ``text``: a phrase such as "9 Lease renewals, 3 Events, Deployment shop/web".
    - ``identified``: the number of writes that ``kinds`` covers. ``objects`` lists at most 200 of their objects.
    - ``undecided``: the number of WAL entries that may have failed or been denied.
    - ``unreadable``: the rest of the counted loss, or None if the loss has no useful bound.
    - ``truncated``: whether an identified write changed so many objects that ``kinds`` counts only some.
    """

    text: str
    identified: int
    undecided: int
    unreadable: int | None
    kinds: tuple[LostKind, ...]
    objects: tuple[LostObject, ...]
    truncated: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LeasedKey:
    """A leased key, and what going back does to it. That is unknown if the cluster's latest data cannot be compared."""

    key: str
    change: Literal["changes-holder", "returns", "unknown"]


@dataclass(frozen=True, slots=True, kw_only=True)
class LeasedKeys:
    """The keys that clients other than Kubernetes have on leases, in the data that a plan goes back to.

    - ``read``: whether that data could be read. If not, the numbers mean nothing.
    - ``affected``: how many of the ``total`` may go back to a former holder. ``keys`` lists at most 200 of them.
    - ``holders``: digests of the leased keys in the cluster's latest data, which the run must not drop. They are set
      only after fencing, in a run that drops keys.
    """

    read: bool = True
    total: int = 0
    affected: int = 0
    keys: tuple[LeasedKey, ...] = ()
    holders: tuple[str, ...] = ()


def suffix(lost: LostWrites | None) -> str:
    """Return the text to append to a number of writes, with its colon, or an empty string."""
    return f": {lost.text}" if lost else ""
