"""Blocks of calls share requests to a real agent, and keep the calls' order and errors."""

import contextlib
import json
import os
import random
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from requorum.base.runtime import barrier
from requorum.base.runtime.polling import wait_until
from requorum.deployments.process.values import ProcessSpec
from requorum.hosts import batching
from requorum.hosts.connection import LocalConnection
from requorum.hosts.parallel import Task
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.rpc import bundle
from requorum.hosts.rpc.client import ConnectionLost
from requorum.hosts.ssh import client
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import append_only, commands, files, member_files
from requorum.inventory.inventory import Host
from requorum.runs.state.host_copies import HostCopies
from requorum.survey.member.reading import survey_member


class AgentHere(RemoteConnection):
    """A connection whose transport is a pipe."""

    has_python = True
    preamble = ""

    def start_session(self, script, args):
        return client.Session(["sh", "-c"], client.as_user(script, args), "")

    def _connect(self):
        with barrier.ignored(), self._lock:
            if self._channel is None or not self._channel.alive:
                session = self.start_session(
                    'exec "$@"', [sys.executable, "-I", "-u", "-c", self.preamble + bundle.BOOT]
                )
                self._greet(session, str, sent=False)
                self._adopt_agent(session)
            return self._channel

    @property
    def requests(self):
        return self._connect()._last_id


@pytest.fixture
def host():
    with contextlib.closing(AgentHere("here", Address(host="here"), str)) as connection:
        yield connection


def test_an_action_with_the_expected_results_takes_one_request(host, tmp_path):
    def action():
        if not batching.expect(False, host, files.check_exists, tmp_path / "a"):
            host.call(files.make_dir, tmp_path / "a")
        host.call(files.write_durably, tmp_path / "a/b", b"one")
        size = batching.later(host, files.read_size, str(tmp_path / "a/b"))
        assert not (tmp_path / "a").exists()
        return size()

    assert (batching.pipelined(host, action), host.requests) == (3, 1)


def test_nothing_runs_after_a_wrong_guess_and_nothing_runs_twice(host, tmp_path):
    (guard := tmp_path / "guard").write_bytes(b"free")
    assert host.call(files.read_file, guard) == b"free"
    guard.write_bytes(b"taken")

    def action():
        host.call(append_only.append_durably, tmp_path / "log", b"line\n")
        if host.call(files.read_file, guard) != b"free":
            return "refused"
        host.call(files.make_dir, tmp_path / "changed")
        return "done"

    assert batching.pipelined(host, action) == "refused"
    assert ((tmp_path / "log").read_bytes(), (tmp_path / "changed").exists(), host.requests) == (b"line\n", False, 2)


def test_an_error_is_raised_where_its_call_was_made(host, tmp_path):
    def action():
        try:
            host.call(files.write_durably, tmp_path / "missing/a", b"")
            host.call(files.make_dir, tmp_path / "skipped")
        except FileNotFoundError:
            host.call(files.make_dir, tmp_path / "handled")
        finally:
            host.call(append_only.append_durably, tmp_path / "cleaned", b"once\n")
        raise KeyError

    with pytest.raises(KeyError):
        batching.pipelined(host, action)
    assert sorted(os.listdir(tmp_path)) == ["cleaned", "handled"]
    assert (tmp_path / "cleaned").read_bytes() == b"once\n"


@pytest.mark.parametrize(
    "act",
    [
        lambda path: Task(path.touch).result(),
        lambda path: LocalConnection().call(files.make_dir, path),
        lambda path: wait_until(lambda: False, 0.01) or path.touch(),
    ],
    ids=["thread", "other host", "wait"],
)
def test_nothing_outside_the_pipeline_follows_from_a_wrong_guess(host, tmp_path, act):
    def action():
        if not batching.expect(False, host, files.check_exists, tmp_path):
            act(tmp_path / "effect")

    batching.pipelined(host, action)
    assert os.listdir(tmp_path) == []


