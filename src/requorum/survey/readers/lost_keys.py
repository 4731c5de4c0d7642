"""List the keys of a member's latest writes, and their kinds. Runs on the member's host, and returns no values."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Dict, List, Literal, Tuple

from requorum.base.runtime.polling import attempts
from requorum.etcd import messages, spans
from requorum.etcd.bolt.bbolt import BadPage, Bolt, LeafItem
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import permissions, requests, simulate
from requorum.etcd.wal import waldir
from requorum.hosts.timeouts import time_limit
from requorum.survey.readers import applied_index, cache

if TYPE_CHECKING:
    from requorum.etcd.replay.changes import Reconstruction


import json
import re
from collections.abc import Iterable

KIND = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,62}")
_KEY = re.compile(rb"/(?:registry|kubernetes\.io|openshift\.io)/([\w-]+\.[\w.-]+)/([\w-]+)/")
_DEFINITIONS = "customresourcedefinitions.apiextensions.k8s.io"
_BUILT_IN = (_DEFINITIONS, "apiservices.apiregistration.k8s.io")
_HEAD_BYTES = 400
"""How much of a db record to search for the resource. A record begins with its key."""
MAX_KEY_BYTES = 600
MAX_KEYS = 50_000
BYTES_PER_RECORD = 2048
"""Converts a budget of records to one of bytes."""
_COMMIT_SECONDS = 0.5
_ERRORS = (EtcdFileError, BadPage, WireError, OSError)
Action = Literal["create", "update", "put", "delete"]
_Write = List[Tuple[bytes, Action]]
_Revisions = Dict[int, _Write]


class CustomKinds:
    """A search whose result, ``found``, maps ``PLURAL.GROUP`` to the kind."""

    def __init__(self) -> None:
        self.found: dict[str, str] = {}

    def lacks(self, key: bytes) -> bool:
        """Return whether ``key`` holds a custom resource whose kind is still unknown."""
        resource = _resource(key)
        return bool(resource) and resource not in _BUILT_IN and resource not in self.found

    def learn(self, key: bytes, value: bytes) -> None:
        """Record the kind that a custom resource or its definition declares. Ignore any other value."""
        resource = _resource(key) if value.startswith(b"{") else ""
        defines = resource == _DEFINITIONS
        if defines:
            resource = key.rpartition(b"/")[2].decode(errors="replace")
        if resource and resource not in self.found:
            with contextlib.suppress(ValueError, KeyError, TypeError, RecursionError):
                content = json.loads(value)
                kind = (content["spec"]["names"] if defines else content)["kind"]
                if KIND.fullmatch(kind):
                    self.found[resource] = kind

    def search(self, db: str, keys: Iterable[bytes], limit: int) -> None:
        """Look for the missing kinds of ``keys`` in about ``limit`` records. Raises the errors of a damaged db.

        Both ends of the db are read, because definitions tend to be old, and a deleted object's last version new.
        """
        wanted = {_resource(key) for key in keys if self.lacks(key)}
        if not wanted:
            return
        with Bolt(db) as bolt:
            bucket = bolt.bucket(b"key")
            for read in (bolt.backwards, bolt.items):
                for item in itertools.islice(read(bucket) if bucket is not None else (), limit // 2):
                    resource = _resource(bytes(item.value[:_HEAD_BYTES]))
                    if resource in wanted or resource == _DEFINITIONS:
                        record = messages.decode_key_value(item.value)
                        self.learn(record.key, record.value)
                        wanted.difference_update(self.found)
                        if not wanted:
                            return


def _resource(key: bytes) -> str:
    match = _KEY.search(key)
    return (match[2] + b"." + match[1]).decode() if match else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """Salted hashes of all records after revision ``after``, up to ``last``, in a snapshot from another timeline."""

    after: int
    last: int
    salt: bytes = b""
    hashes: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """Where to look for lost writes. Either path may be empty.

    - ``revision``, ``index``: the last revision and WAL entry that are kept. Either is -1 if it is unknown.
    - ``applied``: the db's last entry.
    - ``served``: for a running member, the revision at which to stop.
    - ``guarded``: whether authentication or an alarm may have rejected writes.
    - ``kept``: later records that are kept too.
    - ``budget``: about how many records or entries to decode.
    """

    db: str
    wal_dir: str
    revision: int
    index: int = -1
    applied: int = 0
    served: int = 0
    guarded: bool = False
    kept: Kept | None = None
    budget: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Touched:
    """A number of writes, and how often they did each action to each key.

    - ``truncated``: whether one of the writes may have changed more keys than are listed.
    - ``kinds``: the kinds of custom resources, by ``PLURAL.GROUP``.
    """

    writes: int = 0
    keys: tuple[tuple[bytes, Action, int], ...] = ()
    truncated: bool = False
    kinds: tuple[tuple[str, str], ...] = ()


@dataclass
class _Found:
    """What has been read so far. It is kept if a file turns out to be damaged."""

    revisions: _Revisions = field(default_factory=dict)
    certain: list[_Write] = field(default_factory=list)
    undecided: list[_Write] = field(default_factory=list)
    kinds: CustomKinds = field(default_factory=CustomKinds)
    truncated: bool = False


@time_limit(600.0)
def read(query: Query) -> tuple[Touched, Touched]:
    """Return the writes that took effect, and the WAL entries that may have. Whatever is unreadable is left out."""
    found, facts, db = _Found(), None, query.db
    if query.revision < 0:
        query = _with_revision(query)
    with contextlib.suppress(*_ERRORS):
        for _ in attempts(_COMMIT_SECONDS, 0.05) if query.db else ():
            facts = dbfile.read_facts(query.db)
            if facts.revision >= query.served:
                break
        if facts:
            _read_db(query, found)
    if query.kept:  # only a db's records can be compared with the snapshot's
        query = replace(query, revision=query.kept.last)
    with contextlib.suppress(*_ERRORS):
        if facts:
            _read_compacted(query, facts, found)
    with contextlib.suppress(*_ERRORS):
        if query.wal_dir and not query.served:
            _read_wal(query, facts, found)
    certain, undecided = _total([*found.revisions.values(), *found.certain]), _total(found.undecided)
    with contextlib.suppress(*_ERRORS):
        if db:
            found.kinds.search(db, (key for key, _, _ in certain.keys + undecided.keys), 4 * query.budget)
    kinds = tuple(found.kinds.found.items())
    certain = replace(certain, truncated=certain.truncated or found.truncated, kinds=kinds)
    return certain, replace(undecided, kinds=kinds)


@time_limit(600.0)
def read_kept(db: str, wanted: Kept, budget: int) -> Kept:
    """Fill in the hashes, newest first, as far back as the db's history and the budget allow."""
    after, left, hashes = max(wanted.after, dbfile.read_facts(db).compact_revision), budget * BYTES_PER_RECORD, []
    with Bolt(db) as bolt:
        bucket = bolt.bucket(b"key")
        for item in bolt.backwards(bucket) if bucket is not None else ():
            main = dbfile.parse_revision(item.key)[0]
            left -= max(len(item.value), BYTES_PER_RECORD)
            if main <= after or left < 0:
                after = max(after, main)
                break
            if main <= wanted.last:
                hashes.append(_hash(item, wanted.salt))
    return replace(wanted, after=min(after, wanted.last), hashes=tuple(hashes))


