"""Power hosts off in a safe order, and power them on again."""

import contextlib
import os
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from requorum.base.errors import RequorumError, Unreachable, UsageError
from requorum.base.messages.long_lists import FIRST, abridged
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.runtime.polling import attempts
from requorum.features.power.commands import workers
from requorum.features.power.plans import shutdown
from requorum.hosts import machine
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.credentials import mask_passwords
from requorum.hosts.parallel import call_with_timeout, parallel_map, process_limit
from requorum.hosts.rpc.client import ConnectionLost
from requorum.hosts.ssh import client
from requorum.hosts.ssh.address import Address
from requorum.hosts.sweep import sweep
from requorum.hosts.system import commands
from requorum.inventory.inventory import Host
from requorum.operations.hosts import HostSelection
from requorum.plans.model import Plan
from requorum.reports.power import Shutdown

POWER_OFF_SECONDS = 180.0
"""Maximum time for a group of hosts to power off, including kubelet's graceful shutdown and unmounting storage."""
WAKE_SECONDS = 60.0
MIN_WAVE_SECONDS = 2.0
WAKE_PROCESSES = 64
_STILL_ON = "the host still responds after the power-off request"


def unresponsive_hosts(hosts: Sequence[Host], ask: Callable[[Host], object], seconds: float) -> dict[str, str]:
    """Call ``ask`` for each host, and return an error message for each host where it fails or exceeds ``seconds``."""

    def probe(host: Host) -> str:
        try:
            call_with_timeout(lambda: ask(host), seconds)
        except (RequorumError, OSError) as err:
            return str(err).removeprefix(f"{host.name}: ")
        return ""

    return {host.name: reason for host, reason in zip(hosts, parallel_map(probe, hosts), strict=True) if reason}


def power_off(plan: Plan, connections: Connections, at: HostSelection, report: Shutdown, deadline: float) -> Shutdown:
    """Power off a plan's hosts one group at a time, and return ``report`` updated with the results.

    ``deadline`` is a ``time.monotonic()`` value. Failures are reported as warnings.
    """
    addresses = {host.name: host.address for host in plan.power.workers}
    targets = {*report.safe, *plan.power.shared, *(part.host for part in report.left)}
    waves = [[name for name in wave if name in targets] for wave in shutdown.power_off_groups(plan)]
    faults: dict[str, str] = {}
    local_hosts: list[str] = []
    for number, wave in enumerate(waves):
        at.tell(f"powering off {abridged(wave)}")
        budget = max((deadline - time.monotonic()) / (len(waves) - number), MIN_WAVE_SECONDS)
        if addresses.keys() >= set(wave):
            faults |= _power_off_workers({name: addresses[name] for name in wave}, at.password(), budget, local_hosts)
        else:
            switch_off = partial(_power_off_host, seconds=min(POWER_OFF_SECONDS, budget), local_hosts=local_hosts)
            faults.update(zip(wave, parallel_map(switch_off, [connections[name] for name in wave]), strict=True))
    if local_hosts:
        with Connections(
            {name: addresses[name] for name in local_hosts if name in addresses}, at.password(), at.tell
        ) as extra:
            try:
                machine.power_off((extra if local_hosts[0] in addresses else connections)[local_hosts[0]], delayed=True)
            except (RequorumError, commands.ProgramError) as err:
                faults |= dict.fromkeys(local_hosts, str(err))
                local_hosts.clear()
    return add_warnings(
        replace(
            report,
            safe=tuple(name for name in report.safe if faults.get(name)),
            off=tuple(name for name, error in faults.items() if not error and name not in local_hosts),
            last=local_hosts[0] if local_hosts else "",
        ),
        *(
            Reason(code="host-not-off", subject=name, text=f"could not confirm that {name} powered off: {error}")
            for name, error in faults.items()
            if error
        ),
    )


def _power_off_host(host: Connection, *, seconds: float, local_hosts: list[str]) -> str:
    """Power off a host. Return an empty string on success, or the reason why the power-off is unconfirmed."""
    deadline = time.monotonic() + seconds
    try:
        return call_with_timeout(
            lambda: _await_disconnect(host, deadline) if _request_power_off(host, local_hosts) else "", seconds
        )
    except (RequorumError, OSError, commands.ProgramError) as err:
        return str(err).removeprefix(f"{host.name}: ")


