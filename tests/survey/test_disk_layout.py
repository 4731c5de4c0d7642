"""Python and the shell fallbacks both find a member's disk layout through symlinks and mounts."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from requorum.etcd import datadir
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.survey.evidence.model import DiskLayout
from requorum.survey.member import shell_fallback
from requorum.survey.readers import disk_layout
from tests.hosts.test_hosts import open_local_session

pytestmark = pytest.mark.timeout(180)
shell_fallback.register()

SEGMENT = "0000000000000000-0000000000000000"


@pytest.fixture(params=["python", "shell"])
def host(request: pytest.FixtureRequest) -> Connection:
    """A connection to this machine, through Python or the shell fallbacks."""
    return LocalConnection() if request.param == "python" else Shell("here", open_local_session)


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    """A directory with a data dir and a separate file system. All mounts under it are removed afterward."""
    directory = tmp_path / "it's $HOME"
    for name in (f"wal/{SEGMENT}.wal", "snap/db"):
        path = directory / "data" / "member" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"x" * 10000)
    (directory / "disk").mkdir()
    _mount("-t", "tmpfs", "-o", "size=8m", "tmpfs", directory / "disk")
    yield directory
    points = [line.split()[1].replace("\\040", " ") for line in Path("/proc/mounts").read_text().splitlines()]
    for point in reversed([point for point in points if point.startswith(str(directory))]):
        subprocess.run(["umount", "-l", point], check=True, timeout=10)


def _mount(*args: str | Path) -> None:
    subprocess.run(["mount", *args], check=True, timeout=10)


def _read_layout(host: Connection, root: Path) -> DiskLayout:
    layout = host.call(disk_layout.read_layout, datadir.layout_of(str(root / "data")))
    assert isinstance(layout, DiskLayout)
    return layout


def _link(root: Path, part: str, target: str) -> None:
    """Move part of the data dir, and replace it with a symlink."""
    subprocess.run(["mv", root / "data" / part, root / target], check=True, timeout=10)
    (root / "data" / part).symlink_to(root / target)


@pytest.mark.root
def test_work_directory_is_next_to_the_data_dir_by_default(host: Connection, root: Path) -> None:
    layout = _read_layout(host, root)
    work = f"{root}/data.requorum"
    assert (layout.data_dir, layout.snap_dir, layout.wal_dir) == (
        *(f"{root}/data{part}" for part in ("", "/member/snap", "/member/wal")),
    )
    assert (layout.work, layout.snap_work, layout.wal_work, layout.wal_apart) == (work, work, work, False)
    assert (layout.obstacle, layout.read_only, layout.wal_fixed) == ("", False, False)
    assert 20000 <= layout.used <= 40000


@pytest.mark.root
@pytest.mark.parametrize(
    ("part", "target", "snap_work", "wal_work", "separate"),
    [
        ("member", "other", "data.requorum", "data.requorum", False),
        ("member", "disk/m1", "disk/m1.requorum", "disk/m1.requorum", False),
        ("member/snap", "disk/snap", "disk/snap.requorum", "data.requorum", True),
        ("member/wal", "disk/wal", "data.requorum", "disk/wal.requorum", True),
        ("member/wal", "log", "data.requorum", "log.requorum", True),
        ("member/wal", "data/log", "data.requorum", "data.requorum", True),
    ],
)
def test_work_directory_is_on_the_symlink_targets_file_system(
    host: Connection, root: Path, part: str, target: str, snap_work: str, wal_work: str, separate: bool
) -> None:
    _link(root, part, target)
    layout = _read_layout(host, root)
    assert layout.work == f"{root}/data.requorum"
    assert (layout.snap_work, layout.wal_work) == (f"{root}/{snap_work}", f"{root}/{wal_work}")
    assert (layout.wal_apart, layout.wal_fixed, layout.obstacle) == (separate, part == "member/wal", "")
    assert layout.used >= 20000


@pytest.mark.root
def test_work_directory_is_inside_a_bind_mount(host: Connection, root: Path) -> None:
    """Files cannot be renamed out of a bind mount, even on the same device."""
    for part in ("data", "data/member/wal"):
        _mount("--bind", root / part, root / part)
    layout = _read_layout(host, root)
    assert (layout.work, layout.snap_work) == (f"{root}/data/.requorum", f"{root}/data/.requorum")
    assert (layout.wal_work, layout.wal_apart) == (f"{root}/data/member/wal/.requorum", True)


def _db_is_a_link(root: Path) -> None:
    _link(root, "member/snap/db", "disk/db")


def _wal_is_a_broken_link(root: Path) -> None:
    _link(root, "member/wal", "disk/wal")
    subprocess.run(["umount", root / "disk"], check=True, timeout=10)


def _read_only(root: Path) -> None:
    _mount("--bind", root / "data", root / "data")
    _mount("-o", "remount,bind,ro", root / "data")


@pytest.mark.root
@pytest.mark.parametrize(
    ("obstruct", "message", "remedy"),
    [
        (_db_is_a_link, "member/snap/db is a symlink to", "cp -p --remove-destination"),
        (_wal_is_a_broken_link, "member/wal is a symlink to", "mount the disk"),
        (_read_only, "is on a read-only file system", "remount,rw"),
    ],
)
def test_obstacle_is_reported_with_a_remedy(
    host: Connection, root: Path, obstruct: Callable[[Path], None], message: str, remedy: str
) -> None:
    obstruct(root)
    layout = _read_layout(host, root)
    assert message in layout.obstacle
    assert remedy in layout.remedy
    assert layout.read_only is (obstruct is _read_only)


@pytest.mark.root
@pytest.mark.parametrize("obstruct", [_db_is_a_link, _read_only])
def test_suggested_command_removes_the_obstacle(host: Connection, root: Path, obstruct: Callable[[Path], None]) -> None:
    obstruct(root)
    command = _read_layout(host, root).remedy.split("`")[-2]  # the last command in backticks
    subprocess.run(["/bin/sh", "-ec", command], check=True, timeout=10)
    assert not (root / "data/member/snap/db").is_symlink()
    assert _read_layout(host, root).obstacle == ""


@pytest.mark.root
def test_immutable_flag_is_an_obstacle_only_on_etcd_files(root: Path) -> None:
    (root / "data" / "etcd.yaml").write_text("name: m1\n")
    for name, reported in (("etcd.yaml", False), ("member/snap/db", True), ("member/wal", True)):
        path = root / "data" / name
        subprocess.run(["chattr", "+i", path], check=True, timeout=10)
        try:
            assert ("chattr" in _read_layout(LocalConnection(), root).remedy) is reported
        finally:
            subprocess.run(["chattr", "-i", path], check=True, timeout=10)
