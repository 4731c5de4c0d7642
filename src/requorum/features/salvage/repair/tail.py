"""Apply the WAL entries that follow a salvaged db.

An entry that reads lost data may or may not have added a revision, so it starts a stretch of entries whose revisions
are unknown. The stretch ends at the next entry whose revision a later entry or another db shows. It is applied if only
one outcome gives that revision, and skipped otherwise.

Here the revision is known and no entry is missing, so one later condition of an API server identifies a write. In the
past, a condition may refer to a write that is not in the WAL, so :mod:`.past` needs four in a row.
"""

import enum
import functools
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from requorum.etcd.messages import Entry, KeyValue, decode_key_value
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.matching import Anchor
from requorum.etcd.replay.partial import Assume, PartialStore, UnknownOutcome
from requorum.features.salvage import ranges
from requorum.features.salvage.model import (
    AUTH_BUCKETS,
    START,
    Gap,
    Record,
    Remains,
    SalvageResult,
    main_of,
    revision_key,
)
from requorum.features.salvage.read.remains import DbRemains
from requorum.features.salvage.repair import replaying
from requorum.features.salvage.repair.comparing import is_put, name_of
from requorum.features.salvage.repair.raft_log import RaftLog
from requorum.survey.kubernetes import keys


class Mode(enum.Enum):
    """Which entries to apply."""

    CERTAIN = enum.auto()
    GUESS = enum.auto()
    """Also the undecidable ones, with their likely outcome."""
    PREFER_ETCD = enum.auto()
    """None if etcd can replay them, and otherwise the certain ones."""


@dataclass
class Tail:
    """The effect of the entries up to index ``last``."""

    last: int
    written: list[Record] = field(default_factory=list)
    skipped: list[int] = field(default_factory=list)
    """The entries before ``last`` that may have written something, and were not applied."""
    skipped_revisions: list[tuple[int, int]] = field(default_factory=list)
    """The inclusive ranges of revisions that those entries wrote."""
    skipped_keys: set[bytes] = field(default_factory=set)
    guessed_keys: set[bytes] = field(default_factory=set)
    uncounted_keys: set[bytes] = field(default_factory=set)
    """The keys whose version and creation revision may differ from the originals."""
    kept_leases: set[int] = field(default_factory=set)
    """The leases that must stay, so that their remaining keys expire."""
    incomplete_up_to: int = 0
    """The last revision that may lack records."""
    undecided: bool = False
    """Whether an entry was left out because of lost records or leases."""
    contradicted_by: int = 0
    """An entry whose condition shows that ``written`` may be wrong although nothing is lost, or 0."""
    replayed_by: str = ""
    """The version of the etcd that applied the entries, if they were not predicted."""


class _Contradiction(Exception):
    """An entry cannot have the revision that the evidence gives it."""


def is_replayable(db: DbRemains) -> bool:
    """Return whether every entry has the same outcome on a db as on the original, so that etcd can apply them."""
    needed = AUTH_BUCKETS if db.buckets["auth"].get(b"authEnabled") == b"\x01" else ["auth"]
    exact = all(db.states[name].exact for name in ("alarm", "lease", *needed))
    return exact and not (db.gaps or db.unverified or db.checksum_mismatch)


def count_for_etcd(result: SalvageResult, entries: Iterable[Entry]) -> int:
    """Count the leading ``entries`` after a salvaged db that etcd may replay, because they read nothing that is lost."""
    rules = ("alarm", *(AUTH_BUCKETS if result.auth_enabled else ["auth"]))
    cut_short = any(gap.last is None or gap.last > result.revision for gap in result.gaps)
    if not result.consistent_index or cut_short or not all(result.buckets[name].exact for name in rules):
        return 0
    whole, count = replace(result, buckets={"lease": result.leases}).exact, 0
    for request in map(requests.request_or_undecodable, entries):
        reads = request is requests.UNDECODABLE or isinstance(
            request, requests.Txn | requests.DeleteRange | requests.Revoke
        )
        if isinstance(request, requests.Put):
            reads = bool(request.lease) or request.ignore_value or request.ignore_lease
        if (reads and not whole) or (request == requests.AUTH and not result.auth.exact):
            break
        count += 1
    return count


