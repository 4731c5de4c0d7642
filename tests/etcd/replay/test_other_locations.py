"""Bases and WAL slices that the survey must find in or next to a data dir."""

import shutil
from dataclasses import replace

import pytest

from requorum.etcd.wal import waldir
from requorum.features.rehearsal import damage
from tests.helpers.wal_rewrite import rewrite_wal

from .recording import record
from .scene import corrupt, entry_record, purge

WALS = {
    "whole": lambda data, late: None,
    "holed": lambda data, late: corrupt(data, late.index - 399),
    "holed-at-the-db": lambda data, late: corrupt(data, late.index),
    "purged": lambda data, late: purge(data, late.index - 100),
    "no-overlap": lambda data, late: purge(data, late.index + 1),
    "missing": lambda data, late: shutil.rmtree(data / "member/wal"),
}
PLACES = ["member/snap/db.bak", "member/snap/{:016x}.snap.db", "../snapshot.db"]
PLACES += [pytest.param("backups/snapshot.db", marks=pytest.mark.slow)]


def add_stray_db(data, moment, place):
    path = data / place.format(moment.index)
    path.parent.mkdir(exist_ok=True)
    shutil.copy(moment.backup if path.name == "snapshot.db" else moment.root / "m1/member/snap/db", path)


def disk_with_stale_db(scene, plain):
    data = scene.disk(plain["end"])
    add_stray_db(data, plain["early"], "member/snap/db")
    return data


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("wal", WALS)
def test_stray_db_outranks_the_members_older_db(scene, plain, place, wal):
    data = disk_with_stale_db(scene, plain)
    add_stray_db(data, plain["late"], place)
    WALS[wal](data, plain["late"])
    truth = plain["late" if wal == "missing" else "end"]
    verdict = scene.assess().verdict if wal == "whole" else scene.predicts(truth)
    quick = scene.assess(in_full=False).verdict
    assert (quick.kind, quick.sources[0].id) == (verdict.kind, verdict.sources[0].id)
    assert verdict.sources[0].revision == truth.revision


@pytest.mark.parametrize("place", PLACES)
def test_stray_db_outranks_an_older_db_and_wal(scene, plain, place):
    add_stray_db(scene.disk(plain["early"]), plain["late"], place)
    assert not scene.predicts(plain["late"]).source.loss.proven_none


def test_wal_is_replayed_onto_a_db_without_a_checksum(scene, plain):
    data = disk_with_stale_db(scene, plain)
    add_stray_db(data, plain["late"], "member/snap/db.bak")
    corrupt(data, 200)
    assert scene.rebuilds(plain["end"]).loss.proven_none


@pytest.mark.parametrize("place", ["data.bak", "data.requorum/run/copy"])
def test_set_aside_wal_fills_a_hole(scene, plain, place):
    corrupt(disk_with_stale_db(scene, plain), 200)
    copy = scene.copy(plain["late"], f"m1/{place}", db=False)
    if copy.name == "copy":
        copy.with_name("plan.json").write_text("{}")
    source = scene.rebuilds(plain["end"])
    assert [(piece.first, piece.last) for piece in source.pieces if piece.from_copy] == [(200, 200)]
    assert source.loss.proven_none


def test_chain_of_set_aside_wals_reaches_the_members_wal(scene, plain):
    """The oldest copy overlaps only the next copy."""
    purge(scene.disk(plain["end"], db=False), 500)
    purge(scene.copy(plain["late"], "m1/data.2", db=False), 100)
    scene.copy(plain["early"], "m1/data.1", db=False)
    scene.predicts(plain["end"])
    scene.rebuilds(plain["end"])


@pytest.mark.parametrize("db", [True, False], ids=["db", "no-db"])
def test_set_aside_wal_continues_the_members_wal(scene, plain, db):
    scene.disk(plain["early"], db=db)
    purge(scene.copy(plain["end"], "m1/data.bak", db=False), 100)
    assert not scene.predicts(plain["end"]).source.loss.proven_none
    assert scene.rebuilds(plain["end"]).bump


