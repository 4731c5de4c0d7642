"""Wait on a host for something there, so that the operator's machine need not poll over a slow link.

Each function returns as soon as its condition holds, and otherwise after ``seconds``. The caller then looks for an
interrupt or a failure, and calls again.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from requorum.base.runtime.polling import attempts, wait_until
from requorum.hosts.system import files, net, processes
from requorum.hosts.timeouts import composite

TURN_SECONDS = 1.0


@composite
def wait_for_data(paths: Sequence[Path], seconds: float) -> bool:
    """Return whether one of the files is not empty."""
    return bool(wait_until(lambda: any(map(files.read_size_or_zero, paths)), seconds, 0.01))


def wait_for_port(url: str, seconds: float) -> bool:
    """Return whether a URL accepts connections. etcd then keeps a request waiting until it has a leader."""
    return bool(wait_until(lambda: net.probe_port(url), seconds, 0.02))


def wait_for_program(names: Sequence[str], seconds: float) -> bool:
    """Return whether a process runs one of the programs."""

    def is_running() -> bool:
        return any(Path(word).name in names for it in processes.list_processes() for word in it.words[:1])

    return bool(wait_until(is_running, seconds, 0.1))


def wait_for_apiserver(url: str, identities: Sequence[Sequence[str]], seconds: float) -> str:
    """Return why an API server is not ready, or an empty string."""
    problem = ""
    for _ in attempts(seconds, 0.25):
        if not (problem := net.diagnose_apiserver(url, identities)):
            break
    return problem


def wait_for_peer(url: str, path: str, tls: Sequence[str], headers: dict[str, str], seconds: float) -> bool:
    """Return whether a member serves its peers. Raises OSError like :func:`requorum.hosts.system.net.ask_peer`."""
    return bool(wait_until(lambda: net.ask_peer(url, path, tls, headers), seconds, 0.05))
