"""``restore`` finds stored backups, also for new hosts, and never picks another cluster's by itself."""

import json
import shutil

import pytest

from tests.cli import history
from tests.cli.process import warning_codes
from tests.features.backups import recovery_site
from tests.features.backups.recovery_site import new_key

pytestmark = pytest.mark.etcd
slow, sites = pytest.mark.slow, recovery_site.sites


@slow
@pytest.mark.parametrize(("name", "running"), [("renamed", True), pytest.param("prod", False, marks=slow)])
def test_latest_is_restored_at_new_addresses(sites, name, running):
    old = sites()
    path, keys = old.back_up()
    old.wipe()
    new, latest = sites(name, start=running), "latest"
    if name != "prod":
        latest = "prod/latest"
        assert latest in new.requorum("restore", "latest", *new.hosts, code=6).hint
    if not running:
        backup_id = path.partition("/")[2]
        assert new.json("restore", backup_id, "--dry-run")["source"]["db"] == path
        assert f"requorum restore {backup_id}" in new.fails("undecided", "plan")
    assert "backup-other-cluster" in warning_codes(new.json("restore", latest, *new.yes, code=3))
    assert new.served() == keys
    assert new.json("survey")["verdict"]["kind"] == "healthy"


@slow
def test_another_clusters_backup_must_be_named_in_full(sites):
    ours, theirs = sites(), sites()
    own, keys = ours.back_up()
    theirs.write()
    assert own in theirs.fails("snapshot-other-cluster", "restore", "latest", "--dry-run")
    theirs.back_up("--new-cluster")
    ours.wipe()
    assert ours.json("plan")["source"]["db"] == own
    plan = ours.json("restore", "latest", "--dry-run")
    assert plan["source"]["db"] == own
    assert "latest-uncertain" in warning_codes(plan)
    sites(start=False).fails("snapshot-other-cluster", "restore", "latest", "--dry-run")
    theirs.json("restore", own, *theirs.yes, code=3)
    assert theirs.served() == keys


@slow
def test_two_kubernetes_clusters_at_one_address_need_a_choice(sites):
    site = sites()
    for path, _ in [site.back_up(), site.back_up()]:
        manifest = site.requorum.state / "backups" / path / "manifest.json"
        manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"kubernetes_uid": path[-6:]}))
    site.wipe()
    assert site.json("survey")["verdict"]["rule_code"] == "stored-backup-conflicts"
    site.fails("snapshot-other-cluster", "restore", "latest", "--dry-run")


@slow
def test_any_of_many_backups_can_be_named_and_a_file_comes_first(sites):
    site = sites()
    path, _ = site.back_up()
    store = site.requorum.state / "backups"
    manifest = json.loads((store / path / "manifest.json").read_text())
    for number in range(300):
        copy = shutil.copytree(store / path, store / f"prod/20200101T000000Z-{number:06x}")
        (copy / "manifest.json").write_text(json.dumps(manifest | {"id": copy.name, "time": "2020-01-01T00:00:00Z"}))
    assert site.json("restore", "latest", "--dry-run")["source"]["db"] == path
    assert site.json("restore", "000005", "--dry-run")["source"]["db"] == "prod/20200101T000000Z-000005"
    for name in ("2020", "1999"):
        site.requorum("restore", name, *site.hosts, code=2)
    site.cluster.save_snapshot_as(site.requorum.state / "latest")
    assert site.json("restore", "latest", "--dry-run")["source"]["db"] == str(site.requorum.state / "latest")


@slow
@pytest.mark.parametrize("has_data", [False, True])
def test_snapshot_file_is_restored_on_hosts_with_other_addresses(sites, tmp_path, has_data):
    old, new, file = sites(), sites(start=has_data), tmp_path / "snapshot.db"
    keys = old.write()
    old.cluster.save_snapshot_as(file)
    old.cut()
    option = ()
    if has_data:
        new.write()
        error = new.fails("snapshot-other-cluster", "restore", file, "--dry-run")
        assert all(text in error for text in (old.cluster.first.peer_url, new.cluster.first.peer_url))
        option = ("--from-other-cluster",)
    assert "backup-other-cluster" in warning_codes(new.json("restore", file, *option, *new.yes))
    assert new.served() == keys


def test_every_command_tells_another_clusters_backup_from_an_abandoned_one(sites, tmp_path):
    first, second = sites(), sites()
    for site in (first, second):
        site.configure(stores=[tmp_path / "store"])
    second.write()
    older, newer = first.back_up()[0], first.back_up()[0]

    def relations(site):
        listed = {backup["id"]: backup["relation"] for backup in site.json("backup", "list")["backups"]}
        return [listed[path.partition("/")[2]] for path in (older, newer)]

    assert relations(second) == ["other-cluster", "other-cluster"]
    second.fails("snapshot-other-cluster", "backup", "verify", code=6)
    second.fails("snapshot-other-cluster", "restore", "latest", "--dry-run")
    assert relations(first) == ["", ""]
    first.json("restore", older, *first.yes)
    assert relations(first) == ["", "abandoned"]


def stored(site):
    return [(backup["id"], backup.get("relation")) for backup in site.json("backup", "list")["backups"]]


