"""Run a short job on up to thousands of hosts, with a bounded number of processes, threads and file descriptors.

Each host gets one login and one root shell, which is closed after the job. No agent is sent, so the job can call only
functions that work without Python.
"""

import contextlib
import math
import os
import signal
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from requorum.base.errors import RequorumError
from requorum.hosts import activity, trace
from requorum.hosts.connection import Connection, LocalConnection, socket_directory
from requorum.hosts.parallel import parallel_map, process_limit
from requorum.hosts.remote import HELLO_SECONDS
from requorum.hosts.shell.connection import Shell
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client, logins
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import commands

R = TypeVar("R")


def sweep(
    addresses: Mapping[str, Address], job: Callable[[Connection], R], password: str, deadline: float = math.inf
) -> dict[str, R | Exception]:
    """Run ``job`` on every host, and return each host's result or error.

    ``deadline`` is a time on the monotonic clock. Hosts that have not finished by then get a TimeoutError.

    If waiting for dead hosts could use up the available time, two passes are made. The first uses a short connect
    timeout. The second retries unresponsive hosts for up to half of the remaining time. A host whose retry runs out of
    time keeps its original error.
    """
    limit = process_limit()
    settings = _Settings(password=password, deadline=deadline)

    def visit(names: Sequence[str], pass_settings: _Settings) -> dict[str, R | Exception]:
        outcomes = parallel_map(lambda name: _visit(name, addresses[name], job, pass_settings), names, limit=limit)
        return dict(zip(names, outcomes, strict=True))

    seconds_per_host = (deadline - time.monotonic()) / 2 * limit / max(len(addresses), 1)
    if len(addresses) <= limit or seconds_per_host >= client.CONNECT_SECONDS:
        return visit([*addresses], settings)
    results = visit([*addresses], replace(settings, connect_seconds=seconds_per_host, retry_seconds=seconds_per_host))
    unresponsive = [
        name for name, result in results.items() if isinstance(result, client.NoResponse | client.LoginDropped)
    ]
    retried = visit(unresponsive, replace(settings, deadline=(time.monotonic() + deadline) / 2))
    return results | {name: result for name, result in retried.items() if not isinstance(result, TimeoutError)}


@dataclass(frozen=True, slots=True, kw_only=True)
class _Settings:
    password: str = field(repr=False)
    deadline: float
    connect_seconds: float = client.CONNECT_SECONDS
    retry_seconds: float = math.inf


def _visit(name: str, address: Address, job: Callable[[Connection], R], settings: _Settings) -> R | Exception:
    result: R | Exception
    if time.monotonic() >= settings.deadline:
        return TimeoutError("timed out before the host was contacted")
    try:
        with contextlib.ExitStack() as cleanup, activity.waiting(name, lambda: "ssh"):
            result = job(LocalConnection(name) if address.local else _connect(name, address, settings, cleanup))
    except (RequorumError, OSError, commands.ProgramError) as err:
        result = err.with_traceback(None)  # thousands of tracebacks would keep their sessions in memory
    # Discard a late result: the job cannot distinguish a session killed at the deadline from a host that went down.
    return result if time.monotonic() < settings.deadline else TimeoutError("timed out")


def _connect(name: str, address: Address, settings: _Settings, cleanup: contextlib.ExitStack) -> Shell:
    def log_in(script: str, args: Sequence[str]) -> client.Session:
        command = client.as_root(script, args, password=bool(settings.password))
        with contextlib.ExitStack() as attempt:
            control = Path(attempt.enter_context(socket_directory()), "0")
            timeout = math.ceil(max(settings.connect_seconds, logins.LIMITER.overdue_seconds))
            argv = client.client_args(address, control, master=True, overrides=[f"ConnectTimeout={timeout}"])
            trace.log_command("this machine", argv)
            session = logins.start(
                address, lambda: client.Session(argv, command, settings.password), control, settings.deadline
            )
            attempt.callback(session.end)
            attempt.callback(_kill, session)
            if math.isfinite(settings.deadline):
                timer = threading.Timer(settings.deadline - time.monotonic(), _kill, [session])
                timer.start()
                attempt.callback(timer.cancel)
            if session.wait_for_start(HELLO_SECONDS):
                cleanup.enter_context(attempt.pop_all())
                return session
        raise session.failure(name, address)

    def opener(script: str, args: Sequence[str]) -> client.Session:
        retry_deadline = min(settings.deadline, time.monotonic() + settings.retry_seconds)
        return logins.retry_dropped(lambda: log_in(script, args), retry_deadline)

    shells = RootShells(name, opener)
    shells.prepare()
    return Shell(name, opener, shells)


def _kill(session: client.Session) -> None:
    """Kill ssh and its proxy command, which would otherwise wait minutes for a dead host."""
    with contextlib.suppress(OSError):
        os.killpg(session.process.pid, signal.SIGKILL)
