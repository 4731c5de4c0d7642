"""On a host without Python, scripts share a few root shells, and stay as separate as if each had its own."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from requorum.base.errors import RequorumError
from requorum.hosts.connection import Connections
from requorum.hosts.rpc import validation
from requorum.hosts.rpc.client import ConnectionLost
from requorum.hosts.shell.root_shells import ScriptTimedOut
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import commands, files, net
from tests.cli.process import wait_until
from tests.cli.slow_hosts import SlowHosts

SPECIAL_CHARACTERS = "it's a \\' \\\\ $HOME `x` \"y\" %s\n\\n * é\n"


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    stand_ins = SlowHosts(tmp_path / "bin", python=False)
    monkeypatch.setenv("PATH", stand_ins.path)
    return stand_ins


@pytest.fixture
def notices():
    return []


@pytest.fixture
def host(hosts, notices):
    with Connections({"node1": Address(host="node1")}, notify=notices.append) as connections:
        yield connections["node1"]


@pytest.fixture
def shell(host):
    assert not host.has_python
    return host._connect()


@pytest.mark.slow
def test_the_number_of_sudo_calls_does_not_grow_with_the_commands(hosts, host, notices, tmp_path):
    hosts.break_dns()
    for number in range(10):
        host.call(files.write_durably, tmp_path / "file", b"%d" % number)
        assert host.call(files.read_file, tmp_path / "file") == b"%d" % number
    assert hosts.sudo_calls == 2, "the connection's own session, and one shell"
    assert host.call(commands.run, ["true"], seconds=60).err == ""
    assert len(notices) == 1


def test_arguments_input_and_output_pass_through_unchanged(shell):
    data = bytes(range(256)) + os.urandom(1 << 20) + b"\n\n"
    assert shell.sh("sha256sum >/dev/null", data=data) == (0, b"", "")
    assert shell.sh('printf %s "$1" "$2"; cat; echo odd >&2; exit 7', SPECIAL_CHARACTERS, "", data=data[:999]) == (
        7,
        SPECIAL_CHARACTERS.encode() + data[:999],
        "odd",
    )
    assert shell.sh("head -c 3000000 /dev/zero")[1] == bytes(3000000)


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("cd /proc; umask 777; x=1; export x; exit 255", (255, b"")),
        ("if then", (2, b"")),
        ("kill -9 $$", (137, b"")),
        ("(sleep 0.1; echo late) & exit 0", (0, b"late\n")),
        ("yes | head -n 200000 >&2", (0, b"")),
    ],
)
def test_a_script_does_not_affect_the_next(hosts, shell, script, expected):
    """Each script leaves its input unread, and that input looks like a request to the shared shell."""
    state = 'pwd; umask; echo "$x"; cat'
    before = shell.sh(state)
    assert shell.sh(script, data=b"mark\n0\necho wrong\n" * 20000)[:2] == expected
    assert shell.sh(state) == before
    assert hosts.sudo_calls == 2


def test_files_are_streamed_through_the_same_shell(hosts, host, tmp_path, monkeypatch):
    """A stream has no size limit, and its unread part does not leak into the next script's output."""
    monkeypatch.setattr(validation, "MAX_BYTES", 1000)
    data = os.urandom(3 << 20)
    (tmp_path / "file").write_bytes(data)
    for offset in (0, len(data) - 5, len(data)):
        with host.read_from(str(tmp_path / "file"), offset) as stream:
            assert stream.read() == data[offset:]
    with host.read_from(str(tmp_path / "file"), len(data) - 500) as stream:
        assert stream.read(1) == data[-500:-499]
    with pytest.raises(RequorumError), host.read_from(str(tmp_path / "missing"), 0) as stream:
        assert stream.read() == b""
    assert host.call(files.read_size, tmp_path / "file") == len(data)
    assert hosts.sudo_calls == 2


def test_a_long_script_does_not_hold_up_the_others(hosts, host, shell, tmp_path):
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    with ThreadPoolExecutor(2) as pool:
        reader = pool.submit(shell.check_output, 'cat "$1"', fifo, seconds=60)
        writer = pool.submit(shell.check_output, 'echo met > "$1"', fifo, seconds=60)
        assert (reader.result(), writer.result()) == ("met\n", "")
    assert hosts.sudo_calls == 3


def test_too_much_output_fails_only_that_script(shell, monkeypatch):
    monkeypatch.setattr(validation, "MAX_BYTES", 1000)
    assert len(shell.sh("head -c 1000 /dev/zero")[1]) == 1000
    for script in ("head -c 1001 /dev/zero", "yes"):
        with pytest.raises(RequorumError) as caught:
            shell.sh(script)
        assert not isinstance(caught.value, ConnectionLost)
        assert shell.check_output("echo next") == "next\n"


def test_a_shell_that_dies_is_a_lost_connection_and_is_replaced(host, shell):
    (session,) = shell._shells._idle
    with pytest.raises(ConnectionLost):
        shell.sh('kill -9 "$1"', session.process.pid)
    assert host.call(net.read_clock) > 0


@pytest.mark.slow
def test_next_call_waits_for_a_timed_out_script(host, shell, notices, tmp_path):
    host.hold(str(tmp_path / "hold"))
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(ScriptTimedOut):
        shell.sh('read x < "$1/fifo"; : > "$1/ended"', tmp_path, seconds=1)
    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(host.call, files.check_exists, tmp_path / "ended")
        try:
            wait_until(lambda: notices or ended.done(), "the wait is announced", 60)
        finally:
            (tmp_path / "fifo").write_text("\n")
        assert ended.result()


@pytest.mark.slow
def test_only_a_connection_that_holds_the_same_path_is_waited_for(hosts, host, notices, tmp_path):
    """The other process first simulates a command on another cluster, and then one on the same member."""
    script = (
        "import sys; from requorum.hosts.ssh.address import Address; from requorum.hosts.connection import Connections\n"
        "with Connections({'node1': Address(host='node1')}) as hosts:\n"
        "    hosts['node1'].hold(sys.argv[1]); print(flush=True); sys.stdin.read()"
    )
    their_path = str(tmp_path / "theirs")
    argv = [sys.executable, "-c", script, their_path]
    with ThreadPoolExecutor(1) as pool, subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout.readline()
        locking = pool.submit(host.hold, str(tmp_path / "ours"))
        wait_until(lambda: notices or locking.done(), "the other path is held", 60)
        assert notices == []
        locking = pool.submit(host.hold, their_path)
        wait_until(lambda: notices or locking.done(), "the wait is announced", 60)
        assert not locking.done()
    locking.result()
