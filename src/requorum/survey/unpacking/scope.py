"""Define how long age identities apply and unpacked backups are kept.

The state belongs to the process, because the survey and the steps of a run open backups from many threads. Every
command imports this module, so it must load quickly.
"""

import atexit
import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from requorum.errors import UsageError

_LOCK = threading.Lock()
_SCOPES: list[Sequence[Path]] = []
_CLEANUP = contextlib.ExitStack()
atexit.register(_CLEANUP.close)


@contextlib.contextmanager
def keeping_backups(identities: Sequence[Path] = ()) -> Iterator[None]:
    """Decrypt backups with ``identities`` inside the block. Unpacked backups are freed when the last such block ends.

    Raises UsageError if an identity is a key instead of a file name, because messages would reveal it.
    """
    if any(mark in str(path) for path in identities for mark in ("AGE-SECRET-KEY-", "PRIVATE KEY-----")):
        raise UsageError("--identity and REQUORUM_IDENTITY take a file name, not the key itself")
    with _LOCK:
        _SCOPES.append(identities)
    try:
        yield
    finally:
        with _LOCK:
            _SCOPES.remove(identities)
            if not _SCOPES:
                _CLEANUP.close()


def current_identities() -> tuple[Path, ...]:
    """Return the identity files of all open blocks."""
    with _LOCK:
        return tuple(dict.fromkeys(Path(path) for scope in _SCOPES for path in scope))


def at_end(callback: Callable[[], object]) -> None:
    """Call ``callback`` when the last block ends, or else when the process exits."""
    with _LOCK:
        _CLEANUP.callback(callback)