def compute(
    db: DbRemains,
    wal: RaftLog,
    peers: Sequence[Remains],
    named: Mapping[bytes, bytes],
    deduced: Mapping[int, int],
    *,
    guess: bool,
) -> Tail:
    """Return the effect of the entries after a db whose index and revision are known.

    ``peers`` are later dbs of its timeline. ``named`` has the etcd keys of lost records, by revision key. ``deduced``
    has revisions that entries wrote, by index. ``guess`` gives undecidable entries their likely outcome.
    """
    start = Anchor(db.revision, db.consistent_index)
    # Only etcd can apply a change to the alarms, users or roles.
    stops = (at - 1 for at, event in wal.events.items() if at > start.entry and requests.may_reject_writes(event))
    last = next(stops, wal.last)
    if is_replayable(db):
        replayed = replaying.replay(db, start, last, wal, db)
        revision, reached = replayed.certain
        if not guess or reached == last:
            written = [record for record in replayed.written if main_of(record.key) <= revision]
            puts = {(name_of(record), main_of(record.key)) for record in written if is_put(record)}
            objection = simulate.first_contradicting(wal.between(start.entry, reached), start.revision, puts)
            return Tail(reached, written, contradicted_by=objection)
    entries, last = _permitted(db, wal, last)
    store = _load(db, wal, entries, named)
    store.find_record = functools.partial(_find_record, peers)
    stored = {index: revision for peer in peers for revision, index in wal.anchors(peer)}
    seen = witnessed({entry.index: requests.request_or_undecodable(entry) for entry in entries}, db.revision)
    with_deduced = [{**deduced, **seen, **stored}, {**deduced, **stored}] if deduced else []
    for revisions in [*with_deduced, seen | stored, stored]:  # after a contradiction, use less of the evidence
        try:
            return apply(store.fork(), entries, revisions, Tail(last), guess=guess)
        except _Contradiction:
            continue
    return apply(store, entries, {}, Tail(last), guess=guess)


def _find_record(peers: Sequence[Remains], name: bytes, revision: int) -> KeyValue | None:
    records = (record for peer in peers for record in peer.records(revision_key(revision), revision_key(revision + 1)))
    return next((decode_key_value(put.value) for put in records if is_put(put) and name_of(put) == name), None)


def _permitted(db: DbRemains, wal: RaftLog, last: int) -> tuple[list[Entry], int]:
    """Return the entries that pass etcd's permission checks, and the index up to which that is known."""
    known, policy = replaying.rules([db], db.consistent_index, wal)
    entries, reached = [], db.consistent_index
    for entry in wal.between(reached, last):
        request = requests.request_or_undecodable(entry)
        try:
            # A lease may have lost keys. The empty key stands for them, because only root may write it.
            permitted = policy.permits(entry, request, lambda _: [b""]) if policy else True
        except WireError:
            break
        if request is requests.UNDECODABLE or permitted is None or not (known or isinstance(request, requests.Other)):
            break
        entries += [entry] if permitted else []
        reached = entry.index
    return entries, reached


def _load(db: DbRemains, wal: RaftLog, entries: Sequence[Entry], named: Mapping[bytes, bytes]) -> PartialStore:
    """Return the db's state. A gap whose keys are all named by damaged records, another db or the WAL hides no other key."""
    anchors, blind, lost = wal.anchors(db), [], dict[bytes, int]()
    for gap in db.gaps:
        if (names := keys_in_gap(db, gap, wal, anchors, named)) is None:
            blind.append(gap)
        lost |= dict.fromkeys(names or (), gap.last or db.revision)
    for key in db.unverified:
        for name in map(name_of, db.records(key, ranges.after(key))):
            lost[name] = max(lost.get(name, 0), main_of(key))
    start = Anchor(db.revision, db.consistent_index)
    store = replaying.load(db, start, blind, entries, wal, trusted=not db.checksum_mismatch)
    for name, revision in lost.items():
        if name not in store.keys or store.keys[name].mod_revision <= revision:
            store.unknown.add(name)
    newest = max((gap.last or db.revision for gap in db.gaps), default=0)
    since = next((index for revision, index in anchors if revision >= newest), db.consistent_index)
    events = (event for index, event in wal.events.items() if since < index <= db.consistent_index)
    store.complete_leases = {event.lease for event in events if isinstance(event, requests.Grant)}
    store.complete_leases -= {put.lease for name, put in store.keys.items() if name in store.unknown}
    return store