def test_set_aside_wal_continues_a_db_without_a_wal(scene, plain):
    shutil.rmtree(scene.disk(plain["early"]) / "member/wal")
    corrupt(scene.copy(plain["end"], "m1/data.bak", db=False), 10)
    assert not scene.rebuilds(plain["end"]).loss.proven_none


@pytest.mark.parametrize("name", ["wal.bak", "../wal.old"])
def test_renamed_wal_directory_is_replayed(scene, plain, name):
    data = disk_with_stale_db(scene, plain)
    (data / "member/wal").rename(data / "member" / name)
    scene.predicts(plain["end"])


def test_broken_segment_fills_a_hole(scene, plain):
    data = disk_with_stale_db(scene, plain)
    (segment,) = (plain["late"].root / "m1/member/wal").glob("*.wal")
    shutil.copy(segment, data / f"member/wal/{segment.name}.broken")
    corrupt(data, 200)
    assert scene.rebuilds(plain["end"]).loss.proven_none


def test_entries_that_a_repair_removed_are_replayed_onto_a_backup(scene, plain):
    data = scene.disk(plain["end"], db=False)
    cut = entry_record(data, 200)
    corrupt(data, 10)
    shutil.copy(cut.path, f"{cut.path}.broken")
    damage.write_at(cut.path, cut.end, bytes(1 << 19))
    scene.backup(plain["late"])
    assert scene.rebuilds(plain["end"]).loss.at_most == 0


def test_db_next_to_a_renamed_member_directory_is_a_base(scene, plain):
    data = scene.disk(plain["end"], db=False)
    (data / "member").rename(data / "member.aside")
    shutil.copy(plain["late"].root / "m1/member/snap/db", data / "copy.db")
    scene.predicts(plain["end"])


def test_set_aside_wal_that_replaced_the_members_last_entry_comes_first(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("early", 20)
        etcd.save("early")
        etcd.stop()
        etcd.start()
        etcd.puts("late", 20)
        etcd.save("end")
    wal_dir = scene.disk(etcd.moments["early"]) / "member/wal"
    log = waldir.read_log(str(wal_dir))
    *_, last = entries = [entry for _, entry in sorted(log.entries.items())]
    rewrite_wal(wal_dir, log, [*entries, replace(last, index=last.index + 1)], last.index)
    scene.copy(etcd.moments["end"], "m1/data.aside", db=False)
    verdict = scene.assess().verdict
    assert (verdict.kind, verdict.source.revision) == ("undecided", etcd.moments["end"].revision)
    scene.rebuilds(etcd.moments["end"], source=verdict.source.id)


@pytest.mark.slow
def test_removed_members_db_is_a_base_although_the_wal_has_lost_its_start(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        etcd.stop()
        for member in etcd.members:
            member.config.write_text(f"{member.config.read_text()}snapshot-count: 10\n")
        etcd.start()
        for name in ("purged", "shared"):
            etcd.puts(name, 30)
            etcd.save(name)
        etcd.puts("later", 10)
        etcd.call("lease/grant", TTL=3600)  # saves the commit index of the last write, which the flag would discard
        etcd.call("lease/grant", TTL=3600)
        etcd.stop()
        del etcd.members[1:]
        config = etcd.members[0].config
        config.write_text(f"{config.read_text()}force-new-cluster: true\n")
        etcd.start()
        etcd.puts("alone", 10)
        etcd.save("end")
    for data in (scene.disk(etcd.moments["end"], db=False), scene.disk(etcd.moments["shared"], "m2")):
        purge(data, etcd.moments["purged"].index)
    assert scene.rebuilds(etcd.moments["end"]).loss.unproven


def test_backups_do_not_crowd_out_the_db_of_a_set_aside_wal(scene, plain):
    shutil.rmtree(scene.disk(plain["end"], db=False) / "member/wal")
    add_stray_db(scene.copy(plain["end"], "m1/data.bak"), plain["late"], "member/snap/db")
    scene.backup(plain["early"])
    scene.snapshots.append(shutil.copy(scene.snapshots[0], str(scene.root / "second.db")))
    replays = [source for source in scene.assess().verdict.sources if source.revision == plain["end"].revision]
    assert any("data.bak" in source.db for source in replays)
