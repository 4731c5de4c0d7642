"""Find the records that another db has outside its tree, because they are compacted or their commit is unfinished."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from requorum.salvage import ranges
from requorum.salvage.model import END, START, Gap, Record, Remains, main_of
from requorum.salvage.read import pieces, values
from requorum.salvage.read.remains import DbRemains
from requorum.salvage.repair.comparing import is_put, name_of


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
