"""The machines themselves: switched off in their order, and woken."""

import contextlib
import os
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from requorum.abridge import FIRST, abridged
from requorum.errors import RequorumError, Unreachable, UsageError
from requorum.hosts import machine
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.credentials import masked
from requorum.hosts.parallel import call_with_timeout, parallel_map, process_limit
from requorum.hosts.rpc.client import Lost
from requorum.hosts.ssh import client
from requorum.hosts.ssh.address import Address
from requorum.hosts.sweep import sweep
from requorum.hosts.system import commands
from requorum.inventory.inventory import Host
from requorum.operations import workers
from requorum.operations.hosts import HostSelection
from requorum.procedures import shutdown
from requorum.procedures.model import Plan
from requorum.reasons import Reason, add_warnings
from requorum.reports.power import Shutdown

OFF_SECONDS = 180.0
"""So long a wave of hosts may take to go: kubelet's graceful shutdown, and storage that is unmounted."""
WAKE_SECONDS = 60.0
LEAST_SECONDS = 2.0
WAKE_PROCESSES = 64
_STILL_ON = "it was told to, and still answers"


def silent(hosts: Sequence[Host], ask: Callable[[Host], object], seconds: float) -> dict[str, str]:
    """Those of some hosts that do not answer a question in so many seconds, and why."""

    def why(host: Host) -> str:
        try:
            call_with_timeout(lambda: ask(host), seconds)
        except (RequorumError, OSError) as err:
            return str(err).removeprefix(f"{host.name}: ")
        return ""

    return {host.name: reason for host, reason in zip(hosts, parallel_map(why, hosts), strict=True) if reason}


def power_off(plan: Plan, connections: Connections, at: HostSelection, report: Shutdown, deadline: float) -> Shutdown:
    """Switch a plan's hosts off, wave by wave, by a ``deadline`` on the monotonic clock. Returns the report with
    what came of it."""
    addresses = {host.name: host.address for host in plan.power.workers}
    wanted = {*report.safe, *plan.power.shared, *(part.host for part in report.left)}
    waves = [[name for name in wave if name in wanted] for wave in shutdown.waves(plan)]
    faults: dict[str, str] = {}
    own: list[str] = []
    for number, wave in enumerate(waves):
        at.tell(f"switching off {abridged(wave)}")
        share = max((deadline - time.monotonic()) / (len(waves) - number), LEAST_SECONDS)
        if addresses.keys() >= set(wave):
            faults |= _workers_off({name: addresses[name] for name in wave}, at.password(), share, own)
        else:
            switch_off = partial(_off, seconds=min(OFF_SECONDS, share), own=own)
            faults.update(zip(wave, parallel_map(switch_off, [connections[name] for name in wave]), strict=True))
    if own:
        with Connections({name: addresses[name] for name in own if name in addresses}, at.password(), at.tell) as extra:
            try:
                machine.power_off((extra if own[0] in addresses else connections)[own[0]], later=True)
            except (RequorumError, commands.ProgramError) as err:
                faults |= dict.fromkeys(own, str(err))
                own.clear()
    return add_warnings(
        replace(
            report,
            safe=tuple(name for name in report.safe if faults.get(name)),
            off=tuple(name for name, why in faults.items() if not why and name not in own),
            last=own[0] if own else "",
        ),
        *(
            Reason(code="host-not-off", subject=name, text=f"{name} was not seen to go off: {why}")
            for name, why in faults.items()
            if why
        ),
    )


def _off(host: Connection, *, seconds: float, own: list[str]) -> str:
    """Switch a host off. Return why it was not seen to go, or an empty string."""
    deadline = time.monotonic() + seconds
    try:
        return call_with_timeout(lambda: _await_disconnect(host, deadline) if _request_off(host, own) else "", seconds)
    except (RequorumError, OSError, commands.ProgramError) as err:
        return str(err).removeprefix(f"{host.name}: ")


