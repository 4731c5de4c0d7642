"""The reports of ``requorum backup pin``, ``unpin``, ``delete``, ``copy``, ``sign``, ``get`` and ``probe``."""

from dataclasses import dataclass, field
from typing import ClassVar, Literal

from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.reports.backup_manifest import Manifest

__all__ = ["BackupChange", "BackupGet", "BackupProbe", "ChangedCopy", "Outcome", "ProbedStore"]

Outcome = Literal["pinned", "unpinned", "deleted", "copied", "present", "failed", "signed", "unsigned"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangedCopy(KeepsCommands):
    """What happened to a backup in one store. It is "present" if there was no need to copy it there.

    For ``backup sign``, ``id`` is an object's path in the store, and a dry run leaves it "unsigned".
    """

    _ADVICE_FIELD: ClassVar[Literal["hint"]] = "hint"

    id: str
    store: str
    result: Outcome
    problem: str = ""
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupChange(HasWarnings):
    """The changes to one cluster's backups. ``archive_objects`` counts the objects of the WAL archive that were copied."""

    schema: Literal["requorum/BackupChange/v1"] = "requorum/BackupChange/v1"
    cluster: str
    copies: tuple[ChangedCopy, ...]
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
    archive_objects: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupGet(HasWarnings):
    """A backup that was downloaded from ``store`` and unpacked. ``files`` are relative to ``directory``."""

    schema: Literal["requorum/BackupGet/v1"] = "requorum/BackupGet/v1"
    cluster: str
    id: str
    store: str
    directory: str
    files: tuple[str, ...]
    manifest: Manifest
    lacking_in: dict[str, str] = field(default_factory=dict)
    warning_reasons: tuple[Reason, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbedStore(KeepsCommands):
    """One store. ``problem`` is why it cannot be written, and ``empty`` means that it has no backup of the cluster."""

    _ADVICE_FIELD: ClassVar[Literal["hint"]] = "hint"

    store: str
    problem: str = ""
    hint: str = ""
    empty: bool = False

    def note(self, cluster: str) -> str:
        """Say that the store is empty."""
        return f"{self.store} has no backups of {cluster or 'any cluster'}, so the first starts a new store"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupProbe(HasWarnings):
    """Whether one cluster's stores can be written."""

    schema: Literal["requorum/BackupProbe/v1"] = "requorum/BackupProbe/v1"
    cluster: str
    stores: tuple[ProbedStore, ...]
    warning_reasons: tuple[Reason, ...] = ()
