"""Count the keys and Kubernetes objects of a recovery source, and date its last write.

Runs on the hosts, and returns no key or value. The number of keys comes from the survey's cached scan. Only a db that
Kubernetes uses is read again, to tell its objects from other keys.
"""

from __future__ import annotations

import calendar
import contextlib
import itertools
import re
import time
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from requorum.etcd import messages, protowire
from requorum.etcd.bolt.bbolt import BadPage, Bolt, LeafItem
from requorum.etcd.bolt.tree import Tree
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.simulate import Written
from requorum.hosts.timeouts import time_limit
from requorum.survey.readers import applied_index, cache
from requorum.survey.readers.source_state import State, entries_of

MAX_SECONDS = 5.0
"""The time limit for telling objects from other keys, because the cluster is down meanwhile."""
SAMPLE_RECORDS = 200
"""The number of records at either end of a db that show whether Kubernetes uses it. The newest also date it."""
MAX_SKEW_SECONDS = 120
"""If the last renewals of running nodes are further apart, a clock is taken to be wrong."""
_COMPARED_LEASES = 8
_PROTOBUF = b"k8s\0"
_ENCODINGS = (_PROTOBUF, b"k8s:enc:", b"\xd9\xd9\xf7")  # the last is CBOR
_INTERNAL_KEY = re.compile(rb"compact_rev_key|/.*/(?:masterleases|peerserverleases|ranges)/[^/]+")
_RENEW_TIME = (2, 2, 4, 1), ("spec", "renewTime")
"""The field numbers of Unknown.raw, Lease.spec, LeaseSpec.renewTime and MicroTime.seconds, and the JSON path."""
_CREATION_TIME = (2, 1, 8, 1), ("metadata", "creationTimestamp")
"""The field numbers of Unknown.raw, metadata, ObjectMeta.creationTimestamp and Time.seconds, and the JSON path."""
_UTC_TIME = re.compile(r"(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)(?:\.\d+)?Z")
_PLAUSIBLE_TIMES = range(calendar.timegm((2014, 1, 1, 0, 0, 0)), calendar.timegm((9000, 1, 1, 0, 0, 0)))


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyCounts:
    """The size of the data at ``revision``.

    - ``objects``: the Kubernetes objects among ``keys``, or 0 if they were not counted.
    - ``internal``: the keys that an API server keeps for itself.
    - ``exact``: whether the outcome of every replayed entry is known.
    - ``written_at``: a Unix time at or before the last write, or 0. With ``dates_last_write``, that write set it.
    """

    revision: int
    keys: int
    objects: int = 0
    internal: int = 0
    exact: bool = True
    written_at: int = 0
    dates_last_write: bool = False


class _KubernetesKeys:
    """The hashes of the live keys that an API server wrote."""

    def __init__(self) -> None:
        self.objects: set[int] = set()
        self.internal: set[int] = set()

    def apply(self, change: Written) -> None:
        """Record a put or a deletion."""
        key_hash = hash(change.record.key)
        self.objects.discard(key_hash)
        self.internal.discard(key_hash)
        if change.deleted:
            return
        if _INTERNAL_KEY.fullmatch(change.record.key):
            self.internal.add(key_hash)
        elif _is_object(change):
            self.objects.add(key_hash)


@time_limit(300.0)
def read(state: State, fetched: tuple[bytes, ...] = ()) -> KeyCounts:
    """Count the keys of ``state``. ``fetched`` are its entries from other hosts. Raises EtcdFileError."""
    entries = entries_of(state, fetched)
    return replay(state, entries, simulate.required_keys(entries))


def replay(state: State, entries: Iterable[Entry], wanted: KeyFilter) -> KeyCounts:
    """Count the keys of ``state`` after ``entries``, which use the keys in ``wanted``. Raises EtcdFileError."""
    try:
        return _replay(state, entries, wanted)
    except (BadPage, WireError) as err:
        raise EtcdFileError(state.db or state.wal_dir, str(err), "invalid") from err


