"""One run at a time on each member: a lock file beside its data that says who holds it, and how often it was taken over.

Locks do not expire (clocks lie after a power cut). A run whose process is certainly gone may take its own lock again;
anything else wants ``--take-over``, which raises the epoch, and every step looks at the epoch before it acts. Certain is what
can be seen: there is no such process in this pid namespace of this machine, or the machine was booted since.

A shutdown or a startup moves no data, and must not need an operator after the power has failed under it: its lock is anybody's
who finds that no connection of it is left on the host.
"""

import getpass
import json
import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from requorum import shellwords
from requorum.deployments.run_names import SHUTDOWN, is_power_run
from requorum.errors import Locked, RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, flock, processes
from requorum.procedures.model import PlanMember
from requorum.run.state import formats, journal
from requorum.shellwords import quote

_LOOK = "find out whether a run is in progress (requorum status); if none is, remove that file and try again"


BUSY = "busy"
"""Beside the lock: held by whatever acts on that host, so that a dropped connection's work is waited for."""


class ShuttingDown(Locked):
    """held by a shutdown"""

    default_code = "shutdown-in-progress"


def me(run: str, epoch: int) -> dict[str, Any]:
    """What this process writes into a lock."""
    return {
        "schema": formats.LOCK,
        "run": run,
        "epoch": epoch,
        "holder": f"{getpass.getuser()}@{socket.gethostname()}",
        "machine": _machine(),
        "pid": os.getpid(),
        "started": _started(os.getpid()),
        "boot": _boot(),
        "pids": _pids(),
    }


def _machine() -> str:
    """What tells two machines of one name apart."""
    try:
        return Path("/etc/machine-id").read_text().strip()
    except OSError:
        return ""


def _by_this_machine(lock: dict[str, Any]) -> bool:
    same_name = str(lock.get("holder", "")).endswith(f"@{socket.gethostname()}")
    return same_name and lock.get("machine") == _machine()


def _boot() -> str:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def _started(pid: int) -> str:
    """A process's start time in clock ticks since boot: with it, a pid that was given out again is told apart."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[19]
    except (OSError, IndexError):
        return ""


def _pids() -> str:
    """The pid namespace: what runs in another one (a container) cannot be seen from here."""
    try:
        return os.readlink("/proc/self/ns/pid")
    except OSError:
        return ""


def _is_visible(lock: dict[str, Any]) -> bool:
    """Return whether the holder's process could be seen from here.

    0.1.0 recorded no pid namespace. Its locks are judged as it judged them, by the machine alone.
    """
    return bool(_by_this_machine(lock) and _pids() and lock.get("pids", _pids()) == _pids())


def is_live(host: Connection, path: Path, held: dict[str, Any]) -> bool:
    """Return whether the holder of the lock at ``path`` is seen at work: as a process here, or by its connection to the host."""
    if _is_visible(held):
        return not _gone(held)
    return bool(host.call(processes.holders_of, [path.parent]))


def needs_take_over(held: dict[str, Any]) -> bool:
    """Return whether the run that holds a lock can be continued only with ``--take-over``."""
    return not _gone(held)


def _gone(lock: dict[str, Any]) -> bool:
    """Whether the holder certainly does not run any more."""
    if not _is_visible(lock):
        return False
    if lock.get("boot") != _boot():
        return bool(_machine())
    pid = int(lock["pid"])
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except OSError:
        pass  # it runs, as another user
    return _started(pid) not in ("", lock.get("started"))  # the pid was given out again


def path_of(member: PlanMember) -> Path:
    """The lock file."""
    return Path(member.place.work) / "lock.json"


def read(host: Connection, member: PlanMember) -> dict[str, Any]:
    """What the lock says; empty when nobody holds it."""
    return read_at(host, path_of(member))


def read_at(host: Connection, path: Path) -> dict[str, Any]:
    """What a lock file says; empty where there is none."""
    try:
        data = json.loads(host.call(files.read_file, path))
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, RecursionError) as err:
        raise RequorumError(f"the lock {path} cannot be read: {err}", hint=_LOOK) from err
    if isinstance(data, dict):
        formats.require(data, formats.LOCK, f"the lock {path} on {host.name}")
    if not isinstance(data, dict) or not isinstance(data.get("run"), str) or not isinstance(data.get("pid"), int):
        raise RequorumError(f"the lock {path} says nothing that can be understood", hint=_LOOK)
    return data


def take(
    host: Connection,
    member: PlanMember,
    run: str,
    epoch: int,
    *,
    take_over: bool = False,
    command: str = "resume",
    over: Callable[[str], bool] = lambda _run: False,
) -> str:
    """Take the lock; raises Locked when another run, or another process of this run, holds it, OSError when the disk cannot be
    written to and nobody does. ``command`` is what the operator typed; ``over`` tells of a run whether it has ended: it leaves
    its lock on a host that was gone by then. Returns the shutdown or startup that it was taken from, if any."""
    if not read(host, member):
        host.call(files.make_dir, path_of(member).parent)
        if (
            is_power_run(run)
            and not (take_over or not host.has_python)
            and (other := host.call(flock.hold, _busy(member)))
        ):
            if held := read(host, member):
                raise of_another(host, member, held)
            raise Locked(
                f"another command is at work on {member.name}: {other}", hint="let it end first: requorum runs"
            )
        if host.call(files.create_exclusively, path_of(member), json.dumps(me(run, epoch)).encode()):
            return ""
    held = read(host, member)
    holder = str(held.get("run"))
    if holder == run and _mine(held):
        return ""
    free = is_power_run(holder) and (take_over or abandoned(host, member, held))
    if holder == run:
        _gate_own(held, run, take_over=take_over or free, command=command)
    elif not free and not over(holder):
        raise of_another(host, member, held)
    new = json.dumps(me(run, max(epoch, int(held.get("epoch", 0)) + 1))).encode()
    host.call(files.write_durably, path_of(member), new)
    return holder if free and holder != run else ""


def gate_take(host: Connection, member: PlanMember, run: str, *, take_over: bool, command: str) -> None:
    """Raise Locked where :func:`take` certainly would. Only reads the lock."""
    held = read(host, member)
    if held.get("run") == run and not _mine(held):
        _gate_own(held, run, take_over=take_over, command=command)
    elif held and held["run"] != run and not is_power_run(held["run"]):
        raise of_another(host, member, held)
    elif not take_over:
        gate_free(host, member, run)


def abandoned(host: Connection, member: PlanMember, held: dict[str, Any]) -> bool:
    """Whether a lock's holder is gone, or has no connection to the host; then this one has taken the place of that."""
    alone = host.has_python and host.call(flock.hold, _busy(member)) is None
    if alone:
        act_alone(host, member)
    return alone or _gone(held)


