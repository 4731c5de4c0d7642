"""Compute the records that WAL entries wrote on top of a db that may have gaps.

The replay stops at the first entry whose records depend on something that may be lost.
It can therefore close the db's last gap only if the outcome of every entry up to the consistent index is certain.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from requorum.etcd import messages, protowire
from requorum.etcd.messages import Entry
from requorum.etcd.replay import permissions, requests, simulate
from requorum.etcd.replay.matching import Anchor
from requorum.etcd.replay.partial import PartialStore, UnknownOutcome
from requorum.features.salvage import ranges
from requorum.features.salvage.model import (
    AUTH_BUCKETS,
    END,
    START,
    BucketState,
    Gap,
    Record,
    Remains,
    main_of,
    revision_key,
)
from requorum.features.salvage.read import buckets, leaves
from requorum.features.salvage.repair import bucket_states
from requorum.features.salvage.repair.comparing import name_of, tracks_raft
from requorum.features.salvage.repair.raft_log import RaftLog


@dataclass
class Replayed:
    """A db up to revision ``start``, plus the records of later entries. By default, it is a new cluster's empty db."""

    base: Remains | None = None
    start: int = 1
    written: list[Record] = field(default_factory=list)
    certain: Anchor = Anchor(1, 0)  # noqa: RUF009 - immutable
    """The point up to which no entry can have been denied or rejected unnoticed."""
    revision: int = 1
    compact_revision: int = 0
    consistent_index: int = 0
    term: int = 0
    gaps: Sequence[Gap] = ()
    states: Mapping[str, BucketState] = field(default_factory=lambda: dict.fromkeys(buckets.NAMES, BucketState.INTACT))
    buckets: Mapping[str, Mapping[bytes, bytes]] = field(default_factory=lambda: {name: {} for name in buckets.NAMES})

    def records(self, low: bytes = START, high: bytes = END) -> Iterator[Record]:
        """Yield the records in [``low``, ``high``), in order."""
        if self.base:
            yield from self.base.records(low, min(high, revision_key(self.start + 1)))
        yield from self.written[bisect_left(self.written, (low,)) : bisect_left(self.written, (high,))]


def encoded(written: Iterable[simulate.Written]) -> list[Record]:
    """Return records as a db stores them."""
    return [
        Record(revision_key(main, sub) + b"t" * deleted, messages.encode_key_value(record))
        for main, sub, deleted, record in written
    ]


def replay(base: Remains, start: Anchor, last: int, wal: RaftLog, db: Remains) -> Replayed:
    """Apply the entries after ``start``, up to index ``last``, to the state that ``base`` had at ``start``.

    ``start`` is the end of ``base`` or one of its anchors. ``db``, the db that is being salvaged, also tells whether
    etcd may have denied or rejected writes.
    """
    entries = list(wal.between(start.entry, last))
    gaps = ranges.subtract(base.gaps, [Gap(revision_key(start.revision + 1), END)])
    store = load(base, start, gaps, entries, wal)
    reached = certain = start
    unrestricted = start.entry != base.consistent_index and wal.is_anonymous(start.entry)
    known, policy = (True, None) if unrestricted else rules((base, db), start.entry, wal)
    assumed: set[bytes] = set()
    written: list[Record] = []
    for entry in entries:
        request = requests.request_or_undecodable(entry)
        try:
            permitted = policy.permits(entry, request, store.keys_of_lease) if policy else True
            records = [] if permitted is False else encoded(store.run(request))
        except (UnknownOutcome, protowire.WireError):
            break
        if request is requests.UNDECODABLE or not store.has_exact_records:
            break
        written += records
        sure = (known and permitted is not None) or not (
            requests.may_write(request) or isinstance(request, requests.Grant)
        )
        # A denied write shows as a surplus revision, unless it makes a later request do nothing.
        if assumed and not records and _may_depend_on(entry, assumed):
            break
        for record in records if assumed or not sure else ():
            if record in db.records(record.key, ranges.after(record.key)):
                assumed.discard(name_of(record))
            elif not sure:
                assumed.add(name_of(record))
        stays_off = request == requests.AUTH and known and not policy and not wal.may_enable_auth(entry.index)
        if entry.index in wal.events and requests.may_reject_writes(request) and not stays_off:
            known, policy = rules((base, db), entry.index, wal)
        previous, reached = reached, Anchor(store.revision, entry.index)
        if sure and certain == previous:
            certain = reached
    return Replayed(
        base, start.revision, written, certain, reached.revision, base.compact_revision, reached.entry, gaps=gaps
    )


