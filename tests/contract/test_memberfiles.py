"""A member's own files are moved, copied and compared, and nothing else; in Python and in plain shell alike."""

import errno
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.ssh import client
from requorum.hosts.system import member_files
from requorum.rehearsal import wreck

pytestmark = pytest.mark.timeout(180)
OWNER = (12, 34) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
"""Only root can give files to another user."""

SEGMENT = "0000000000000000-0000000000000000"
OWN = ("db", f"{SEGMENT}.snap", "0000000000000abc.snap.db")
OTHERS = ("saved.db", "etcd.yaml", ".hidden", "lost+found/#17", "backup/db")


def _open(script: str, words: Sequence[str]) -> client.Session:
    return client.Session(["sh", "-c"], client.as_root(script, words, password=False), "")


@pytest.fixture(params=["python", "shell"])
def host(request: pytest.FixtureRequest) -> Connection:
    """This machine, called in both ways."""
    return LocalConnection() if request.param == "python" else Shell("here", _open)


@pytest.fixture
def snap(tmp_path: Path) -> Path:
    """A folder of snapshots with a db, of another owner, in which others left something."""
    made = tmp_path / "it's a $HOME" / "data" / "member" / "snap"
    _lay(made, (*OWN, *OTHERS))
    for path in (made, *made.iterdir()):
        os.chown(path, *OWNER)
    made.chmod(0o750)
    return made


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A small file system of its own."""
    made = tmp_path / "disk"
    made.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", made], check=True, timeout=10)
    yield made
    subprocess.run(["umount", "-l", made], check=True, timeout=10)


def _lay(folder: Path, names: Sequence[str]) -> None:
    for name in names:
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)


def _left(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if not path.is_dir())


def test_moved_and_put_back(host: Connection, snap: Path) -> None:
    """The folder stays with what is not etcd's; done twice, nothing changes; back again it is as it was to the byte."""
    data = snap.parent.parent
    before, kept = wreck.fingerprint(data), data.with_name("data.requorum") / "old"
    assert host.call(member_files.move, snap, kept / "member" / "snap", kept.parent, wal=False) == len(OWN)
    assert host.call(member_files.move, snap, kept / "member" / "snap", kept.parent, wal=False) == 0
    assert _left(snap) == sorted(OTHERS)
    assert _left(kept / "member" / "snap") == sorted(OWN)
    made = (kept / "member" / "snap").stat()
    assert (made.st_uid, made.st_gid, made.st_mode & 0o777) == (*OWNER, 0o750)
    host.call(member_files.install_tree, kept, data, None)
    host.call(member_files.install_tree, kept, data, None)
    assert wreck.fingerprint(data) == before
    assert not kept.exists()


def test_nothing_is_moved_over_what_is_there(host: Connection, snap: Path, tmp_path: Path) -> None:
    """It is an error, or what was there goes to a place of its own."""
    _lay(tmp_path / "old", ("db",))
    with pytest.raises(FileExistsError):
        host.call(member_files.move, snap, tmp_path / "old", tmp_path, wal=False)
    with pytest.raises(FileExistsError):
        host.call(member_files.install_tree, tmp_path / "old", snap, None)
    (tmp_path / "old" / "db").write_text("older")
    host.call(member_files.install_tree, tmp_path / "old", snap, tmp_path / "displaced")
    assert ((snap / "db").read_text(), (tmp_path / "displaced" / "db").read_text()) == ("older", "db")
    _lay(tmp_path / "old", ("db",))
    host.call(member_files.install_tree, tmp_path / "old", snap, tmp_path / "displaced")
    assert sorted(path.name for path in (tmp_path / "displaced").iterdir()) == ["db", "db.1"]


