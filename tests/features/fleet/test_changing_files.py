"""Fleets whose files are deleted, moved, linked or broken."""

import shlex
import subprocess

import pytest

from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.local import records
from requorum.inventory import file_names
from requorum.inventory.find import open_inventory
from tests.cli.process import Requorum
from tests.features.fleet.test_fleet_file import load
from tests.features.fleet.test_init import NATIVE

GLOB = "fleet: prod\nclusters:\n- {inventory: s/*.ini, labels: {site: x}}\n"


def missing(root, text):
    return [cluster.name for cluster in records.with_missing(load(root, text)).clusters if cluster.error]


@pytest.mark.parametrize("text", [GLOB + "retired: [b]", GLOB.replace("*", "a*"), GLOB + "- {inventory: c, name: b}"])
def test_deleted_inventory_is_reported_until_the_fleet_file_explains_it(tmp_path, text):
    records.with_missing(load(tmp_path, GLOB, "s/a.ini", "s/b.ini"))
    (tmp_path / "s/b.ini").unlink()
    assert [missing(tmp_path, version) for version in (GLOB, GLOB, text, GLOB)] == [["b"], ["b"], [], []]


def test_renamed_cluster_is_not_missing(tmp_path):
    records.with_missing(load(tmp_path, GLOB, "s/a.ini"))
    assert missing(tmp_path, GLOB + "- {inventory: s/a.ini, name: new}") == []


def test_records_follow_a_link_to_each_release(tmp_path, monkeypatch):
    link, directories = tmp_path / "current", set()
    monkeypatch.setenv("PWD", str(link))
    for release in ("v1", "v2", "v3", "v1"):
        direct = load(tmp_path / release, GLOB, "s/a.ini")
        link.unlink(missing_ok=True)
        link.symlink_to(release)
        monkeypatch.chdir(link)
        linked = records.with_missing(fleet_file.load(None))
        directories |= {records.directory_of(linked), records.directory_of(direct)}
    assert len(directories) == 1


def test_moved_fleet_is_told_how_to_keep_its_records(tmp_path):
    old, new = (load(tmp_path / name, GLOB.replace("prod", "moved"), "s/a.ini") for name in ("old", "new"))
    records.DirectoryRecords(records.directory_of(old)).write("check", "a", b"kept")
    subprocess.run(shlex.split(records.moved_notes(new)[0].split("`")[1]), check=True)
    assert records.DirectoryRecords(records.directory_of(new)).read("check", "a") == b"kept"
    assert records.moved_notes(new) == ()


@pytest.mark.slow
def test_unusable_entries_cost_only_their_rows_and_a_failure_replaces_the_metrics(tmp_path):
    path = load(tmp_path, GLOB, "s/a.ini", "s/gone.ini", "s/open.ini").path
    requorum, textfile = Requorum(tmp_path, {}), tmp_path / "fleet.prom"
    requorum("fleet", "status", "--textfile", textfile, code=3)
    (tmp_path / "s/gone.ini").unlink()
    (tmp_path / "s/open.ini").chmod(0o666)
    path.write_text(GLOB + "- none/*\n")
    for words, code in ((["status"], 3), (["recover", "--dry-run"], 2)):
        rows = requorum.json("fleet", *words, code=2, answers=True)["clusters"]
        assert {row["name"]: row["exit_code"] for row in rows} == {"a": code, "gone": 2, "none/*": 2, "open": 4}
    requorum("fleet", "manifests", code=4)
    requorum("fleet", "check", "open", "--textfile", textfile, code=4)
    assert textfile.read_text().splitlines()[2:] == ['requorum_fleet_command_failed{file="fleet.prom"} 1.0']


def inventory_at(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(NATIVE)
    return open_inventory(path)


@pytest.mark.parametrize(
    "layout", ["{}.yaml", "{}/hosts.yaml", "{}/inventory/hosts.yaml", "{}/inventory/mycluster/hosts.yaml"]
)
def test_each_site_finds_its_own_backups(tmp_path, layout):
    store = tmp_path / "store"
    inventories = [inventory_at(tmp_path / "sites" / layout.format(site)) for site in "ab"]
    names = [file_names.for_writing(inventory, str(store), tmp_path).backup_name for inventory in inventories]
    for name in names:
        (store / name).mkdir(parents=True)
    assert [file_names.for_reading(inventory, str(store)).backup_name for inventory in inventories] == names


def test_existing_backups_keep_their_name_beside_a_cluster_with_a_similar_one(tmp_path):
    inventory, _ = (inventory_at(tmp_path / "prod" / name) for name in ("eu.yaml", "us.yaml"))
    for name in ("prod", "prod-eu"):
        (tmp_path / "store" / name).mkdir(parents=True)
    assert file_names.for_reading(inventory, str(tmp_path / "store")).backup_name == "prod"
    assert file_names.for_writing(inventory, str(tmp_path / "store"), tmp_path).backup_name == "prod"


@pytest.mark.parametrize("path", ["inventory/mycluster/hosts.yaml", "inventories/a.yaml", "a/inventory/hosts.yaml"])
def test_backup_name_is_the_same_in_each_release(tmp_path, path):
    names = set()
    for root in (tmp_path / "v1", tmp_path / "v2"):
        inventory_at((root / path).with_name("other.yaml"))
        names.add(file_names.for_writing(inventory_at(root / path), str(tmp_path / "store"), root).backup_name)
    assert len(names) == 1
