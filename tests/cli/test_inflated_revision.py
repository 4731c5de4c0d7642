"""One member's revision is too high, because it applied entries twice or its db is damaged."""

import shutil

import pytest
import yaml

from lab.programs import run
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import b64
from tests.damage import bits, rawdisk

from .clusters import db_revision
from .process import wait_until
from .test_reverted_quorum import _verdict

pytestmark = pytest.mark.etcd

KEYS = [f"acknowledged/{number}" for number in range(60)]
REAPPLIED = 40


def _db(member):
    return member.data_dir / "member/snap/db"


def _stop_last(three):
    cluster.kill_at_once([three.running.pop()])


def _inflate(three, fault):
    """Raise m3's revision or index. The other members keep serving, and so does m3 if it applied entries twice."""
    last = three.members[2]
    three.running += cluster.start(three.members[:2], three.etcd_dir)  # m3 must not lead
    three.running += cluster.start([last], three.etcd_dir)
    for key in KEYS:
        three.call("/v3/kv/put", key=b64(key), value=b64("x"))
    wait_until(lambda: db_revision(last) == three.revision(), "m3's db has every write")
    _stop_last(three)
    index_at, index = rawdisk.meta_values(_db(last))[b"consistent_index"]
    *_, record = rawdisk.bucket(rawdisk.open_db(_db(last)), b"key")
    if fault == "twice":
        with _db(last).open("r+b") as file:
            file.seek(index_at)
            file.write((int.from_bytes(index) - REAPPLIED).to_bytes(8))
        three.running += cluster.start([last], three.etcd_dir)
        wait_until(lambda: db_revision(last) > three.revision() + REAPPLIED // 2, "m3 has applied entries twice")
    else:
        offsets = {"revision": record.at - len(record.key), "index": index_at, "page": record.at // 4096 * 4096}
        bits.flip(_db(last), offsets[fault] + 5, 0)


def _assert_all_writes_kept(three):
    for member in three.members:
        assert set(KEYS) <= {record.key for record in rawdisk.read_keys(_db(member))}


def test_member_that_applied_entries_twice_is_replaced(requorum, three):
    _inflate(three, "twice")
    assert _verdict(requorum, three)["outliers"] == ["m3"]
    _stop_last(three)
    assert "member replace m3" in requorum("check", "-i", three.inventory, code=1, answers=True).out
    requorum("member", "replace", "m3", "-i", three.inventory, *three.yes, code=0)
    assert _verdict(requorum, three)["kind"] == "healthy"
    _assert_all_writes_kept(three)


@pytest.mark.slow
def test_member_that_was_restored_alone_and_received_the_whole_log_is_replaced(requorum, three, tmp_path):
    last = three.members[2]
    three.running += cluster.start([*three.members[:2], last], three.etcd_dir)
    for key in KEYS:
        three.call("/v3/kv/put", key=b64(key), value=b64("x"))
    three.save_snapshot_as(tmp_path / "fresh.db")
    three.kill()
    config = yaml.safe_load(last.config.read_text())
    shutil.rmtree(last.data_dir)
    flags = ("name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls")
    run(
        [
            three.etcd_dir / "etcdutl",
            "snapshot",
            "restore",
            tmp_path / "fresh.db",
            *(f"--{f}={config[f]}" for f in flags),
        ]
    )
    three.running += cluster.start(three.members[:2], three.etcd_dir)  # a new leader knows nothing of m3's log
    three.running += cluster.start([last], three.etcd_dir)
    wait_until(lambda: db_revision(last) > three.revision() + len(KEYS), "m3 has applied every entry twice")
    _stop_last(three)
    assert _verdict(requorum, three, "--verify")["rule_code"] == "quorum-running"
    requorum("member", "replace", "m3", "-i", three.inventory, *three.yes, code=0)
    _assert_all_writes_kept(three)


@pytest.mark.slow
@pytest.mark.parametrize("wal", ["kept", "lost"])
@pytest.mark.parametrize("fault", ["twice", "revision", "index", "page"])
def test_inflated_db_is_neither_a_false_quorum_nor_a_source(requorum, three, fault, wal):
    _inflate(three, fault)
    if fault == "twice":
        _stop_last(three)
    if wal == "lost":
        shutil.rmtree(three.members[2].data_dir / "member/wal")
    for words in ((), ("--verify",)):
        live = _verdict(requorum, three, *words)
        assert (live["rule_code"], live["startable"]) == ("quorum-running", [])
    three.kill()
    for words in ((), ("--verify",)):
        dead = _verdict(requorum, three, *words)
        assert dead["start"]["members"] == ["m1", "m2"]
        assert dead["sources"][0]["member"] != "m3"
    requorum("recover", "-i", three.inventory, *three.yes, code=(0, 3))
    if _verdict(requorum, three)["kind"] != "healthy":
        requorum("member", "replace", "m3", "-i", three.inventory, *three.yes, code=0)
    _assert_all_writes_kept(three)


@pytest.mark.slow
def test_write_that_succeeded_only_on_the_inflated_member_makes_the_loss_unknown(requorum, three):
    _inflate(three, "twice")
    condition = {"key": b64(KEYS[-1]), "target": "VERSION", "version": 2}
    before = db_revision(three.members[2])
    three.call("/v3/kv/txn", compare=[condition], success=[{"request_put": {"key": b64("only on m3")}}])
    wait_until(lambda: db_revision(three.members[2]) > before, "m3's db has the write")
    three.kill()
    for words in ((), ("--verify",)):
        verdict = _verdict(requorum, three, *words)
        assert verdict["basis"]["apart_code"] == "data-diverged"
        assert verdict["kind"] == "start as is", verdict["summary"]
        assert verdict["sources"][0]["member"] != "m3"
