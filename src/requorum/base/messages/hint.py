"""Advice that keeps the commands in its text as values."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:
    from requorum.base.messages.suggestion import Suggestion


class Hint(str):  # noqa: SLOT000 (a str cannot have a slot for ``commands``)
    """Text and commands in reading order, as in ``Hint("run ", suggest("resume", run), " to continue")``.

    Each command is printed in backticks and kept in ``commands``. ``first`` is a safer command to list before them.
    Nesting, ``+`` and :func:`join_hints` keep the commands; an f-string or ``str.join`` keeps only the text.
    """

    commands: tuple[Suggestion, ...]

    def __new__(cls, *parts: str | Suggestion, first: Suggestion | None = None) -> Hint:  # noqa: PYI034 (Python 3.8 lacks Self)
        text = ""
        commands = [first] if first else []
        for part in parts:
            if isinstance(part, str):
                text += str(part)
                commands += part.commands if isinstance(part, Hint) else ()
            else:
                text += f"`{part.command}`"
                commands.append(part)
        hint = super().__new__(cls, text)
        hint.commands = tuple(dict.fromkeys(commands))
        return hint

    def __add__(self, other: str) -> Hint:
        return Hint(self, other)

    def __radd__(self, other: str) -> Hint:
        return Hint(other, self)


class KeepsCommands:
    """A base for a serializable dataclass whose field ``_ADVICE_FIELD`` may be given a :class:`Hint`.

    The field holds plain text, because msgspec cannot encode a Hint. The commands are kept outside the fields, so a
    decoded or copied value has only the text. To keep them in ``dataclasses.replace``, pass ``advice`` for the field.
    """

    __slots__ = ("_advice",)
    _ADVICE_FIELD: ClassVar[str]

    def __post_init__(self) -> None:
        given = getattr(self, self._ADVICE_FIELD)
        if isinstance(given, Hint):
            object.__setattr__(self, "_advice", given)
            object.__setattr__(self, self._ADVICE_FIELD, str(given))

    @property
    def advice(self) -> Hint:
        """The field's text with its commands, for use in an error's hint."""
        return Hint(getattr(self, "_advice", getattr(self, self._ADVICE_FIELD)))


def join_hints(parts: Iterable[str | Suggestion], separator: str = "; ") -> Hint:
    """Join the parts that are not empty, and keep their commands."""
    joined = Hint()
    for part in parts:
        if part:
            joined = Hint(joined, separator if joined else "", part)
    return joined
