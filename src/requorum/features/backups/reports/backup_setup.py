"""The report of ``requorum backup setup``."""

from dataclasses import dataclass

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.features.backups.reports.backup_archive import BackupArchive
from requorum.features.backups.reports.backup_schedule import BackupSchedule
from requorum.features.backups.reports.backup_verify import BackupVerify
from requorum.reports.backup_create import BackupCreate

__all__ = ["BackupSetup"]


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSetup(HasWarnings):
    """What was set up. It has no private key.

    - ``settings_file``: the file with the backup settings, and ``added`` the names of those that were written now
    - ``kit``: the path of the recovery kit, or empty if none was at hand; ``kit_is_new`` if it was written now
    - ``backups``, ``archives``, ``restores``: the backup, first shipment and test restore of each cluster
    - ``schedule``: None if no schedule was asked for
    """

    schema: str = "requorum/BackupSetup/v1"
    cluster: str
    settings_file: str
    added: tuple[str, ...] = ()
    kit: str = ""
    kit_is_new: bool = False
    backups: tuple[BackupCreate, ...] = ()
    archives: tuple[BackupArchive, ...] = ()
    restores: tuple[BackupVerify, ...] = ()
    schedule: BackupSchedule | None = None
    warning_reasons: tuple[Reason, ...] = ()
