"""Where a member's files lie is found through links and mounts, by our own code and by plain shell alike."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from requorum.etcdfiles import datadir
from requorum.evidence.model import DiskLayout
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import mounts
from requorum.survey.member import shell_fallback
from requorum.survey.readers import disk_layout

from .test_hosts import _open

pytestmark = pytest.mark.timeout(180)
shell_fallback.register()

SEGMENT = "0000000000000000-0000000000000000"


@pytest.fixture(params=["python", "shell"])
def host(request: pytest.FixtureRequest) -> Connection:
    """This machine, called in both ways."""
    return LocalConnection() if request.param == "python" else Shell("here", _open)


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    """A folder with a data dir and a disk of its own; what was mounted is unmounted."""
    made = tmp_path / "it's $HOME"
    for name in (f"wal/{SEGMENT}.wal", "snap/db"):
        path = made / "data" / "member" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"x" * 10000)
    (made / "disk").mkdir()
    _mount("-t", "tmpfs", "-o", "size=8m", "tmpfs", made / "disk")
    yield made
    points = [line.split()[1].replace("\\040", " ") for line in Path("/proc/mounts").read_text().splitlines()]
    for point in reversed([point for point in points if point.startswith(str(made))]):
        subprocess.run(["umount", "-l", point], check=True, timeout=10)


def _mount(*words: str | Path) -> None:
    subprocess.run(["mount", *words], check=True, timeout=10)


def _place(host: Connection, root: Path) -> DiskLayout:
    place = host.call(disk_layout.read_layout, datadir.layout_of(str(root / "data")))
    assert isinstance(place, DiskLayout)
    return place


def _link(root: Path, part: str, target: str) -> None:
    """Move a part of the data dir, and leave a link."""
    subprocess.run(["mv", root / "data" / part, root / target], check=True, timeout=10)
    (root / "data" / part).symlink_to(root / target)


@pytest.mark.root
def test_the_usual_place(host: Connection, root: Path) -> None:
    """What a run keeps lies beside the data dir, the log with the rest."""
    place = _place(host, root)
    work = f"{root}/data.requorum"
    assert (place.data_dir, place.snap_dir, place.wal_dir) == (
        *(f"{root}/data{part}" for part in ("", "/member/snap", "/member/wal")),
    )
    assert (place.work, place.snap_work, place.wal_work, place.wal_apart) == (work, work, work, False)
    assert (place.obstacle, place.read_only, place.wal_fixed) == ("", False, False)
    assert 20000 <= place.used <= 40000


@pytest.mark.root
@pytest.mark.parametrize(
    ("part", "target", "snap_work", "wal_work", "apart"),
    [
        ("member", "other", "data.requorum", "data.requorum", False),
        ("member", "disk/m1", "disk/m1.requorum", "disk/m1.requorum", False),
        ("member/snap", "disk/snap", "disk/snap.requorum", "data.requorum", True),
        ("member/wal", "disk/wal", "data.requorum", "disk/wal.requorum", True),
        ("member/wal", "log", "data.requorum", "log.requorum", True),
        ("member/wal", "data/log", "data.requorum", "data.requorum", True),
    ],
)
def test_links(
    host: Connection, root: Path, part: str, target: str, snap_work: str, wal_work: str, apart: bool
) -> None:
    """Work folders lie on the file system to which a link leads, beside the folder there."""
    _link(root, part, target)
    place = _place(host, root)
    assert place.work == f"{root}/data.requorum"
    assert (place.snap_work, place.wal_work) == (f"{root}/{snap_work}", f"{root}/{wal_work}")
    assert (place.wal_apart, place.wal_fixed, place.obstacle) == (apart, part == "member/wal", "")
    assert place.used >= 20000


@pytest.mark.root
def test_bind_mounts(host: Connection, root: Path) -> None:
    """Nothing can be renamed out of one, though it is on the same device: what is set aside stays within."""
    for part in ("data", "data/member/wal"):
        _mount("--bind", root / part, root / part)
    place = _place(host, root)
    assert (place.work, place.snap_work) == (f"{root}/data/.requorum", f"{root}/data/.requorum")
    assert (place.wal_work, place.wal_apart) == (f"{root}/data/member/wal/.requorum", True)


def _db_is_a_link(root: Path) -> None:
    _link(root, "member/snap/db", "disk/db")


def _wal_leads_nowhere(root: Path) -> None:
    _link(root, "member/wal", "disk/wal")
    subprocess.run(["umount", root / "disk"], check=True, timeout=10)


def _read_only(root: Path) -> None:
    _mount("--bind", root / "data", root / "data")
    _mount("-o", "remount,bind,ro", root / "data")


@pytest.mark.root
@pytest.mark.parametrize(
    ("spoil", "said", "remedy"),
    [
        (_db_is_a_link, "member/snap/db is a symlink to", "cp -p --remove-destination"),
        (_wal_leads_nowhere, "member/wal is a symlink to", "mount the disk"),
        (_read_only, "is on a read-only file system", "remount,rw"),
    ],
)
def test_obstacles(host: Connection, root: Path, spoil: Callable[[Path], None], said: str, remedy: str) -> None:
    """What keeps a run from moving a member's files is named, with what to do."""
    spoil(root)
    place = _place(host, root)
    assert said in place.obstacle
    assert remedy in place.remedy
    assert place.read_only is (spoil is _read_only)


