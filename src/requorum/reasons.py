"""Warnings with stable codes.

A value that carries warnings has two fields in the same order: ``warnings``, the released tuple of sentences, and
``warning_reasons``. Set them only with the functions here, which keep the two in step.
"""

import dataclasses
from collections.abc import Iterable
from typing import Any, ClassVar, Protocol, TypeVar

from requorum.warning_codes import WarningCode


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Reason:
    """One warning. ``subject`` is the member, host or cluster that it is about, if any. ``text`` is for people only."""

    code: WarningCode
    subject: str = ""
    text: str

    @property
    def key(self) -> tuple[str, str]:
        """What identifies the warning when its numbers or its wording change."""
        return self.code, self.subject


class Warned(Protocol):
    """A dataclass that carries warnings."""

    __dataclass_fields__: ClassVar[dict[str, Any]]

    @property
    def warnings(self) -> tuple[str, ...]: ...

    @property
    def warning_reasons(self) -> tuple[Reason, ...]: ...


W = TypeVar("W", bound=Warned)
_NEVER_REPEATED: tuple[WarningCode, ...] = ("quota-freed", "unspecified")
"""Each of these reports another event, or may do so."""


def reasons_of(value: Warned) -> tuple[Reason, ...]:
    """Return the warnings of ``value``. All are ``unspecified`` if a program or an editor changed only one of the two fields."""
    if len(value.warning_reasons) == len(value.warnings):
        return value.warning_reasons
    return tuple(Reason(code="unspecified", text=text) for text in value.warnings)


def with_warnings(value: W, reasons: Iterable[Reason]) -> W:
    """Return a copy of ``value`` that has exactly these warnings."""
    every = tuple(reasons)
    return dataclasses.replace(value, warnings=texts(every), warning_reasons=every)


def add_warnings(value: W, *reasons: Reason) -> W:
    """Return a copy of ``value`` with these warnings after its own."""
    return with_warnings(value, (*reasons_of(value), *reasons))


def merged(first: Iterable[Reason], second: Iterable[Reason]) -> tuple[Reason, ...]:
    """Return the warnings of two looks at one cluster. Where both have the same code and subject, ``second`` is kept."""
    later = tuple(second)
    repeated = {reason.key for reason in later if reason.code not in _NEVER_REPEATED}
    return (*(reason for reason in first if reason.key not in repeated), *later)


def texts(reasons: Iterable[Reason]) -> tuple[str, ...]:
    """Return the sentences."""
    return tuple(reason.text for reason in reasons)