def _hash(item: LeafItem, salt: bytes) -> bytes:
    return hashlib.blake2b(bytes(item.key) + bytes(item.value), digest_size=8, key=salt).digest()


def _with_revision(query: Query) -> Query:
    """Deduce the last revision that is kept from the last entry. If that fails, return a query for the WAL alone."""
    with contextlib.suppress(*_ERRORS):
        facts = dbfile.read_facts(query.db)
        if query.applied <= query.index:
            return replace(query, revision=facts.revision)
        past = _reconstruct(query, facts)
        lost = [revision for revision, index in past.indexes.items() if index > query.index] if past else []
        if lost:
            return replace(query, revision=min(lost) - 1)
    return replace(query, db="")


def _total(writes: Sequence[_Write]) -> Touched:
    """Add up writes, smallest first, so that one range delete cannot crowd out the others."""
    counts: Counter[tuple[bytes, Action]] = Counter()
    total, truncated = 0, False
    for write in sorted(writes, key=len):
        room = MAX_KEYS - len(counts)
        if not room or truncated:
            break
        counts.update((key[:MAX_KEY_BYTES], action) for key, action in write[:room])
        total, truncated = total + 1, len(write) > room
    keys = tuple((key, action, count) for (key, action), count in counts.items())
    return Touched(writes=total, keys=keys, truncated=truncated)


def _action(version: int | None, *, deleted: bool) -> Action:
    return "delete" if deleted else "put" if not version else "create" if version == 1 else "update"


