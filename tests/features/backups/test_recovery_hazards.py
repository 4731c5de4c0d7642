"""Partial inventories, other clusters, wrong clocks and shutdowns must not mislead a recovery from the stores."""

import json
import re
import shutil

import pytest

from requorum.features.backups.schedule import node_files
from requorum.inventory.find import open_inventory
from tests.features.backups import recovery_site

pytestmark = pytest.mark.etcd
slow, sites = pytest.mark.slow, recovery_site.sites


def test_a_nodes_inventory_works_only_for_backups(sites, tmp_path):
    site, path = sites(), tmp_path / "node.yaml"
    site.configure(stores=[tmp_path / "store"])
    inventory = open_inventory(site.cluster.inventory)
    path.write_text(node_files.inventory_text(inventory, inventory.hosts[0]))
    site.write()
    site.requorum("backup", "create", "--no-verify", "--cluster=all", "-i", path, code=(0, 3))
    site.wipe()
    for command in ("restore latest", "recover --cluster=all", "fence"):
        ended = site.requorum(*command.split(), "-i", path, "--yes", "--confirm", "prod-00000000", code=2)
        assert "backups_only" in ended.err
    assert not site.cluster.data.exists()


@slow
def test_one_wiped_member_is_not_restored_beside_the_others(sites):
    site = sites(size=3)
    site.back_up()
    site.cut()
    shutil.rmtree(site.cluster.data)
    for command in (("restore", "latest", "--dry-run"), ("plan",)):
        site.fails("member-not-surveyed", *command, "--hosts", "m1")
    site.json("restore", "latest", "--dry-run", "--powered-off", "m2", "--powered-off", "m3")


@slow
def test_a_namesakes_backups_do_not_affect_a_power_cut(sites):
    theirs, ours = sites(), sites()
    theirs.write(20)
    theirs.back_up()
    theirs.cut()
    ours.write()
    (suggested,) = set(re.findall(r"requorum restore ([\w/-]+)", str(ours.json("survey", code=0))))
    ours.fails("snapshot-other-cluster", "restore", suggested, "--dry-run")
    ours.cut()
    assert ours.json("recover", *ours.yes, code=0)["predicted_lost_max"] == 0
    assert ours.served() == ours.keys


@slow
def test_three_members_start_cleanly_after_a_shutdowns_upload(sites, tmp_path):
    site = sites(size=3)
    site.configure(stores=[tmp_path / "store"], every="1h")
    site.write()
    yes = site.yes
    assert site.json("shutdown", *yes)["backup"]["verified"]
    site.json("startup", *yes, code=0)
    assert not [item for item in site.json("check")["findings"] if item["code"].startswith("backup")]
    assert site.served() == site.keys


@slow
def test_a_second_disaster_uses_the_new_timeline_despite_a_wrong_clock(sites):
    site = sites()
    (older, keys), (abandoned, _) = site.back_up(), site.back_up()
    site.json("restore", older, *site.yes)
    site.keys = keys
    site.write(1)
    newest, keys = site.back_up()
    store, future = site.requorum.state / "backups", f"prod/20900101T000000Z-{abandoned[-6:]}"
    manifest = (store / abandoned).rename(store / future) / "manifest.json"
    dated = {"id": manifest.parent.name, "time": "2090-01-01T00:00:00Z"}
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | dated))
    site.wipe()
    assert site.json("restore", "latest", "--dry-run")["source"]["db"] == newest
    # The restore recorded that it abandoned the other backup, so no choice is left to the operator.
    assert site.json("recover", "--yes", "--confirm", "prod-00000000")["source"] == f"snapshot {newest}"
    assert site.served() == keys


@slow
def test_every_cluster_is_recovered_from_its_own_backup(sites):
    site = sites()
    events = sites("events")
    with site.cluster.inventory.open("a") as file:
        file.write(f"clusters: {{events: {{deployment: process, config: {events.cluster.first.config}}}}}\n")
    site.write()
    events.write()
    site.requorum("backup", "create", "--no-verify", "--cluster=all", *site.hosts, code=(0, 3))
    site.wipe()
    events.wipe()
    yes = "--yes", "--confirm", "prod-00000000,prod-events-00000000"
    site.requorum("recover", "--cluster=all", *site.hosts, *yes, code=3)
    site.fails("nothing-to-recover", "recover", "--cluster=all", *yes)
    assert (site.served(), events.served()) == (site.keys, events.keys)
