"""Blocks of calls share requests to a real agent, and keep the calls' order and errors."""

import contextlib
import json
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from requorum.hosts import batching
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.rpc import bundle
from requorum.hosts.ssh import client
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files
from requorum.runs.state.host_copies import HostCopies


class AgentHere(RemoteConnection):
    """A connection whose transport is a pipe."""

    has_python = True

    def start_session(self, script, args):
        return client.Session(["sh", "-c"], client.as_user(script, args), "")

    def _connect(self):
        with self._lock:
            if self._channel is None or not self._channel.alive:
                session = self.start_session('exec "$@"', [sys.executable, "-I", "-u", "-c", bundle.BOOT])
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


def test_deferred_calls_run_in_order_with_the_next_result(host, tmp_path):
    with batching.deferring(host):
        host.call(files.make_dir, tmp_path / "a")
        host.call(files.write_durably, tmp_path / "a/b", b"one")
        assert not (tmp_path / "a").exists()
        assert host.call(files.read_file, tmp_path / "a/b") == b"one"
        host.call(files.remove_created, tmp_path / "a")
    assert (host.requests, (tmp_path / "a").exists()) == (2, False)


def test_a_deferred_error_stops_later_calls_and_passes_their_handlers(host, tmp_path):
    def write_then_read():
        with batching.deferring(host):
            host.call(files.write_durably, tmp_path / "missing/a", b"")
            host.call(files.make_dir, tmp_path / "later")
            with contextlib.suppress(OSError):
                host.call(files.read_file, tmp_path / "other")

    with pytest.raises(FileNotFoundError, match="missing"):
        write_then_read()
    assert [*tmp_path.iterdir()] == []


def test_deferred_calls_run_even_if_the_block_fails(host, tmp_path):
    with contextlib.suppress(KeyError), batching.deferring(host):
        host.call(files.make_dir, tmp_path / "a")
        raise KeyError
    assert (tmp_path / "a").is_dir()


def test_a_read_is_reused_only_until_a_change_or_the_end_of_its_block(host, tmp_path):
    (path := tmp_path / "a").write_bytes(b"one")
    with batching.remembering(host):
        assert [host.call(files.read_file, path) for _ in range(3)] == [b"one"] * 3
        assert host.requests == 1
        host.call(files.write_durably, path, b"two")
        assert host.call(files.read_file, path) == b"two"
        with batching.deferring(host):
            host.call(files.write_durably, path, b"three")
            assert host.call(files.read_file, path) == b"three"
    path.write_bytes(b"four")
    assert host.call(files.read_file, path) == b"four"


def test_a_later_block_reads_all_known_files_again_in_one_request(host, tmp_path):
    paths = [tmp_path / name for name in "abc"]
    with batching.remembering(host, read_only=True):
        assert [host.call(files.check_exists, path) for path in paths] == [False] * 3
    for path in paths:
        path.touch()
    with batching.remembering(host, read_only=True):
        assert [host.call(files.check_exists, path) for path in paths] == [True] * 3
    assert host.requests == 3 + 1


def test_a_result_that_is_not_repeatable_is_used_once(host, tmp_path):
    with batching.remembering(host, read_only=True):
        batching.read_ahead(host, partial(files.read_file, tmp_path / "a"), partial(files.list_dir, tmp_path))
        (tmp_path / "b").touch()
        with pytest.raises(FileNotFoundError):
            host.call(files.read_file, tmp_path / "a")
        assert [host.call(files.list_dir, tmp_path) for _ in range(2)] == [[], ["b"]]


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
        with batching.remembering(host, read_only=True):
            assert host.call(files.check_exists, tmp_path)
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
                assert host.call(files.check_exists, Path(f"/proc/{child.pid}"))
            assert not host.call(files.check_exists, Path(f"/proc/{child.pid}"))


def test_a_step_reads_no_data_disk_unasked(host, tmp_path, caplog):
    with batching.remembering(host, read_only=True):
        for path in (tmp_path, Path("/etc/passwd")):
            assert host.call(files.check_exists, path)
    with caplog.at_level("DEBUG", "requorum.calls"), batching.remembering(host):
        host.call(files.check_exists, Path("/etc/group"))
    assert ("/etc/passwd" in caplog.text, str(tmp_path) in caplog.text) == (True, False)
