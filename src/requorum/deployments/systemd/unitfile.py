"""The files of a unit, its own and its drop-ins: in which file and line a setting stands, and its words with their quotes.

``systemctl show`` prints a command line without quotes; where its file has any, only the file tells the words apart.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from requorum.deployments import hostfile
from requorum.deployments.command import SHELLS
from requorum.deployments.systemd import exec_line
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system.systemd import Unit

_PREFIXES = "@-:+!|"
_SECTION = re.compile(r"\[(.*)\]")
_LINE_END = re.compile(r"(?:\r\n?|\n\r?)\0?|\0")
_BLANK = " \t"
_UNKNOWN = "\0"
"""Stands for a specifier whose value only systemd knows, such as the host name."""
_SPECIFIER = re.compile(r"%([%A-Za-z0-9])")


@dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """One assignment in the section [Service], continued lines joined. ``where`` is ``FILE:LINE``."""

    key: str
    value: str
    where: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """A unit's ExecStart: its words before variables are filled in, with the program's whole path. ``prefix`` are the marks
    before it, but for those that only tell how it is read; ``expands`` is false where no variable is filled in."""

    words: tuple[str, ...]
    where: str
    prefix: str = ""
    expands: bool = True


def lines_of(host: Connection, unit: Unit) -> tuple[Line, ...]:
    """What the files of a unit say in [Service], in the order in which it counts; nothing of a file that cannot be read."""
    lines: list[Line] = []
    for path in (unit.fragment, *unit.drop_ins):
        try:
            text = hostfile.decode(hostfile.read(host, path)) if path else ""
        except OSError:
            continue
        lines += assignments(text, path)
    return tuple(lines)


def assignments(text: str, path: str) -> list[Line]:
    """The assignments of one file in [Service]."""
    lines: list[Line] = []
    section = ""
    for number, line in _logical_lines(text):
        if match := _SECTION.fullmatch(line):
            section = match.group(1)
        elif section == "Service" and "=" in line:
            key, _, value = line.partition("=")
            lines.append(Line(key=key.strip(_BLANK), value=value.strip(_BLANK), where=f"{path}:{number}"))
    return lines


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield each line's number and text. An unescaped backslash at its very end continues it, also across comments."""
    parts: list[str] = []
    first = 0
    for number, line in enumerate([*_LINE_END.split(text.removeprefix("\ufeff")), ""], 1):
        if line.lstrip(_BLANK).startswith(("#", ";")):
            continue
        first = first or number
        if (len(line) - len(line.rstrip("\\"))) % 2:
            parts.append(line[:-1])
        else:
            yield first, " ".join([*parts, line]).strip(_BLANK)
            parts, first = [], 0


def without_unset(variables: Mapping[str, str], unset: Sequence[str]) -> dict[str, str]:
    """Apply ``UnsetEnvironment=``, which lists names and exact assignments."""
    return {name: value for name, value in variables.items() if name not in unset and f"{name}={value}" not in unset}


def where_set(lines: Sequence[Line], variable: str) -> str:
    """Where Environment= sets a variable last; empty where no file tells."""
    where = ""
    for line in lines:
        if line.key != "Environment":
            continue
        if not line.value:
            where = ""
        try:
            words = exec_line.split(line.value, escapes=True)
        except ValueError:
            continue
        if any(word.partition("=")[0] == variable for word in words):
            where = line.where
    return where


def command(unit: Unit, lines: Sequence[Line]) -> Command:
    """The unit's command line, word by word; raises RequorumError where systemd's words cannot be told apart."""
    begun = [line for line in lines if line.key == "ExecStart"]
    begun = begun[max((number + 1 for number, line in enumerate(begun) if not line.value), default=0) :]
    shown = list(unit.argv)
    if shown and unit.program:
        shown[0] = unit.program
    if not begun or not shown:
        words = _with_script(shown)
        return Command(words=tuple(words), where=f"ExecStart of {unit.name}", expands=unit.expands)
    raw = begun[-1].value
    line = raw.lstrip(_PREFIXES)
    marks = raw[: len(raw) - len(line)]
    made = Command(
        words=tuple(shown),
        where=begun[-1].where,
        prefix="".join(mark for mark in marks if mark not in "@:"),
        expands=unit.expands and ":" not in marks,
    )
    words = _words(line, unit)
    own = words[1:] if "@" in marks else words
    if own and (arguments := _confirmed(own[1:], unit.argv[1:])) is not None:
        return Command(words=(shown[0], *arguments), where=made.where, prefix=made.prefix, expands=made.expands)
    if not set(line) & set("'\"\\"):
        return made  # without quotes nothing can be told apart wrongly
    raise RequorumError(
        f"{made.where}: it cannot be told for certain which words systemd makes of {raw!r}",
        hint="systemctl daemon-reload, where the file was changed since; or write it without quotes and specifiers",
    )


def _confirmed(words: Sequence[str], shown: Sequence[str]) -> list[str] | None:
    """Return the file's ``words`` with specifiers taken from what systemd has ``shown``; None if the two disagree."""
    pieces = " ".join(words).split()
    if len(pieces) != len(shown):
        return None
    for piece, actual in zip(pieces, shown, strict=True):
        fixed = piece.split(_UNKNOWN)
        if piece != actual and not (len(fixed) > 1 and actual.startswith(fixed[0]) and actual.endswith(fixed[-1])):
            return None
    remaining = iter(shown)
    return [re.sub(r"\S+", lambda _: next(remaining), word) for word in words]


def _with_script(shown: list[str]) -> list[str]:
    """A shell's command line whose file cannot be read: what is printed behind ``-c`` is its script, whose first word alone
    would be none."""
    if not shown or os.path.basename(shown[0]) not in SHELLS:
        return shown
    position = next((number for number, word in enumerate(shown) if re.fullmatch(r"-[a-z]*c[a-z]*", word)), 0)
    return [*shown[: position + 1], " ".join(shown[position + 1 :])] if position else shown


def _words(line: str, unit: Unit) -> list[str]:
    """The words of a line with its specifiers filled in; none where that is not understood."""
    stem = unit.name.rpartition(".")[0]
    prefix, _, instance = stem.partition("@")
    known = {
        "%": "%",
        "n": unit.name,
        "N": stem,
        "p": prefix,
        "i": instance,
        "t": "/run",
        "S": "/var/lib",
        "C": "/var/cache",
        "L": "/var/log",
        "E": "/etc",
    }
    try:
        words = exec_line.split(re.sub(r"(?<!\S)\\;(?!\S)", ";", line), escapes=True, keep_unknown=True)
        return [_SPECIFIER.sub(lambda match: known.get(match.group(1), _UNKNOWN), word) for word in words]
    except ValueError:
        return []


def within(folder: str, path: str) -> str:
    """A path as a unit with this working directory knows it."""
    return os.path.normpath(os.path.join(folder or "/", path))