@pytest.mark.root
@pytest.mark.parametrize("spoil", [_db_is_a_link, _read_only])
def test_what_is_to_be_typed_works(host: Connection, root: Path, spoil: Callable[[Path], None]) -> None:
    """As it stands."""
    spoil(root)
    command = _place(host, root).remedy.split("`")[-2]  # the last command in backticks
    subprocess.run(["/bin/sh", "-ec", command], check=True, timeout=10)
    assert not (root / "data/member/snap/db").is_symlink()
    assert _place(host, root).obstacle == ""


@pytest.mark.root
def test_a_file_that_may_not_be_changed(root: Path) -> None:
    """``chattr +i`` protects a db from us, too, until it is taken away; on what is not etcd's it does not matter."""
    (root / "data" / "etcd.yaml").write_text("name: m1\n")
    for name, named in (("etcd.yaml", False), ("member/snap/db", True), ("member/wal", True)):
        path = root / "data" / name
        subprocess.run(["chattr", "+i", path], check=True, timeout=10)
        try:
            assert ("chattr" in _place(LocalConnection(), root).remedy) is named
        finally:
            subprocess.run(["chattr", "-i", path], check=True, timeout=10)


FSTAB = """# /etc/fstab
UUID=1  /                   ext4  defaults  0 1
UUID=2  /var/lib/etcd       xfs   noatime   0 2
UUID=3  /srv/my\\040wal      xfs   nofail    0 2
UUID=4  /mnt/usb            vfat  noauto,ro 0 0
UUID=5  none                swap  sw        0 0
"""


@pytest.mark.parametrize(
    ("path", "mounted", "wanted"),
    [
        ("/var/lib/etcd/member/snap", "/", "/var/lib/etcd"),
        ("/srv/my wal", "/", "'/srv/my wal'"),
        ("/var/lib/etcd/member/snap", "/var/lib/etcd", ""),
        ("/var/lib/etcd-events/member/snap", "/", ""),
        ("/mnt/usb/wal", "/", ""),
    ],
)
def test_a_disk_that_was_not_mounted(path: str, mounted: str, wanted: str) -> None:
    """Where one should be, an empty folder is no lost disk."""
    folder = disk_layout.Directory(path=path, volume=f"64769 {mounted}", root=False, linked=False)
    obstacle = disk_layout.missing_mount([folder], mounts.parse_fstab(FSTAB))
    assert (obstacle.remedy.startswith(f"run `mount {wanted}`, then") if obstacle else wanted == "") is True
