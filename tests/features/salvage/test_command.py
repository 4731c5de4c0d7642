"""``requorum salvage`` as an operator runs it."""

import fcntl
import json
import os
import resource
import shutil
import sys

import pyrage
import pytest

from requorum.operations import rebuild
from tests import forked
from tests.cli.process import Requorum
from tests.cli.terminal import Terminal
from tests.features.objects.workload import rewrite_wal
from tests.features.salvage.test_fill import destroy, items
from tests.features.salvage.test_fill_end import index_of, oldest_first
from tests.fixtures import kubernetes, store

PAUSED_BEFORE_RENAME = """
import os, runpy, sys
sys.addaudithook(lambda event, args: event == "os.rename" and str(args[1]) == sys.argv[-1] and os.read(0, 1))
runpy.run_module("requorum", run_name="__main__")
"""


@pytest.fixture
def salvage(tmp_path):
    def run(*words, code, **options):
        command = [sys.executable, "-m", "requorum", "salvage", "-o", tmp_path / "out", *words]
        env = {**os.environ, "REQUORUM_STATE_DIR": str(tmp_path / "state")}
        done = forked.run(command, env=env, **options)
        assert done.returncode == code
        assert (tmp_path / "out").exists() == (code in (0, 3))
        assert not list(tmp_path.glob(".requorum-*"))
        return done.stdout + done.stderr

    return run


@pytest.mark.slow
@pytest.mark.etcd
def test_packed_data_dir_gives_what_etcd_replays_from_the_intact_one(salvage, tmp_path, etcd_dir):
    data_dir = store.obtain("crashed", tmp_path / "cluster", etcd_dir).members[0].data_dir
    rebuild.rebuild([data_dir], tmp_path / "expected", etcd_dir)
    db = data_dir / "member/snap/db"
    destroy(db, sorted(items(db))[40])
    report = json.loads(salvage(shutil.make_archive(tmp_path / "m1", "gztar", data_dir), "--format=json", code=0))
    assert report["records"].keys() >= {"wal", "wal-tail"}
    assert (tmp_path / "out").stat().st_mode & 0o777 == 0o600
    rebuild.rebuild([tmp_path / "out"], tmp_path / "restored", etcd_dir)
    for name in (b"key", b"lease"):
        assert items(tmp_path / "restored", name) == items(tmp_path / "expected", name)


def test_loss_is_listed_as_kubernetes_objects(salvage, tmp_path):
    stored = kubernetes.unpack(tmp_path / "cluster")
    db = stored.compacted / "member/snap/db"
    destroy(db, b"/registry/services/specs/default/kubernetes")
    before, backups = db.read_bytes(), tmp_path / "backups"
    backups.mkdir()
    shutil.copy(stored.snapshot, backups)
    assert "Service default/kubernetes" in salvage(db, backups, code=3)
    assert db.read_bytes() == before


@pytest.mark.slow
def test_terminal_shows_a_progress_bar(tmp_path):
    snapshot, out = kubernetes.unpack(tmp_path / "cluster").snapshot, tmp_path / "out"
    destroy(snapshot, b"/registry/services/specs/default/kubernetes")
    command = [sys.executable, "-c", PAUSED_BEFORE_RENAME, "salvage", snapshot, "-o", out]
    with Terminal(command, Requorum(tmp_path).env) as terminal:
        terminal.expect(r"salvage \[#+\] 100% of")
        terminal.type("")
        assert terminal.end()[0] == 3
    assert out.exists()


def test_failures_write_nothing(salvage, tmp_path):
    data_dir = kubernetes.unpack(tmp_path / "cluster").data_dir
    db = data_dir / "member/snap/db"
    salvage(__file__, code=6)
    salvage(tmp_path / "absent", code=2)
    salvage(db, "-o", db, code=2)
    salvage(data_dir, "-o", data_dir / "out", code=2)
    salvage(db, "-o", data_dir / "member/wal/out", code=2)
    (data_dir / "member/wal").rename(tmp_path / "disk")
    (data_dir / "member/wal").symlink_to(tmp_path / "disk")
    salvage(data_dir, "-o", tmp_path / "disk/out", code=2)
    salvage(db, "-o", "json", code=2, cwd=tmp_path)
    assert "MiB" in salvage(db, code=1, preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (99999, 99999)))
    with db.open("r+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        salvage(db, code=4)


def test_encrypted_backup_needs_its_identity(salvage, tmp_path):
    snapshot, key = kubernetes.unpack(tmp_path / "cluster").snapshot, pyrage.x25519.Identity.generate()
    original, backup = items(snapshot), tmp_path / "backup.db.age"
    destroy(snapshot, b"/registry/services/specs/default/kubernetes")
    backup.write_bytes(pyrage.encrypt(snapshot.read_bytes(), [key.to_public()]))
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(str(key))
    assert "--identity" in salvage(backup, code=1)
    salvage(backup, "--identity", tmp_path / "key", code=3)
    assert items(tmp_path / "out").items() < original.items()
    assert not list(tmp_path.glob("state/unpacked/backup-*"))


def test_hole_in_the_wal_is_named_with_its_remedy(salvage, tmp_path):
    (db, wal), _, (_, other_wal) = oldest_first(tmp_path / "cluster", "3.6")
    hole = range(index_of(db) + 5, index_of(db) + 8)
    torn = rewrite_wal(wal, tmp_path / "wal", lambda index: index not in hole)
    assert f"3 of those entries cannot be read, starting at {hole[0]}" in " ".join(salvage(db, torn, code=3).split())
    (tmp_path / "out").unlink()
    salvage(db, torn, other_wal, code=0)


def test_forgotten_wal_or_db_gets_a_hint(salvage, tmp_path):
    (db, wal), *_ = oldest_first(tmp_path / "cluster", "3.6")
    assert "requorum rebuild" in salvage(wal, code=6)
    assert str(wal) in salvage(shutil.copy(db, tmp_path / "copy"), db, code=0)
