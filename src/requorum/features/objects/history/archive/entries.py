"""The committed entries that follow a db, which may be too many to hold in memory."""

import contextlib
import functools
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.survey.compare import merge
from requorum.survey.datafiles.workspace import Workspace
from requorum.survey.evidence.model import WalSlice


@dataclass(frozen=True, slots=True, kw_only=True)
class Entries:
    """Consecutive entries, of which the db has applied those up to ``after``. The methods raise RequorumError.

    - ``slices``: where they are. Those up to ``after`` may be missing.
    - ``workspace``: a function that returns a new private directory.
    """

    slices: Sequence[WalSlice]
    locate_wal: merge.WalLocator
    after: int
    workspace: Callable[[], Workspace]
    cluster_id: int = 0

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.slices[-1].last

    def batches(self, first: int, last: int) -> Iterator[Sequence[bytes]]:
        """Yield the encoded entries ``first`` to ``last``, in batches."""
        return merge.fetch_batches(self._between(first, last), self.locate_wal)

    def _between(self, first: int, last: int) -> list[WalSlice]:
        parts = (replace(part, first=max(part.first, first), last=min(part.last, last)) for part in self.slices)
        return [part for part in parts if part.first <= part.last]

    def overlap(self) -> list[bytes]:
        """Return the last entries that the db has applied, as far back as they can be read without a gap."""

        @functools.cache
        def since(first: int) -> list[bytes]:
            try:
                return [raw for batch in self.batches(first, self.after) for raw in batch]
            except RequorumError:
                return []

        starts = range(self.slices[0].first, self.after + 1)
        return since(starts.start) or since(starts.start + bisect_left(starts, True, key=lambda at: bool(since(at))))

    def at(self, indexes: Iterable[int]) -> dict[int, bytes]:
        """Return the encoded entries at those ``indexes`` that are available."""
        wanted, overlap = set(indexes), self.overlap()
        found = {index: raw for index, raw in enumerate(overlap, self.after + 1 - len(overlap)) if index in wanted}
        if later := [index for index in wanted if self.after < index <= self.last]:
            entries = (raw for batch in self.batches(min(later), max(later)) for raw in batch)
            found.update((index, raw) for index, raw in enumerate(entries, min(later)) if index in wanted)
        return found

    def unapplied(self, label: str) -> contextlib.AbstractContextManager[Iterator[Sequence[bytes]]]:
        """Return the batches after the db, and show the progress through them under ``label``."""
        parts = self._between(self.after + 1, self.last)
        return contextlib.closing(merge.Refetched(parts, self.locate_wal).batches(label))

    def write_wal(self, batches: Iterable[Sequence[bytes]]) -> Path:
        """Write some of these entries as a WAL in which all are committed. Raises CannotUnpack."""
        from requorum.features.backups.reading import archived_log  # slow to import

        return archived_log.write_wal(self.workspace(), self.cluster_id, batches)
