"""A prune never deletes the source of an unfinished run."""

import shlex
import shutil
import subprocess
import time
from datetime import UTC, datetime

import pytest

from requorum.features.backups import catalog, holds
from requorum.features.backups.stores.base import Denied
from requorum.features.backups.stores.directory import DirectoryStore
from requorum.features.rehearsal import scenarios
from tests import suggested
from tests.features.backups.recovery_site import sites
from tests.features.backups.stored import directory_store, ids, loaded, write
from tests.features.backups.test_archive import start
from tests.features.backups.test_changes import backup, not_deleted, store
from tests.features.backups.test_moves import ON_EMPTY_HOSTS, pair, stored_files

__all__ = ["backup", "not_deleted", "pair", "sites", "start", "store"]

etcd, slow = pytest.mark.etcd, pytest.mark.slow


def oldest(store):
    return catalog.list_entries(store, "demo")[-1]


def marks(root):
    return sorted(path.name for pattern in ("pinned", "held-by-*") for path in root.rglob(pattern))


def test_a_hold_is_shown_and_outlasts_prunes_until_the_last_run_releases_it(store, backup, not_deleted):
    new, old = write(store, 0), write(store, 2)
    for run in ("r1", "r2"):
        holds.place(oldest(store), run)
    assert marks(old) == ["held-by-r1", "held-by-r2", "pinned"]  # earlier releases read only the last
    assert "pinned" in backup("list").out
    pruned = backup("prune", "--keep-last", 1)
    assert "unfinished run r2" in pruned.out + pruned.err
    assert "run r1 needs" in not_deleted(old.name, "--allow-last")
    holds.release(oldest(store), "r1")
    assert marks(old) == ["held-by-r2", "pinned"]
    holds.release(oldest(store), "r2")
    backup("prune", "--keep-last", 1)
    assert ids(store) == [new.name]


@pytest.mark.parametrize("pinned_first", [True, False])
def test_a_release_leaves_the_operators_pin(store, backup, pinned_first):
    old = write(store, 2)
    actions = [lambda: backup("pin", old.name), lambda: holds.place(oldest(store), "r1")]
    for action in actions if pinned_first else reversed(actions):
        action()
    holds.release(oldest(store), "r1")
    assert marks(old) == ["pinned"]


def test_unpin_removes_the_operators_pin_first_and_then_an_abandoned_hold(store, backup, not_deleted):
    write(store, 0)
    old = write(store, 2)
    holds.place(oldest(store), "r1")
    backup("pin", old.name)
    unpinned = backup("unpin", old.name)
    assert "r1 still holds" in unpinned.out + unpinned.err
    assert marks(old) == ["held-by-r1", "pinned"]
    (command,) = suggested.commands(not_deleted(old.name).splitlines()[-1])
    backup(*shlex.split(command)[2:4])
    assert marks(old) == []


def test_a_copy_takes_no_hold(store, backup, tmp_path):
    write(store, 1)
    holds.place(oldest(store), "r1")
    backup("copy", "--to", tmp_path / "other")
    assert len(loaded(directory_store(tmp_path / "other"))) == 1
    assert marks(tmp_path / "other") == []


def test_credentials_that_may_not_delete_leave_no_hold_in_force(store, backup, tmp_path):
    class AppendOnly(DirectoryStore):
        def delete(self, key):
            raise Denied(f"{self.url}: access denied")

    new, old = write(store, 0), write(store, 2)
    limited = AppendOnly(store.url, tmp_path / "store")
    holds.place(oldest(limited), "r1")
    backup("prune", "--keep-last", 1)
    assert ids(store) == [new.name, old.name]
    holds.release(oldest(limited), "r1")
    backup("prune", "--keep-last", 1)
    assert ids(store) == [new.name]


def interrupt(site, step, *words):
    """Kill a restore after a step. Return the options that confirm it, and its ID."""
    yes = site.yes()
    site.requorum.killed_at("done", step, 1, "restore", *words, "-i", site.inventory, "--identity", site.key, *yes)
    return yes, site.requorum.run_name()


def older_backup(site):
    """Take two backups, and return the first with its keys."""
    site.write(5)
    first, keys = site.back_up().id, site.keys()
    time.sleep(1.1)  # the IDs must sort in order
    site.write(5)
    site.back_up()
    return first, keys


@etcd
@slow
@pytest.mark.parametrize("way", ["resume", "rollback"])
def test_an_interrupted_restore_holds_its_backup_until_it_ends(start, way):
    site = start()
    first, keys = older_backup(site)
    yes, run = interrupt(site, "build-source", first)
    site("backup", "prune", "--keep-last", 1, key=False)
    assert marks(site.store) == [f"held-by-{run}", "pinned"]
    site(way, run, *yes, code=(0, 3), key=way == "resume")
    assert site.served() == (keys if way == "resume" else site.keys())
    assert marks(site.store) == []


@etcd
@slow
def test_a_hold_keeps_the_archived_entries_after_the_backup(start):
    site = start()
    site.ship()
    site.rounds(2)
    keys, moment = site.keys(), datetime.now(UTC).isoformat()
    time.sleep(1.1)
    for _ in range(2):
        site.write(150)
        site.ship()
    yes, run = interrupt(site, "build-source", "latest", "--at", moment)
    site.back_up()
    time.sleep(2.1)
    site.rounds(1)
    site.add_setting("archive: {every: 1s, keep: 1s}")
    site("backup", "prune", "--keep-last", 1, key=False)
    site("resume", run, *yes, code=(0, 3))
    assert site.served() == keys


@etcd
@slow
@pytest.mark.root
def test_a_read_only_store_does_not_stop_a_restore(start):
    site = start()
    first, keys = older_backup(site)
    subprocess.run(["mount", "--bind", "-o", "ro", site.store, site.store], check=True)
    try:
        assert "cannot be held" in site("restore", first, *site.yes(), code=(0, 3)).err
    finally:
        subprocess.run(["umount", site.store], check=True)
    assert site.served() == keys


@etcd
@slow
@pytest.mark.parametrize("step", ["build-source", "restore-beside", "fence"])
def test_a_run_whose_backup_is_gone_names_its_own_copy(start, step):
    site = start()
    first, keys = older_backup(site)
    yes, run = interrupt(site, step, first)
    shutil.rmtree(site.store / "prod" / first)
    rollback, again, _ = (shlex.split(it)[1:] for it in suggested.commands(site("resume", run, *yes, code=4).hint))
    site.requorum(*rollback, *yes, code=0)
    scenarios.wait_for_leader(site.members)
    site.requorum(*again, *yes, code=(0, 3))
    assert site.served() == keys


@etcd
@slow
def test_a_drill_holds_nothing_and_its_rollback_is_not_recorded(pair, tmp_path):
    _, spare = pair
    before = stored_files(tmp_path)
    spare.requorum.killed_at("done", "start", 1, "restore", "latest", "--drill", *spare.hosts, *ON_EMPTY_HOSTS)
    assert stored_files(tmp_path) == before
    spare.json("rollback", spare.requorum.run_name(), *ON_EMPTY_HOSTS)
    assert stored_files(tmp_path) == before
