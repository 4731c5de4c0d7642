"""Allow one run at a time on each member, using a lock file next to its data.

Locks do not expire, because clocks are unreliable after a power cut. A run may reacquire its own lock if the holder is
provably dead: the process no longer exists in this machine's PID namespace, or this machine has rebooted. Otherwise
``--take-over`` is required. Each takeover increments the lock's epoch, and steps check the lock before they act.

The lock of a shutdown or startup is an exception: any run may take it once the holder has disconnected from the host.
Those runs move no data, and the cluster must be able to start unattended if a power cut interrupts one.
"""

import getpass
import json
import os
import socket
import threading
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from requorum.base.errors import Locked, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import Suggestion, on_host, suggest
from requorum.base.runtime import barrier
from requorum.base.shell import shellwords
from requorum.deployments.run_names import SHUTDOWN, is_power_run
from requorum.hosts import batching, machine
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.system import files, flock, processes
from requorum.plans.model import PlanMember
from requorum.runs.state import formats, journal
from requorum.survey.member.status import port_of

_BAD_LOCK_HINT = (
    "use `requorum status` to check whether a run is in progress; if not, delete the lock file and try again"
)


BUSY_FILE = "busy"
"""The name of the file that a connection locks with flock while it works on a host.

After a connection drops, the next connection waits for this lock, and thus for any work that is still running on the
host.
"""

_IDLE = threading.Event()
"""Set while this process has declared that it executes no run."""


class ShuttingDown(Locked):
    """The member is locked by a shutdown."""

    default_code = "shutdown-in-progress"


def declare_idle() -> None:
    """Count this process as a dead holder of its locks, until it acquires one again.

    A run that fails keeps its locks. The guide outlives such a run, and must see it as interrupted, not as in progress.
    """
    _IDLE.set()


def holder_record(run: str, epoch: int) -> dict[str, Any]:
    """Return the lock file contents that identify this process as the holder."""
    return {
        "schema": formats.LOCK,
        "run": run,
        "epoch": epoch,
        "holder": f"{getpass.getuser()}@{socket.gethostname()}",
        "machine": _machine_id(),
        "pid": os.getpid(),
        "started": _start_time(os.getpid()),
        "boot": _boot_id(),
        "pids": _pid_namespace(),
    }


def _machine_id() -> str:
    """Return the machine ID, which distinguishes machines with the same hostname."""
    try:
        return Path("/etc/machine-id").read_text().strip()
    except OSError:
        return ""


def _is_from_this_machine(lock: dict[str, Any]) -> bool:
    same_name = str(lock.get("holder", "")).endswith(f"@{socket.gethostname()}")
    return same_name and lock.get("machine") == _machine_id()


def _boot_id() -> str:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def _start_time(pid: int) -> str:
    """Return a process's start time in clock ticks since boot, which is used to detect PID reuse."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[19]
    except (OSError, IndexError):
        return ""


def _pid_namespace() -> str:
    """Return this process's PID namespace. Lock holders in another namespace, such as a container, cannot be checked."""
    try:
        return os.readlink("/proc/self/ns/pid")
    except OSError:
        return ""


def _is_visible(lock: dict[str, Any]) -> bool:
    """Return whether the lock was taken on this machine and in this PID namespace, so that its holder can be checked.

    Locks from 0.1.0 do not record a PID namespace. For those, only the machine is compared, as 0.1.0 did.
    """
    return bool(
        _is_from_this_machine(lock) and _pid_namespace() and lock.get("pids", _pid_namespace()) == _pid_namespace()
    )


def is_live(host: Connection, path: Path, lock: dict[str, Any]) -> bool:
    """Return whether the process that holds the lock at ``path`` is still active.

    A process that is visible from this machine is checked directly. Any other process counts as active if it has an
    open connection to the host.
    """
    if _is_visible(lock):
        return not _holder_is_dead(lock)
    return bool(host.call(processes.find_holders, [path.parent]))


def needs_take_over(lock: dict[str, Any]) -> bool:
    """Return whether the run that holds a lock can be continued only with ``--take-over``."""
    return not _holder_is_dead(lock)


def _holder_is_dead(lock: dict[str, Any]) -> bool:
    """Return whether the process that holds the lock is provably dead."""
    if not _is_visible(lock):
        return False
    if lock.get("boot") != _boot_id():
        return bool(_machine_id())
    if _IDLE.is_set() and _is_held_by_this_process(lock):
        return True
    pid = int(lock["pid"])
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except OSError:
        pass  # the process exists, but belongs to another user
    return _start_time(pid) not in ("", lock.get("started"))  # the PID was reused


def path_of(member: PlanMember) -> Path:
    """Return the path of a member's lock file."""
    return Path(member.place.work) / "lock.json"


