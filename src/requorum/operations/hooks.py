"""Run the after-recovery hooks of a finished run that failed, or never ran."""

from requorum.errors import UsageError
from requorum.inventory.hooks import ANSIBLE_VARIABLE, KEY
from requorum.operations import after_recovery, hosts
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from requorum.reports.hooks import Hooks
from requorum.run.hooks import origin
from requorum.run.state import journal as journals
from requorum.run.state import takeover


def run_hooks(
    run: str, at: HostSelection, operator: Operator, *, repeat: bool = False, ready_seconds: float = 30.0
) -> Hooks:
    """Run the inventory's hooks from the first one that has not succeeded; with ``repeat``, run all of them.

    Waits ``ready_seconds`` for one API server. A run of another machine is fetched from the hosts if ``at`` names them.
    Raises UsageError unless the run is a finished recovery or startup and the inventory has hooks.
    """
    if not journals.known_here(run) and at.given:
        with hosts.opened(at) as world:
            takeover.fetch(run, world.inventory, world.connections, world.programs.folder if world.programs else "")
            origin.remember(run, world.inventory)
    plan = journals.load_plan(run)
    if plan.kind in ("replace member", "shutdown"):
        raise UsageError(
            f"run {run} is of the kind '{plan.kind}'; hooks follow only a recovery or a startup",
            hint="requorum runs lists the runs",
        )
    inventory = after_recovery.inventory_of(plan, at)
    if not inventory.after_recovery.hooks:
        raise UsageError(
            f"{inventory.path} has no hooks for the cluster {inventory.cluster}",
            hint=f"list them under {KEY}, or in the Ansible variable {ANSIBLE_VARIABLE}",
        )
    return after_recovery.run(plan, inventory, at, operator, need_all=False, wait=ready_seconds, repeat=repeat)
