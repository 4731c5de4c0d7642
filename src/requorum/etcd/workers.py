"""Run CPU-bound tasks in forked processes, because the GIL keeps threads from running in parallel.

A child inherits the caller's memory and returns one value through a pipe. It closes the inherited files that it does
not need, so that it cannot hold a file lock after the parent exits. Only the parent handles Ctrl-C. A child exits when
it times out or finds that its parent has died.

The children are forks because requorum's code is not on a host's disk.
"""

import contextlib
import os
import pickle
import signal
from typing import Any, Callable, Collection, Iterator, List, NamedTuple, Sequence

LIMIT_SECONDS = 900
MAX_PROCESSES = 4
"""The maximum number of processes that read one file, to leave CPU time for the host's other work."""
_LENGTH_BYTES = 8


class ForkError(Exception):
    """A child process failed to start, died or timed out. The caller can fall back to running the tasks in-process."""


class _Fork(NamedTuple):
    pid: int
    pipe: int


def process_count() -> int:
    """Return the number of processes to use. This is 1 on macOS, where fork without exec is unsafe."""
    return min(len(os.sched_getaffinity(0)), MAX_PROCESSES) if hasattr(os, "sched_getaffinity") else 1


@contextlib.contextmanager
def run_forked(tasks: Sequence[Callable[[], object]], keep: Collection[int]) -> Iterator[Callable[[], List[Any]]]:
    """Start each task in its own child process, which keeps the file descriptors in ``keep`` open.

    Yields a function that waits for the results and returns them in task order, or raises :class:`ForkError`. All
    children are killed and reaped when the ``with`` block exits.
    """
    running: List[_Fork] = []
    try:
        for task in tasks:
            running.append(_start_child(task, keep))
        yield lambda: [_read_result(fork) for fork in running]
    finally:
        for fork in running:
            os.close(fork.pipe)
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                os.kill(fork.pid, signal.SIGKILL)
                os.waitpid(fork.pid, 0)


def _start_child(task: Callable[[], object], keep: Collection[int]) -> _Fork:
    try:
        read_end, write_end = os.pipe()
    except OSError as err:
        raise ForkError(str(err)) from err
    # Block signals, so that the parent's handlers never run in the child.
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        pid = os.fork()
        if pid == 0:
            _run_child(task, {*keep, write_end}, write_end)
    except OSError as err:
        os.close(read_end)
        raise ForkError(str(err)) from err
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
        os.close(write_end)
    return _Fork(pid, read_end)


def _run_child(task: Callable[[], object], keep: Collection[int], pipe: int) -> None:
    """Run a task in the child, write its result to ``pipe``, and exit without returning to the parent's code."""
    try:
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGALRM):
            signal.signal(number, signal.SIG_DFL)
        for number in (signal.SIGINT, signal.SIGPIPE):
            signal.signal(number, signal.SIG_IGN)
        _close_all_but(keep)
        signal.alarm(LIMIT_SECONDS)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        raw = pickle.dumps(task(), pickle.HIGHEST_PROTOCOL)
        with open(pipe, "wb") as file:
            file.write(len(raw).to_bytes(_LENGTH_BYTES, "big"))
            file.write(raw)
        os._exit(0)
    finally:
        os._exit(1)


def _close_all_but(keep: Collection[int]) -> None:
    null_fd = os.open(os.devnull, os.O_RDWR)
    for name in os.listdir("/proc/self/fd"):
        fd = int(name)
        if fd in keep or fd == null_fd:
            continue
        if fd <= 2:
            os.dup2(null_fd, fd)
        else:
            with contextlib.suppress(OSError):  # the descriptor that listdir used is already closed
                os.close(fd)


def _read_result(fork: _Fork) -> Any:
    with open(fork.pipe, "rb", closefd=False) as file:
        length = int.from_bytes(file.read(_LENGTH_BYTES), "big")
        raw = file.read()
    if not length or len(raw) != length:
        raise ForkError("a child process exited without returning a result")
    return pickle.loads(raw)  # noqa: S301 - written by our own child process