def _read_db(query: Query, found: _Found) -> None:
    kept = set(query.kept.hashes if query.kept else ())
    with Bolt(query.db) as bolt:
        bucket, left = bolt.bucket(b"key"), query.budget * BYTES_PER_RECORD
        for item in bolt.backwards(bucket) if bucket is not None else ():
            main, _, tombstone = dbfile.parse_revision(item.key)
            left -= max(len(item.value), BYTES_PER_RECORD)
            if main <= query.revision or left < 0:
                found.truncated = main in found.revisions
                return
            if query.kept and _hash(item, query.kept.salt) in kept:
                continue
            if item.value and not 0 < query.served < main:  # an empty record marks a revision bump
                record = messages.decode_key_value(item.value)
                found.kinds.learn(record.key, record.value)
                found.revisions.setdefault(main, []).append((record.key, _action(record.version, deleted=tombstone)))


def _reconstruct(query: Query, facts: DbFacts) -> Reconstruction | None:
    """Deduce the member's history from its db and WAL, if both are within the budget."""
    segments = waldir.segments_of(query.wal_dir) if query.wal_dir else []
    entries = facts.consistent_index - segments[0].first_index if segments else 0
    if not 0 < entries <= query.budget or facts.total_size > query.budget * BYTES_PER_RECORD:
        return None
    from requorum.etcd.replay import changes  # imported late, because few losses need it

    return changes.reconstruct(query.db, query.wal_dir)


def _read_compacted(query: Query, facts: DbFacts, found: _Found) -> None:
    past = _reconstruct(query, facts) if facts.compact_revision > query.revision else None
    if past is None:
        return
    last = min(facts.compact_revision, query.served or spans.ENDLESS)
    revisions: _Revisions = {}
    for change in itertools.chain.from_iterable(past.versions.values()):
        if query.revision < change.revision <= last and spans.covers(past.known, change.revision, change.revision):
            action = _action(change.version, deleted=change.deleted)
            revisions.setdefault(change.revision, []).append((change.key, action))
    found.revisions.update(revisions)
    for key in {key for write in revisions.values() for key, _ in write}:
        if found.kinds.lacks(key):
            found.kinds.learn(key, next((change.value for change in past.versions[key] if change.size), b""))


def _read_wal(query: Query, facts: DbFacts | None, found: _Found) -> None:
    """Simulate the entries that continue the db. After a gap or a doubt, judge each entry on its own."""
    after = query.applied if query.db else query.index
    wal = waldir.read_log(query.wal_dir, from_index=after + 1, keep_after=after)
    entries = [wal.entries[index] for index in sorted(wal.entries)[: query.budget] if index > after]
    store, guarded = _store(query, facts, entries), query.guarded
    revision = facts.revision if facts else 0  # a lower bound
    for expected, entry in enumerate(entries, after + 1):
        request = requests.request_of(entry)
        for put in requests.puts_of(request):
            found.kinds.learn(put.key, put.value)
        guarded = guarded or requests.may_reject_writes(request) or permissions.sender(entry)[1] > 1
        is_lost = entry.index > query.index if query.index >= 0 else revision >= query.revision
        write = _apply(store, entry) if store and entry.index == expected else None
        if write is None and simulate.possible_writes([entry]):
            write = _requested(request)
            if guarded or not simulate.has_only_plain_puts([entry]):
                found.undecided += [write] * is_lost
                continue
        if write:
            revision += 1
            found.certain += [write] * is_lost


def _store(query: Query, facts: DbFacts | None, entries: Sequence[Entry]) -> simulate.Store | None:
    if facts is None or facts.alarms or not simulate.possible_writes(entries):
        return None
    if facts.total_size > query.budget * BYTES_PER_RECORD and not cache.known_sound(query.db):
        return None
    scan = cache.read(query.db, simulate.required_keys(entries))
    return applied_index.store_of(facts, scan) if scan.sound else None


def _apply(store: simulate.Store, entry: Entry) -> _Write | None:
    """Apply an entry and return its changes, or None if they are in doubt."""
    changed = {change.record.key: change for change in store.apply_entry(entry)}
    if store.doubts:
        return None
    return [(key, _action(change.record.version, deleted=change.deleted)) for key, change in changed.items()]


def _requested(request: requests.Request) -> _Write:
    """Return the changes that a request names. A range or a lease does not name its keys."""
    compares = request.compares if isinstance(request, requests.Txn) else ()
    existing = {compare.key for compare in compares if compare.result == requests.EQUAL and compare.number}
    write: _Write = [(put.key, "update" if put.key in existing else "put") for put in requests.puts_of(request)]
    for delete in requests.deletes_of(request):
        if isinstance(delete, requests.DeleteRange) and not delete.end:
            write.append((delete.key, "delete"))
    return [*dict.fromkeys(write)]
