"""Use another db of the timeline to repair a damaged one.

The other db supplies the records that the damaged one provably held, and shows a stale page at either end of its tree.
Records outside its own tree count too. They are there if they are compacted, or if their commit is unfinished.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby

from requorum.etcd import messages
from requorum.etcd.replay.writes import fingerprint
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, Gap, Record, Remains, main_of, revision_key
from requorum.features.salvage.read import leaves, pieces, values
from requorum.features.salvage.read.remains import DbRemains, Offer
from requorum.features.salvage.repair.comparing import is_open_ended, is_put, name_of, tracks_raft
from requorum.features.salvage.repair.raft_log import RaftLog


class Selection:
    """The records to take from ``other_db``, which has the history of ``db`` up to revision ``proven``.

    ``final`` says that the db has no later revision, and ``uncompacted`` that its WAL rules out any compaction.
    """

    def __init__(self, db: Remains, other_db: Remains, proven: int, *, final: bool, uncompacted: bool) -> None:
        self._other_db, self._high = other_db, revision_key(proven + 1)
        self.withheld: dict[bytes, bytes] = {}
        """The etcd keys, by revision key, of the puts that the db may have deleted and compacted."""
        self._skipped: dict[bytes, bytes] = {}
        compact, unknown = db.compact_revision, list(other_db.gaps)
        later_gap = proven < db.revision and ranges.intersects(db.gaps, self._high, revision_key(db.revision))
        if later_gap and not db.buckets["meta"] and not uncompacted:
            # A later gap may be the work of a compaction that nothing records any more.
            compact, unknown = db.revision, [Gap(START, END)]
        if other_db.compact_revision > db.compact_revision or (other_db.compact_revision and not _is_compacted(db)):
            unknown.append(Gap(START, revision_key(other_db.compact_revision + 1)))
        if db.gaps and db.gaps[0].first <= compact:
            self._skip_compacted(db, compact)
        unknown += [Gap(key, ranges.after(key)) for key in self.withheld]
        self._covered = ranges.subtract([Gap(START, END if final else self._high)], unknown)
        self._release_harmless(db, assumed=compact > db.compact_revision)

    def _skip_compacted(self, db: Remains, compact: int) -> None:
        """Find the records that compaction removed from the db's gaps, or may have."""
        other_db, high, finished = self._other_db, revision_key(compact + 1), _is_compacted(db)
        orphans = {name_of(record) for gap in db.gaps for record in db.records(gap.low, min(gap.high, high))}
        live: dict[bytes, tuple[bytes, int, int]] = {}
        for key, value in other_db.records(START, min(high, self._high)):
            if not (fields := leaves.parse(value, key, 0)):
                continue
            if older := live.pop(fields[0], None):
                self._skipped[older[0]] = fields[0]
            if not ranges.contains(db.gaps, key):
                continue
            if fields[2]:
                live[fields[0]] = key, fields[1], fields[2]
            elif finished and main_of(key) < compact and fields[0] not in orphans:
                self._skipped[key] = fields[0]
        # A deletion can hide only where the other db has no records to show it.
        settled = revision_key(other_db.compact_revision + 1) if _is_compacted(other_db) else START
        blind = ranges.subtract([*other_db.gaps, Gap(self._high, END)], [Gap(high, END)])
        blind = ranges.subtract(blind, [Gap(START, min(settled, self._high))])
        doubtful = {name: put for name, put in live.items() if blind and put[0] < blind[-1].high}
        for key, value in db.records() if doubtful else ():
            fields = leaves.parse(value, key, 0)
            if fields and (put := doubtful.get(fields[0])) and key > put[0]:
                del doubtful[fields[0]]
                if key < high:
                    self._skipped[put[0]] = fields[0]
                elif fields[1:3] != (put[1], put[2] + 1):
                    self.withheld[put[0]] = fields[0]
        self.withheld |= {put[0]: name for name, put in doubtful.items()}

    def _release_harmless(self, db: Remains, *, assumed: bool) -> None:
        """Supply the doubtful records that cannot resurrect a key. ``assumed`` says that no compaction is on record."""
        names = set(self.withheld.values())
        newest = {name: record.key for record in (db.records() if names else ()) if (name := name_of(record)) in names}
        self.withheld = {
            key: name
            for key, name in self.withheld.items()
            if name not in newest or (newest[name].endswith(b"t", 17) and newest[name] < key)
        }
        if assumed:
            names = set(self.withheld.values())
            self._skipped = {key: name for key, name in self._skipped.items() if name in names}

    def offer(self, gap: Gap) -> Offer:
        """Return the records that the db held in ``gap``. The other db's orphans close no gap, so they stay in doubt."""
        found = self._other_db.records(gap.low, min(gap.high, self._high))
        records = (record for record in found if record.key not in self._skipped and record.key not in self.withheld)
        return Offer(gap, records, [self._covered[at] for at in ranges.overlapping(self._covered, gap.low, gap.high)])


def _is_compacted(db: Remains) -> bool:
    """Return whether the db's last compaction is known to have run to its end."""
    finished = main_of(db.buckets["meta"].get(b"finishedCompactRev", b""))
    return db.states["meta"].exact and finished == db.compact_revision


