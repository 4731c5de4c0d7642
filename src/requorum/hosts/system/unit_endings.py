"""Read how a systemd unit's program last ended.

A unit's properties describe the last end only until the next start. In the middle of a restart loop, the end comes
from the structured fields of systemd's own journal entries instead.
"""

from __future__ import annotations

import contextlib
import json
from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.shell.shellwords import quote
from requorum.etcd import server_messages
from requorum.hosts.system import commands, ending_logs, net, systemd
from requorum.hosts.system.ending import LOOP_RESTARTS, RECENT_SECONDS, SIGTERM, Ending, Result, is_outlived
from requorum.hosts.system.systemd import Unit
from requorum.hosts.timeouts import composite

Program = Literal["etcd", "container", "daemon"]
"""What a unit runs: etcd, an engine's client with etcd in its container, or kubelet or a container runtime."""
_ENTRIES = 100
_STARTED = "39f53479d3a045ac8e11786248231fbf"
"""The MESSAGE_ID of a finished start job, from systemd's sd-messages.h."""
_STARTING = ("condition", "start-pre", "start")


@dataclass
class _Start:
    """One start of a unit, with the names that systemd uses. ``error`` is why it could not run the program."""

    invocation: str
    began: float = 0.0
    ended: float = 0.0
    result: str = "success"
    code: str = ""
    status: int = 0
    ready: bool = False
    restarted: bool = False
    error: str = ""
    command: str = ""


@composite
def read(name: str, program: Program, now: float = 0.0) -> Ending:
    """Return how the unit ``name`` last ended. ``now`` is the host's clock, which is read if it is not given."""
    (unit,) = systemd.show_units([name])
    return read_for(unit, program, now or net.read_clock())


@composite
def read_for(unit: Unit, program: Program, now: float) -> Ending:
    """Return how a unit last ended since the host booted. The journal is read only if it is down or restarting."""
    ending = Ending(
        restarts=unit.restarts,
        memory_limit=unit.memory_limit,
        memory_setting=unit.memory_setting,
        start_timeout=unit.start_timeout,
        log_command=f"journalctl -u {quote(unit.name)}",
    )
    up = bool(unit.main_pid) or unit.sub in _STARTING or unit.active == "active"
    uptime = now - ending_logs.parse_time(unit.started) if unit.main_pid else 0.0
    if up and (not unit.restarts or uptime > RECENT_SECONDS):
        return ending
    starts = _read_starts(unit.name) if unit.invocation else []
    if up:
        last = next((start for start in reversed(starts) if start.invocation != unit.invocation), None)
    else:
        last = _from_properties(unit, next((it for it in starts if it.invocation == unit.invocation), None))
    if last is None:
        return ending
    lifetime = max(last.ended - last.began, 0.0) if last.began else 0.0
    if up and is_outlived(uptime, lifetime):
        return ending
    recent = sum(start.restarted and now - start.ended < RECENT_SECONDS for start in starts)
    ending = replace(
        ending,
        looping=min(recent, unit.restarts) >= LOOP_RESTARTS and (up or unit.sub.startswith("auto-restart")),
        supervisor_result=last.result,
        at=last.ended,
        lifetime=lifetime,
    )
    return _with_logs(_with_status(ending, last, program), unit, last, program, now)


def _from_properties(unit: Unit, logged: _Start | None) -> _Start | None:
    """Return the last start of a unit that is down, or None if it had none. The journal may be missing or late."""
    if not unit.exit_code and unit.result in ("", "success"):
        return None
    if logged and logged.result == unit.result != "success":  # this also covers a failed ExecStartPre
        return logged
    return _Start(
        invocation=unit.invocation,
        began=ending_logs.parse_time(unit.started),
        ended=ending_logs.parse_time(unit.exited),
        result=unit.result,
        code=unit.exit_code,
        status=unit.exit_status,
        ready=unit.was_ready,
    )


def _with_status(ending: Ending, start: _Start, program: Program) -> Ending:
    killed = start.code in ("killed", "dumped")
    result: Result = "killed" if killed else "failed"
    if start.result == "oom-kill":
        result = "out-of-memory"
    elif start.result == "timeout":  # a slow stop has the same result
        result = "stopped" if start.ready else "start-timeout"
    elif start.result == "success" or (killed and start.status == SIGTERM):
        result = "stopped"
    elif program == "container" and start.code == "exited" and not start.error:
        return ending_logs.with_container_status(ending, start.status)  # the client passes the status on
    return replace(
        ending,
        result=result,
        exit_status=start.status if start.code == "exited" else None,
        signal=start.status if killed else 0,
    )


