"""Find out from the stores whether a cluster's WAL archive is being shipped, by the rules of ``requorum check``."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.features.backups.commands import monitor
from requorum.inventory.inventory import Inventory
from requorum.operations.health import backup_age
from requorum.operations.health.check import without_accepted
from requorum.operations.hosts import ClusterAccess
from requorum.operations.survey import survey_hosts
from requorum.reports.backup_freshness import BackupFreshness
from requorum.verdict.model import Finding


def read(access: ClusterAccess) -> BackupFreshness | None:
    """Read the stores, or return None if no archive is configured. Raises RequorumError if no host responds."""
    if not access.inventory.backups.archive:
        return None
    access = replace(access, inventory=replace(access.inventory, snapshots=()))
    return monitor.read_stores(access, survey_hosts(access, in_full=False))


def problems(backups: BackupFreshness | None, inventory: Inventory) -> Sequence[Finding]:
    """Return a check's warnings about the archive, except those that the inventory accepts."""
    findings, _ = without_accepted([*backup_age.findings(backups)], inventory.accepted)
    return [finding for finding in findings if finding.level != "info" and finding.code.startswith("wal-archive-")]
