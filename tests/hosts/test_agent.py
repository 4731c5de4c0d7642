"""The agent runs from its bundle in an isolated Python, and returns the same results as local calls."""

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
from requorum.base.errors import RequorumError
from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import verify
from requorum.hosts import timeouts
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.rpc import bundle, codec, validation
from requorum.hosts.rpc.client import Channel, ConnectionLost
from requorum.hosts.ssh import client
from requorum.hosts.system import commands, files, flock, net
from requorum.hosts.timeouts import call_timeout
from requorum.survey.evidence.model import DbEvidence
from requorum.survey.readers import data_dir

pytestmark = pytest.mark.timeout(300)


class Agent:
    """An agent process that is isolated from the test's environment and installed packages."""

    def __init__(self, directory: Path, python: str | Path = sys.executable, preamble: str = "") -> None:
        self.child = subprocess.Popen(
            [python, "-I", "-S", "-u", "-c", preamble + bundle.BOOT],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={"PATH": commands.PATH},
            cwd=directory,
        )
        raw = bundle.archive_bytes()
        assert self.child.stdin is not None
        self.child.stdin.write(f"{len(raw)}\n".encode() + raw)
        self.child.stdin.flush()
        self.hello = self.read_response()

    def read_response(self) -> Any:
        """Read the next response."""
        assert self.child.stdout is not None
        return json.loads(self.child.stdout.readline())

    def disconnect(self) -> None:
        """Close the agent's stdin, as a dropped connection would."""
        assert self.child.stdin is not None
        self.child.stdin.close()

    def end(self) -> None:
        """Close the connection and wait for the agent to exit."""
        self.disconnect()
        self.child.wait(20)
        assert self.child.stdout is not None
        self.child.stdout.close()

    def send(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        """Send a call without waiting for the response."""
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
        """Call a function in the agent and return its result."""
        self.send(function, *args, **kwargs)
        response = self.read_response()
        if "error" in response:
            codec.raise_error(response["error"])
        return validation.decode_result(function, response["ok"])


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Agent]:
    started = Agent(tmp_path)
    yield started
    started.end()


def test_handshake_reports_the_python_version(agent: Agent) -> None:
    assert agent.hello["hello"] == list(sys.version_info[:3])


def test_bundle_contains_every_remote_function_and_its_imports() -> None:
    package_root = Path(requorum.__file__).parent
    sent = {str(path) for path in _bundled_paths()}
    unbundled = {
        f"{module}: {called}"
        for path in package_root.rglob("*.py")
        if ".call(" in path.read_text()
        for module, called in _remote_calls(path, package_root)
        if module not in sent
    }
    assert not unbundled
    missing = {
        f"{path}: {module}"
        for path in _bundled_paths()
        for module in _imported_modules(package_root / path, package_root).values()
        if module not in sent
    }
    assert not missing


def _imported_modules(path: Path, package_root: Path) -> dict[str, str]:
    """Map each name that a module imports from requorum to the file that provides it."""
    modules = {}
    tree = ast.parse(path.read_text())
    tree.body = [
        node for node in tree.body if not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING")
    ]
    for node in ast.walk(tree):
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
                        if inside.name and (package_root / file).is_file()
                    )
                    if inside.name
                    else Path(f"{name.name}.py")
                )
                modules[name.asname or name.name] = str(module)
    return modules


def _remote_calls(path: Path, package_root: Path) -> Iterator[tuple[str, str]]:
    """Yield (module, function) for each function that a module passes to a connection's ``call``."""
    names = _imported_modules(path, package_root)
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
                yield str(path.relative_to(package_root)), first.id


def test_agent_returns_the_same_evidence_as_a_local_read(agent: Agent, crashed: Path) -> None:
    data = str(crashed / "m1" / "data")
    wal = f"{data}/member/wal"
    evidence = agent.call(data_dir.read_member, data, wal, in_full=True)
    assert evidence == data_dir.read_member(data, wal, in_full=True)
    db = f"{data}/member/snap/db"
    assert agent.call(data_dir.fault_of_restored, db, db, bump=0) == ""


