"""Handle SIGINT, SIGTERM and SIGHUP in the same way for every command.

A signal raises KeyboardInterrupt in the main thread, unless a run has asked to stop by itself. Two rules make sure that
the command then ends:

1. KeyboardInterrupt is never raised during an import. It could leave the import lock held, which blocks every thread
   that imports a module or starts a program.
2. A command that still runs after a grace period is forced to exit. Its programs are killed, and its copies of the data
   are removed. This is safe because every run can be killed at any point and resumed.

A handler runs between any two instructions of the main thread, so it neither writes to a stream nor waits for a lock.
"""

import _thread
import atexit
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from types import FrameType

from requorum.base import errors
from requorum.base.runtime import private_dirs

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
GRACE_SECONDS = 4.0
RUN_GRACE_SECONDS = 10.0
"""The grace period of a run, which first stops its programs on the hosts."""
_RETRY_SECONDS = 0.02
_REPORT_SECONDS = 0.5


@dataclass(slots=True)
class _State:
    """What a signal does now. ``report`` is set only if the command is the whole process, and may be ended."""

    report: Callable[[], None] | None = None
    stop_run: Callable[[], None] | None = None
    prompting: bool = False
    run_began: bool = False
    received: bool = False
    exit_code: int | None = None
    depth: int = 0
    retrying: threading.Lock = field(default_factory=threading.Lock)


_state = _State()


@contextlib.contextmanager
def handling() -> Iterator[None]:
    """Handle the signals during the block, in a process that continues afterward."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    if not _state.depth:
        _state.received = _state.run_began = False
    with contextlib.ExitStack() as restore:
        for number in _unhandled():
            restore.callback(signal.signal, number, signal.signal(number, _handle))
        _state.depth += 1
        try:
            yield
        finally:
            _state.depth -= 1


def run_program(main: Callable[[], None], report: Callable[[], None]) -> None:
    """Run ``main`` as the whole process. ``report`` tells the operator that a signal has ended it."""
    _state.report = report
    _state.depth += 1  # the handlers stay until the process has exited
    for number in _unhandled():
        signal.signal(number, _handle)
    atexit.register(_clean_up)
    try:
        main()
    except SystemExit as exited:
        _state.exit_code = int(exited.code or 0)
        raise
    except KeyboardInterrupt:  # a second signal, while the first was being reported
        _state.exit_code = exit_code()
        raise SystemExit(_state.exit_code) from None
    finally:
        if _state.received:
            _clean_up()  # this also ends the threads that wait for a program


@contextlib.contextmanager
def stopping_with(stop_run: Callable[[], None], announce: Callable[[], None] = lambda: None) -> Iterator[None]:
    """During the block, the first signal calls ``stop_run``, and only the next raises KeyboardInterrupt.

    ``stop_run`` is called in the signal handler, so it may only set a flag. ``announce`` runs in a thread, and may print.
    """
    announcing = threading.Lock()

    def announce_once() -> None:
        try:
            announce()
        finally:
            announcing.release()

    def stop() -> None:
        stop_run()
        if announcing.acquire(blocking=False):
            _thread.start_new_thread(announce_once, ())

    with handling():
        outer, _state.stop_run, _state.run_began = _state.stop_run, stop, True
        try:
            yield
        finally:
            _state.stop_run = outer
            announcing.acquire(timeout=_REPORT_SECONDS)  # the announcement comes before the command's last message


@contextlib.contextmanager
def prompting() -> Iterator[None]:
    """During the block, a signal only cancels the prompt. The command then needs time to undo its preparations."""
    outer, _state.prompting = _state.prompting, True
    try:
        yield
    finally:
        _state.prompting = outer


def check() -> None:
    """Raise KeyboardInterrupt if a signal has asked the command to end. Call this before optional work."""
    if received():
        raise KeyboardInterrupt


def received() -> bool:
    """Return whether a signal has asked the command to end."""
    return bool(_state.depth and _state.received)


def explains(err: BaseException) -> bool:
    """Return whether an unexpected error follows an interrupt, which can leave a lock or a stream in any state."""
    cause: BaseException | None = err
    while cause and not isinstance(cause, KeyboardInterrupt):
        cause = cause.__context__
    return received() or cause is not None


def exit_code() -> int:
    """Return the exit code of a command that a signal has ended."""
    return errors.StoppedMidway.exit_code if _state.run_began else errors.INTERRUPTED


def _unhandled() -> list[signal.Signals]:
    """Return the signals to handle. One that is ignored, as under nohup, or has another handler is left alone."""
    return [number for number in SIGNALS if signal.getsignal(number) in (signal.SIG_DFL, signal.default_int_handler)]


def _handle(number: int, frame: FrameType | None) -> None:
    if _state.prompting:
        raise KeyboardInterrupt
    first, _state.received = not _state.received, True
    if first and _state.report:
        # The threading module takes locks, which the interrupted code may hold.
        seconds = RUN_GRACE_SECONDS if _state.stop_run else GRACE_SECONDS
        _thread.start_new_thread(_end_after, (seconds, _state.report))
    if _state.exit_code is not None:
        return  # the process is exiting already
    if first and _state.stop_run:
        _state.stop_run()
    elif not _is_importing(frame):
        raise KeyboardInterrupt
    elif _state.retrying.acquire(blocking=False):
        _thread.start_new_thread(_send_again, (number,))


def _is_importing(frame: FrameType | None) -> bool:
    while frame and not frame.f_code.co_filename.startswith("<frozen importlib"):
        frame = frame.f_back
    return frame is not None


def _send_again(number: int) -> None:
    time.sleep(_RETRY_SECONDS)
    _state.retrying.release()
    if _state.depth:
        signal.pthread_kill(threading.main_thread().ident or 0, number)


def _end_after(seconds: float, report: Callable[[], None]) -> None:
    time.sleep(seconds)
    try:
        if _state.exit_code is None:
            _thread.start_new_thread(report, ())  # it may need a lock that is never released
            time.sleep(_REPORT_SECONDS)
        _clean_up()
    finally:
        os._exit(exit_code() if _state.exit_code is None else _state.exit_code)


def _clean_up() -> None:
    if not _state.received:
        return
    if commands := sys.modules.get("requorum.hosts.system.commands"):  # without it, no program was started
        commands.kill_all()
    private_dirs.remove_all()
