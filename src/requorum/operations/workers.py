"""Query Kubernetes worker hosts, which are never surveyed and may number in the thousands."""

import time
from collections.abc import Callable, Mapping
from typing import TypeVar

from requorum.abridge import abridged
from requorum.errors import RequorumError, Unreachable
from requorum.hosts.connection import Connection
from requorum.hosts.ssh import known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.sweep import sweep
from requorum.operations.hosts import WAIT_STEP, HostSelection

R = TypeVar("R")


def ask(
    addresses: Mapping[str, Address], job: Callable[[Connection], R], at: HostSelection
) -> dict[str, R | Exception]:
    """Run a read-only ``job`` on each host, and return the result or exception by host name.

    Unknown host keys are passed to ``at.accept``. Unreachable hosts are retried for up to ``at.wait`` seconds.
    """
    if at.accept is not None:
        known_hosts.record(addresses, at.accept)
    password, deadline = at.password(), time.monotonic() + at.wait
    results = sweep(addresses, job, password)
    announced = False
    while time.monotonic() < deadline:
        missing = {name: addresses[name] for name, result in results.items() if isinstance(result, Unreachable)}
        if not missing:
            break
        if not announced:
            at.tell(f"waiting for {abridged([*missing])}")
            announced = True
        time.sleep(WAIT_STEP)
        results |= sweep(missing, job, password)
    return results


def describe(name: str, error: Exception) -> str:
    """Return an error's message and hint, without the leading host name."""
    hint = f" ({error.hint})" if isinstance(error, RequorumError) and error.hint else ""
    return str(error).removeprefix(f"{name}: ") + hint
