"""Tests for reading untrusted records, and for ``backup list`` and ``backup show``."""

import json
import os
import random
from pathlib import Path

import pytest

from requorum.cli.backup import listing_text
from requorum.features.backups import catalog
from requorum.features.backups.commands import listing
from requorum.features.backups.commands.prune import prune_store
from requorum.features.backups.commands.targets import Target
from requorum.inventory.backups import Retention
from tests.cli.process import Requorum
from tests.features.backups.stored import SNAPSHOT, check, directory_store, loaded, manifest, write

FROZEN = Path(__file__).parents[2] / "data/backup-v1"
"""Records in the first released format, with a placeholder for the snapshot. Never edit them."""
INVENTORY = "schema: requorum/Inventory/v1\ncluster: demo\nhosts: {m1: {local: true}}\n"
ODD_VALUES = [None, True, -1, 1 << 70, 1e300, "", "\x1b[2J\n", "../x", "x" * 9000, [], [{}], {}, "\ud800"]
ODD_VALUES += ["0001-01-01T00:00:00+23:00", "9998-12-31T23:59:59-23:00", "1901-01-01T00:00Z", "2026-01-01"]


@pytest.fixture
def store(tmp_path):
    return directory_store(tmp_path / "store")


@pytest.fixture
def requorum(tmp_path):
    return Requorum(tmp_path, in_process=True)


def test_a_clusters_directory_points_to_its_store(requorum, store):
    directory = write(store, 1)
    for inner in (directory.parent, directory):
        assert requorum.json("backup", "list", "--store", inner, code=3)["stores"][0]["parent"] == store.url


@pytest.mark.slow
def test_backups_left_in_the_default_directory_are_mentioned(requorum, store, tmp_path):
    inventory = tmp_path / "inventory.yaml"
    inventory.write_text(f"{INVENTORY}backups: {{stores: [{store.url}]}}\n")
    write(store, 1)
    assert not requorum.json("backup", "list", "-i", inventory, code=0)["notes"]
    write(directory_store(tmp_path / "backups"), 2)
    assert "1 unencrypted" in requorum.json("backup", "list", "-i", inventory, code=0)["notes"][0]


def test_invalid_settings_are_reported_once(requorum, tmp_path):
    inventory = tmp_path / "inventory.yaml"
    inventory.write_text(INVENTORY + "backups: {recipents: []}\n")
    assert requorum("backup", "create", "-i", inventory, code=2).err.count("backups.recipents") == 1


def test_the_first_format_stays_readable(tmp_path):
    requorum = Requorum(tmp_path, {"TZ": "UTC"})
    backup = requorum.json("backup", "show", "5f3a9c", "--store", FROZEN, code=0)["backup"]
    for field, pattern in (("manifest", "manifest.json"), ("restored", "verified-*")):
        assert json.loads(next(FROZEN.rglob(pattern)).read_text()).items() <= backup[field].items()
    assert (
        "was test-restored at 03:10 UTC on 2024-12-01, in 41 seconds"
        in requorum("backup", "list", "--store", FROZEN, code=0).out
    )


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('"schema":"requorum/Backup/v1",', ""),
        ("Backup/v1", "Backup/v2"),
        ('"id":"2', '"id":"1'),
        ("+00:00", ""),
        (SNAPSHOT, "../../README.md"),
        (SNAPSHOT, "manifest.json"),
        ("3.5.21", "../bin"),
        ('"term":2', '"term":-2'),
        pytest.param("{", "{" + " " * (1 << 20), id="large"),
        pytest.param("{", '{"x":' + "[" * 9000 + "]" * 9000 + ",", id="deep"),
    ],
)
def test_an_invalid_manifest_is_neither_used_nor_pruned(store, old, new):
    write(store, 0)
    path = write(store, 9) / "manifest.json"
    path.write_text(path.read_text().replace(old, new, 1))
    assert loaded(store)[1].manifest is None
    result = prune_store(store, "demo", Retention(last=1))
    assert (result.removed, result.backups[1].reasons) == ((), ("unreadable",))


@pytest.mark.slow
def test_fuzzed_records_never_crash_a_reader(store, capsys):
    rng, target = random.Random(os.environ.get("REQUORUM_SEED", "0")), Target(cluster="demo", stores=(store,))
    write(store, 2)
    directory = write(store, 1)
    for _ in range(100):
        path = rng.choice(sorted(directory.glob("*.json")))
        original = path.read_bytes()
        data, at = json.loads(original), rng.randrange(len(original))
        parent = rng.choice([data, *data.get("files", ()), *data.get("members", ())])
        parent[rng.choice([*parent, "time"])] = rng.choice(ODD_VALUES)
        flipped = original[:at] + rng.randbytes(1) + original[at + 1 :]
        path.write_bytes(flipped if rng.random() < 0.3 else json.dumps(data).encode())
        report = listing.list_backups(target)
        listing_text.print_list(report, wide=True)
        listing_text.print_backup(listing.show_backup(target, directory.name))
        prune_store(store, "demo", Retention(weekly=1, within=60), dry_run=True)
        assert "\\x1b" not in repr(report)
        assert "\x1b" not in capsys.readouterr().out
        path.write_bytes(original)


def test_a_failure_outlasts_wrong_clocks_copying_and_damage(store):
    directory, of = write(store, -300), manifest(-300)

    def record(**fields):
        catalog.write_verification(loaded(store)[0].entry, check(of, subject="store", **fields))
        newest = max(directory.glob("verified-*"))
        os.utime(newest, (0, 0))
        return newest

    record()
    failure = record(passed=False, problem="the hash differs", time="2001-01-01T00:00:00Z")
    record(method="digest")
    assert loaded(store)[0].problem
    failure.write_text("{")
    assert loaded(store)[0].verified is None
    record()
    assert loaded(store)[0].verified


def test_list_merges_stores_and_survives_a_failed_one(requorum, store, tmp_path):
    second, broken = directory_store(tmp_path / "second"), tmp_path / "file"
    broken.touch()
    for age in (0, 1):
        (write(store, age) / SNAPSHOT).unlink()
    good = write(second, 1)
    write(store, 2, without="verified")
    write(store, 3, without="manifest")
    report = requorum.json("backup", "list", "--store", store.url, "--store", second.url, "--store", broken, code=3)
    assert [backup["state"] for backup in report["backups"]] == ["damaged", "verified", "unverified", "incomplete"]
    assert (report["latest"], report["backups"][1]["copies"][0]["store"]) == (good.name, second.url)
    requorum("backup", "list", "--store", broken, code=1)
    assert f"--store {store.url}" in requorum("backup", "show", "2", "--store", store.url, code=2).hint


def test_list_needs_no_host_and_names_other_clusters(requorum, store, tmp_path):
    assert requorum.json("backup", "list")["backups"] == []
    requorum("backup", "show", code=6)
    ours, theirs = write(store, 1), write(store, 2, cluster="other")
    assert requorum("backup", "list", "--store", store.url, "-o", "name", code=0).out.split() == [
        ours.name,
        theirs.name,
    ]
    (tmp_path / "requorum.yaml").write_text(
        "schema: requorum/Inventory/v1\ncluster: demo\nhosts: {m1: {etcd: {deployment: process, config: gone}}}\n"
        "backups: {stores: [store], keep: {last: 1}}\n"
    )
    assert requorum.json("backup", "list")["stores"][0]["other_clusters"] == ["other"]
    assert requorum.json("backup", "show", "--cluster", "other")["backup"]["id"] == theirs.name
    requorum("backup", "prune", code=5)
    requorum("backup", "prune", "--cluster-of", ours.name, code=0)
