"""Remember which of the operator's inventories has the hooks of a run.

A plan is copied to the hosts and may be fetched from them, so it neither supplies a hook's command nor names the inventory.
Only this record does, and it never leaves the operator's machine. It lets ``resume RUN`` and ``hooks RUN`` work without -i.
"""

import contextlib
from dataclasses import replace
from pathlib import Path

import msgspec

from requorum import decoding
from requorum.hosts.system import files
from requorum.inventory.hooks import Origin
from requorum.inventory.inventory import Inventory
from requorum.procedures.model import Plan, PlanHook
from requorum.run.state.journal import is_run_name
from requorum.state import state_folder


def with_hooks(plan: Plan, inventory: Inventory) -> Plan:
    """List the inventory's hooks in a new plan, for display, and remember the inventory."""
    remember(plan.run, inventory)
    listed = tuple(
        PlanHook(name=hook.name, run_on=hook.run_on, seconds=hook.seconds, command=hook.command)
        for hook in inventory.after_recovery.hooks
    )
    return replace(plan, hooks=listed)


def without_commands(plan: Plan) -> Plan:
    """Return the plan as a run stores it. Hosts and evidence files get a copy, and an argument may be confidential."""
    return replace(plan, hooks=tuple(replace(hook, command=()) for hook in plan.hooks))


def remember(run: str, inventory: Inventory) -> None:
    """Record the inventory of a run if it has hooks. A failure only means that a later command needs -i."""
    if inventory.after_recovery.hooks and is_run_name(run):
        with contextlib.suppress(OSError):
            files.make_dir(_path(run).parent)
            files.write_durably(_path(run), msgspec.json.encode(inventory.after_recovery.origin))


def recall(run: str) -> Origin | None:
    """Return what :func:`remember` recorded, if anything."""
    try:
        return decoding.from_json(files.read_file(_path(run)), Origin) if is_run_name(run) else None
    except (OSError, ValueError, msgspec.DecodeError):
        return None


def _path(run: str) -> Path:
    return state_folder() / "hook-inventories" / f"{run}.json"
