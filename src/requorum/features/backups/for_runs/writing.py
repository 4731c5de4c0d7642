"""What a run writes to the stores: holds on the backups that it reads, its timeline records, and a new backup."""

import functools
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.features.backups import catalog, holds
from requorum.features.backups.commands import own_runs
from requorum.features.backups.reading.stores import Client
from requorum.features.backups.stores import signed
from requorum.features.backups.stores.base import Store
from requorum.features.backups.timelines import recording
from requorum.hosts.connection import Connections
from requorum.hosts.parallel import parallel_map
from requorum.inventory.inventory import Inventory
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.plans.model import Plan
from requorum.reports.backup_create import BackupCreate
from requorum.runs.state import journal as journals
from requorum.runs.support.context import Context
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence.store_search import StoreSearch


def hold(context: Context, paths: Sequence[str]) -> dict[str, str]:
    """Hold backups in every store that has them. Return the problem of each store that failed."""

    def place(store: Store) -> None:
        for entry in (entry for path in paths for entry in catalog.list_entries(store, path)):
            holds.place(entry, context.plan.run)

    return _in_each_store(context, place)


def release(context: Context, paths: Sequence[str]) -> dict[str, str]:
    """Release the run's holds under the names in ``paths``. Return the problem of each store that failed."""

    def remove(store: Store) -> None:
        for name in {path.partition("/")[0] for path in paths}:
            for entry in catalog.list_entries(store, name):
                if context.plan.run in entry.held_by:
                    holds.release(entry, context.plan.run)

    return _in_each_store(context, remove)


def _in_each_store(context: Context, request: Callable[[Store], None]) -> dict[str, str]:
    """Send a request to the stores, and return the problem of each one that failed."""
    # The run's own clients would take a refused write for a store that cannot be read.
    settings = {store.url: store for store in reversed(context.files.responsive_stores)}
    clients = [Client(store, context.connections) for store in settings.values()]
    parallel_map(lambda client: client.ask(lambda store: request(signed.unchecked(store))), clients)
    return {client.settings.url: client.problem for client in clients if client.problem}


def record_run(
    journal: journals.Journal, searches: Sequence[StoreSearch], connections: Connections | None
) -> list[tuple[str, str]]:
    """Add a run's records to the stores that know its cluster. Return each failure's URL and cause."""
    failures = {}
    for name in dict.fromkeys(search.name for search in searches):
        record = functools.partial(recording.record_runs, cluster=name, runs=[own_runs.run_of(journal)])
        for settings in dict.fromkeys(store for search in searches for store in search.stores):
            client = Client(settings, connections)
            if client.listing(name).entries:
                client.ask(record)
            if client.problem:
                failures[settings.url] = client.problem
    return [*failures.items()]


def back_up(
    plan: Plan, inventory: Inventory, at: HostSelection, failed: Collection[str], *, at_once: bool
) -> BackupCreate:
    """Back up the members that a run has started. The stores with the URLs in ``failed`` are not asked again."""
    from requorum.features.backups.commands.create import CreateOptions, create  # slow to import

    absent = {*plan.powered_off, *journals.load(plan.run).left_out}
    absent |= {member.host for member in plan.members} - {member.host for member in plan.started}
    present = tuple(host for host in inventory.hosts if host.name not in absent)
    at.tell("backing up the cluster")
    with hosts.connect({host.name: host.address for host in present}, replace(at, wait=0)) as connections:
        # Creating a directory that is only unmounted would hide its absence from the next recovery.
        probe = files_of(connections).stores([store for store in inventory.backups.stores if store.url not in failed])
        probe.paths(inventory.backup_name)
        left_out = sorted({*failed, *probe.unavailable})
        problem = f"cannot read the backup store {', '.join(left_out)}"
        if not (stores := tuple(store for store in inventory.backups.stores if store.url not in left_out)):
            raise RequorumError(problem, code="store-failed")
        # The heartbeat tells a monitor that the schedule works, which this backup does not show.
        inventory = replace(inventory, hosts=present, backups=replace(inventory.backups, stores=stores, heartbeat=()))
        binaries = hosts.binaries_for_plan(plan, at)
        where = replace(at, ignored_checks=(*at.ignored_checks, *plan.ignored_checks))  # `resume` has only the plan's
        access = ClusterAccess(inventory=inventory, connections=connections, programs=binaries, where=where)
        report = create(access, CreateOptions(), by_run=at_once)
    warning = Reason(code="backup-not-stored", text=f"{problem}, so it has no copy of the new backup")
    return add_warnings(report, warning) if left_out else report