def test_an_action_that_makes_other_calls_the_next_time_is_repeated(host, tmp_path):
    passes = []

    def action():
        passes.append(str(len(passes)).encode())
        host.call(files.write_durably, tmp_path / "a", passes[-1])
        return batching.expect(False, host, files.check_exists, tmp_path)

    assert batching.pipelined(host, action) is True
    assert (tmp_path / "a").read_bytes() == passes[-1]


def test_queued_calls_survive_a_reconnection(host, tmp_path):
    def action():
        host.call(files.make_dir, tmp_path / "a")
        host._connect().give_up("a test", 0)
        host.call(files.make_dir, tmp_path / "b")

    batching.pipelined(host, action)
    assert (sorted(os.listdir(tmp_path)), host.requests) == (["a", "b"], 1)


def test_each_call_keeps_its_own_time_limit(host, tmp_path, monkeypatch):
    monkeypatch.setattr(commands.run, "seconds", 0.2, raising=False)

    def action():
        with contextlib.suppress(ConnectionLost):  # the outcome of every call is unknown, so no handler may go on
            batching.later(host, commands.run, ["sleep", "2"], seconds=30)
            host.call(files.make_dir, tmp_path / "later")
            host.call(files.check_exists, tmp_path)

    with pytest.raises(ConnectionLost, match="run timed out"):
        batching.pipelined(host, action)
    assert os.listdir(tmp_path) == []


def run_random_program(host, root, seed):
    """Make calls that depend on earlier results and errors, with guesses that are often wrong."""
    draw, seen = random.Random(seed), []
    for _ in range(25):
        path, other = (root / draw.choice(["a", "b", "c", "d/e"]) for _ in range(2))
        kind, guess = draw.randrange(6), draw.random() < 0.5
        try:
            if kind == 0:
                seen.append(host.call(files.read_file, path))
            elif kind == 1 and batching.expect(guess, host, files.check_exists, path):
                host.call(files.remove_created, other)
            elif kind == 2:
                host.call(append_only.append_durably, path, b"%d\n" % len(seen))
            elif kind == 3:
                host.call(files.rename_durably, path, other)
            elif kind == 4:
                seen.append(batching.later(host, files.read_size, str(path))())
            elif kind == 5:
                batching.presume(host, partial(files.read_file, path), b"guess")
        except OSError as err:
            seen.append(err.errno)
    return seen


def test_a_pipeline_has_the_results_and_effects_of_single_calls(host, tmp_path):
    for seed in range(60):
        outcomes = []
        for name, connection in (("single", LocalConnection()), ("pipelined", host)):
            (root := tmp_path / name).mkdir(exist_ok=True)
            seen = batching.pipelined(connection, partial(run_random_program, connection, root, seed))
            outcomes.append((seen, {path.name: path.read_bytes() for path in root.iterdir()}))
        assert outcomes[0] == outcomes[1], seed


def test_a_read_is_reused_only_until_the_end_of_the_outermost_block(host, tmp_path):
    (path := tmp_path / "a").write_bytes(b"one")
    with batching.remembering(host):
        with batching.remembering(host):
            assert host.call(files.read_file, path) == b"one"
        assert (host.call(files.read_file, path), host.requests) == (b"one", 1)
    path.write_bytes(b"two")
    assert host.call(files.read_file, path) == b"two"


def test_reading_ahead_stops_at_an_unmet_condition(host, tmp_path):
    read = partial(member_files.find_immutable, [tmp_path])
    for exists, requests in ((True, 1), (False, 2)):
        before = host.requests
        with batching.remembering(host):
            batching.read_ahead(host, batching.OnlyIf(partial(files.check_exists, tmp_path), exists), read)
            batching.result_of(host, read)
        assert host.requests - before == requests


def test_a_later_block_reads_the_known_settings_in_one_request_but_no_data_disk(host, tmp_path, caplog):
    settings = [Path("/etc/passwd"), Path("/etc/group")]
    with batching.remembering(host):
        for path in (*settings, tmp_path):
            assert host.call(files.check_exists, path)
    with caplog.at_level("DEBUG", "requorum.calls"), batching.remembering(host):
        assert all(host.call(files.check_exists, path) for path in settings)
    assert (host.requests, str(tmp_path) in caplog.text) == (3 + 1, False)


