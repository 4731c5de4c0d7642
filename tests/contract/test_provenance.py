"""What a db holds is held against the entries that wrote it, where no other db is there to compare it with."""

import dataclasses
import os
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.mvcc import dbfile, verify
from requorum.etcdfiles.replay import provenance
from requorum.etcdfiles.wal import chain, waldir
from requorum.etcdfiles.wal.waldir import Log
from requorum.rehearsal import cluster, damage
from requorum.rehearsal.gateway import Gateway, b64
from requorum.survey.readers import data_dir as reading
from tests.cli.process import wait_until

PUT, TOMBSTONE = 17, 18
"""How many bytes the key of such a record has."""
ONE_QUICK = ["m1", *(pytest.param(name, marks=pytest.mark.slow) for name in ("m2", "m3"))]


def log_of(data_dir: Path) -> Log:
    """The log of a member of a young cluster: it reaches back to the beginning."""
    return waldir.read_log(str(data_dir / "member/wal"), keep_after=1 << 62)


def told(data_dir: Path, log: Log) -> provenance.Provenance:
    """What the log says of the db beside it."""
    return provenance.check_provenance(dbfile.read_facts(str(data_dir / "member/snap/db")), log, begins_empty=True)


def newest_of(db: Path) -> list[tuple[int, bytes, bytes]]:
    """The records of a db, the newest first: the byte at which each begins, its key and its value.

    Searching the file would not do: freed pages hold old copies, and branch pages the keys.
    """
    with bbolt.Bolt(str(db)) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        return [
            (page.pgid * bolt.meta.page_size + bytes(page.data).index(key + value), key, value)
            for page in bolt.leaves(bucket, backwards=True)
            for key, value in ((bytes(item.key), bytes(item.value)) for item in reversed(bbolt.leaf_items(page)))
        ]


def unseen(data_dir: Path, bits: Iterable[int]) -> list[int]:
    """Those of these bits of the db that can be flipped without the log's telling, and leave a sound db."""
    db, log, found = data_dir / "member/snap/db", log_of(data_dir), []
    raw = db.read_bytes()
    for bit in bits:
        at = bit // 8
        damage.write_at(str(db), at, bytes([raw[at] ^ 1 << bit % 8]))
        if not told(data_dir, log).why and verify.verify_db(str(db)).sound:
            found.append(bit)
        damage.write_at(str(db), at, raw[at : at + 1])
    assert not told(data_dir, log).why, "of the db as it was nothing is told"
    return found


@pytest.mark.parametrize("name", ["m1", "m2", "m3"])
def test_nothing_is_said_of_a_power_cut(crashed: Path, name: str) -> None:
    """Guards, deletes, leases and compactions leave nothing that no entry wrote."""
    data_dir = crashed / name / "data"
    found = told(data_dir, log_of(data_dir))
    assert (found.unmatched, found.why) == (0, "")
    assert found.records > 20


def test_a_value_that_was_flipped(disks: Path) -> None:
    """No etcd sees it, and no other db is there."""
    data_dir = disks / "m1/data"
    damage.value_flipped(data_dir, Random(1))
    found = told(data_dir, log_of(data_dir))
    assert found.unmatched == 1
    assert "is a write that matches no WAL entry" in found.why


@pytest.mark.slow
def test_bits_of_the_newest_records(disks: Path) -> None:
    """Of a key, of a value, of its lease, of the revisions in it: told by the log, or no sound db any more."""
    data_dir = disks / "m1/data"
    puts = [(at + len(key), value) for at, key, value in newest_of(data_dir / "member/snap/db") if len(key) == PUT]
    assert len(puts) >= 3
    assert unseen(data_dir, (bit for at, value in puts[:3] for bit in range(at * 8, (at + len(value)) * 8, 41))) == []


@pytest.mark.slow
def test_every_bit_of_a_revision(disks: Path) -> None:
    """Where a record stands in the db is as little covered by anything as what is in it."""
    data_dir = disks / "m1/data"
    at = next(at for at, key, _ in newest_of(data_dir / "member/snap/db") if len(key) == PUT)
    assert unseen(data_dir, range(at * 8, (at + PUT) * 8)) == []


@pytest.mark.slow
def test_every_bit_of_a_delete(disks: Path) -> None:
    """It names a key, and holds nothing else: one of another key leaves what was deleted."""
    data_dir = disks / "m1/data"
    at, key, value = next(record for record in newest_of(data_dir / "member/snap/db") if len(record[1]) == TOMBSTONE)
    assert unseen(data_dir, range(at * 8, (at + len(key + value)) * 8)) == []