def _busy(member: PlanMember) -> str:
    return str(path_of(member).with_name(BUSY))


def gate_free(host: Connection, member: PlanMember, run: str) -> None:
    """Raise Locked where another run of this machine is at work on a member; a lock that some run left behind is none."""
    held = read(host, member)
    if held and held.get("run") != run and _by_this_machine(held) and not _gone(held):
        raise of_another(host, member, held)


def of_another(host: Connection, member: PlanMember, held: dict[str, Any]) -> Locked:
    """The error for a lock that another run holds."""
    error = ShuttingDown if str(held.get("run")).endswith(SHUTDOWN) else Locked
    return error(
        f"{member.name} is locked by run {held.get('run')} of {held.get('holder')} (pid {held.get('pid')})",
        hint=_way_out(host, member, str(held.get("run"))),
    )


def act_alone(host: Connection, member: PlanMember) -> None:
    """Wait for the work that an earlier connection of this run left behind on the host, and let no other begin any."""
    host.hold(_busy(member))


def _gate_own(held: dict[str, Any], run: str, *, take_over: bool, command: str) -> None:
    """Raise Locked where another process of the same run may live."""
    if needs_take_over(held) and not take_over:
        raise Locked(
            f"run {run} is held by {held.get('holder')} (pid {held.get('pid')}, epoch {held.get('epoch')})",
            hint=f"if that process is certainly gone: requorum {command} {run} --take-over",
        )


def _way_out(host: Connection, member: PlanMember, run: str) -> str:
    """What ends the lock of another run; one of which nothing is left on the host but its lock can be taken up by nobody."""
    if not (journal.is_run_name(run) and host.call(files.there, path_of(member).with_name(run) / "plan.json")):
        resume, remove = (
            shellwords.join(("requorum", "resume", run, "-i")),
            shellwords.join(("rm", str(path_of(member)))),
        )
        return (
            f"nothing of that run lies there but its lock: if no host knows it ({resume} INVENTORY), and its process is gone: "
            f"{remove} on {member.host}"
        )
    if is_power_run(run):
        return (
            "let that run end; if its process is certainly gone: requorum startup --take-over, or shutdown --take-over"
        )
    flags, run = "" if journal.known_here(run) else " -i INVENTORY", quote(run)
    return f"requorum resume {run}{flags} goes on with it, requorum rollback {run}{flags} undoes it"


def _mine(held: dict[str, Any]) -> bool:
    """Whether this very process holds it."""
    return (
        held.get("pid") == os.getpid()
        and held.get("started") == _started(os.getpid())
        and held.get("boot") == _boot()
        and held.get("pids", _pids()) == _pids()
        and _by_this_machine(held)
    )


def check(host: Connection, member: PlanMember, run: str) -> None:
    """Refuse to act when somebody else has taken the lock over."""
    held = read(host, member)
    if held.get("run") != run or not _mine(held):
        raise Locked(
            f"{member.name}: the lock was taken over by {held.get('holder')} (epoch {held.get('epoch')})",
            code="lock-lost",
        )


def release(host: Connection, member: PlanMember, run: str, *, inherited: bool = False) -> None:
    """Give the lock back, if it is this run's and this process holds it; or, where it could not be written anew (``inherited``),
    one that is gone."""
    held = read(host, member)
    if held.get("run") == run and (inherited or _mine(held)):
        host.call(files.remove_made, path_of(member))