def read(host: Connection, member: PlanMember) -> dict[str, Any]:
    """Return the contents of a member's lock file, or an empty dict if the member is not locked."""
    return read_at(host, path_of(member))


def read_at(host: Connection, path: Path) -> dict[str, Any]:
    """Return the contents of the lock file at ``path``, or an empty dict if it does not exist."""
    try:
        data = json.loads(host.call(files.read_file, path))
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, RecursionError) as err:
        raise RequorumError(f"cannot read the lock file {path}: {err}", hint=_BAD_LOCK_HINT) from err
    if isinstance(data, dict):
        formats.require(data, formats.LOCK, f"the lock file {path} on {host.name}")
    if not isinstance(data, dict) or not isinstance(data.get("run"), str) or not isinstance(data.get("pid"), int):
        raise RequorumError(f"the lock file {path} has invalid contents", hint=_BAD_LOCK_HINT)
    return data


def acquire(
    host: Connection,
    member: PlanMember,
    run: str,
    epoch: int,
    *,
    take_over: bool = False,
    command: str = "resume",
    has_ended: Callable[[str], bool] = lambda _run: False,
) -> str:
    """Acquire a member's lock. If the lock is taken over from a shutdown or startup, return that run's ID.

    ``command`` is the subcommand to suggest in hints. ``has_ended`` returns whether a given run has ended, in which
    case that run's lock is stale and is replaced.

    Raises Locked if another run, or another process of this run, holds the lock. Raises OSError if the lock is
    available but the disk is not writable.
    """
    _IDLE.clear()
    if not read(host, member):
        host.call(files.make_dir, path_of(member).parent)
        if (
            is_power_run(run)
            and not (take_over or not host.has_python)
            and (other := host.call(flock.acquire, _busy_path(member)))
        ):
            if lock := read(host, member):
                raise locked_error(host, member, lock)
            raise Locked(
                f"another requorum command is running on {member.name}: {other}",
                hint="wait for the other command to finish; use `requorum runs` to check on it",
            )
        content = json.dumps(holder_record(run, epoch)).encode()
        if batching.expect(True, host, files.create_exclusively, path_of(member), content):
            batching.presume(host, partial(files.read_file, path_of(member)), content)
            return ""
    lock = read(host, member)
    holder = str(lock.get("run"))
    if holder == run and _is_held_by_this_process(lock):
        return ""
    reclaimable = is_power_run(holder) and (take_over or claim_if_abandoned(host, member, lock))
    if holder == run:
        _require_holder_dead(lock, run, take_over=take_over or reclaimable, command=command)
    elif not reclaimable and not has_ended(holder):
        raise locked_error(host, member, lock)
    content = json.dumps(holder_record(run, max(epoch, int(lock.get("epoch", 0)) + 1))).encode()
    host.call(files.write_durably, path_of(member), content)
    return holder if reclaimable and holder != run else ""


def require_acquirable(host: Connection, member: PlanMember, run: str, *, take_over: bool, command: str) -> None:
    """Raise Locked if :func:`acquire` would certainly fail because the lock is held. Do not modify the lock file."""
    lock = read(host, member)
    if lock.get("run") == run and not _is_held_by_this_process(lock):
        _require_holder_dead(lock, run, take_over=take_over, command=command)
    elif lock and lock["run"] != run and not is_power_run(lock["run"]):
        raise locked_error(host, member, lock)
    elif not take_over:
        require_no_active_run(host, member, run)


def claim_if_abandoned(host: Connection, member: PlanMember, lock: dict[str, Any]) -> bool:
    """Return whether the process that holds a lock is dead or has disconnected from the host.

    If it has disconnected, also claim exclusive access to the host.
    """
    disconnected = host.has_python and host.call(flock.acquire, _busy_path(member)) is None
    if disconnected:
        claim_host(host, member)
    return disconnected or _holder_is_dead(lock)


def _busy_path(member: PlanMember) -> str:
    return str(path_of(member).with_name(BUSY_FILE))


def require_no_active_run(host: Connection, member: PlanMember, run: str) -> None:
    """Raise Locked if another run on this machine is actively working on the member. Stale locks are ignored."""
    lock = read(host, member)
    if lock and lock.get("run") != run and _is_from_this_machine(lock) and not _holder_is_dead(lock):
        raise locked_error(host, member, lock)


def locked_error(host: Connection, member: PlanMember, lock: dict[str, Any]) -> Locked:
    """Return the error for a lock that another run holds."""
    error = ShuttingDown if str(lock.get("run")).endswith(SHUTDOWN) else Locked
    return error(
        f"{member.name} is locked by run {lock.get('run')} ({lock.get('holder')}, pid {lock.get('pid')})",
        hint=_unlock_hint(host, member, str(lock.get("run"))),
    )


