"""Read and edit the files named by systemd's ``EnvironmentFile=`` (see systemd.exec(5)).

A value consists of any number of quoted parts followed by an unquoted part, in which quotes and ``#`` are ordinary
characters. Both CR and LF end a line. Variables are not expanded. Comments do not have to be valid UTF-8.

Lines that start with ``export`` or a byte order mark are ignored. A NUL, or an assignment that is not UTF-8,
invalidates the file. The file must exist unless its name is prefixed with ``-``.
"""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from requorum.base.errors import RequorumError
from requorum.deployments import hostfile
from requorum.hosts.connection import Connection

_QUOTED = r"""[ \t]*+(?:'([^']*+)'?|"((?:[^"\\]|\\.?)*)"?)"""
_ASSIGNMENT = (
    r"(?P<name>[^ \t\r\n][^=\r\n]*+)"
    rf"(?:=[ \t]*+(?P<quoted>(?:{_QUOTED})*)(?P<bare>(?:[ \t]*+(?:[^ \t\r\n\\]|\\.?))*))?"
)
_STATEMENT = re.compile(rf"[#;][^\r\n]*|{_ASSIGNMENT}", re.DOTALL)
_STATEMENT_BEFORE_254 = re.compile(rf"[#;](?:[^\r\n\\]|\\.?)*|{_ASSIGNMENT}", re.DOTALL)
"""The statement syntax before systemd 254, in which a trailing backslash also continues a comment."""
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_PLAIN = re.compile(r"[A-Za-z0-9_@%+=:,./-]*")
_LINE_END = re.compile(r"\r\n?|\n")
_NONCHARACTERS = "".join(chr(plane << 16 | low) for plane in range(17) for low in (0xFFFE, 0xFFFF))
_NOT_UTF8 = re.compile(f"[\ud800-\udfff\ufdd0-\ufdef{_NONCHARACTERS}]")


class Rejected(RequorumError):
    """Raised for an env file that systemd cannot load. Unless the file is optional, the unit fails to start."""

    def __init__(self, location: str, problem: str) -> None:
        super().__init__(f"{location}: systemd rejects the whole file: {problem}", hint="save the file as UTF-8 text")
        self.location, self.problem = location, problem


class _Assignment(NamedTuple):
    """One variable assignment. ``start`` and ``end`` are the offsets of its value in the text."""

    name: str
    value: str
    line: int
    start: int
    end: int


def _assignments(text: str, statement: re.Pattern[str] = _STATEMENT) -> Iterator[_Assignment]:
    line, counted = 1, 0
    for match in statement.finditer(text):
        if match["bare"] is None:
            continue
        line += len(_LINE_END.findall(text, counted, match.start()))
        counted = match.start()
        value = "".join(
            single or re.sub(r'\\(?:(["\\`$])|\n|\Z)', r"\1", double)
            for single, double in re.findall(_QUOTED, match["quoted"], re.DOTALL)
        )
        value += re.sub(r"\\(?:[\r\n]|(.)|\Z)", r"\1", match["bare"].lstrip(" \t"))
        yield _Assignment(match["name"].rstrip(" \t"), value, line, match.start("quoted"), match.end())


def _effective_assignments(text: str, statement: re.Pattern[str] = _STATEMENT) -> dict[str, _Assignment]:
    return {entry.name: entry for entry in _assignments(text, statement) if _NAME.fullmatch(entry.name)}


def read(host: Connection, path: str) -> str:
    """Read and validate an env file, and return its text. Raises OSError or RequorumError on failure."""
    text = hostfile.decode(hostfile.read(host, path))
    check(text, path)
    return text


def check(text: str, path: str) -> None:
    """Raise Rejected if systemd cannot load the file, or RequorumError if its meaning depends on the systemd version."""
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise Rejected(f"{path}:{line}", "the line contains a NUL byte (the file may be UTF-16)")
    if line := ambiguous_line(text):
        raise RequorumError(
            f"{path}:{line}: the comment ends in a backslash, so some systemd versions ignore the next line",
            hint="remove the backslash",
        )
    for entry in _assignments(text) if _NOT_UTF8.search(text) else ():
        if _NOT_UTF8.search(entry.name + entry.value):
            raise Rejected(f"{path}:{entry.line}", "the assignment is not valid UTF-8")


def parse(text: str) -> dict[str, str]:
    """Return the variables. The last assignment wins, and invalid names such as ``export NAME`` are ignored."""
    return {name: entry.value for name, entry in _effective_assignments(text).items()}


def line_numbers(text: str) -> dict[str, int]:
    """Return the line number of each variable's last assignment."""
    return {name: entry.line for name, entry in _effective_assignments(text).items()}


def ambiguous_line(text: str) -> int:
    """Return the line number of a comment that makes the file's variables depend on the systemd version, or 0.

    Before systemd 254, a comment that ends in a backslash continues on the next line.
    """
    if not re.search(r"\\[\r\n]", text) or _effective_assignments(text) == _effective_assignments(
        text, _STATEMENT_BEFORE_254
    ):
        return 0
    return min(entry.line for entry in set(_assignments(text)) ^ set(_assignments(text, _STATEMENT_BEFORE_254))) - 1


def edit(text: str, changes: Mapping[str, str]) -> str:
    """Return the file with ``changes`` applied, preserving all other bytes.

    An existing variable is changed at its last assignment. A new variable is appended, or prepended if the file ends
    with an unclosed quote or a backslash.
    """
    newline = hostfile.line_end(text)
    for name, value in changes.items():
        if entry := _effective_assignments(text).get(name):
            text = text[: entry.start] + _quote(value) + text[entry.end :]
            continue
        line = f"{name}={_quote(value)}{newline}"
        appended = text + (newline if text and not text.endswith("\n") else "") + line
        text = (
            appended
            if parse(appended) == {**parse(text), name: value} and not ambiguous_line(appended)
            else line + text
        )
    return text


def _quote(value: str) -> str:
    return value if _PLAIN.fullmatch(value) else '"' + re.sub(r'["\\`$]', r"\\\g<0>", value) + '"'
