"""Use lsof to find the processes that are writing to files on a machine without /proc, such as a Mac."""

from __future__ import annotations

import os
from collections.abc import Sequence

from requorum.errors import RequorumError
from requorum.hosts.system import commands

_SECONDS = 30.0
_RUN = 'lsof -w -n -P -F pcfa -- "$@"; [ $? -le 1 ]'
"""The lsof command. Status 1 means either an error or that a file is not open, so callers must check standard error."""


def find_writers(paths: Sequence[str]) -> dict[int, str]:
    """Return the names of the other processes that have one of ``paths`` open for writing, keyed by pid.

    Raises RequorumError if lsof fails.
    """
    if not paths:
        return {}
    try:
        result = commands.run(["sh", "-c", _RUN, "sh", *paths], seconds=_SECONDS, tied=False)
        if result.err.strip():
            raise commands.ProgramError(["lsof"], "failed", result.err)
    except commands.ProgramError as err:
        raise RequorumError(
            f"cannot determine whether a process is writing to {paths[0]}: {err}",
            hint="check that lsof works on this machine, then rerun the command",
        ) from err
    names, pid, name = {}, 0, ""
    for line in result.out.splitlines():
        if line.startswith("p"):
            pid = int(line[1:])
        elif line.startswith("c"):
            name = line[1:]
        elif line in ("aw", "au") and pid != os.getpid():
            names[pid] = name
    return names
