"""The lock allows one run at a time on each member. The tests compete for it with real processes."""

import fcntl
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from requorum.base.errors import Locked, RequorumError
from requorum.hosts.connection import LocalConnection
from requorum.plans.model import PlanMember
from requorum.runs.state import lock
from tests import forked
from tests.helpers.evidence import TOOLS, config, disk_layout
from tests.helpers.evidence import sound as surveyed

pytestmark = pytest.mark.timeout(60)
LOCKER = Path(__file__).with_name("locker.py")
EXIT_TIMEOUT = 20.0
LOCAL = LocalConnection()


@pytest.fixture
def member(tmp_path: Path) -> PlanMember:
    """A member whose data is in the test's directory."""
    evidence = surveyed(1)
    layout = replace(
        disk_layout(1), data_dir=str(tmp_path / "data"), work=str(tmp_path / "work"), wal_work=str(tmp_path / "work")
    )
    plan_member = PlanMember(
        name="m1",
        host="here",
        role="restore",
        why="",
        config=config(1),
        deployment=evidence.deployment,  # type: ignore[arg-type]
        place=layout,
        was_running=False,
        tools=TOOLS,
    )
    (tmp_path / "member.json").write_bytes(msgspec.json.encode(plan_member))
    return plan_member


class LockProcess:
    """Another process that takes the lock."""

    def __init__(self, directory: Path, run: str, mode: str) -> None:
        self.child = forked.Popen(
            [sys.executable, LOCKER, directory / "member.json", run, mode, "hold"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def read_reply(self) -> str:
        """Return the process's next line of output. Only the test's timeout limits the wait."""
        assert self.child.stdout is not None
        return self.child.stdout.readline().strip()

    def send(self, command: str) -> str:
        """Send a command and return the reply."""
        assert self.child.stdin is not None
        self.child.stdin.write(f"{command}\n")
        self.child.stdin.flush()
        return self.read_reply()

    def kill(self) -> None:
        """Kill the process without letting it release the lock."""
        self.child.kill()
        self.child.communicate(timeout=EXIT_TIMEOUT)


@pytest.fixture
def start_locker(tmp_path: Path, member: PlanMember) -> Iterator[Callable[..., LockProcess]]:
    """A factory for processes that try to take the lock and then keep running."""
    processes: list[LockProcess] = []

    def start(run: str = "r1", mode: str = "take") -> LockProcess:
        processes.append(LockProcess(tmp_path, run, mode))
        return processes[-1]

    yield start
    for process in processes:
        process.kill()


def read_lock_file(member: PlanMember) -> dict[str, Any]:
    data = json.loads(lock.path_of(member).read_text())
    assert isinstance(data, dict)
    return data


def test_acquire_records_the_holder_and_leaves_no_other_file(member: PlanMember) -> None:
    lock.acquire(LOCAL, member, "r1", 1)
    assert (read_lock_file(member)["run"], read_lock_file(member)["epoch"], read_lock_file(member)["pid"]) == (
        "r1",
        1,
        os.getpid(),
    )
    lock.check(LOCAL, member, "r1")
    assert sorted(path.name for path in Path(member.place.work).iterdir()) == ["lock.json"]


def test_acquire_is_idempotent(member: PlanMember) -> None:
    lock.acquire(LOCAL, member, "r1", 1)
    before = read_lock_file(member)
    lock.acquire(LOCAL, member, "r1", 1)
    assert read_lock_file(member) == before


def test_lock_of_another_run_is_never_taken_over(member: PlanMember, start_locker: Callable[..., LockProcess]) -> None:
    """Even if its process has died, the other run must be resumed or rolled back."""
    holder = start_locker("r0")
    assert holder.read_reply() == "held"
    for _ in range(2):
        for take_over in (False, True):
            with pytest.raises(Locked, match="locked by run r0") as caught:
                lock.acquire(LOCAL, member, "r1", 1, take_over=take_over)
            assert "requorum resume r0" in caught.value.hint
        holder.kill()


def test_run_id_from_a_lock_file_is_quoted_in_the_hint(member: PlanMember) -> None:
    """A compromised host controls the run ID, and must not be able to inject a command through it."""
    lock.acquire(LOCAL, member, "r0; touch /tmp/x", 1)
    with pytest.raises(Locked) as caught:
        lock.acquire(LOCAL, member, "r1", 1)
    assert "`requorum resume 'r0; touch /tmp/x' -i" in caught.value.hint


def test_live_process_of_the_same_run_keeps_its_lock(
    member: PlanMember, start_locker: Callable[..., LockProcess]
) -> None:
    holder = start_locker()
    assert holder.read_reply() == "held"
    with pytest.raises(Locked, match="run r1 is locked by") as caught:
        lock.acquire(LOCAL, member, "r1", 1)
    assert "--take-over" in caught.value.hint
    assert holder.send("check") == "held"


def test_lock_of_a_killed_process_is_reacquired_with_a_higher_epoch(
    member: PlanMember, start_locker: Callable[..., LockProcess]
) -> None:
    holder = start_locker()
    assert holder.read_reply() == "held"
    holder.kill()
    lock.acquire(LOCAL, member, "r1", 1)
    assert (read_lock_file(member)["pid"], read_lock_file(member)["epoch"]) == (os.getpid(), 2)


def test_takeover_raises_the_epoch_and_locks_out_the_old_holder(
    member: PlanMember, start_locker: Callable[..., LockProcess]
) -> None:
    holder = start_locker()
    assert holder.read_reply() == "held"
    lock.acquire(LOCAL, member, "r1", 1, take_over=True)
    assert read_lock_file(member)["epoch"] == 2
    lock.check(LOCAL, member, "r1")
    assert "was taken over" in holder.send("check")


def test_old_holder_cannot_release_the_lock_after_a_takeover(
    member: PlanMember, start_locker: Callable[..., LockProcess]
) -> None:
    holder = start_locker()
    assert holder.read_reply() == "held"
    lock.acquire(LOCAL, member, "r1", 1, take_over=True)
    holder.send("release")
    assert lock.path_of(member).exists()
    lock.check(LOCAL, member, "r1")


@pytest.mark.parametrize(
    ("change", "gone"),
    [
        ({}, False),
        ({"holder": "root@elsewhere"}, False),
        ({"machine": "another of this name", "pid": 1 << 22, "boot": "another"}, False),
        ({"holder": "root@elsewhere", "pid": 1 << 22, "boot": "another"}, False),
        ({"pids": "pid:[1]", "pid": 1 << 22}, False),
        ({"boot": "another"}, True),
        ({"pid": 1 << 22}, True),
        ({"started": "1"}, True),
    ],
    ids=[
        "alive",
        "another machine",
        "another machine with the same name",
        "another machine and boot",
        "another pid namespace",
        "rebooted",
        "no such process",
        "pid reused",
    ],
)
def test_lock_is_stale_only_if_its_holder_is_known_to_be_dead(
    member: PlanMember, start_locker: Callable[..., LockProcess], change: dict[str, Any], gone: bool
) -> None:
    assert start_locker().read_reply() == "held"
    lock.path_of(member).write_text(json.dumps({**read_lock_file(member), **change}))
    if gone:
        lock.acquire(LOCAL, member, "r1", 1)
        assert read_lock_file(member)["pid"] == os.getpid()
    else:
        with pytest.raises(Locked):
            lock.acquire(LOCAL, member, "r1", 1)


def test_another_run_on_this_machine_is_active_until_its_process_ends(member, start_locker):
    holder = start_locker("r1")
    assert holder.read_reply() == "held"
    with pytest.raises(Locked):
        lock.require_no_active_run(LOCAL, member, "r2")
    holder.child.kill()
    holder.child.wait(EXIT_TIMEOUT)
    lock.require_no_active_run(LOCAL, member, "r2")


def test_a_shutdown_does_not_lock_a_host_that_another_command_has_claimed(member, start_locker):
    Path(member.place.work).mkdir()
    with lock.path_of(member).with_name(lock.BUSY_FILE).open("w") as busy:
        fcntl.flock(busy, fcntl.LOCK_EX)
        assert start_locker("r1-off").read_reply().startswith("Locked: another requorum command is running on m1")
        assert not lock.path_of(member).exists()
    assert start_locker("r1-off").read_reply() == "held"


def test_a_lock_of_the_first_release_is_free_once_its_process_has_ended(member, start_locker):
    holder = start_locker()
    assert holder.read_reply() == "held"
    old = {key: value for key, value in read_lock_file(member).items() if key not in ("schema", "pids")}
    lock.path_of(member).write_text(json.dumps(old))
    with pytest.raises(Locked):
        lock.acquire(LOCAL, member, "r1", 1)
    holder.child.kill()
    holder.child.wait(EXIT_TIMEOUT)
    lock.acquire(LOCAL, member, "r1", 1)
    assert read_lock_file(member)["pid"] == os.getpid()


@pytest.mark.root
def test_holder_in_another_pid_namespace_keeps_its_lock(member: PlanMember, tmp_path: Path) -> None:
    argv: list[str | Path] = [
        "unshare",
        "--pid",
        "--fork",
        "--mount-proc",
        sys.executable,
        LOCKER,
        tmp_path / "member.json",
        "r1",
        "take",
        "hold",
    ]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        assert child.stdout.readline().strip() == "held"
        with pytest.raises(Locked, match="run r1 is locked by") as caught:
            lock.acquire(LOCAL, member, "r1", 1)
        assert "--take-over" in caught.value.hint


@pytest.mark.slow
def test_exactly_one_concurrent_run_gets_the_lock(start_locker: Callable[..., LockProcess]) -> None:
    replies = [process.read_reply() for process in [start_locker(f"r{n}") for n in range(6)]]
    assert sorted(replies)[-1] == "held"
    assert replies.count("held") == 1
    assert all(reply.startswith("Locked: ") for reply in replies if reply != "held")


def test_only_the_owning_run_can_release_the_lock(member: PlanMember) -> None:
    lock.acquire(LOCAL, member, "r1", 1)
    lock.release(LOCAL, member, "r2")
    assert lock.read(LOCAL, member)
    lock.release(LOCAL, member, "r1")
    assert lock.read(LOCAL, member) == {}
    lock.release(LOCAL, member, "r1")
    with pytest.raises(Locked):
        lock.check(LOCAL, member, "r1")


@pytest.mark.parametrize("content", [b"", b"{", b"\xff\xfe", b"\0" * 64])
def test_unparsable_lock_file_is_not_treated_as_free(member: PlanMember, content: bytes) -> None:
    lock.acquire(LOCAL, member, "r1", 1)
    lock.path_of(member).write_bytes(content)
    with pytest.raises(RequorumError, match="cannot read the lock file"):
        lock.acquire(LOCAL, member, "r1", 1)
    assert lock.path_of(member).read_bytes() == content


@pytest.mark.parametrize("content", ["[]", "null", '{"run": "r1"}', '{"run": "r1", "pid": "x", "epoch": "y"}'])
def test_lock_file_with_invalid_fields_is_not_treated_as_free(member: PlanMember, content: str) -> None:
    lock.acquire(LOCAL, member, "r1", 1)
    lock.path_of(member).write_text(content)
    with pytest.raises(RequorumError):
        lock.acquire(LOCAL, member, "r2", 1)
    with pytest.raises(RequorumError):
        lock.acquire(LOCAL, member, "r1", 1)
