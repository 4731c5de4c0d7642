"""Merge the WALs of a db's timeline into one log, and locate the db's records in it."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from requorum.etcd import messages
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry, KeyValue
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import permissions, requests
from requorum.etcd.replay.matching import Anchor, find_anchors, in_sequence
from requorum.etcd.replay.writes import WalWrites, fingerprint
from requorum.etcd.wal import scan, waldir
from requorum.features.salvage.model import Remains, revision_key
from requorum.features.salvage.repair.comparing import is_open_ended, is_put, tracks_raft

_NEWEST_PUTS = 3
"""How many of a db's newest puts are looked up in a log. More than one, because a value may be altered."""


class RaftLog:
    """The intact entries of one or more WALs of one timeline."""

    def __init__(self, wals: Sequence[waldir.Log] = ()) -> None:
        self.dirs = [Path(wal.wal_dir) for wal in wals]
        self.entries: dict[int, Entry] = {}
        self.last = 0
        """The last index that is known to have existed."""
        ranked = sorted(wals, key=lambda wal: (wal.last, _ends_cleanly(wal)), reverse=True)
        self.end_lost = bool(ranked) and not _ends_cleanly(ranked[0])
        self.complete = {Path(wal.wal_dir): wal.member_id for wal in wals if _ends_cleanly(wal)}
        """The member of each WAL whose end is intact."""
        self.starts_empty = any(waldir.restored_at(wal) == 0 for wal in wals)
        for wal in ranked:
            shared = (index for index, entry in wal.entries.items() if self.entries.get(index) == entry)
            valid = wal.last[1] if wal is ranked[0] else max(shared, default=0)
            valid = max(valid, wal.hard_state.commit if wal.hard_state else 0)
            self.last = max(self.last, valid)
            for index, entry in wal.entries.items():
                if index <= valid and index not in wal.unchecked and index not in wal.superseded:
                    self.entries.setdefault(index, entry)
        self.writes = WalWrites(())
        self.events: dict[int, requests.Request] = {}
        """The requests that may change a bucket other than ``key``, in order."""
        for index, entry in sorted(self.entries.items()):
            request = requests.request_or_undecodable(entry)
            self.writes.add(index, request)
            is_query = request == requests.AUTH and permissions.is_query(entry)
            if not is_query and not isinstance(request, requests.Put | requests.DeleteRange | requests.Txn):
                self.events[index] = request

    def between(self, after: int, last: int) -> Iterator[Entry]:
        """Yield the entries in (``after``, ``last``], up to the first that is missing."""
        while after < last and (entry := self.entries.get(after := after + 1)):
            yield entry

    def has_all(self, after: int, last: int) -> bool:
        """Return whether no entry in (``after``, ``last``] is missing."""
        return all(index in self.entries for index in range(after + 1, last + 1))

    def last_unreadable(self, index: int) -> int:
        """Return the last entry up to ``index`` that is missing or malformed, or 0."""
        while index in self.entries and self.events.get(index) is not requests.UNDECODABLE:
            index -= 1
        return index

    def never_compacted(self) -> bool:
        """Return whether this log is the cluster's whole history, and has no compaction."""
        may_compact = any(
            event is requests.UNDECODABLE or isinstance(event, requests.Compaction) for event in self.events.values()
        )
        return self.starts_empty and not (self.end_lost or may_compact) and self.has_all(0, self.last)

    def may_enable_auth(self, index: int) -> bool:
        """Return whether an entry asks etcd to turn authentication on."""
        return (
            self.events.get(index) == requests.AUTH and requests.auth_field(self.entries[index]) == requests.AUTH_ENABLE
        )

    def is_anonymous(self, index: int) -> bool:
        """Return whether an entry had no user. If etcd accepted such a write, neither authentication nor an alarm was on."""
        try:
            return permissions.sender(self.entries[index]) == (b"", 0)
        except WireError:
            return False

    def puts_in(self, db: Remains) -> Iterator[tuple[bytes, KeyValue]]:
        """Yield the db's puts that are new enough to be in this log, each with its revision key."""
        if self.entries:
            # An entry adds at most one revision.
            oldest = db.revision - ((db.consistent_index or self.last) - min(self.entries))
            for record in filter(is_put, db.records(revision_key(max(oldest, 0)))):
                yield record.key, messages.decode_key_value(record.value)

    def wrote(self, db: Remains) -> bool | None:
        """Return whether this log wrote the db's newest puts, or None if the two have nothing to compare."""
        index = db.consistent_index or self.last
        if tracks_raft(db) and index in self.entries and self.entries[index].term != db.term:
            return False
        newest = [(put.mod_revision, fingerprint(put)) for _, put in self.puts_in(db)][-_NEWEST_PUTS:]
        puts = self.writes.puts
        if any(mark in puts and puts.first(mark) <= index - db.revision + main for main, mark in newest):
            return True
        earlier = sum(puts.first(mark) <= index for mark in puts)
        comparable = not is_open_ended(db) and index in self.entries and earlier > _NEWEST_PUTS
        return False if comparable and len(newest) == _NEWEST_PUTS else None

    def first_foreign(self, db: Remains) -> int:
        """Return the revision from which the db's newest puts are not in this log although it is intact there, or 0.

        ``--force-new-cluster`` replaces the last entries within their term, so a db can leave the log with its last put.
        """
        foreign, index = 0, db.consistent_index
        for _, put in reversed([*self.puts_in(db)][-_NEWEST_PUTS:]):
            mark = self.writes.mark_of(put)
            if mark is not None and mark in self.writes.puts:
                return foreign if self.has_all(self.writes.puts.first(mark), index) else 0
            foreign = foreign if mark is None else put.mod_revision
        return 0

    def anchors(self, db: Remains) -> list[Anchor]:
        """Return the puts that occur exactly once in both the db and this log, oldest first."""
        puts = ((put.mod_revision, self.writes.mark_of(put)) for _, put in self.puts_in(db))
        return in_sequence(find_anchors(puts, self.writes), Anchor(db.revision, db.consistent_index or self.last))