@pytest.mark.parametrize("name", ONE_QUICK)
def test_entries_are_missing_in_between(disks: Path, name: str) -> None:
    """What they wrote is not called foreign; a value that was flipped far from them is, as ever."""
    data_dir = disks / name / "data"
    db = data_dir / "member/snap/db"
    whole = db.read_bytes()
    damage.wal_block_zeroed(data_dir, Random(2))
    log = log_of(data_dir)
    assert log.readable_to(1) < log.last[1]
    found = told(data_dir, log)
    assert (found.unmatched, found.why) == (0, "")
    assert found.records > 20
    told_of = 0
    for seed in range(8):
        db.write_bytes(whole)
        damage.value_flipped(data_dir, Random(seed))
        found = told(data_dir, log)
        assert found.unmatched <= 1
        told_of += found.unmatched
    assert told_of > 5


@pytest.mark.parametrize("name", ["m1", "m2", "m3"])
def test_the_log_has_lost_its_end(disks: Path, name: str) -> None:
    """Nothing is behind the db's index that could corroborate it: what the first entries wrote is known all the same, guards and
    deletes among them, as they began with an empty store."""
    data_dir = disks / name / "data"
    facts = dbfile.read_facts(str(data_dir / "member/snap/db"))
    half = (record for record in waldir.records_of(str(data_dir / "member/wal")) if record.type == chain.ENTRY)
    record = next(record for record in half if messages.decode_entry(record.data).index > facts.consistent_index // 2)
    os.truncate(record.path, record.offset)
    log = log_of(data_dir)
    assert 0 < log.last[1] < facts.consistent_index
    found = provenance.check_provenance(facts, log, begins_empty=True, index_known=False)
    assert (found.unmatched, found.why) == (0, "")
    assert found.records


@pytest.mark.parametrize("name", ["m1", "m2", "m3"])
def test_only_the_newest_records_are_in_question(crashed: Path, name: str) -> None:
    """The entries just below the db's index wrote them all; entries that are further back are not looked at."""
    db, wal_dir = crashed / name / "data/member/snap/db", crashed / name / "data/member/wal"
    facts = dbfile.read_facts(str(db))
    for back in (1, 10, 40):
        assert reading.written_since(str(db), str(wal_dir), facts.revision - back)
    none = waldir.read_log(str(wal_dir), keep_after=facts.consistent_index)
    assert not provenance.matches_wal_since(facts, none, facts.revision - 20), "a put is among them"


@pytest.mark.parametrize("name", ONE_QUICK)
def test_a_log_that_does_not_reach_back(disks: Path, name: str) -> None:
    """What its first entries met nobody knows, and so whether guarded writes came about; what they left tells that they did."""
    data_dir = disks / name / "data"
    db, log = data_dir / "member/snap/db", log_of(data_dir)
    whole = db.read_bytes()
    facts = dbfile.read_facts(str(db))
    found = provenance.check_provenance(facts, log, begins_empty=False)
    assert (found.unmatched, found.why) == (0, "")
    assert found.records > 20
    with bbolt.Bolt(str(db)) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        newest = [bytes(item.value) for item in islice(bolt.backwards(bucket), 20)]
    values = [record for record in newest if b'"data":"' in record]
    assert len(values) > 4
    for record in values:
        spot = record.index(b'"data":"') + 9
        db.write_bytes(whole.replace(record, record[:spot] + b"X" + record[spot + 1 :]))
        assert provenance.check_provenance(dbfile.read_facts(str(db)), log, begins_empty=False).unmatched == 1


def test_what_comes_on_top_of_a_log(disks: Path) -> None:
    """Revisions that are there count, not one that the db says of itself: a bit of its last compaction may be wrong."""
    data_dir = disks / "m1/data"
    facts, log = dbfile.read_facts(str(data_dir / "member/snap/db")), log_of(data_dir)
    wrong = dataclasses.replace(facts, revision=1 << 53, compact_revision=1 << 53)
    assert provenance.check_provenance(wrong, log, begins_empty=True, index_known=False).extra_revisions == 0


def test_a_put_that_keeps_the_value(etcd_dir: Path, tmp_path: Path) -> None:
    """It leaves the same record as the put before it, and deletes between the two are no strangers."""
    (member,) = cluster.write_configs(tmp_path, 1, etcd_dir, "kept")
    try:
        running = cluster.start([member], etcd_dir)
        etcd = Gateway(member.client_url)
        etcd.call("/v3/kv/put", {"key": b64("kept"), "value": b64("as it was")})
        etcd.call("/v3/kv/put", {"key": b64("gone"), "value": b64("soon")})
        etcd.call("/v3/kv/deleterange", {"key": b64("gone")})
        etcd.call("/v3/kv/put", {"key": b64("kept"), "ignore_value": True})
        for number in range(3):
            etcd.call("/v3/kv/put", {"key": b64("last"), "value": b64(str(number))})
        db, revision = str(member.data_dir / "member/snap/db"), etcd.revision()
        wait_until(lambda: dbfile.read_facts(db).revision == revision, "the db holds every write")
        etcd.close()
        cluster.kill_at_once(running)
    finally:
        cluster.kill_processes_under(tmp_path)
    found = told(member.data_dir, log_of(member.data_dir))
    assert (found.unmatched, found.why) == (0, "")
    assert found.records >= 6
