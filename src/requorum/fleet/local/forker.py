"""Start workers through a template process.

The fleet command cannot fork safely, because its progress display has threads. multiprocessing's fork server does not
fit either: it imports the caller's main module again, and keeps the environment of its first use.
"""

import subprocess
import sys
from multiprocessing import reduction
from multiprocessing.connection import Connection, Pipe

from requorum.reports.fleet import Operation

_BOOT = (
    "import gc, sys; gc.set_threshold(20000); sys.path[:] = sys.argv[1:]; "
    "from requorum.fleet.local.template import main; main()"
)


class Forker:
    """A running template process."""

    def __init__(self) -> None:
        flags = ["-I" if sys.flags.isolated else "-P", "-X", f"utf8={sys.flags.utf8_mode}"]
        if sys.dont_write_bytecode:
            flags.append("-B")
        self._control, theirs = Pipe()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, *flags, "-c", _BOOT, *sys.path],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,
            )

    @property
    def alive(self) -> bool:
        """Whether the template process can start workers."""
        return not self._control.poll()  # between requests, only the end of input is readable

    def fork(self, operation: Operation) -> tuple[int, Connection]:
        """Start a worker, and return its process ID and its channel. Raises OSError."""
        channel, theirs = Pipe()
        with theirs:
            self._control.send(("fork", operation))
            reduction.send_handle(self._control, theirs.fileno(), self._process.pid)
            return self._reply(), channel

    def wait(self, pid: int) -> int | None:
        """Wait for a worker, whose ID stays reserved until then. Return its status, or None if the template died."""
        try:
            self._control.send(("wait", pid))
            return self._reply()
        except OSError:
            return None

    def close(self) -> None:
        """End the template process. Its workers keep running."""
        self._control.close()
        self._process.kill()
        self._process.wait()

    def _reply(self) -> int:
        try:
            reply: int | OSError = self._control.recv()
        except EOFError:
            raise ChildProcessError("the process that starts workers has exited") from None
        if isinstance(reply, OSError):
            raise reply
        return reply
