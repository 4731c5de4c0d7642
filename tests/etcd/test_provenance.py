"""Check a db's records against the WAL entries that wrote them, for when there is no other db to compare with."""

import dataclasses
import os
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from requorum.etcd import messages
from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import dbfile, verify
from requorum.etcd.replay import provenance
from requorum.etcd.wal import chain, waldir
from requorum.etcd.wal.waldir import Log
from requorum.features.rehearsal import cluster, damage
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.survey.readers import data_dir as reading
from tests.cli.process import wait_until

PUT, TOMBSTONE = 17, 18
"""The length in bytes of the bbolt key of each kind of record."""
ONE_QUICK = ["m1", *(pytest.param(name, marks=pytest.mark.slow) for name in ("m2", "m3"))]


def read_wal(data_dir: Path) -> Log:
    """Read a member's WAL. The cluster is new, so the WAL starts at the first entry."""
    return waldir.read_log(str(data_dir / "member/wal"), keep_after=1 << 62)


def check_against_wal(data_dir: Path, log: Log) -> provenance.Provenance:
    """Check the db in a data dir against a WAL."""
    return provenance.check_provenance(dbfile.read_facts(str(data_dir / "member/snap/db")), log, begins_empty=True)


def newest_records(db: Path) -> list[tuple[int, bytes, bytes]]:
    """Return (file offset, key, value) for each record of a db, newest first.

    A plain search of the file would also match old copies in freed pages, and keys in branch pages.
    """
    with bbolt.Bolt(str(db)) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        return [
            (page.pgid * bolt.meta.page_size + bytes(page.data).index(key + value), key, value)
            for page in bolt.leaves(bucket, backwards=True)
            for key, value in ((bytes(item.key), bytes(item.value)) for item in reversed(bbolt.leaf_items(page)))
        ]


def undetected_flips(data_dir: Path, bits: Iterable[int]) -> list[int]:
    """Flip each given bit of the db in turn, and return those that neither the WAL check nor the db scan detects."""
    db, log, undetected = data_dir / "member/snap/db", read_wal(data_dir), []
    raw = db.read_bytes()
    for bit in bits:
        offset = bit // 8
        damage.write_at(str(db), offset, bytes([raw[offset] ^ 1 << bit % 8]))
        if not check_against_wal(data_dir, log).why and verify.verify_db(str(db)).sound:
            undetected.append(bit)
        damage.write_at(str(db), offset, raw[offset : offset + 1])
    assert not check_against_wal(data_dir, log).why, "the unmodified db must match its WAL"
    return undetected


@pytest.mark.parametrize("name", ["m1", "m2", "m3"])
def test_db_matches_its_wal_after_a_power_cut(crashed: Path, name: str) -> None:
    """The workload includes conditional writes, deletes, leases and compactions."""
    data_dir = crashed / name / "data"
    result = check_against_wal(data_dir, read_wal(data_dir))
    assert (result.unmatched, result.why) == (0, "")
    assert result.records > 20


def test_flipped_value_is_detected(disks: Path) -> None:
    data_dir = disks / "m1/data"
    damage.value_flipped(data_dir, Random(1))
    result = check_against_wal(data_dir, read_wal(data_dir))
    assert result.unmatched == 1
    assert "is a write that matches no WAL entry" in result.why


@pytest.mark.slow
def test_bit_flips_in_the_newest_records_are_detected(disks: Path) -> None:
    data_dir = disks / "m1/data"
    puts = [
        (offset + len(key), value)
        for offset, key, value in newest_records(data_dir / "member/snap/db")
        if len(key) == PUT
    ]
    assert len(puts) >= 3
    assert (
        undetected_flips(
            data_dir, (bit for offset, value in puts[:3] for bit in range(offset * 8, (offset + len(value)) * 8, 41))
        )
        == []
    )


@pytest.mark.slow
def test_every_bit_flip_in_a_revision_key_is_detected(disks: Path) -> None:
    data_dir = disks / "m1/data"
    offset = next(offset for offset, key, _ in newest_records(data_dir / "member/snap/db") if len(key) == PUT)
    assert undetected_flips(data_dir, range(offset * 8, (offset + PUT) * 8)) == []


@pytest.mark.slow
def test_every_bit_flip_in_a_tombstone_is_detected(disks: Path) -> None:
    data_dir = disks / "m1/data"
    offset, key, value = next(
        record for record in newest_records(data_dir / "member/snap/db") if len(record[1]) == TOMBSTONE
    )
    assert undetected_flips(data_dir, range(offset * 8, (offset + len(key + value)) * 8)) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", ONE_QUICK)
