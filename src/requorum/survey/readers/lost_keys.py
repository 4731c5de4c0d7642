"""List the keys of a member's latest writes. Runs on the member's host, and returns no values."""

from __future__ import annotations

import contextlib
import itertools
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Dict, List, Literal, Tuple

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import permissions, provenance, requests, simulate
from requorum.etcdfiles.wal import waldir
from requorum.hosts.timeouts import time_limit
from requorum.polling import attempts
from requorum.survey.readers import applied_index, cache

MAX_KEY_BYTES = 600
MAX_KEYS = 50_000
BYTES_PER_RECORD = 2048
"""Converts a budget of records to one of bytes."""
_COMMIT_SECONDS = 0.5
_ERRORS = (EtcdFileError, BadPage, WireError, OSError)
Action = Literal["create", "update", "put", "delete"]
_Write = List[Tuple[bytes, Action]]
_Revisions = Dict[int, _Write]


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """Where to look for lost writes. Either path may be empty.

    - ``revision``, ``index``: the last revision and WAL entry that are kept. ``index`` is -1 if it is unknown.
    - ``applied``: the db's last entry.
    - ``served``: for a running member, the revision at which to stop.
    - ``guarded``: whether authentication or an alarm may have rejected writes.
    - ``budget``: about how many records or entries to decode.
    """

    db: str
    wal_dir: str
    revision: int
    index: int = -1
    applied: int = 0
    served: int = 0
    guarded: bool = False
    budget: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Touched:
    """A number of writes, and how often they did each action to each key."""

    writes: int = 0
    keys: tuple[tuple[bytes, Action, int], ...] = ()


@time_limit(600.0)
def read(query: Query) -> tuple[Touched, Touched]:
    """Return the writes that took effect, and the WAL entries that may have. Whatever is unreadable is left out."""
    revisions: _Revisions = {}
    certain: list[_Write] = []
    undecided: list[_Write] = []
    facts = None
    with contextlib.suppress(*_ERRORS):
        for _ in attempts(_COMMIT_SECONDS, 0.05) if query.db else ():
            facts = dbfile.read_facts(query.db)
            if facts.revision >= query.served:
                break
        if facts:
            _read_db(query, revisions)
            revisions.update(_compacted(query, facts))
    with contextlib.suppress(*_ERRORS):
        if query.wal_dir and not query.served:
            _read_wal(query, facts, certain, undecided)
    return _total([*revisions.values(), *certain]), _total(undecided)


def _total(writes: Sequence[_Write]) -> Touched:
    counts: Counter[tuple[bytes, Action]] = Counter()
    total = 0
    for write in writes:
        if len(counts) + len(write) <= MAX_KEYS:
            counts.update((key[:MAX_KEY_BYTES], action) for key, action in write)
            total += 1
    return Touched(writes=total, keys=tuple((key, action, count) for (key, action), count in counts.items()))


def _action(version: int | None, *, deleted: bool) -> Action:
    return "delete" if deleted else "put" if not version else "create" if version == 1 else "update"


def _read_db(query: Query, revisions: _Revisions) -> None:
    with Bolt(query.db) as bolt:
        bucket, left = bolt.bucket(b"key"), query.budget * BYTES_PER_RECORD
        for item in bolt.backwards(bucket) if bucket is not None else ():
            main, _, tombstone = dbfile.parse_revision(item.key)
            left -= max(len(item.value), BYTES_PER_RECORD)
            if main <= query.revision or left < 0:
                revisions.pop(main, None)  # it was read only in part
                return
            if item.value and not 0 < query.served < main:  # an empty record marks a revision bump
                record = messages.decode_key_value(item.value)
                revisions.setdefault(main, []).append((record.key, _action(record.version, deleted=tombstone)))


def _compacted(query: Query, facts: DbFacts) -> _Revisions:
    """Deduce the compacted revisions from the WAL, if both files are within the budget."""
    segments = waldir.segments_of(query.wal_dir) if query.wal_dir and facts.compact_revision > query.revision else []
    entries = facts.consistent_index - segments[0].first_index if segments else 0
    if not 0 < entries <= query.budget or facts.total_size > query.budget * BYTES_PER_RECORD:
        return {}
    from requorum.etcdfiles.replay import changes  # imported late, because few losses need it
    from requorum.etcdfiles.replay.past import spans

    past, last = changes.reconstruct(query.db, query.wal_dir), min(facts.compact_revision, query.served or 1 << 62)
    revisions: _Revisions = {}
    for change in itertools.chain.from_iterable(past.versions.values()):
        if query.revision < change.revision <= last and spans.covers(past.known, change.revision, change.revision):
            action = _action(change.version, deleted=change.deleted)
            revisions.setdefault(change.revision, []).append((change.key, action))
    return revisions


def _read_wal(query: Query, facts: DbFacts | None, certain: list[_Write], undecided: list[_Write]) -> None:
    """Simulate the entries that continue the db. After a gap or a doubt, judge each entry on its own."""
    after = query.applied if query.db else query.index
    wal = waldir.read_log(query.wal_dir, from_index=after + 1, keep_after=after)
    entries = [wal.entries[index] for index in sorted(wal.entries)[: query.budget] if index > after]
    store, guarded = _store(query, facts, entries), query.guarded
    revision = facts.revision if facts else 0  # a lower bound
    for expected, entry in enumerate(entries, after + 1):
        request = requests.request_of(entry)
        guarded = guarded or simulate.may_reject_writes(request) or permissions.sender(entry)[1] > 1
        is_lost = entry.index > query.index if query.index >= 0 else revision >= query.revision
        write = _apply(store, entry) if store and entry.index == expected else None
        if write is None and simulate.possible_writes([entry]):
            write = _requested(request)
            if guarded or not simulate.has_only_plain_puts([entry]):
                undecided += [write] * is_lost
                continue
        if write:
            revision += 1
            certain += [write] * is_lost


def _store(query: Query, facts: DbFacts | None, entries: Sequence[Entry]) -> simulate.Store | None:
    if facts is None or facts.alarms or not simulate.possible_writes(entries):
        return None
    if facts.total_size > query.budget * BYTES_PER_RECORD and not cache.known_sound(query.db):
        return None
    scan = cache.read(query.db, simulate.required_keys(entries))
    return applied_index.store_of(facts, scan) if scan.sound else None


def _apply(store: simulate.Store, entry: Entry) -> _Write | None:
    """Apply an entry and return its changes, or None if they are in doubt."""
    request = requests.request_of(entry)
    keys = [put.key for put, _ in provenance.puts_of(request)]
    for delete in provenance.deletes_of(request):
        if isinstance(delete, requests.Revoke):
            keys += store.keys_of_lease(delete.lease)
        else:
            keys += store.keys_in_range(delete.key, delete.end)
    before = {key: store.keys.get(key) for key in keys}
    if store.apply([entry]).doubts:
        return None
    changed = {key: store.keys.get(key) for key, old in before.items() if store.keys.get(key) is not old}
    return [(key, _action(new.version if new else 0, deleted=not new)) for key, new in changed.items()]


def _requested(request: requests.Request) -> _Write:
    """Return the changes that a request names. A range or a lease does not name its keys."""
    compares = request.compares if isinstance(request, requests.Txn) else ()
    existing = {compare.key for compare in compares if compare.result == requests.EQUAL and compare.number}
    write: _Write = [(put.key, "update" if put.key in existing else "put") for put, _ in provenance.puts_of(request)]
    for delete in provenance.deletes_of(request):
        if isinstance(delete, requests.DeleteRange) and not delete.end:
            write.append((delete.key, "delete"))
    return [*dict.fromkeys(write)]
