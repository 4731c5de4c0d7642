"""The report of ``requorum backup create``."""

from dataclasses import dataclass
from typing import ClassVar, Literal

from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.reports.backup_manifest import Manifest, Verification
from requorum.reports.backup_prune import PrunedStore

__all__ = ["BackupCreate", "BackupFailure", "BackupUpload"]


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupFailure(KeepsCommands):
    """An error, and the exit code that it causes unless another store succeeds."""

    _ADVICE_FIELD: ClassVar[Literal["hint"]] = "hint"

    code: ErrorCode
    message: str
    hint: str
    exit_code: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupUpload:
    """The result for one store: the ``location`` of the backup's directory, or an ``error``.

    If the store was ``skipped`` because no backup was due there, ``location`` is that of its earlier backup.
    ``new_store`` is set if it had no backup of the cluster before.
    """

    store: str
    location: str = ""
    skipped: bool = False
    error: BackupFailure | None = None
    new_store: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupCreate(HasWarnings):
    """The result of backing up one cluster.

    - ``state``: "created" if a store has the new backup and no test restore failed, or "skipped" if none was due.
    - ``id``, ``manifest``: set if a store has the new backup, even one that failed its test restore.
    - ``agreeing``: the members that were confirmed to have the same data as the source, including itself.
    - ``notes``: remarks that, unlike ``warnings``, do not affect the exit code.
    """

    schema: str = "requorum/BackupCreate/v1"
    cluster: str
    state: Literal["created", "skipped", "failed"]
    id: str = ""
    manifest: Manifest | None = None
    verification: Verification | None = None
    agreeing: tuple[str, ...] = ()
    stores: tuple[BackupUpload, ...] = ()
    pruned: tuple[PrunedStore, ...] = ()
    seconds: float = 0.0
    error: BackupFailure | None = None
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[Reason, ...] = ()
