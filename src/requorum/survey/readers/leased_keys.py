"""List the keys that clients other than Kubernetes hold on leases. Runs on the hosts, and returns no values."""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from requorum.base.runtime.polling import attempts
from requorum.etcd import messages
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.bolt.tree import Tree
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry, KeyValue
from requorum.etcd.mvcc import dbfile, live_db
from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import permissions, requests, simulate
from requorum.hosts.timeouts import time_limit
from requorum.survey.readers import applied_index, cache
from requorum.survey.readers.source_state import State, entries_of

_KUBERNETES_KEY = re.compile(
    rb"/(?:(?:master|peerserver)leases|(?:registry|kubernetes\.io|openshift\.io)/(?:events|leases)/[^/]+)/[^/]+\Z"
)
_KUBERNETES_VALUE = re.compile(rb'k8s\x00|k8s:enc:|\{"kind":"Event","apiVersion":')
_LIVE_SECONDS = 2.0
"""How long to wait for a running etcd to save its db, or to finish a compaction."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """A key on a lease. ``created`` is its create revision, or 0 if it is unknown whether the key exists."""

    key: bytes
    lease: int
    created: int

    @property
    def holder(self) -> str:
        """A digest that stays the same while one client holds the key without a break.

        The value is left out, because holders update it. The create revision counts, because it orders the clients
        that queue for one of etcd's locks or elections.
        """
        return hashlib.blake2b(b"%d %d %s" % (self.lease, self.created, self.key), digest_size=8).hexdigest()


def is_kubernetes(key: bytes, value: bytes) -> bool:
    """Return whether an API server wrote a leased key. Under an unusual prefix, only its encoding identifies an Event."""
    return bool(_KUBERNETES_VALUE.match(value) or _KUBERNETES_KEY.search(key))


@time_limit(1800.0)
def read(state: State, fetched: tuple[bytes, ...] = ()) -> tuple[Held, ...]:
    """Return the leased keys of ``state``. ``fetched`` are its entries from other hosts. Raises EtcdFileError."""
    entries = entries_of(state, fetched)
    puts = (put for entry in entries for put in _leased_puts(entry))
    return replay(state, entries, puts, lambda: simulate.required_keys(entries))


def replay(
    state: State, entries: Iterable[Entry], leased_puts: Iterable[requests.Put], required_keys: Callable[[], KeyFilter]
) -> tuple[Held, ...]:
    """Like :func:`read`, given all the entries. They are simulated only if a client has a key on a lease."""
    try:
        records = _read_live_db(state) if state.live and not entries else _read_db(state)
        if entries and (records or any(not is_kubernetes(put.key, put.value) for put in leased_puts)):
            return _simulate(state, records, entries, required_keys())
    except (BadPage, WireError) as err:
        raise EtcdFileError(state.db or state.wal_dir, str(err), "invalid") from err
    return _held(records.values())


@time_limit(1800.0)
def read_kubernetes_leases(db: str) -> tuple[int, ...]:
    """Return the leases of the records that :func:`read` leaves out, including past ones. Raises EtcdFileError."""
    leases = set()
    try:
        with Bolt(db) as bolt:
            bucket, tree = bolt.bucket(b"key"), Tree(bolt)
            for leaves in tree.leaves(bucket) if bucket is not None else ():
                for _, start, end in leaves.items:
                    record = messages.decode_key_value(leaves.data[start:end])
                    if record.lease and is_kubernetes(record.key, record.value):
                        leases.add(record.lease)
    except (BadPage, WireError) as err:
        raise EtcdFileError(db, str(err), "invalid") from err
    return tuple(sorted(leases))


def read_auth_revision(db: str) -> int:
    """Return the revision of a db's users and roles, or 0 if authentication is disabled. Raises EtcdFileError."""
    facts = dbfile.read_facts(db)
    if not facts.auth_enabled:
        return 0
    policy = permissions.read_policy(facts)
    if policy is None:
        raise EtcdFileError(db, "the users and roles cannot be read", "invalid")
    return policy.revision


def _held(records: Iterable[KeyValue]) -> tuple[Held, ...]:
    return tuple(
        Held(key=record.key, lease=record.lease, created=record.create_revision)
        for record in records
        if record.lease and not is_kubernetes(record.key, record.value)
    )


def _has_no_leases(state: State, bolt: Bolt) -> bool:
    """Return whether the records need not be read. Leases have no history, so this fails for an earlier revision."""
    if state.revision and state.revision < dbfile.read_facts(state.db).revision:
        return False
    bucket = bolt.bucket(b"lease")
    return bucket is None or bolt.last(bucket) is None


