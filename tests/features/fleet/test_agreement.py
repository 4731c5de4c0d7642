"""The fleet's commands agree with each other, and following their next commands loses nothing."""

import functools
import json
import shlex
import shutil

import click
import pytest

from requorum.cli.registry import cli
from requorum.features.fleet.workflows.table import BACKUP_UNKNOWN
from tests.cli.process import finding_codes
from tests.features.backups import recovery_site
from tests.features.backups.recovery_site import new_key

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


def fleet_of(site, tmp_path, **inventories):
    entries = [{"name": name, "inventory": str(path)} for name, path in inventories.items()]
    (path := tmp_path / "fleet.yaml").write_text(json.dumps({"fleet": "test", "clusters": entries}))

    def run(*words):
        result = site.requorum("fleet", *words, "-f", path, "-o", "json", code=tuple(range(9)), answers=True)
        return json.loads(result.out)["clusters"]

    return run


@pytest.mark.slow
def test_no_command_passes_a_cluster_that_came_back_empty(sites, tmp_path):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.back_up()
    site.wipe()
    site.cluster.start()
    assert "backup-not-on-disks" in finding_codes(site.requorum.json("check", *site.hosts, code=1, answers=True))
    for words in (["survey"], ["recover", "--yes", "--confirm", "test"], ["status"], ["check"], ["status"]):
        (row,) = fleet(*words)
        assert (row["exit_code"] in (1, 4), row["down"]) == (True, False), row
        assert "--source" not in row["next_command"]


@pytest.mark.slow
def test_next_commands_ask_for_the_key_instead_of_choosing_an_older_backup(sites, tmp_path):
    site, (encrypt, key) = sites(), new_key(tmp_path / "key")
    site.configure(stores=[tmp_path / "store"])
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.back_up()
    _, keys = site.back_up(*encrypt)
    site.wipe()
    (planned,) = fleet("recover", "--dry-run", *key)
    assert (planned["down"], planned["needs_approval"], "FILE" in planned["next_command"]) == (True, True, False)
    for words in (["approve", "prod", "--yes", "--confirm", "prod"], ["recover", "--dry-run"], ["status"]):
        (row,) = fleet(*words)
        assert (row["down"], "--identity FILE" in row["next_command"]) == (True, True), row
    for name in ("test", "prod"):  # plan again, then approve
        words = shlex.split(row["next_command"].replace("FILE", str(key[1])))[2:]
        (row,) = fleet(*words, "--yes", "--confirm", name)
    assert site.served() == keys


@pytest.mark.slow
def test_two_rows_for_one_cluster_are_critical(sites, tmp_path):
    site, other = sites(), sites()
    copy = shutil.copy(site.cluster.inventory, tmp_path / "paris.yaml")
    fleet = fleet_of(site, tmp_path, berlin=site.cluster.inventory, paris=copy, rome=other.cluster.inventory)
    for command in ("check", "survey", "status"):
        assert [row["name"] for row in fleet(command) if row["state"] == "critical"] == ["berlin", "paris"]


def test_a_fleet_backup_takes_the_options_that_its_hints_name(sites, tmp_path):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.back_up()
    site.wipe()
    site.cluster.start()
    (row,) = fleet("backup")
    assert (row["exit_code"], "--new-cluster" in json.dumps(row)) == (4, True)
    (row,) = fleet("backup", "prod", "--new-cluster", "--member", "absent")
    assert "no running member is named" in row["summary"]
    (row,) = fleet("backup", "prod", "--new-cluster")
    assert row["exit_code"] == 0


@pytest.mark.slow
def test_a_fleet_ignores_a_named_start_check(sites, tmp_path):
    site = sites()
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    (site.cluster.members[0].data_dir / "proxy").mkdir()
    assert [row["state"] for row in fleet("check")] == ["critical"]
    assert [row["state"] for row in fleet("check", "--ignore-check", "proxy-dir")] == ["warning"]


SINGLE_ONLY = {
    *("--inventory", "--hosts", "--cluster", "--kit"),  # the fleet file selects the hosts
    *("--statefulset", "--compose", "--container", "--helper-image"),  # each cluster's inventory has these as keys
    "--pod-overlay",  # and this one
    *("--explain", "--nagios", "--ready"),  # other reports
    *("--from", "--wal-dir", "--plan"),  # files instead of a cluster
    *("--renew-certificates", "--change-address", "--repair-files"),  # a fleet repairs no hosts
}


