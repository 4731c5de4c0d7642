"""Moving, copying and comparing a member's files affects only etcd's files, in Python and in the shell fallbacks."""

import errno
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from requorum.features.rehearsal import wreck
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.ssh import client
from requorum.hosts.system import member_files

pytestmark = pytest.mark.timeout(180)
OWNER = (12, 34) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
"""Only root can give files to another user."""

SEGMENT = "0000000000000000-0000000000000000"
ETCD_FILES = ("db", f"{SEGMENT}.snap", "0000000000000abc.snap.db")
UNRELATED_FILES = ("saved.db", "etcd.yaml", ".hidden", "lost+found/#17", "backup/db")


def _open(script: str, args: Sequence[str]) -> client.Session:
    return client.Session(["sh", "-c"], client.as_root(script, args, password=False), "")


@pytest.fixture(params=["python", "shell"])
def host(request: pytest.FixtureRequest) -> Connection:
    """A connection to this machine, through Python or the shell fallbacks."""
    return LocalConnection() if request.param == "python" else Shell("here", _open)


@pytest.fixture
def snap(tmp_path: Path) -> Path:
    """A snap directory that belongs to ``OWNER``, and contains both etcd's files and unrelated ones."""
    directory = tmp_path / "it's a $HOME" / "data" / "member" / "snap"
    _create_files(directory, (*ETCD_FILES, *UNRELATED_FILES))
    for path in (directory, *directory.iterdir()):
        os.chown(path, *OWNER)
    directory.chmod(0o750)
    return directory


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A separate file system of 8 MiB."""
    mount_point = tmp_path / "disk"
    mount_point.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", mount_point], check=True, timeout=10)
    yield mount_point
    subprocess.run(["umount", "-l", mount_point], check=True, timeout=10)


def _create_files(directory: Path, names: Sequence[str]) -> None:
    for name in names:
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)


def _list_files(directory: Path) -> list[str]:
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if not path.is_dir())


def test_move_is_idempotent_and_reversible_and_skips_unrelated_files(host: Connection, snap: Path) -> None:
    data = snap.parent.parent
    before, aside = wreck.fingerprint(data), data.with_name("data.requorum") / "old"
    assert host.call(member_files.move, snap, aside / "member" / "snap", aside.parent, wal=False) == len(ETCD_FILES)
    assert host.call(member_files.move, snap, aside / "member" / "snap", aside.parent, wal=False) == 0
    assert _list_files(snap) == sorted(UNRELATED_FILES)
    assert _list_files(aside / "member" / "snap") == sorted(ETCD_FILES)
    metadata = (aside / "member" / "snap").stat()
    assert (metadata.st_uid, metadata.st_gid, metadata.st_mode & 0o777) == (*OWNER, 0o750)
    host.call(member_files.install_tree, aside, data, None)
    host.call(member_files.install_tree, aside, data, None)
    assert wreck.fingerprint(data) == before
    assert not aside.exists()


def test_existing_files_are_never_overwritten(host: Connection, snap: Path, tmp_path: Path) -> None:
    _create_files(tmp_path / "old", ("db",))
    with pytest.raises(FileExistsError):
        host.call(member_files.move, snap, tmp_path / "old", tmp_path, wal=False)
    with pytest.raises(FileExistsError):
        host.call(member_files.install_tree, tmp_path / "old", snap, None)
    (tmp_path / "old" / "db").write_text("older")
    host.call(member_files.install_tree, tmp_path / "old", snap, tmp_path / "displaced")
    assert ((snap / "db").read_text(), (tmp_path / "displaced" / "db").read_text()) == ("older", "db")
    _create_files(tmp_path / "old", ("db",))
    host.call(member_files.install_tree, tmp_path / "old", snap, tmp_path / "displaced")
    assert sorted(path.name for path in (tmp_path / "displaced").iterdir()) == ["db", "db.1"]


def test_install_tree_follows_directory_symlinks_and_adds_missing_directories(
    host: Connection, snap: Path, tmp_path: Path
) -> None:
    real = tmp_path / "real"
    snap.rename(real)
    snap.symlink_to(real)
    _create_files(tmp_path / "new" / "member", ("snap/new.db", "wal/0.tmp"))
    host.call(member_files.install_tree, tmp_path / "new", snap.parent.parent, None)
    assert snap.is_symlink()
    assert (real / "new.db").exists()
    assert _list_files(snap.parent / "wal") == ["0.tmp"]


def test_move_can_include_unrelated_files_except_lost_and_found(host: Connection, snap: Path, tmp_path: Path) -> None:
    host.call(member_files.move, snap, tmp_path / "old", tmp_path, wal=False, others=True)
    assert _list_files(snap) == ["lost+found/#17"]


def test_copy_preserves_files_and_comparison_names_a_difference(host: Connection, snap: Path, tmp_path: Path) -> None:
    copied = tmp_path / "copy"
    (tmp_path / ".copy.part").mkdir()
    (tmp_path / ".copy.part" / "db").write_text("from an earlier attempt")
    os.link(snap / "db", tmp_path / "another name")
    assert host.call(member_files.copy, snap, copied, tmp_path, wal=False) == len(ETCD_FILES)
    assert host.call(member_files.copy, snap, copied, tmp_path, wal=False) == 0
    expected = {name: fingerprint for name, fingerprint in wreck.fingerprint(snap).items() if name in ETCD_FILES}
    assert wreck.fingerprint(copied) == expected
    assert not (copied / "db").samefile(snap / "db")
    assert host.call(member_files.find_difference, snap, copied, wal=False) == ""
    (copied / "db").write_text("dB")
    assert host.call(member_files.find_difference, snap, copied, wal=False) == "db"
    (copied / "db").unlink()
    assert host.call(member_files.find_difference, snap, copied, wal=False) == "db"


def test_breaking_hard_links_preserves_content(host: Connection, snap: Path, tmp_path: Path) -> None:
    os.link(snap / "db", tmp_path / "backup")
    before = wreck.fingerprint(snap)
    assert host.call(member_files.list_sizes, snap, wal=False) == tuple(
        f"{name} {len(name)}" for name in sorted(ETCD_FILES)
    )
    assert host.call(member_files.break_hard_links, snap, tmp_path, wal=False) == 1
    assert not (snap / "db").samefile(tmp_path / "backup")
    assert wreck.fingerprint(snap) == before
    assert host.call(member_files.break_hard_links, snap, tmp_path, wal=False) == 0


@pytest.mark.root
def test_probe_detects_separate_full_and_read_only_file_systems(host: Connection, snap: Path, disk: Path) -> None:
    work = snap.parent.parent.with_name("data.requorum") / "run"
    before = wreck.fingerprint(snap)
    assert host.call(member_files.probe_set_aside, snap, work, 1 << 20) == ""
    assert host.call(member_files.probe_set_aside, snap / "still" / "to be made", work, 0) == ""
    assert "different file systems" in host.call(member_files.probe_set_aside, snap, disk / "run", 0)
    assert "No space" in host.call(member_files.probe_set_aside, disk, disk / "run", 9 << 20)
    subprocess.run(["mount", "-o", "remount,ro", disk], check=True, timeout=10)
    assert "ead-only" in host.call(member_files.probe_set_aside, disk, disk / "run", 0)
    assert (wreck.fingerprint(snap), os.listdir(work.parent), os.listdir(disk)) == (before, [], [])


@pytest.mark.root
def test_immutable_files_are_detected(host: Connection, snap: Path) -> None:
    paths = [snap / "none", snap, snap / "db"]
    assert host.call(member_files.find_immutable, paths) == ""
    subprocess.run(["chattr", "+i", snap / "db"], check=True, timeout=10)
    try:
        assert host.call(member_files.find_immutable, paths) == str(snap / "db")
    finally:
        subprocess.run(["chattr", "-i", snap / "db"], check=True, timeout=10)


@pytest.mark.root
def test_bind_mount_is_treated_as_another_file_system(host: Connection, snap: Path) -> None:
    """A rename across a bind mount fails, even though the device number is the same."""
    subprocess.run(["mount", "--bind", snap, snap], check=True, timeout=10)
    try:
        assert "different file systems" in host.call(member_files.probe_set_aside, snap, snap.with_name("work"), 0)
        with pytest.raises(OSError) as failed:
            os.rename(snap / "db", snap.with_name("db"))
        assert failed.value.errno == errno.EXDEV
    finally:
        subprocess.run(["umount", "-l", snap], check=True, timeout=10)
