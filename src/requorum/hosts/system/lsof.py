"""Find the processes that write to files on a machine without /proc. macOS ships lsof."""

from __future__ import annotations

import os
from collections.abc import Sequence

from requorum.errors import RequorumError
from requorum.hosts.system import commands

_SECONDS = 30.0
_RUN = 'lsof -w -n -P -F pcfa -- "$@"; [ $? -le 1 ]'
"""lsof exits with 1 if one of the files is not open, and also after an error. Only standard error tells those apart."""


def writers(paths: Sequence[str]) -> dict[int, str]:
    """Return the name of each other process that has one of ``paths`` open for writing, by pid. Raises RequorumError."""
    if not paths:
        return {}
    try:
        done = commands.run(["sh", "-c", _RUN, "sh", *paths], seconds=_SECONDS, tied=False)
        if done.err.strip():
            raise commands.ProgramError(["lsof"], "failed", done.err)
    except commands.ProgramError as err:
        raise RequorumError(
            f"cannot tell whether a process is writing to {paths[0]}: {err}",
            hint="check that lsof works on this machine, then rerun the command",
        ) from err
    found, pid, name = {}, 0, ""
    for line in done.out.splitlines():
        if line.startswith("p"):
            pid = int(line[1:])
        elif line.startswith("c"):
            name = line[1:]
        elif line in ("aw", "au") and pid != os.getpid():
            found[pid] = name
    return found
