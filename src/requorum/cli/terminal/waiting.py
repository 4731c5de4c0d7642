"""Show what a command is waiting for, in temporary status lines below its output.

Every write to standard output or standard error passes through :meth:`Display.writing`, which erases the status lines
first. The status lines are never drawn during a prompt, after an unfinished line, with ``--log-json``, or if standard
error is not a terminal.
"""

import atexit
import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

import click.termui

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_duration
from requorum.cli import log
from requorum.cli.terminal import text
from requorum.hosts import activity
from requorum.hosts.activity import Transfer

QUIET_SECONDS = 2.0
"""The time without output after which the status lines appear."""
REPEAT_SECONDS = 3.0
"""The interval between status updates on a terminal that cannot erase lines."""
_TICK_SECONDS = 0.125
_SPINNER = "|/-\\"
_MARGIN = 7  # the columns for the spinner and an echoed ^C
_ERASE, _UP = "\r\x1b[2K", "\x1b[1A"

Rows = Callable[[Mapping[str, str]], Sequence[str]]
"""A callback that returns the status lines of a run's steps, given each host's current action."""


BAR_DELAY_SECONDS = 1.0
"""The age at which a transfer gets a bar."""
_CELLS = 12
_MIN_LABEL_COLUMNS = 12


class Display:
    """The temporary status lines of a terminal. Nothing is drawn until :meth:`start` is called."""

    def __init__(self) -> None:
        self.rows: Rows | None = None
        self._lock = threading.RLock()  # a signal handler may print
        self._fd: int | None = None
        self._can_erase = False
        self._drawn = 0
        self._holds = 0
        self._line_open = False
        self._last_output = self._last_repeat = time.monotonic()

    def start(self, fd: int) -> None:
        """Start a thread that draws status lines on the terminal ``fd`` until the process exits."""
        self._fd = fd
        self._can_erase = os.environ.get("TERM", "dumb").lower() not in ("", "dumb", "unknown")
        # click reads every answer through one of these two, so no prompt has to know about the display.
        click.termui.visible_prompt_func = self._around_prompt(click.termui.visible_prompt_func, visible=True)
        click.termui.hidden_prompt_func = self._around_prompt(click.termui.hidden_prompt_func)  # type: ignore[assignment]
        atexit.register(self._stop)  # after Python has waited for the other threads
        threading.Thread(target=self._keep_drawing, daemon=True).start()

    @contextlib.contextmanager
    def writing(self, data: bytes, *, terminal: bool) -> Iterator[None]:
        """Erase the status lines, and suspend drawing while the caller writes.

        The lines are erased even for output to a pipe, because a program such as ``tee`` may print it to the same
        terminal.
        """
        if self._fd is None:
            yield
            return
        with self._lock:
            self._erase()
            yield
            self._last_output = time.monotonic()
            if terminal and data:
                self._line_open = not data.endswith(b"\n")

    def _around_prompt(self, read: Callable[[str], str], *, visible: bool = False) -> Callable[[str], str]:
        def prompt(question: str) -> str:
            with self._lock:
                self._erase()
                self._holds += 1
            try:
                return read(question)
            except (KeyboardInterrupt, EOFError):
                if visible:  # click ends the line only after a hidden prompt
                    self._write("\n")
                raise
            finally:
                with self._lock:
                    self._holds -= 1
                    self._line_open = False  # the terminal has echoed the operator's Enter
                    self._last_output = time.monotonic()

        return prompt

    def _stop(self) -> None:
        with self._lock:
            self._erase()
            self._fd = None  # the last flush must not wait for a lock that a frozen thread holds

    def _keep_drawing(self) -> None:
        while self._fd is not None:
            time.sleep(_TICK_SECONDS)
            with self._lock:
                if self._fd is not None and not (self._holds or self._line_open or log.is_json()):
                    self._draw(time.monotonic())

    def _draw(self, now: float) -> None:
        silence = now - self._last_output
        if not self._can_erase:
            if silence >= QUIET_SECONDS and now - self._last_repeat >= REPEAT_SECONDS:
                self._last_repeat = now
                self._write("".join(f"{text.printable(line)}\n" for line in self._lines(silence)))
            return
        columns, height = self._size()
        spinner = _SPINNER[int(now / _TICK_SECONDS) % len(_SPINNER)]
        # A line that wraps, or scrolls out of sight, cannot be erased. Three columns stay free for an echoed ^C.
        lines = [text.truncate(f"  {spinner} {text.printable(line)}", columns - 3) for line in self._lines(silence)]
        lines = lines[: max(height - 1, 1)]
        self._write(self._eraser() + "\n".join(lines))
        self._drawn = len(lines)

    def _lines(self, silence: float) -> Sequence[str]:
        waits, rows = activity.current(), self.rows
        steps = rows({wait.host: wait.describe() for wait in waits}) if rows else ()
        bars = bar_lines(activity.transfers(), time.monotonic(), self._size()[0] - _MARGIN)
        if lines := [*steps, *bars]:
            return lines
        return _wait_lines(waits, silence) if silence >= QUIET_SECONDS else ()

    def _size(self) -> tuple[int, int]:
        assert self._fd is not None
        try:
            size = os.get_terminal_size(self._fd)
        except OSError:
            return 80, 24
        return size.columns or 80, size.lines or 24

    def _eraser(self) -> str:
        return _UP.join([_ERASE] * self._drawn)

    def _erase(self) -> None:
        eraser, self._drawn = self._eraser(), 0
        self._write(eraser)

    def _write(self, output: str) -> None:
        data = output.encode(errors="replace")
        with contextlib.suppress(OSError):  # the terminal has hung up
            while data and self._fd is not None:
                data = data[os.write(self._fd, data) :]


def _wait_lines(waits: Sequence[activity.Activity], silence: float) -> list[str]:
    """Return a "waiting for HOSTS" line for each action in progress."""
    by_action: dict[str, list[activity.Activity]] = {}
    for wait in waits:
        by_action.setdefault(wait.describe(), []).append(wait)
    lines = []
    for action, group in by_action.items():
        seconds = time.monotonic() - min(wait.began for wait in group)
        lines.append(f"waiting for {abridged([wait.host for wait in group])} ({seconds:.0f} s): {action}")
    if lines:
        return lines
    last = activity.latest()
    return [f"working ({silence:.0f} s)" + (f"; last on {last.host}: {last.describe()}" if last else "")]


DISPLAY = Display()


def bar_lines(transfers: Sequence[Transfer], now: float, columns: int) -> list[str]:
    """Return one line for each long transfer. Labels are aligned, and shortened so that the figures fit."""
    rows = [
        (text.printable(transfer.label), _figures(transfer.done, transfer.total, now - transfer.began))
        for transfer in transfers
        if now - transfer.began >= BAR_DELAY_SECONDS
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
