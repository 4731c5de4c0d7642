"""The one way from a text to the operator's terminal or log: nothing that hosts and files say can steer it.

A member's name, a path, a line of a log may hold anything: escape sequences that hide a line, a line break that forges the
next one, marks that turn letters around. What cannot be seen is printed as a sign that can.
"""

import re
import sys
from collections.abc import Iterable
from typing import Any

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from requorum.cli import log

_TAB, _SPACES = "\t", "\u3000\u00a0"


def printable(text: str) -> str:
    """A text as one line that shows all that is in it: control characters as their pictures (␛ for escape, ␊ for a line
    break), other invisible ones as �."""
    return text if text.isprintable() else "".join(map(_picture, text))


def _picture(char: str) -> str:
    if char.isprintable() or char == _TAB or char in _SPACES:
        return char
    code = ord(char)
    return chr(0x2400 + code) if code < 0x20 else "\u2421" if code == 0x7F else "\ufffd"


def escaped(json: str) -> str:
    """JSON in which every invisible character is written as its number: the same value, harmless on a terminal."""
    return json if json.isascii() and "\x7f" not in json else re.sub(r"[^\x20-\x7e\n]", _number, json)


def _number(match: re.Match[str]) -> str:
    char = match.group()
    if char.isprintable() or char in _SPACES:
        return char
    units = char.encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{units[offset : offset + 2].hex()}" for offset in range(0, len(units), 2))


class Screen(Console):
    """A console on which each string is one line; what has several is given as several, with ``sep="\\n"``. Where it is no
    terminal, a line is as long as it is: who searches it finds all of it."""

    def print(self, *objects: Any, soft_wrap: bool | None = None, **how: Any) -> None:
        lines = not self.is_terminal and all(isinstance(one, str | Text) for one in objects)
        super().print(*objects, soft_wrap=lines if soft_wrap is None else soft_wrap, **how)

    def item(self, mark: str, text: str | Text) -> None:
        """Print a text behind a mark; on a terminal its further lines stand below its first."""
        if not self.is_terminal:
            self.print(Text.assemble(mark, text if isinstance(text, Text) else printable(text)))
            return
        row = Table.grid()
        row.add_column(no_wrap=True, min_width=len(mark))
        row.add_column(overflow="fold")  # a long path goes on in the next line: none is cut short
        row.add_row(mark, text)
        self.print(row)

    def render_str(self, text: str, **how: Any) -> Text:
        return super().render_str(printable(text), **how)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        for segment in super().render(renderable, options):
            if segment.control or segment.text.isprintable():
                yield segment
            else:
                yield Segment("\n".join(map(printable, segment.text.split("\n"))), segment.style)


def console(*, err: bool = False) -> Screen:
    """A console for answers (standard output) or for progress (standard error)."""
    stream = sys.stdout if not err else log.Notes() if log.is_json() else sys.stderr
    width = None if stream.isatty() else 200
    return Screen(file=stream, highlight=False, width=width, emoji=False, markup=False)


def styled(*parts: str | tuple[str, str]) -> Text:
    """One line of several parts, each with its style."""
    return Text.assemble(
        *(printable(part) if isinstance(part, str) else (printable(part[0]), part[1]) for part in parts)
    )


def say(*lines: str, err: bool = False) -> None:
    """Print lines as they are, however long."""
    console(err=err).print(*lines, sep="\n", soft_wrap=True)
