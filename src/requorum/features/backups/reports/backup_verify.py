"""The report of ``requorum backup verify``."""

from dataclasses import dataclass
from typing import ClassVar, Literal

from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import KeepsCommands
from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.reports.backup_manifest import Verification

__all__ = ["BackupVerify", "CheckedArchive", "CheckedCopy"]


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedCopy(KeepsCommands):
    """The result of checking one store's copy of a backup.

    - ``result``: "bad" is a statement about the copy. "not-checked" is not, and ``code`` gives its cause. A "removed"
      copy was deleted while the command ran.
    - ``recorded``: whether ``verification`` was written to the store.
    """

    _ADVICE_FIELD: ClassVar[Literal["hint"]] = "hint"

    id: str
    store: str
    result: Literal["restored", "digest-only", "bad", "not-checked", "removed"]
    verification: Verification | None = None
    recorded: bool = False
    problem: str = ""
    hint: str = ""
    code: ErrorCode | None = None

    @property
    def passed(self) -> bool:
        """Whether the copy was checked, and nothing is wrong with it."""
        return self.result in ("restored", "digest-only")


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedArchive:
    """The result of checking the entries ``first`` to ``last`` of one store's WAL archive, which follow ``base``.

    - ``until``: the backup that they lead to. If there is none yet, they can only be "decrypted", not "replayed".
    - ``compared``: the fields of that backup's manifest that the result of the replay was compared with.
    """

    store: str
    base: str
    until: str
    first: int
    last: int
    result: Literal["replayed", "decrypted", "digest-only", "bad", "not-checked"]
    problem: str = ""
    compared: tuple[str, ...] = ()
    seconds: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupVerify(HasWarnings):
    """The checks of one cluster's backups. ``passed`` is whether each backup has a good copy, and none has a bad one.

    A bad part of the WAL archive fails the check too.
    """

    schema: str = "requorum/BackupVerify/v1"
    cluster: str
    passed: bool
    copies: tuple[CheckedCopy, ...]
    warning_reasons: tuple[Reason, ...] = ()
    archive: tuple[CheckedArchive, ...] = ()