def _ends_cleanly(wal: waldir.Log) -> bool:
    return wal.end in (scan.CLEAN, scan.TORN) and not wal.brimful and wal.last[1] + 1 not in wal.unreadable


def read_wals(wal_dirs: Sequence[Path]) -> dict[Path, waldir.Log]:
    """Read each WAL that can be read. Entries that several of them have are kept in memory once."""
    wals, seen = {}, dict[Entry, Entry]()
    for wal_dir in wal_dirs:
        with contextlib.suppress(EtcdFileError):
            wals[wal_dir] = wal = waldir.read_log(str(wal_dir))
            wal.entries.update({index: seen.setdefault(entry, entry) for index, entry in wal.entries.items()})
    return wals


def own_wal(db: Path) -> Path | None:
    """Return where the WAL of a db's data dir is by default."""
    return db.parent.parent / "wal" if db.match("snap/db") else None


def log_of(db: Remains, path: Path, wals: Mapping[Path, waldir.Log]) -> RaftLog:
    """Return the log of the WALs that belong to the timeline of the db at ``path``."""
    for wal_dir in sorted(wals, key=lambda wal_dir: wal_dir != own_wal(path)):
        first = wals[wal_dir]
        log = RaftLog([first])
        wrote = log.wrote(db)
        if wrote or (wrote is None and wal_dir == own_wal(path)):
            related = [wal for wal in wals.values() if wal is not first and _same_timeline(first, wal)]
            return RaftLog([first, *related]) if related else log
    return RaftLog()


def _same_timeline(one: waldir.Log, other: waldir.Log) -> bool:
    """Return whether two WALs share a request, which has a unique ID, and never contradict each other."""
    pairs = [(entry, other.entries[index]) for index, entry in one.entries.items() if index in other.entries]
    commit = min(wal.hard_state.commit if wal.hard_state else 0 for wal in (one, other))
    return (
        one.cluster_id == other.cluster_id
        and any(a == b and a.data and a.type == messages.ENTRY_NORMAL for a, b in pairs)
        and all(
            messages.comparable(a) == messages.comparable(b) for a, b in pairs if a.term == b.term or a.index == commit
        )
    )
