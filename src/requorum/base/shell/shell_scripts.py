"""Load the shell scripts in each package's ``scripts`` directory. This module also runs on the hosts."""

from __future__ import annotations

import functools
import os
import sys
from typing import Any

_PACKAGE = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))


@functools.lru_cache(maxsize=None)
def load(path: str) -> str:
    """Return the text of a script for ``sh -c``. ``path`` is relative to the ``requorum`` package.

    A line of the form ``. PATH.sh`` is replaced by that script, because a host has no files to source. Comment lines, blank
    lines and indentation are removed to keep the command line short, so a multi-line string must not depend on them.
    """
    loader: Any = sys.modules[__name__].__spec__.loader  # type: ignore[union-attr]
    try:
        source = loader.get_data(os.path.join(_PACKAGE, path))  # on a host, this reads from the bundle
    except OSError as err:  # callers would mistake an OSError for a missing file on the host
        raise ImportError(f"cannot load requorum's script {path}: {err}") from err
    return "".join(
        load(line[2:]) if line.startswith(". ") and line.endswith(".sh") else f"{line}\n"
        for line in map(str.strip, source.decode().splitlines())
        if line and not line.startswith("#")
    )
