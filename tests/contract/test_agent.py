"""What runs on hosts: the code that is sent, alone, in a bare Python, gives the answers that it gives here."""

import ast
import io
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import requorum
from requorum.errors import RequorumError
from requorum.etcd import binaries
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import verify
from requorum.evidence.model import DbEvidence
from requorum.hosts import timeouts
from requorum.hosts.rpc import bundle, codec, validation
from requorum.hosts.rpc.client import Channel, ConnectionLost
from requorum.hosts.ssh import client
from requorum.hosts.system import commands, files, flock, net
from requorum.hosts.timeouts import call_timeout
from requorum.survey.readers import data_dir

pytestmark = pytest.mark.timeout(300)


class Agent:
    """The agent as a process of its own, with nothing of this environment in it."""

    def __init__(self, folder: Path, python: str | Path = sys.executable, first: str = "") -> None:
        self.child = subprocess.Popen(
            [python, "-I", "-S", "-u", "-c", first + bundle.BOOT],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={"PATH": commands.PATH},
            cwd=folder,
        )
        raw = bundle.archive_bytes()
        assert self.child.stdin is not None
        self.child.stdin.write(f"{len(raw)}\n".encode() + raw)
        self.child.stdin.flush()
        self.hello = self.answer()

    def answer(self) -> Any:
        """Its next answer."""
        assert self.child.stdout is not None
        return json.loads(self.child.stdout.readline())

    def end_input(self) -> None:
        """What a connection that drops does."""
        assert self.child.stdin is not None
        self.child.stdin.close()

    def end(self) -> None:
        """End it, and wait."""
        self.end_input()
        self.child.wait(20)
        assert self.child.stdout is not None
        self.child.stdout.close()

    def ask(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        """Send a call without waiting for its answer."""
        name = f"{function.__module__}:{function.__qualname__}"
        request = {
            "id": 1,
            "call": name,
            "args": codec.encode_arguments(args),
            "kwargs": codec.encode_arguments(kwargs),
        }
        assert self.child.stdin is not None
        self.child.stdin.write(json.dumps(request).encode() + b"\n")
        self.child.stdin.flush()

    def call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function there."""
        self.ask(function, *args, **kwargs)
        answer = self.answer()
        if "error" in answer:
            codec.raise_error(answer["error"])
        return validation.decode_result(function, answer["ok"])


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Agent]:
    """An agent of this test's own."""
    made = Agent(tmp_path)
    yield made
    made.end()


def test_it_says_hello(agent: Agent) -> None:
    """The first line names the Python that it runs in; no module comes from outside the code that was sent."""
    assert agent.hello["hello"] == list(sys.version_info[:3])


def test_every_function_that_is_called_there_is_sent() -> None:
    """Each function that some module has a host run, and each module that the sent ones import, is in the bundle."""
    top = Path(requorum.__file__).parent
    sent = {str(path) for path in _sent()}
    asked = {
        f"{module}: {called}"
        for path in top.rglob("*.py")
        for module, called in _called(path, top)
        if module not in sent
    }
    assert not asked
    missing = {
        f"{path}: {module}" for path in _sent() for module in _imported(top / path, top).values() if module not in sent
    }
    assert not missing


def _imported(path: Path, top: Path) -> dict[str, str]:
    """The modules of the package that a module imports, or imports something from, by the name that it has there."""
    found = {}
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ImportFrom) and node.module and node.module.split(".")[0] == "requorum":
            inside = Path(*node.module.split(".")[1:])
            for name in node.names:
                module = (
                    next(
                        file
                        for file in (
                            inside / f"{name.name}.py",
                            inside / name.name / "__init__.py",
                            inside.with_suffix(".py"),
                            inside / "__init__.py",
                        )
                        if inside.name and (top / file).is_file()
                    )
                    if inside.name
                    else Path(f"{name.name}.py")
                )
                found[name.asname or name.name] = str(module)
    return found


def _called(path: Path, top: Path) -> Iterator[tuple[str, str]]:
    """(module, function) of what a module has a connection call."""
    names = _imported(path, top)
    for node in ast.walk(ast.parse(path.read_text())):
        if (
            isinstance(node, ast.Call)
            and isinstance(node.func, ast.Attribute)
            and node.func.attr == "call"
            and node.args
        ):
            first = node.args[0]
            if isinstance(first, ast.Attribute) and isinstance(first.value, ast.Name) and first.value.id in names:
                yield names[first.value.id], first.attr
            elif isinstance(first, ast.Name) and first.id in names:
                yield names[first.id], first.id
            elif isinstance(first, ast.Name) and f"\ndef {first.id}(" in path.read_text():
                yield str(path.relative_to(top)), first.id


