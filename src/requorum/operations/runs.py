"""List the runs recorded on this machine and on the cluster's hosts."""

import contextlib
from dataclasses import replace
from functools import partial

from requorum.base.errors import RequorumError
from requorum.hosts.parallel import parallel_map
from requorum.operations import hosts
from requorum.operations.cleanup import clean_up
from requorum.operations.hosts import HostSelection
from requorum.operations.support import records, run_hosts
from requorum.reports.runs import Cleaned, RunOnHosts, Runs
from requorum.runs.state import journal as journals
from requorum.runs.state import takeover
from requorum.runs.state.journal import Journal

__all__ = ["Cleaned", "clean_up", "known"]


def known(at: HostSelection) -> Runs:
    """Return the runs started on this machine, oldest first, plus those on the hosts if an inventory is available.

    The hosts of an unfinished run are always queried, because another machine may have continued it.
    """
    on_hosts, not_queried = _runs_on_hosts(at)
    local_runs, journal_errors = journals.all_runs()
    rows, record_errors = records.archived_runs()
    rows += map(records.summarize, parallel_map(partial(_refresh_from_hosts, at), local_runs))
    return Runs(
        runs=tuple(sorted(rows, key=lambda row: row.began)),
        unreadable=(*journal_errors, *record_errors),
        on_hosts=on_hosts,
        not_asked=not_queried,
    )


def _runs_on_hosts(selection: HostSelection) -> tuple[tuple[RunOnHosts, ...], tuple[str, ...]]:
    """Return the runs recorded on the hosts, and an error message for each host that could not be queried.

    If the whole lookup fails, the error is raised only if the operator specified the hosts or inventory explicitly.
    """
    if not run_hosts.has_inventory(selection):
        return (), ()
    try:
        with hosts.open_cluster(selection) as access:
            absent = hosts.unavailable_hosts(access.connections)
            reachable = tuple(host for host in access.inventory.hosts if host.name not in absent)
            host_runs = takeover.list_runs(replace(access.inventory, hosts=reachable), access.connections)
    except RequorumError as err:
        if selection.names_members or (selection.inventory_path and selection.typed):
            raise
        return (), (err.message,)
    runs = tuple(RunOnHosts(run=run["run"], hosts=tuple(run["hosts"]), state=run["state"]) for run in host_runs)
    return runs, tuple(f"{host}: {reason}" for host, reason in absent.items())


def _refresh_from_hosts(selection: HostSelection, journal: Journal) -> Journal:
    """Update an unfinished run's journal from its hosts. Return it unchanged if the hosts are unreachable."""
    if not journal.begun or journal.state in (journals.FINISHED, journals.ROLLED_BACK):
        return journal
    with (
        contextlib.suppress(RequorumError, OSError),
        hosts.connect_to_plan_hosts(journal.plan, selection) as connections,
    ):
        return journals.load(journal.plan.run, connections)
    return journal
