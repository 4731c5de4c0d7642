"""The report of ``requorum backup verify``."""

from dataclasses import dataclass
from typing import Literal

from requorum.backups.manifest import Verification
from requorum.error_codes import ErrorCode
from requorum.reasons import Reason

__all__ = ["BackupVerify", "CheckedCopy"]


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedCopy:
    """The result of checking one store's copy of a backup.

    - ``result``: "bad" is a statement about the copy. "not-checked" is not, and ``code`` gives its cause. A "removed"
      copy was deleted while the command ran.
    - ``recorded``: whether ``verification`` was written to the store.
    """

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
class BackupVerify:
    """The checks of one cluster's backups. ``passed`` is whether each backup has a good copy, and none has a bad one."""

    schema: str = "requorum/BackupVerify/v1"
    cluster: str
    passed: bool
    copies: tuple[CheckedCopy, ...]
    warnings: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
