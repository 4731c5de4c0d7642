"""Warn of a backup that is not encrypted as the inventory asks, and so was not written with these settings."""

from collections.abc import Iterator, Sequence

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason
from requorum.operations import recovery_stores
from requorum.operations.hosts import ClusterAccess
from requorum.plans.model import Plan
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence.model import Survey
from requorum.survey.evidence.stores import cluster_in, id_in


def compare(backup: str, recipients: Sequence[str], expected: Sequence[str]) -> list[Reason]:
    """Return a warning if the inventory has ``expected`` recipients, and those of the backup ``NAME/ID`` differ."""
    from requorum.features.backups.archive.shipments import recipient_names  # slow to import

    actual, wanted = _without_comments(recipients), _without_comments(expected)
    if not wanted or actual == wanted:
        return []
    if not actual:
        problem = "is not encrypted, although the inventory has recipients"
    elif added := actual - wanted:
        problem = f"is encrypted to {abridged(recipient_names(added))}, which the inventory does not list"
    else:
        problem = f"is not encrypted to {abridged(recipient_names(wanted - actual))}, which the inventory lists"
    text = f"{backup} {problem}; unless it predates that setting, find out who wrote it before you rely on it"
    return [Reason(code="backup-encryption-differs", subject=backup, text=text)]


def of_plan(access: ClusterAccess, survey: Survey, plan: Plan) -> list[Reason]:
    """Return the warnings for the stored backups that supply a plan's data or keys."""
    if not (expected := access.inventory.backups.recipients):
        return []
    used = {file.backup for file in plan.key_files if file.backup}
    if plan.source and plan.source.db_origin == "stored-backup":
        used.add(plan.source.db)
    warnings = []
    for backup in sorted(used):
        for recipients in _recipients_of_copies(access, survey, plan, backup):
            warnings += compare(backup, recipients, expected)
    return list(dict.fromkeys(warnings))


def _recipients_of_copies(access: ClusterAccess, survey: Survey, plan: Plan, backup: str) -> Iterator[Sequence[str]]:
    # A manifest may be missing, or may name recipients for a plain file. The download shows which it is.
    if any(it.path == backup and it.packing and "age" not in it.packing.layers for it in survey.snapshots):
        yield ()
        return
    search = plan.stores or recovery_stores.search_to_name(access.inventory, access.where.stores)
    for copy in files_of(access.connections).stores(search.stores).history(cluster_in(backup)).copies:
        if copy.manifest and copy.entry.id == id_in(backup):
            yield copy.manifest.recipients


def _without_comments(recipients: Sequence[str]) -> set[str]:
    return {" ".join(recipient.split()[:2]) for recipient in recipients}
