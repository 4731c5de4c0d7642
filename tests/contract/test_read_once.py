"""A db that etcd opened, and wrote nothing to that counts, is not read in full again; one that it wrote to is."""

import random
import subprocess
from pathlib import Path

from requorum.etcdfiles.bolt.bbolt import Bolt
from requorum.etcdfiles.messages import decode_key_value
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.mvcc.fingerprint import fingerprint_of
from requorum.etcdfiles.mvcc.records import KeyFilter
from requorum.rehearsal import cluster, damage
from requorum.rehearsal.gateway import Gateway, b64
from requorum.survey.readers import cache


def test_what_a_crash_loop_leaves_as_it_was(disks: Path, etcd_dir: Path, tmp_path: Path) -> None:
    """etcd stops at the damage in its log, after it has committed a transaction to the db."""
    data_dir = disks / "m1/data"
    damage.last_wal_flipped(data_dir, random.Random(1))
    db = data_dir / "member/snap/db"
    before, first = db.stat(), cache.read(str(db))
    txid = dbfile.read_facts(str(db)).txid
    anywhere = "http://127.0.0.1:0"
    argv = [str(etcd_dir / "etcd"), f"--data-dir={data_dir}", "--name=m1", f"--initial-cluster=m1={anywhere}"]
    argv += [
        f"--{name}={anywhere}" for name in ("listen-peer-urls", "initial-advertise-peer-urls", "listen-client-urls")
    ]
    argv.append(f"--advertise-client-urls={anywhere}")
    for _ in range(3):
        ended = subprocess.run(argv, capture_output=True, timeout=60, check=False)
        assert ended.returncode != 0
    assert db.stat().st_mtime_ns > before.st_mtime_ns
    assert dbfile.read_facts(str(db)).txid > txid
    assert cache.read(str(db)) is first


def test_what_is_asked_later_is_read_at_once(disks: Path) -> None:
    """A replay of other members' entries asks for keys that the db's own log does not touch."""
    db = str(disks / "m1/data/member/snap/db")
    with Bolt(db) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        deleted = {decode_key_value(item.value).key: dbfile.parse_revision(item.key)[2] for item in bolt.items(bucket)}
    key = next(key for key, gone in deleted.items() if not gone)  # the load may have been cut off at a delete
    cache.expect(db, KeyFilter({key}))
    first = cache.read(db)
    assert key in first.live
    assert cache.read(db, KeyFilter({key})) is first
    assert cache.read(db, KeyFilter({b"another"})) is not first


def test_every_write_changes_what_a_db_holds(etcd_dir: Path, tmp_path: Path) -> None:
    """Also where the same key is written again and again, and bbolt goes back and forth between the same pages."""
    (member,) = cluster.write_configs(tmp_path, 1, etcd_dir, "alone")
    db = str(member.data_dir / "member/snap/db")
    seen = []
    try:
        for number in range(6):
            running = cluster.start([member], etcd_dir)
            gateway = Gateway(member.client_url)
            gateway.call("/v3/kv/put", {"key": b64("k"), "value": b64(str(number))})
            gateway.close()
            for process in running:
                process.terminate()
                process.wait(timeout=60)
            seen.append(fingerprint_of(db))
            assert cache.read(db).revision == dbfile.read_facts(db).revision
    finally:
        cluster.kill_processes_under(tmp_path)
    assert None not in seen
    assert len(set(seen)) == len(seen)


def test_a_compaction_that_has_not_ended_tells_nothing(etcd_dir: Path, tmp_path: Path) -> None:
    """It deletes records with no entry of the log."""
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
