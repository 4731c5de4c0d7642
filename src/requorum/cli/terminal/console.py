"""The one way from a text to the operator's terminal or log: nothing that hosts and files say can steer it.

A member's name, a path, a line of a log may hold anything: escape sequences that hide a line, a line break that forges the
next one, marks that turn letters around. What cannot be seen is printed as a sign that can.
"""

import contextlib
import io
import os
import re
import sys
from collections.abc import Iterable, Sequence
from typing import Any

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.text import Text

from requorum import shellwords
from requorum.cli import log
from requorum.cli.terminal import host_options, wrapping
from requorum.cli.terminal.text import SPACES
from requorum.cli.terminal.text import printable as printable  # the other modules take it from here


def escaped(json: str) -> str:
    """JSON in which every invisible character is written as its number: the same value, harmless on a terminal."""
    return json if json.isascii() and "\x7f" not in json else re.sub(r"[^\x20-\x7e\n]", _number, json)


def _number(match: re.Match[str]) -> str:
    char = match.group()
    if char.isprintable() or char in SPACES:
        return char
    units = char.encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{units[offset : offset + 2].hex()}" for offset in range(0, len(units), 2))


class Screen(Console):
    """A console on which each string is one line; what has several is given as several, with ``sep="\\n"``. A terminal gets them
    as :mod:`.wrapping` lays them out. Anywhere else a line is as long as it is: who searches it finds all of it."""

    def print(self, *objects: Any, soft_wrap: bool | None = None, **how: Any) -> None:
        """With ``soft_wrap``, lines that begin with four spaces are shell commands, as in a runbook."""
        if not all(isinstance(part, str | Text) for part in objects):
            super().print(*objects, soft_wrap=soft_wrap, **how)
            return
        if soft_wrap and not self.encoding.startswith("utf"):
            objects = tuple(shellwords.in_ascii(part) if _is_script(part) else part for part in objects)
        if self.is_terminal and objects:
            lines = [part if isinstance(part, Text) else self.render_str(part) for part in objects]
            separator = how.pop("sep", " ")
            lines = lines if separator == "\n" else [Text(separator).join(lines)]
            plain, columns = [line.plain for line in lines], self._columns()
            layouts = wrapping.script(plain, columns) if soft_wrap else (wrapping.message(p, columns) for p in plain)
            objects = (Text("\n").join(map(_broken, lines, layouts)),)
        super().print(*objects, soft_wrap=True, **how)

    def item(self, mark: str, text: str | Text) -> None:
        """Print a text behind a mark; on a terminal its further lines stand below its first."""
        line = Text.assemble(mark, text if isinstance(text, Text) else _shown(text))
        if self.is_terminal:
            line = _broken(line, wrapping.message(line.plain, self._columns(), len(mark)))
        super().print(line, soft_wrap=True)

    def _columns(self) -> int:
        """rich takes every dumb terminal to be 80 columns wide."""
        if self.is_dumb_terminal:
            with contextlib.suppress(OSError, ValueError):
                return int(os.environ.get("COLUMNS") or os.get_terminal_size(self.file.fileno()).columns) or self.width
        return self.width

    def render_str(self, text: str, **how: Any) -> Text:
        return super().render_str(_shown(text), **how)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        for segment in super().render(renderable, options):
            if segment.control or segment.text.isprintable():
                yield segment
            else:
                yield Segment("\n".join(map(printable, segment.text.split("\n"))), segment.style)


def _is_script(line: str | Text) -> bool:
    return isinstance(line, str) and line.startswith(wrapping.SCRIPT_INDENT)


def _shown(text: str) -> str:
    return printable(host_options.added_to(text))


def _broken(line: Text, rows: Sequence[wrapping.Row]) -> Text:
    return Text("\n").join(Text.assemble(row.before, line[row.start : row.end], row.after) for row in rows)


def console(*, err: bool = False) -> Screen:
    """A console for answers (standard output) or for progress (standard error)."""
    stream = sys.stdout if not err else log.Notes() if log.is_json() else sys.stderr
    width = None if stream.isatty() else 200
    return Screen(file=stream, highlight=False, width=width, emoji=False, markup=False)


def styled(*parts: str | tuple[str, str]) -> Text:
    """One line of several parts, each with its style."""
    return Text.assemble(*(_shown(part) if isinstance(part, str) else (_shown(part[0]), part[1]) for part in parts))


def document(text: str) -> None:
    """Print JSON, YAML or a page. These are UTF-8 in every locale."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8", errors="backslashreplace")
    sys.stdout.write(text)


def say(*lines: str, err: bool = False) -> None:
    """Print messages, or the lines of a runbook."""
    console(err=err).print(*lines, sep="\n", soft_wrap=True)
