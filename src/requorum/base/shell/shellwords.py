"""Build the shell commands that requorum prints, with names and paths quoted so that they are safe to paste.

The result is always one line of printable characters, so no output format has to alter it. Commands that requorum runs
itself use :mod:`shlex` instead, because a host's ``sh`` may lack ``$'...'``.
"""

from __future__ import annotations

import itertools
import re
import shlex
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import PurePath
from typing import NewType

Line = NewType("Line", str)
"""A safely quoted shell command or comment. It is a distinct type so that mypy rejects plain strings in a runbook."""


@dataclass(frozen=True)
class Syntax:
    """Shell syntax, such as a pipe, that is printed unquoted. Never build it from an unquoted name or path."""

    text: str


THEN, AND, PIPE, INTO, BACKGROUND = Syntax(";"), Syntax("&&"), Syntax("|"), Syntax(">"), Syntax("&")


def quote(word: str | PurePath) -> str:
    """Quote one word. Line breaks, escapes and other invisible characters are written as octal bytes."""
    runs = [(visible, "".join(chars)) for visible, chars in itertools.groupby(str(word), str.isprintable)]
    return "".join(shlex.quote(text) if visible else _octal(text) for visible, text in runs) or "''"


def _octal(text: str) -> str:
    try:
        raw = text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:  # a lone surrogate from JSON that does not represent a byte
        raw = text.encode("utf-8", "surrogatepass")
    return "$'" + "".join(f"\\{byte:03o}" for byte in raw) + "'"


def join(words: Iterable[str | PurePath | Syntax]) -> str:
    """Quote an argv list."""
    texts = (("" if word == THEN else " ") + (word.text if isinstance(word, Syntax) else quote(word)) for word in words)
    return "".join(texts)[1:]


def split(command: str) -> list[str]:
    """Return the words of a command that :func:`join` has quoted. Raises ValueError if a quote is not closed."""

    def plain(match: re.Match[str]) -> str:
        if not match[1]:
            return match[0]
        return shlex.quote(bytes(int(code, 8) for code in match[1].split("\\")[1:]).decode("utf-8", "surrogateescape"))

    return shlex.split(re.sub(r"""\$'((?:\\[0-3][0-7]{2})+)'|'[^']*'|"[^"]*\"""", plain, command))


def line(*words: str | PurePath | Syntax, note: str = "") -> Line:
    """Return a quoted command line, with ``note`` as a trailing shell comment."""
    return Line(join(words) + (f"  {comment(note)}" if note else ""))


def comment(text: str) -> Line:
    """Return ``text`` as a shell comment, with line breaks and other non-printable characters escaped."""
    return Line("# " + "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text))


def chain(*lines: Line) -> Line:
    """Join commands so that each runs only if the previous one succeeded. Only the last may have a comment."""
    return Line(" && ".join(lines))


def matching(directory: str, pattern: str) -> Syntax:
    """Return a glob for the files in ``directory``; only ``pattern`` is expanded."""
    return Syntax(f"{quote(directory)}/{pattern}")


def operands(*names: str) -> tuple[str, ...]:
    """Return positional arguments, preceded by ``--`` if any of them looks like an option."""
    return ("--", *names) if any(name.startswith("-") for name in names) else names


def operand(name: str) -> str:
    """Quote a command's final positional argument, and prefix it with ``--`` if it looks like an option."""
    return join(operands(name))


def repeated(flag: str, values: Iterable[str]) -> tuple[str, ...]:
    """Return the arguments that pass ``flag`` once for each value."""
    return tuple(word for value in values for word in (flag, value))


def literal_pattern(text: str) -> str:
    """Return a POSIX extended regular expression that matches ``text`` literally, for pkill."""
    return re.sub(r"[\\.\[()*+?{|^$]", r"\\\g<0>", text)


def requorum(*words: str) -> str:
    """Return a quoted requorum command line. For ``member replace``, the member name must be the third word."""
    if words[:2] == ("member", "replace") and words[2].startswith("-"):
        words = (*words[:2], *words[3:], "--", words[2])
    return join(("requorum", *words))


def in_ascii(command: str) -> str:
    """Replace the non-ASCII characters in a command with octal escapes.

    The command must come from this module, which emits such characters only in single quotes and comments.
    """
    return re.sub(r"[^\x00-\x7f]+", lambda match: f"'{_octal(match[0])}'", command)
