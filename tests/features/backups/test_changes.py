"""``backup pin``, ``unpin``, ``delete`` and ``copy`` on real stores."""

import itertools
import signal
import time

import pytest

from requorum.features.backups.commands.prune import prune_store
from requorum.features.backups.stores.opening import open_stores
from requorum.inventory.backups import Retention
from tests.cli.process import Requorum
from tests.features.backups.stored import (
    DAY,
    NOW,
    SNAPSHOT,
    contents,
    directory_store,
    history_of,
    ids,
    loaded,
    manifest,
    upload,
    write,
)


@pytest.fixture
def store(tmp_path):
    return directory_store(tmp_path / "store")


@pytest.fixture
def backup(tmp_path, store):
    requorum = Requorum(tmp_path, in_process=True)
    return lambda *words, code=0: requorum("backup", *words, "--store", store.url, code=code)


@pytest.fixture
def not_deleted(tmp_path, store):
    """Assert that ``backup delete`` is refused and leaves the store as it was, and return the error."""

    def run(*words):
        requorum, before = Requorum(tmp_path, in_process=True), contents(store)
        ended = requorum.fails("delete-unsafe", "backup", "delete", "--store", store.url, *words)
        assert contents(store) == before
        return ended.err

    return run


def test_a_pinned_backup_is_neither_pruned_nor_deleted(store, backup, not_deleted):
    new, _, old = (write(store, age).name for age in range(3))
    backup("pin", old[-6:])
    assert "verified, pinned" in backup("list").out
    backup("prune", "--keep-last", 1)
    assert "backup unpin" in not_deleted(old, "--allow-last")
    assert ids(store) == [new, old]
    backup("unpin", old)
    backup("prune", "--keep-last", 1)
    assert ids(store) == [new]


def test_a_pin_also_keeps_a_snapshot_whose_manifest_is_lost(store, backup):
    new, old = write(store, 0), write(store, 9)
    backup("pin", old.name)
    (old / "manifest.json").unlink()
    backup("prune", "--keep-last", 1)
    assert ids(store) == [new.name, old.name]


def test_delete_needs_a_whole_id_and_spares_the_last_good_backup(store, backup, not_deleted):
    unverified, verified, old = write(store, 0, without="verified"), write(store, 1), write(store, 40)
    write(store, 2, cluster_id="c2", url="https://b:2380")
    before = store.objects()
    for name in ("latest", old.name[:10], "", "ffffff"):
        backup("delete", name, code=2)
    assert store.objects() == before
    backup("delete", old.name[-6:])
    assert "last verified backup" in not_deleted(verified.name)
    backup("delete", verified.name, "--allow-last")
    assert "last usable backup" in not_deleted(unverified.name)
    assert [path.exists() for path in (unverified, verified, old)] == [True, False, False]


def test_copy_takes_verified_backups_with_their_pins(store, backup, tmp_path):
    _, new, old = write(store, 0, without="verified"), write(store, 1), write(store, 2)
    backup("pin", old.name)
    before, other = contents(store), directory_store(tmp_path / "other")
    assert "backup verify" in backup("copy", "latest", "--to", other.url, code=6).err
    assert "left out 1 backup" in backup("copy", "--to", other.url).err
    found = [(copy.entry.id, bool(copy.verified), copy.entry.pinned) for copy in loaded(other)]
    assert found == [(new.name, True, False), (old.name, True, True)]
    copied = other.objects()
    assert backup("copy", "--to", other.url).out.count("is already in") == 2
    assert (other.objects(), contents(store)) == (copied, before)
    backup("copy", "--to", store.url, code=2)


def test_copy_passes_on_no_damage_and_mixes_no_clusters(store, backup, tmp_path):
    good, altered = write(store, 0), write(store, 1)
    (altered / SNAPSHOT).write_bytes(b"SNAPSHOT")
    other, spare, foreign = (directory_store(tmp_path / name) for name in ("other", "spare", "foreign"))
    assert "was altered" in backup("copy", "--to", other.url, code=3).err
    assert ids(other) == [good.name]
    write(spare, 1)
    backup("copy", "--to", other.url, "--store", spare.url)
    assert [copy.problem for copy in loaded(other)] == ["", ""]
    theirs = write(foreign, 5, cluster_id="c2", url="https://b:2380")
    backup("copy", "--to", foreign.url, code=4)
    assert ids(foreign) == [theirs.name]


