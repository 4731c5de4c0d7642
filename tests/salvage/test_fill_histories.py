"""Restores and denied writes, recorded with a real etcd, never put a foreign record into a salvaged db."""

import shutil

import pytest

from requorum.operations.salvage import salvage
from requorum.rehearsal.gateway import RequestFailed, b64
from requorum.salvage import combine
from tests.replay import recording
from tests.salvage.test_fill import destroy, items

pytestmark = pytest.mark.etcd


@pytest.fixture
def etcd(tmp_path_factory, etcd_dir):
    with recording.record(tmp_path_factory, etcd_dir) as recorder:
        yield recorder


def files_of(moment):
    (db,) = moment.root.glob("**/snap/db")
    return db, db.parents[1] / "wal"


def test_abandoned_timeline_fills_only_the_shared_past(etcd, tmp_path):
    etcd.puts("shared", 90)
    etcd.save("fork")
    etcd.puts("old", 60)
    etcd.save("old")
    etcd.restore("fork")
    etcd.puts("new", 40)
    etcd.save("new")
    (db, _), (old_db, old_wal) = files_of(etcd.moments["new"]), files_of(etcd.moments["old"])
    original, out = items(db), tmp_path / "out"
    destroy(db, b"value 1 of shared", b"/new/")
    combined = combine.combine([db, old_db, etcd.moments["old"].backup], [old_wal], out, primary=db, with_tail=True)
    assert combined.result.gaps
    assert items(out).items() < original.items()
    assert b"value 1 of shared" in b"".join(items(out).values())
    combine.combine([db, old_db], [old_wal], out, with_tail=True)
    assert items(out).items() < original.items()


def test_denied_writes_stay_out_and_lost_users_come_back(etcd, tmp_path):
    etcd.puts("open", 10)
    for name in ("root", "guest"):
        etcd.call("auth/user/add", name=name, password=name)
    etcd.call("auth/role/add", name="root")
    etcd.call("auth/user/grant", user="root", role="root")
    etcd.call("auth/enable")
    etcd.log_in("root")
    etcd.puts("before", 60)
    etcd.save("before")
    etcd.log_in("guest")
    with pytest.raises(RequestFailed):
        etcd.call("kv/put", key=b64("/contested"), value=b64("denied"))
    etcd.log_in("root")
    etcd.update("/contested", "allowed")
    etcd.puts("after", 60)
    etcd.save("after")
    db, wal = files_of(etcd.moments["after"])
    original, out = shutil.copy(db, tmp_path / "original"), tmp_path / "out"
    destroy(db, b"/contested")
    assert combine.salvage_inputs([db], [wal], out).lossless
    assert items(out) == items(original)

    destroy(db, b"consistent_index")
    assert combine.salvage_inputs([db], [wal], out).auth_enabled is None
    assert items(out).items() < items(original).items()
    assert combine.salvage_inputs([db, etcd.moments["before"].backup], [wal], out).auth_enabled
    for name in (b"key", b"auth", b"authUsers", b"members"):
        assert items(out, name) == items(original, name)

    report = salvage([out], tmp_path / "open", disable_auth=True)
    assert items(tmp_path / "open", b"auth")[b"authEnabled"] == b"\0"
    assert [reason.code for reason in report.warning_reasons] == ["salvage-auth-uncertain"]
