"""A restored three-member cluster whose dbs were then replaced, wiped or set aside."""

import shutil
import subprocess

import pytest

from requorum.etcd.wal import waldir
from tests.cli.process import wait_until
from tests.helpers.wal_rewrite import rewrite_wal

from .recording import TOKEN, record
from .scene import codes, corrupt, purge

DB = "member/snap/db"


def restore(etcd, moment, member, target, token=TOKEN):
    peers = ",".join(f"{peer.name}={peer.peer_url}" for peer in etcd.members)
    argv = [etcd.etcd_dir / "etcdutl", "snapshot", "restore", etcd.moments[moment].backup, "--data-dir", target]
    argv += ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
    argv += ["--initial-cluster", peers, "--initial-cluster-token", token]
    subprocess.run(argv, check=True, capture_output=True, timeout=120)
    return target


def truncate(data, last, commit):
    log = waldir.read_log(str(data / "member/wal"))
    entries = [entry for index, entry in sorted(log.entries.items()) if index <= last]
    rewrite_wal(data / "member/wal", log, entries, commit)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        etcd.save("blank")
        etcd.put("/origin/0", "overwritten value")
        etcd.puts("older", 10)
        etcd.save("older")
        etcd.puts("origin", 20)
        etcd.save("origin")
        etcd.stop()
        for member in etcd.members:
            shutil.rmtree(member.data_dir)
            restore(etcd, "origin", member, member.data_dir)
        etcd.start()
        for name in ("middle", "end"):
            etcd.puts(name, 20)
            etcd.save(name)
    return etcd


def lagging_disk(scene, etcd, name):
    data = scene.disk(etcd.moments["end"], name)
    shutil.copy(etcd.moments["middle"].root / "m1" / DB, data / DB)
    return data


@pytest.mark.slow
@pytest.mark.parametrize("own_wal", [True, False])
def test_restored_db_next_to_the_old_wal(scene, etcd, own_wal):
    first, *_ = [scene.disk(etcd.moments["end"], member.name, db=False) for member in etcd.members]
    shutil.copy(restore(etcd, "middle", etcd.members[0], scene.root / "new", "other") / DB, first / DB)
    if not own_wal:
        shutil.rmtree(first / "member/wal")
    scene.rebuilds(etcd.moments["end"])


@pytest.mark.parametrize("moment", ["origin", "middle"])
def test_db_restored_with_the_same_token_next_to_the_old_wal(scene, etcd, moment):
    data = scene.disk(etcd.moments["end"], db=False)
    shutil.copy(restore(etcd, moment, etcd.members[0], scene.root / "new") / DB, data / DB)
    scene.predicts(etcd.moments["end"])


@pytest.mark.parametrize("given", [True, False])
@pytest.mark.parametrize("value", [b"overwritten value", b"value 3 of origin"])
def test_backup_replaces_the_only_db_if_a_value_is_altered(scene, etcd, value, given):
    end = etcd.moments["end"]
    db = scene.disk(end) / DB
    db.write_bytes(db.read_bytes().replace(value, value.capitalize()))
    scene.disk(end, "m2", db=False)
    if given:
        scene.backup(etcd.moments["middle"])
    else:
        shutil.copy(etcd.moments["middle"].backup, scene.root / "m1/snapshot.db")
    assert scene.predicts(end).source.from_snapshot


@pytest.mark.slow
@pytest.mark.parametrize("token", [TOKEN, "other"])
def test_member_restored_again(scene, etcd, token):
    scene.dirs.append(restore(etcd, "middle", etcd.members[0], scene.root / "m1/data", token))
    for name in ("m2", "m3"):
        scene.disk(etcd.moments["end"], name, db=False)
    scene.rebuilds(etcd.moments["end"])


def test_set_aside_db_without_a_wal(scene, etcd):
    scene.disk(etcd.moments["middle"])
    shutil.rmtree(scene.copy(etcd.moments["end"], "m1/data.aside") / "member/wal")
    assert not any("no usable db" in finding.text for finding in scene.assess().verdict.findings)
    scene.rebuilds(etcd.moments["end"])


def test_wiped_member_does_not_discredit_the_majority(scene, etcd):
    truncate(scene.disk(etcd.moments["blank"], db=False), 3, 3)
    for name in ("m2", "m3"):
        lagging_disk(scene, etcd, name)
    verdict = scene.assess().verdict
    assert verdict.since.kind == "restored"
    assert not verdict.start or "m1" not in verdict.start.members
    assert scene.rebuilds(etcd.moments["end"]).loss.proven_none


def test_rejected_db_is_offered_with_its_wal(scene, etcd):
    empty = scene.disk(etcd.moments["blank"], "m2", db=False) / "member/wal"
    joined = waldir.read_log(str(lagging_disk(scene, etcd, "m1") / "member/wal"))
    rewrite_wal(empty, waldir.read_log(str(empty)), [*joined.entries.values()], joined.hard_state.commit)
    assert scene.rebuilds(etcd.moments["end"], source="m1: db + own log").last_resort


