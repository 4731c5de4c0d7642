"""The machines themselves: switched off in their order, and woken."""

import contextlib
import os
import shlex
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from requorum.errors import RequorumError, Unreachable, UsageError
from requorum.hosts import machine, programs
from requorum.hosts.channel import Lost
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.everywhere import at_once, in_time
from requorum.inventory.inventory import Host
from requorum.operations.hosts import Where
from requorum.procedures import shutdown
from requorum.procedures.values import Plan
from requorum.reasons import Reason, add_warnings
from requorum.reports.power import Shutdown

OFF_SECONDS = 180.0
"""So long a wave of hosts may take to go: kubelet's graceful shutdown, and storage that is unmounted."""
WAKE_SECONDS = 60.0
LEAST_SECONDS = 2.0


def silent(hosts: Sequence[Host], ask: Callable[[Host], object], seconds: float) -> dict[str, str]:
    """Those of some hosts that do not answer a question in so many seconds, and why."""

    def why(host: Host) -> str:
        try:
            in_time(lambda: ask(host), seconds)
        except (RequorumError, OSError) as err:
            return str(err).removeprefix(f"{host.name}: ")
        return ""

    return {host.name: reason for host, reason in zip(hosts, at_once(why, hosts), strict=True) if reason}


def power_off(plan: Plan, connections: Connections, at: Where, report: Shutdown, deadline: float) -> Shutdown:
    """Switch a plan's hosts off, wave by wave, by a ``deadline`` on the monotonic clock. Returns the report with
    what came of it."""
    addresses = {host.name: host.address for host in plan.power.workers}
    wanted = {*report.safe, *plan.power.shared, *(part.host for part in report.left)}
    waves = [[name for name in wave if name in wanted] for wave in shutdown.waves(plan)]
    faults: dict[str, str] = {}
    own: list[Connection] = []
    with Connections(addresses, at.password(), at.tell) as workers:
        for number, wave in enumerate(waves):
            at.tell(f"switching off {', '.join(wave)}")
            seconds = max(min(OFF_SECONDS, (deadline - time.monotonic()) / (len(waves) - number)), LEAST_SECONDS)
            ways = [(workers if name in addresses else connections)[name] for name in wave]
            faults.update(zip(wave, at_once(partial(_off, seconds=seconds, own=own), ways), strict=True))
        try:
            for host in own[:1]:
                machine.power_off(host, later=True)
        except (RequorumError, programs.ProgramError) as err:
            faults |= {host.name: str(err) for host in own}
            own.clear()
    return add_warnings(
        replace(
            report,
            safe=tuple(name for name in report.safe if faults.get(name)),
            off=tuple(name for name, why in faults.items() if not why and name not in {host.name for host in own}),
            last=own[0].name if own else "",
        ),
        *(
            Reason(code="host-not-off", subject=name, text=f"{name} was not seen to go off: {why}")
            for name, why in faults.items()
            if why
        ),
    )


def _off(host: Connection, *, seconds: float, own: list[Connection]) -> str:
    """Why a host is not known to be going; empty where it is. This very machine is only added to ``own``."""
    deadline = time.monotonic() + seconds

    def go() -> str:
        if machine.is_this_one(host):
            own.append(host)
            return ""
        with contextlib.suppress(Lost, programs.Killed):
            machine.power_off(host)
        while time.monotonic() < deadline:
            try:
                host.call(programs.run, ["sleep", "1"], seconds=machine.SECONDS)
            except (Unreachable, programs.Killed):
                return ""
        return "it was told to, and still answers"

    try:
        return in_time(go, seconds)
    except (RequorumError, OSError, programs.ProgramError) as err:
        return str(err).removeprefix(f"{host.name}: ")


def wake(command: str, hosts: Sequence[Host]) -> list[str]:
    """Run the operator's command on this machine for each host, ``{host}`` and ``{address}`` filled in. Returns what failed."""
    try:
        words = shlex.split(command)
    except ValueError as err:
        raise UsageError(f"--wake cannot be read: {err}", hint="quote it as for a shell") from err

    def one(host: Host) -> str:
        argv = [word.replace("{host}", host.name).replace("{address}", host.address.host) for word in words]
        try:
            programs.run(argv, seconds=WAKE_SECONDS, env=os.environ)
        except programs.ProgramError as err:
            return f"{host.name} may not have been woken: {err}"
        return ""

    return [*filter(None, at_once(one, hosts if words else ()))]
