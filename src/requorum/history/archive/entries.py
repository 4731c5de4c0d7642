"""The committed entries that follow a db, which may be too many to hold in memory."""

import contextlib
import functools
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.datafiles import copies
from requorum.datafiles.workspace import Workspace
from requorum.errors import RequorumError
from requorum.etcdfiles import messages
from requorum.etcdfiles.wal import writing
from requorum.evidence.model import WalSlice
from requorum.hosts import activity
from requorum.survey.compare import merge

_SEGMENT_BYTES = 64 << 20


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
        parts = (replace(part, first=max(part.first, first), last=min(part.last, last)) for part in self.slices)
        return merge.fetch_batches([part for part in parts if part.first <= part.last], self.locate_wal)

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

    @contextlib.contextmanager
    def unapplied(self, label: str) -> Iterator[Iterator[Sequence[bytes]]]:
        """Yield the batches after the db, and show the progress through them under ``label``."""

        def counted() -> Iterator[Sequence[bytes]]:
            advance, entry_bytes = None, 0
            for batch in self.batches(self.after + 1, self.last):
                if advance is None:  # the bar counts bytes, so the first batch stands for all
                    entry_bytes = sum(map(len, batch)) // len(batch)
                    advance = bar.enter_context(activity.transferring(label, (self.last - self.after) * entry_bytes))
                yield batch
                advance(len(batch) * entry_bytes)

        with contextlib.ExitStack() as bar:
            yield counted()

    def write_wal(self, batches: Iterable[Sequence[bytes]]) -> Path:
        """Write some of these entries as a WAL in which all are committed. Raises CannotUnpack."""
        work, buffer = self.workspace(), bytearray()
        writer = writing.SegmentWriter(buffer.extend, self.cluster_id)
        file, number = None, 0
        for batch in filter(None, batches):
            if file is None or file.tell() >= _SEGMENT_BYTES:
                # A segment with the number 0 would claim that the cluster began with these entries.
                file, number = work.new_file(), number + 1
                name = f"{number:016x}-{messages.decode_entry(batch[0]).index:016x}.wal"
                (work.root / name).symlink_to(copies.path_of(file))
                writer.begin_segment()
            for raw in batch:
                writer.add_entry(raw)
            last = messages.decode_entry(batch[-1])
            writer.commit(last.term, last.index)
            work.append(file, bytes(buffer))
            buffer.clear()
        if file:
            work.append(file, bytes(1 << 20))  # as in a preallocated segment
        return work.root
