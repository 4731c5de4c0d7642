"""Write a fleet file from a directory of inventories."""

import os

import pytest

from requorum.base.errors import RequorumError, UsageError
from requorum.features.fleet.definition import fleet_file, init
from requorum.inventory.find import open_inventory

NATIVE = "schema: requorum/Inventory/v1\nhosts: {m1: {address: 127.0.0.1}}\n"
ANSIBLE = "[etcd]\nm1 ansible_host=127.0.0.1\n"


def write(root, contents):
    """Create the files, run init, and return the cluster names by path and the notes."""
    for name, text in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    fleet = init.write(root, root / "fleet.yaml", force=True)
    assert fleet_file.load(fleet.path).clusters == fleet.clusters
    return {cluster.name: str(cluster.inventory.relative_to(root)) for cluster in fleet.clusters}, fleet.notes


def test_native_and_ansible_inventories_are_listed_with_their_other_clusters(tmp_path):
    contents = {
        "a.yaml": NATIVE + "cluster: own\nclusters: {events: {unit: events.service}}",
        "b/hosts.ini": ANSIBLE,
        "b/group_vars/all.yml": "etcd_events_cluster_enabled: true",
        "c/inventory/hosts.yaml": "etcd: {hosts: {m1: }}",
        ".git/hosts": ANSIBLE,
        "README.md": "text",
    }
    listed, notes = write(tmp_path, contents)
    assert (list(listed), notes) == (["own", "own-events", "b", "b-events", "c"], ())
    events = fleet_file.load(tmp_path / "fleet.yaml").clusters[1]
    assert open_inventory(events.inventory, cluster=events.select).cluster == "own-events"


def test_two_kubespray_files_for_the_same_hosts_are_one_cluster(tmp_path):
    same = {"a/hosts.yaml": "etcd: {hosts: {m1: {ansible_host: 127.0.0.1}}}", "a/inventory.ini": ANSIBLE}
    listed, (note,) = write(tmp_path, {**same, "b/inventory.ini": ANSIBLE})
    assert listed == {"a": "a/hosts.yaml", "b": "b/inventory.ini"}
    assert "a/inventory.ini" in note


def test_colliding_names_fall_back_to_paths(tmp_path):
    paths = {"a": "a.yaml", "a-2": "a.yml", "b": "s/b.yaml", "x-prod": "x/prod.yaml", "y-prod": "y/prod.yaml"}
    assert write(tmp_path, dict.fromkeys(paths.values(), NATIVE + "cluster: same"))[0] == paths


@pytest.mark.parametrize("name", ["null", "no", "1.10", "a: #b", "[a]*", "~root", "北京", "'\"", "a\u00a0b"])
def test_unusual_directory_name_is_read_back(tmp_path, name):
    assert write(tmp_path / name, {f"{name}/hosts": ANSIBLE})[0] == {name: f"{name}/hosts"}


@pytest.mark.parametrize("text", [NATIVE + "unknown: 1", NATIVE + "a: ["])
def test_broken_inventory_is_listed_with_a_note(tmp_path, text):
    listed, (note,) = write(tmp_path, {"a.yaml": text})
    assert listed == {"a": "a.yaml"}
    assert "a.yaml, line" in note


def test_skipped_files_are_noted_and_never_run(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "link.ini").symlink_to("real.ini")
    (tmp_path / "script.sh").touch(0o755)
    (tmp_path / "writable.ini").touch()
    (tmp_path / "writable.ini").chmod(0o666)
    skipped = {
        "script.sh": f"#!/bin/sh\ntouch {tmp_path}/ran\n",
        "writable.ini": ANSIBLE,
        "web.ini": "[web]\nw1\n",
        "partial.yaml": NATIVE + "backups_only: true",
        "other-fleet.yaml": "schema: requorum/Fleet/v1\nclusters: [a]",
        "plan.json": '{"schema": "requorum/Plan/v1", "hosts": {"m1": {}}}',
    }
    listed, notes = write(tmp_path, {"real.ini": ANSIBLE, **skipped})
    assert list(listed) == ["real"]
    assert {note.split(":")[0].split(",")[0] for note in notes} == {
        f"skipped {tmp_path / name}" for name in (*skipped, "pipe", "link.ini")
    }
    assert not (tmp_path / "ran").exists()


def test_existing_file_is_replaced_only_by_force_and_with_a_valid_fleet(tmp_path):
    target = tmp_path / "fleet.yaml"
    target.write_text("edited")
    with pytest.raises(UsageError, match="already exists"):
        init.write(tmp_path, target, force=False)
    for directory in (tmp_path, tmp_path / "missing", target):
        with pytest.raises(UsageError):
            init.write(directory, target, force=True)
    assert target.read_text() == "edited"
    assert write(tmp_path, {"a.ini": ANSIBLE}) == ({"a": "a.ini"}, ())


def test_paths_are_relative_to_a_target_in_another_directory(tmp_path):
    write(tmp_path / "sites", {"a.ini": ANSIBLE})
    target = tmp_path / "config/fleet.yaml"
    with pytest.raises(RequorumError, match="cannot write"):
        init.write(tmp_path / "sites", target, force=False)
    target.parent.mkdir()
    assert init.write(tmp_path / "sites", target, force=False).clusters[0].inventory == tmp_path / "sites/a.ini"
    assert "../sites/a.ini" in target.read_text()