def claim_host(host: Connection, member: PlanMember) -> None:
    """Claim the member's host for this connection, so that other connections cannot claim it.

    If an earlier connection left work running on the host, wait for that work to finish first.
    """
    host.hold(_busy_path(member))


def claim_all(connections: Connections, members: Sequence[PlanMember]) -> None:
    """Claim every member's host for a command that is not a run. Raises Locked if another command has claimed one."""
    for member in members:
        host, path = connections[member.host], _busy_path(member)
        host.call(files.make_dir, Path(path).parent)
        if host.has_python and (other := host.call(flock.acquire, path)):
            raise Locked(
                f"another command is in progress on {member.name}: {other}", hint="wait for that command to finish"
            )
        host.hold(path)


def _require_holder_dead(lock: dict[str, Any], run: str, *, take_over: bool, command: str) -> None:
    """Raise Locked if another process that may still be alive holds this run's lock. ``take_over`` skips this check."""
    if needs_take_over(lock) and not take_over:
        raise Locked(
            f"run {run} is locked by {lock.get('holder')} (pid {lock.get('pid')}, epoch {lock.get('epoch')})",
            hint=Hint(
                "if you are sure that the process has exited, run ",
                suggest(command, run, "--take-over").when("if the run's process has exited"),
            ),
        )


def _unlock_hint(host: Connection, member: PlanMember, run: str) -> Hint:
    """Return a hint for clearing the lock that ``run`` holds on a member."""
    if not (journal.is_run_name(run) and host.call(files.check_exists, path_of(member).with_name(run) / "plan.json")):
        resume = suggest("resume", run, "-i", "INVENTORY").with_blank("INVENTORY")
        remove = removal(member.host, path_of(member))
        return Hint(
            f"{member.host} has the run's lock file but not its plan; try ",
            resume,
            ". If the run's process has exited and no host has a record of the run, delete the lock file with ",
            remove,
            f" on {member.host}",
        )
    if is_power_run(run):
        return Hint(
            "wait for that run to finish; if you are sure that its process has exited, run ",
            suggest("startup", "--take-over").when("if the run's process has exited"),
            " or ",
            suggest("shutdown", "--take-over").when("if the run's process has exited"),
        )
    flags = () if journal.exists_locally(run) else ("-i", "INVENTORY")
    resume = suggest("resume", run, *flags).with_blank("INVENTORY")
    rollback = suggest("rollback", run, *flags).with_blank("INVENTORY")
    return Hint("run ", resume, " to continue that run, or ", rollback, " to undo it")


def removal(host: str, path: Path) -> Suggestion:
    """Return the command that deletes a lock file. If its run is still alive, two runs could then change the data."""
    command = on_host(host, shellwords.join(("rm", path)), purpose="delete the lock file", can_lose_data=True)
    return command.when("if the run's process has exited")


def _is_held_by_this_process(lock: dict[str, Any]) -> bool:
    return (
        lock.get("pid") == os.getpid()
        and lock.get("started") == _start_time(os.getpid())
        and lock.get("boot") == _boot_id()
        and lock.get("pids", _pid_namespace()) == _pid_namespace()
        and _is_from_this_machine(lock)
    )


def check(host: Connection, member: PlanMember, run: str) -> None:
    """Raise Locked if this process no longer holds the member's lock."""
    lock = read(host, member)
    if lock.get("run") != run or not _is_held_by_this_process(lock):
        raise Locked(
            f"{member.name}: the lock was taken over by {lock.get('holder')} (epoch {lock.get('epoch')})",
            code="lock-lost",
        )


def check_on_reconnect(host: Connection, member: PlanMember) -> None:
    """Until the lock is released, make every reconnection to the host fail if another process has taken the lock.

    Otherwise, a process that was cut off in the middle of a step would finish that step after its successor's work.
    """
    if isinstance(host, RemoteConnection):
        host.owned_files[path_of(member)] = host.call(files.read_file, path_of(member))


def release(host: Connection, member: PlanMember, run: str, *, inherited: bool = False) -> None:
    """Release the run's lock on a member if this process holds it.

    With ``inherited``, also release a lock that another process of the same run holds.
    """
    lock = read(host, member)
    if lock.get("run") == run and (inherited or _is_held_by_this_process(lock)):
        if isinstance(host, RemoteConnection) and path_of(member) in host.owned_files:
            barrier.settle()
            del host.owned_files[path_of(member)]
        host.call(files.remove_created, path_of(member))


def unblock_clients(host: Connection, member: PlanMember) -> None:
    """Unblock a member's client port if a shutdown blocked it."""
    if member.deployment.supervised:
        machine.unblock_clients(host, port_of(member.config.endpoint))
