"""A salvaged db as a recovery source, checked against the writes that a real etcd acknowledged."""

import gzip
import os
import shutil
import time
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from requorum.base.errors import Refused
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import damage
from requorum.features.rehearsal.gateway import Gateway, RequestFailed
from requorum.features.salvage.combine import combine
from requorum.operations import rebuild, survey
from tests.cli.process import Requorum
from tests.damage import cli_claims, rawdisk
from tests.etcd.replay.recording import record
from tests.etcd.replay.scene import Scene, codes, corrupt, purge
from tests.features.salvage.test_fill import items
from tests.helpers.wal_rewrite import rewrite_wal

DB = "member/snap/db"
LOST = "/old/100"


@pytest.fixture(scope="module")
def moments(tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        for name, count in (("early", 10), ("old", 200), ("middle", 60), ("late", 10)):
            etcd.puts(name, count)
            etcd.save(name)
        etcd.update(LOST, "never written", conflict=True)
        etcd.kubernetes("end", 2)
        etcd.save("end")
    return etcd.moments


@pytest.fixture
def scene(tmp_path, etcd_dir, moments):
    """One member whose db lags its WAL, and whose WAL has lost its start."""
    scene = Scene(tmp_path, etcd_dir)
    data = scene.disk(moments["end"])
    shutil.copy(moments["middle"].root / "m1" / DB, data / DB)
    purge(data, moments["old"].index)
    return scene


def lose_page(db, key=LOST):
    """Zero every page that has ``key``, and return their contents."""
    raw, lost = bytearray(db.read_bytes()), b""
    while (offset := raw.find(key.encode())) >= 0:
        page = slice(offset // 4096 * 4096, offset // 4096 * 4096 + 4096)
        lost, raw[page] = lost + raw[page], bytes(4096)
    db.write_bytes(raw)
    return lost


@pytest.mark.slow
@pytest.mark.parametrize("harm", [damage.both_metas_flipped, damage.key_root_zeroed, damage.root_zeroed])
def test_complete_salvage_needs_no_choice(scene, moments, harm):
    harm(scene.dirs[0], Random(1))
    assert scene.assess(in_full=False).verdict.rule_code == "db-not-salvaged"
    source = scene.rebuilds(moments["end"])
    assert source.salvage
    assert (source.loss.at_most, source.loss.proven_none) == (0, False)
    evidence = scene.assess().survey
    for ahead in (0, 1):
        assert ("revision-ahead" in codes(survey.assess(evidence, source.revision + ahead).verdict)) == bool(ahead)


@pytest.mark.parametrize("from_backup", [False, True])
def test_replay_ends_before_a_condition_on_a_lost_key(scene, moments, from_backup):
    db, target = scene.dirs[0] / DB, scene.root / "out.db"
    if from_backup:
        db.unlink()
        db = Path(scene.backup(moments["middle"]).removeprefix("snapshot "))
    lost = lose_page(db)
    with pytest.raises(Refused):
        scene.rebuilds(moments["end"])
    source = scene.assess().verdict.source
    report = rebuild.rebuild(scene.dirs, target, scene.etcd_dir, snapshots=scene.snapshots, source=source.id).report
    keys = {item.key: (item.value, item.revision, item.lease) for item in rawdisk.read_keys(target)}
    truth = moments["late"].states[moments["late"].revision]
    assert keys.items() <= truth.items()
    for key in truth.keys() - keys.keys():
        assert key.encode() in lost
        assert any(first <= truth[key][1] <= last for first, last in source.salvage.gaps)
    assert {"salvage-records-lost", "salvage-entries-omitted"} <= {reason.code for reason in report.warning_reasons}


@pytest.mark.slow
def test_creates_that_later_entries_confirm_are_recovered(tmp_path_factory, tmp_path, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        for name, count in (("old", 200), ("middle", 60)):
            etcd.puts(name, count)
            etcd.save(name)
        etcd.update(LOST, "never written", conflict=True)
        for step, name in enumerate("abbcdd"):
            etcd.update(f"/registry/pods/shop/{name}", f"step {step}")
        etcd.save("end")
    scene, end = Scene(tmp_path, etcd_dir), etcd.moments["end"]
    data, target = scene.disk(end), tmp_path / "out.db"
    shutil.copy(etcd.moments["middle"].root / "m1" / DB, data / DB)
    purge(data, etcd.moments["old"].index)
    lose_page(data / DB)
    source = scene.assess().verdict.source
    rebuild.rebuild(scene.dirs, target, etcd_dir, source=source.id)
    keys = {item.key: (item.value, item.revision, item.lease) for item in rawdisk.read_keys(target)}
    assert keys.items() <= end.states[end.revision].items()
    assert [key[-1] for key in sorted(keys) if "/pods/" in key] == ["b", "c", "d"]
    assert (source.salvage.omitted_entries, source.salvage.omitted.names) == (2, (LOST, "Pod shop/a"))
    assert source.salvage.lost_revisions >= len(etcd.keys) - len(keys)
    assert source.salvage.gaps[-1] == (etcd.keys["/registry/pods/shop/a"][1],) * 2


def test_older_backup_keeps_its_claim_but_is_not_chosen_silently(scene, moments):
    lose_page(scene.dirs[0] / DB)
    backup = scene.backup(moments["early"])
    verdict = scene.assess().verdict
    assert verdict.rule_code == "salvage-incomplete"
    assert [source.id for source in verdict.sources] == ["data: salvaged db", backup]
    scene.rebuilds(moments["end"], moments["early"].revision, backup)


def test_nothing_is_salvaged_next_to_a_lossless_source(scene, moments):
    lose_page(scene.dirs[0] / DB)
    scene.backup(moments["late"])
    assert not scene.assess().survey.salvaged


def test_nothing_is_usable_only_if_the_salvage_ran(scene, monkeypatch):
    (scene.dirs[0] / DB).write_bytes(Random(1).randbytes(1 << 16))
    assert scene.assess().verdict.rule_code == "nothing-usable"
    assert refusal(scene).code == "disks-not-read"
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(scene.dirs[0] / DB / "state"))
    assert scene.assess().verdict.rule_code == "db-not-salvaged"
    assert refusal(scene).code == "disks-not-read"


def refusal(scene):
    with pytest.raises(Refused) as caught:
        rebuild.rebuild(scene.dirs, scene.root / "out.db", scene.etcd_dir)
    return caught.value


def test_packed_backup_without_meta_pages_is_salvaged(scene, moments):
    (scene.dirs[0] / DB).unlink()
    name = scene.backup(moments["end"])
    backup = Path(scene.snapshots[0])
    backup.write_bytes(gzip.compress(bytes(8192) + backup.read_bytes()[8192:]))
    scene.rebuilds(moments["end"], source=f"{name}: salvaged db")


@pytest.mark.slow
def test_unreadable_db_that_is_ahead_refutes_an_unproven_loss(tmp_path_factory, tmp_path, etcd_dir, monkeypatch):
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        for name in ("old", "end"):
            etcd.puts(name, 30)
            etcd.save(name)
    behind, current = (Scene(tmp_path / name, etcd_dir) for name in etcd.moments)
    for scene in (behind, current):
        scene.disk(etcd.moments[scene.root.name], "m2")
        data = scene.disk(etcd.moments["end"])
        shutil.rmtree(data / "member/wal")
        damage.both_metas_flipped(data, Random(1))
    behind.predicts(etcd.moments["end"])
    assert behind.rebuilds(etcd.moments["end"]).salvage
    assert not current.predicts(etcd.moments["end"]).source.salvage
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(data / DB / "state"))  # the salvage fails
    current.predicts(etcd.moments["end"])


@pytest.mark.slow
def test_source_without_any_key_reaches_only_the_bump(tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("old", 5)
        etcd.save("end")
        etcd.stop()
        data, requorum = etcd.members[0].data_dir, Requorum(etcd.root)
        (data / DB).unlink()
        corrupt(data, etcd.moments["end"].index - 4)
        options = ("-i", etcd.root / "live/inventory.yaml")
        plan = requorum.json("plan", *options)
        assert (plan["source"]["revision"], plan["least_revision"]) == (1, plan["bump"])


@pytest.mark.slow
def test_lost_root_user_has_a_source_without_authentication(tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("old", 20)
        for user in (*(f"user{number}" for number in range(30)), "root"):  # enough for a page of their own
            etcd.call("auth/user/add", name=user, password=user)
        etcd.call("auth/user/grant", user="root", role="root")
        etcd.call("auth/enable")
        etcd.log_in("root")
        etcd.puts("late", 5)
        etcd.save("end")
        etcd.log_in("user1")
        with pytest.raises(RequestFailed):
            etcd.put("/denied", "never written")
        etcd.stop()
        data, requorum = etcd.members[0].data_dir, Requorum(etcd.root)
        shutil.copy(etcd.moments["end"].root / "m1" / DB, data / DB)
        purge(data, etcd.moments["end"].index - 3)
        lose_page(data / DB, "user29")
        target = etcd.root / "out.db"
        (offered,) = (
            source
            for source in survey.assess(survey.survey_dirs([data], [], in_full=True)).verdict.sources
            if source.salvage.auth_disabled
        )
        built = rebuild.rebuild([data], target, etcd_dir, source=offered.id).report
        assert ("salvage-auth-uncertain", "disabled") in {reason.key for reason in built.warning_reasons}
        assert items(target, b"auth")[b"authEnabled"] == b"\0"
        assert {item.key: (item.value, item.revision, item.lease) for item in rawdisk.read_keys(target)} == etcd.keys
        options, source = ("-i", etcd.root / "live/inventory.yaml"), "m1: salvaged db without authentication"
        assert source in requorum.fails("undecided", "plan", *options).hint
        plan = requorum.json("plan", *options, "--source", "m1: salvaged db")
        assert plan["auth_enabled"]
        report = requorum.json("recover", *options, "--source", source, "--yes", "--confirm", plan["cluster"], code=3)
        assert ("salvage-auth-uncertain", "disabled") in {
            (reason["code"], reason["subject"]) for reason in report["warning_reasons"]
        }
        with closing(Gateway(etcd.members[0].client_url)) as gateway:
            assert {kv.key for kv in gateway.read_all()} == etcd.keys.keys()


@pytest.mark.slow
@pytest.mark.parametrize("step", ["build-source", "restore-beside"])
def test_saved_plan_is_resumed_elsewhere_and_rolled_back(tmp_path_factory, etcd_dir, step):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("old", 200)
        etcd.save("old")
        etcd.stop()
        data, saved, state = etcd.members[0].data_dir, etcd.root / "plan.json", etcd.root / "state"
        purge(data, 180)
        lost, before = lose_page(data / DB), (data / DB).read_bytes()
        options = ("-i", etcd.root / "live/inventory.yaml", "--source", "m1: salvaged db")
        plan = Requorum(etcd.root).json("plan", *options, "--save", saved)

        def run(*words, killed_at="", state=state):
            return cli_claims.run([*words, "--yes", "--confirm", plan["cluster"]], state, state / "log", killed_at).code

        assert run("recover", "--plan", saved, killed_at=step) == -9
        assert [*state.glob("unpacked/backup-*")]
        assert run("resume", plan["run"], *options[:2], state=etcd.root / "elsewhere") == 3
        with closing(Gateway(etcd.members[0].client_url)) as gateway:
            assert all(key.encode() in lost for key in etcd.keys.keys() - {kv.key for kv in gateway.read_all()})
        assert run("rollback", plan["run"]) in (0, 3)
        assert (data / DB).read_bytes() == before
        assert not [*state.glob("unpacked/backup-*")]


def test_quick_survey_does_not_call_unread_pages_intact(scene, tmp_path):
    lose_page(scene.dirs[0] / DB)
    out = Requorum(tmp_path)("survey", scene.dirs[0], code=0).out
    assert "partly read" in out
    assert "intact" not in out


@pytest.mark.slow
def test_write_that_a_forced_start_discarded_is_not_taken_from_another_db(tmp_path_factory, tmp_path, etcd_dir):
    """The flag replaces the entry within its term, so only the last put of the other db is off the timeline."""
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        etcd.puts("old", 200)
        etcd.save("shared")
        etcd.put("/discarded", "x" * 60)
        etcd.save("other")
        etcd.stop()
        forced, shared = etcd.members[0], etcd.moments["shared"]
        wal = waldir.read_log(str(wal_dir := forced.data_dir / "member/wal"))
        rewrite_wal(wal_dir, wal, [entry for _, entry in sorted(wal.entries.items())], shared.index)
        shutil.copy(shared.root / "m1" / DB, forced.data_dir / DB)
        forced.config.write_text(f"{forced.config.read_text()}force-new-cluster: true\n")
        etcd.members = [forced]
        etcd.start()
        etcd.put("/forced", "y" * 60)
        etcd.save("end")
    data = Scene(tmp_path, etcd_dir).disk(etcd.moments["end"])
    lose_page(data / DB, "/forced")
    other, target = tmp_path / "other.db", tmp_path / "salvaged.db"
    shutil.copy(etcd.moments["other"].backup, other)
    combine([data / DB, other], [data / "member/wal"], target, primary=data / DB, with_tail=True)
    keys = {item.key for item in rawdisk.read_keys(target)}
    assert keys & {"/discarded", "/forced", "/old/199"} == {"/forced", "/old/199"}


def test_salvage_of_an_abandoned_backup_follows_a_newer_one_that_shows_no_restore(tmp_path_factory, tmp_path, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        for name, count in (("origin", 5), ("abandoned", 60)):
            etcd.puts(name, count)
            etcd.save(name)
        etcd.restore("origin")
        for _ in range(10):  # entries without writes hide that the index started again
            etcd.call("lease/grant", TTL=3600)
        etcd.puts("current", 20)
        etcd.save("current")
    scene = Scene(tmp_path, etcd_dir)
    damaged = Path(scene.backup(etcd.moments["abandoned"]).partition(" ")[2])
    damage.write_at(damaged, 0, bytes(2 * os.sysconf("SC_PAGE_SIZE")))
    os.utime(damaged, (time.time() - 30 * 86400,) * 2)
    current = scene.backup(etcd.moments["current"])
    verdict = scene.assess().verdict
    assert (verdict.kind, [source.id == current for source in verdict.sources]) == ("undecided", [True, False])
