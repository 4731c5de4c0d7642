"""Find the hosts for commands that work on past runs, and therefore need no inventory."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.deployments.systemd.values import NamedUnit
from requorum.errors import RequorumError
from requorum.inventory import find
from requorum.inventory.inventory import Host, Inventory
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.procedures.model import Plan
from requorum.run.state import journal as journals
from requorum.run.state.journal import Journal
from requorum.run.support.context import Context
from requorum.state import state_folder


def has_inventory(at: HostSelection) -> bool:
    """Return whether hosts were named, or the current directory has an inventory."""
    return at.given or any(Path(name).is_file() for name in find.DEFAULTS)


def for_run(run: str, at: HostSelection) -> HostSelection:
    """Return ``at``, with the current directory's inventory if this machine has never seen the run."""
    recorded = journals.is_run_name(run) and (state_folder() / "records" / run).is_dir()
    if at.given or journals.known_here(run) or recorded or not has_inventory(at):
        return at
    return replace(at, inventory_path=at.inventory().path)


def context_of(journal: Journal, at: HostSelection) -> Context:
    """Return a context for reading a run's members. Without etcd's binaries, their disks are read instead."""
    assert journal.connections is not None
    programs = None
    with contextlib.suppress(RequorumError):
        programs = hosts.programs_of_plan(journal.plan, at)
    return Context(journal=journal, connections=journal.connections, programs=programs, ask=lambda _: False)


@contextlib.contextmanager
def world_of(plan: Plan, at: HostSelection, powered_off: Sequence[str] = ()) -> Iterator[ClusterAccess]:
    """Open the inventory that was named, or the current directory's if it has the plan's hosts; else the plan's hosts."""
    if at.given or (has_inventory(at) and _describes(at.inventory(), plan)):
        with hosts.opened(at, powered_off) as world:
            yield world
        return
    with hosts.of_plan(plan, at, powered_off) as connections:
        yield ClusterAccess(
            inventory=inventory_of(plan), connections=connections, programs=hosts.programs_of_plan(plan, at)
        )


def inventory_of(plan: Plan) -> Inventory:
    """Return an inventory of a plan's hosts."""
    members = {member.host: member for member in (*plan.members, *plan.only_read)}
    every = tuple(
        Host(name=host.name, roles=host.roles, etcd=member.deployment.named, address=host.address, member=member.name)
        if (member := members.get(host.name))
        else Host(name=host.name, roles=host.roles, etcd=NamedUnit(), address=host.address, assumed=True)
        for host in plan.hosts
    )
    return Inventory(path=Path("/"), cluster=plan.cluster.rpartition("-")[0], hosts=every, tools=None, snapshots=())


def _describes(inventory: Inventory, plan: Plan) -> bool:
    """Plain processes all have this machine's address, so their configuration files must match too."""
    named, planned = {host.name: host for host in inventory.hosts}, inventory_of(plan)
    return inventory.cluster == planned.cluster and all(
        (other := named.get(host.name))
        and other.address == host.address
        and (host.etcd.supervised or other.etcd == host.etcd)
        for host in planned.hosts
        if host.member
    )
