"""requorum as a real process that sends itself a signal as soon as its journal has said something for the n-th time: it is
killed there, or stops until it is let go on.

    python halted.py SIGNAL EVENT KIND COUNT WORD...

SIGNAL is KILL or STOP. EVENT and KIND are as a journal has them: ``done`` ``set-aside``; a run's state has no kind.
"""

import os
import signal
import sys
from typing import Any

from requorum.cli import main
from requorum.run.state.journal import Journal


def halt_at(number: signal.Signals, event: str, kind: str, count: int) -> None:
    """Let the line be written, then halt."""
    write, left = Journal.write, [count]

    def written(self: Journal, said: str, step: str = "", *words: Any, **more: Any) -> None:
        write(self, said, step, *words, **more)
        if said == event and step.partition("/")[0].partition("-")[2] == kind:
            left[0] -= 1
            if not left[0]:
                os.kill(os.getpid(), number)

    Journal.write = written  # type: ignore[method-assign, assignment]


if __name__ == "__main__":
    halt_at(signal.Signals[f"SIG{sys.argv[1]}"], sys.argv[2], sys.argv[3], int(sys.argv[4]))
    sys.argv = ["requorum", *sys.argv[5:]]
    main.main()
