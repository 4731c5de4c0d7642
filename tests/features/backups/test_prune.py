"""Tests for ``backup prune`` on real stores."""

import itertools
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from lab.machines import rootfs
from requorum.features.backups import catalog, failed_uploads
from requorum.features.backups.commands.prune import prune_store
from requorum.features.backups.stores.base import StoreError, partial_key
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines import records
from requorum.hosts.parallel import parallel_map
from requorum.inventory import backup_section
from requorum.inventory.backups import Retention
from requorum.inventory.fields import Field
from requorum.operations.hosts import HostSelection
from tests.cli.process import Requorum, argv
from tests.features.backups.signing import new_signer
from tests.features.backups.stored import (
    SNAPSHOT,
    check,
    contents,
    directory_store,
    ids,
    loaded,
    manifest,
    upload,
    write,
)

ONE = Retention(last=1)


@pytest.fixture
def store(tmp_path):
    return directory_store(tmp_path / "store")


@pytest.fixture
def prune(tmp_path, store):
    requorum = Requorum(tmp_path, in_process=True)
    return lambda *words, code=0: requorum("backup", "prune", "--store", store.url, *words, code=code)


@pytest.fixture
def not_pruned(tmp_path, store):
    """Assert that ``backup prune`` is refused and keeps every object, and return the error. It may record damage."""

    def run(*words):
        requorum, before = Requorum(tmp_path, in_process=True), contents(store)
        ended = requorum.fails("prune-unsafe", "backup", "prune", "--store", store.url, "--keep-last", 1, *words)
        assert contents(store).items() >= before.items()
        return ended.err

    return run


def test_only_a_policy_deletes_and_only_requorums_files(store, prune):
    new, old = write(store, 0), write(store, 5)
    foreign = [old / "notes.txt", old / "snapshot.db", old.parent / "x.db"]
    for path in foreign:
        path.touch()
    before = store.objects()
    for words in ((), ("--keep-last", 0), ("--keep-last", -1), ("--keep-within", "6m"), ("--keep-within", 30)):
        prune(*words, code=2)
    assert "would delete 1 of 2" in prune("--keep-last", 1, "--dry-run").out
    assert store.objects() == before
    other = write(store, 9, cluster="demo-events")
    prune("--keep-last", 1, code=2)
    prune("--keep-last", 1, "--cluster", "demo")
    assert [entry.id for entry in catalog.list_entries(store) if entry.complete] == [new.name, other.name]
    assert all(path.exists() for path in foreign)
    assert not (old / SNAPSHOT).exists()


def test_an_altered_last_verified_backup_stops_the_prune(store, not_pruned):
    paths = [write(store, age) for age in range(3)]
    (paths[0] / SNAPSHOT).write_bytes(b"SNAPSHOT")
    not_pruned("--dry-run")
    assert loaded(store)[0].verified
    assert "was altered" in not_pruned()
    assert [bool(copy.verified) for copy in loaded(store)] == [False, True, True]
    assert prune_store(store, "demo", ONE).removed == (paths[2].name,)


def test_another_cluster_with_the_same_name_is_kept(store, prune, not_pruned, tmp_path):
    theirs = [write(store, age, cluster_id="c2", url="https://b:2380") for age in (0, 7)]
    (tmp_path / "etcd.yaml").write_text(
        f"name: m1\ndata-dir: {tmp_path}/data\ninitial-advertise-peer-urls: https://127.0.0.1:1\n"
    )
    inventory = tmp_path / "ours.yaml"
    inventory.write_text(
        "schema: requorum/Inventory/v1\ncluster: demo\nhosts: {m1: {etcd: {deployment: process, config: etcd.yaml}}}\n"
    )
    assert "are of another cluster" in not_pruned("-i", inventory)
    ours = [write(store, age, url="https://127.0.0.1:1") for age in (1, 2, 3)]
    assert "are of different clusters" in not_pruned()
    prune("--keep-last", 2, "--cluster-of", ours[2].name)
    assert len(ids(store)) == 4
    prune("--keep-last", 1, "-i", inventory)
    assert {*ids(store)} == {path.name for path in (*theirs, ours[0])}


