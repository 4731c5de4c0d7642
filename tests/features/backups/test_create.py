"""``backup create`` on a healthy cluster, with failing stores and disks, and with kill -9."""

import datetime
import hashlib
import itertools
import json
import os
import signal
import subprocess
import time

import pyrage
import pytest

from lab.machines import rootfs
from requorum.base.runtime.polling import wait_until
from requorum.features.backups import catalog
from requorum.features.backups.stores.opening import open_stores
from requorum.hosts.connection import LocalConnection
from requorum.runs.workbench import trial
from tests.features.backups import proxy as faults
from tests.features.backups.creating import finish, running, warning_codes

KEY = pyrage.x25519.Identity.generate()
ENCRYPT = f"--recipient={KEY.to_public()}"
KILLED = -signal.SIGKILL


@pytest.fixture(scope="module")
def shared(tmp_path_factory, etcd_dir):
    with running(tmp_path_factory.mktemp("create"), etcd_dir, 3, "election-timeout: 3000\n") as live:
        yield live


@pytest.fixture
def live(shared, tmp_path):
    return shared.used_from(tmp_path)


def assert_intact(backups):
    for backup in backups:
        assert not backup.problem
        for file in backup.manifest.files:
            stored = b"".join(backup.entry.store.get(backup.entry.key(file.name)))
            assert hashlib.sha256(stored).hexdigest() == file.sha256


@pytest.mark.slow
def test_without_configuration_a_follower_is_backed_up_and_verified(live):
    revision = json.loads(live.ctl("put", "/key", "acknowledged"))["header"]["revision"]
    screen, _ = finish(live.start("-otable"), 0)
    (backup,) = live.backups()
    manifest, directory = backup.manifest, live.store / "prod" / backup.entry.id
    assert str(directory) in screen
    assert (manifest.revision, manifest.keys) == (revision, 1)
    assert set(backup.verified.compared) == {"revision", "keys", "hash"}
    assert manifest.source in [m.name for m in manifest.members if int(m.id, 16) != live.status()["leader"]]
    subprocess.run(["sha256sum", "-c", "SHA256SUMS"], cwd=directory, check=True)
    assert (live.store / "README.md").exists()
    assert not live.spools()


def test_every_file_is_encrypted(live):
    report = live.create(ENCRYPT, "--include-secrets", "--no-verify")
    assert (report["verification"], report["agreeing"]) == (None, ["m1", "m2", "m3"])
    for name in ("snapshot.db", "config.tar", "secrets.tar"):
        assert pyrage.decrypt((live.store / "prod" / report["id"] / f"{name}.zst.age").read_bytes(), [KEY])


@pytest.mark.parametrize("flag", ["--include-secrets", "--prune", "--if-due", "--member=m9", "--recipient={key}"])
def test_bad_options_write_nothing(live, flag):
    assert str(KEY) not in "".join(finish(live.start(flag.format(key=KEY)), 2))
    assert not live.store.exists()


@pytest.mark.slow
def test_a_failed_store_stops_pruning_and_the_heartbeat_but_not_the_other_store(live):
    live.configure(stores=[str(live.store), "second"], keep={"last": 1}, heartbeat=["touch", "beat"])
    (live.work / "second").touch()
    for count in (1, 2):
        report = live.create("--prune", code=3)
        assert warning_codes(report) == {"backup-not-stored", "backups-not-pruned"}
        assert len(live.backups()) == count
    assert live.create("--store=second", code=1)["error"]["code"] == "store-failed"
    assert not (live.work / "beat").exists()
    (live.work / "second").unlink()
    live.backup("prune", code=4)  # the failure left no file in either store
    assert len(live.backups()) == 2
    live.ctl("put", "/key", "newer")
    report = live.create("--prune")
    assert [backup.entry.id for backup in live.backups()] == [report["id"]]
    assert (live.work / "beat").exists()
    live.backup("prune")


