"""Pairing a db with WAL entries accepts every true history, and notices a write that the db lacks."""

import struct
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.etcd import checksum
from requorum.etcd.messages import KeyValue
from requorum.etcd.mvcc import dbfile, emptydb
from requorum.etcd.protowire import bytes_field
from requorum.etcd.replay import alignment, overlap
from requorum.etcd.replay.alignment import CONCLUSIVE_MATCHES
from requorum.etcd.replay.simulate import Store
from tests.etcd.test_simulate import DELETE, EQUAL, PUT, TXN, Op, condition, delete, log, put, txn

RANDOMS = st.randoms(use_true_random=True)


class History:
    """A model of etcd's store that shares no code with the simulation. A value of None is a tombstone."""

    def __init__(self):
        self.requests, self.records, self.live, self.revision = [], [], {}, 1
        self.compacted = 0

    def add(self, kind, body, changes):
        self.requests.append((kind, body))
        changes = {key: value for key, value in changes.items() if value is not None or key in self.live}
        self.revision += bool(changes)
        for sub, (key, value) in enumerate(changes.items()):
            self.records.append((self.revision, sub, key, value))
            self.live[key] = KeyValue(key, 0, self.revision, 0, value, 0)
            if value is None:
                del self.live[key]

    def extend(self, rng, count):
        """Add random requests. There are few keys and values, so that writes repeat."""
        for _ in range(count):
            key, other = (bytes([letter]) for letter in rng.sample(b"abcdef", 2))
            value = b"%d" % rng.randrange(rng.choice((2, 1000)))
            mod = self.live[key].mod_revision if key in self.live else 0
            expected = rng.choice((mod, mod, 0, self.revision + 1))
            branches = [
                ([], {}),
                ([Op.put(put(key, value))], {key: value}),
                ([Op.delete(delete(key))], {key: None}),
                ([Op.put(put(key, value)), Op.put(put(other, value))], {key: value, other: value}),
                ([Op.delete(delete(key)), Op.put(put(other, value))], {key: None, other: value}),
            ]
            success, failure = rng.choices(branches, (3, 4, 1, 1, 1), k=2)
            body = txn([condition("mod", EQUAL, expected, key)], success[0], failure[0])
            requests = [
                (TXN, body, (success if expected == mod else failure)[1]),
                (PUT, put(key, value), {key: value}),
                (PUT, put(key, value, lease=404), {}),
                (DELETE, delete(key, b"g"), {name: None for name in self.live if name >= key}),
            ]
            self.add(*rng.choices(requests, (8, 3, 1, 1))[0])

    def compact(self, revision):
        self.compacted = revision
        latest = {record[2]: record for record in self.records if record[0] <= revision}
        self.records = [row for row in self.records if row[0] > revision or (row is latest[row[2]] and row[3])]

    @property
    def entries(self):
        return {entry.index: entry for entry in log(*self.requests, first=1)}

    def compare(self, facts, entries):
        """Return the overlap of the db with ``entries``, and an entry that the db has not applied or 0."""
        write_db(facts.path, self.records)
        index, facts = len(self.requests), replace(facts, revision=self.revision, compact_revision=self.compacted)
        result = overlap.compare_records(facts, entries, index, begins_empty=True)
        return result, overlap.find_unapplied(Store(self.revision, 0, self.live, set()), entries, index)


def leaf(page, items, flags=0):
    """Encode a bbolt leaf with its overflow pages."""
    elements = data = b""
    for number, (key, value) in enumerate(items):
        elements += struct.pack("<IIII", flags, 16 * (len(items) - number) + len(data), len(key), len(value))
        data += key + value
    overflow = (16 + len(elements + data)) // 4096
    return (struct.pack("<QHHI", page, 2, len(items), overflow) + elements + data).ljust(4096 * (overflow + 1), b"\0")


def write_db(path, records):
    """Write a db that has only a key bucket."""
    items = [
        (struct.pack(">qcq", main, b"_", sub) + b"t" * (not value), bytes_field(1, key) + bytes_field(5, value or b""))
        for main, sub, key, value in records
    ]
    raw = bytearray(emptydb.content()[: 3 * 4096] + leaf(3, [(b"key", struct.pack("<QQ", 4, 0))], 1) + leaf(4, items))
    for meta in (16, 4096 + 16):
        struct.pack_into("<Q", raw, meta + 40, len(raw) // 4096)
        struct.pack_into("<Q", raw, meta + 56, checksum.fnv1a64(bytes(raw[meta : meta + 56])))
    with open(path, "wb") as file:
        file.write(raw)


@pytest.fixture(scope="module")
def facts(tmp_path_factory):
    path = tmp_path_factory.mktemp("overlap") / "db"
    path.write_bytes(emptydb.content())
    return dbfile.read_facts(str(path))


@pytest.mark.slow
@settings(max_examples=200)
@given(rng=RANDOMS)
def test_true_history_is_accepted_despite_holes_and_compaction(facts, rng):
    history = History()
    history.extend(rng, rng.randrange(1, 80))
    history.compact(rng.choice((0, rng.randint(0, history.revision), history.revision)))
    first, holes = rng.choice((1, rng.randint(1, len(history.requests)))), rng.choice((0, 0, 0.2))
    entries = {index: entry for index, entry in history.entries.items() if index >= first and rng.random() >= holes}
    result, unapplied = history.compare(facts, entries)
    assert (result.contradiction, unapplied) == ("", 0)
    assert result.matched <= history.revision - 1


def create(key):
    return txn([condition("mod", EQUAL, 0, key)], [Op.put(put(key))])


@pytest.mark.slow
@settings(max_examples=100)
@given(rng=RANDOMS, conditional=st.booleans())
def test_one_missing_write_is_noticed(facts, rng, conditional):
    history = History()
    history.extend(rng, rng.randrange(30))
    history.add(*((TXN, create(b"missing")) if conditional else (PUT, put(b"missing"))), {})
    missing = len(history.requests)
    history.extend(rng, rng.randrange(30))
    result, unapplied = history.compare(facts, history.entries)
    assert (bool(result.contradiction), unapplied) == (not conditional, missing)


def test_old_deletion_does_not_hide_unmatched_transactions(facts):
    history = History()
    history.add(PUT, put(b"a"), {b"a": b"new"})
    history.add(DELETE, delete(b"other"), {})
    for number in range(CONCLUSIVE_MATCHES):
        history.add(TXN, create(b"%d" % number), {})
    history.add(DELETE, delete(b"a"), {b"a": None})
    result, _ = history.compare(facts, {index: entry for index, entry in history.entries.items() if index > 1})
    assert result.unmatched == CONCLUSIVE_MATCHES


@pytest.mark.slow
def test_a_true_history_is_aligned_even_if_compaction_split_its_transactions(facts):
    for seed in range(300):
        rng, history = Random(seed), History()
        history.extend(rng, 30)
        history.add(PUT, put(b"last", b"v"), {b"last": b"v"})
        history.compact(compacted := rng.randint(1, history.revision))
        write_db(facts.path, history.records)
        db = replace(facts, revision=history.revision, last_revision=history.revision, compact_revision=compacted)
        entries = [*history.entries.values()]
        aligned = alignment.align_with_entries(replace(db, consistent_index=31), entries, begins_empty=True)
        assert aligned == alignment.WalAlignment(alignment.RECORDS, 31), seed