def test_the_same_evidence(agent: Agent, disks_of: Path) -> None:
    """A member read there in full is what it is when it is read here, checksums included."""
    data = str(disks_of / "m1" / "data")
    wal = f"{data}/member/wal"
    read = agent.call(data_dir.read_member, data, wal, in_full=True)
    assert read == data_dir.read_member(data, wal, in_full=True)
    db = f"{data}/member/snap/db"
    assert agent.call(data_dir.fault_of_restored, db, db, bump=0) == ""


@pytest.fixture
def disks_of(crashed: Path) -> Path:
    """The crashed cluster, to be read only."""
    return crashed


@pytest.mark.parametrize("same_python", [True, False])
def test_the_fast_checksum_is_sent_along(tmp_path: Path, same_python: bool) -> None:
    """Where the crc32c package is missing, its module is imported by a Python that it was built for; any other calls its C
    function past Python's own interface. It is there, and right."""
    zipped = tmp_path / "sent.zip"
    with zipfile.ZipFile(io.BytesIO(bundle.archive_bytes())) as made, zipfile.ZipFile(zipped, "w") as sent:
        for name in made.namelist():
            sent.writestr(name, made.read(name) if same_python or name != bundle.SUFFIX else b".cpython-38-any.so")
    program = (
        f"import sys; sys.path.insert(0, {str(zipped)!r}); from requorum.etcdfiles import checksum as c; "
        "data = bytes(range(256)) * 999; print(c.crc32c.__qualname__, c.crc32c(data, 7) == c.crc32c_python(data, 7))"
    )
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout.split() == ["crc32c" if same_python else "_from_ctypes.<locals>.fast", "True"]


def test_several_processes_read_a_large_db_there(tmp_path: Path, disks_of: Path, agent: Agent) -> None:
    """The code that is sent shares the work out as well, and finds the same."""
    db = tmp_path / "large.db"
    shutil.copy(disks_of / "m1/data/member/snap/db", db)
    with bbolt.Bolt(str(db)) as bolt:
        alone = verify.Walk(bolt, verify.NO_KEYS, trailer=False, processes=1).run()
    zipped = tmp_path / "sent.zip"
    zipped.write_bytes(bundle.archive_bytes())
    program = (
        f"import sys; sys.path.insert(0, {str(zipped)!r}); "
        "from requorum.etcdfiles.bolt import bbolt; from requorum.etcdfiles.mvcc import verify; "
        f"walk = verify.Walk(bbolt.Bolt({str(db)!r}), verify.NO_KEYS, trailer=False, processes=3); "
        "found = walk.run(); print(found.hash, found.live_keys, found.digests.live[-1])"
    )
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    assert [int(word) for word in done.stdout.split()] == [alone.hash, alone.live_keys, alone.digests.live[-1]]
    os.truncate(db, verify.MIN_PARALLEL_BYTES)  # as large as what is shared out: a hole behind what the db says it has
    read = agent.call(data_dir.read_snapshot, str(db), "here", in_full=True)
    assert read == data_dir.read_snapshot(str(db), "here", in_full=True)
    assert isinstance(read.db, DbEvidence)


def test_nothing_of_others_is_run(agent: Agent) -> None:
    """A function of another package is refused, however it is named."""
    with pytest.raises(codec.ProtocolError):
        agent.call(shutil.rmtree, "/nowhere")


def test_errors_come_back_as_what_they_are(agent: Agent, tmp_path: Path) -> None:
    """OSError with its number and path, a program's end, a file that cannot be read, and ours with hint."""
    with pytest.raises(FileNotFoundError) as missing:
        agent.call(files.read_file, tmp_path / "nothing")
    assert missing.value.filename == str(tmp_path / "nothing")
    with pytest.raises(commands.ExitedNonZero) as ended:
        agent.call(commands.run, ["/bin/sh", "-c", "echo why >&2; exit 3"], seconds=5)
    assert (ended.value.detail, ended.value.command) == ("why", "/bin/sh -c 'echo why >&2; exit 3'")
    with pytest.raises(commands.TimedOut):
        agent.call(commands.run, ["/bin/sleep", "20"], seconds=0.2)
    (tmp_path / "db").write_bytes(b"x" * 9000)
    with pytest.raises(EtcdFileError) as bad:
        agent.call(data_dir.fault_of_restored, str(tmp_path / "db"), str(tmp_path / "db"), bump=0)
    assert bad.value.path == str(tmp_path / "db")
    with pytest.raises(RequorumError) as ours:
        agent.call(binaries.find, [str(tmp_path)])
    assert ours.value.hint


def test_work_goes_on_when_the_connection_ends(tmp_path: Path) -> None:
    """The end of the input ends no work that was begun: it is finished, then the agent ends."""
    agent = Agent(tmp_path)
    mark = tmp_path / "mark"
    agent.ask(commands.run, ["/bin/sh", "-c", f"sleep 1; touch {mark}"], seconds=10)
    agent.end_input()
    assert not mark.exists()
    agent.end()
    assert mark.exists()


