"""The answer of ``status``: everything that requorum has left on the hosts."""

from dataclasses import dataclass
from typing import Literal

from requorum.reports.runs import PartLeft

ItemKind = Literal["unfinished-run", "fence", "lock", "hook", "image-pin", "set-aside", "snapshot", "run-files"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """One thing that was left. ``host`` is empty for an unfinished run and for hooks, and ``run`` for a file of no run.

    ``live``: the run is still at work, so there is nothing to clear. ``command`` clears the item; it is a command of requorum's,
    or one to run as root on ``host``. ``age_seconds`` counts from the start of the run, and ``size`` is in bytes; each is None
    where it is unknown or does not apply.
    """

    kind: ItemKind
    host: str
    run: str
    what: str
    age_seconds: int | None
    size: int | None = None
    command: str
    live: bool = False
    paths: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """The items, the most urgent first. ``unreachable`` are the hosts that could not be read, or only in part."""

    schema: str = "requorum/Status/v1"
    cluster: str
    items: tuple[Item, ...]
    unreachable: tuple[PartLeft, ...]
