"""What every warning, finding and error consists of."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from requorum.base.messages.hint import Hint
    from requorum.base.messages.suggestion import Suggestion


class Message:
    """A code, a subject, text and commands.

    A subclass supplies the first three and ``advice``, as fields or properties. They are declared only for the type
    checker, because a dataclass would take an inherited property as its field's default.
    """

    __slots__ = ()

    if TYPE_CHECKING:

        @property
        def code(self) -> str:
            """The stable name for this kind of message. Decisions read it, and never the text."""

        @property
        def subject(self) -> str:
            """The member, host or cluster that the message is about, or empty."""

        @property
        def text(self) -> str:
            """What happened or was found, for display only."""

        @property
        def advice(self) -> Hint:
            """The part of the message that says what to do."""

    @property
    def commands(self) -> tuple[Suggestion, ...]:
        """The commands that the message carries as values, best first."""
        return self.advice.commands
