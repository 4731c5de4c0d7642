"""Hosts with and without Python list and read the same backups."""

import os
import random
import shutil

import pytest

from requorum.hosts.connection import Connections, LocalConnection
from requorum.hosts.ssh.address import HERE
from requorum.survey.datafiles.copies import Copies
from requorum.survey.datafiles.files import files_of
from requorum.survey.readers import backups
from requorum.survey.snapshots import shell_listing, supplied
from requorum.survey.snapshots.candidates import BackupReader
from tests.hosts.test_shell_parity import local_shell

KEPT = {"a b.db", "2026/01/etcd.snap", "$(c).tar.gz", "copy/member/snap/db", "latest"}
JUNK = ("a b.db.sha256", "SHA256SUMS", "README", "d.db.part", ".e.db", "data.requorum/run/empty.db", "new\nline.db")


@pytest.fixture(params=["python", "shell"])
def host(request):
    return LocalConnection() if request.param == "python" else local_shell()


@pytest.fixture
def shelf(disks, tmp_path):
    root = tmp_path / "my shelf"
    shutil.copytree(disks / "m1/data", root / "copy")
    for name in (*JUNK, "2026/01/etcd.snap", "$(c).tar.gz"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("text")
    shutil.copy(root / "copy/member/snap/db", root / "a b.db")
    (root / "latest").symlink_to("a b.db")
    (root / "loop").symlink_to(".")
    (root / "dangling.db").symlink_to("gone")
    os.mkfifo(root / "pipe.db")
    return root


def test_directories_and_globs_yield_only_backups(host, shelf):
    expected = {
        "": KEPT,
        "/a *": {"a b.db"},
        "/20[0-9]?": {"2026/01/etcd.snap"},
        "/**/*.snap": {"2026/01/etcd.snap"},
        "/**/*.db": {"a b.db"},
        "/d.db.part": {"d.db.part"},
        "/none*": set(),
    }
    listings = host.call(backups.list_backups, [f"{shelf}{pattern}" for pattern in expected])
    assert [{os.path.relpath(file.path, shelf) for file in listing.files} for listing in listings] == [
        *expected.values()
    ]
    assert not any(listing.problem for listing in listings)
    assert listings[0].is_directory
    assert listings[1].files[0].header.revision > 1


def test_backup_on_a_host_without_python_is_copied_with_its_wal(shelf, tmp_path):
    copies = Copies()
    mirror = copies.mirror(local_shell(), tmp_path / "copies", lambda *_: None)
    reader = BackupReader(files=files_of(Connections({"m1": HERE})).through({"m1": mirror}), in_full=True)
    (snapshot,) = reader.read(supplied.expand_supplied([f"m1:{shelf}/copy"], reader).listed)
    assert snapshot.sound_db.known_checked.live_keys
    assert list(mirror.path(snapshot.wal_dir).glob("*.wal"))
    copies.close()


def test_any_shell_output_is_parsed():
    rng = random.Random(os.environ.get("REQUORUM_SEED", "1"))
    words = ["pattern", "\0", "\0", "1 2.5 /a", "failed", " ", "-", "9" * 30, "\n", ",", "/"]
    for _ in range(2000):
        for listing in shell_listing.parse("".join(rng.choices(words, k=12))):
            assert all(file.path.startswith("/") for file in listing.files)
