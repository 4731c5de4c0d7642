"""Show a run's progress on standard error."""

import contextlib
import sys
import textwrap
import threading
import time
from collections.abc import Mapping
from typing import Self

from requorum.cli import log
from requorum.cli.render import common as render
from requorum.cli.terminal import console as terminal_console
from requorum.cli.terminal import shown, waiting
from requorum.hosts import interrupts
from requorum.plans.model import Step

_STANDARD_COLUMNS = 80
_MARKS = {"done": ("ok", "green"), "failed": ("failed", "bold red"), "undone": ("ok", "green")}


class TextProgress:
    """A progress display with live rows on a terminal, and plain lines elsewhere.

    On a terminal, a phase that succeeds leaves only its heading. A log gets each member's result and time. In the
    guide, it leaves nothing.

    The first Ctrl-C, SIGTERM or SIGHUP asks the run to stop and report its state. The second exits immediately.
    """

    def __init__(self, console: terminal_console.Screen | None = None) -> None:
        self.console = console or terminal_console.console(err=True)
        self.rows: dict[str, tuple[float, str, str, str]] = {}
        self.transfers: dict[str, tuple[float, str]] = {}
        self.asked_to_stop = threading.Event()
        self.last_phase = 0
        self._results: list[terminal_console.StyledText] = []
        self._phase_failed = False
        self._brief = shown.is_guided()
        self._heading = ""  # that of a phase which has printed nothing yet
        self._signals = contextlib.ExitStack()

    def __enter__(self) -> Self:
        self._signals.enter_context(interrupts.stopping_with(self.asked_to_stop.set, self._announce_stop))
        waiting.DISPLAY.rows = self._lines
        return self

    def __exit__(self, *_: object) -> None:
        self.pause()
        self._signals.close()

    def _announce_stop(self) -> None:
        stream = log.NoteStream() if log.is_json() else sys.stderr
        stream.write("stopping the running commands; press Ctrl-C again to exit immediately\n")

    def interrupted(self) -> bool:
        """Return whether a signal has asked the run to stop."""
        return self.asked_to_stop.is_set()

    def pause(self) -> None:
        """Hide the progress rows until the next phase, so that they do not overwrite a prompt."""
        waiting.DISPLAY.rows = None

    def phase(self, number: int, of: int, title: str) -> None:
        """Print the heading of a new phase, after a note about any phases that were skipped."""
        waiting.DISPLAY.rows = self._lines
        first, last = self.last_phase + 1, number - 1
        if first <= last and not self._brief:
            skipped = f"phase {first} is" if first == last else f"phases {first} to {last} are"
            self.console.print(f"{skipped} already done or not needed")
        self.last_phase = number or self.last_phase
        self._results, self._phase_failed = [], False
        heading = f"{number}/{of} {title}" if of else title
        if of and self.console.is_terminal and len(heading) > self.console.width >= _STANDARD_COLUMNS:
            heading = textwrap.shorten(heading, self.console.width, placeholder="...", break_on_hyphens=False)
        self._heading = heading
        if not self._brief:
            self._print_heading()

    def _print_heading(self) -> None:
        heading, self._heading = self._heading, ""
        if heading:
            self.console.print(terminal_console.styled((heading, "bold")))

    def moved(self, host: str, done: int, of: int) -> None:
        """Update the byte count and rate shown for a transfer to ``host``."""
        started, _ = self.transfers.get(host, (time.monotonic(), ""))
        rate = done / max(time.monotonic() - started, 0.1)
        text = f"{render.format_size(done)} of {render.format_size(of)}, {render.format_size(int(rate))}/s"
        self.transfers[host] = (started, text)
        if done >= of:
            del self.transfers[host]

    def caught_up(self, member: str, applied: int, of: int) -> None:
        """Update the row that shows how many of the leader's entries a learner has applied."""
        started, _ = self.transfers.get(member, (time.monotonic(), ""))
        self.transfers[member] = (started, f"entry {applied} of {of} applied")
        if applied >= of:
            del self.transfers[member]

    def step(self, step: Step, state: str, detail: str) -> None:
        """Add a progress row when a step begins, and report the step's result when it ends."""
        name = step.who or "all"
        if state == "begins":
            self.rows[step.id] = (time.monotonic(), name, step.host or name, detail)
            return
        started, *_ = self.rows.pop(step.id, (time.monotonic(),))
        mark, style = _MARKS[state]
        seconds = f"{time.monotonic() - started:.1f} s"
        self._results.append(
            terminal_console.styled(
                "    ", f"{name:<12} ", (mark, style), f" {seconds}", f"  {detail}" if detail else ""
            )
        )
        if state == "failed":
            self._phase_failed = True  # it now matters on which members the phase succeeded
        if detail or self._phase_failed or not self.console.is_terminal:
            self._print_heading()
            while self._results:
                self.console.print(self._results.pop(0))

    def _lines(self, actions: Mapping[str, str]) -> list[str]:
        """Return a status line for each running step, file transfer and other host activity."""
        now, remaining = time.monotonic(), dict(actions)
        lines = [
            f"{name:<12} {now - started:.0f} s  {'; '.join(filter(None, [detail, remaining.pop(host, '')]))}".rstrip()
            for started, name, host, detail in list(self.rows.values())
        ]
        lines += [f"{host:<12} {now - started:.0f} s  {text}" for host, (started, text) in list(self.transfers.items())]
        heading = [self._heading] if self._heading else []
        return lines and heading + lines + [f"  on {host}: {action}" for host, action in remaining.items()]


class JsonProgress(TextProgress):
    """A progress display that emits JSON events, for ``--log-json``."""

    def phase(self, number: int, of: int, title: str) -> None:
        """Log the start of a phase."""
        log.event("phase", number=number, of=of, message=title)

    def step(self, step: Step, state: str, detail: str) -> None:
        """Log the start or end of a step."""
        log.event("step", step=step.id, kind=step.kind, target=step.who, state=state, message=detail)
