"""Record a run's hooks in its journal, and store their output separately.

Journal lines about hooks are written and read only on the operator's machine, so that a host cannot cause a hook to be
skipped. These lines contain the hook's name and a digest of its command, but never the command or its output.
"""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from requorum.hosts.system import files
from requorum.inventory.hooks import Hook
from requorum.run.state.journal import FINISHED, Journal
from requorum.state import file_key

BEGIN, END = "hook begin", "hook end"
SUCCEEDED = "succeeded"


def begin(journal: Journal, hook: Hook, host: str) -> None:
    """Record the start of a hook. Raises RequorumError if the journal cannot be written."""
    journal.write(BEGIN, local_only=True, hook=hook.name, digest=_digest(hook), host=host)


def end(journal: Journal, hook: Hook, state: str, status: int | None) -> None:
    """Record the outcome of a hook. Raises RequorumError if the journal cannot be written."""
    journal.write(END, local_only=True, hook=hook.name, digest=_digest(hook), state=state, status=status)


def has_succeeded(journal: Journal, hook: Hook) -> bool:
    """Return whether a hook's last attempt succeeded, and its command and ``run_on`` have not changed since."""
    return _successes(journal).get(hook.name) == _digest(hook)


def pending(journal: Journal) -> tuple[str, ...]:
    """Return the names of the planned hooks that this machine has not yet run successfully."""
    succeeded = _successes(journal)
    return tuple(hook.name for hook in journal.plan.hooks if hook.name not in succeeded)


def due(journal: Journal) -> set[str]:
    """Return the names of the hooks that this machine is responsible for.

    If this machine finished the run or attempted a hook, return all planned or attempted hooks. Otherwise return an
    empty set, because the hooks may have run on another machine.
    """
    lines = list(_lines(journal))
    tried = {str(line.get("hook")) for line in lines if line.get("event") == BEGIN}
    if tried or any(line.get("event") == FINISHED for line in lines):
        return tried | {hook.name for hook in journal.plan.hooks}
    return set()


def outstanding(journal: Journal) -> set[str]:
    """Return the names of the hooks that this machine is responsible for and that have not succeeded."""
    return due(journal) - set(_successes(journal))


def _successes(journal: Journal) -> dict[str, str]:
    """Return a mapping from hook name to digest, for the hooks whose last attempt succeeded."""
    digests: dict[str, str] = {}
    for line in _lines(journal):
        with contextlib.suppress(LookupError, TypeError):
            if line["event"] == BEGIN:
                digests.pop(line["hook"], None)
            elif line["event"] == END and line["state"] == SUCCEEDED:
                digests[line["hook"]] = line["digest"]
    return digests


def _lines(journal: Journal) -> Iterator[dict[str, Any]]:
    """Yield the valid lines of the local journal file."""
    with contextlib.suppress(OSError):
        for raw in files.read_file(journal.path).splitlines():
            with contextlib.suppress(ValueError):
                if isinstance(line := json.loads(raw), dict):
                    yield line


def _digest(hook: Hook) -> str:
    return file_key(hook.run_on, *hook.command)


def save_output(journal: Journal, hook: Hook, output: str) -> str:
    """Save a hook's output to a private file, replacing any earlier output.

    Return the path, or an empty string if there is no output or the file cannot be written.
    """
    path = _output_directory(journal) / f"{hook.name}.log"
    sanitized = "".join(char if char.isprintable() or char in "\n\t" else "\ufffd" for char in output)  # safe to cat
    with contextlib.suppress(OSError):
        path.unlink(missing_ok=True)
        if output:
            files.make_dir(path.parent)
            files.write_durably(path, sanitized.encode())
            return str(path)
    return ""


def remove_output(journal: Journal) -> None:
    """Delete the output of all hooks, which may contain secrets."""
    files.remove_created(_output_directory(journal))


def _output_directory(journal: Journal) -> Path:
    return journal.directory / "hook-output"
