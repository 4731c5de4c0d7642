"""Back up a cluster after a run has replaced its data, if its inventory has stores. Nothing here is public.

Earlier backups may be of a timeline that the run abandoned, and the new WAL continues none of them. A rollback of a
restore abandons this backup in turn, so it is followed by another. The run has already succeeded, so a failure is
reported without changing the exit code. Nothing is pruned.
"""

import contextlib
from collections.abc import Collection
from dataclasses import replace

from requorum.base import interfaces
from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.base.shell import shellwords
from requorum.hosts import interrupts
from requorum.hosts.connection import Connections
from requorum.inventory.inventory import Inventory
from requorum.operations import hosts, recovery_stores
from requorum.operations.hosts import HostSelection
from requorum.plans import purposes
from requorum.plans.model import Plan
from requorum.reports.backup_create import BackupCreate, BackupFailure
from requorum.runs.state import journal as journals
from requorum.runs.steps.common import resurvey
from requorum.survey.datafiles.files import files_of


def is_due(plan: Plan, inventory: Inventory | None) -> bool:
    """Return whether a finished run needs a backup."""
    return plan.source is not None and not plan.is_drill and inventory is not None and bool(inventory.backups.stores)


def inventory_for(plan: Plan, at: HostSelection) -> Inventory | None:
    """Return the selected or default inventory of a run's cluster, or None if there is none."""
    with contextlib.suppress(RequorumError):
        for selection in hosts.select_clusters(replace(at, cluster=hosts.ALL)):
            inventory = selection.inventory()
            same_hosts = {member.host for member in plan.members} <= {host.name for host in inventory.hosts}
            if same_hosts and inventory.cluster == plan.cluster.rpartition("-")[0]:
                return inventory
    return None


def back_up(
    plan: Plan, inventory: Inventory, at: HostSelection, failed: Collection[str] = (), *, at_once: bool = False
) -> BackupCreate:
    """Take the backup, and tell the operator the result. The stores with the URLs in ``failed`` are not asked again.

    ``at_once`` is set if the run has built the cluster without an interruption, so that it has served no real work yet.
    """
    try:
        interrupts.check()
        report = interfaces.backups.back_up(plan, inventory, at, failed, at_once=at_once)
    except (RequorumError, OSError, KeyboardInterrupt) as err:
        error = err if isinstance(err, RequorumError) else RequorumError(str(err) or "interrupted")
        failure = BackupFailure(code=error.code, message=error.message, hint=error.advice, exit_code=error.exit_code)
        report = BackupCreate(cluster=inventory.backup_name, state="failed", error=failure)
    if report.error:
        command = shellwords.requorum("backup", "create")
        remedy = f"{report.error.advice.text or 'fix that first, for example by mounting the store'}, and then run `{command}`"
        at.tell(f"warning: the cluster is running, but its backup failed: {report.error.message}; {remedy}")
    else:
        at.tell(f"backed up the cluster as {report.cluster}/{report.id}")
    for text in report.warnings:
        at.tell(f"warning: {text}")
    return report


def record_rollback(journal: journals.Journal, inventory: Inventory | None, at: HostSelection) -> None:
    """Record a rollback in the stores that know the run's cluster. A store that is away gets it with the next backup."""
    for url, problem in _record(journal, inventory, at, journal.connections):
        at.tell(f"note: the rollback is not recorded in {url} yet: {problem}; the next backup or shipment records it")


def record_move(plan: Plan, inventory: Inventory | None, at: HostSelection) -> list[Reason]:
    """Record a move where its backup came from, even if the new hosts back up elsewhere. Return a warning per failure."""
    if not (plan.restore and plan.restore.purpose == "move"):
        return []
    with hosts.connect_to_plan_hosts(plan, at) as connections:
        failures = _record(journals.load(plan.run), inventory, at, connections)
        later = purposes.later_writes(plan, resurvey.revision_of_original(plan, files_of(connections)))
    text = (
        "the move is not recorded in {} yet: {}; the next backup or shipment of this cluster to that store records it"
    )
    warnings = [Reason(code="move-not-recorded", subject=url, text=text.format(url, why)) for url, why in failures]
    if later:
        rollback = shellwords.requorum("rollback", plan.run)
        advice = f"stop it now; to keep those writes, run `{rollback}`, and repeat the move"
        warnings.append(Reason(code="original-still-writing", text=f"{later}; {advice}"))
    return warnings


def suggest(plan: Plan, at: HostSelection) -> None:
    """Suggest a backup to an operator who has no inventory at hand, if the run searched any configured store."""
    if plan.is_drill:
        return
    if plan.source and plan.stores and {it.url for it in plan.stores.stores} - {recovery_stores.default_store().url}:
        at.tell("note: no backup was taken, because no inventory was given; run `requorum backup create -i INVENTORY`")


def _record(
    journal: journals.Journal, inventory: Inventory | None, at: HostSelection, connections: Connections | None
) -> list[tuple[str, str]]:
    """Add a run's records to the inventory's stores and to those that it read. Return each failure's URL and cause."""
    own = recovery_stores.search_for(inventory, at.stores) if inventory else None
    searches = [search for search in (own, journal.plan.stores) if search]
    if not (journal.plan.source and any(search.stores for search in searches)):
        return []
    return interfaces.backups.record_run(journal, searches, connections)