def _may_depend_on(entry: Entry, keys: set[bytes]) -> bool:
    read = simulate.required_keys([entry])
    return bool(read.ranges or read.leases or keys & read.keys)


def rules(dbs: Sequence[Remains], index: int, wal: RaftLog) -> tuple[bool, permissions.Policy | None]:
    """Return whether it is known which writes etcd accepted after entry ``index``, and the permissions, if enforced."""
    for db in dbs:
        alarms, auth, roles, users = (bucket_states.at(db, name, index, wal) for name in ("alarm", *AUTH_BUCKETS))
        if alarms is None or alarms or auth is None:
            continue
        if auth.get(b"authEnabled") != b"\x01":
            return True, None
        if index < db.consistent_index and _may_have_enabled_auth_later(db, wal):
            continue
        if roles is not None and users is not None:
            return True, permissions.policy_of(auth, users, roles)
    return False, None


def _may_have_enabled_auth_later(db: Remains, wal: RaftLog) -> bool:
    """Return whether a db may have turned authentication on after its consistent index, as etcd 3.4 can."""
    later = range(db.consistent_index + 1, wal.last + 1)
    return not tracks_raft(db) and (
        wal.end_lost or any(at not in wal.entries or wal.may_enable_auth(at) for at in later)
    )


def load(
    base: Remains, start: Anchor, gaps: Sequence[Gap], entries: Sequence[Entry], wal: RaftLog, *, trusted: bool = True
) -> PartialStore:
    """Return the state at ``start``. To save memory, it has only the keys that ``entries`` may touch.

    A key is known if it was written or deleted after the last of ``gaps``. Unless ``base`` is ``trusted``, none is.
    """
    compactions = [
        event.revision
        for index, event in wal.events.items()
        if index <= start.entry and isinstance(event, requests.Compaction) and event.revision <= start.revision
    ]
    compact = base.compact_revision if start.entry == base.consistent_index else max(compactions, default=0)
    store = PartialStore(start.revision, compact, {}, bucket_states.lease_ids(base, start.entry, wal))
    store.leases_known = base.states["lease"].exact
    last_lost = (gaps[-1].last or 0) if gaps else 0
    # A finished compaction left one record per key, so a loss there supersedes no record that survives.
    finished = main_of(base.buckets["meta"].get(b"finishedCompactRev", b""))
    lost_up_to = last_lost if last_lost > finished else min(last_lost, 1)
    lost_up_to = lost_up_to if trusted else start.revision
    known: set[bytes] = set()
    wanted = simulate.required_keys(entries)
    spans = [requests.DeleteRange(*span) for span in wanted.ranges]
    for key, value in base.records(START, revision_key(start.revision + 1)) if entries else ():
        if not (fields := leaves.parse(value, key, 0)):
            continue
        name, _, version, lease, *_ = fields
        store.keys.pop(name, None)
        needed = name in wanted.keys or any(span.covers(name) for span in spans)
        if needed and not version and main_of(key) > last_lost:
            known.add(name)
        elif version and (needed or lease) and not ranges.contains(gaps, key):
            put = messages.decode_key_value(value)
            store.keys[name] = put if needed else replace(put, value=b"")
    if not gaps and not store.leases_known:
        store.leases |= {put.lease for put in store.keys.values()} - {0}  # a revocation would have deleted the key
    known |= {name for name, put in store.keys.items() if put.mod_revision > lost_up_to}
    store.unknown = {*wanted.keys, *store.keys} - known if lost_up_to else set()
    store.all_named = not lost_up_to
    return store
