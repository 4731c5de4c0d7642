"""Read the state of an installed schedule, and run its service once."""

import contextlib
from collections.abc import Collection, Iterator
from pathlib import Path

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.base.runtime.polling import attempts
from requorum.base.shell import shellwords
from requorum.features.backups.commands.schedule import plan
from requorum.features.backups.commands.schedule.machines import Machine
from requorum.features.backups.reports.backup_schedule import Outcome, ScheduleFile, State, Timer
from requorum.features.backups.schedule import units
from requorum.features.backups.schedule.units import Paths
from requorum.hosts import activity
from requorum.hosts.connection import LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.operations.hosts import ClusterAccess

FIRST_RUN_SECONDS = 600.0
_IDLE = ("dead", "failed", "auto-restart")


def read(machine: Machine, paths: Paths) -> Timer:
    """Return the state of a machine's schedule. Needs no privileges."""
    texts = {path: machine.read(path) for path in (paths.service, paths.timer)}
    files = tuple(ScheduleFile(path=str(path), text=text) for path, text in texts.items() if text)
    if not files:
        return Timer(machine=machine.name, unit=paths.timer.name, state="absent")
    timer = machine.properties(paths.timer, "ActiveState", "UnitFileState", "NextElapseUSecRealtime")
    service = machine.properties(
        paths.service, "LoadState", "User", "SubState", "Result", "ExecMainStatus", "ExecMainStartTimestamp"
    )
    if (
        not service["ExecMainStartTimestamp"]
        and len(saved := machine.read(paths.result)[:100].strip().split(" ", 2)) == 3
    ):
        service |= dict(zip(("Result", "ExecMainStatus", "ExecMainStartTimestamp"), saved, strict=True))
    active = (timer["ActiveState"], timer["UnitFileState"], service["LoadState"]) == ("active", "enabled", "loaded")
    return Timer(
        machine=machine.name,
        unit=paths.timer.name,
        state="active" if active and all(texts.values()) else "inactive",
        user=service["User"],
        calendar=units.setting(texts[paths.timer], "OnCalendar"),
        next_run=timer["NextElapseUSecRealtime"],
        last_run=service["ExecMainStartTimestamp"],
        outcome=_outcome(service),
        files=files,
        archiver=_archiver_state(machine, paths),
    )


def describe_inactive(machine: Machine) -> str:
    """Say that a machine's timer will not fire, and how to repair it."""
    return f"{machine.name}: the timer is stopped, disabled or incomplete; run `{plan.command_for(machine)}`"


def obstacles(access: ClusterAccess, reachable: Collection[str]) -> list[str]:
    """Return why the timers on this machine and on the ``reachable`` etcd hosts may take no further backup.

    A timer opens the stores with its own credentials several times in each period, so its last run shows a fault
    before the next backup is due. A machine that cannot be asked is left out.
    """
    paths = Paths(access.inventory.backup_name)
    nodes = [host for host in access.inventory.hosts if host.name in reachable and not host.address.local]
    chosen = [Machine(access.connections[host.name], host) for host in nodes]

    def examine(machine: Machine) -> list[str]:
        with contextlib.suppress(RequorumError, OSError):
            timer = read(machine, paths) if machine.exists(paths.service) else None
            if timer and timer.state == "inactive":
                return [describe_inactive(machine)]
            if timer and timer.outcome == "failed":
                return [problem.text for problem in run_problems(machine, paths, timer.outcome)]
        return []

    found = parallel_map(examine, [Machine(LocalConnection("this machine")), *chosen])
    return [text for texts in found for text in texts]


def _archiver_state(machine: Machine, paths: Paths) -> State:
    if not machine.exists(paths.archiver):
        return "absent"
    unit = machine.properties(paths.archiver, "ActiveState", "UnitFileState")
    return "active" if (unit["ActiveState"], unit["UnitFileState"]) == ("active", "enabled") else "inactive"


