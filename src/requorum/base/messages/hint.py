"""Advice that keeps the commands in its text as values."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:
    from requorum.base.messages.suggestion import Suggestion

    _Text = object
else:
    _Text = str


class Hint(_Text):
    """Text and commands in reading order, as in ``Hint("run ", suggest("resume", run), " to continue")``.

    Each command is printed in backticks and kept in ``commands``. ``first`` is a safer command to list before them.
    Nesting, ``+`` and :func:`join_hints` keep the commands. Use ``text`` where only the text is wanted.

    A Hint is a ``str`` at run time, but not to mypy, which therefore rejects it in ``str.join`` and wherever else plain
    text is declared. ``release/mypy_plugin.py`` rejects the other ways to lose the commands.
    """

    commands: tuple[Suggestion, ...]

    def __new__(cls, *parts: str | Hint | Suggestion, first: Suggestion | None = None) -> Hint:  # noqa: PYI034 (Python 3.8 lacks Self)
        text = ""
        commands = [first] if first else []
        for part in parts:
            if isinstance(part, Hint):
                text += part.text
                commands += part.commands
            elif isinstance(part, str):
                text += part
            else:
                text += f"`{part.command}`"
                commands.append(part)
        hint: Hint = str.__new__(cls, text)  # type: ignore[type-var]
        hint.commands = tuple(dict.fromkeys(commands))
        return hint

    def edited(
        self, text: Callable[[str], str] | None = None, command: Callable[[Suggestion], Suggestion] | None = None
    ) -> Hint:
        """Return a copy in which one function has changed the text, and another each command."""
        words = text(self.text) if text else self.text
        hint = Hint(words)
        hint.commands = tuple(dict.fromkeys(map(command, self.commands))) if command else self.commands
        return hint

    @property
    def text(self) -> str:
        """The text alone, for a place that cannot keep the commands."""
        return str(self)

    if TYPE_CHECKING:

        def __len__(self) -> int: ...

    def __add__(self, other: str | Hint) -> Hint:
        return Hint(self, other)

    def __radd__(self, other: str) -> Hint:
        return Hint(other, self)


class KeepsCommands:
    """A base for a serializable dataclass whose field ``_ADVICE_FIELD`` may be given a :class:`Hint`.

    The field holds plain text, because msgspec cannot encode a Hint. The commands are kept outside the fields, so a
    decoded or copied value has only the text. To keep them in ``dataclasses.replace``, pass ``advice`` for the field.
    """

    __slots__ = ("_advice",)
    _ADVICE_FIELD: ClassVar[str]  # a subclass declares it as a Literal, which tells mypy the field

    def __post_init__(self) -> None:
        given = getattr(self, self._ADVICE_FIELD)
        if isinstance(given, Hint):
            object.__setattr__(self, "_advice", given)
            object.__setattr__(self, self._ADVICE_FIELD, given.text)

    @property
    def advice(self) -> Hint:
        """The field's text with its commands, for use in an error's hint."""
        return Hint(getattr(self, "_advice", getattr(self, self._ADVICE_FIELD)))


def join_hints(parts: Iterable[str | Hint | Suggestion], separator: str = "; ") -> Hint:
    """Join the parts that are not empty, and keep their commands."""
    joined = Hint()
    for part in parts:
        if part:
            joined = Hint(joined, separator if joined else "", part)
    return joined
