"""Record a run's hooks in its journal, and store their output separately.

The inventory that defines the hooks is recorded too, so that ``resume RUN`` and ``hooks RUN`` work without -i.

Journal lines about hooks are written and read only on the operator's machine, so that a host cannot cause a hook to be
skipped. These lines contain the hook's name and a digest of its command, but never the command or its output.

A plan is copied to the hosts and may be fetched from them, so it is not trusted to supply hook commands or to name the
inventory. The inventory's location is therefore stored only on the operator's machine.
"""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from requorum.base.runtime.state import file_key, state_directory
from requorum.base.serialization import decoding
from requorum.hosts.system import files
from requorum.inventory.hooks import Hook, Origin
from requorum.inventory.inventory import Inventory
from requorum.plans.model import Plan, PlanHook
from requorum.runs.state.journal import FINISHED, Journal, is_run_name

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


def with_hooks(plan: Plan, inventory: Inventory) -> Plan:
    """Return the plan with the inventory's hooks added for display, and record which inventory they came from."""
    remember_inventory(plan.run, inventory)
    listed = tuple(
        PlanHook(name=hook.name, run_on=hook.run_on, seconds=hook.seconds, command=hook.command)
        for hook in inventory.after_recovery.hooks
    )
    return replace(plan, hooks=listed)


def without_commands(plan: Plan) -> Plan:
    """Return the plan without its hook commands, for storage.

    The plan is copied to hosts and evidence files, and a hook's arguments may be confidential.
    """
    return replace(plan, hooks=tuple(replace(hook, command=()) for hook in plan.hooks))


def remember_inventory(run: str, inventory: Inventory) -> None:
    """Record the location of a run's inventory, if the inventory defines hooks.

    A write error is ignored, because the operator can still pass the inventory to later commands with ``-i``.
    """
    if inventory.after_recovery.hooks and is_run_name(run):
        with contextlib.suppress(OSError):
            files.make_dir(_path(run).parent)
            files.write_durably(_path(run), msgspec.json.encode(inventory.after_recovery.origin))


def recall_inventory(run: str) -> Origin | None:
    """Return the inventory reference that :func:`remember_inventory` recorded for a run, or None."""
    try:
        return decoding.from_json(files.read_file(_path(run)), Origin) if is_run_name(run) else None
    except (OSError, ValueError, msgspec.DecodeError):
        return None


def _path(run: str) -> Path:
    return state_directory() / "hook-inventories" / f"{run}.json"
