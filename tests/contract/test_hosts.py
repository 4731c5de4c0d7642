"""What our functions do on a host, and what plain shell does in their place where there is no Python: the same."""

import os
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from requorum.etcd import binaries
from requorum.hosts import transfer
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client
from requorum.hosts.ssh.client import Opener
from requorum.hosts.system import append_only, commands, files, mounts, net, processes

pytestmark = pytest.mark.timeout(180)
SCANS_PROC = pytest.mark.parametrize("host", ["python", pytest.param("shell", marks=pytest.mark.slow)], indirect=True)
"""The shell fallback starts programs for each process on the machine."""


def _open(script: str, words: Sequence[str]) -> client.Session:
    """A script as it is started on a host, but here."""
    return client.Session(["sh", "-c"], client.as_root(script, words, password=False), "")


@pytest.fixture(params=["python", "shell"])
def host(request: pytest.FixtureRequest) -> Iterator[Connection]:
    """This machine, called in both ways."""
    made = LocalConnection() if request.param == "python" else Shell("here", _open, RootShells("here", _open))
    yield made
    made.close()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with a space, a quote and a dollar in its name."""
    made = tmp_path / "it's a $HOME"
    made.mkdir()
    return made


def mode(path: Path) -> int:
    """The mode of a file."""
    return stat.S_IMODE(path.stat().st_mode)


def test_read(host: Connection, folder: Path) -> None:
    """A file's bytes, whatever they are; what is missing is FileNotFoundError, a folder and a pipe are refused."""
    raw = bytes(range(256)) * 500
    (folder / "a").write_bytes(raw)
    assert host.call(files.read_file, folder / "a") == raw
    with pytest.raises(FileNotFoundError):
        host.call(files.read_file, folder / "b")
    os.mkfifo(folder / "pipe")
    for odd in (folder, folder / "pipe"):
        with pytest.raises(OSError):
            host.call(files.read_file, odd)
    assert host.call(files.read_tail, folder / "a", 0) == b""


def test_read_what_the_kernel_tells(host: Connection) -> None:
    """A file in /proc has no size, and cannot be read in large pieces."""
    name = Path("/proc/sys/kernel/hostname")
    assert host.call(files.read_file, name) == name.read_bytes()


def test_the_beginning_of_a_file(host: Connection, folder: Path) -> None:
    """No more than was asked for; what is missing is an error."""
    (folder / "a").write_bytes(b"#!/bin/sh\nexit\n")
    assert host.call(files.read_head, folder / "a", 2) == b"#!"
    with pytest.raises(OSError):
        host.call(files.read_head, folder / "b", 2)


def test_what_leads_to_the_host_itself(host: Connection) -> None:
    """Its own addresses, and names of them; nobody else's."""
    asked = ["localhost", "192.0.2.1", "127.0.0.1", "no-such-host.invalid"]
    assert host.call(net.find_local_names, asked) == ("localhost", "127.0.0.1")
    assert host.call(net.find_local_names, []) == ()


def test_names_without_an_address(host: Connection) -> None:
    """Those that do not resolve, in their order; nothing is asked of a name server for an address."""
    assert host.call(net.find_unresolvable, ["localhost", "no-such-host.invalid", "-bad"]) == (
        "no-such-host.invalid",
        "-bad",
    )
    assert host.call(net.find_unresolvable, []) == ()
    urls = ["https://a.b:2380", " http://[::1]:2380", "http://10.0.0.1:1", "unix:///x", "http://a.b:1", "http://[x"]
    assert net.host_names(urls) == ("a.b",)


def test_the_end_of_a_file(host: Connection, folder: Path) -> None:
    """Its last lines, as many as fit whole: a line that would be cut is left out."""
    path = folder / "log"
    path.write_bytes(b"one\ntwo\nthree\n")
    for size, left in ((20, 14), (14, 14), (13, 10), (10, 10), (9, 6), (6, 6), (5, 0)):
        assert host.call(files.read_tail, path, size) == path.read_bytes()[14 - left :], size