@pytest.mark.parametrize("same_python", [True, False])
def test_bundle_provides_the_native_crc32c(tmp_path: Path, same_python: bool) -> None:
    """The Python that the extension was built for imports it. Any other Python calls its C function through ctypes."""
    zipped = tmp_path / "sent.zip"
    with zipfile.ZipFile(io.BytesIO(bundle.archive_bytes())) as original, zipfile.ZipFile(zipped, "w") as sent:
        for name in original.namelist():
            other_abi = name.endswith(".suffix") and not same_python
            sent.writestr(name, b".cpython-38-any.so" if other_abi else original.read(name))
    program = (
        # The agent's bootstrap code supplies memfd_create to a Python that was built without it.
        "import ctypes, os; os.memfd_create = lambda name: ctypes.CDLL(None).memfd_create(name.encode(), 1); "
        f"import sys; sys.path.insert(0, {str(zipped)!r}); from requorum.etcd import checksum as c; "
        "data = bytes(range(256)) * 999; print(c.crc32c.__qualname__, c.crc32c(data, 7) == c.crc32c_python(data, 7))"
    )
    result = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    assert result.stdout.split() == ["crc32c" if same_python else "_from_ctypes.<locals>.fast", "True"]


def test_bundled_code_scans_a_large_db_in_parallel(tmp_path: Path, crashed: Path, agent: Agent) -> None:
    db = tmp_path / "large.db"
    shutil.copy(crashed / "m1/data/member/snap/db", db)
    with bbolt.Bolt(str(db)) as bolt:
        serial = verify.Walk(bolt, verify.NO_KEYS, trailer=False, processes=1).run()
    zipped = tmp_path / "sent.zip"
    zipped.write_bytes(bundle.archive_bytes())
    program = (
        f"import sys; sys.path.insert(0, {str(zipped)!r}); "
        "from requorum.etcd.bolt import bbolt; from requorum.etcd.mvcc import verify; "
        f"walk = verify.Walk(bbolt.Bolt({str(db)!r}), verify.NO_KEYS, trailer=False, processes=3); "
        "found = walk.run(); print(found.hash, found.live_keys, found.digests.live[-1])"
    )
    result = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    assert [int(word) for word in result.stdout.split()] == [serial.hash, serial.live_keys, serial.digests.live[-1]]
    os.truncate(db, verify.MIN_PARALLEL_BYTES)  # pad with a hole, up to the size for a parallel scan
    evidence = agent.call(data_dir.read_snapshot, str(db), "here", in_full=True)
    assert evidence == data_dir.read_snapshot(str(db), "here", in_full=True)
    assert isinstance(evidence.db, DbEvidence)


def test_functions_outside_requorum_are_rejected(agent: Agent) -> None:
    with pytest.raises(codec.ProtocolError):
        agent.call(shutil.rmtree, "/nowhere")


def test_remote_errors_keep_their_type_and_attributes(agent: Agent, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError) as missing:
        agent.call(files.read_file, tmp_path / "nothing")
    assert missing.value.filename == str(tmp_path / "nothing")
    with pytest.raises(commands.ExitedNonZero) as exited:
        agent.call(commands.run, ["/bin/sh", "-c", "echo why >&2; exit 3"], seconds=5)
    assert (exited.value.detail, exited.value.command) == ("why", "/bin/sh -c 'echo why >&2; exit 3'")
    with pytest.raises(commands.TimedOut):
        agent.call(commands.run, ["/bin/sleep", "20"], seconds=0.2)
    (tmp_path / "db").write_bytes(b"x" * 9000)
    with pytest.raises(EtcdFileError) as bad:
        agent.call(data_dir.fault_of_restored, str(tmp_path / "db"), str(tmp_path / "db"), bump=0)
    assert bad.value.path == str(tmp_path / "db")
    with pytest.raises(RequorumError) as not_found:
        agent.call(binaries.find, [str(tmp_path)])
    assert not_found.value.hint


def test_running_call_finishes_after_a_disconnect(tmp_path: Path) -> None:
    agent = Agent(tmp_path)
    marker = tmp_path / "mark"
    agent.send(commands.run, ["/bin/sh", "-c", f"sleep 1; touch {marker}"], seconds=10)
    agent.disconnect()
    assert not marker.exists()
    agent.end()
    assert marker.exists()


def test_next_agent_waits_for_a_disconnected_agent(tmp_path: Path) -> None:
    first, second = Agent(tmp_path), Agent(tmp_path)
    lock, marker = str(tmp_path / "busy"), tmp_path / "mark"
    assert first.call(flock.acquire, lock) is None
    os.mkfifo(gate := tmp_path / "gate")
    script = tmp_path / "job"
    script.write_text(f"read line < {gate}; touch {marker}")
    first.send(commands.run, ["/bin/sh", str(script)], seconds=120)
    first.disconnect()
    notices: list[str] = []
    with gate.open("w") as held:  # the script has started, and ends when this is closed
        flock.wait(
            "m1", lambda: second.call(flock.acquire, lock, 0.1), lambda text: (notices.append(text), held.close())
        )
    assert marker.exists(), "the second agent did not wait"
    (notice,) = notices
    assert "m1: waiting until" in notice
    assert str(script) in notice
    assert re.search(r"pid \d+, running for \d+ s\); run `kill \d+` on m1", notice)
    first.end()
    second.end()


