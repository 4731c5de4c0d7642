"""The shell fallbacks handle unusual files and disk errors in the same way as the Python functions."""

import os

import pytest

from requorum.hosts.connection import LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.ssh import client
from requorum.hosts.system import cleanup, files, member_files


def local_shell(setup: str = "") -> Shell:
    """Return a shell connection to this machine that runs ``setup`` before each script."""
    return Shell(
        "m1",
        lambda script, args: client.Session(
            ["sh", "-c"], client.as_root(f"{setup}\n{script}", args, password=False), ""
        ),
    )


@pytest.fixture(params=["python", "shell"])
def host(request):
    return LocalConnection() if request.param == "python" else local_shell()


def test_cleanup_keeps_an_only_copy_that_the_data_dir_links_to(host, tmp_path):
    run, data_dir = tmp_path / "run", tmp_path / "data"
    backup = run / "old/backups/monday.db"
    backup.parent.mkdir(parents=True)
    backup.write_text("only copy")
    data_dir.mkdir()
    (data_dir / "backups").symlink_to(backup.parent)
    for directory in (run / "old", data_dir):
        (directory / "notes").write_text("duplicate")

    assert host.call(cleanup.remove_run, run, data_dir, data_dir / "member/wal") == (str(backup),)
    assert backup.read_text() == "only copy"


def test_exclusive_creation_leaves_no_file_after_a_failed_write(tmp_path):
    with pytest.raises(OSError, match="File too large"):
        local_shell("trap '' XFSZ; ulimit -f 1").call(files.create_exclusively, tmp_path / "lock", bytes(4096))
    assert not list(tmp_path.iterdir())


def test_exclusive_creation_returns_false_only_if_the_file_exists(host, tmp_path):
    assert host.call(files.create_exclusively, tmp_path / "lock", b"first")
    assert not host.call(files.create_exclusively, tmp_path / "lock", b"second")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"first"]
    with pytest.raises(OSError, match="missing"):
        host.call(files.create_exclusively, tmp_path / "missing/lock", b"")


@pytest.mark.parametrize(("mode", "writable"), [(0o1777, True), (0o2773, True), (0o2775, False), (0o755, False)])
def test_special_mode_bits_do_not_affect_write_access(host, tmp_path, mode, writable):
    tmp_path.chmod(mode)
    assert host.call(files.check_writable, tmp_path, str(os.geteuid() + 54321)) is writable


@pytest.mark.parametrize(
    "operation",
    [
        lambda host, root: host.call(member_files.move, root / "source", root / "target", root, wal=False),
        lambda host, root: host.call(member_files.install_tree, root / "source", root / "target"),
        lambda host, root: host.call(member_files.break_hard_links, root / "target", root, wal=False),
    ],
    ids=["move", "install_tree", "break_hard_links"],
)
def test_a_failed_directory_sync_is_an_error(tmp_path, operation):
    for name in ("source", "target"):
        (tmp_path / name).mkdir()
    (tmp_path / "source/db").touch()
    host = local_shell('sync() { case $1 in */target) echo "Input/output error" >&2; return 1;; esac; }')
    with pytest.raises(OSError, match="Input/output error"):
        operation(host, tmp_path)
