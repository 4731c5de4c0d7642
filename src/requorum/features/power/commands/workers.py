"""Query the Kubernetes worker hosts. They are not part of the survey, and there may be thousands of them."""

from collections.abc import Callable, Mapping
from typing import TypeVar

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.messages.long_lists import abridged
from requorum.base.runtime.polling import attempts
from requorum.hosts.connection import Connection
from requorum.hosts.ssh import known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.sweep import sweep
from requorum.operations.hosts import RETRY_SECONDS, HostSelection

R = TypeVar("R")


def query(
    addresses: Mapping[str, Address], job: Callable[[Connection], R], at: HostSelection
) -> dict[str, R | Exception]:
    """Run a read-only ``job`` on each host, and return the result or exception by host name.

    Unknown host keys are passed to ``at.accept``. Unreachable hosts are retried for up to ``at.wait`` seconds.
    """
    if at.accept is not None:
        known_hosts.confirm_new_keys(addresses, at.accept)
    password, pending = at.password(), addresses
    results: dict[str, R | Exception] = {}
    for attempt, remaining in enumerate(attempts(at.wait, RETRY_SECONDS)):
        results |= sweep(pending, job, password)
        pending = {name: addresses[name] for name, result in results.items() if isinstance(result, Unreachable)}
        if not pending:
            break
        if attempt == 0 and remaining:
            at.tell(f"waiting for {abridged([*pending])}")
    return results


def describe_error(name: str, error: Exception) -> str:
    """Return an error's message and hint, without the leading host name."""
    hint = f" ({error.advice.text})" if isinstance(error, RequorumError) and error.advice else ""
    return str(error).removeprefix(f"{name}: ") + hint
