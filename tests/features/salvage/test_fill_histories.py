"""Restores and denied writes, recorded with a real etcd, never put a foreign record into a salvaged db."""

import re
import shlex
import shutil

import pytest

from requorum.features.rehearsal.gateway import RequestFailed, b64
from requorum.features.salvage import combine
from requorum.features.salvage.command import salvage
from requorum.operations import rebuild
from tests.damage import cli_claims
from tests.etcd.replay import recording
from tests.etcd.replay.scene import purge
from tests.features.objects.workload import rewrite_wal
from tests.features.salvage.test_fill import destroy, items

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
    before = etcd.moments["before"]
    lossy = shutil.copy(files_of(before)[0], tmp_path / "lossy")
    destroy(lossy, b"/open/")
    report = salvage(
        [lossy, rewrite_wal(wal, tmp_path / "wal", lambda at: at > before.index - 9)], out, apply_uncertain=True
    )
    assert report.gaps
    assert items(out).items() < items(original).items()
    assert max(items(out)) == max(items(original))

    destroy(db, b"/contested")
    assert combine.combine([db], [wal], out).result.lossless
    assert items(out) == items(original)

    destroy(db, b"consistent_index")
    assert combine.combine([db], [wal], out).result.auth_enabled is None
    assert items(out).items() < items(original).items()
    assert combine.combine([db, etcd.moments["before"].backup], [wal], out).result.auth_enabled
    for name in (b"key", b"auth", b"authUsers", b"members"):
        assert items(out, name) == items(original, name)

    report = salvage([out], tmp_path / "open", disable_auth=True)
    assert items(tmp_path / "open", b"auth")[b"authEnabled"] == b"\0"
    assert [reason.code for reason in report.warning_reasons] == ["salvage-auth-uncertain"]


def test_denied_write_does_not_discredit_the_replay_before_it(etcd, tmp_path):
    etcd.puts("open", 90)
    etcd.call("auth/user/add", name="root", password="root")
    etcd.call("auth/role/add", name="root")
    etcd.call("auth/user/grant", user="root", role="root")
    etcd.call("auth/enable")
    with pytest.raises(RequestFailed):
        etcd.call("kv/put", key=b64("/denied"))
    etcd.log_in("root")
    etcd.puts("closed", 90)
    etcd.save("closed")
    db, wal = files_of(etcd.moments["closed"])
    original, out = items(db), tmp_path / "out"
    destroy(db, b"consistent_index")
    db.write_bytes(db.read_bytes().replace(b"\n\x08/open/", bytes(8)))
    combine.combine([db], [wal], out)
    assert items(out) == original


def test_suggested_rebuild_applies_the_tail_and_a_lost_root_is_reported(etcd, tmp_path, etcd_dir):
    etcd.puts("open", 90)
    etcd.save("open")
    for name in ("root", *(f"user-{number}" * 60 for number in range(3))):
        etcd.call("auth/user/add", name=name, password="root")
    etcd.call("auth/role/add", name="root")
    etcd.call("auth/user/grant", user="root", role="root")
    etcd.call("auth/enable")
    etcd.log_in("root")
    etcd.puts("closed", 5)
    etcd.save("closed")
    db, _ = files_of(etcd.moments["closed"])
    original = shutil.copy(db, tmp_path / "original")
    shutil.copy(files_of(etcd.moments["open"])[0], db)
    destroy(db, b"value 1 of open")
    command = re.search("`requorum (rebuild.*?)`", salvage([db.parents[2]], tmp_path / "out").warnings[0])[1]
    assert cli_claims.run(
        [*shlex.split(command), "--etcd-dir", etcd_dir], tmp_path / "state", tmp_path / "log"
    ).code in (0, 3)
    assert items(original).items() <= items(tmp_path / "rebuilt-out").items()

    purge(db.parents[2], etcd.moments["open"].index - 9)
    assert "choose the salvaged db" in " ".join(salvage([db.parents[2]], tmp_path / "lossy").warnings)
    rebuild.rebuild([db.parents[2]], tmp_path / "chosen", etcd_dir, source="m1: salvaged db")
    assert max(items(original).items()) in items(tmp_path / "chosen").items()

    destroy(original, b"$2a$")
    assert "--disable-auth" in " ".join(salvage([original], tmp_path / "rootless").warnings)


def test_abandoned_db_is_no_proven_base_for_an_idle_restored_one(etcd, tmp_path):
    etcd.puts("shared", 90)
    etcd.save("fork")
    etcd.puts("old", 20)
    etcd.save("old")
    etcd.restore("fork")
    etcd.save("new")
    db, old = (files_of(etcd.moments[name])[0] for name in ("new", "old"))
    destroy(db, b"value 1 of shared")
    assert not salvage([db, old], tmp_path / "out").complete


@pytest.mark.parametrize("helper", ["backup", "wal"])
def test_last_create_is_decided_if_the_keys_in_the_gap_are_known(etcd, tmp_path, helper):
    for name, count in (("first", 90), ("old", 200), ("middle", 60)):
        etcd.puts(name, count)
        etcd.save(name)
    etcd.call("kv/compaction", revision=etcd.moments["middle"].revision - 20, physical=True)
    etcd.save("base")
    etcd.update("/new", "created")
    etcd.update("/old/100", "never written", conflict=True)
    etcd.save("end")
    (db, _), (original, wal) = (files_of(etcd.moments[name]) for name in ("base", "end"))
    destroy(db, b"/old/100")
    start = etcd.moments["middle" if helper == "backup" else "first"].index - 9
    wal = rewrite_wal(wal, tmp_path / "wal", lambda index: index > start)
    assert salvage([db, wal, *[etcd.moments["old"].backup] * (helper == "backup")], tmp_path / "out").gaps
    assert items(tmp_path / "out").items() <= items(original).items()
    assert max(items(tmp_path / "out")) == max(items(original))
