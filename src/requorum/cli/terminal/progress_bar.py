"""Format a progress bar for each long transfer."""

from collections.abc import Sequence

from requorum.cli.terminal import text
from requorum.grammar import format_duration
from requorum.hosts.activity import Transfer

DELAY_SECONDS = 1.0
"""The age at which a transfer gets a bar."""
_CELLS = 12
_MIN_LABEL_COLUMNS = 12


def lines(transfers: Sequence[Transfer], now: float, columns: int) -> list[str]:
    """Return one line for each long transfer. Labels are aligned, and shortened so that the figures fit."""
    rows = [
        (text.printable(transfer.label), _figures(transfer.done, transfer.total, now - transfer.began))
        for transfer in transfers
        if now - transfer.began >= DELAY_SECONDS
    ]
    if not rows:
        return []
    room = max(columns - max(len(figures) for _, figures in rows) - 1, _MIN_LABEL_COLUMNS)
    width = min(max(len(label) for label, _ in rows), room)
    return [f"{text.truncate(label, width):{width}} {figures}" for label, figures in rows]


def _figures(done: int, total: int, seconds: float) -> str:
    if total <= 0 or done > total:
        return f"{done / 1e6:.1f} MB in {format_duration(seconds)}"
    bar = "#" * (_CELLS * done // total)
    left = f", {format_duration(seconds * (total - done) / done)} left" if 0 < done < total else ""
    return f"[{bar:-<{_CELLS}}] {100 * done // total:3}% of {total / 1e6:.1f} MB{left}"
