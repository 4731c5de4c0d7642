"""Host functions behave the same in Python and in their shell fallbacks."""

import os
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from requorum.hosts import transfer
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.shell.connection import Shell
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client
from requorum.hosts.ssh.client import Opener
from requorum.hosts.system import append_only, commands, files, mounts, net, processes

pytestmark = pytest.mark.timeout(180)
SCANS_PROC = pytest.mark.parametrize("host", ["python", pytest.param("shell", marks=pytest.mark.slow)], indirect=True)
"""The shell fallback starts programs for each process on the machine."""


def open_local_session(script: str, args: Sequence[str]) -> client.Session:
    """Start a script locally, with the wrapper that is used over ssh."""
    return client.Session(["sh", "-c"], client.as_root(script, args, password=False), "")


@pytest.fixture(params=["python", "shell"])
def host(request: pytest.FixtureRequest) -> Iterator[Connection]:
    """A connection to this machine, through Python or the shell fallbacks."""
    connection = (
        LocalConnection()
        if request.param == "python"
        else Shell("here", open_local_session, RootShells("here", open_local_session))
    )
    yield connection
    connection.close()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory with a space, a quote and a dollar sign in its name."""
    path = tmp_path / "it's a $HOME"
    path.mkdir()
    return path


def mode(path: Path) -> int:
    """Return a file's permission bits."""
    return stat.S_IMODE(path.stat().st_mode)


def test_read_file_returns_exact_bytes_and_rejects_special_files(host: Connection, directory: Path) -> None:
    raw = bytes(range(256)) * 500
    (directory / "a").write_bytes(raw)
    assert host.call(files.read_file, directory / "a") == raw
    with pytest.raises(FileNotFoundError):
        host.call(files.read_file, directory / "b")
    os.mkfifo(directory / "pipe")
    for special in (directory, directory / "pipe"):
        with pytest.raises(OSError):
            host.call(files.read_file, special)
    assert host.call(files.read_tail, directory / "a", 0) == b""


def test_read_file_reads_proc_files(host: Connection) -> None:
    """A file in /proc reports no size, and cannot be read in large chunks."""
    name = Path("/proc/sys/kernel/hostname")
    assert host.call(files.read_file, name) == name.read_bytes()


def test_read_head_returns_only_the_requested_bytes(host: Connection, directory: Path) -> None:
    (directory / "a").write_bytes(b"#!/bin/sh\nexit\n")
    assert host.call(files.read_head, directory / "a", 2) == b"#!"
    with pytest.raises(OSError):
        host.call(files.read_head, directory / "b", 2)


def test_find_local_names_excludes_other_hosts(host: Connection) -> None:
    names = ["localhost", "192.0.2.1", "127.0.0.1", "no-such-host.invalid"]
    assert host.call(net.find_local_names, names) == ("localhost", "127.0.0.1")
    assert host.call(net.find_local_names, []) == ()


def test_unresolvable_names_are_listed_and_ip_addresses_are_skipped(host: Connection) -> None:
    assert host.call(net.find_unresolvable, ["localhost", "no-such-host.invalid", "-bad"]) == (
        "no-such-host.invalid",
        "-bad",
    )
    assert host.call(net.find_unresolvable, []) == ()
    urls = ["https://a.b:2380", " http://[::1]:2380", "http://10.0.0.1:1", "unix:///x", "http://a.b:1", "http://[x"]
    assert net.host_names(urls) == ("a.b",)


def test_read_tail_returns_only_whole_lines(host: Connection, directory: Path) -> None:
    path = directory / "log"
    path.write_bytes(b"one\ntwo\nthree\n")
    for size, expected_size in ((20, 14), (14, 14), (13, 10), (10, 10), (9, 6), (6, 6), (5, 0)):
        assert host.call(files.read_tail, path, size) == path.read_bytes()[14 - expected_size :], size