def test_write(host: Connection, folder: Path) -> None:
    """Whole, with the mode that was asked for, over what was there; nothing is left beside it."""
    target = folder / "a"
    target.write_bytes(b"old")
    host.call(files.write_durably, target, b"new\0\n", 0o644)
    assert (target.read_bytes(), mode(target)) == (b"new\0\n", 0o644)
    host.call(files.write_durably, folder / "b", b"")
    assert (mode(folder / "b"), sorted(os.listdir(folder))) == (0o600, ["a", "b"])


@pytest.mark.root
def test_write_like(host: Connection, folder: Path) -> None:
    """With owner and mode of another file."""
    (folder / "old").write_bytes(b"x" * 100)
    (folder / "old").chmod(0o640)
    os.chown(folder / "old", 12, 34)
    host.call(files.write_with_metadata, folder / "new", b"short", folder / "old")
    made = (folder / "new").stat()
    assert ((folder / "new").read_bytes(), mode(folder / "new")) == (b"short", 0o640)
    assert (made.st_uid, made.st_gid) == (12, 34)


def test_create(host: Connection, folder: Path) -> None:
    """Only one may create a file; the other learns that it is there, and changes nothing."""
    assert host.call(files.create_exclusively, folder / "lock", b"first") is True
    assert host.call(files.create_exclusively, folder / "lock", b"second") is False
    assert ((folder / "lock").read_bytes(), os.listdir(folder)) == (b"first", ["lock"])


def test_rename(host: Connection, folder: Path) -> None:
    """Never over something that is there, a dangling link too."""
    (folder / "a").write_bytes(b"a")
    (folder / "there").symlink_to("nowhere")
    with pytest.raises(FileExistsError):
        host.call(files.rename_durably, folder / "a", folder / "there")
    with pytest.raises(FileNotFoundError):
        host.call(files.rename_durably, folder / "none", folder / "b")
    host.call(files.rename_durably, folder / "a", folder / "b")
    assert sorted(os.listdir(folder)) == ["b", "there"]


def test_names(host: Connection, folder: Path) -> None:
    """What is in a folder, hidden names too; nothing where there is none."""
    for name in (".hidden", "b", "a", "lost+found"):
        (folder / name).mkdir()
    assert sorted(host.call(files.list_dir, folder)) == [".hidden", "a", "b", "lost+found"]
    assert host.call(files.list_dir, folder / "none") == []
    assert [host.call(files.check_exists, folder / name) for name in ("a", "c")] == [True, False]


def test_make_and_remove(host: Connection, folder: Path) -> None:
    """A folder with its parents, closed to others; removed with all in it; what is not there is fine."""
    deep = folder / "x" / "y"
    host.call(files.make_dir, deep)
    host.call(files.make_dir, deep)
    assert (mode(deep), mode(deep.parent)) == (0o700, 0o700)
    (deep / "f").write_bytes(b"")
    host.call(files.remove_if_empty, deep)
    assert deep.is_dir()
    host.call(files.remove_created, folder / "x")
    host.call(files.remove_created, folder / "x")
    assert os.listdir(folder) == []


def test_configuration_kept_aside(host: Connection, folder: Path) -> None:
    """The original stays under another name, once; it is put back as it was, and another run's is not touched."""
    path = folder / "etcd.env"
    path.write_bytes(b"original")
    host.call(files.keep_original, path, "r1")
    host.call(files.write_durably, path, b"changed")
    host.call(files.keep_original, path, "r1")
    assert files.aside_path(path, "r1").read_bytes() == b"original"
    host.call(files.restore_original, path, "r2")
    assert path.read_bytes() == b"changed"
    host.call(files.restore_original, path, "r1")
    host.call(files.restore_original, path, "r1")
    assert (path.read_bytes(), os.listdir(folder)) == (b"original", ["etcd.env"])
    files.keep_original(path, "r3")
    path.unlink()
    assert host.call(files.locate_config, path) == files.aside_path(path, "r3")


