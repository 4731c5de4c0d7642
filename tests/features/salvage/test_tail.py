"""The WAL's tail on a db with lost pages, checked against the records that a real etcd wrote."""

import shutil
from dataclasses import replace
from random import Random

import pytest

from requorum.etcd.messages import Entry, decode_key_value
from requorum.etcd.protowire import bytes_field, int_field
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.partial import PartialStore
from requorum.features.salvage import combine
from requorum.features.salvage.command import salvage
from requorum.features.salvage.model import main_of
from requorum.features.salvage.read.examine import examine
from requorum.features.salvage.repair import tail
from requorum.features.salvage.repair.tail import witnessed
from requorum.operations import rebuild
from tests.features.objects import workload
from tests.features.objects.workload import DB, WAL
from tests.features.salvage.test_fill import destroy, items

pytestmark = pytest.mark.etcd


@pytest.fixture(scope="module", params=[("kubernetes", False), ("kubernetes", True), ("mixed", False)], ids=str)
def recorded(request, tmp_path_factory, etcd_dir):
    """The recording's directory, with a WAL that starts just before the db ends, and the kind of workload."""
    style, guarded = request.param
    root = workload.record(tmp_path_factory.mktemp("tail"), etcd_dir, 1, style, guarded=guarded).root
    shutil.copy(root / "middle" / DB, root / "base")
    with examine(root / "base") as db:
        workload.rewrite_wal(root / "full" / WAL, root / "wal", lambda index: index > db.consistent_index - 15)
    return root, request.param


def damaged(root, tmp_path, seed):
    db = shutil.copy(root / "base", tmp_path / "db")
    destroy(db, Random(seed).choice(sorted(items(db))[:-50]))
    return db


def writes(db):
    return {
        (main_of(key), replace(decode_key_value(raw), version=0, create_revision=0)) for key, raw in items(db).items()
    }


def live(db):
    latest = {put.key: put for put in map(decode_key_value, items(db).values())}
    return {key: put for key, put in latest.items() if put.version}


@pytest.mark.slow
@pytest.mark.parametrize("with_peer", [False, True])
def test_every_write_is_recovered_or_named_and_none_is_invented(recorded, tmp_path, with_peer):
    (root, kind), out = recorded, tmp_path / "out"
    truth, final = writes(root / "full" / DB), live(root / "full" / DB)
    later = truth - writes(root / "base")
    for seed in range(3):
        db, peers = damaged(root, tmp_path, seed), [root / "defragmented" / DB] * with_peer
        combined = combine.combine(peers, [root / "wal"], out, primary=db, with_tail=True)
        findings, result, found = combined.findings, combined.result, writes(out)
        assert result.gaps
        assert found <= truth
        assert {put.key for _, put in later - found if put.mod_revision} <= findings.omitted_keys
        assert len({main for main, put in later - found if put.mod_revision}) <= findings.omitted_writes
        named = {*findings.omitted_keys, *findings.applied.uncounted_keys, *result.stale_keys}
        if result.revision == max(main for main, _ in truth):
            assert {key for key, put in live(out).items() if final.get(key) != put} <= named
        if kind == ("mixed", False):
            assert later & found
        if kind == ("kubernetes", False):
            assert len(later & found) > 0.7 * len(later)


@pytest.mark.slow
def test_uncertain_writes_are_applied_on_request(recorded, tmp_path, etcd_dir):
    (root, (_, guarded)), out = recorded, tmp_path / "out"
    report = salvage([damaged(root, tmp_path, 0), root / "wal"], out, apply_uncertain=True)
    guessed = {key.key.encode() for key in report.keys if key.problem == "write-guessed"}
    assert {put.key for _, put in writes(out) - writes(root / "full" / DB)} <= guessed
    assert bool(report.omitted_writes) == guarded  # an alarm ends the replay
    assert not report.complete
    rebuild.rebuild([out], tmp_path / "restored", etcd_dir)
    assert live(tmp_path / "restored") == live(out)


def random_request(rng, store, seen):
    """Encode a request. A condition compares a revision that its key has, or once had."""
    name, roll, lease = rng.choice([*seen]), rng.random(), rng.randrange(1, 4)
    key = bytes_field(1, name)
    put = key + bytes_field(2, rng.randbytes(8)) + int_field(3, lease * (rng.random() < 0.2))
    seen[name].append(store.keys[name].mod_revision if name in store.keys else 0)
    if roll < 0.2:
        others = [
            (4, put),
            (5, key),
            (5, key + bytes_field(2, name + b"~")),
            (8, int_field(2, lease)),
            (9, int_field(1, lease)),
        ]
        return bytes_field(*rng.choice(others))
    compare = int_field(2, 2) + bytes_field(3, name) + int_field(6, rng.choice(seen[name][-1 if roll < 0.85 else 0 :]))
    write = bytes_field(3, key) if rng.random() < 0.15 else bytes_field(2, put)
    return bytes_field(6, bytes_field(1, compare) + bytes_field(2, write))


@pytest.mark.slow
def test_deductions_agree_with_a_store_that_lost_nothing():
    for seed in range(1500):
        rng, whole, entries, states = Random(seed), simulate.Store(1, 0, {}, {1, 2}), [], {}
        seen = {b"/registry/pods/shop/%d" % number: [0] for number in range(rng.choice((4, 13)))}
        for index in range(50):
            if index == 20:
                lost = {name for name in seen if rng.random() < 0.6}
                old = rng.choice([{}, *states.values()])
                keys = {name: put for name in seen if (put := (old if name in lost else whole.keys).get(name))}
                store, entries = PartialStore(whole.revision, 0, keys, set(whole.leases), unknown=lost), []
            entries.append(Entry(term=2, index=index, type=0, data=random_request(rng, whole, seen)))
            whole.apply(entries[-1:])
            states[whole.revision] = dict(whole.keys)
        revisions = witnessed(
            {entry.index: requests.request_or_undecodable(entry) for entry in entries}, store.revision
        )
        guessed = tail.apply(store.fork(), entries, revisions, tail.Tail(49), guess=True).written
        assert [key[:17] for key, _ in guessed] == sorted({key[:17] for key, _ in guessed}), seed
        for key, raw in tail.apply(store, entries, revisions, tail.Tail(49), guess=False).written:
            put, main = decode_key_value(raw), main_of(key)
            if put.version:
                assert (states[main][put.key].value, states[main][put.key].mod_revision) == (put.value, main), seed
            else:
                assert put.key in states[main - 1].keys() - states[main].keys(), seed