def _replay(state: State, entries: Iterable[Entry], wanted: KeyFilter) -> KeyCounts:
    store = simulate.Store(1, 0, {}, set())
    kubernetes: _KubernetesKeys | None = _KubernetesKeys()
    newest: deque[Written] = deque(maxlen=SAMPLE_RECORDS)
    untouched = 0
    has_alarm = False
    if state.db:
        scan = cache.read(state.db, wanted)
        if scan.damage:
            raise EtcdFileError(state.db, scan.damage[0].detail, "invalid")
        facts = applied_index.after_bump(dbfile.read_facts(state.db), state.bump)
        store = applied_index.store_of(facts, scan)
        untouched = scan.live_keys - scan.has_bump_marker - len(store.keys)
        has_alarm = bool(facts.alarms)
        last_records, kubernetes = _read_db(state.db)
        newest.extend(last_records)

    start = store.revision
    for entry in entries:
        # The store stops following its keys at the first doubt. Assuming that etcd accepted the rest gives an estimate.
        changes = store.apply_request(requests.request_of(entry)) if store.doubts else store.apply_entry(entry)
        newest.extend(changes)
        for change in changes:
            if kubernetes:
                kubernetes.apply(change)

    exact = store.revision == start or not (store.doubts or has_alarm)
    written_at, dates_last_write = _date(list(newest)) if exact else (0, False)
    return KeyCounts(
        revision=store.revision,
        keys=untouched + len(store.keys),
        objects=len(kubernetes.objects) if kubernetes else 0,
        internal=len(kubernetes.internal) if kubernetes else 0,
        exact=exact,
        written_at=written_at,
        dates_last_write=dates_last_write,
    )


def _read_db(path: str) -> tuple[list[Written], _KubernetesKeys | None]:
    """Return a db's last records, oldest first, and its Kubernetes keys unless they were not counted."""
    kubernetes = _KubernetesKeys()
    with Bolt(path) as bolt:
        bucket, tree = bolt.bucket(b"key"), Tree(bolt)
        if bucket is None:
            return [], kubernetes
        first, last = _sample(bolt.items(bucket)), _sample(bolt.backwards(bucket))[::-1]
        if len(first) == SAMPLE_RECORDS and not any(map(_is_object, first + last)):
            return last, None
        deadline = time.monotonic() + MAX_SECONDS
        for leaves in tree.leaves(bucket):
            for position, start, end in leaves.items:
                kubernetes.apply(_decode(position, leaves.data[start:end]))
            if time.monotonic() > deadline:
                return last, None
        return last, None if tree.damage else kubernetes


def _sample(items: Iterator[LeafItem]) -> list[Written]:
    return [_decode(bytes(item.key), bytes(item.value)) for item in itertools.islice(items, SAMPLE_RECORDS)]


def _decode(position: bytes, raw: bytes) -> Written:
    revision, sub, deleted = dbfile.parse_revision(position)
    return Written(revision, sub, deleted, messages.decode_key_value(raw))


def _is_object(change: Written) -> bool:
    """Return whether a record has an object. The value decides, because the keys may have any ``--etcd-prefix``."""
    key, value = change.record.key, change.record.value
    if not key.startswith(b"/"):
        return False
    return value.startswith(_ENCODINGS) or (value.startswith(b"{") and b'"apiVersion"' in value and b'"kind"' in value)


def _date(changes: Sequence[Written]) -> tuple[int, bool]:
    """Return the newest time that a write set, or 0, and whether the last write set it.

    A write sets the creationTimestamp of a new object, or a Lease's renewTime if that changes. A time that is too late
    would make the data look fresher than it is, so the earliest wins if the nodes' clocks disagree.
    """
    newest = revision = 0
    previous: dict[bytes, int] = {}
    renewals: dict[bytes, tuple[int, int]] = {}
    for change in changes:
        if not _is_object(change):
            continue
        key, value = change.record.key, change.record.value
        renewed = _timestamp(value, *_RENEW_TIME) if b"/leases/" in key else 0
        if renewed and previous.get(key, renewed) != renewed:
            newest, revision = renewed, change.revision
            renewals[key] = change.revision, renewed
        elif change.record.version == 1 and (created := _timestamp(value, *_CREATION_TIME)):
            newest, revision = created, change.revision
        previous[key] = renewed
    others = [renewed for _, renewed in sorted(renewals.values())[-_COMPARED_LEASES:]]
    if others and newest - min(others) > MAX_SKEW_SECONDS:
        return min(others), False
    if others and max(others) - newest > MAX_SKEW_SECONDS:
        return newest, False
    return newest, bool(newest) and revision == changes[-1].revision


def _timestamp(value: bytes, numbers: Sequence[int], names: tuple[str, str]) -> int:
    """Return the Unix time in the protobuf field at ``numbers``, or in the JSON field at ``names``, or else 0."""
    seconds: object = 0
    with contextlib.suppress(ValueError, LookupError, TypeError):
        if value.startswith(_PROTOBUF):
            seconds = value[len(_PROTOBUF) :]
            for wanted in numbers:
                fields = protowire.fields(seconds) if isinstance(seconds, bytes) else ()
                seconds = next((field for number, _, field in fields if number == wanted), 0)
        elif value.startswith(b"{"):
            document = messages.decode_json(value)
            match = _UTC_TIME.fullmatch(document[names[0]][names[1]]) if isinstance(document, dict) else None
            seconds = calendar.timegm(tuple(map(int, match.groups()))) if match else 0
    return seconds if isinstance(seconds, int) and seconds in _PLAUSIBLE_TIMES else 0
