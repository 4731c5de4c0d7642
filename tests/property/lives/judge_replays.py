"""Check that a verdict combines bases and WALs correctly, and uses everything that survives."""

from collections.abc import Iterator
from itertools import product

from requorum.verdict import model
from requorum.verdict.model import Source, Verdict

from .evidence import files_of
from .history import Disk, Entry, SimulatedCluster


def _parts(life: SimulatedCluster, source: Source) -> tuple[list[Entry], list[tuple[Disk, int, int]]]:
    """Return the writes in a source's base, and the disk and bounds of each slice."""
    files = files_of(life)
    return [*files[source.member or source.db].data] if source.db else [], [
        (files[piece.wal_dir if piece.from_copy else piece.member], piece.first, piece.last) for piece in source.slices
    ]


def source_writes(life: SimulatedCluster, source: Source) -> list[Entry]:
    """Return the writes that a rebuild from a source would contain."""
    writes, slices = _parts(life, source)
    return writes + [entry for disk, first, last in slices for entry in disk.log[first - 1 : last] if entry.writes]


def check_replays(life: SimulatedCluster, verdict: Verdict) -> Iterator[str]:
    """Check each source's ID, revision and bump, and that no trusted use of a backup mixes two timelines."""
    if len({source.id for source in verdict.sources}) < len(verdict.sources):
        yield "two sources have the same ID"
    for source in verdict.sources:
        writes = source_writes(life, source)
        if source.revision_exact and source.revision != 1 + len(writes):
            yield f"{source.id}: revision {source.revision} predicted, {1 + len(writes)} reached"
        if not source.bump and not source.loss.proven_none:
            yield f"{source.id}: no bump, although writes may be lost"
        uses_backup = source.from_snapshot or any(piece.from_copy for piece in source.pieces)
        if uses_backup and not source.last_resort and source.pieces and all(piece.proven for piece in source.pieces):
            disk, _, last = _parts(life, source)[1][-1]
            in_wal = [entry for entry in disk.log[:last] if entry.writes]  # the member's own db may be wrong
            if writes not in (in_wal, [*disk.base, *in_wal]):
                yield f"{source.id}: mixes two timelines"


def check_recoverable(life: SimulatedCluster, verdict: Verdict) -> Iterator[str]:
    """Check that the recovery has every acknowledged write that a db and an unbroken run of entries still have.

    Only the files written since the last restore count. If the verdict asks, one of its sources must have the writes.
    """
    if not life.backed_up or verdict.kind == model.START_AS_IS:
        return
    backups = [snapshot for snapshot in life.snapshots if snapshot.day > life.restored_on]
    wals = [{index: entry for disk in life.disks.values() for index, entry in disk.readable.items()}]
    wals += [snapshot.disk.readable for snapshot in backups if snapshot.with_wal]
    # Only shared entries show that two WALs belong together, and the first few recur in every incarnation.
    runs = [a | b for a in wals for b in wals if a is b or max(a.keys() & b.keys(), default=0) > life.size + 3]
    dbs = [*life.disks.values(), *(snapshot.disk for snapshot in backups)]
    recoverable: set[Entry] = set()
    for disk, entries in product(dbs, runs):
        if not (disk.gone or disk.no_db or disk.bad_db):
            recoverable.update(disk.data)
            index = disk.at
            while (index := index + 1) in entries:
                recoverable.add(entries[index])
    recoverable = {entry for entry in recoverable if entry.number in life.acknowledged}
    # A documented limit: without shared records and dates, two timelines of backups can look like one.
    unclear = life.compacted and life.dates_lost and life.restored_on
    decided = verdict.kind == model.REBUILD and (verdict.sources[0].loss.known or not unclear)
    offered = verdict.sources[:1] if decided else verdict.sources
    dropped = min((recoverable - {*source_writes(life, source)} for source in offered), key=len, default=recoverable)
    if dropped:
        yield f"{verdict.rule_code} drops {len(dropped)} recoverable writes"