def test_write_durably_sets_the_mode_and_leaves_no_temporary_file(host: Connection, directory: Path) -> None:
    target = directory / "a"
    target.write_bytes(b"old")
    host.call(files.write_durably, target, b"new\0\n", 0o644)
    assert (target.read_bytes(), mode(target)) == (b"new\0\n", 0o644)
    host.call(files.write_durably, directory / "b", b"")
    assert (mode(directory / "b"), sorted(os.listdir(directory))) == (0o600, ["a", "b"])


@pytest.mark.root
def test_write_with_metadata_copies_owner_and_mode(host: Connection, directory: Path) -> None:
    (directory / "old").write_bytes(b"x" * 100)
    (directory / "old").chmod(0o640)
    os.chown(directory / "old", 12, 34)
    host.call(files.write_with_metadata, directory / "new", b"short", directory / "old")
    metadata = (directory / "new").stat()
    assert ((directory / "new").read_bytes(), mode(directory / "new")) == (b"short", 0o640)
    assert (metadata.st_uid, metadata.st_gid) == (12, 34)


def test_create_exclusively_keeps_an_existing_file(host: Connection, directory: Path) -> None:
    assert host.call(files.create_exclusively, directory / "lock", b"first") is True
    assert host.call(files.create_exclusively, directory / "lock", b"second") is False
    assert ((directory / "lock").read_bytes(), os.listdir(directory)) == (b"first", ["lock"])


def test_rename_never_overwrites_even_a_dangling_symlink(host: Connection, directory: Path) -> None:
    (directory / "a").write_bytes(b"a")
    (directory / "there").symlink_to("nowhere")
    with pytest.raises(FileExistsError):
        host.call(files.rename_durably, directory / "a", directory / "there")
    with pytest.raises(FileNotFoundError):
        host.call(files.rename_durably, directory / "none", directory / "b")
    host.call(files.rename_durably, directory / "a", directory / "b")
    assert sorted(os.listdir(directory)) == ["b", "there"]


def test_list_dir_includes_hidden_names_and_accepts_a_missing_directory(host: Connection, directory: Path) -> None:
    for name in (".hidden", "b", "a", "lost+found"):
        (directory / name).mkdir()
    assert sorted(host.call(files.list_dir, directory)) == [".hidden", "a", "b", "lost+found"]
    assert host.call(files.list_dir, directory / "none") == []
    assert [host.call(files.check_exists, directory / name) for name in ("a", "c")] == [True, False]


def test_directories_are_created_private_and_removed_idempotently(host: Connection, directory: Path) -> None:
    deep = directory / "x" / "y"
    host.call(files.make_dir, deep)
    host.call(files.make_dir, deep)
    assert (mode(deep), mode(deep.parent)) == (0o700, 0o700)
    (deep / "f").write_bytes(b"")
    host.call(files.remove_if_empty, deep)
    assert deep.is_dir()
    host.call(files.remove_created, directory / "x")
    host.call(files.remove_created, directory / "x")
    assert os.listdir(directory) == []


def test_original_config_is_saved_once_and_restored_only_by_its_run(host: Connection, directory: Path) -> None:
    path = directory / "etcd.env"
    path.write_bytes(b"original")
    host.call(files.keep_original, path, "r1")
    host.call(files.write_durably, path, b"changed")
    host.call(files.keep_original, path, "r1")
    assert files.aside_path(path, "r1").read_bytes() == b"original"
    host.call(files.restore_original, path, "r2")
    assert path.read_bytes() == b"changed"
    host.call(files.restore_original, path, "r1")
    host.call(files.restore_original, path, "r1")
    assert (path.read_bytes(), os.listdir(directory)) == (b"original", ["etcd.env"])
    files.keep_original(path, "r3")
    path.unlink()
    assert host.call(files.locate_config, path) == files.aside_path(path, "r3")


