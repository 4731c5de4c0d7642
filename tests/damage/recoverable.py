"""Find the acknowledged writes that a usable base and an unbroken run of WAL entries still hold.

This uses only the clients' records, the undamaged disks and :mod:`tests.damage.rawdisk`. It must not use requorum's
survey, evidence or verdict.

- A usable base is an empty store, or a db or backup without injected damage that holds exactly the cluster's writes up
  to its revision. It is given, or is in or next to a data dir. Abandoned writes are not the cluster's.
- An unbroken run starts right after the base. Each entry equals the original, and has a valid checksum in some WAL,
  ``.wal.broken`` file or set-aside directory. Entries after a hole count.

Three kinds of dropped write are excused, although the claims about their loss are still checked:

- ``overwritten``: the run needs an entry that a later record replaced in every WAL, as after --force-new-cluster.
- ``forked``: clients wrote to a fork after the crash, and the write is on the side that was not kept.
- ``diverged``: etcd itself let the members diverge before any damage.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.features.rehearsal.load import PUT, Operation
from tests.damage import judge, rawdisk
from tests.damage.rawdisk import Entry

OVERWRITTEN, FORKED, DIVERGED = "overwritten", "forked", "diverged"
"""The reasons for which a dropped write is counted separately."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """What really happened: the clients' requests, and the cluster's log by index before any damage."""

    operations: Sequence[Operation]
    log: Mapping[int, Entry]


@dataclass(frozen=True, slots=True, kw_only=True)
class Base:
    """A usable store that includes the entries up to ``index``."""

    name: str
    revision: int
    index: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Recoverable:
    """The writes that a recovery must keep, where they are, and the surviving writes that it may drop, by reason."""

    writes: frozenset[Operation]
    how: str
    excused: Mapping[str, frozenset[Operation]]


def true_log(data_dirs: Iterable[Path]) -> dict[int, Entry]:
    """Return the most up-to-date of these undamaged WALs, preceded by committed entries that only the others have."""
    wals = [(rawdisk.wal_entries(rawdisk.wal_files(directory)), directory) for directory in data_dirs]
    log: dict[int, Entry] = {}
    for entries, directory in wals:
        commit = rawdisk.read_disk(directory).commit
        log |= {index: entry for index, entry in entries.items() if index <= commit}
    newest = max((entries for entries, _ in wals if entries), key=lambda wal: (wal[max(wal)].term, max(wal)))
    return dict(sorted((newest | log).items()))


def write_indexes(timeline: Timeline) -> dict[Operation, int]:
    """Return the index of each acknowledged write that is in the log, in revision order."""
    puts = {value: index for index, entry in timeline.log.items() for value in entry.values}
    deletes = [(index, entry.deleted) for index, entry in timeline.log.items() if entry.deleted]
    indexes: dict[Operation, int] = {}
    previous = 0
    for write in sorted((write for write in timeline.operations if write.acknowledged), key=lambda w: w.revision):
        if write.kind == PUT:
            index = puts.get(write.value, 0)
        else:
            index = next((index for index, key in deletes if index > previous and key == write.key), 0)
        if index:
            indexes[write] = previous = index
    return indexes


def _base(path: Path, timeline: Timeline, indexes: Mapping[Operation, int]) -> Base | None:
    """Return a db as a base, or None unless it holds exactly the timeline's writes up to its revision."""
    try:
        contents = judge.from_db("", path)
        stored = int.from_bytes(rawdisk.meta_values(path).get(b"consistent_index", (0, b""))[1], "big")
    except rawdisk.Unreadable:
        return None
    if any(judge.compare([write for write in timeline.operations if write.revision <= contents.revision], [contents])):
        return None
    # A restore resets the stored index, so trust it only if it falls between the last write and the next.
    last = max((index for write, index in indexes.items() if write.revision <= contents.revision), default=0)
    following = min((index for write, index in indexes.items() if write.revision > contents.revision), default=0)
    return Base(
        name=str(path),
        revision=contents.revision,
        index=stored if last <= stored < following and last else max(last, min(timeline.log) - 1),
    )


def find(timeline: Timeline, dbs: Iterable[Path], directories: Iterable[Path]) -> Recoverable:
    """Return what can be recovered from the undamaged ``dbs`` and the WAL files under ``directories``."""
    indexes = write_indexes(timeline)
    acknowledged = [write for write in timeline.operations if write.acknowledged]
    bases = [base for path in dbs if (base := _base(path, timeline, indexes))]
    bases.append(Base(name="an empty store", revision=1, index=0))
    wals = [files for directory in directories for files in rawdisk.wals_under(directory)]
    current = {entry for files in wals for entry in rawdisk.wal_entries(files, past_holes=True).values()}
    written = {
        entry for files in wals for path in files for entry in rawdisk.read_wal_file(path, past_holes=True).entries
    }

    def reach(base: Base, entries: set[Entry]) -> tuple[frozenset[Operation], str]:
        end = base.index
        while timeline.log.get(end + 1) in entries:
            end += 1
        # A write that is in neither the base nor the run, such as one from before a restore, is a gap.
        missing = [w.revision for w in acknowledged if w.revision > base.revision and indexes.get(w, end + 1) > end]
        gap = min(missing, default=float("inf"))
        run = f" + entries {base.index + 1} to {end}" if end > base.index else ""
        return frozenset(w for w in acknowledged if w.revision < gap), f"{base.name} (revision {base.revision}){run}"

    def best(entries: set[Entry]) -> tuple[frozenset[Operation], str]:
        return max((reach(base, entries) for base in bases), key=lambda result: len(result[0]))

    writes, how = best(current)
    return Recoverable(writes=writes, how=how, excused={OVERWRITTEN: best(written)[0] - writes})