def _channel() -> Channel:
    """Open a channel to a local agent. As with ssh, killing the session leaves the agent running."""
    argv = [sys.executable, "-I", "-S", "-u", "-c", bundle.BOOT]
    session = client.Session(["sh", "-c"], "cat | " + client.as_root('exec "$@"', argv, password=False), "")
    raw = bundle.archive_bytes()
    session.stdin.write(f"{len(raw)}\n".encode() + raw)
    session.stdin.flush()
    assert b"hello" in session.stdout.readline()
    return Channel("here", session)


def test_timed_out_call_closes_the_channel_and_blocks_the_next_agent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = str(tmp_path / "busy")
    first, second = _channel(), _channel()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert first.call(flock.acquire, (lock,), {}) is None
        # Shorten the one-minute limit. The timeout handling itself is the production code.
        monkeypatch.setattr(timeouts, "DEFAULT_SECONDS", 0.3)
        with pytest.raises(ConnectionLost, match="timed out after"):
            first.call(net.probe_health, (url, "", "", ""), {})
        assert not first.alive
        with pytest.raises(ConnectionLost):
            first.call(net.read_clock, (), {})
        first.session.stdin.close()
        notices: list[str] = []
        monkeypatch.undo()
        flock.wait("m1", lambda: second.call(flock.acquire, (lock, 0.1), {}), notices.append)
        assert notices, "the second agent did not wait for the first"
    second.session.end()
    first.session.end()


def test_malformed_response_closes_the_channel() -> None:
    session = client.Session(["sh", "-c"], "read mark; read request; echo 7; exec sleep 60", "")
    channel = Channel("here", session)
    with pytest.raises(ConnectionLost):
        channel.call(net.read_clock, (), {})
    session.end()


def test_failed_send_closes_the_channel_and_drops_the_request() -> None:
    """Python 3.13 and later print a traceback when they collect a pipe whose buffer cannot be written."""
    script = client.as_user("exec <&-; echo closed; exec sleep 60", [])
    session = client.Session(["sh", "-c", 'eval "exec $0"'], script, "")  # no outer shell keeps the pipe open
    assert session.stdout.readline() == b"closed\n"
    channel = Channel("here", session)
    with pytest.raises(ConnectionLost):
        channel.call(net.read_clock, (), {})
    assert (channel.alive, session.stdin.closed) == (False, True)
    session.end()


def test_missing_module_without_a_substitute_is_reported() -> None:
    broken = "import sys; sys.modules['pickle'] = None; exec(sys.argv[1])"
    result = subprocess.run(
        [sys.executable, "-I", "-c", broken, bundle.BOOT], capture_output=True, text=True, check=False
    )
    assert result.returncode == 97
    assert result.stderr.startswith("requorum: Python 3.")
    assert "has no module pickle" in result.stderr


def test_bundled_code_needs_nothing_newer_than_python_38() -> None:
    """Newer dataclass options are allowed, because ``py38_compat`` handles them on the host."""
    package_root = Path(requorum.__file__).parent
    vermin = Path(sys.executable).with_name("vermin")
    result = subprocess.run(
        [vermin, "-vvv", "--no-tips", *(package_root / path for path in _bundled_paths())],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert "Minimum required versions" in result.stdout, result.stderr
    newer = [
        line
        for line in result.stdout.splitlines()
        if " requires " in line and any(f"3.{n}" in line for n in range(9, 20))
    ]
    assert [
        line for line in newer if "dataclass(" not in line and "'slots'" not in line and "'kw_only'" not in line
    ] == []


def _bundled_paths() -> list[Path]:
    package_root = Path(requorum.__file__).parent
    return [path.relative_to(package_root) for pattern in bundle.SENT for path in sorted(package_root.glob(pattern))]


def test_long_running_functions_have_longer_timeouts() -> None:
    assert call_timeout(files.read_file) == 60
    assert call_timeout(data_dir.read_member) > 600


def test_ruff_checks_exactly_the_sent_modules_for_python_38():
    config = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())
    expected = {f"src/requorum/{pattern}": "py38" for pattern in bundle.SENT}
    assert config["tool"]["ruff"]["per-file-target-version"] == expected