def test_where_links_lead(host: Connection, snap: Path, tmp_path: Path) -> None:
    """A link in the place of a folder is gone through, and stays; a folder that is missing is made of the new one."""
    real = tmp_path / "real"
    snap.rename(real)
    snap.symlink_to(real)
    _lay(tmp_path / "new" / "member", ("snap/new.db", "wal/0.tmp"))
    host.call(member_files.install_tree, tmp_path / "new", snap.parent.parent, None)
    assert snap.is_symlink()
    assert (real / "new.db").exists()
    assert _left(snap.parent / "wal") == ["0.tmp"]


def test_all_that_lies_there(host: Connection, snap: Path, tmp_path: Path) -> None:
    """Others' files too, where etcd would remove them; what belongs to the mount stays."""
    host.call(member_files.move, snap, tmp_path / "old", tmp_path, wal=False, others=True)
    assert _left(snap) == ["lost+found/#17"]


def test_copied_and_compared(host: Connection, snap: Path, tmp_path: Path) -> None:
    """A copy has owner, mode and content, whole or not at all; any difference is named."""
    copied = tmp_path / "copy"
    (tmp_path / ".copy.part").mkdir()
    (tmp_path / ".copy.part" / "db").write_text("of an earlier try")
    os.link(snap / "db", tmp_path / "another name")
    assert host.call(member_files.copy, snap, copied, tmp_path, wal=False) == len(OWN)
    assert host.call(member_files.copy, snap, copied, tmp_path, wal=False) == 0
    own = {name: seen for name, seen in wreck.fingerprint(snap).items() if name in OWN}
    assert wreck.fingerprint(copied) == own
    assert not (copied / "db").samefile(snap / "db")
    assert host.call(member_files.find_difference, snap, copied, wal=False) == ""
    (copied / "db").write_text("dB")
    assert host.call(member_files.find_difference, snap, copied, wal=False) == "db"
    (copied / "db").unlink()
    assert host.call(member_files.find_difference, snap, copied, wal=False) == "db"


def test_second_names(host: Connection, snap: Path, tmp_path: Path) -> None:
    """What has a second name gets a file of its own, with the same content; the rest stays the files that they were."""
    os.link(snap / "db", tmp_path / "backup")
    before = wreck.fingerprint(snap)
    assert host.call(member_files.list_sizes, snap, wal=False) == tuple(f"{name} {len(name)}" for name in sorted(OWN))
    assert host.call(member_files.break_hard_links, snap, tmp_path, wal=False) == 1
    assert not (snap / "db").samefile(tmp_path / "backup")
    assert wreck.fingerprint(snap) == before
    assert host.call(member_files.break_hard_links, snap, tmp_path, wal=False) == 0


@pytest.mark.root
def test_a_trial(host: Connection, snap: Path, disk: Path) -> None:
    """What a run will do is tried, and leaves nothing: a rename to another file system, a full, a read-only, a locked folder."""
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
def test_locked_files(host: Connection, snap: Path) -> None:
    """``chattr +i`` is seen, whoever asks; what is missing is not locked."""
    paths = [snap / "none", snap, snap / "db"]
    assert host.call(member_files.find_immutable, paths) == ""
    subprocess.run(["chattr", "+i", snap / "db"], check=True, timeout=10)
    try:
        assert host.call(member_files.find_immutable, paths) == str(snap / "db")
    finally:
        subprocess.run(["chattr", "-i", snap / "db"], check=True, timeout=10)


@pytest.mark.root
def test_a_bind_mount_is_another_file_system(host: Connection, snap: Path) -> None:
    """Though it has the same device number, nothing can be renamed into it."""
    subprocess.run(["mount", "--bind", snap, snap], check=True, timeout=10)
    try:
        assert "different file systems" in host.call(member_files.probe_set_aside, snap, snap.with_name("work"), 0)
        with pytest.raises(OSError) as failed:
            os.rename(snap / "db", snap.with_name("db"))
        assert failed.value.errno == errno.EXDEV
    finally:
        subprocess.run(["umount", "-l", snap], check=True, timeout=10)
