"""The report of ``requorum backup prune``."""

from dataclasses import dataclass
from typing import ClassVar, Literal

from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.reasons import HasWarnings, Reason

__all__ = ["BackupPrune", "PrunedBackup", "PrunedStore"]


PruneReason = Literal[
    "last",
    "hourly",
    "daily",
    "weekly",
    "monthly",
    "yearly",
    "within",
    "oldest",
    "pinned",
    "held",
    "last-verified",
    "future",
    "before-gap",
    "before-reset",
    "after-reset",
    "more-keys",
    "host-files",
    "archive",
    "unreadable",
    "unsigned",
    "other-cluster",
    "incomplete",
    "changed",
    "expired",
    "abandoned",
]
"""Why a backup is kept or, for the last two, deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrunedBackup:
    """What happened to one backup. ``size`` is in bytes.

    ``action`` is "remove" if the backup is due for deletion but still exists, and "removed" once its manifest is gone.
    """

    id: str
    action: Literal["keep", "remove", "removed"]
    reasons: tuple[PruneReason, ...]
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PrunedStore(KeepsCommands, HasWarnings):
    """The result of pruning one store. If it was refused or failed, ``problem`` says why, and ``hint`` what to do.

    A "skipped" store has no retention policy.
    ``hidden_versions`` is set if the store is known to keep deleted data.
    ``archive_objects`` and ``archive_size`` count the WAL archive's objects that were, or would be, deleted.
    """

    _ADVICE_FIELD: ClassVar[Literal["hint"]] = "hint"

    store: str
    state: Literal["done", "refused", "failed", "skipped"] = "done"
    backups: tuple[PrunedBackup, ...] = ()
    problem: str = ""
    hint: str = ""
    hidden_versions: bool = False
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
    archive_objects: int = 0
    archive_size: int = 0

    @property
    def removed(self) -> tuple[str, ...]:
        """The IDs of the backups that were deleted."""
        return tuple(backup.id for backup in self.backups if backup.action == "removed")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupPrune:
    """The result of pruning one cluster's backups."""

    schema: Literal["requorum/BackupPrune/v1"] = "requorum/BackupPrune/v1"
    cluster: str
    dry_run: bool
    stores: tuple[PrunedStore, ...]
