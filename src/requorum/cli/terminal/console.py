"""Print text to the operator's terminal or log, with untrusted content sanitized.

Member names, paths and log lines can contain escape sequences, line breaks or bidirectional controls that would hide or
forge output. Such characters are replaced with visible symbols.
"""

import contextlib
import io
import math
import os
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from requorum.base.shell import shellwords
from requorum.cli import log
from requorum.cli.terminal import current_call, narrow_tables, wrapping
from requorum.cli.terminal.text import SPACES
from requorum.cli.terminal.text import printable as printable  # re-exported


def escape_json(json: str) -> str:
    """Escape the non-printable characters in JSON text, so that it is safe on a terminal and keeps its value."""
    return json if json.isascii() and "\x7f" not in json else re.sub(r"[^\x20-\x7e\n]", _escape_char, json)


def _escape_char(match: re.Match[str]) -> str:
    char = match.group()
    if char.isprintable() or char in SPACES:
        return char
    units = char.encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{units[offset : offset + 2].hex()}" for offset in range(0, len(units), 2))


class Screen(Console):
    """A console that prints each string as one logical line.

    To print several lines, pass several strings with a newline as ``sep``. Redirected output is never wrapped, so that
    grep finds whole messages.
    """

    def print(self, *objects: Any, soft_wrap: bool | None = None, **kwargs: Any) -> None:
        """Print sanitized text. With ``soft_wrap``, treat lines indented by four spaces as shell commands."""
        if self.is_terminal and len(objects) == 1 and isinstance(objects[0], Table) and self._overflows(objects[0]):
            self._print_wide_table(objects[0])
            return
        if not all(isinstance(part, str | Text) for part in objects):
            super().print(*objects, soft_wrap=soft_wrap, **kwargs)
            return
        if soft_wrap and not self.encoding.startswith("utf"):
            objects = tuple(shellwords.in_ascii(part) if _is_script(part) else part for part in objects)
        if self.is_terminal and objects:
            lines = [part if isinstance(part, Text) else self.render_str(part) for part in objects]
            separator = kwargs.pop("sep", " ")
            lines = lines if separator == "\n" else [Text(separator).join(lines)]
            plain, columns = [line.plain for line in lines], self.width
            layouts = (
                wrapping.wrap_script(plain, columns)
                if soft_wrap
                else (wrapping.wrap_message(p, columns) for p in plain)
            )
            objects = (Text("\n").join(map(_apply_layout, lines, layouts)),)
        super().print(*objects, soft_wrap=True, **kwargs)

    def _overflows(self, table: Table) -> bool:
        return self.measure(table, options=self.options.update_width(sys.maxsize)).maximum > self.width

    def _print_wide_table(self, table: Table) -> None:
        """Print a table that is wider than the terminal. rich would cut names and IDs in two."""
        columns = [
            narrow_tables.Column(
                header=str(column.header),
                cells=tuple(_display_text(str(cell)) for cell in column.cells),
                right=column.justify == "right",
                whole=column.no_wrap,
            )
            for column in table.columns
        ]
        for line in narrow_tables.lay_out(columns, self.width, headers=table.show_header):
            super().print(Text(line), soft_wrap=True)

    def item(self, mark: str, text: str | Text) -> None:
        """Print ``text`` after a label, with a hanging indent on a terminal."""
        line = Text.assemble(mark, text if isinstance(text, Text) else _display_text(text))
        if self.is_terminal:
            line = _apply_layout(line, wrapping.wrap_message(line.plain, self.width, len(mark)))
        super().print(line, soft_wrap=True)

    def count_rows(self, action: Callable[[], object]) -> int:
        """Return the number of rows that ``action`` would print on this console, and print nothing."""
        with self.capture() as capture:
            action()
        return sum(math.ceil(cell_len(line) / self.width) or 1 for line in strip_styles(capture.get()).splitlines())

    def render_str(self, text: str, **kwargs: Any) -> Text:
        return super().render_str(_display_text(text), **kwargs)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        for segment in super().render(renderable, options):
            if segment.control or segment.text.isprintable():
                yield segment
            else:
                yield Segment("\n".join(map(printable, segment.text.split("\n"))), segment.style)


def _is_script(line: str | Text) -> bool:
    return isinstance(line, str) and line.startswith(wrapping.SCRIPT_INDENT)


def _display_text(text: str) -> str:
    return printable(current_call.add_to_commands(text))


def _apply_layout(line: Text, rows: Sequence[wrapping.Row]) -> Text:
    return Text("\n").join(Text.assemble(row.before, line[row.start : row.end], row.after) for row in rows)


def console(*, err: bool = False) -> Screen:
    """Return a console for standard output or, with ``err``, for standard error."""
    stream = sys.stdout if not err else log.NoteStream() if log.is_json() else sys.stderr
    width = None if stream.isatty() else 200
    screen = Screen(file=stream, highlight=False, width=width, emoji=False, markup=False)
    if screen.is_dumb_terminal:  # rich assumes that it has 80 columns
        with contextlib.suppress(OSError, ValueError):
            columns = int(os.environ.get("COLUMNS") or os.get_terminal_size(stream.fileno()).columns)
            screen.size = (columns or screen.width, screen.height)
    return screen


StyledText = Text
"""The result of :func:`styled`, for annotations in modules that must not import rich."""


def styled(*parts: str | tuple[str, str]) -> StyledText:
    """Join plain strings and (text, style) pairs into one sanitized line."""
    return Text.assemble(
        *(_display_text(part) if isinstance(part, str) else (_display_text(part[0]), part[1]) for part in parts)
    )


def strip_styles(output: str) -> str:
    """Return captured terminal output without its ANSI style codes."""
    return Text.from_ansi(output).plain


def print_document(text: str) -> None:
    """Print a JSON, YAML, Markdown or HTML document as UTF-8, regardless of the locale."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8", errors="backslashreplace")
    sys.stdout.write(text)


def print_lines(*lines: str, err: bool = False) -> None:
    """Print messages, or the lines of a runbook."""
    console(err=err).print(*lines, sep="\n", soft_wrap=True)