def test_transfer_finishes_only_with_the_right_checksum(host: Connection, directory: Path) -> None:
    (directory / "source").write_bytes(b"0123456789")
    with host.read_from(str(directory / "source"), 4) as reading:
        assert reading.read() == b"456789"
    for piece in (b"0123", b"456789"):
        with host.append_to(str(directory / ".target.part")) as stream:
            stream.write(piece)
    digest = host.call(files.compute_sha256, directory / "source")
    assert (
        host.call(files.read_size_or_zero, directory / ".target.part")
        == host.call(files.read_size, str(directory / "source"))
        == 10
    )
    assert host.call(files.finish_transfer, directory / ".target.part", directory / "target", digest) is True
    assert ((directory / "target").read_bytes(), mode(directory / "target")) == (b"0123456789", 0o600)
    (directory / ".bad.part").write_bytes(b"other")
    assert host.call(files.finish_transfer, directory / ".bad.part", directory / "bad", digest) is False
    assert not (directory / ".bad.part").exists()
    assert host.call(files.read_size_or_zero, directory / ".bad.part") == 0


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A separate file system of 256 KiB."""
    path = tmp_path / "small"
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", path], check=True, timeout=10)
    yield path
    subprocess.run(["umount", "-l", path], check=True, timeout=10)


def test_append_requires_an_existing_directory(host: Connection, directory: Path) -> None:
    assert host.call(append_only.append_if_dir_exists, directory / "journal", b"one\n") is True
    assert host.call(append_only.append_if_dir_exists, directory / "journal", b"two\n") is True
    assert host.call(append_only.append_if_dir_exists, directory / "none" / "journal", b"three\n") is False
    assert (directory / "journal").read_bytes() == b"one\ntwo\n"


@pytest.mark.parametrize("torn", [b"{", b"\0" * 30, b"a line that was cut"])
def test_append_discards_a_torn_last_line(host: Connection, directory: Path, torn: bytes) -> None:
    for before in (b"", b"one\n"):
        (directory / "journal").write_bytes(before + torn)
        assert host.call(append_only.append_if_dir_exists, directory / "journal", b"two\n") is True
        assert (directory / "journal").read_bytes() == before + b"two\n"


def _write_until_full(write: Callable[[], object]) -> int:
    """Call ``write`` until the disk is full, and return the number of successful calls."""
    for number in range(1000):
        try:
            write()
        except OSError:
            return number
    raise AssertionError("the disk never fills")


@pytest.mark.root
def test_append_on_a_full_disk_uses_reserved_space_and_leaves_whole_lines(
    host: Connection, directory: Path, small_disk: Path
) -> None:
    journal, line = small_disk / "journal", b"x" * 999 + b"\n"
    journal.write_bytes(b"")
    host.call(append_only.reserve, journal, 16 << 10)
    assert journal.stat().st_size == 0
    with (small_disk / "filler").open("wb", buffering=0) as filler:
        assert _write_until_full(lambda: filler.write(b"z" * 4096)) > 10
    written = _write_until_full(lambda: host.call(append_only.append_if_dir_exists, journal, line))
    assert written >= 16
    assert journal.read_bytes() == line * written
    with pytest.raises(OSError):
        host.call(append_only.reserve, journal, 1 << 20)


@pytest.mark.root
def test_ownership_is_copied_and_determines_write_access(host: Connection, directory: Path) -> None:
    (directory / "old").mkdir()
    os.chown(directory / "old", 1, 1)
    (directory / "new" / "member").mkdir(parents=True)
    (directory / "new" / "member" / "db").write_bytes(b"")
    host.call(mounts.copy_ownership, directory / "new", directory / "old")
    assert {path.stat().st_uid for path in (directory / "new").rglob("*")} == {1}
    for bits, writable in ((0o700, True), (0o500, False), (0o077, False)):
        (directory / "old").chmod(bits)
        assert host.call(files.check_writable, directory / "old", "daemon") is writable
        assert host.call(files.check_writable, directory / "old", "root") is True
    os.chown(directory / "old", 0, 0)
    for bits, writable in ((0o777, True), (0o770, False)):
        (directory / "old").chmod(bits)
        assert host.call(files.check_writable, directory / "old", "daemon") is writable
    assert host.call(files.check_writable, directory / "old", "nobody-is-called-that") is False


def test_free_space_is_measured_for_a_missing_directory(host: Connection, directory: Path) -> None:
    free = host.call(files.measure_free_space, directory / "none" / "deeper")
    assert abs(free - files.measure_free_space(directory)) < 1 << 30
    host.call(mounts.sync_tree, directory)


def test_commands_get_a_clean_environment_and_distinct_errors(host: Connection, directory: Path) -> None:
    result = host.call(
        commands.run, ["/bin/sh", "-c", 'echo "$A $HOME"; pwd'], seconds=5, env={"A": "a b"}, cwd=str(directory)
    )
    assert result.out == f"a b \n{directory}\n"
    with pytest.raises(commands.ExitedNonZero) as exited:
        host.call(commands.run, ["/bin/sh", "-c", "echo why >&2; exit 3"], seconds=5)
    assert exited.value.detail == "why"
    with pytest.raises(commands.TimedOut):
        host.call(commands.run, ["/bin/sleep", "30"], seconds=0.3)
    with pytest.raises(commands.NotFound):
        host.call(commands.run, ["/none/such"], seconds=5)
    (directory / "tool").write_text("#!/bin/sh\n")
    assert host.call(commands.find_executable, "tool", [directory]) is None
    host.call(files.make_executable, directory / "tool")
    assert host.call(commands.find_executable, "tool", ["/none", directory]) == directory / "tool"


def test_etcd_binaries_and_their_features_are_detected(host: Connection, etcd_dir: Path) -> None:
    assert host.call(binaries.find, [str(etcd_dir)]) == binaries.find([etcd_dir])


@pytest.fixture
def holder(directory: Path) -> Iterator[Callable[..., "subprocess.Popen[bytes]"]]:
    """``holder(open_mode, setup)`` starts a process named etcd that opens a db as ``file``, then runs ``setup``."""
    children: list[subprocess.Popen[bytes]] = []
    program = directory.parent / "etcd"
    program.symlink_to(sys.executable)

    def start(open_mode: str, setup: str = "pass") -> "subprocess.Popen[bytes]":
        (directory / "db").touch()
        code = f"file = open({str(directory / 'db')!r}, {open_mode!r}); {setup}; "
        code += "print('open', flush=True); import time; time.sleep(50)"
        child = subprocess.Popen([program, "-I", "-S", "-c", code], stdout=subprocess.PIPE)
        children.append(child)
        assert child.stdout is not None
        assert child.stdout.readline() == b"open\n"
        return child

    yield start
    for process in children:
        process.kill()
        process.wait(10)
        assert process.stdout is not None
        process.stdout.close()


@SCANS_PROC
def test_writers_are_found_and_stopped_but_readers_are_ignored(
    host: Connection, directory: Path, holder: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    assert host.call(processes.find_holders, [directory]) == ()
    holder("rb")
    assert host.call(processes.find_holders, [directory]) == ()
    child = holder("r+b")
    (writer,) = host.call(processes.find_holders, [directory])
    assert (writer.pid, "etcd" in writer.command) == (child.pid, True)
    assert host.call(processes.stop_holders, [directory]) == (child.pid,)
    assert child.wait(5) == -signal.SIGTERM


@SCANS_PROC
def test_etcd_that_closes_its_files_but_keeps_running_is_killed(
    host: Connection, directory: Path, holder: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    """It would keep its ports, and be mistaken for the next etcd that is started."""
    child = holder("r+b", "import signal; signal.signal(signal.SIGTERM, lambda *_: file.close())")
    assert host.call(processes.stop_holders, [directory], 1.0) == (child.pid,)
    assert child.wait(5) == -signal.SIGKILL


@SCANS_PROC
def test_thread_state_shows_a_suspended_process(
    host: Connection, directory: Path, holder: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    child = holder("r+b")
    child.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WNOWAIT)
    (thread,) = host.call(processes.list_holder_threads, [directory])
    assert (thread.pid, thread.id, thread.state) == (child.pid, child.pid, "T")
    child.send_signal(signal.SIGCONT)
    os.waitid(os.P_PID, child.pid, os.WCONTINUED | os.WNOWAIT)
    (thread,) = host.call(processes.list_holder_threads, [directory])
    assert thread.state != "T"


def test_exiting_process_is_still_identified_by_name(directory: Path) -> None:
    """An exiting process loses its command line before it closes its files, but must still be recognized as etcd."""
    program = directory / "etcd"
    program.symlink_to("/bin/true")
    child = subprocess.Popen([program, "--name", "m1"])
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert processes.read_command_line(child.pid) == "etcd"
    child.wait(5)
    assert processes.read_command_line(child.pid) == ""
    assert processes.read_command_line(0) == "a process in another container"


def test_probe_port_detects_a_listener(host: Connection) -> None:
    import socket

    with socket.create_server(("127.0.0.1", 0)) as server:
        assert host.call(net.probe_port, f"https://127.0.0.1:{server.getsockname()[1]}") is True
        port = server.getsockname()[1]
    assert host.call(net.probe_port, f"https://127.0.0.1:{port}") is False


def test_probe_reaction_tells_silence_from_a_hangup_and_a_refusal(host: Connection) -> None:
    import socket
    import threading

    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"https://127.0.0.1:{server.getsockname()[1]}"
        hangup = threading.Thread(target=lambda: server.accept()[0].close(), daemon=True)
        hangup.start()
        assert host.call(net.probe_reaction, url, 30.0) is True
        hangup.join()
        assert host.call(net.probe_reaction, url, 1.0) is False
    assert host.call(net.probe_reaction, url, 1.0) is None


def test_shell_waits_only_for_scripts_of_other_connections(directory: Path) -> None:

    def opener(tag: str) -> Opener:
        def start(script: str, args: Sequence[str]) -> client.Session:
            return client.Session(["sh", "-c"], client.as_root(script, args, password=False, tag=tag), "")

        return start

    marker = directory / "mark"
    orphan = opener("first")('echo; sleep 1; touch "$1"', [str(marker)])
    orphan.stdin.close()
    assert orphan.stdout.readline(), "the script did not start"
    second = Shell("here", opener("second"))
    second.wait_for_others("second")
    assert marker.exists(), "the second connection did not wait"
    assert orphan.end() == 0
    own_script = opener("second")("echo; exec cat", [])
    assert own_script.stdout.readline(), "the script did not start"
    second.wait_for_others("second")
    assert own_script.process.poll() is None, "the connection waited for its own script"
    own_script.stdin.close()  # killing the outer shell would leave the script running, and block other tests
    assert own_script.end() == 0


def test_timed_out_command_is_killed_with_its_children(host: Connection, directory: Path) -> None:
    """With Python, this includes children that started their own session."""
    prefix = "setsid " if isinstance(host, LocalConnection) else ""
    script = f'{prefix}sleep 987 & echo $! > "$1"; wait'
    with pytest.raises(commands.TimedOut):
        host.call(commands.run, ["sh", "-c", script, "sh", directory / "pid"], seconds=1)
    child = Path("/proc") / (directory / "pid").read_text().strip() / "cmdline"
    deadline = time.monotonic() + 20
    while child.exists() and child.read_bytes():
        assert time.monotonic() < deadline, "the child is still running"
        time.sleep(0.02)


def test_interrupted_copies_resume_from_their_own_offsets(directory: Path) -> None:
    raw = os.urandom(4 * transfer.BLOCK_BYTES)
    (directory / "source").write_bytes(raw)
    arrived = {"behind": 10, "ahead": 3 * transfer.BLOCK_BYTES}
    for name, size in arrived.items():
        files.partial_path(directory / name).write_bytes(raw[:size])
    targets = [(Shell(name, open_local_session), str(directory / name)) for name in arrived]
    progress: list[tuple[str, int]] = []
    digest = files.compute_sha256(directory / "source")
    transfer.copy(
        LocalConnection(),
        str(directory / "source"),
        targets,
        digest,
        lambda name, done, _: progress.append((name, done)),
    )
    assert all((directory / name).read_bytes() == raw for name in arrived)
    assert {name for name, _ in progress} == {*arrived}
    assert all(done >= arrived[name] for name, done in progress)
