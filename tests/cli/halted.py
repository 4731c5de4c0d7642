"""Run requorum, and kill or suspend it right after it journals an event for the COUNT-th time.

    python halted.py SIGNAL EVENT KIND COUNT WORD...

SIGNAL is KILL or STOP. EVENT and KIND are spelled as in the journal, such as ``done`` and ``set-aside``. KIND is empty
for a change of the run's state.
"""

import os
import signal
import sys
from typing import Any

from requorum.cli import main
from requorum.runs.state.journal import Journal


def halt_at(number: signal.Signals, event: str, kind: str, count: int) -> None:
    """Patch the journal to signal this process after writing the matching line."""
    write, remaining = Journal.write, [count]

    def written(self: Journal, logged_event: str, step: str = "", *words: Any, **fields: Any) -> None:
        write(self, logged_event, step, *words, **fields)
        if logged_event == event and step.partition("/")[0].partition("-")[2] == kind:
            remaining[0] -= 1
            if not remaining[0]:
                os.kill(os.getpid(), number)

    Journal.write = written  # type: ignore[method-assign, assignment]


if __name__ == "__main__":
    halt_at(signal.Signals[f"SIG{sys.argv[1]}"], sys.argv[2], sys.argv[3], int(sys.argv[4]))
    sys.argv = ["requorum", *sys.argv[5:]]
    main.main()
