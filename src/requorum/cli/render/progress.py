"""How a run is shown on standard error: a line for each phase, one live row for each step on a terminal."""

import signal
import sys
import threading
import time
from collections.abc import Mapping
from types import FrameType
from typing import Self

from requorum.cli import log
from requorum.cli.render import common as render
from requorum.cli.terminal import console as terminal_console
from requorum.cli.terminal import waiting
from requorum.procedures.model import Step

_MARKS = {"done": ("ok", "green"), "failed": ("failed", "bold red"), "undone": ("undone", "yellow")}


class Shown:
    """Progress on a terminal (live rows) or in a log (plain lines). The first Ctrl-C ends what is under way and lets the run say
    where it stands; the second one waits for nothing."""

    def __init__(self, console: terminal_console.Screen | None = None) -> None:
        self.console = console or terminal_console.console(err=True)
        self.rows: dict[str, tuple[float, str, str, str]] = {}
        self.transfers: dict[str, tuple[float, str]] = {}
        self.asked_to_stop = threading.Event()

    def __enter__(self) -> Self:
        self.before = signal.signal(signal.SIGINT, self._stop)
        waiting.DISPLAY.rows = self._lines
        return self

    def __exit__(self, *_: object) -> None:
        self.pause()
        signal.signal(signal.SIGINT, self.before)

    def _stop(self, _signal: int, _frame: FrameType | None) -> None:
        if self.asked_to_stop.is_set():
            raise KeyboardInterrupt
        self.asked_to_stop.set()
        stream = log.Notes() if log.is_json() else sys.stderr
        print("stopping: ending the running programs; press Ctrl-C again to exit at once", file=stream)

    def interrupted(self) -> bool:
        """Whether Ctrl-C was pressed."""
        return self.asked_to_stop.is_set()

    def pause(self) -> None:
        """Draw no rows until the next phase: the operator is asked."""
        waiting.DISPLAY.rows = None

    def phase(self, number: int, of: int, title: str) -> None:
        """A phase begins."""
        waiting.DISPLAY.rows = self._lines
        where = f"{number}/{of} " if of else ""
        self.console.print(terminal_console.styled((f"{where}{title}", "bold")))

    def moved(self, host: str, done: int, of: int) -> None:
        """Bytes have gone to a host."""
        began, _ = self.transfers.get(host, (time.monotonic(), ""))
        rate = done / max(time.monotonic() - began, 0.1)
        text = f"{render.size(done)} of {render.size(of)}, {render.size(int(rate))}/s"
        self.transfers[host] = (began, text)
        if done >= of:
            del self.transfers[host]

    def caught_up(self, member: str, applied: int, of: int) -> None:
        """A learner has applied so many entries of the leader's."""
        began, _ = self.transfers.get(member, (time.monotonic(), ""))
        self.transfers[member] = (began, f"entry {applied} of {of} applied")
        if applied >= of:
            del self.transfers[member]

    def step(self, step: Step, state: str, detail: str) -> None:
        """A step begins or ends."""
        name = step.who or "all"
        if state == "begins":
            self.rows[step.id] = (time.monotonic(), name, step.host or name, detail)
            return
        began, *_ = self.rows.pop(step.id, (time.monotonic(),))
        mark, style = _MARKS[state]
        seconds = f"{time.monotonic() - began:.1f} s"
        self.console.print(
            terminal_console.styled(
                "    ", f"{name:<12} ", (mark, style), f" {seconds}", f"  {detail}" if detail else ""
            )
        )

    def _lines(self, actions: Mapping[str, str]) -> list[str]:
        """Return a line for each step and transfer in progress, then the ``actions`` of hosts that no line names."""
        now, left = time.monotonic(), dict(actions)
        lines = [
            f"{name:<12} {now - began:.0f} s  {'; '.join(filter(None, [detail, left.pop(host, '')]))}".rstrip()
            for began, name, host, detail in list(self.rows.values())
        ]
        lines += [f"{host:<12} {now - began:.0f} s  {text}" for host, (began, text) in list(self.transfers.items())]
        return lines and lines + [f"  on {host}: {action}" for host, action in left.items()]


class Logged(Shown):
    """The same for ``--log-json``."""

    def phase(self, number: int, of: int, title: str) -> None:
        """A phase begins."""
        log.event("phase", number=number, of=of, message=title)

    def step(self, step: Step, state: str, detail: str) -> None:
        """A step begins or ends."""
        log.event("step", step=step.id, kind=step.kind, target=step.who, state=state, message=detail)
