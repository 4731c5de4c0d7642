"""Turn one damaged db into a working snapshot."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from requorum.salvage.model import Filler, Remains, SalvageResult


@contextmanager
def examine(db: Path) -> Iterator[Remains]:
    """Open ``db`` and find what survives in it, without writing anything. Raises NothingToSalvage."""
    raise NotImplementedError


def salvage(
    db: Path, target: Path, *, fillers: Sequence[Filler] = (), progress: Callable[[int], None] | None = None
) -> SalvageResult:
    """Write what survives of ``db`` to ``target``, as a snapshot with mode 0600 and a SHA-256 trailer.

    ``progress`` receives byte counts that add up to the size of ``db``. Raises NothingToSalvage, or OSError if
    ``target`` cannot be written.
    """
    raise NotImplementedError