def test_transfer(host: Connection, folder: Path) -> None:
    """Bytes are read from an offset and appended; the name comes only with the right sha256."""
    (folder / "source").write_bytes(b"0123456789")
    with host.read_from(str(folder / "source"), 4) as reading:
        assert reading.read() == b"456789"
    for piece in (b"0123", b"456789"):
        with host.append_to(str(folder / ".target.part")) as out:
            out.write(piece)
    digest = host.call(files.compute_sha256, folder / "source")
    assert (
        host.call(files.read_size_or_zero, folder / ".target.part")
        == host.call(files.read_size, str(folder / "source"))
        == 10
    )
    assert host.call(files.finish_transfer, folder / ".target.part", folder / "target", digest) is True
    assert ((folder / "target").read_bytes(), mode(folder / "target")) == (b"0123456789", 0o600)
    (folder / ".bad.part").write_bytes(b"other")
    assert host.call(files.finish_transfer, folder / ".bad.part", folder / "bad", digest) is False
    assert not (folder / ".bad.part").exists()
    assert host.call(files.read_size_or_zero, folder / ".bad.part") == 0


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of its own, with room for a quarter of a megabyte."""
    path = tmp_path / "small"
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", path], check=True, timeout=10)
    yield path
    subprocess.run(["umount", "-l", path], check=True, timeout=10)


def test_journal(host: Connection, folder: Path) -> None:
    """Lines are added only where the folder is there."""
    assert host.call(append_only.append_if_dir_exists, folder / "journal", b"one\n") is True
    assert host.call(append_only.append_if_dir_exists, folder / "journal", b"two\n") is True
    assert host.call(append_only.append_if_dir_exists, folder / "none" / "journal", b"three\n") is False
    assert (folder / "journal").read_bytes() == b"one\ntwo\n"


@pytest.mark.parametrize("torn", [b"{", b"\0" * 30, b"a line that was cut"])
def test_a_torn_line_gives_way(host: Connection, folder: Path, torn: bytes) -> None:
    """What a power cut left half written is cut off before the next line; whole lines stay."""
    for before in (b"", b"one\n"):
        (folder / "journal").write_bytes(before + torn)
        assert host.call(append_only.append_if_dir_exists, folder / "journal", b"two\n") is True
        assert (folder / "journal").read_bytes() == before + b"two\n"


def _as_often_as_it_goes(write: Callable[[], object]) -> int:
    """How often something can be written until the disk is full."""
    for number in range(1000):
        try:
            write()
        except OSError:
            return number
    raise AssertionError("the disk never fills")


@pytest.mark.root
def test_a_line_is_whole_or_is_not_there(host: Connection, folder: Path, small_disk: Path) -> None:
    """On a disk that fills, each line is written whole or not at all, and that is said; what was reserved is nobody else's."""
    journal, line = small_disk / "journal", b"x" * 999 + b"\n"
    journal.write_bytes(b"")
    host.call(append_only.reserve, journal, 16 << 10)
    assert journal.stat().st_size == 0
    with (small_disk / "filler").open("wb", buffering=0) as filler:
        assert _as_often_as_it_goes(lambda: filler.write(b"z" * 4096)) > 10
    written = _as_often_as_it_goes(lambda: host.call(append_only.append_if_dir_exists, journal, line))
    assert written >= 16
    assert journal.read_bytes() == line * written
    with pytest.raises(OSError):
        host.call(append_only.reserve, journal, 1 << 20)


@pytest.mark.root
def test_owners(host: Connection, folder: Path) -> None:
    """A tree gets the owner of a folder; who may write where is told by owner and mode."""
    (folder / "old").mkdir()
    os.chown(folder / "old", 1, 1)
    (folder / "new" / "member").mkdir(parents=True)
    (folder / "new" / "member" / "db").write_bytes(b"")
    host.call(mounts.copy_ownership, folder / "new", folder / "old")
    assert {path.stat().st_uid for path in (folder / "new").rglob("*")} == {1}
    for bits, may in ((0o700, True), (0o500, False), (0o077, False)):
        (folder / "old").chmod(bits)
        assert host.call(files.check_writable, folder / "old", "daemon") is may
        assert host.call(files.check_writable, folder / "old", "root") is True
    os.chown(folder / "old", 0, 0)
    for bits, may in ((0o777, True), (0o770, False)):
        (folder / "old").chmod(bits)
        assert host.call(files.check_writable, folder / "old", "daemon") is may
    assert host.call(files.check_writable, folder / "old", "nobody-is-called-that") is False


