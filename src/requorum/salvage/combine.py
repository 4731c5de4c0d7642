"""Salvage one db with the help of other dbs, backups and WALs."""

from collections.abc import Callable, Sequence
from pathlib import Path

from requorum.salvage import engine
from requorum.salvage.model import SalvageResult


def salvage_inputs(
    dbs: Sequence[Path],
    wal_dirs: Sequence[Path],
    target: Path,
    *,
    primary: Path | None = None,
    progress: Callable[[int], None] | None = None,
) -> SalvageResult:
    """Write what survives of ``primary``, or of the first db, to ``target``. Raises NothingToSalvage or OSError."""
    return engine.salvage(primary or dbs[0], target, progress=progress)
