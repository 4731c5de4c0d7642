"""Warnings with stable codes.

Objects store their warnings in two parallel tuples: ``warnings`` holds only the text, and ``warning_reasons`` holds the
text with its code. Set them only through this module, which keeps them in sync.
"""

import dataclasses
from collections.abc import Iterable
from typing import Any, ClassVar, Protocol, TypeVar

from requorum.base.messages.warning_codes import WarningCode


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Reason:
    """A warning with a stable code.

    - ``subject``: the member, host or cluster that the warning is about, if any.
    - ``text``: the message, for display only.
    """

    code: WarningCode
    subject: str = ""
    text: str

    @property
    def key(self) -> tuple[str, str]:
        """The code and subject, which identify the warning regardless of its text."""
        return self.code, self.subject


class HasWarnings(Protocol):
    """A dataclass that carries warnings."""

    __dataclass_fields__: ClassVar[dict[str, Any]]

    @property
    def warnings(self) -> tuple[str, ...]: ...

    @property
    def warning_reasons(self) -> tuple[Reason, ...]: ...


W = TypeVar("W", bound=HasWarnings)
_NEVER_DEDUPLICATED: tuple[WarningCode, ...] = ("quota-freed", "unspecified")
"""Codes that are never deduplicated, because each occurrence may report a separate event."""


def reasons_of(value: HasWarnings) -> tuple[Reason, ...]:
    """Return the warnings of ``value`` with their codes.

    If ``warnings`` and ``warning_reasons`` differ in length, for example in a manually edited plan, the codes cannot be
    matched to the texts. Every warning then gets the code ``unspecified``.
    """
    if len(value.warning_reasons) == len(value.warnings):
        return value.warning_reasons
    return tuple(Reason(code="unspecified", text=text) for text in value.warnings)


def with_warnings(value: W, reasons: Iterable[Reason]) -> W:
    """Return a copy of ``value`` with its warnings replaced by ``reasons``."""
    warnings = tuple(reasons)
    return dataclasses.replace(value, warnings=texts(warnings), warning_reasons=warnings)


def add_warnings(value: W, *reasons: Reason) -> W:
    """Return a copy of ``value`` with ``reasons`` appended to its warnings."""
    return with_warnings(value, (*reasons_of(value), *reasons))


def merged(first: Iterable[Reason], second: Iterable[Reason]) -> tuple[Reason, ...]:
    """Merge two lists of warnings. If both have one with the same code and subject, keep the one in ``second``."""
    later = tuple(second)
    repeated = {reason.key for reason in later if reason.code not in _NEVER_DEDUPLICATED}
    return (*(reason for reason in first if reason.key not in repeated), *later)


def texts(reasons: Iterable[Reason]) -> tuple[str, ...]:
    """Return the text of each warning."""
    return tuple(reason.text for reason in reasons)