def test_a_result_that_is_not_repeatable_is_used_once(host, tmp_path):
    with batching.remembering(host):
        batching.read_ahead(
            host, partial(files.read_file, tmp_path / "a"), partial(files.read_size_or_zero, tmp_path / "a")
        )
        (tmp_path / "a").write_bytes(b"one")
        with pytest.raises(FileNotFoundError):
            host.call(files.read_file, tmp_path / "a")
        assert [host.call(files.read_size_or_zero, tmp_path / "a") for _ in range(2)] == [0, 3]


def test_a_journal_line_is_written_once_in_order_and_only_under_the_lock(host, tmp_path):
    copies, journal, lock = HostCopies(), tmp_path / "journal", tmp_path / "lock"
    lock.write_text(json.dumps({"pid": 1}))
    for number in range(0, 40, 2):
        copies.append(host, journal, b"<%d>\n" % number, wait=False)
        assert copies.append_if_held(host, journal, b"<%d>\n" % (number + 1), lock, {"pid": 1})
    assert not copies.append_if_held(host, journal, b"another holder\n", lock, {"pid": 2})
    lock.unlink()
    assert not copies.append_if_held(host, journal, b"no lock\n", lock, {"pid": 1})
    copies.wait()
    assert journal.read_bytes().split() == [b"<%d>" % number for number in range(40)]


def test_the_files_of_a_process_are_never_reused_or_read_unasked(host, tmp_path):
    for _ in range(2):
        with batching.remembering(host):
            assert host.call(files.check_exists, tmp_path)
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
                assert host.call(files.check_exists, Path(f"/proc/{child.pid}"))
            assert not host.call(files.check_exists, Path(f"/proc/{child.pid}"))


def test_a_file_that_was_read_outside_a_block_is_not_read_again_unasked(host, caplog):
    host.call(files.read_file, Path("/etc/group"))
    with caplog.at_level("DEBUG", "requorum.calls"), batching.remembering(host):
        assert host.call(files.check_exists, Path("/etc/passwd"))
    assert ("/etc/passwd" in caplog.text, "/etc/group" in caplog.text) == (True, False)


def test_a_frozen_agent_is_noticed_before_the_limit_of_a_long_request(host, tmp_path, monkeypatch):
    monkeypatch.setattr("requorum.hosts.rpc.client.SILENCE_SECONDS", 0.2)
    agent = int(host.call(files.read_file, Path("/proc/self/stat")).split()[0])

    def action():
        host.call(files.make_dir, tmp_path / "a")
        host.call(files.make_dir, tmp_path / "b")

    os.kill(agent, signal.SIGSTOP)
    try:
        with pytest.raises(ConnectionLost, match="timed out after 0 s"):
            batching.pipelined(host, action)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(agent, signal.SIGKILL)


def test_a_survey_never_connects_to_a_name_that_does_not_resolve(host, tmp_path):
    """Such a connection waits for every name server, and its timeout would make the whole host unreachable."""
    host.preamble = (
        "import socket\nreal = socket.getaddrinfo\n"
        "def look_up(name, port, *rest, **options):\n"
        "    if name == '127.0.0.1':\n        return real(name, port, *rest, **options)\n"
        f"    open({str(tmp_path / 'ports')!r}, 'a').write(f'{{port}} ')\n"
        "    raise socket.gaierror(-3, 'Temporary failure in name resolution')\n"
        "socket.getaddrinfo = look_up\n"
    )
    (tmp_path / "etcd.yml").write_text(
        f"name: m1\ndata-dir: {tmp_path}/data\n"
        "advertise-client-urls: http://m1.invalid:1\nlisten-client-urls: http://127.0.0.1:1\n"
    )
    spec = ProcessSpec(config=str(tmp_path / "etcd.yml"), log=str(tmp_path / "log"))
    with batching.remembering(host):
        member = survey_member(Host(name="here", roles=("etcd",), etcd=spec), host, None, in_full=True)
    assert member.known_config.endpoint == "http://127.0.0.1:1"
    assert set((tmp_path / "ports").read_text().split()) == {"None"}
