"""Temporary directories for copies of a cluster's data, which must not outlive the process.

Invariant: every directory that exists is in ``_OPEN``, because it is added before it is created and dropped after it is
removed. So :func:`remove_all` finds it, wherever a signal interrupted the code that owned it.
"""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

_OPEN: set[Path] = set()
_ATTEMPTS = 3
"""How often to remove a directory in which another thread may still create files."""


@contextlib.contextmanager
def create(prefix: str, parent: Path | None = None) -> Iterator[Path]:
    """Yield a new directory with mode 0700, and remove it afterward. Its name ends with 16 hexadecimal digits."""
    path = Path(parent or tempfile.gettempdir()).absolute() / f"{prefix}{os.urandom(8).hex()}"
    _OPEN.add(path)
    try:
        path.mkdir(0o700)
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)
        _OPEN.discard(path)


def remove_all() -> None:
    """Remove this process's directories, just before it exits without waiting for their owners."""
    for _ in range(_ATTEMPTS):
        for path in [*_OPEN]:
            shutil.rmtree(path, ignore_errors=True)