def test_timer_checks_while_a_store_is_down_take_no_further_snapshot(live):
    live.configure(stores=[str(live.store), "second"], every="1d", keep={"last": 1})
    wait_until(lambda: time.time() % 86400 < 86400 - 120, 130)
    words = ("--if-due", "--prune", "--no-verify")
    (live.work / "second").touch()
    live.create(*words, code=3)
    live.create(*words, live.wrap(f'case "$*" in *"snapshot save"*) touch {live.work}/saved;; esac'), code=1)
    assert not (live.work / "saved").exists()
    (live.work / "second").unlink()
    assert [upload["skipped"] for upload in live.create(*words)["stores"]] == [True, False]
    assert len(live.backups()) == 1


def test_a_copy_that_a_power_cut_left_beside_another_member_is_removed(live):
    parent = live.members[2].data_dir.parent
    with trial.scratch_directory(LocalConnection(), parent) as in_use:
        (parent / f".requorum-trial-{os.getpid()}-1.reusedpid").mkdir()
        live.create("--no-verify", "--member=m1")
        assert list(parent.glob(".requorum-trial-*")) == [in_use]


@pytest.mark.slow
def test_a_stalled_store_does_not_delay_another(live, minio, proxy, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.endpoint)
    waited = []

    def rule(request):
        if "snapshot" not in request.path:
            return faults.UNAVAILABLE if request.number == 1 else None
        waited.append(wait_until(live.backups, 60))
        return None

    proxy.rule = rule
    report = live.create("--no-verify", "--store", minio.store().url, "--store", live.store, code=3)
    assert waited[0]
    assert warning_codes(report) == {"backup-unencrypted"}


@pytest.mark.slow
@pytest.mark.parametrize("fault", [faults.FULL, faults.UNAVAILABLE], ids=["full", "503"])
def test_a_failed_upload_has_no_manifest(live, minio, proxy, monkeypatch, fault):
    monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.endpoint)
    proxy.rule = lambda request: fault if "config" in request.path else None
    assert live.create("--no-verify", "--store", minio.store().url, code=1)["error"]["code"] == "store-failed"
    assert not any("manifest" in request.path for request in proxy.requests)


def test_a_writer_needs_only_permission_to_write(live, minio, monkeypatch):
    for name, value in minio.user("s3:PutObject").items():
        monkeypatch.setenv(name, value)
    assert warning_codes(live.create("--no-verify", ENCRYPT, "--store", minio.store().url, code=3)) == {
        "store-not-checked"
    }


@pytest.mark.slow
@pytest.mark.root
def test_a_full_spool_disk_is_reported(live):
    (live.work / "small").mkdir()
    prefix = ["unshare", "-m", "sh", "-c", 'mount -t tmpfs -o size=1m none small && exec "$@"', "sh"]
    assert live.create("--spool-dir=small", prefix=prefix, code=1)["error"]["code"] == "no-space"
    assert not live.backups()


@pytest.mark.slow
def test_two_creates_at_once_both_succeed(live):
    for child in [live.start("--no-verify"), live.start("--no-verify")]:
        finish(child, 0)
    assert len(live.backups()) == 2
    assert_intact(live.backups())


@pytest.mark.slow
def test_only_a_verified_backup_from_this_period_makes_the_next_one_unnecessary(live):
    live.configure(stores=[str(live.store)], every="1d")
    wait_until(lambda: time.time() % 86400 < 86400 - 120, 130)
    live.create("--no-verify")
    report = live.create("--if-due")
    assert report["state"] == "created"
    assert live.create("--if-due")["state"] == "skipped"
    both = live.create("--if-due", "--no-verify", "--store", live.store, "--store=second")
    assert ([upload["skipped"] for upload in both["stores"]], len(live.backups())) == ([True, False], 2)
    path = live.store / "prod" / report["id"] / "manifest.json"
    os.utime(path, (0, time.time() - 86400))  # it was written yesterday, by a clock that was a day ahead
    report = live.create("--if-due")
    assert report["state"] == "created"
    future = datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=30)
    path = live.store / "prod" / report["id"] / "manifest.json"
    path.write_text(json.dumps(report["manifest"] | {"time": future.isoformat()}))
    assert live.create("--if-due")["state"] == "created"