def apply(
    store: PartialStore, entries: Sequence[Entry], revisions: Mapping[int, int], tail: Tail, *, guess: bool
) -> Tail:
    """Add the effect of ``entries`` to ``tail``. ``revisions`` has what some of them wrote, by entry index."""
    ends = [*(position for position, entry in enumerate(entries) if entry.index in revisions), len(entries)]
    position = 0
    while position < len(entries):
        entry, before = entries[position], store.revision
        shown = revisions.get(entry.index)
        try:
            records = store.run(requests.request_or_undecodable(entry), Assume.WROTE if shown else Assume.NOTHING)
        except UnknownOutcome:
            end = ends[bisect_right(ends, position)]
            target = revisions[entries[end].index] - 1 if end < len(entries) else None
            if target is None and not guess:
                tail.last, tail.undecided = entry.index - 1, True
                break
            store, position = _bridge(store, entries[position:end], target, tail, guess=guess), end
            continue
        if shown and not before < shown == store.revision:
            raise _Contradiction
        if shown and not records:  # a lease ended, and all of its keys are lost
            tail.incomplete_up_to = shown
        tail.written += replaying.encoded(records)
        position += 1
    tail.guessed_keys, tail.uncounted_keys = store.guessed, store.uncounted - store.guessed
    tail.kept_leases = {put.lease for put in store.keys.values()}
    return tail


def _bridge(
    store: PartialStore, stretch: Sequence[Entry], target: int | None, tail: Tail, *, guess: bool
) -> PartialStore:
    """Return the store after a stretch of entries that ends at revision ``target``, and add its effect to ``tail``.

    If the stretch added the most revisions that it can, every open write succeeded. If it added the fewest, every one
    failed. Otherwise it is skipped: its keys become unknown, its revisions count as lost, and the history is marked as
    compacted up to its end.
    """
    writes = simulate.possible_writes(stretch)
    if target is not None:
        if not 0 <= target - store.revision <= len(writes):
            raise _Contradiction
        for assume in (Assume.WROTE, Assume.FAILED):
            trial = store.fork()
            if (records := _extreme(trial, stretch, assume)) is not None and trial.revision == target:
                tail.written += records
                if len({main_of(record.key) for record in records}) < target - store.revision:
                    tail.incomplete_up_to = target
                return trial
    likely = store.fork() if guess and target != store.revision else None
    touched = {name for entry in stretch for name in store.forget(requests.request_or_undecodable(entry))}
    if likely:
        _guess(likely, stretch, target, tail)
        store.keys = likely.keys
        store.guessed |= touched
    elif target is not None and target != store.revision:
        tail.skipped += writes
        tail.skipped_revisions.append((store.revision + 1, target))
        tail.skipped_keys |= touched
        tail.undecided = True
    if target is not None:
        store.revision = tail.incomplete_up_to = target
    return store


