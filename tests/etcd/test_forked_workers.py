"""Forked workers return their results in order, and leak nothing however they or their parent exit."""

import contextlib
import fcntl
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from requorum.etcd import workers

pytestmark = pytest.mark.timeout(60)

PARENT = """
import fcntl, os, sys, time
from requorum.etcd import workers
lock = os.open(sys.argv[1], os.O_RDWR)
fcntl.flock(lock, fcntl.LOCK_EX)
def task():
    own = f"{sys.argv[2]}.{os.getpid()}"
    open(own, "w").write(str(os.getpid()))
    os.rename(own, sys.argv[2])
    while not os.path.exists(sys.argv[3]):
        time.sleep(0.01)
    return bytes(1 << 22)
with workers.run_forked([task, task], keep=()):
    print("started", flush=True)
    time.sleep(60)
"""


def wait_for(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def is_running(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def results(*tasks: Callable[[], object], keep: tuple[int, ...] = ()) -> list[object]:
    """Run the tasks in forked workers and return their results."""
    with workers.run_forked(tasks, keep=keep) as collect:
        return collect()


def test_results_keep_the_task_order() -> None:
    large = os.urandom(1 << 20)

    def slow() -> bytes:
        time.sleep(0.2)
        return large

    assert results(slow, partial(max, 1, 2), os.getppid) == [large, 2, os.getpid()]
    assert results() == []


def test_every_worker_failure_raises_fork_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cases are an exception, a kill, a result that cannot be serialized, and a hang."""

    def broken() -> None:
        raise ValueError("the worker must not print this traceback")

    def killed() -> None:
        os.kill(os.getpid(), signal.SIGKILL)

    for task in (broken, killed, lambda: lambda: 0):
        with pytest.raises(workers.ForkError):
            results(os.getpid, task)
    monkeypatch.setattr(workers, "LIMIT_SECONDS", 1)
    with pytest.raises(workers.ForkError):
        results(partial(time.sleep, 60))


def test_leaving_the_block_early_leaks_no_process_or_pipe(tmp_path: Path) -> None:

    def task() -> None:
        (tmp_path / str(os.getpid())).touch()
        time.sleep(60)

    before = set(os.listdir("/proc/self/fd"))
    with contextlib.suppress(KeyError), workers.run_forked([task, task], keep=()):
        wait_for(lambda: len(list(tmp_path.iterdir())) == 2)
        raise KeyError
    for path in tmp_path.iterdir():
        assert not Path("/proc", path.name).exists()
    assert set(os.listdir("/proc/self/fd")) == before


def test_worker_inherits_only_the_requested_descriptors(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"content")
    fd, other = os.open(path, os.O_RDONLY), os.open(path, os.O_RDONLY)

    def look() -> tuple[bytes, set[str]]:
        return os.pread(fd, 99, 0), {os.readlink(f"/proc/self/fd/{descriptor}") for descriptor in (0, 1, 2)}

    def open_files() -> int:
        return len(
            [descriptor for descriptor in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{descriptor}")]
        )

    try:
        read, count = results(look, open_files, keep=(fd,))
        assert read == (b"content", {"/dev/null"})
        assert count == 6, "0 to 2, /dev/null, its pipe, the file"
    finally:
        os.close(fd)
        os.close(other)


def test_worker_ignores_sigint(tmp_path: Path) -> None:
    """Ctrl-C reaches the whole process group, and the parent decides whether to stop the workers."""

    def task() -> str:
        os.kill(os.getpid(), signal.SIGINT)
        return "done"

    assert results(task) == ["done"]


def is_free(lock: Path) -> bool:
    """Return whether the lock can be acquired."""
    with lock.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


def test_orphaned_workers_hold_no_locks_and_exit_when_done(tmp_path: Path) -> None:
    lock, mark, end = (tmp_path / name for name in ("lock", "mark", "end"))
    lock.touch()
    parent = subprocess.Popen([sys.executable, "-c", PARENT, lock, mark, end], stdout=subprocess.PIPE)
    assert parent.stdout is not None
    try:
        assert parent.stdout.readline() == b"started\n"
        wait_for(mark.exists)
        parent.kill()
        parent.wait()
        fork = int(mark.read_text())
        assert is_running(fork)
        wait_for(lambda: is_free(lock))  # a new worker may not have closed its descriptors yet
        assert is_running(fork)
    finally:
        parent.kill()
        parent.wait()
        parent.stdout.close()
        end.touch()
    wait_for(lambda: not is_running(fork))
