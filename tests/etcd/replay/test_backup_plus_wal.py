"""Every db is gone, and the WAL is replayed onto a backup."""

import pytest

from lab.tools import etcds
from requorum.features.rehearsal import damage
from requorum.features.rehearsal.gateway import RequestFailed

from .recording import record
from .scene import Scene, codes, corrupt, entry_record, purge


def record_kubernetes(tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.kubernetes("a")
        etcd.update("/leader", "rival", conflict=True)
        etcd.save("after-conflict")
        etcd.kubernetes("b")
        etcd.compact()
        etcd.save("after-compaction")
        etcd.kubernetes("c")
        etcd.save("after-revocation")
        etcd.stop()
        etcd.start()
        etcd.save("after-election")
        etcd.kubernetes("d")
        etcd.compact()
        etcd.kubernetes("e")
        etcd.save("end")
    return etcd.moments


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory, etcd_dir):
    return record_kubernetes(tmp_path_factory, etcd_dir)


@pytest.mark.slow
def test_plain_puts_are_replayed_onto_the_newest_backup(scene, plain):
    purge(scene.disk(plain["end"], db=False), 50)
    scene.backup(plain["early"], days_old=1)
    backup = scene.backup(plain["late"])
    scene.predicts(plain["end"])
    source = scene.rebuilds(plain["end"])
    assert (source.id, source.loss.at_most) == (f"{backup} + WAL", 0)


@pytest.mark.slow
def test_source_can_be_named_by_a_relative_path(scene, plain, monkeypatch):
    corrupt(scene.disk(plain["end"], db=False), 10)
    scene.backup(plain["late"])
    monkeypatch.chdir(scene.root)
    scene.rebuilds(plain["end"], source="snapshot late.db + WAL")


@pytest.mark.parametrize("name", ["after-conflict", "after-compaction", "after-revocation", "after-election"])
def test_transactions_leases_and_compactions_are_replayed(scene, kubernetes, name):
    corrupt(scene.disk(kubernetes["end"], db=False), 10)
    backup = scene.backup(kubernetes[name])
    quick = scene.assess(in_full=False).verdict.source
    source = scene.rebuilds(kubernetes["end"])
    assert (source.id, source.loss.proven_none, source.bump) == (f"{backup} + WAL", True, 0)
    assert (quick.id, quick.revision, quick.loss.at_most) == (source.id, source.revision, 0)


@pytest.mark.versions
@pytest.mark.parametrize("version", ["3.4.23", "3.6.16"])
def test_other_minor_versions(tmp_path_factory, version):
    etcd_dir = etcds.directory_for(version)
    moments = record_kubernetes(tmp_path_factory, etcd_dir)
    end = moments.pop("end")
    for moment in moments.values():
        scene = Scene(tmp_path_factory.mktemp("scene"), etcd_dir)
        corrupt(scene.disk(end, db=False), 10)
        scene.backup(moment)
        assert scene.rebuilds(end).loss.proven_none


def test_denied_writes_stay_denied(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("open", 10)
        for user in ("root", "guest"):
            etcd.call("auth/user/add", name=user, password=user)
        etcd.call("auth/role/add", name="root")
        etcd.call("auth/user/grant", user="root", role="root")
        etcd.call("auth/enable")
        etcd.log_in("root")
        for name in ("backup", "end"):
            etcd.puts(name, 10)
            etcd.log_in("guest")
            for write in (etcd.put, etcd.update):
                with pytest.raises(RequestFailed, match="permission denied"):
                    write("/denied", name)
            etcd.log_in("root")
            etcd.save(name)
    corrupt(scene.disk(etcd.moments["end"], db=False), 10)
    scene.backup(etcd.moments["backup"])
    assert scene.rebuilds(etcd.moments["end"]).loss.at_most == 0


@pytest.mark.slow
def test_members_fill_each_others_holes(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        for name in ("backup", "end"):
            etcd.kubernetes(name)
            etcd.save(name)
    backup, end = etcd.moments.values()
    for member, holes in (("m1", (3, 9)), ("m2", (9, 15)), ("m3", (3, 15))):
        corrupt(scene.disk(end, member, db=False), backup.index - 12, *(backup.index + hole for hole in holes))
    scene.backup(backup)
    source = scene.rebuilds(end)
    assert {piece.member for piece in source.pieces} == {"m1", "m2", "m3"}
    assert source.loss.proven_none


@pytest.mark.slow
def test_gap_after_the_backup_leaves_the_bare_backup(scene, plain):
    purge(scene.disk(plain["end"], db=False), plain["early"].index + 2)
    backup = scene.backup(plain["early"])
    verdict = scene.predicts(plain["end"], 121)
    assert [source.id for source in verdict.sources] == [backup]
    assert f"entry {plain['early'].index + 1} was not found" in " ".join(scene.screen().split())


def test_replay_stops_at_a_hole(scene, plain):
    corrupt(scene.disk(plain["end"], db=False), 10, plain["late"].index + 11)
    scene.backup(plain["late"])
    assert "snapshot-not-replayed" in codes(scene.predicts(plain["end"], 531))
    assert scene.rebuilds(plain["end"], 531).bump


def test_replay_stops_at_a_damaged_tail(scene, plain):
    data = scene.disk(plain["end"], db=False)
    last = entry_record(data, plain["end"].index)
    corrupt(data, 10)
    # Zeros that happened to cross a sector boundary would look like a write that was never synced or acknowledged.
    damage.write_at(last.path, last.end - 40, b"\xff" * 40 + bytes(4096))
    scene.backup(plain["late"])
    scene.rebuilds(plain["end"], 560)


def test_puts_without_an_overlap_are_replayed_only_on_request(scene, plain):
    purge(scene.disk(plain["end"], db=False), plain["late"].index + 1)
    backup = scene.backup(plain["late"])
    assert scene.assess().verdict.kind == "undecided"
    assert not scene.rebuilds(plain["end"], source=f"{backup} + WAL").loss.known


@pytest.mark.slow
def test_transactions_without_an_overlap_confirm_the_backup(scene, kubernetes):
    purge(scene.disk(kubernetes["end"], db=False), kubernetes["after-compaction"].index + 1)
    scene.backup(kubernetes["after-compaction"])
    assert scene.predicts(kubernetes["end"]).source.loss.unproven


@pytest.mark.parametrize("db", [True, False], ids=["db", "no-db"])
@pytest.mark.parametrize("holes", [(), (10,)], ids=["whole", "holed"])
def test_backup_ahead_of_the_wal_wins(scene, plain, db, holes):
    corrupt(scene.disk(plain["early"], db=db), *holes)
    backup = scene.backup(plain["late"])
    verdict = scene.predicts(plain["late"])
    assert (verdict.source.id, verdict.source.loss.proven_none) == (backup, False)
    assert "snapshot-ahead" in codes(verdict)
