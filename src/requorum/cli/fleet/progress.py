"""Show a fleet command's progress on standard error."""

import sys
import time
from collections.abc import Mapping

from requorum.base.messages.phrases import format_count, format_duration
from requorum.cli import log
from requorum.cli.fleet import rows
from requorum.cli.terminal import console, waiting
from requorum.features.fleet.engine import Progress
from requorum.features.fleet.reports import ClusterResult, ClusterState, Operation

_VERBS = {
    "check": "checking",
    "survey": "surveying",
    "backup": "backing up",
    "archive": "archiving",
    "plan": "planning for",
    "recover": "recovering",
}
_MAX_LIVE_ROWS = 10


class FleetProgress(Progress):
    """Live rows on a terminal, events with ``--log-json``, and plain lines elsewhere."""

    def __init__(self) -> None:
        self._screen = console.console(err=True)
        self._live = sys.stderr.isatty()
        self._recovering = False
        self._total = 0
        self._states: list[ClusterState] = []
        self._running: dict[str, tuple[float, str]] = {}

    def begin(self, operation: Operation, total: int) -> None:
        """Print a heading, and start the live rows."""
        self._recovering, self._total, self._states, self._running = operation == "recover", total, [], {}
        message = f"{_VERBS[operation]} {format_count(total, 'cluster')}"
        if log.is_json():
            log.event("fleet", operation=operation, of=total, message=message)
        elif total:
            self._screen.print(message)
            waiting.DISPLAY.rows = self._lines

    def working(self, cluster: str, activity: str) -> None:
        """Update a cluster's live row. A plain log gets only the phases of recoveries."""
        began, previous = self._running.get(cluster, (time.monotonic(), None))
        self._running[cluster] = (began, activity)
        if activity == previous:
            return
        if log.is_json():
            log.event("activity", cluster=cluster, message=activity)
        elif self._recovering and not self._live:
            self._screen.print(f"{cluster}: {activity}")

    def finished(self, result: ClusterResult) -> None:
        """Count a result and print it. A terminal gets only recoveries and problems, because the table follows."""
        self._running.pop(result.cluster, None)
        self._states.append(result.state)
        number, state = len(self._states), result.state
        if log.is_json():
            log.event(
                "result", cluster=result.cluster, state=state, number=number, of=self._total, message=result.summary
            )
        elif not self._live or self._recovering or rows.severity(state) == "problem":
            self._screen.print(
                console.styled(f"[{number}/{self._total}] {result.cluster}: ", (state, rows.style(state)))
            )

    def note(self, text: str) -> None:
        """Print a message about the whole command."""
        self._screen.print(text)

    def end(self) -> None:
        """Remove the live rows."""
        waiting.DISPLAY.rows = None

    def _lines(self, _actions: Mapping[str, str]) -> list[str]:
        """Return the totals and the longest-running tasks. The display's thread calls this."""
        now, states, running = time.monotonic(), self._states.copy(), list(self._running.copy().items())
        totals = f"{len(states)} of {self._total} done, {len(running)} in progress"
        return [
            f"{totals}; {rows.format_states(states)}" if states else totals,
            *(
                f"{name:<20} {format_duration(now - began):>6}  {activity}"
                for name, (began, activity) in running[:_MAX_LIVE_ROWS]
            ),
        ]