@slow
@pytest.mark.parametrize("command", ["restore", "recover"])
def test_replaced_data_is_backed_up_so_that_its_wal_can_be_replayed_anywhere(sites, tmp_path, command):
    site, (encrypt, key) = sites(), new_key(tmp_path / "key")
    site.configure(stores=[tmp_path / "store"], recipients=[encrypt[1]], keep={"last": 1})
    site.back_up()
    site.wipe()
    backup = site.json(command, *["latest"] * (command == "restore"), *key, *site.yes)["backup"]
    assert (backup["state"], backup["manifest"]["recipients"]) == ("created", [encrypt[1]])
    assert len(stored(site)) == 2
    keys = site.write()
    site.cut()
    site.cluster.db.unlink()
    shutil.rmtree(site.cluster.data.with_name("data.requorum"))
    site.requorum = history.elsewhere(site.requorum, tmp_path / "elsewhere")
    assert backup["id"] in site.json("recover", *key, *site.yes)["source"]
    assert site.served() == keys


@slow
def test_failed_backup_after_a_restore_is_reported_and_changes_no_exit_code(sites, tmp_path):
    site = sites()
    site.write()
    site.cluster.save_snapshot()
    (tmp_path / "file").touch()
    site.configure(stores=[tmp_path / "file/store"])
    result = site.requorum("restore", site.cluster.saved, *site.yes, *site.hosts, "-o", "json", code=0)
    assert json.loads(result.out)["backup"]["state"] == "failed"
    assert "requorum backup create" in " ".join(result.err.split())


@slow
def test_backup_after_a_restore_creates_no_store_that_may_be_unmounted(sites, tmp_path):
    site, near, away = sites(), tmp_path / "near", tmp_path / "mnt/etcd"
    site.write()
    site.cluster.save_snapshot()
    (near / "lost+found").mkdir(parents=True)  # an empty directory may be a mount point without its disk
    site.configure(stores=[near, away])
    backup = site.json("restore", site.cluster.saved, *site.yes, code=0)["backup"]
    assert ([store["store"] for store in backup["stores"]], away.exists()) == ([str(near)], False)
    assert "backup-not-stored" in warning_codes(backup)


@slow
def test_latest_names_the_backup_that_a_restore_went_back_past(sites, tmp_path):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    (older, _), (newer, _) = site.back_up(), site.back_up()
    site.json("restore", older, *site.yes)
    assert newer.partition("/")[2] in " ".join(site.json("restore", "latest", "--dry-run")["warnings"])
    assert newer.partition("/")[2] in site.requorum("inspect", "latest", *site.hosts, code=0).err
    site.back_up()
    assert "latest-uncertain" not in warning_codes(site.json("restore", "latest", "--dry-run"))


@slow
@pytest.mark.parametrize("has_inventory", [True, False])
def test_rollback_abandons_the_backup_that_followed_the_restore(sites, tmp_path, has_inventory):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    older, _ = site.back_up()
    _, keys = site.back_up()
    restored = site.json("restore", older, *site.yes)
    site.requorum("rollback", restored["run"], *site.yes, *site.hosts * has_inventory, code=(0, 3))
    assert dict(stored(site))[restored["backup"]["id"]] == "abandoned"
    assert len(stored(site)) == 3 + has_inventory
    if has_inventory:
        site.requorum = history.elsewhere(site.requorum, tmp_path / "elsewhere")
    plan = site.json("restore", "latest", "--dry-run")
    assert plan["source"]["revision"] == len(keys) + 1
    assert "latest-uncertain" not in warning_codes(plan)
    rebuilt = site.requorum("rebuild", "latest", "-o", tmp_path / "latest.db", *site.hosts, code=(0, 3))
    assert plan["source"]["db"] in rebuilt.out
    site.back_up()


@slow
def test_backup_ahead_of_a_wiped_cluster_is_not_called_abandoned(sites):
    site = sites()
    site.back_up()
    site.wipe()
    site.cluster.start()
    site.write(1)
    assert [relation for _, relation in stored(site)] == [""]


@slow
@pytest.mark.parametrize("left", ["the run's files", "its stored backup"])
def test_rolled_back_data_does_not_replace_the_wal_that_followed_the_rollback(sites, tmp_path, left):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    older, _ = site.back_up()
    site.wipe()
    site.json("recover", *site.yes)
    site.write()
    restored = site.json("restore", older, *site.yes)
    history.write(site.cluster, "given-up", 3)
    site.requorum("rollback", restored["run"], "--discard-writes", 3, *site.yes, code=(0, 3))
    keys = site.write()
    site.cut()
    site.cluster.db.unlink()
    if left == "its stored backup":
        shutil.rmtree(site.cluster.data.with_name("data.requorum"))
    else:
        site.configure()
    site.json("recover", *site.yes)
    assert site.served() == keys


@slow
def test_after_a_rollback_and_a_wipe_a_recovery_agrees_with_latest(sites, tmp_path):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    site.back_up()
    site.json("rollback", site.json("restore", "latest", *site.yes)["run"], *site.yes)
    path, keys = site.back_up()
    site.wipe()
    assert site.json("recover", *site.yes)["source"] == f"snapshot {path}"
    assert site.served() == keys