def open_gaps(db: DbRemains, other: Remains, wal: RaftLog) -> None:
    """Open a gap at each end of ``db`` that ``other``, which shares records and contradicts none, puts in doubt."""
    if _ends_early(db, other, wal):
        db.open_gap(Gap(revision_key(main_of(db.last_key) + 1), END))
    if start := _lacking_start(db, other):
        db.open_gap(start)


def _lacking_start(db: Remains, other: Remains) -> Gap | None:
    """Return the range before the db's first record if ``other`` has a put there that outlived the same compaction."""
    ours, theirs = next(db.records(), None), next(other.records(), None)
    finished = main_of(other.buckets["meta"].get(b"finishedCompactRev", b""))
    if not (ours and theirs and is_put(theirs) and theirs.key < ours.key) or finished < db.compact_revision:
        return None
    known = all(source.states["meta"].exact and not ranges.contains(source.gaps, theirs.key) for source in (db, other))
    return Gap(START, ours.key[:17]) if known else None


def _ends_early(db: Remains, other: Remains, wal: RaftLog) -> bool:
    """Return whether ``other``, which shares records with ``db`` and contradicts none, puts the db's end in doubt.

    This does not prove that the later records are of the db's timeline, because a restore resets the index.
    """
    if other.revision <= db.revision or not 0 < other.consistent_index <= db.consistent_index or is_open_ended(db):
        return False
    later = filter(is_put, other.records(revision_key(db.revision + 1)))
    marks = [fingerprint(messages.decode_key_value(record.value)) for record in later]
    if other.consistent_index == db.consistent_index and not (marks or tracks_raft(db)):
        return False  # etcd 3.4 deletes the keys of a lease without saving the index
    if _is_refuted(db, other, marks, wal):
        return False
    wrote = wal.wrote(other)
    return _may_be_peer(db, other) if wrote is None else wrote


def _is_refuted(db: Remains, other: Remains, marks: Sequence[int], wal: RaftLog) -> bool:
    """Return whether the entries that ``db`` applied cannot have written the later records, whose puts are ``marks``."""
    indexes = [wal.writes.puts.first(mark) for mark in marks if mark in wal.writes.puts]
    for revision, entry in wal.anchors(db)[-1:]:
        if other.revision - revision > other.consistent_index - entry:
            return True  # an entry adds at most one revision
        if marks and not indexes and wal.has_all(entry, db.consistent_index):
            return True
    return max(indexes, default=0) > db.consistent_index


def _may_be_peer(db: Remains, other: Remains) -> bool:
    # Only a restore leaves more revisions than entries.
    restored_since = other.consistent_index < other.revision and db.consistent_index >= db.revision
    ours, theirs = db.buckets["members"].keys(), other.buckets["members"].keys()
    other_cluster = bool(ours and theirs) and ours.isdisjoint(theirs)
    return not (restored_since or other_cluster) and other.term <= db.term


class Freed:
    """The orphans of ``other_db`` that ``db`` may have held. Implements ``Remains``, and is complete nowhere."""

    def __init__(self, other_db: DbRemains, db: Remains) -> None:
        self.revision = other_db.newest_seen
        self._compact = other_db.compact_revision if other_db.compact_revision > db.compact_revision else 0
        self.compact_revision = self.consistent_index = self.term = 0
        self.gaps: Sequence[Gap] = [Gap(START, END)]
        self.buckets, self.states = other_db.buckets, other_db.states
        self._other_db, self._pieces = other_db, pieces.Pieces()
        for pgid, _, run, _ in other_db.orphans.runs():
            for item in run:
                if item.verdict == values.SOUND and not self._compact < main_of(item.key) <= other_db.revision:
                    self._pieces.add(pieces.of_record(item, pgid * other_db.file.page_size, pieces.ORPHAN))

    def records(self, low: bytes = START, high: bytes = END) -> Iterator[Record]:
        """Yield the records in [``low``, ``high``) whose copies agree, in order."""
        for key, copies in groupby(self._pieces.between(low, high), key=lambda piece: piece.key):
            raw, *others = {self._other_db.load(piece) for piece in copies}
            if not others:
                yield Record(key, raw[len(key) :])

    def withhold_dead(self, db: Remains, proven: int) -> dict[bytes, bytes]:
        """Drop the puts that would bring a deleted key back into ``db``, and return their etcd keys by revision key.

        ``db`` already has the other db's other records up to revision ``proven``.
        """
        if not 0 < self._compact <= db.revision:
            return {}  # the deletion may be later than the db
        newest = {name_of(record): record.key for record in db.records()}
        puts: dict[bytes, list[bytes]] = {}
        for record in (record for gap in db.gaps for record in self.records(gap.low, gap.high)):
            name = name_of(record)
            if main_of(record.key) <= min(proven, self._compact) and record.key > newest.get(name, START):
                if is_put(record):
                    puts.setdefault(name, []).append(record.key)
                else:
                    puts.pop(name, None)
        dead = {key: name for name, keys in puts.items() for key in keys}
        for key in dead:
            self._pieces.remove(key, ranges.after(key))
        return dead
