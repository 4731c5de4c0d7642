"""An operator tried to repair an old cluster by hand. The writes that the attempt left behind must still be offered."""

import os
import shutil
from contextlib import closing

import pytest

from requorum.etcd.wal.reading import SEGMENT_BYTES
from requorum.features.rehearsal.gateway import Gateway

from .recording import TOKEN, record
from .scene import corrupt, purge
from .test_distrusted_dbs import DB, restore

TOKENS = [TOKEN, "other"]


@pytest.fixture(scope="module")
def etcd(tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir, members=3) as etcd:
        first, *others = everyone = etcd.members
        for name in ("purged", "older", "middle", "end"):
            etcd.puts(name, 20)
            etcd.save(name)
        for token in TOKENS:
            etcd.stop()
            etcd.members = everyone
            for member in others:
                shutil.rmtree(member.data_dir)
                restore(etcd, "older", member, member.data_dir, token)
            run_from(etcd, "older", others, token)
        etcd.stop()
        shutil.rmtree(first.data_dir)
        shutil.copytree(etcd.moments["middle"].root / "m1", first.data_dir)
        first.config.write_text(first.config.read_text() + "force-new-cluster: true\n")
        run_from(etcd, "middle", [first], "forced")
        etcd.members = everyone
    return etcd


def run_from(etcd, moment, members, name):
    etcd.members, etcd.states = members, dict(etcd.moments[moment].states)
    etcd.start()
    etcd.save(f"{name} idle")
    etcd.puts(name, 3)
    for member in members:
        with closing(Gateway(member.client_url)) as gateway:
            gateway.call("/v3/kv/range", {"key": "Lw=="})  # waits until the member has applied every write
            gateway.call("/v3/maintenance/hash", {})  # commits its db
    etcd.save(f"{name} used")


def old_disk(scene, etcd, moment, member="m1", *, db=True):
    data = scene.disk(etcd.moments[moment], member, db=db)
    purge(data, etcd.moments["purged"].index)
    return data


def restored_disk(scene, etcd, member, token, state):
    if state != "never started":
        return scene.disk(etcd.moments[f"{token} {state}"], member.name)
    scene.dirs.append(restore(etcd, "older", member, scene.root / member.name / "data", token))
    return scene.dirs[-1]


def listing(verdict):
    return verdict.rule_code, [(it.id, it.revision, it.loss.at_most, it.loss.unknown_code) for it in verdict.sources]


@pytest.mark.parametrize("wal", ["whole", "purged", "gone"])
@pytest.mark.parametrize("state", ["never started", "idle", "used"])
@pytest.mark.parametrize("token", TOKENS)
def test_the_disk_that_was_not_restored_comes_first(scene, etcd, token, state, wal):
    end = etcd.moments["end"]
    data = old_disk(scene, etcd, "end") if wal == "purged" else scene.disk(end)
    if wal == "gone":
        shutil.rmtree(data / "member/wal")
    for member in etcd.members[1:]:
        restored_disk(scene, etcd, member, token, state)
    verdict = scene.assess().verdict
    assert (verdict.source.revision, verdict.start) == (end.revision, None), str(listing(verdict))
    assert verdict.kind == "undecided" or state != "used"


@pytest.mark.parametrize("wal", ["whole", "purged", "gone"])
@pytest.mark.parametrize("state", ["idle", "lagging", "used"])
def test_a_forced_db_is_offered_with_the_later_entries_of_the_others(scene, etcd, state, wal):
    end, moment = etcd.moments["end"], "forced idle" if state == "idle" else "forced used"
    data = old_disk(scene, etcd, moment) if wal == "purged" else scene.disk(etcd.moments[moment])
    if state == "lagging":
        shutil.copy(etcd.moments["older"].root / "m1" / DB, data / DB)
    if wal == "gone":
        shutil.rmtree(data / "member/wal")
    elif wal == "whole":
        corrupt(data, 12)
    for member in ("m2", "m3"):
        old_disk(scene, etcd, "end", member, db=False)
    verdict = scene.assess().verdict
    if state == "used":  # a replay would mix the two timelines
        assert not any(it.revision > etcd.moments[moment].revision for it in verdict.sources), str(listing(verdict))
    else:
        assert verdict.source.revision == end.revision, str(listing(verdict))
        scene.rebuilds(end, source=verdict.source.id)


def fetch_old_wal(scene, etcd, target):
    archive = scene.copy(etcd.moments["end"], "archive/m2", "m2")
    purge(archive, etcd.moments["purged"].index)
    for segment in (archive / "member/wal").glob("*.wal"):
        shutil.move(segment, target)
    shutil.rmtree(archive)


@pytest.mark.parametrize("given", [True, False], ids=["snapshot", "no snapshot"])
@pytest.mark.parametrize("state", ["never started", "idle", "used"])
@pytest.mark.parametrize("token", TOKENS)
def test_wal_files_that_were_copied_into_a_restored_data_dir(scene, etcd, token, state, given):
    end = etcd.moments["end"]
    data, _ = [restored_disk(scene, etcd, member, token, state) for member in etcd.members[1:]]
    os.truncate(next(data.glob("member/wal/*.wal")), SEGMENT_BYTES)  # the recording has trimmed it
    fetch_old_wal(scene, etcd, data / "member/wal")
    if given:
        scene.backup(etcd.moments["older"])
    verdict = scene.assess().verdict
    assert verdict.kind == "undecided", str(listing(verdict))
    complete = [source for source in verdict.sources if source.revision == end.revision]
    claims = {(it.loss.at_most, it.loss.proven, it.bump > 0) for it in verdict.sources if it not in complete}
    assert claims == {(-1 if state == "used" else 40, False, True)}, str(listing(verdict))
    if state == "used" and not given:  # the dbs have gone another way
        assert (complete, ".wal" in verdict.summary) == ([], True), str(listing(verdict))
        return
    assert complete, str(listing(verdict))
    assert verdict.source in complete or state == "used", str(listing(verdict))
    assert state == "used" or "at most 40 (unproven)" in scene.screen()
    scene.rebuilds(end, source=complete[0].id)


@pytest.mark.parametrize(
    "place",
    [".", "member", "member/snap", "member/wal/fetched", "fetched", "old-wal", "fetched/old-wal", "fetched/wal"],
)
def test_wal_files_elsewhere_in_a_restored_data_dir(scene, etcd, place):
    data, *_ = [restored_disk(scene, etcd, member, "other", "idle") for member in etcd.members[1:]]
    (data / place).mkdir(parents=True, exist_ok=True)
    fetch_old_wal(scene, etcd, data / place)
    verdict = scene.assess().verdict
    assert (verdict.kind, verdict.source.revision) == ("undecided", etcd.moments["end"].revision), str(listing(verdict))