def _request_off(host: Connection, own: list[str]) -> bool:
    """Tell a host to switch off. If it is this machine, only add it to ``own`` and return False."""
    if machine.is_this_one(host):
        own.append(host.name)
        return False
    with contextlib.suppress(Lost, commands.Killed):
        machine.power_off(host)
    return True


def _await_disconnect(host: Connection, deadline: float) -> str:
    while time.monotonic() < deadline:
        try:
            host.call(commands.run, ["sleep", "1"], seconds=machine.SECONDS)
        except (Unreachable, commands.Killed):
            return ""
    return _STILL_ON


def _workers_off(addresses: Mapping[str, Address], password: str, seconds: float, own: list[str]) -> dict[str, str]:
    """Switch workers off within ``seconds``. Return for each why it was not seen to go, or an empty string.

    If there are more workers than connections, waiting for one would delay the request to the next. All are then told
    first, and polled afterwards.
    """
    deadline = time.monotonic() + seconds
    stay_connected = len(addresses) <= process_limit()
    faults: dict[str, str] = {}

    def job(host: Connection) -> str:
        if not _request_off(host, own):
            return ""
        faults[host.name] = "it was told to, and the time ran out"
        return _await_disconnect(host, time.monotonic() + OFF_SECONDS) if stay_connected else faults[host.name]

    results = sweep(addresses, job, password, deadline)
    pending = {} if stay_connected else {name: addresses[name] for name in faults}
    for name, result in results.items():
        if name not in faults or not isinstance(result, TimeoutError):
            faults[name] = str(result).removeprefix(f"{name}: ")
    give_up = min(deadline, time.monotonic() + OFF_SECONDS)
    while pending and time.monotonic() < give_up:
        for name, result in sweep(pending, lambda _: _STILL_ON, password, deadline).items():
            if isinstance(result, client.NoAnswer):
                faults[name] = ""
                del pending[name]
            elif isinstance(result, str):
                faults[name] = result
            elif not isinstance(result, TimeoutError):
                faults[name] = f"it was told to, but the check failed: {workers.describe(name, result)}"
        time.sleep(min(max(give_up - time.monotonic(), 0), 1) if pending else 0)
    return {name: faults[name] for name in addresses}


def wake_unreachable(command: str, hosts: Sequence[Host], at: HostSelection) -> None:
    """Run :func:`wake` for the hosts that cannot be reached, and report what failed."""
    results = sweep({host.name: host.address for host in hosts}, lambda _: None, at.password())
    errors = {name: error for name, error in results.items() if error is not None}
    at.tell(f"waking {abridged([*errors]) or 'nobody: every host answers'}")
    doubts = [
        f"{name} may be on already: {workers.describe(name, error)}"
        for name, error in errors.items()
        if not isinstance(error, client.NoAnswer)
    ]
    for warnings in (doubts, wake(command, [host for host in hosts if host.name in errors])):
        for warning in warnings[:FIRST]:
            at.tell(f"warning: {warning}")
        if warnings[FIRST:]:
            at.tell(f"warning: likewise {len(warnings) - FIRST:,} more")


def wake(command: str, hosts: Sequence[Host]) -> list[str]:
    """Run the operator's command on this machine for each host, ``{host}`` and ``{address}`` filled in. Returns what failed."""
    try:
        words = shlex.split(command)
    except ValueError as err:
        raise UsageError(f"--wake cannot be read: {err}", hint="quote it as for a shell") from err

    def one(host: Host) -> str:
        argv = [word.replace("{host}", host.name).replace("{address}", host.address.host) for word in words]
        try:
            commands.run(argv, seconds=WAKE_SECONDS, env=os.environ)
        except commands.ProgramError as err:
            return f"{host.name} may not have been woken: {masked(str(err), os.environ)}"
        return ""

    return [*filter(None, parallel_map(one, hosts if words else (), limit=process_limit(WAKE_PROCESSES)))]