def test_room(host: Connection, folder: Path) -> None:
    """Free bytes, for a folder that is still to be made too."""
    free = host.call(files.measure_free_space, folder / "none" / "deeper")
    assert abs(free - files.measure_free_space(folder)) < 1 << 30
    host.call(mounts.sync_tree, folder)


def test_programs(host: Connection, folder: Path) -> None:
    """A program's output, an environment of its own, and its ways of failing, each told apart."""
    done = host.call(
        commands.run, ["/bin/sh", "-c", 'echo "$A $HOME"; pwd'], seconds=5, env={"A": "a b"}, cwd=str(folder)
    )
    assert done.out == f"a b \n{folder}\n"
    with pytest.raises(commands.ExitedNonZero) as ended:
        host.call(commands.run, ["/bin/sh", "-c", "echo why >&2; exit 3"], seconds=5)
    assert ended.value.detail == "why"
    with pytest.raises(commands.TimedOut):
        host.call(commands.run, ["/bin/sleep", "30"], seconds=0.3)
    with pytest.raises(commands.NotFound):
        host.call(commands.run, ["/none/such"], seconds=5)
    (folder / "tool").write_text("#!/bin/sh\n")
    assert host.call(commands.find_executable, "tool", [folder]) is None
    host.call(files.make_executable, folder / "tool")
    assert host.call(commands.find_executable, "tool", ["/none", folder]) == folder / "tool"


def test_tools(host: Connection, etcd_dir: Path) -> None:
    """etcd's programs, and what they can do."""
    assert host.call(binaries.find, [str(etcd_dir)]) == binaries.find([etcd_dir])


@pytest.fixture
def holder(folder: Path) -> Iterator[Callable[..., "subprocess.Popen[bytes]"]]:
    """``holder(mode, then)``: a process called etcd that has a ``file`` of the folder open, and has run some Python."""
    made: list[subprocess.Popen[bytes]] = []
    program = folder.parent / "etcd"
    program.symlink_to(sys.executable)

    def start(how: str, then: str = "pass") -> "subprocess.Popen[bytes]":
        (folder / "db").touch()
        code = f"file = open({str(folder / 'db')!r}, {how!r}); {then}; print('open', flush=True); import time; time.sleep(50)"
        child = subprocess.Popen([program, "-I", "-S", "-c", code], stdout=subprocess.PIPE)
        made.append(child)
        assert child.stdout is not None
        assert child.stdout.readline() == b"open\n"
        return child

    yield start
    for process in made:
        process.kill()
        process.wait(10)
        assert process.stdout is not None
        process.stdout.close()


@SCANS_PROC
def test_holders(host: Connection, folder: Path, holder: Callable[..., "subprocess.Popen[bytes]"]) -> None:
    """Who writes to a folder's files is seen, who only reads them is not; an etcd is stopped, and its end waited for."""
    assert host.call(processes.find_holders, [folder]) == ()
    holder("rb")
    assert host.call(processes.find_holders, [folder]) == ()
    child = holder("r+b")
    (found,) = host.call(processes.find_holders, [folder])
    assert (found.pid, "etcd" in found.command) == (child.pid, True)
    assert host.call(processes.stop_holders, [folder]) == (child.pid,)
    assert child.wait(5) == -signal.SIGTERM


@SCANS_PROC
def test_an_etcd_outlives_its_files(
    host: Connection, folder: Path, holder: Callable[..., "subprocess.Popen[bytes]"]
) -> None:
    """It keeps its ports meanwhile, and would be taken for the one that is started next."""
    child = holder("r+b", "import signal; signal.signal(signal.SIGTERM, lambda *_: file.close())")
    assert host.call(processes.stop_holders, [folder], 1.0) == (child.pid,)
    assert child.wait(5) == -signal.SIGKILL


