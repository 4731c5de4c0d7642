"""Warnings with stable codes, and the only code that writes an object's warnings."""

import dataclasses
import inspect
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar, Literal, TypeVar

from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.message import Message
from requorum.base.messages.warning_codes import WarningCode


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Reason(KeepsCommands, Message):
    """A warning with a stable code.

    - ``subject``: the member, host or cluster that the warning is about, if any.
    - ``text``: the message, for display only. It may be given as a ``Hint``.
    """

    _ADVICE_FIELD: ClassVar[Literal["text"]] = "text"

    code: WarningCode
    subject: str = ""
    text: str

    @property
    def key(self) -> tuple[str, str]:
        """The code and subject, which identify the warning regardless of its text."""
        return self.code, self.subject


class HasWarnings:
    """A base for a dataclass with the field ``warning_reasons``.

    JSON and the Python API also have the texts alone, as ``warnings``. This base adds that field just before
    ``warning_reasons``, and :func:`with_warnings` derives its value. An inherited field would come first in JSON.
    A class declares ``warnings`` itself only if its stored form requires the field, which then has no default.
    """

    __slots__ = ()

    if TYPE_CHECKING:
        __dataclass_fields__: ClassVar[dict[str, Any]]

        @property
        def warnings(self) -> tuple[str, ...]:
            """The text of each warning."""

        @property
        def warning_reasons(self) -> tuple[Reason, ...]:
            """Each warning with its code and subject."""

    def __init_subclass__(cls) -> None:
        declared = inspect.get_annotations(cls)
        if "warnings" in declared or "warning_reasons" not in declared:
            return
        fields = list(declared.items())
        fields.insert(list(declared).index("warning_reasons"), ("warnings", tuple[str, ...]))
        cls.__annotations__ = dict(fields)
        cls.warnings = ()  # type: ignore[assignment, method-assign]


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
