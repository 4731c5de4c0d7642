"""A cached db scan is reused if etcd only opened the db, and is discarded if etcd changed its data."""

import random
import subprocess
from pathlib import Path

import pytest

from requorum.etcd.bolt.bbolt import Bolt
from requorum.etcd.messages import decode_key_value
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.dbfile import fingerprint_of
from requorum.etcd.mvcc.records import KeyFilter
from requorum.features.rehearsal import cluster, damage
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.survey.readers import cache


def test_crash_loop_does_not_invalidate_the_cache(disks: Path, etcd_dir: Path, tmp_path: Path) -> None:
    """On each start, etcd commits a transaction to the db, and then fails on its damaged WAL."""
    data_dir = disks / "m1/data"
    damage.last_wal_flipped(data_dir, random.Random(1))
    db = data_dir / "member/snap/db"
    before, first = db.stat(), cache.read(str(db))
    txid = dbfile.read_facts(str(db)).txid
    any_port = "http://127.0.0.1:0"
    argv = [str(etcd_dir / "etcd"), f"--data-dir={data_dir}", "--name=m1", f"--initial-cluster=m1={any_port}"]
    argv += [
        f"--{name}={any_port}" for name in ("listen-peer-urls", "initial-advertise-peer-urls", "listen-client-urls")
    ]
    argv.append(f"--advertise-client-urls={any_port}")
    for _ in range(3):
        result = subprocess.run(argv, capture_output=True, timeout=60, check=False)
        assert result.returncode != 0
    assert db.stat().st_mtime_ns > before.st_mtime_ns
    assert dbfile.read_facts(str(db)).txid > txid
    assert cache.read(str(db)) is first


def test_write_in_place_by_another_program_invalidates_the_cache(disks: Path) -> None:
    data_dir = disks / "m1/data"
    db = str(data_dir / "member/snap/db")
    first, fingerprint = cache.read(db), fingerprint_of(db)
    damage.value_flipped(data_dir, random.Random(1))
    assert fingerprint_of(db) == fingerprint
    assert not cache.known_sound(db)
    assert cache.read(db) is not first


def test_expected_keys_are_read_in_the_first_scan(disks: Path) -> None:
    """Replaying other members' entries needs keys that the member's own WAL does not touch."""
    db = str(disks / "m1/data/member/snap/db")
    with Bolt(db) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        deleted = {decode_key_value(item.value).key: dbfile.parse_revision(item.key)[2] for item in bolt.items(bucket)}
    key = next(
        key for key, is_deleted in deleted.items() if not is_deleted
    )  # the load may have been cut off at a delete
    cache.expect(db, KeyFilter({key}))
    first = cache.read(db)
    assert key in first.live
    assert cache.read(db, KeyFilter({key})) is first
    assert cache.read(db, KeyFilter({b"another"})) is not first


@pytest.mark.slow
def test_every_write_changes_the_fingerprint(etcd_dir: Path, tmp_path: Path) -> None:
    """This must hold even if one key is rewritten and bbolt alternates between the same pages."""
    (member,) = cluster.write_configs(tmp_path, 1, etcd_dir, "alone")
    db = str(member.data_dir / "member/snap/db")
    fingerprints = []
    try:
        for number in range(6):
            running = cluster.start([member], etcd_dir)
            gateway = Gateway(member.client_url)
            gateway.call("/v3/kv/put", {"key": b64("k"), "value": b64(str(number))})
            gateway.close()
            for process in running:
                process.terminate()
                process.wait(timeout=60)
            fingerprints.append(fingerprint_of(db))
            assert cache.read(db).revision == dbfile.read_facts(db).revision
    finally:
        cluster.kill_processes_under(tmp_path)
    assert None not in fingerprints
    assert len(set(fingerprints)) == len(fingerprints)


def test_db_with_an_unfinished_compaction_has_no_fingerprint(etcd_dir: Path, tmp_path: Path) -> None:
    """The compaction can delete more records without any new WAL entry."""
    (member,) = cluster.write_configs(tmp_path, 1, etcd_dir, "alone")
    db = member.data_dir / "member/snap/db"
    try:
        running = cluster.start([member], etcd_dir)
        gateway = Gateway(member.client_url)
        for number in range(5):
            gateway.call("/v3/kv/put", {"key": b64("k"), "value": b64(str(number))})
        gateway.call("/v3/kv/compaction", {"revision": 4, "physical": True})
        gateway.close()
        for process in running:
            process.terminate()
            process.wait(timeout=60)
    finally:
        cluster.kill_processes_under(tmp_path)
    raw = db.read_bytes()
    assert b"finishedCompactRev" in raw
    assert fingerprint_of(str(db)) is not None
    db.write_bytes(raw.replace(b"finishedCompactRev", b"finishedCompactXXX"))
    assert fingerprint_of(str(db)) is None
