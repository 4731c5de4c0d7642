"""The report of ``requorum status``, which lists everything that requorum has left on the hosts."""

from dataclasses import dataclass
from typing import ClassVar, Literal

from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.suggestion import Suggestion, on_host, suggest
from requorum.base.shell import shellwords

__all__ = ["Item", "ItemKind", "Status"]

ItemKind = Literal[
    "unfinished-run", "fence", "lock", "hook", "image-pin", "set-aside", "snapshot", "run-files", "kept-snapshot"
]


@dataclass(frozen=True, slots=True, kw_only=True)
class IncompleteHost:
    """A host on which an operation could not be completed, and the reason."""

    host: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Item(KeepsCommands):
    """One thing that requorum has left behind, such as a fence, a lock or set-aside data.

    - ``host``: the host that has the item; empty for an unfinished run, pending hooks, and a kept snapshot on this machine
    - ``run``: the run that owns the item, if any
    - ``what``: a description of the item
    - ``age_seconds``: the time since the run started, or None if unknown or not applicable
    - ``size``: the size in bytes, or None if unknown or not applicable
    - ``command``: a requorum command that clears the item, or a shell command to run as root on ``host``
    - ``live``: whether the run is still in progress, in which case there is nothing to clear
    - ``on_host``: whether ``command`` is a shell command to run as root on ``host``
    - ``rollback_preview``: for an unfinished recovery or replacement that ``command`` resumes, the command that
      previews a rollback instead
    """

    _ADVICE_FIELD: ClassVar[Literal["command"]] = "command"

    kind: ItemKind
    host: str
    run: str
    what: str
    age_seconds: int | None
    size: int | None = None
    command: str
    live: bool = False
    paths: tuple[str, ...] = ()
    on_host: bool = False
    rollback_preview: str = ""

    @property
    def suggestion(self) -> Suggestion | None:
        """``command`` as a value, or None if there is nothing to run."""
        purpose = f"clear the {self.kind.replace('-', ' ')}"
        if self.on_host or self.kind == "kept-snapshot":
            return on_host(
                self.host, self.advice.text, purpose=purpose, can_lose_data=self.kind not in ("fence", "lock")
            )
        if commands := self.advice.commands:
            return commands[0]
        # An item that was read from JSON has only the text.
        return suggest(*shellwords.split(self.advice.text)[1:]) if self.advice else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """The fences, locks, files and other items that requorum has left on a cluster's hosts, most urgent first.

    ``unreachable`` lists the hosts that could not be fully inspected. The command line fills in ``next``.
    """

    schema: str = "requorum/Status/v1"
    cluster: str
    items: tuple[Item, ...]
    unreachable: tuple[IncompleteHost, ...]
    next: tuple[Suggestion, ...] = ()
