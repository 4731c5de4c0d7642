"""Find the hosts of an existing run, so that commands that operate on it do not need an inventory."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.runtime.state import state_directory
from requorum.deployments.values import default_spec
from requorum.inventory import find
from requorum.inventory.backups import StoreSettings
from requorum.inventory.inventory import Host, Inventory
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.plans.model import Plan
from requorum.runs.state import journal as journals
from requorum.runs.state.journal import Journal
from requorum.runs.support.context import Context


def has_inventory(at: HostSelection) -> bool:
    """Return whether ``at`` specifies hosts or the current directory contains an inventory."""
    return at.given or any(Path(name).is_file() for name in find.DEFAULT_FILES)


def selection_for_run(run: str, at: HostSelection) -> HostSelection:
    """Return the host selection to use for a run.

    If ``at`` specifies no hosts and this machine has no record of the run, use the inventory in the current directory.
    """
    recorded = journals.is_run_name(run) and (state_directory() / "records" / run).is_dir()
    if at.given or journals.exists_locally(run) or recorded or not has_inventory(at):
        return at
    return replace(at, inventory_path=at.inventory().path)


def default_stores(plan: Plan, at: HostSelection) -> tuple[StoreSettings, ...]:
    """Return the stores of the inventory in the current directory, if it matches. A plan from a host names no server."""
    with contextlib.suppress(RequorumError):
        if plan.stores and not at.given and has_inventory(at) and _matches_plan(inventory := at.inventory(), plan):
            return inventory.backups.stores
    return ()


def make_context(journal: Journal, at: HostSelection) -> Context:
    """Return a context for inspecting a run's members. Missing etcd binaries on this machine are not an error."""
    assert journal.connections is not None
    binaries = None
    with contextlib.suppress(RequorumError):
        binaries = hosts.binaries_for_plan(journal.plan, at)
    return Context(journal=journal, connections=journal.connections, local_binaries=binaries, ask=lambda _: False)


@contextlib.contextmanager
def open_plan_cluster(plan: Plan, at: HostSelection, powered_off: Sequence[str] = ()) -> Iterator[ClusterAccess]:
    """Yield a :class:`ClusterAccess` for the plan's cluster.

    The hosts come from the first of these that applies:

    - the inventory given in ``at``
    - the inventory in the current directory, if it matches the plan
    - the hosts stored in the plan
    """
    if at.given or (has_inventory(at) and _matches_plan(at.inventory(), plan)):
        with hosts.open_cluster(at, powered_off) as access:
            yield access
        return
    with hosts.connect_to_plan_hosts(plan, at, powered_off) as connections:
        yield ClusterAccess(
            inventory=inventory_from_plan(plan), connections=connections, programs=hosts.binaries_for_plan(plan, at)
        )


def inventory_from_plan(plan: Plan) -> Inventory:
    """Build an inventory from the hosts stored in a plan."""
    members = {member.host: member for member in (*plan.members, *plan.only_read)}
    plan_hosts = tuple(
        Host(name=host.name, roles=host.roles, etcd=member.deployment.named, address=host.address, member=member.name)
        if (member := members.get(host.name))
        else Host(name=host.name, roles=host.roles, etcd=default_spec(host.address), address=host.address, assumed=True)
        for host in plan.hosts
    )
    return Inventory(
        path=Path("/"), cluster=plan.cluster.rpartition("-")[0], hosts=plan_hosts, tools=None, snapshots=()
    )


def _matches_plan(inventory: Inventory, plan: Plan) -> bool:
    """Return whether an inventory describes the same cluster and members as a plan.

    For members that run as local processes, the configuration file paths must match too, because all such members have
    this machine's address.
    """
    by_name, planned = {host.name: host for host in inventory.hosts}, inventory_from_plan(plan)
    return inventory.cluster == planned.cluster and all(
        (other := by_name.get(host.name))
        and other.address == host.address
        and (host.etcd.supervised or other.etcd == host.etcd)
        for host in planned.hosts
        if host.member
    )
