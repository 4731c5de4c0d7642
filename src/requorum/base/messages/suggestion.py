"""A command that requorum suggests running next."""

from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.shell import shellwords

__all__ = ["Need", "Suggestion"]

Need = Literal["", "key", "store", "host", "snapshot", "choice", "repair"]
"""What the operator must supply first. A key, a snapshot or a choice replaces ``FILE`` or ``ID`` in the arguments."""

KEY_NEEDED = ("--identity", "FILE")
_CONDITIONS: dict[Need, str] = {
    "key": "FILE is the encrypted backup's private key",
    "store": "after every backup store can be read",
    "host": "after every host is back; if one stays off, add --powered-off HOST",
    "snapshot": "FILE is your latest backup",
    "choice": "after you have chosen a source",
    "repair": "after you have fixed the problem",
}
_KEEP_DATA = {
    *("check", "diff", "evidence", "extract", "fence", "harden", "help", "history", "hooks", "init", "inspect"),
    *("member", "plan", "rebuild", "regenerate", "rehearse", "rollback", "runs", "salvage", "shutdown", "startup"),
    *(
        "status",
        "survey",
        "backup create",
        "backup archive",
        "backup list",
        "backup setup",
        "backup show",
        "backup verify",
    ),
    *("fleet archive", "fleet check", "fleet recover", "fleet status", "fleet survey"),
}
"""The commands that refuse to lose data. Any other is assumed to be able to."""
_ALLOW_LOSS = {"--discard-writes", "--force", "--prune", "--source", "--undo"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Suggestion:
    """A command to run next.

    - ``argv``: the program and its arguments
    - ``purpose``: what the command is for
    - ``can_lose_data``: false only if the command is known to keep every write, old data dir and backup
    - ``needs``: what the operator must supply or fix first, if anything
    - ``host``: where to run the command as root; empty for the operator's machine
    """

    argv: tuple[str, ...]
    purpose: str
    can_lose_data: bool
    needs: Need = ""
    host: str = ""

    @property
    def args(self) -> tuple[str, ...]:
        """The arguments of a requorum command, or nothing for any other command."""
        return self.argv[1:] if self.argv[0] == "requorum" else ()

    @property
    def command(self) -> str:
        """The shell command."""
        return self.argv[2] if self.argv[:2] == ("sh", "-c") else shellwords.join(self.argv)

    @property
    def line(self) -> str:
        """The shell command, with a comment unless it can be run here and now."""
        note = f"on {self.host}" if self.host else self.purpose if self.needs else ""
        return f"{self.command}   {shellwords.comment(note)}" if note else self.command

    def blocked(self) -> "Suggestion":
        """Return the suggestion for a command that would be refused until something is fixed."""
        return self if self.needs else replace(self, purpose=_CONDITIONS["repair"], needs="repair")

    def when(self, condition: str, needs: Need = "repair") -> "Suggestion":
        """Return the suggestion for a command that must not run until the operator has met ``condition``."""
        return replace(self, purpose=condition, needs=needs)

    def with_blank(self, placeholder: str) -> "Suggestion":
        """Return the suggestion as one that needs a value for ``placeholder``, if that is in its arguments."""
        if placeholder not in self.argv:
            return self
        return self.when(f"after you have filled in {placeholder}", "choice")

    def with_options(self, *words: str) -> "Suggestion":
        """Return the suggestion with more options, which go before any ``--``."""
        end = self.argv.index("--") if "--" in self.argv else len(self.argv)
        return replace(self, argv=(*self.argv[:end], *words, *self.argv[end:]))


def suggest(*args: str, purpose: str = "", needs: Need = "", lossless: bool = False) -> Suggestion:
    """Return a requorum command. ``lossless`` says that the evidence rules out a loss.

    The command line adds the options of the current call, and the command's summary if there is no ``purpose``.
    """
    keeps = bool({args[0], " ".join(args[:2])} & _KEEP_DATA) and _ALLOW_LOSS.isdisjoint(args)
    safe = lossless or keeps or "--dry-run" in args or "--help" in args
    purpose = purpose or _CONDITIONS.get(needs, "")
    return Suggestion(argv=("requorum", *args), purpose=purpose, can_lose_data=not safe, needs=needs)


def on_host(host: str, command: str, *, purpose: str, can_lose_data: bool) -> Suggestion:
    """Return a shell command for root on ``host``."""
    return Suggestion(argv=("sh", "-c", command), purpose=purpose, can_lose_data=can_lose_data, host=host)
