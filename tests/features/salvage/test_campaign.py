"""Run samples of the salvage campaign, and check that its judge notices false results."""

from dataclasses import replace

import pytest

from lab.tools import etcds
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.layout import encode_leaf, encode_page
from requorum.features.salvage.combine import combine
from tests.damage import rawdisk
from tests.features.salvage.campaign import contents, stores, tools
from tests.features.salvage.campaign.judge import Judgment
from tests.features.salvage.campaign.scenes import Scene
from tests.features.salvage.campaign.trial import Salvages, Trial
from tests.features.salvage.test_fill_end import rewritten


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return stores.from_api_server(tmp_path_factory.mktemp("store"))


def salvage_without(store, role, work, original=None):
    """Zero a page in a copy of a db, and return the scene, the snapshot and the report."""
    scene = Scene(original or store.members[0] / stores.DB, work / "db")
    db = rawdisk.open_db(scene.original)
    start = contents.layout(db)[role][0] * db.size
    scene.db.write_bytes(db.raw[:start] + bytes(db.size) + db.raw[start + db.size :])
    return scene, work / "salvaged.db", combine([scene.db], [], work / "salvaged.db")


@pytest.mark.slow
@pytest.mark.etcd
def test_sample_of_api_server_dbs_passes(store, tmp_path):
    trial, report = Trial(store, comparisons=1), Salvages()
    for number in range(12):
        report.add(trial.run(f"100.{number}", tmp_path / str(number)))
    assert report.failures == []
    assert report.outcomes["lossless"]
    assert report.outcomes["lossy"]
    assert report.surgery["cases"] == 1
    assert report.surgery_worked["cases"] == 1 - report.surgery["bbolt_failed"]
    assert report.surgery_worked["bbolt"] == report.surgery["bbolt"]


@pytest.mark.etcd
@pytest.mark.parametrize("role", ["newest meta", "older meta", "root", "leaf"])
def test_surgery_repairs_a_zeroed_page(store, tmp_path, role):
    scene, _, _ = salvage_without(store, role, tmp_path)
    assert tools.surgery(scene, tmp_path / "surgery") > len(store.written) * 0.8


@pytest.mark.slow
@pytest.mark.etcd
def test_judge_notices_lost_authentication(tmp_path):
    store = stores.create(1, tmp_path / "store", etcds.STABLE, ["auth", "compacted", "overflow"])
    scene, output, combined = salvage_without(store, "older meta", tmp_path, store.backups[-1])
    assert not tools.rejection(output, etcds.directory_for(store.version), tmp_path / "accepted")
    output.write_bytes(output.read_bytes().replace(b"authEnabled\x01", b"authEnabled\x00"))
    assert "auth silently off" in Judgment(store, scene, output, combined).failures
    assert tools.rejection(output, etcds.directory_for(store.version), tmp_path / "rejected")


def test_judge_notices_an_unreported_loss(store, tmp_path):
    scene, output, combined = salvage_without(store, "leaf", tmp_path)
    assert not Judgment(store, scene, output, combined).failures
    silent = replace(combined.result, gaps=(), missing_keys=(), stale_keys=(), resurrected_keys=())
    failures = Judgment(store, scene, output, replace(combined, result=silent)).failures
    assert {"unreported lost record", "unreported missing key", "false lossless"} <= failures.keys()


def test_judge_notices_unused_inputs(store, tmp_path):
    scene, output, combined = salvage_without(store, "leaf", tmp_path)
    assert "left in another db" in Judgment(store, replace(scene, others=store.backups), output, combined).failures
    assert "left in the db" in Judgment(store, replace(scene, db=scene.original), output, combined).failures


def test_judge_excuses_a_reverted_last_leaf_only_if_no_input_reveals_it(store, tmp_path):
    original = rewritten(store.members[0] / stores.DB, tmp_path / "original")
    db, output = rawdisk.open_db(original), tmp_path / "salvaged.db"
    (leaf,) = contents.layout(db)["last leaf"]
    first = next(iter(rawdisk.items(db, leaf)))
    page = encode_page(leaf, bbolt.LEAF, 1, encode_leaf([(first.key, first.value)]), db.size)
    scene = Scene(original, tmp_path / "db")
    scene.db.write_bytes(db.raw[: leaf * db.size] + page + db.raw[leaf * db.size + len(page) :])
    combined, reverted = combine([scene.db], [], output), replace(store, earlier={original: scene.db})
    judgment = Judgment(reverted, scene, output, combined)
    assert (bool(judgment.undetectable), judgment.failures) == (True, {})
    assert "false lossless" in Judgment(store, scene, output, combined).failures
    for witness in ({"wals": [store.members[0] / stores.WAL]}, {"others": [original]}):
        assert "false lossless" in Judgment(reverted, replace(scene, **witness), output, combined).failures


def test_judge_notices_an_invented_record(store, tmp_path):
    scene, output, combined = salvage_without(store, "older meta", tmp_path)
    output.write_bytes(output.read_bytes().replace(b"blue", b"pink"))
    assert "invented record" in Judgment(store, scene, output, combined).failures
