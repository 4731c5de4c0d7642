"""The report of ``requorum backup prune``."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class PrunedBackup:
    """What happened to one backup. ``size`` is in bytes.

    ``action`` is "remove" if the backup is due for deletion but was not deleted in full, as in a dry run.
    """

    id: str
    action: Literal["keep", "remove", "removed"]
    reasons: tuple[str, ...]
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PrunedStore:
    """The result of pruning one store. Unless ``state`` is "done", ``problem`` says why, and ``hint`` what to do."""

    store: str
    state: Literal["done", "refused", "failed"] = "done"
    backups: tuple[PrunedBackup, ...] = ()
    problem: str = ""
    hint: str = ""
    warnings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def removed(self) -> tuple[str, ...]:
        """The IDs of the backups that were deleted."""
        return tuple(backup.id for backup in self.backups if backup.action == "removed")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupPrune:
    """The result of pruning one cluster's backups."""

    schema: str = "requorum/BackupPrune/v1"
    cluster: str
    dry_run: bool
    stores: tuple[PrunedStore, ...]
