"""Check the types of inventory values. Each error includes the value's key path, such as ``hosts.node1.port``."""

import contextlib
import difflib
import itertools
import re
from collections.abc import Collection
from dataclasses import dataclass

from requorum.base.user_input import times_and_names

Keys = tuple[str | int, ...]
CONTROL_CHARS = re.compile("[\0-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line separators, text direction overrides and undecodable bytes."""
_TRUE = ("true", "yes", "on", "y", "t", "1")
_FALSE = ("false", "no", "off", "n", "f", "0")
_MAX_CHOICES_SHOWN = 20


class Unquoted(str):
    """The text of a scalar that YAML would read as a number, ``true`` or ``false``."""

    __slots__ = ()


class Invalid(Exception):
    """Raised for an invalid inventory value. ``keys`` is the value's key path in the inventory."""

    def __init__(self, keys: Keys, problem: str, hint: str = "") -> None:
        super().__init__(f"{describe(keys)}: {problem}" if keys else problem)
        self.keys = keys
        self.hint = hint


class WrongType(Invalid):
    """Raised for an inventory value of the wrong type."""


def describe(keys: Keys) -> str:
    """Format a key path for a message, as in ``hosts.node1.port`` or ``after_recovery, entry 2, timeout``."""
    text, separator = "", ""
    for key in keys:
        if isinstance(key, int):
            text, separator = f"{text}, entry {key + 1}", ", "
        else:
            text, separator = text + separator + (key[:80] if key and key.isprintable() else repr(key[:80])), "."
    return text


def choices_hint(value: str, known: Collection[str]) -> str:
    """Return a hint that lists the valid values and suggests the one closest to a mistyped value."""
    closest = difflib.get_close_matches(value[:80].lower(), known, n=1)
    shown = ", ".join(itertools.islice(known, _MAX_CHOICES_SHOWN)) + ", …" * (len(known) > _MAX_CHOICES_SHOWN)
    return (f"did you mean {closest[0]!r}? " if closest else "") + f"valid choices: {shown}"


@dataclass(frozen=True, slots=True)
class Field:
    """An inventory value and its key path.

    The accessor methods raise Invalid for a bad value, and treat an empty value as unset.
    """

    value: object
    keys: Keys = ()

    @property
    def unset(self) -> bool:
        """Whether the value is missing, null or an empty string."""
        return self.value is None or self.value == ""

    def __getitem__(self, key: str) -> "Field":
        return Field(self._mapping().get(key), (*self.keys, key))

    def invalid(self, problem: str, hint: str = "") -> Invalid:
        """Return an error about this value."""
        return Invalid(self.keys, problem, hint)

    def wrong_type(self, expected: str, hint: str = "") -> WrongType:
        """Return an error that names the expected type and the actual value."""
        if isinstance(self.value, dict | list):
            actual = "a mapping" if isinstance(self.value, dict) else "a list"
        elif isinstance(self.value, str) and not isinstance(self.value, Unquoted):
            actual = f"the string {self.value[:80]!r}"
        else:
            actual = "an empty value" if self.value is None else str(self.value)[:80]
        return WrongType(self.keys, f"expected {expected}, found {actual}", hint)

    def allow(self, *keys: str) -> None:
        """Raise Invalid unless the value is a mapping whose keys are all among ``keys``."""
        for key in self._mapping():
            if key not in keys:
                raise self[key].invalid(f"unknown key {key[:80]!r}", choices_hint(key, keys))

    def named_entries(self) -> dict[str, "Field"]:
        """Return the entries of a mapping. Raises Invalid if a key is blank or contains control characters."""
        entries = {str(name): self[name] for name in self._mapping()}
        for name, entry in entries.items():
            if not name.strip() or CONTROL_CHARS.search(name):
                raise entry.invalid("a name cannot be empty or contain control characters")
            if problem := times_and_names.pasting_problem(name):
                raise entry.invalid(problem)
        return entries

    def entries(self, hint: str = "write a list as [A, B]") -> list["Field"]:
        """Return the entries of a list."""
        if isinstance(self.value, list):
            return [Field(item, (*self.keys, index)) for index, item in enumerate(self.value)]
        if self.unset or self.value == {}:
            return []
        raise self.wrong_type("a list", hint)

    def text(self) -> str:
        """Return a scalar of any type as the text that appears in the inventory."""
        if not isinstance(self.value, str | int | float | None):
            raise self.wrong_type("a string")
        return "" if self.value is None else str(self.value)

    def name(self) -> str:
        """Return the value as a name or path, rejecting control characters, invisible ones and curly quotes.

        An unquoted boolean is rejected too, because ``key: false`` is unlikely to mean a file named "false".
        """
        text = self.text()
        if isinstance(self.value, Unquoted | bool) and text.lower() in ("true", "false"):
            raise self.wrong_type("a string", "put the value in quotes, or remove the key to use the default")
        if CONTROL_CHARS.search(text):
            raise self.invalid(f"{text[:80]!r} contains a control character")
        if problem := times_and_names.pasting_problem(text, from_disk=True):
            raise self.invalid(problem)
        return text

    def argument(self) -> str:
        """Return the value as a command-line argument. Numbers and booleans must be quoted."""
        if not isinstance(self.value, str) or isinstance(self.value, Unquoted):
            raise self.wrong_type("a string", "put the value in quotes")
        if re.search("[\0\ud800-\udfff]", self.value):
            raise self.invalid("the value contains a character that is not allowed in a command-line argument")
        return str(self.value)

    def choice(self, known: Collection[str], default: str = "") -> str:
        """Return the value, or ``default`` if it is unset. Raises Invalid if the result is not in ``known``."""
        text = self.text() or default
        if text not in known:
            raise self.invalid(f"unknown value {text[:80]!r}", choices_hint(text, known))
        return text

    def boolean(self) -> bool:
        """Parse the value as a boolean, accepting all common spellings. Return False if it is unset."""
        word = str(self.value).lower() if isinstance(self.value, str | int) else None
        if not self.unset and word not in (*_TRUE, *_FALSE):
            raise self.wrong_type("true or false", "yes, no, on, off, 1 and 0 are also accepted")
        return word in _TRUE

    def integer(self) -> int:
        """Parse the value as an integer, or return 0 if it is unset. A leading zero does not mean octal."""
        if self.unset:
            return 0
        if isinstance(self.value, Unquoted | int):
            for base in (10, 0):
                with contextlib.suppress(ValueError):
                    return int(str(self.value).replace("_", ""), base)
        raise self.wrong_type("a whole number", "write the number in digits, without quotes")

    def _mapping(self) -> dict[str, object]:
        if isinstance(self.value, dict):
            return self.value
        if self.unset or self.value == []:
            return {}
        raise self.wrong_type("a mapping", "write a mapping as {KEY: VALUE}")