def _key_and_lease(raw: bytes, start: int, end: int) -> tuple[bytes, int]:
    """Return the key of the record in ``raw[start:end]``, and its lease unless the key alone shows Kubernetes."""
    scanned = messages.scan_key_value(raw, start, end)
    if scanned:
        key, lease = raw[scanned[0] : scanned[1]], scanned[3]
    else:
        record = messages.decode_key_value(raw[start:end])
        key, lease = record.key, record.lease
    return key, 0 if lease and _KUBERNETES_KEY.search(key) else lease


def _client_record(raw: bytes) -> KeyValue | None:
    record = messages.decode_key_value(raw)
    return None if is_kubernetes(record.key, record.value) else record


def _read_db(state: State) -> dict[bytes, KeyValue]:
    records: dict[bytes, KeyValue] = {}
    if not state.db:
        return records
    with Bolt(state.db) as bolt:
        bucket, tree = bolt.bucket(b"key"), Tree(bolt)
        if bucket is None or _has_no_leases(state, bolt):
            return records
        for leaves in tree.leaves(bucket):
            for position, start, end in leaves.items:
                if state.revision and dbfile.parse_revision(position)[0] > state.revision:
                    break
                key, lease = _key_and_lease(leaves.data, start, end)
                records.pop(key, None)
                if lease and (record := _client_record(leaves.data[start:end])):
                    records[key] = record
        if tree.damage:
            raise EtcdFileError(state.db, tree.damage[0].detail, "invalid")
    return records


def _read_live_db(state: State) -> dict[bytes, KeyValue]:
    for _ in attempts(_LIVE_SECONDS, 0.05):
        with contextlib.suppress(BadPage, WireError):
            generation, facts = live_db.generation(state.db), dbfile.read_facts(state.db)
            if generation and facts.compact_revision <= state.revision <= facts.revision:
                records = _read_backwards(state)
                if live_db.generation(state.db) == generation:
                    return records
    raise EtcdFileError(state.db, f"revision {state.revision} cannot be read while etcd is running", "changed")


def _read_backwards(state: State) -> dict[bytes, KeyValue]:
    """Read a db newest record first, because a running etcd soon reuses the pages of its newest records."""
    records: dict[bytes, KeyValue] = {}
    for _, key, lease, raw in _newest_first(state):
        if lease and key not in records and (record := _client_record(raw)):
            records[key] = record
    # A second pass finds the later deletions. A single pass would have to keep every key of the db in memory.
    oldest = min((record.mod_revision for record in records.values()), default=0)
    for revision, key, _, _ in _newest_first(state) if records else ():
        if revision <= oldest:
            break
        if key in records and revision > records[key].mod_revision:
            del records[key]
    return records


def _newest_first(state: State) -> Iterator[tuple[int, bytes, int, bytes]]:
    """Yield the revision, key, lease and bytes of each record up to the state's revision."""
    with Bolt(state.db) as bolt:
        bucket = bolt.bucket(b"key")
        if bucket is None or _has_no_leases(state, bolt):
            return
        for item in bolt.backwards(bucket):
            revision, raw = dbfile.parse_revision(item.key)[0], bytes(item.value)
            if revision <= state.revision:
                key, lease = _key_and_lease(raw, 0, len(raw))
                yield revision, key, lease, raw


def _leased_puts(entry: Entry) -> list[requests.Put]:
    puts = requests.puts_of(requests.request_of(entry))
    return [put for put in puts if put.lease and not is_kubernetes(put.key, put.value)]


def _simulate(
    state: State, records: dict[bytes, KeyValue], entries: Iterable[Entry], wanted: KeyFilter
) -> tuple[Held, ...]:
    store = simulate.Store(1, 0, {}, set())
    if state.db:
        facts = applied_index.after_bump(dbfile.read_facts(state.db), state.bump)
        if 0 < state.revision <= facts.revision:
            return _held(records.values())
        store = applied_index.store_of(facts, cache.read(state.db, wanted))
        store.keys.update(records)
        if facts.alarms:
            store.add_doubt("an alarm is active")
    possible: dict[bytes, int] = {}
    writes_in_doubt = False
    for entry in entries:
        if not writes_in_doubt and 0 < state.revision <= store.revision:
            break
        before = store.revision
        store.apply_entry(entry)
        if store.doubts and store.revision > before:
            writes_in_doubt = True
            possible.update((put.key, put.lease) for put in _leased_puts(entry))
    held = _held(store.keys.values())
    if not writes_in_doubt:
        return held
    # The store stopped following its keys at the first doubt, so any of these may exist at the end.
    possible.update((item.key, item.lease) for item in held)
    return tuple(Held(key=key, lease=lease, created=0) for key, lease in possible.items())