def test_wal_gap_causes_no_mismatch_and_hides_few_flipped_values(disks: Path, name: str) -> None:
    data_dir = disks / name / "data"
    db = data_dir / "member/snap/db"
    original = db.read_bytes()
    damage.wal_block_zeroed(data_dir, Random(2))
    log = read_wal(data_dir)
    assert log.readable_to(1) < log.last[1]
    result = check_against_wal(data_dir, log)
    assert (result.unmatched, result.why) == (0, "")
    assert result.records > 20
    detected = 0
    for seed in range(8):
        db.write_bytes(original)
        damage.value_flipped(data_dir, Random(seed))
        result = check_against_wal(data_dir, log)
        assert result.unmatched <= 1
        detected += result.unmatched
    assert detected > 5


@pytest.mark.parametrize("name", ["m1", "m2", "m3"])
def test_truncated_wal_still_matches_the_older_records(disks: Path, name: str) -> None:
    """The WAL cannot confirm the db's index, but its entries' effects are known because the store started empty."""
    data_dir = disks / name / "data"
    facts = dbfile.read_facts(str(data_dir / "member/snap/db"))
    entries = (record for record in waldir.records_of(str(data_dir / "member/wal")) if record.type == chain.ENTRY)
    record = next(
        record for record in entries if messages.decode_entry(record.data).index > facts.consistent_index // 2
    )
    os.truncate(record.path, record.offset)
    log = read_wal(data_dir)
    assert 0 < log.last[1] < facts.consistent_index
    result = provenance.check_provenance(facts, log, begins_empty=True, index_known=False)
    assert (result.unmatched, result.why) == (0, "")
    assert result.records


@pytest.mark.parametrize("name", ["m1", "m2", "m3"])
def test_newest_records_are_matched_using_only_recent_entries(crashed: Path, name: str) -> None:
    db, wal_dir = crashed / name / "data/member/snap/db", crashed / name / "data/member/wal"
    facts = dbfile.read_facts(str(db))
    for back in (1, 10, 40):
        assert reading.written_since(str(db), str(wal_dir), facts.revision - back)
    unapplied_only = waldir.read_log(str(wal_dir), keep_after=facts.consistent_index)
    assert not provenance.matches_wal_since(facts, unapplied_only, facts.revision - 20), (
        "a put cannot be matched without its entry"
    )


@pytest.mark.slow
@pytest.mark.parametrize("name", ONE_QUICK)
def test_flipped_values_are_detected_without_the_initial_state(disks: Path, name: str) -> None:
    """The results of early conditional writes cannot be computed, but the records in the db show which succeeded."""
    data_dir = disks / name / "data"
    db, log = data_dir / "member/snap/db", read_wal(data_dir)
    original = db.read_bytes()
    facts = dbfile.read_facts(str(db))
    result = provenance.check_provenance(facts, log, begins_empty=False)
    assert (result.unmatched, result.why) == (0, "")
    assert result.records > 20
    with bbolt.Bolt(str(db)) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        newest = [bytes(item.value) for item in islice(bolt.backwards(bucket), 20)]
    values = [record for record in newest if b'"data":"' in record]
    assert len(values) > 4
    for record in values:
        offset = record.index(b'"data":"') + 9
        db.write_bytes(original.replace(record, record[:offset] + b"X" + record[offset + 1 :]))
        assert provenance.check_provenance(dbfile.read_facts(str(db)), log, begins_empty=False).unmatched == 1


def test_corrupt_compact_revision_adds_no_extra_revisions(disks: Path) -> None:
    data_dir = disks / "m1/data"
    facts, log = dbfile.read_facts(str(data_dir / "member/snap/db")), read_wal(data_dir)
    wrong = dataclasses.replace(facts, revision=1 << 53, compact_revision=1 << 53)
    assert provenance.check_provenance(wrong, log, begins_empty=True, index_known=False).extra_revisions == 0


def test_put_with_ignore_value_causes_no_mismatch(etcd_dir: Path, tmp_path: Path) -> None:
    """Its record has the same value as the earlier put's, and a delete between the two must still match."""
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
    result = check_against_wal(member.data_dir, read_wal(member.data_dir))
    assert (result.unmatched, result.why) == (0, "")
    assert result.records >= 6
