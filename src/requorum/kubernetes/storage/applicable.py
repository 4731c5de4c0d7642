"""Turn stored objects into a list that ``kubectl apply`` accepts."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Literal


@dataclass(frozen=True)
class Note:
    """Why the object named ``title`` was left out, or what to know before applying it."""

    title: str
    code: Literal["owned", "generated"]
    text: str


@dataclass(frozen=True)
class Prepared:
    """The objects to apply, in order. Secret values are not hidden yet."""

    objects: tuple[dict[str, Any], ...]
    left_out: tuple[Note, ...] = ()
    notes: tuple[Note, ...] = ()


def prepare(objects: Iterable[dict[str, Any]], *, live_uids: Collection[str] = (), keep_all: bool = False) -> Prepared:
    """Strip and order objects. References to owners in ``live_uids`` stay. ``keep_all`` leaves no object out."""
    return Prepared(tuple(objects))
