"""etcd binaries that are missing, have the wrong version, or hang."""

import contextlib
import os
from pathlib import Path

import pytest

from tests.fixtures import archive, store

from . import clusters
from .clusters import Cluster
from .process import Requorum, warning_codes

NAMES = ("etcd", "etcdctl", "etcdutl")


@pytest.fixture(scope="module")
def crashed_one(binaries_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """The stored cluster of one that etcd 3.5 wrote, whichever etcd the tests run on."""
    root = tmp_path_factory.mktemp("solo") / "cluster"
    return clusters.from_fixture(archive.unpack(store.path_of("solo", "3.5"), root, binaries_dir), "solo")


def _install_scripts(directory: Path, **scripts: str) -> Path:
    """Create a directory of executable scripts."""
    directory.mkdir()
    for name, script in scripts.items():
        (directory / name).write_text(script)
        (directory / name).chmod(0o755)
    return directory


def _version_script(version: str) -> str:
    return f"#!/bin/sh\necho etcd Version: {version}\n"


def _wrapper_script(etcd_dir: Path, name: str) -> str:
    return f'#!/bin/sh\nexec "{etcd_dir}/{name}" "$@"\n'


def test_missing_binary_is_named(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    for count in range(2):
        directory = _install_scripts(
            tmp_path / str(count), **{name: _version_script("3.5.30") for name in NAMES[:count]}
        )
        ended = requorum("plan", "-i", one.inventory, "--etcd-dir", directory, code=1)
        assert f"{NAMES[count]} was not found" in ended.err
        assert ended.hint


@pytest.mark.slow
def test_only_the_same_or_next_minor_version_is_accepted(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    """Starting 3.6 on data from 3.5 is etcd's normal upgrade path."""
    before = one.disks()
    for version in ("3.4.35", "3.7.1"):
        directory = _install_scripts(tmp_path / version, **dict.fromkeys(NAMES, _version_script(version)))
        ended = requorum.fails("version-mismatch", "plan", "-i", one.inventory, "--etcd-dir", directory)
        assert "etcdctl 3.5" in ended.hint
    directory = _install_scripts(tmp_path / "3.6.1", **dict.fromkeys(NAMES, _version_script("3.6.1")))
    assert "minor-upgrade" in warning_codes(requorum.json("plan", "-i", one.inventory, "--etcd-dir", directory))
    mixed = _install_scripts(
        tmp_path / "mixed", **dict.fromkeys(NAMES, _version_script("3.5.30")) | {"etcdutl": _version_script("3.6.1")}
    )
    requorum("plan", "-i", one.inventory, "--etcd-dir", mixed, code=0)
    assert one.disks() == before


def test_rebuild_refuses_an_older_minor_version(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    directory = _install_scripts(tmp_path / "programs", **dict.fromkeys(NAMES, _version_script("3.4.35")))
    requorum.fails("version-mismatch", "rebuild", one.data, "-o", tmp_path / "out.db", "--etcd-dir", directory)
    assert not (tmp_path / "out.db").exists()


@pytest.mark.parametrize(
    "script", ["", "#!/bin/sh\nexit 3\n", "#!/bin/sh\nkill -9 $$\n", "#!/no/such/shell\n", "\x7fELF..."]
)
def test_broken_binary_is_named(requorum: Requorum, one: Cluster, tmp_path: Path, script: str) -> None:
    directory = _install_scripts(tmp_path / "programs", **dict.fromkeys(NAMES, script))
    assert str(directory / "etcd") in requorum("plan", "-i", one.inventory, "--etcd-dir", directory, code=1).err


def _sleeping(seconds: str) -> list[str]:
    """Return the PIDs of the processes that are running ``sleep SECONDS``."""
    pids = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process has exited
            if Path("/proc", pid, "cmdline").read_bytes() == f"sleep\0{seconds}\0".encode():
                pids.append(pid)
    return pids


@pytest.mark.etcd
@pytest.mark.slow
def test_hung_binary_times_out_and_its_children_are_killed(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    """The exit code is 1 before the run starts, and 7 at the fence step."""
    hung = _install_scripts(tmp_path / "dumb", **dict.fromkeys(NAMES, "#!/bin/sh\nsleep 61.23\n"))
    slow = _install_scripts(
        tmp_path / "slow",
        etcd='#!/bin/sh\n[ "$1" = --version ] && echo etcd Version: 3.5.30 || sleep 61.24\n',
        etcdctl=_wrapper_script(one.etcd_dir, "etcdctl"),
        etcdutl=_wrapper_script(one.etcd_dir, "etcdutl"),
    )
    before, configs = one.disks(), one.configs()
    planning = requorum.start("plan", "-i", one.inventory, "--etcd-dir", hung)
    fencing = requorum.start("recover", "-i", one.inventory, "--etcd-dir", slow, *one.yes)
    ended = requorum.end(planning, code=1, seconds=30)
    assert "timed out after 10 s" in ended.err
    assert "timed out after 10 s" in requorum.end(fencing, code=7, seconds=30).err
    assert one.disks() == before
    requorum("rollback", requorum.run_name(), *one.yes, code=0)
    assert one.configs() == configs
    assert not _sleeping("61.23") + _sleeping("61.24"), "a child of the hung binary is still running"
