"""Fit a table into a terminal that is too narrow for it, without splitting a name, an ID or a number."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest

from requorum.cli.terminal.text import width

_GAP = "  "


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A column of printable text. ``right`` aligns it to the right, and ``whole`` keeps each cell on one line."""

    header: str
    cells: tuple[str, ...]
    right: bool
    whole: bool


def lay_out(columns: Sequence[Column], limit: int, *, headers: bool) -> Iterator[str]:
    """Yield a table's lines, with cells wrapped at spaces. If that is not enough, write each row as labeled values."""
    columns = [column for column in columns if any(column.cells)]
    rows = list(zip(*(column.cells for column in columns), strict=True))
    widths = _widths(columns, limit)
    if widths is None:
        for name, *cells in rows:
            pairs = [
                f"{column.header}: {cell}".removeprefix(": ")
                for column, cell in zip(columns[1:], cells, strict=True)
                if cell
            ]
            yield name
            for line in _fill(pairs, limit - len(_GAP), _GAP):
                yield from (_GAP + part for part in _fill(line.split(" "), limit - len(_GAP)))
        return
    if headers:
        rows.insert(0, tuple(column.header for column in columns))
    for row in rows:
        wrapped = [_fill(cell.split(" "), size) for cell, size in zip(row, widths, strict=True)]
        for parts in zip_longest(*wrapped, fillvalue=""):
            yield _GAP.join(map(_pad, columns, parts, widths)).rstrip()


def _widths(columns: Sequence[Column], limit: int) -> list[int] | None:
    """Return column widths that fit ``limit``, or None if the longest words alone exceed it."""
    widths, least = [], []
    for column in columns:
        texts = [column.header, *column.cells]
        widths.append(max(map(width, texts)))
        least.append(widths[-1] if column.whole else max(map(width, " ".join(texts).split(" "))))
    room = limit - len(_GAP) * (len(columns) - 1)
    if sum(least) > room:
        return None
    while sum(widths) > room:
        loosest = max(range(len(widths)), key=lambda index: widths[index] - least[index])
        widths[loosest] -= 1
    return widths


def _fill(words: Iterable[str], limit: int, separator: str = " ") -> list[str]:
    lines: list[str] = []
    for word in words:
        if lines and width(lines[-1] + separator + word) <= limit:
            lines[-1] += separator + word
        else:
            lines.append(word)
    return lines


def _pad(column: Column, text: str, size: int) -> str:
    padding = " " * (size - width(text))
    return padding + text if column.right else text + padding
