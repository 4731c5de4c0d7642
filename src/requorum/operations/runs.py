"""List the runs that this machine and the cluster's hosts know."""

import contextlib
from dataclasses import replace
from functools import partial

from requorum.errors import RequorumError
from requorum.hosts.parallel import parallel_map
from requorum.operations import hosts, records, run_hosts
from requorum.operations.cleanup import clean_up
from requorum.operations.hosts import HostSelection
from requorum.reports.runs import Cleaned, RunOnHosts, Runs
from requorum.run.state import journal as journals
from requorum.run.state import takeover
from requorum.run.state.journal import Journal

__all__ = ["Cleaned", "clean_up", "known"]


def known(at: HostSelection) -> Runs:
    """Return the runs that were begun on this machine, oldest first, and those on the hosts if there is an inventory.

    Somebody else may have continued a run that did not end here, so its hosts are asked in any case.
    """
    on_hosts, unasked = _on_hosts(at)
    begun, faults = journals.all_runs()
    rows, lost = records.closed()
    rows += map(records.of, parallel_map(partial(_as_hosts_say, at), begun))
    return Runs(
        runs=tuple(sorted(rows, key=lambda row: row.began)),
        unreadable=(*faults, *lost),
        on_hosts=on_hosts,
        not_asked=unasked,
    )


def _on_hosts(at: HostSelection) -> tuple[tuple[RunOnHosts, ...], tuple[str, ...]]:
    """Return the runs on the hosts, and why some were not asked. Only an inventory on the command line has to be valid."""
    if not run_hosts.has_inventory(at):
        return (), ()
    try:
        with hosts.opened(at) as world:
            absent = hosts.absent(world.connections)
            answering = tuple(host for host in world.inventory.hosts if host.name not in absent)
            found = takeover.known(replace(world.inventory, hosts=answering), world.connections)
    except RequorumError as err:
        if at.hosts or (at.inventory_path and at.typed):
            raise
        return (), (err.message,)
    runs = tuple(RunOnHosts(run=run["run"], hosts=tuple(run["hosts"]), state=run["state"]) for run in found)
    return runs, tuple(f"{host}: {why}" for host, why in absent.items())


def _as_hosts_say(where: HostSelection, journal: Journal) -> Journal:
    """A run that has not ended as far as this machine knows, with what its hosts say; as it is where they do not answer."""
    if not journal.begun or journal.state in (journals.FINISHED, journals.ROLLED_BACK):
        return journal
    with contextlib.suppress(RequorumError, OSError), hosts.of_plan(journal.plan, where) as connections:
        return journals.load(journal.plan.run, connections)
    return journal
