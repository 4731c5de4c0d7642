"""Read simulated disks for the survey's own code, which then matches bases with WALs and plans the replays."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from requorum.etcd.mvcc.surviving_keys import SurvivorMatch
from requorum.etcd.replay.overlap import Overlap, References
from requorum.survey.evidence.model import IndexRange, LogEvidence, ReplayResult, Unknown

from .history import Disk


@dataclass(frozen=True)
class SimulatedHost:
    """A host that answers each reader function with the method of the same name.

    - ``files``: the disk of each backup by its path, and of each member by its host.
    - ``conditional``: whether each write names the revision of the one before it, as Kubernetes' updates do.
    - ``sent``: the disk and index of each entry that any host has returned.
    """

    files: Mapping[str, Disk]
    describe_wal: Callable[[Disk], LogEvidence]
    conditional: bool
    name: str = ""
    sent: dict[bytes, tuple[Disk, int]] = field(default_factory=dict)
    has_python = True

    def open(self, name, _path):
        return replace(self, name=name)

    def call(self, function, *args, **kwargs):
        return getattr(self, function.__name__)(*args, **kwargs)

    def compare_with_wals(self, *_):
        """Report no altered record: the simulation does not model the bytes of values."""
        return ""

    def find_last_write(self, *_, **__):
        """Locate nothing: the simulation does not model the search for a restored db's last entry."""
        return 0

    def infer_bump(self, *_):
        """Find no bump: the simulated restores use none."""
        return 0

    def count_reused_revisions(self, *_):
        """Find none: the simulated writes have no conditions."""
        return 0

    def surviving_hashes(self, db, revision, _key):
        """Return the writes themselves. Each write has a key of its own, so all of them survive."""
        return self._disk(db).data[: revision - 1]

    def match_surviving(self, db, revision, key, hashes, **_):
        own = self.surviving_hashes(db, revision, key)
        kept = sum(a == b for a, b in zip(own, hashes, strict=False))
        return SurvivorMatch(live=len(own), kept=kept, missing=2 * (len(hashes) - kept), revision=1 + kept)

    def _disk(self, path):
        return self.files.get(path) or self.files[self.name]

    def read_wal_copy(self, wal_dir, _key):
        if wal_dir not in self.files:
            return Unknown(code="absent", unknown="no such directory")
        return replace(self.describe_wal(self.files[wal_dir]), wal_dir=wal_dir)

    def hash_sums(self, wal_dir, ranges):
        return tuple(hash(tuple(self._disk(wal_dir).log[first - 1 : last])) for first, last in ranges)

    def read_entries(self, wal_dir, first, last, _max_bytes=0):
        disk = self._disk(wal_dir)
        assert set(range(first, last + 1)) <= disk.readable.keys()
        entries = {f"{self.name} {wal_dir} {index}".encode(): (disk, index) for index in range(first, last + 1)}
        self.sent.update(entries)
        return tuple(entries)

    def _decode(self, encoded):
        return {index: disk.log[index - 1] for disk, index in map(self.sent.get, encoded)}

    def replay(self, db, wal_dir, own_ranges, fetched, from_index, bump):
        entries = self._decode([*fetched, *(raw for span in own_ranges for raw in self.read_entries(wal_dir, *span))])
        last = max(entries)
        writes = tuple(IndexRange(first=n, last=n) for n in range(from_index + 1, last + 1) if entries[n].writes)
        return ReplayResult(
            from_index=from_index,
            to_index=last,
            to_term=entries[last].term,
            revision=1 + bump + len(self._disk(db).data if db else ()) + len(writes),
            writes=writes,
            doubts=(),
        )

    def compare_with_entries(self, db, index, encoded, *, begins_empty, bump):
        assert not bump
        data, entries = self._disk(db).data, self._decode(encoded)
        unpaired, matched = {len(data)}, 0
        for number in range(index, min(entries, default=index + 1) - 1, -1):
            if number not in entries:
                unpaired |= {count - 1 for count in unpaired if count}
            elif entries[number].writes:
                unpaired = {count - 1 for count in unpaired if count and data[count - 1] == entries[number]}
                matched += 1
        if not unpaired or (begins_empty and 1 in entries and 0 not in unpaired):
            return Overlap(contradiction="the WAL did not write the snapshot's records"), References()
        later = [(disk, n) for disk, n in map(self.sent.get, encoded) if n > index and entries[n].writes]
        references = References()
        if later and self.conditional:
            disk, first = later[0]
            expected = tuple(disk.writes(first - 1))
            if expected == data:
                references = References(to_db=1, to_replay=len(later) - 1)
            elif len(expected) > len(data):
                references = References(to_future=len(later))
        return Overlap(matched=matched), references
