"""Error classes and exit codes. Each class's docstring is the description of its exit code in the help.

An error is a ``Message``, and has these attributes:

- ``message``: what failed, and where.
- ``hint``: what to do next. Pass a ``Hint`` if it names a command that can stop etcd or discard data.
- ``advice``: the hint with its commands, to pass on to another error.
- ``leading``: the commands that come before the hint's. The first is printed as ``next:``.
- ``changed``: what was and was not changed, if anything could have been.
- ``code``: a stable, machine-readable name for the cause.
- ``next``: the commands to run next, best first, without the options that select the hosts.
- ``needs``: "key" if the same request only lacks a backup's private key.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar, Literal

from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.message import Message

if TYPE_CHECKING:
    from requorum.base.messages.suggestion import Need, Suggestion


class RequorumError(Message, Exception):
    """The command failed; nothing was changed."""

    exit_code: ClassVar[int] = 1
    default_code: ClassVar[ErrorCode] = "failed"
    leading: tuple[Suggestion, ...] = ()
    needs: Need = ""

    def __init__(
        self, message: str, *, hint: str | Hint = "", changed: str = "", code: ErrorCode | Literal[""] = ""
    ) -> None:
        super().__init__(message)
        self.code: ErrorCode = code or self.default_code
        self.message = message
        self.advice: Hint = Hint(hint)
        self.changed = changed

    @property
    def subject(self) -> str:
        """Empty, because an error names its subject in its text."""
        return ""

    @property
    def text(self) -> str:
        """The ``message``."""
        return self.message

    @property
    def commands(self) -> tuple[Suggestion, ...]:
        """The ``leading`` commands, then those of the hint."""
        return tuple(dict.fromkeys((*self.leading, *self.advice.commands)))

    @property
    def with_advice(self) -> Hint:
        """The ``message``, followed by the ``advice``. It is the text of a warning that reports this error."""
        return join_hints((self.message, self.advice))

    @property
    def hint(self) -> str:
        """The text of ``advice``. Assigning a hint also replaces the commands of the old one."""
        return self.advice.text

    @hint.setter
    def hint(self, hint: str | Hint) -> None:
        self.advice = Hint(hint)

    @property
    def next(self) -> tuple[Suggestion, ...]:
        """The ``commands``. Assigning sets ``leading``."""
        return self.commands

    @next.setter  # noqa: A003 (the attribute's name is released)
    def next(self, commands: tuple[Suggestion, ...]) -> None:
        self.leading = commands


class UsageError(RequorumError):
    """An argument, option, inventory or plan is invalid or unreadable."""

    exit_code = 2
    default_code: ClassVar[ErrorCode] = "usage"


class Refused(RequorumError):
    """A safety check refused the operation; nothing was changed unless the message says so."""

    exit_code = 4
    default_code: ClassVar[ErrorCode] = "refused"


class Unreachable(RequorumError):
    """Hosts are unreachable; nothing was changed. If a safety check refuses to continue without them, the exit code is
    4.
    """

    exit_code = 5
    default_code: ClassVar[ErrorCode] = "unreachable"

    def __init__(self, message: str, *, hint: str | Hint = "", changed: str = "", hosts: Sequence[str] = ()) -> None:
        super().__init__(message, hint=hint, changed=changed)
        self.hosts = tuple(hosts)


class NoSource(RequorumError):
    """No usable data dir or snapshot was found to rebuild the cluster from."""

    exit_code = 6
    default_code: ClassVar[ErrorCode] = "no-source"


class StoppedMidway(RequorumError):
    """The run stopped partway and can be resumed with the command shown."""

    exit_code = 7
    default_code: ClassVar[ErrorCode] = "stopped-midway"


class Locked(RequorumError):
    """Another run holds the lock."""

    exit_code = 8
    default_code: ClassVar[ErrorCode] = "locked"


DONE = 0
DONE_WITH_WARNINGS = 3
BUG = 70
INTERRUPTED = 130

OTHER_CODES = {
    DONE: "The command succeeded.",
    DONE_WITH_WARNINGS: "The command finished with warnings.",
    BUG: "An internal error occurred; a bug report was written to a file.",
    INTERRUPTED: "The command was interrupted before it changed anything.",
}


def exit_codes() -> dict[int, str]:
    """Return the description of each exit code, in numeric order."""
    subclasses = [error for error in RequorumError.__subclasses__() if "exit_code" in vars(error)]
    classes: list[type[RequorumError]] = [RequorumError, *subclasses]
    codes = {error.exit_code: " ".join((error.__doc__ or "").split()) for error in classes}
    assert len(codes) == len(classes), "two error classes share an exit code"
    return dict(sorted({**OTHER_CODES, **codes}.items()))