def _request_power_off(host: Connection, local_hosts: list[str]) -> bool:
    """Ask a remote host to power off, and return True.

    If the host is this machine, defer the power-off: add the host to ``local_hosts`` and return False.
    """
    if machine.is_this_machine(host):
        local_hosts.append(host.name)
        return False
    with contextlib.suppress(ConnectionLost, commands.Killed):
        machine.power_off(host)
    return True


def _await_disconnect(host: Connection, deadline: float) -> str:
    while time.monotonic() < deadline:
        try:
            host.call(commands.run, ["sleep", "1"], seconds=machine.COMMAND_SECONDS)
        except (Unreachable, commands.Killed):
            return ""
    return _STILL_ON


def _power_off_workers(
    addresses: Mapping[str, Address], password: str, seconds: float, local_hosts: list[str]
) -> dict[str, str]:
    """Power off the workers within ``seconds``, and return an error message for each (empty on success)."""
    deadline = time.monotonic() + seconds
    # With more workers than connections, waiting for one to go down would delay the rest, so poll afterward instead.
    stay_connected = len(addresses) <= process_limit()
    faults: dict[str, str] = {}

    def job(host: Connection) -> str:
        if not _request_power_off(host, local_hosts):
            return ""
        faults[host.name] = "the power-off was requested, but requorum timed out before confirming it"
        return _await_disconnect(host, time.monotonic() + POWER_OFF_SECONDS) if stay_connected else faults[host.name]

    results = sweep(addresses, job, password, deadline)
    pending = {} if stay_connected else {name: addresses[name] for name in faults}
    for name, result in results.items():
        if name not in faults or not isinstance(result, TimeoutError):
            faults[name] = str(result).removeprefix(f"{name}: ")
    for remaining in attempts(min(deadline - time.monotonic(), POWER_OFF_SECONDS), 1) if pending else ():
        if not remaining:
            break
        for name, result in sweep(pending, lambda _: _STILL_ON, password, deadline).items():
            if isinstance(result, client.NoResponse):
                faults[name] = ""
                del pending[name]
            elif isinstance(result, str):
                faults[name] = result
            elif not isinstance(result, TimeoutError):
                faults[name] = (
                    "the power-off was requested, but the host's state could not be checked: "
                    f"{workers.describe_error(name, result)}"
                )
        if not pending:
            break
    return {name: faults[name] for name in addresses}


def wake_unreachable(command: str, hosts: Sequence[Host], at: HostSelection) -> None:
    """Run the wake ``command`` for each unreachable host, and report failures through ``at.tell``."""
    results = sweep({host.name: host.address for host in hosts}, lambda _: None, at.password())
    errors = {name: error for name, error in results.items() if error is not None}
    at.tell(f"hosts to wake: {abridged([*errors]) or 'none (all are reachable)'}")
    maybe_on = [
        f"{name} may already be powered on: {workers.describe_error(name, error)}"
        for name, error in errors.items()
        if not isinstance(error, client.NoResponse)
    ]
    for warnings in (maybe_on, wake(command, [host for host in hosts if host.name in errors])):
        for warning in warnings[:FIRST]:
            at.tell(f"warning: {warning}")
        if warnings[FIRST:]:
            at.tell(f"warning: similar warnings omitted: {len(warnings) - FIRST:,}")


def wake(command: str, hosts: Sequence[Host]) -> list[str]:
    """Run ``command`` on this machine once per host, and return a message for each failure.

    ``{host}`` and ``{address}`` in the command are substituted. Raises UsageError if the command cannot be parsed.
    """
    try:
        words = shlex.split(command)
    except ValueError as err:
        raise UsageError(
            f"cannot parse the --wake command: {err}",
            hint="check the command for unbalanced quotes or a trailing backslash",
        ) from err

    def wake_host(host: Host) -> str:
        argv = [word.replace("{host}", host.name).replace("{address}", host.address.host) for word in words]
        try:
            commands.run(argv, seconds=WAKE_SECONDS, env=os.environ)
        except commands.ProgramError as err:
            return f"the wake command failed for {host.name}, which may still be off: {mask_passwords(str(err), os.environ)}"
        return ""

    return [*filter(None, parallel_map(wake_host, hosts if words else (), limit=process_limit(WAKE_PROCESSES)))]