def _with_logs(ending: Ending, unit: Unit, start: _Start, program: Program, now: float) -> Ending:
    log, is_read = "", False
    if start.invocation:
        with contextlib.suppress(commands.ProgramError):
            log, is_read = systemd.read_log(unit.name, ending_logs.LINES, invocation=start.invocation), True
    if program == "etcd" and ending.result == "failed" and is_read and not server_messages.is_from_etcd(log):
        ending = replace(ending, failed_command=_command_before_etcd(unit, start))
        log = _read_script_output(unit, start, now) or log
    if program == "daemon":
        ending = ending_logs.with_daemon_log(ending, log)
    else:
        ending = ending_logs.with_kernel_log(ending_logs.with_etcd_log(ending, log))
    if ending.result == "failed" and not ending.last_fatal_line:
        return replace(ending, last_fatal_line=start.error[: server_messages.MAX_LENGTH])
    return ending


def _read_script_output(unit: Unit, start: _Start, now: float) -> str:
    """Return what a unit has printed since a start, unless etcd has run meanwhile.

    journald cannot tell which start a line belongs to if the process has exited before the line is read.
    """
    with contextlib.suppress(commands.ProgramError):
        log = systemd.read_log(unit.name, ending_logs.LINES, seconds=now - start.began + 1) if start.began else ""
        return "" if server_messages.is_from_etcd(log) else log
    return ""


def _command_before_etcd(unit: Unit, start: _Start) -> str:
    """Name the command that failed in a start, unless it is etcd itself or systemd could not run it."""
    if start.command == "ExecStartPre":
        return "the unit's ExecStartPre command"
    is_etcd = unit.program.rpartition("/")[2] in ("etcd", "")
    return "" if is_etcd or start.error else f"the wrapper {unit.program}"


def _read_starts(name: str) -> list[_Start]:
    """Return the unit's last starts since the host booted, oldest first."""
    argv = ["journalctl", f"UNIT={name}", "_UID=0", "-b", "-n", str(_ENTRIES), "-o", "json", "--no-pager"]
    try:
        lines = commands.run(argv, seconds=30.0, tied=False).out.splitlines()
    except commands.ProgramError:
        return []
    starts: dict[str, _Start] = {}
    for line in lines:
        with contextlib.suppress(ValueError, TypeError, KeyError, AttributeError, RecursionError):
            entry = {key: value for key, value in json.loads(line).items() if isinstance(value, str)}
            invocation, at = entry["INVOCATION_ID"], int(entry["__REALTIME_TIMESTAMP"]) / 1e6
            _add_entry(starts.setdefault(invocation, _Start(invocation, began=at, ended=at)), entry, at)
    return list(starts.values())


def _add_entry(start: _Start, entry: dict[str, str], at: float) -> None:
    if not start.restarted and start.result == "success":  # later entries belong to the wait for the next start
        start.ended = at
    if "EXIT_CODE" in entry and not start.code:
        start.code, start.status = entry["EXIT_CODE"], int(entry["EXIT_STATUS"])
        start.command = entry.get("COMMAND", "")
    if "ERRNO" in entry and int(entry["PRIORITY"]) <= 3:
        start.error = start.error or entry["MESSAGE"]
    start.result = entry.get("UNIT_RESULT", start.result)
    start.ready |= entry.get("MESSAGE_ID") == _STARTED and entry.get("JOB_RESULT", "done") == "done"
    start.restarted |= "N_RESTARTS" in entry


@composite
def explain(name: str, program: Program) -> str:
    """Return why a unit that requorum has started is not running. An earlier start is never blamed."""
    (unit,) = systemd.show_units([name])
    if not unit.invocation:
        reason = f"it has not been started since the host booted (run `journalctl -u {quote(name)}` for older messages)"
    elif unit.invocation == systemd.read_recorded_invocation(name):
        reason = f"systemd has not tried to start the unit yet (run `systemctl status {quote(name)}` to see why)"
    else:
        reason = read_for(unit, program, net.read_clock()).explain("it" if program == "daemon" else "etcd")
    return f"{name} is {unit.active} ({unit.sub}): {reason}"