def _extreme(store: PartialStore, stretch: Sequence[Entry], assume: Assume) -> list[Record] | None:
    """Apply a stretch, and return its records if no other outcome adds as many (WROTE) or as few (FAILED) revisions."""
    records: list[Record] = []
    touched: dict[bytes, requests.Compare | None] = {}
    """Each key that may have been written, with the condition if all those writes have the same one."""
    leases: set[int] = set()
    for entry in stretch:
        request, before, read = requests.request_or_undecodable(entry), store.revision, simulate.required_keys([entry])
        guard, writes = requests.guard_of(request), [*requests.writes_of(request)]
        names = [*read.keys, *(name for span in read.ranges for name in store.keys_in_range(*span))]
        leases |= {store.keys[name].lease for name in names if name in store.keys}
        leases |= {write.lease for write in writes if isinstance(write, requests.Put)}
        try:
            written = replaying.encoded(store.run(request, assume))
        except UnknownOutcome:
            return None
        wrote = store.revision > before
        depends = read.ranges or not read.keys.isdisjoint(touched) or not leases.isdisjoint(read.leases)
        # If the first write under a condition failed, so did the second.
        repeated = guard and not wrote and touched.get(guard.key) == guard
        plain = isinstance(request, requests.Put) and not (request.ignore_value or request.ignore_lease)
        if wrote != (assume is Assume.WROTE) and depends and not repeated and not plain:
            return None
        for name in {*map(name_of, written), *names}:
            touched[name] = guard if touched.get(name, guard) == guard else None
        records += written
    return records


def _guess(store: PartialStore, stretch: Sequence[Entry], target: int | None, tail: Tail) -> None:
    """Give each entry its likely outcome. Writes that would pass revision ``target`` share it."""
    for entry in stretch:
        store.revision = min(store.revision, target - 1) if target else store.revision
        for key, value in replaying.encoded(store.run(requests.request_or_undecodable(entry), Assume.LIKELY)):
            free = ranges.after(tail.written[-1].key) if tail.written else START
            tail.written.append(Record(max(key[:17], free) + key[17:], value))


def witnessed(tail: Mapping[int, requests.Request], start: int) -> dict[int, int]:
    """Return the revisions above ``start`` that later entries show earlier ones to have written, by entry index.

    An API server only compares a ``mod_revision`` that it has read (GuaranteedUpdate in its storage/etcd3/store.go).
    """
    found, newest, writers = {}, dict[bytes, int](), dict[bytes, list[tuple[int, int | None]]]()
    for index, request in tail.items():
        seen = requests.expected_revision(guard := requests.guard_of(request))
        if guard and seen and seen > (before := newest.get(guard.key, 0)) and keys.parse(guard.key):
            newest[guard.key] = seen
            if seen > start:
                # An update writes the version that directly follows the one that it compares.
                able = [(at, old) for at, old in writers.get(guard.key, ()) if not old or old >= before]
                if len(able) == 1:
                    found[able[0][0]] = seen
                writers[guard.key] = able[1:]
        for name in {write.key for write in requests.writes_of(request) if isinstance(write, requests.Put)}:
            writers.setdefault(name, []).append((index, seen))
    return found


def keys_in_gap(
    db: DbRemains, gap: Gap, wal: RaftLog, anchors: Sequence[Anchor], named: Mapping[bytes, bytes]
) -> set[bytes] | None:
    """Return every key that may have a record in ``gap``, or None if any may. ``named`` is by revision key."""
    names = set(map(name_of, db.records(gap.low, gap.high)))
    if (hole := db.tree.holes.get(gap)) and all(item.name for item in hole):
        return names | {item.name for item in hole}
    position = gap.low
    while position < gap.high and position in named:
        names.add(named[position])
        position = ranges.after(position)
    if position >= gap.high:
        return names
    low, high = (bisect_left(anchors, (main,)) for main in (gap.first, (gap.last or db.revision) + 1))
    last = anchors[high].entry if high < len(anchors) else db.consistent_index
    if not low or not wal.has_all(anchors[low - 1].entry, last):
        return None
    for request in map(requests.request_or_undecodable, wal.between(anchors[low - 1].entry, last)):
        wide = any(isinstance(write, requests.DeleteRange) and write.end for write in requests.writes_of(request))
        if wide or request is requests.UNDECODABLE or isinstance(request, requests.Revoke):
            return None
        names |= {write.key for write in requests.writes_of(request)}
    return names