@pytest.mark.parametrize("age", [0, 900, -900])
def test_a_failed_upload_stops_the_prune_whatever_its_date(store, prune, not_pruned, age):
    good, old = write(store, 1), write(store, 2)
    failed = manifest(age)
    assert prune_store(store, "demo", ONE, ours=failed).state == "refused"
    store.put(partial_key(f"demo/{failed.id}/{SNAPSHOT}"), [b"x"])
    assert f"the upload of {failed.id} failed" in not_pruned()
    assert old.exists()
    prune("--keep-last", 1, "--ignore-failed-upload")
    assert {*ids(store)} == {good.name, failed.id}


def test_a_failed_upload_that_left_no_file_stops_the_prune(store, prune, not_pruned, tmp_path, monkeypatch):
    new, _ = write(store, 0), write(store, 1)
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path))
    failed_uploads.record("demo", [store], [StoreError("the store is full")])
    assert "last upload failed" in not_pruned()
    prune("--keep-last", 1, "--ignore-failed-upload")
    assert ids(store) == [new.name]


def test_damaged_backups_are_kept_while_there_is_no_good_one(store, prune, not_pruned):
    for age in (1, 2):
        (write(store, age) / SNAPSHOT).write_bytes(b"cut")
    assert "every recent backup is damaged" in not_pruned()
    new = write(store, 0)
    prune("--keep-last", 1)
    assert ids(store) == [new.name]


def test_a_damaged_timeline_record_stops_the_prune(store, prune, not_pruned):
    _, old = write(store, 0), write(store, 1)
    record = records.write(store, "demo", records.Record(timeline="c1", cause="start", time=manifest(2).time))
    Path(store.url, record.key).write_bytes(record.raw[:20])
    assert "a timeline record cannot be read" in not_pruned()
    Path(store.url, record.key).write_bytes(record.raw)
    prune("--keep-last", 1)
    assert not old.exists()


@pytest.mark.slow
def test_an_unsigned_timeline_record_stops_the_prune(store, prune, not_pruned, tmp_path, monkeypatch):
    _, old = write(store, 0), write(store, 1)
    signer, requorum = new_signer(tmp_path / "key"), Requorum(tmp_path, in_process=True)
    monkeypatch.setenv("REQUORUM_SIGNERS", signer["signers"][0])
    monkeypatch.setenv("REQUORUM_SIGNING_KEY", signer["signing_key"])
    requorum("backup", "sign", "--all", "--store", store.url, code=0)
    records.write(store, "demo", records.Record(timeline="c1", cause="start", time=manifest(2).time))
    assert "no valid signature, so any backup may be needed" in not_pruned()
    requorum("backup", "sign", "--all", "--store", store.url, code=0)
    prune("--keep-last", 1)
    assert not old.exists()


def test_only_old_uploads_are_cleared(store):
    write(store, 5)
    write(store, 5.5, without="manifest")
    abandoned = write(store, 7, without="manifest")
    assert prune_store(store, "demo", ONE).removed == (abandoned.name,)


def test_one_failed_store_does_not_stop_the_others(store, prune, tmp_path):
    new, _ = write(store, 0), write(store, 1)
    (tmp_path / "file").touch()
    prune("--keep-last", 1, "--store", tmp_path / "file", code=3)
    assert ids(store) == [new.name]


def test_over_a_thousand_objects(store):
    paths = [write(store, age / 24) for age in range(400)]
    assert {*prune_store(store, "demo", Retention(last=390)).removed} == {path.name for path in paths[390:]}


