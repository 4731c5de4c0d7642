"""A store, object or format that cannot be read is named, and disqualifies only what needs it."""

import gzip
import json
import shlex
import shutil
import time

import pytest

from tests.cli.process import warning_codes
from tests.features.backups import proxy as faults
from tests.features.backups import recovery_site
from tests.features.backups.recovery_site import new_key

pytestmark = pytest.mark.etcd
slow, sites = pytest.mark.slow, recovery_site.sites
WIPED = ("--yes", "--confirm", "prod-00000000")


def wait_for_a_later_id():
    """Wait for the next second, because only its ID dates a backup without a manifest."""
    time.sleep(1 - time.time() % 1)


@pytest.mark.slow
def test_recovery_does_not_settle_for_an_old_backup_while_a_store_is_away(sites, tmp_path):
    site = sites()
    old, _ = site.back_up()
    site.configure(stores=[tmp_path / "store"])
    newest, _ = site.back_up()
    site.wipe()
    (tmp_path / "store").rename(tmp_path / "away")
    assert f"--source 'snapshot {old}'" in site.fails("store-not-read", "recover", *WIPED)
    assert site.json("plan", "--source", f"snapshot {old}")["source"]["db"] == old
    (tmp_path / "away").rename(tmp_path / "store")
    assert site.json("plan")["source"]["db"] == newest


@pytest.mark.parametrize(
    ("lost", "fault"),
    [
        ("manifest.json", "deleted"),
        pytest.param("manifest.json", "emptied", marks=slow),
        pytest.param("config.tar.zst", "deleted", marks=slow),
        pytest.param("config.tar.zst", "emptied", marks=slow),
        pytest.param("SHA256SUMS", "deleted", marks=slow),
    ],
)
def test_snapshot_is_used_despite_the_loss_of_another_file(sites, tmp_path, lost, fault):
    site = sites()
    site.configure(stores=[tmp_path / "store"])
    site.back_up()
    wait_for_a_later_id()
    newest, keys = site.back_up()
    site.wipe()
    file = tmp_path / "store" / newest / lost
    file.unlink() if fault == "deleted" else file.write_bytes(b"")
    assert site.json("plan")["source"]["db"] == newest
    assert site.json("restore", newest, "--dry-run")["source"]["db"] == newest
    assert ("backup-incomplete" in warning_codes(site.json("restore", "latest", *WIPED))) == (lost == "manifest.json")
    assert site.served() == keys


@pytest.mark.slow
@pytest.mark.parametrize("code", ["InvalidObjectState", "AccessDenied"])
def test_one_unreadable_backup_does_not_fail_its_store(sites, minio, proxy, code):
    site = sites()
    site.configure(stores=[{"url": minio.store().url, "endpoint": proxy.endpoint}])
    oldest, _ = site.back_up()
    wait_for_a_later_id()
    site.back_up()
    refusal = faults.Fault(403, f"<Error><Code>{code}</Code></Error>")
    proxy.rule = lambda request: refusal if request.method == "GET" and f"{oldest}/" in request.path else None
    assert [backup["state"] for backup in site.json("backup", "list", code=3)["backups"]] == [
        "unverified",
        "unreadable",
    ]
    assert site.json("backup", "verify")["passed"]
    site.back_up()


@pytest.mark.parametrize("pack", [gzip.compress, pytest.param(bytes, marks=slow)], ids=["gzip", "plain"])
def test_deltas_that_cannot_be_applied_stop_an_unattended_recovery(sites, tmp_path, pack):
    site, bucket = sites(), tmp_path / "bucket"
    site.write()
    bucket.mkdir()
    site.cluster.save_snapshot_as(bucket / "Full-00000000-00000006-1700000000")
    events = json.dumps([{"etcdEvent": {"kv": {"key": "YQ==", "mod_revision": 7}}}] * 200).encode()
    (bucket / "Incr-00000007-00000206-1700000060").write_bytes(pack(events + bytes(32)))
    site.wipe()
    error = site.fails("backup-not-unpacked", "recover", "--snapshot", bucket, *WIPED)
    assert all(text in error for text in ("Incr-00000007", "etcdbrctl restore"))


@pytest.mark.slow
def test_unattended_restore_of_latest_stops_while_a_store_is_away(sites, tmp_path):
    site, near, far = sites(), tmp_path / "near", tmp_path / "far"
    site.configure(stores=[near])
    older, keys = site.back_up()
    site.configure(stores=[far])
    site.back_up()
    site.configure(stores=[near, far])
    far.rename(tmp_path / "unmounted")
    site.wipe()
    backup_id = older.partition("/")[2]
    assert f"restore {backup_id}" in " ".join(site.fails("store-not-read", "restore", "latest", *site.yes).split())
    site.fails("store-not-read", "rebuild", "latest", "-o", tmp_path / "rebuilt.db")
    site.requorum("rebuild", backup_id, "-o", tmp_path / "rebuilt.db", *site.hosts, code=(0, 3))
    site.json("restore", backup_id, *site.yes)
    assert site.served() == keys


@pytest.mark.slow
def test_backup_without_a_manifest_is_read_if_only_a_stale_minority_of_the_disks_is_left(sites, tmp_path):
    site = sites(size=3)
    site.configure(stores=[tmp_path / "store"])
    site.write()
    stale = site.cluster.first
    stale_copy = shutil.copytree(stale.data_dir, tmp_path / "stale")
    path, keys = site.back_up()
    (tmp_path / "store" / path / "manifest.json").unlink()
    site.wipe()
    stale_copy.rename(stale.data_dir)
    survey = site.json("survey", "--verify", "--hosts", stale.name)["verdict"]
    assert (survey["sources"][0]["db"], survey["sources"][0]["revision"]) == (path, len(keys) + 1)


@pytest.mark.slow
def test_the_suggested_key_works_next_to_an_unusable_one(sites, tmp_path):
    site, (encrypt, key) = sites(), new_key(tmp_path / "key")
    site.configure(stores=[tmp_path / "store"])
    path, _ = site.back_up(*encrypt)
    (tmp_path / "empty").touch()
    refused = site.requorum("inspect", path, *site.hosts, "--identity", tmp_path / "empty", code=1)
    (line,) = (line for line in refused.err.splitlines() if line.startswith("next: "))
    site.requorum(*shlex.split(line.replace("FILE", str(key[1]), 1), comments=True)[2:], code=0)


@pytest.mark.slow
@pytest.mark.parametrize("is_mount_point", [False, True])
def test_ssh_store_without_its_disk_is_not_taken_for_an_empty_one(sites, sshd, tmp_path, is_mount_point):
    site, far = sites(), sshd.directory()
    site.requorum.more = sshd.env
    site.configure(stores=[tmp_path / "near", f"vault:{far}"])
    site.back_up()
    site.wipe()
    far.rename(f"{far}.away")
    if is_mount_point:
        far.mkdir()
    assert "missing or empty" in " ".join(site.fails("store-not-read", "restore", "latest", *WIPED).split())
