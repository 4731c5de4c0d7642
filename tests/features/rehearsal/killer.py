"""Run requorum as a real process that kills (SIGKILL) or suspends (SIGSTOP) itself at a given file system call.

    python killer.py LOG NUMBER before|after kill|stop ARG...

Every fsync, rename, link and truncate is counted and written to LOG, one per line. The process signals itself before or
after call NUMBER. If NUMBER is 0, it only counts.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any

from requorum.cli import main
from requorum.hosts.system import files

COUNTED = ((os, ("fsync", "replace", "rename", "link", "truncate")), (files, ("rename",)))
SIGNALS = {"kill": signal.SIGKILL, "stop": signal.SIGSTOP}


class Killer:
    """A call counter that signals this process at a given call."""

    def __init__(self, log: str, number: int, when: str, action: str) -> None:
        self.log = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND)
        self.number = number
        self.when = when
        self.signal = SIGNALS[action]
        self.count = 0
        self.lock = threading.Lock()

    def counted(self, name: str, call: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function so that its calls are counted and logged."""

        def wrapper(*args: Any, **kwargs: Any) -> Any:
            with self.lock:
                self.count += 1
                number = self.count
            os.write(self.log, f"{name} {_path_of(args[0])}\n".encode())
            self.signal_at(number, "before")
            result = call(*args, **kwargs)
            self.signal_at(number, "after")
            return result

        return wrapper

    def signal_at(self, number: int, when: str) -> None:
        """Signal this process if it has reached the chosen point."""
        if (number, when) == (self.number, self.when):
            os.kill(os.getpid(), self.signal)


def _path_of(target: object) -> str:
    """Return the path for a call's first argument, which may be a file descriptor."""
    return os.readlink(f"/proc/self/fd/{target}") if isinstance(target, int) else str(target)


def run(args: Sequence[str]) -> None:
    """Run requorum in this process, counting its calls."""
    killer = Killer(args[0], int(args[1]), args[2], args[3])
    for module, names in COUNTED:
        for name in names:
            setattr(module, name, killer.counted(name, getattr(module, name)))
    sys.argv = ["requorum", *args[4:]]
    main.main()


def argv(*args: object) -> list[str]:
    """Return the command line that runs this script."""
    return [sys.executable, __file__, *map(str, args)]


if __name__ == "__main__":
    run(sys.argv[1:])