@pytest.mark.parametrize("single", ["check", "survey", "recover", "backup create"])
def test_a_fleet_command_accepts_the_options_of_the_single_command(single):
    def flags(*path):
        command = functools.reduce(lambda group, name: group.get_command(click.Context(group), name), path, cli)
        return {flag for param in command.params for flag in param.opts if flag.startswith("--")}

    assert flags(*single.split()) - flags("fleet", single.split()[0]) <= SINGLE_ONLY


@pytest.mark.slow
def test_a_fleet_takes_a_store_a_key_and_a_snapshot_from_the_command_line(sites, tmp_path):
    site, (encrypt, key), store = sites(), new_key(tmp_path / "key"), ("--store", tmp_path / "store")
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.write()
    (row,) = fleet("backup", *store, *encrypt, "--no-verify")
    assert (row["state"], len([*store[1].rglob("snapshot*.age")])) == ("ok", 1)
    keys = site.write()
    site.cluster.save_snapshot_as(site.requorum.state / "newer.db")
    (row,) = fleet("check", "prod", "--seen-revision", "999")
    assert row["state"] == "critical"
    site.wipe()
    (row,) = fleet("survey", "--verify", *store)
    assert (row["next"][0]["needs"], str(store[1]) in row["next"][0]["argv"]) == ("key", True)
    (row,) = fleet("recover", "prod", *store, *key, "--snapshot", "newer.db")
    assert row["next"][0]["can_lose_data"]
    (row,) = fleet(*row["next"][0]["argv"][2:], "--yes", "--confirm", "prod")
    assert site.served() == keys


@pytest.mark.slow
def test_a_serving_cluster_is_not_ok_while_its_store_is_away(sites, tmp_path):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.back_up()
    (tmp_path / "store").rename(tmp_path / "unmounted")
    for words in (["survey"], ["check"], ["recover", "--dry-run"]):
        (row,) = fleet(*words)
        assert (row["exit_code"] != 0, row["next"][0]["needs"]) == (True, "store"), row


@pytest.mark.slow
def test_no_command_starts_a_cluster_that_came_back_empty_and_stopped(sites, tmp_path):
    site, store = sites(), tmp_path / "store"
    site.configure(stores=[store])
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.back_up()
    site.wipe()
    site.cluster.start()
    site.cut()
    checked = site.requorum.json("check", *site.hosts, code=1, answers=True)
    assert ("backup-not-on-disks" in finding_codes(checked), checked["next"][0]["argv"][1]) == (True, "survey")
    store.rename(tmp_path / "unmounted")
    store.mkdir()
    assert site.json("survey")["next"][0]["needs"] == "store"
    site.fails("store-not-read", "recover", *site.yes)
    for words in (["check"], ["survey"], ["recover", "--yes", "--confirm", "test"], ["status"]):
        (row,) = fleet(*words)
        assert (row["down"], row["next"][0]["needs"]) == (True, "store"), row


@pytest.mark.slow
def test_an_unread_store_is_not_reported_as_having_no_backup(sites, tmp_path):
    site, store, away = sites(), tmp_path / "store", tmp_path / "unmounted"
    site.requorum.in_process = True
    site.configure(stores=[store])
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.back_up()
    store.rename(away)
    report = site.requorum.json("fleet", "check", "-f", tmp_path / "fleet.yaml", code=3)
    assert report["notes"] == [f"{BACKUP_UNKNOWN}: prod"]
    (row,) = fleet("status")
    assert (BACKUP_UNKNOWN in row["summary"], row["next"][0]["needs"]) == (True, "store")
    for old, new in ((away, store), (store, away)):
        old.rename(new)
        assert fleet("check")[0]["overdue"] == []


@pytest.mark.slow
@pytest.mark.parametrize(("rebuilt", "names"), [(True, ["away"]), (True, ["away", "store"]), (False, ["away"])])
def test_a_recovered_row_names_a_missing_store(sites, tmp_path, rebuilt, names):
    site = sites()
    site.requorum.in_process = True
    (tmp_path / "store").mkdir()
    site.configure(stores=[tmp_path / name for name in names])
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    site.write()
    site.cut()
    source = ["--source", site.json("survey", "--verify")["verdict"]["sources"][0]["id"]] if rebuilt else []
    fleet("recover", "prod", "--dry-run", *source)
    (row,) = fleet("approve", "prod", "--yes", "--confirm", "prod")
    assert (row["state"], str(tmp_path / "away") in row["summary"]) == ("recovered", True), row
    (step,) = row["next"]
    assert (step["argv"][2], step["needs"]) == ("backup" if rebuilt else "check", "store")