@pytest.mark.slow
def test_a_copy_that_is_killed_at_any_request_can_be_finished(store, minio, proxy, tmp_path):
    upload(store, manifest(0))
    before, requorum = contents(store), Requorum(tmp_path, more={"AWS_ENDPOINT_URL": proxy.endpoint})
    for step in itertools.count(1):
        settings, last = minio.store(), len(proxy.requests) + step
        words = "backup", "copy", "--store", store.url, "--to", settings.url
        proxy.rule = lambda request, last=last: requorum.started[-1].kill() if request.number == last else None
        child = requorum.start(*words)
        child.communicate()
        with open_stores([settings]) as (bucket,):
            assert all(copy.verified for copy in loaded(bucket) if copy.entry.complete)
            Requorum(tmp_path, in_process=True)(*words, code=0)
            assert contents(bucket).items() >= before.items()
        if child.returncode != -signal.SIGKILL:
            break
    assert (child.returncode, step > 6, contents(store)) == (0, True, before)


def test_a_late_copy_of_a_wiped_clusters_old_backup_does_not_displace_the_new_one(store, backup, tmp_path):
    old, other = write(store, 2, revision=9000), directory_store(tmp_path / "other")
    new = write(other, 0, revision=2, reset_time=manifest(0).time)
    write(unaware := directory_store(tmp_path / "unaware"), 0, revision=2)
    assert "would make it latest" in backup("copy", "--to", unaware.url, code=1).err
    backup("copy", "--to", other.url)
    assert loaded(other)[1].entry.arrival == loaded(store)[0].entry.arrival
    assert [item.id for item in history_of(loaded(other)).backups] == [new.name, old.name]
    assert prune_store(other, "demo", Retention(last=1)).removed == ()
    Requorum(tmp_path, in_process=True)("backup", "delete", old.name, "--store", other.url, code=0)
    assert not (new.parent / old.name).exists()


def test_an_altered_backup_does_not_replace_the_one_to_delete(store, not_deleted):
    new, old = write(store, 0), write(store, 1)
    (new / SNAPSHOT).write_bytes(b"SNAPSHOT")
    assert "last verified backup" in not_deleted(old.name)


def test_a_refusal_in_one_store_keeps_the_copies_in_all(store, not_deleted, tmp_path):
    other = directory_store(tmp_path / "other")
    _, old, _ = write(store, 0), write(store, 1), write(other, 1)
    before = contents(other)
    assert f"last verified backup in {other.url}" in not_deleted(old.name, "--store", other.url)
    assert contents(other) == before


def test_a_pin_that_missed_a_store_is_reported_and_copied_later(store, backup, tmp_path):
    write(store, 0)
    other = directory_store(tmp_path / "other")
    backup("copy", "--to", other.url)
    (tmp_path / "other").rename(tmp_path / "away")
    assert "they are gone" in backup("pin", "latest", "--store", other.url, code=3).err
    (tmp_path / "away").rename(tmp_path / "other")
    assert "partly pinned" in backup("list", "--store", other.url).out
    backup("copy", "--to", other.url)
    assert loaded(other)[0].entry.pinned


def test_an_upload_that_may_be_running_is_listed_once_and_not_deleted(store, backup, not_deleted, tmp_path):
    other = directory_store(tmp_path / "other")
    write(store, 1)
    running = [write(each, (NOW - time.time()) / DAY, 5, without=("manifest",)).name for each in (store, other)]
    assert backup("list", "--store", other.url, code=(0, 3)).out.count("incomplete") == len(set(running))
    assert "may still be running" in not_deleted(running[0])
    backup("delete", write(store, 0.5, without=("manifest",)).name)


def test_a_copy_leaves_out_another_cluster_of_the_same_name(store, backup, tmp_path):
    other = directory_store(tmp_path / "other")
    first, second = write(other, 3).name, write(store, 1).name
    write(store, 2, url="https://b:2380", cluster_id="c2", kubernetes_uid="x")
    backup("copy", "--to", other.url, code=(0, 3))
    assert ids(other) == [second, first]
