"""The process that workers are forked from. It loads their code once, and never starts a thread."""

import contextlib
import gc
import os
import signal
from multiprocessing import reduction
from multiprocessing.connection import Connection

from requorum.base.errors import BUG
from requorum.features.fleet.local import worker
from requorum.features.fleet.reports import Operation
from requorum.features.fleet.tasks.perform import preload
from requorum.hosts.rpc import bundle


def main() -> None:
    """Answer the requests of a :class:`~requorum.features.fleet.local.pool.Forker` on standard input, until it is closed."""
    signal.pthread_sigmask(signal.SIG_BLOCK, worker.SIGNALS)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # an inherited SIG_IGN would discard exit statuses
    control = Connection(os.dup(0))
    bundle.archive_bytes()
    with contextlib.suppress(EOFError, ConnectionError):
        while True:
            match control.recv():
                case "fork", operation:
                    control.send(_fork(control, operation))
                case "wait", pid:
                    control.send(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))


def _fork(control: Connection, operation: Operation) -> int | OSError:
    with Connection(reduction.recv_handle(control)) as channel:
        preload(operation)
        gc.freeze()  # otherwise each worker's garbage collector would copy the shared pages
        try:
            if pid := os.fork():
                return pid
        except OSError as err:
            return err
        try:
            control.close()
            with open(os.devnull, "r+b") as null:  # a worker can outlive the command, and must not keep its pipes open
                for fd in (0, 1, 2):
                    os.dup2(null.fileno(), fd)
            worker.main(channel)
        finally:
            os._exit(BUG)