def test_a_backup_that_cannot_be_tested_is_stored_unverified(live):
    report = live.create(live.wrap('[ "$1" = --version ] || exit 1', "etcd"), code=3)
    assert warning_codes(report) == {"snapshot-not-verified"}
    assert [(backup.problem, backup.verified) for backup in live.backups()] == [("", None)]


@pytest.mark.slow
def test_a_backup_that_differs_from_the_live_cluster_fails_and_prunes_nothing(live):
    live.configure(keep={"last": 1})
    live.create("--no-verify")
    script = """case "$*" in *http:*--from-key*) $real "$@" | sed 's/"count":/&9/'; exit;; esac"""
    assert live.create("--prune", live.wrap(script), code=1)["error"]["code"] == "backup-damaged"
    assert sorted(bool(backup.problem) for backup in live.backups()) == [False, True]


@pytest.mark.slow
def test_a_failing_cluster_does_not_stop_the_next(live):
    others = {
        name: {"deployment": "process", "config": str(live.root / name / live.members[0].config.name)}
        for name in ("gone", "m1")
    }
    with (live.work / "requorum.yaml").open("a") as file:
        file.write(f"clusters: {json.dumps(others)}\n")
    screen, _ = finish(live.start("--cluster=all", "--no-verify", "-ojsonpath={.state} {.agreeing[*]};"), 1)
    assert screen.replace("\n", "") == "created m1 m2 m3;failed ;created m1 m2 m3;"


@pytest.mark.slow
def test_the_next_create_clears_the_spool_of_a_killed_one(live):
    finish(live.start(live.wrap('case "$*" in *"snapshot save"*) $real "$@"; kill -9 $PPID;; esac')), KILLED)
    assert [path.stat().st_mode & 0o777 for path in live.spools()] == [0o700]
    assert not live.backups()
    live.create("--no-verify")
    assert not live.spools()


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("step", ["fsync", "etcdctl"])
def test_a_kill_at_any_step_leaves_only_intact_backups(live, step):
    rootfs.install_programs({"strace": "strace"})
    first, calls = live.create()["id"], live.work / "calls"
    for number in itertools.count(1):
        if step == "fsync":
            child = live.start(
                prefix=["strace", "-f", "-bexecve", "-o/dev/null", f"-einject=fsync:signal=KILL:when={number}"]
            )
        else:
            calls.write_text("")
            child = live.start(live.wrap(f"echo >> {calls}; [ $(wc -l < {calls}) -lt {number} ] || exec sleep 2"))
            wait_until(lambda: child.poll() is not None or calls.stat().st_size >= number, 120, 0.01)  # noqa: B023 - used within this iteration
            child.kill()
        finish(child, 0, KILLED)
        assert_intact(live.backups())
        assert all(backup.verified for backup in live.backups())
        assert first in [backup.entry.id for backup in live.backups()]
        if child.returncode == 0:
            break
    assert number > 10
    assert not live.spools()


@pytest.mark.slow
def test_a_kill_at_any_s3_request_leaves_only_intact_backups(live, minio, proxy, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.endpoint)
    for number in itertools.count(1):
        settings = minio.store()
        proxy.requests.clear()
        child = live.start("--no-verify", ENCRYPT, "--store", settings.url)
        proxy.rule = lambda request: child.kill() if request.number == number else None  # noqa: B023 - used within this iteration
        finish(child, 0, KILLED)
        with open_stores([settings]) as (store,):
            assert_intact(catalog.load(entry) for entry in catalog.list_entries(store) if entry.complete)
        if child.returncode == 0:
            break
    assert number > 5
