"""Cleanup deletes the files of etcd and of the run, and keeps others, in Python and in the shell fallback."""

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.ssh import client
from requorum.hosts.system import cleanup

pytestmark = pytest.mark.timeout(180)

SEGMENT = "0000000000000000-0000000000000000"
ETCD_FILES = (
    *(f"member/snap/{name}" for name in ("db", "db.tmp.123", "tmp42", f"{SEGMENT}.snap", f"{SEGMENT}.snap.broken")),
    *("member/snap/0000000000000abc.snap.db", f"member/wal/{SEGMENT}.wal", f"member/wal/{SEGMENT}.wal.broken"),
    *("member/wal/0.tmp", "member/.touch", "fixtures/client/cert.pem", "fixtures/peer/key.pem"),
)
UNRELATED_FILES = (
    *("snapshot.db", "backup/2024 01.db", "etcd.env", "member/snap/saved.db", "member/snap/db.bak", "member/notes"),
    *("member.bak/snap/db", f"member.bak/wal/{SEGMENT}.wal", "it's $HOME", ".hidden", "fixtures/ca.pem"),
)


def _open(script: str, args: Sequence[str]) -> client.Session:
    return client.Session(["sh", "-c"], client.as_root(script, args, password=False), "")


@pytest.fixture(params=["python", "shell"])
def host(request: pytest.FixtureRequest) -> Connection:
    """A connection to this machine, through Python or the shell fallbacks."""
    return LocalConnection() if request.param == "python" else Shell("here", _open)


@pytest.fixture
def run(tmp_path: Path) -> Path:
    """A run's work directory next to a data dir, under a path with special characters."""
    directory = tmp_path / "it's a $HOME" / "data.requorum" / "20260101-000000-abcd"
    directory.mkdir(parents=True)
    (directory.parent.parent / "data").mkdir()
    return directory


def _create_files(directory: Path, names: Sequence[str], content: str = "x") -> None:
    for name in names:
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)


def _remove(host: Connection, run: Path) -> tuple[str, ...]:
    data = run.parent.parent / "data"
    return host.call(cleanup.remove_run, run, data, data / "member" / "wal")


def test_etcd_and_run_files_are_removed_idempotently(host: Connection, run: Path) -> None:
    for tree in cleanup.TREES:
        _create_files(run / tree, ETCD_FILES)
    _create_files(run / "old-wal", (f"{SEGMENT}.wal", "1.tmp"))
    _create_files(run, ("plan.json", "journal.jsonl", "source.db", "bench/data/member/snap/db", "tools/etcd", ".made"))
    (run.parent / "lock.json").write_text("{}")
    assert _remove(host, run) == ()
    assert os.listdir(run.parent) == ["lock.json"]
    assert _remove(host, run) == ()


@pytest.mark.parametrize("tree", cleanup.TREES)
def test_unrelated_files_are_kept_and_listed(host: Connection, run: Path, tree: str) -> None:
    _create_files(run / tree, (*ETCD_FILES, *UNRELATED_FILES))
    _create_files(run, ("plan.json",))
    assert _remove(host, run) == tuple(sorted(str(run / tree / name) for name in UNRELATED_FILES))
    remaining = sorted(str(path.relative_to(run / tree)) for path in (run / tree).rglob("*") if path.is_file())
    assert remaining == sorted(UNRELATED_FILES)
    assert os.listdir(run) == [tree]


def test_only_wal_files_are_removed_from_a_separate_wal_dir(host: Connection, run: Path) -> None:
    _create_files(run / "old-wal", (f"{SEGMENT}.wal", f"{SEGMENT}.wal.broken", "0.tmp", "db", "README"))
    assert _remove(host, run) == tuple(str(run / "old-wal" / name) for name in ("README", "db"))


def test_copy_is_removed_only_if_the_data_dir_has_an_identical_regular_file(host: Connection, run: Path) -> None:
    data = run.parent.parent / "data"
    _create_files(run / "copy", ("same", "other", "behind a link"))
    _create_files(data, ("same",))
    _create_files(data, ("other",), "y")
    (data / "behind a link").symlink_to(data / "same")
    assert _remove(host, run) == (str(run / "copy" / "behind a link"), str(run / "copy" / "other"))
    assert (data / "same").read_text() == "x"


def test_symlinks_are_not_followed(host: Connection, run: Path, tmp_path: Path) -> None:
    """A symlink at one of etcd's paths is itself removed. An unrelated symlink is kept and listed."""
    outside = tmp_path / "outside"
    _create_files(outside, (f"{SEGMENT}.wal", "db"))
    (run / "old" / "member").mkdir(parents=True)
    (run / "old" / "member" / "wal").symlink_to(outside)
    (run / "old" / "mine").symlink_to(outside)
    (run / "new").symlink_to(outside)
    assert _remove(host, run) == (str(run / "old" / "mine"),)
    assert sorted(os.listdir(outside)) == [f"{SEGMENT}.wal", "db"]
    assert not (run / "new").is_symlink()
