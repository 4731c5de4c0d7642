"""Run the failed or pending after-recovery hooks of a finished run."""

from requorum.base.errors import UsageError
from requorum.inventory.hooks import ANSIBLE_VARIABLE, KEY
from requorum.operations import after_recovery, hosts
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from requorum.reports.hooks import Hooks
from requorum.runs.hooks import journal
from requorum.runs.state import journal as journals
from requorum.runs.state import takeover

__all__ = ["run_hooks"]


def run_hooks(
    run: str, at: HostSelection, operator: Operator, *, repeat: bool = False, ready_seconds: float = 30.0
) -> Hooks:
    """Run the inventory's hooks for a finished run, starting at the first that has not succeeded.

    - ``at``: selects the inventory; if this machine has no record of the run, the run is fetched from the hosts
    - ``repeat``: also rerun the hooks that have already succeeded
    - ``ready_seconds``: maximum time to wait for one API server to become ready

    Raises UsageError unless the run is a finished recovery or startup and the inventory has hooks.
    """
    if not journals.exists_locally(run) and at.given:
        with hosts.open_cluster(at) as access:
            takeover.fetch(run, access.inventory, access.connections, access.programs.folder if access.programs else "")
            journal.remember_inventory(run, access.inventory)
    plan = journals.load_plan(run)
    if plan.kind in ("replace member", "shutdown"):
        raise UsageError(
            f"run {run} is a '{plan.kind}' run, but hooks apply only to recoveries and startups",
            hint="run `requorum runs` to list the runs",
        )
    inventory = after_recovery.load_hook_inventory(plan, at)
    if not inventory.after_recovery.hooks:
        raise UsageError(
            f"{inventory.path} defines no hooks for cluster {inventory.cluster}",
            hint=f"define hooks under {KEY}, or in the Ansible variable {ANSIBLE_VARIABLE}",
        )
    return after_recovery.run_pending(plan, inventory, at, operator, need_all=False, wait=ready_seconds, repeat=repeat)