@SCANS_PROC
def test_threads(host: Connection, folder: Path, holder: Callable[..., "subprocess.Popen[bytes]"]) -> None:
    """Whether a process on a folder's files was stopped is seen."""
    child = holder("r+b")
    child.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WNOWAIT)
    (thread,) = host.call(processes.list_holder_threads, [folder])
    assert (thread.pid, thread.id, thread.state) == (child.pid, child.pid, "T")
    child.send_signal(signal.SIGCONT)
    os.waitid(os.P_PID, child.pid, os.WCONTINUED | os.WNOWAIT)
    (thread,) = host.call(processes.list_holder_threads, [folder])
    assert thread.state != "T"


def test_what_is_ending_has_a_name(folder: Path) -> None:
    """A process that ends loses its command line before its files: an etcd that was stopped is no stranger meanwhile."""
    program = folder / "etcd"
    program.symlink_to("/bin/true")
    child = subprocess.Popen([program, "--name", "m1"])
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert processes.read_command_line(child.pid) == "etcd"
    child.wait(5)
    assert processes.read_command_line(child.pid) == ""
    assert processes.read_command_line(0) == "a process in another container"


def test_ports(host: Connection) -> None:
    """Whether something listens."""
    import socket

    with socket.create_server(("127.0.0.1", 0)) as server:
        assert host.call(net.probe_port, f"https://127.0.0.1:{server.getsockname()[1]}") is True
        port = server.getsockname()[1]
    assert host.call(net.probe_port, f"https://127.0.0.1:{port}") is False


def test_work_that_a_dropped_connection_left_behind(folder: Path) -> None:
    """Without an agent, too: whoever comes next waits for it, and not for its own."""

    def opener(tag: str) -> Opener:
        def start(script: str, words: Sequence[str]) -> client.Session:
            return client.Session(["sh", "-c"], client.as_root(script, words, password=False, tag=tag), "")

        return start

    mark = folder / "mark"
    left = opener("first")('echo; sleep 1; touch "$1"', [str(mark)])
    left.stdin.close()
    assert left.stdout.readline(), "it does not run"
    second = Shell("here", opener("second"))
    second.wait_for_others("second")
    assert mark.exists(), "it did not wait"
    assert left.end() == 0
    mine = opener("second")("echo; exec sleep 300", [])
    assert mine.stdout.readline(), "it does not run"
    second.wait_for_others("second")
    assert mine.process.poll() is None, "it waited for its own"
    mine.process.kill()
    mine.end()


def test_a_program_that_hangs_is_ended_with_its_children(host: Connection, folder: Path) -> None:
    """Those that began a session of their own, too, where there is a Python."""
    own = "setsid " if isinstance(host, LocalConnection) else ""
    script = f'{own}sleep 987 & echo $! > "$1"; wait'
    with pytest.raises(commands.TimedOut):
        host.call(commands.run, ["sh", "-c", script, "sh", folder / "pid"], seconds=1)
    child = Path("/proc") / (folder / "pid").read_text().strip() / "cmdline"
    deadline = time.monotonic() + 20
    while child.exists() and child.read_bytes():
        assert time.monotonic() < deadline, "its child runs on"
        time.sleep(0.02)


def test_copies_that_broke_off_at_different_bytes_go_on(folder: Path) -> None:
    """The one that had come further waits for the other, and nothing is sent twice."""
    raw = os.urandom(4 * transfer.BLOCK_BYTES)
    (folder / "source").write_bytes(raw)
    arrived = {"behind": 10, "ahead": 3 * transfer.BLOCK_BYTES}
    for name, size in arrived.items():
        files.partial_path(folder / name).write_bytes(raw[:size])
    targets = [(Shell(name, _open), str(folder / name)) for name in arrived]
    told: list[tuple[str, int]] = []
    digest = files.compute_sha256(folder / "source")
    transfer.copy(
        LocalConnection(), str(folder / "source"), targets, digest, lambda name, done, _: told.append((name, done))
    )
    assert all((folder / name).read_bytes() == raw for name in arrived)
    assert {name for name, _ in told} == {*arrived}
    assert all(done >= arrived[name] for name, done in told)