def test_whoever_comes_next_waits_for_that_work(tmp_path: Path) -> None:
    """A file that one agent holds is not held by another before the first one has ended, work and all."""
    first, second = Agent(tmp_path), Agent(tmp_path)
    lock, mark = str(tmp_path / "busy"), tmp_path / "mark"
    assert first.call(flock.acquire, lock) is None
    first.ask(commands.run, ["/bin/sh", "-c", f"sleep 1; touch {mark}"], seconds=10)
    first.end_input()
    told: list[str] = []
    flock.wait("m1", lambda: second.call(flock.acquire, lock, 0.1), told.append)
    assert mark.exists(), "the second one did not wait"
    (said,) = told
    assert "m1: waiting until" in said
    assert f"touch {mark}" in said
    assert re.search(r"pid \d+, running for \d+ s\); run `kill \d+` on m1", said)
    first.end()
    second.end()


def _channel() -> Channel:
    """A channel to an agent here. Killing its session leaves the agent at work, as it does where ssh is in between."""
    words = [sys.executable, "-I", "-S", "-u", "-c", bundle.BOOT]
    session = client.Session(["sh", "-c"], "cat | " + client.as_root('exec "$@"', words, password=False), "")
    raw = bundle.archive_bytes()
    session.stdin.write(f"{len(raw)}\n".encode() + raw)
    session.stdin.flush()
    assert b"hello" in session.stdout.readline()
    return Channel("here", session)


def test_a_call_that_takes_too_long_is_never_repeated_beside_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It ends its connection; over the next one its work is waited for."""
    lock = str(tmp_path / "busy")
    first, second = _channel(), _channel()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert first.call(flock.acquire, (lock,), {}) is None
        # The real limit is a minute: only the number is another, all that acts on it is what runs in an outage.
        monkeypatch.setattr(timeouts, "DEFAULT_SECONDS", 0.3)
        with pytest.raises(ConnectionLost, match="timed out after"):
            first.call(net.probe_health, (url, "", "", ""), {})
        assert not first.alive
        with pytest.raises(ConnectionLost):
            first.call(net.read_clock, (), {})
        first.session.stdin.close()
        told: list[str] = []
        monkeypatch.undo()
        flock.wait("m1", lambda: second.call(flock.acquire, (lock, 0.1), {}), told.append)
        assert told, "the work of the first one was not waited for"
    second.session.end()
    first.session.end()


def test_whoever_is_no_agent_ends_the_channel() -> None:
    """Answers that are none end it: nobody waits for their own until the time is up."""
    session = client.Session(["sh", "-c"], "read mark; read request; echo 7; exec sleep 60", "")
    channel = Channel("here", session)
    with pytest.raises(ConnectionLost):
        channel.call(net.read_clock, (), {})
    session.end()


def test_a_python_without_its_library() -> None:
    """One that lacks a module for which there is no substitute says so: that is not to have no Python."""
    broken = "import sys; sys.modules['pickle'] = None; exec(sys.argv[1])"
    done = subprocess.run(
        [sys.executable, "-I", "-c", broken, bundle.BOOT], capture_output=True, text=True, check=False
    )
    assert done.returncode == 97
    assert done.stderr.startswith("requorum: Python 3.")
    assert "has no module pickle" in done.stderr


def test_python_3_8_would_do() -> None:
    """What is sent uses nothing of the language or the library that is newer than Python 3.8.

    Dataclass options that are newer are taken back by ``old_python`` there.
    """
    top = Path(requorum.__file__).parent
    vermin = Path(sys.executable).with_name("vermin")
    done = subprocess.run(
        [vermin, "-vvv", "--no-tips", *(top / path for path in _sent())],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert "Minimum required versions" in done.stdout, done.stderr
    newer = [
        line
        for line in done.stdout.splitlines()
        if " requires " in line and any(f"3.{n}" in line for n in range(9, 20))
    ]
    assert [
        line for line in newer if "dataclass(" not in line and "'slots'" not in line and "'kw_only'" not in line
    ] == []


def _sent() -> list[Path]:
    top = Path(requorum.__file__).parent
    return [path.relative_to(top) for pattern in bundle.SENT for path in sorted(top.glob(pattern))]


def test_limits() -> None:
    """Every call has a limit, longer where the work is long."""
    assert call_timeout(files.read_file) == 60
    assert call_timeout(data_dir.read_member) > 600


def test_ruff_checks_exactly_the_sent_modules_for_python_38():
    config = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())
    expected = {f"src/requorum/{pattern}": "py38" for pattern in bundle.SENT}
    assert config["tool"]["ruff"]["per-file-target-version"] == expected
