"""Record which inventory defines the hooks of a run, so that ``resume RUN`` and ``hooks RUN`` work without -i.

A plan is copied to the hosts and may be fetched from them, so it is not trusted to supply hook commands or to name the
inventory. The inventory's location is therefore stored only on the operator's machine.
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
from requorum.state import state_directory


def with_hooks(plan: Plan, inventory: Inventory) -> Plan:
    """Return the plan with the inventory's hooks added for display, and record which inventory they came from."""
    remember(plan.run, inventory)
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


def remember(run: str, inventory: Inventory) -> None:
    """Record the location of a run's inventory, if the inventory defines hooks.

    A write error is ignored, because the operator can still pass the inventory to later commands with ``-i``.
    """
    if inventory.after_recovery.hooks and is_run_name(run):
        with contextlib.suppress(OSError):
            files.make_dir(_path(run).parent)
            files.write_durably(_path(run), msgspec.json.encode(inventory.after_recovery.origin))


def recall(run: str) -> Origin | None:
    """Return the inventory reference that :func:`remember` recorded for a run, or None."""
    try:
        return decoding.from_json(files.read_file(_path(run)), Origin) if is_run_name(run) else None
    except (OSError, ValueError, msgspec.DecodeError):
        return None


def _path(run: str) -> Path:
    return state_directory() / "hook-inventories" / f"{run}.json"