def archiver_problems(machine: Machine, paths: Paths, *, wait: bool = False) -> Iterator[Reason]:
    """Yield a problem if the archiver's last word was an error. With ``wait``, wait for its first shipment."""
    last = ""
    with activity.waiting(machine.name, lambda: "wait for the first shipment"):
        for _ in attempts(FIRST_RUN_SECONDS if wait else 0, 0.5):
            lines = _last_output(machine, paths.archiver, as_root=wait)
            last = next((line for line in reversed(lines) if line.startswith(("Archived ", "error: "))), "")
            if last or not wait or _archiver_state(machine, paths) != "active":
                break
    if last.startswith("error: ") or (wait and not last):
        detail = f" ({last.partition(': ')[2][:400]})" if last else ""
        journal = shellwords.join(["journalctl", "-u", paths.archiver.name])
        yield Reason(
            code="run-failed", text=f"{machine.name}: the archiver is not shipping{detail}; see `{journal}` there"
        )


def _outcome(service: dict[str, str]) -> Outcome:
    if service["SubState"] not in _IDLE:
        return "running"
    if service["Result"] != "success":
        return "failed"
    if not service["ExecMainStartTimestamp"]:
        return "none"
    outcomes: dict[str, Outcome] = {str(errors.DONE): "succeeded", str(errors.DONE_WITH_WARNINGS): "warnings"}
    return outcomes.get(service["ExecMainStatus"], "failed")


def run_once(machine: Machine, paths: Paths) -> Outcome:
    """Start the service and wait for it. Only a real run shows what it lacks, such as the operator's ssh agent."""
    started, runs = False, set()
    with activity.waiting(machine.name, lambda: "run the backup service"):
        for _ in attempts(FIRST_RUN_SECONDS, 0.5):
            service = machine.properties(
                paths.service, "Job", "SubState", "Result", "ExecMainStatus", "ExecMainStartTimestamp"
            )
            runs.add(service["ExecMainStartTimestamp"])
            if len(runs - {""}) > 2 and service["SubState"] not in _IDLE:
                break  # runs take longer than the timer's interval, so the service may never be idle
            queued = service["Job"] not in ("", "0") and service["SubState"] != "auto-restart"
            if queued or service["SubState"] not in _IDLE:
                continue  # before ours has started, this is a run with the old settings
            if started:
                return _outcome(service)
            if service["SubState"] == "auto-restart":
                machine.run_as_root("systemctl", "stop", paths.service.name)
            machine.run_as_root("systemctl", "reset-failed", paths.service.name)  # also resets the start limit
            machine.run_as_root("systemctl", "start", "--no-block", paths.service.name)
            started = True
    return "running"


def _last_output(machine: Machine, unit: Path, *, as_root: bool = False) -> list[str]:
    with contextlib.suppress(RequorumError):
        match = "_SYSTEMD_INVOCATION_ID=" + machine.properties(unit, "InvocationID")["InvocationID"]
        return (machine.run_as_root if as_root else machine.run)("journalctl", "-qn30", "-ocat", match).splitlines()
    return []


def last_message(machine: Machine, paths: Paths) -> str:
    """Return what the last run said that it did, if the journal has it and this user may read it."""
    return " ".join(
        line[:200] for line in _last_output(machine, paths.service) if line.startswith(("Created backup", "No backup"))
    )


def run_problems(machine: Machine, paths: Paths, outcome: Outcome, *, as_root: bool = False) -> Iterator[Reason]:
    """Yield a problem if the last run failed or had warnings, with the run's own messages if they are readable."""
    if outcome not in ("failed", "warnings"):
        return
    lines = _last_output(machine, paths.service, as_root=as_root)
    messages = [line.partition(": ")[2][:400] for line in lines if line.startswith(("error: ", "warning: "))]
    detail = f" ({'; '.join(messages[-3:])})" if messages else ""
    failed = outcome == "failed"
    yield Reason(
        code="run-failed" if failed else "run-warned",
        text=f"{machine.name}: the last run {'failed' if failed else 'had warnings'}{detail}; see "
        f"`{shellwords.join(['journalctl', '-u', paths.service.name])}` there",
    )