@pytest.mark.parametrize("committed", [True, False])
def test_only_committed_set_aside_entries_void_the_proof(scene, etcd, committed):
    end = etcd.moments["end"]
    scene.disk(etcd.moments["middle"])
    truncate(scene.copy(end, "m1/data.aside", db=False), end.index, end.index if committed else end.index - 1)
    for name in ("m2", "m3"):
        truncate(lagging_disk(scene, etcd, name), end.index - 1, end.index - 1)
    assert bool(scene.predicts(end).source.loss.unproven) == committed


def test_altered_db_is_not_preferred_to_a_backup_from_before_the_restore(scene, etcd):
    db = scene.disk(etcd.moments["end"]) / DB
    db.write_bytes(db.read_bytes().replace(b"overwritten value", b"Overwritten value"))
    scene.backup(etcd.moments["older"])
    assert scene.assess().verdict.rule_code == "altered-db-ahead"


def test_rejected_db_that_is_ahead_of_a_lossy_source_needs_a_choice(scene, etcd):
    origin = etcd.moments["origin"]
    data = scene.disk(origin, db=False)
    shutil.copy(restore(etcd, "origin", etcd.members[0], scene.root / "new", "other") / DB, data / DB)
    corrupt(data, *range(origin.index - 8, origin.index + 1))
    verdict = scene.assess().verdict
    assert verdict.kind == "undecided", verdict.summary
    scene.rebuilds(origin, source=max(verdict.sources, key=lambda source: source.revision).id)


def test_empty_majority_is_not_preferred_to_the_only_disk_with_data(scene, etcd):
    scene.disk(etcd.moments["end"])
    for name in ("m2", "m3"):
        scene.disk(etcd.moments["blank"], name)
    verdict = scene.assess().verdict
    offered = verdict.sources if verdict.kind == "undecided" else verdict.sources[:1]
    assert etcd.moments["end"].revision in {source.revision for source in offered}


def test_abandoned_backup_is_recognized_after_compaction(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.save("origin")
        etcd.puts("abandoned", 10)
        etcd.save("abandoned")
        etcd.restore("origin")
        for number in range(20):
            etcd.put("/short-lived", f"value {number}")
            etcd.delete("/short-lived")
        etcd.compact()
        etcd.puts("end", 5)
        etcd.save("end")
    scene.disk(etcd.moments["end"])
    name = scene.backup(etcd.moments["abandoned"])
    assert not next(source for source in scene.assess().verdict.sources if source.id == name).loss.known


def test_db_with_other_metadata_voids_the_proof_of_reverted_wals(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        dbs = [member.data_dir / DB for member in etcd.members]
        wait_until(lambda: all(b"clusterVersion3.5.0" in db.read_bytes() for db in dbs), "the version is stored")
        etcd.puts("early", 10)
        etcd.save("early")
        etcd.puts("late", 10)
        etcd.save("late")
    data = scene.disk(etcd.moments["late"])
    shutil.rmtree(data / "member/wal")
    db = data / DB
    db.write_bytes(db.read_bytes().replace(b"clusterVersion3.5.0", b"clusterVersion3.4.0"))
    for name in ("m2", "m3"):
        scene.disk(etcd.moments["early"], name)
    verdict = scene.assess().verdict
    assert "db-contradicted" in codes(verdict)
    assert verdict.basis.unproven
    assert not scene.rebuilds(etcd.moments["late"], source="m1: bare db").loss.proven_none


@pytest.mark.slow
def test_bootstrap_entries_of_a_wiped_member_do_not_discredit_another_db(scene, tmp_path_factory, etcd_dir):
    """The other member's WAL no longer shows the restore that explains its high revision."""
    with record(tmp_path_factory, etcd_dir, members=3) as old:
        old.save("blank")
        old.puts("origin", 60)
        old.save("origin")
        old.stop()
        for member in old.members:
            shutil.rmtree(member.data_dir)
            restore(old, "origin", member, member.data_dir)
        old.start()
        old.puts("end", 30)
        old.save("end")
    purge(scene.disk(old.moments["end"]), 25)
    truncate(scene.disk(old.moments["blank"], "m2", db=False), 3, 3)
    first = scene.assess().verdict.sources[0]
    assert (first.revision, first.last_resort) == (old.moments["end"].revision, False)


def test_disk_that_is_ahead_of_a_restored_cluster_without_writes_comes_first(scene, etcd):
    scene.disk(etcd.moments["end"])
    for member in etcd.members[1:]:
        scene.dirs.append(restore(etcd, "middle", member, scene.root / member.name / "data", "another"))
    verdict = scene.assess().verdict
    assert (verdict.kind, verdict.sources[0].revision) == ("undecided", etcd.moments["end"].revision)
