"""Select the records of another db that a damaged db provably held."""

from requorum.salvage import ranges
from requorum.salvage.model import END, START, Gap, Remains, main_of, revision_key
from requorum.salvage.read import leaves
from requorum.salvage.read.remains import Offer
from requorum.salvage.repair.comparing import name_of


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
