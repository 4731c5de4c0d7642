"""The report of ``requorum backup archive``."""

from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.reports.backup_create import BackupFailure

__all__ = ["BackupArchive", "Shipped"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Shipped:
    """One round of shipping to one store. If it failed, only ``error`` is known.

    - ``entries``: how many entries were shipped, from ``member``. The archive now ends at entry ``last``.
    - ``complete_at``: the time before which every acknowledged write is archived, in RFC 3339 and UTC.
    - ``base``: the backup that the timeline began with. ``new_timeline`` is why it began in this round, if it did.
    - ``interim_base``: the backup that this archiver has just taken to shorten a replay, if any.
    """

    store: str
    entries: int = 0
    last: int = 0
    complete_at: str = ""
    member: str = ""
    base: str = ""
    new_timeline: str = ""
    error: BackupFailure | None = None
    interim_base: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupArchive(HasWarnings):
    """The shipments of one cluster. With ``--follow``, each report is one round of one store."""

    schema: Literal["requorum/BackupArchive/v1"] = "requorum/BackupArchive/v1"
    cluster: str
    stores: tuple[Shipped, ...]
    warning_reasons: tuple[Reason, ...] = ()