def test_two_prunes_during_uploads(store):
    for age in range(20, 40):
        write(store, age)
    for age in range(19, 0, -1):
        jobs = [lambda: prune_store(store, "demo", Retention(last=2))] * 2
        *results, new = parallel_map(lambda job: job(), [*jobs, lambda age=age: upload(store, manifest(age))])
        assert "failed" not in [result.state for result in results]
        assert ids(store)[:2] == [new, manifest(age + 1).id]
        assert all(copy.verified for copy in loaded(store))


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.parametrize("calls", ["?unlink,?unlinkat", "fsync"])
def test_kill_before_and_after_every_deletion(store, tmp_path, calls):
    rootfs.install_programs({"strace": "strace"})
    for step in itertools.count(1):
        paths = [write(store, age) for age in (0, 2, 4, 6)]
        strace = ["strace", "-o", "/dev/null", "-e", f"inject={calls}:signal=KILL:when={step}"]
        command = [*strace, *argv("backup", "prune", "--store", store.url, "--keep-last", 2)]
        ended = subprocess.run(command, cwd=tmp_path, env=Requorum(tmp_path).env, capture_output=True, check=False)
        assert ended.returncode in (0, -signal.SIGKILL), ended.stderr
        assert all(copy.verified for copy in loaded(store) if copy.entry.complete)
        assert prune_store(store, "demo", Retention(last=2)).state == "done"
        assert [copy.verified and copy.entry.id for copy in loaded(store)] == [path.name for path in paths[:2]]
        if ended.returncode == 0:
            break
        shutil.rmtree(store.url)
    assert step > 6


def test_prune_over_ssh(sshd):
    with open_stores([sshd.store()]) as (store,):
        names = [upload(store, manifest(age)) for age in (2, 1)]
        assert prune_store(store, "demo", ONE).state == "done"
        assert ids(store) == names[1:]


def test_s3_without_permission_and_with_object_lock(minio, tmp_path):
    writer = Requorum(tmp_path, minio.user("s3:PutObject", "s3:GetObject", "s3:ListBucket"))
    with open_stores([minio.store(minio.bucket(locked=True))]) as (store,):
        names = [upload(store, manifest(age)) for age in (2, 1)]
        writer.fails("store-failed", "backup", "prune", "--store", store.url, "--keep-last", 1, code=1)
        assert [bool(copy.verified) for copy in loaded(store)] == [True, True]
        result = prune_store(store, "demo", ONE)
        assert (result.removed, result.hidden_versions, ids(store)) == ((names[0],), True, names[1:])


@pytest.mark.parametrize("event", ["anchor deleted", "old backup verified"])
def test_a_change_during_the_prune_stops_a_deletion(minio, proxy, event):
    bucket = minio.bucket()
    with open_stores([minio.store(bucket), minio.store(bucket, endpoint=proxy.endpoint)]) as (store, proxied):
        for age in (2, 1):
            upload(store, manifest(age))
        new, old = loaded(store)

        def interfere(request):
            if request.path.endswith(SNAPSHOT) and event == "anchor deleted":
                store.delete(new.entry.key(catalog.MANIFEST))
            elif request.path.endswith(SNAPSHOT):
                catalog.write_verification(old.entry, check(old.manifest, subject="store"))

        proxy.rule = interfere
        assert prune_store(proxied, "demo", ONE).backups[1].reasons == ("changed",)
        assert loaded(store)[1].verified


def test_each_store_can_have_its_own_policy(tmp_path):
    stores = [directory_store(tmp_path / name) for name in ("default", "own", "all")]
    for store in stores:
        newest, *_ = (write(store, age).name for age in range(4))
    inventory, requorum = tmp_path / "inventory.yaml", Requorum(tmp_path, in_process=True)
    inventory.write_text(
        "schema: requorum/Inventory/v1\ncluster: demo\nhosts: {m1: {etcd: {deployment: process, config: etcd.yaml}}}\n"
        "backups: {keep: {last: 1}, stores: [default, {url: own, keep: {daily: 3}}, {url: all, keep: all}]}\n"
    )
    command = "backup", "prune", "-i", inventory, "--cluster-of", newest
    assert "has its own retention policy" in requorum(*command, "--keep-last", 1, code=2).err
    requorum(*command, code=0)
    (tmp_path / "link").symlink_to("all")
    assert "keeps every backup" in requorum(*command, "--store", tmp_path / "link", code=0).err
    assert [len(ids(store)) for store in stores] == [1, 3, 4]
    requorum(*command, "--keep-last", 2, "--store", stores[2].url, code=0)
    assert [len(ids(store)) for store in stores] == [1, 3, 2]
    settings = HostSelection(inventory_path=inventory).inventory().backups
    assert backup_section.parse(Field(backup_section.to_entry(settings), ("backups",)), tmp_path) == (settings, [])
