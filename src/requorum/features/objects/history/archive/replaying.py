"""Apply entries to an intact db in one pass, and spool their changes.

Invariant: every spooled change is certain. The pass gives up at the first entry that the db and the entries before it
do not decide, because only :mod:`requorum.etcd.replay.changes` can use the evidence in later entries.
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import compress

from requorum.etcd.messages import KeyValue
from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.past import gates, steps
from requorum.etcd.replay.past.settling import Settled
from requorum.etcd.replay.past.versions import Change, digest_of
from requorum.etcd.replay.requests import AlarmChange, Compare, Put, Request, Revoke
from requorum.etcd.spans import ENDLESS
from requorum.features.objects.history.archive.entries import Entries
from requorum.features.objects.history.archive.spool import Spool
from requorum.survey.datafiles import native

_CHECKED_AT_ONCE = 2000
"""A decoded entry takes kilobytes, and a batch can have 100,000 small ones."""


class _Undecided(Exception):
    """An entry's outcome is uncertain.

    For example, authentication was turned on or off, or a user other than root wrote after a role changed.
    """


def replay(settled: Settled, entries: Entries) -> Spool | None:
    """Return the changes that entries make to the db of ``settled``, or None if any is uncertain.

    Raises RequorumError, EtcdFileError or CannotUnpack.
    """
    spool = Spool(entries.workspace(), settled.db.revision, entries.last)
    job = _Replay(settled, spool)
    try:
        with entries.unapplied("replay the WAL archive") as batches:
            index = entries.after + 1
            for batch in batches:
                job.apply(batch, index)
                index += len(batch)
    except (_Undecided, WireError):
        spool.close()
        return None
    spool.flush()
    return spool


class _Replay:
    """The decision which entries get past authentication and alarms, and so reach the store."""

    def __init__(self, settled: Settled, spool: Spool) -> None:
        self._db, self._store = settled.db, _Store(settled, spool)
        facts = self._db.facts
        assert facts
        self._may_reject = facts.auth_enabled or bool(facts.alarms)
        self._has_term = bool(facts.term)
        self._decoder = steps.Decoder(self._db, {})
        # A step's gates depend only on the db, and on the changes of settings since.
        self._settings = [steps.Step(self._db.index, steps.Hole(ENDLESS))]

    def apply(self, batch: Sequence[bytes], first: int) -> None:
        """Apply encoded entries, which begin at index ``first``."""
        if self._may_reject:
            self._apply_checked(batch)
            return
        for index, raw in enumerate(batch, first):
            if update := native.update_in(raw):
                self._store.run_update(index, update)
                continue
            request = native.request_of(native.decode_entry(raw))
            if requests.may_reject_writes(request):
                self._may_reject = True
                self._apply_checked(batch[index - first :])
                return
            self._store.run(index, request)

    def _apply_checked(self, batch: Sequence[bytes]) -> None:
        for start in range(0, len(batch), _CHECKED_AT_ONCE):
            decoded = []
            for entry in map(native.decode_entry, batch[start : start + _CHECKED_AT_ONCE]):
                request = native.request_of(entry)
                if step := self._decoder.step(entry, request, digest_of):
                    decoded.append((step, request))
            found = gates.find([*self._settings, *(step for step, _ in decoded)], {0: self._db}, self._db)
            for (step, request), needed in zip(decoded, found[len(self._settings) :], strict=True):
                self._apply_step(step, request, needed)

    def _apply_step(self, step: steps.Step, request: Request, needed: gates.Gates) -> None:
        if isinstance(step.action, AlarmChange | steps.AuthChange):
            # The db of etcd 3.4 may have this change already, which puts the entries before it in doubt.
            if not self._has_term:
                raise _Undecided
            self._settings.append(step)
        elif needed is None:  # etcd rejected it
            self._store.load_keys_of(request)
        elif needed:
            raise _Undecided
        else:
            self._store.run(step.entry, request)


class _Store(simulate.Store):
    """A store that loads each key from the db when an entry first names it. Its records have no values."""

    def __init__(self, settled: Settled, spool: Spool) -> None:
        db = settled.db
        super().__init__(db.revision, db.compact_revision, {}, set(db.leases or ()))
        self._db, self._settled, self._spool = db, settled, spool
        self._index = db.index
        self._sorted_names: list[bytes] | None = None
        self._ever_attached: dict[int, set[bytes]] = defaultdict(set)
        for key, lease in compress(zip(db.table.keys, db.table.leases, strict=True), db.table.leases):
            self._ever_attached[lease].add(key)

    def run(self, index: int, request: Request) -> None:
        """Apply the request of entry ``index``."""
        self._index = index
        self.load_keys_of(request)
        written = self.apply_request(request)
        if self.doubts:
            raise _Undecided
        if written and isinstance(request, Revoke):
            self._spool.expiries.add(self.revision)

    def run_update(self, index: int, update: native.Update) -> None:
        """Apply the update of entry ``index``, as :meth:`run` would apply its transaction."""
        self._index = index
        key, expected, value, lease = update
        self._load(key)
        old = self.keys.get(key)
        if expected != (old.mod_revision if old else 0):
            return
        if lease and lease not in self.leases:
            return
        self._write(key, value, lease)
        self.revision += 1

    def load_keys_of(self, request: Request) -> None:
        """Load every key that a request may read or write."""
        wanted = KeyFilter()
        ranges: list[tuple[bytes, bytes]] = []
        simulate.collect_keys(request, wanted, ranges)
        for key, end in ranges:
            wanted.keys.update(self._names_in(key, end))
        for lease in wanted.leases:
            wanted.keys.update(self._ever_attached.get(lease, ()))
        for key in sorted(wanted.keys):
            self._load(key)

    def _load(self, key: bytes) -> None:
        if key in self._spool.keys:
            return
        self._spool.add_key(key)
        last = self._last_in_db(key)
        if last is None:
            if self._sorted_names is not None:
                insort(self._sorted_names, key)
        elif not last.deleted:
            created, version, lease = last.create_revision or 0, last.version or 0, last.lease or 0
            self.keys[key] = KeyValue(key, created, last.revision, version, b"", lease)

    def _last_in_db(self, key: bytes) -> Change | None:
        return self._settled[key][0] if key in self._settled else self._db.latest.get(key)

    def _names_in(self, key: bytes, end: bytes) -> list[bytes]:
        """Return the keys in a range that the db or any entry so far has named."""
        if self._sorted_names is None:  # Kubernetes writes no ranges, so this is rarely needed
            self._sorted_names = sorted({*self._settled, *self._db.latest, *self._spool.keys})
        names = self._sorted_names
        return names[bisect_left(names, key) : None if end == simulate.NO_END else bisect_left(names, end)]

    def _value_of(self, key: bytes) -> bytes:
        self._spool.flush()
        spooled = self._spool.versions_of(key)
        last = spooled[-1] if spooled else self._last_in_db(key)
        return last.value if last else b""

    def _write(self, key: bytes, value: bytes, lease: int) -> KeyValue:
        main, old = self.revision + 1, self.keys.get(key)
        if old:
            record, previous = KeyValue(key, old.create_revision, main, old.version + 1, b"", lease), old.mod_revision
        else:
            record, previous = KeyValue(key, main, main, 1, b"", lease), 0
        self.keys[key] = record
        if lease:
            self._ever_attached[lease].add(key)
        self._spool.add(self._index, record, value, previous)
        return record

    def put(self, put: Put) -> KeyValue:
        old = self.keys.get(put.key)
        if old is None and (put.ignore_value or put.ignore_lease):
            raise _Undecided  # its own transaction has just deleted the key
        value = self._value_of(put.key) if put.ignore_value else put.value
        return self._write(put.key, value, old.lease if old and put.ignore_lease else put.lease)

    def delete(self, key: bytes) -> KeyValue:
        previous = self.keys[key].mod_revision
        record = super().delete(key)
        self._spool.add(self._index, record, b"", previous)
        return record

    def evaluate(self, compare: Compare) -> bool:
        if compare.target != requests.BY_VALUE:
            return super().evaluate(compare)
        keys = self.keys_in_range(compare.key, compare.end)
        return bool(keys) and all(simulate.holds(compare.result, self._value_of(key), compare.value) for key in keys)

    def keys_in_range(self, key: bytes, end: bytes) -> list[bytes]:
        return [name for name in (self._names_in(key, end) if end else [key]) if name in self.keys]

    def keys_of_lease(self, lease: int) -> list[bytes]:
        return [key for key in self._ever_attached[lease] if key in self.keys and self.keys[key].lease == lease]

    def end_lease(self, lease: int, keys: Iterable[bytes]) -> list[simulate.Written]:
        del self._ever_attached[lease]
        return super().end_lease(lease, keys)
