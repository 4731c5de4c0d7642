"""Call functions and stream files on a host, with the same interface for this machine and for remote hosts."""

import contextlib
import functools
import os
import secrets
import tempfile
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, ParamSpec, Protocol, Self, TypeVar

from requorum.base.errors import Unreachable
from requorum.base.runtime import barrier
from requorum.base.shell import shell_scripts
from requorum.hosts import activity, trace
from requorum.hosts.credentials import Credentials
from requorum.hosts.parallel import parallel_map
from requorum.hosts.remote import EARLIER_WORK, HELLO_SECONDS, Notify, RemoteConnection, send_agent
from requorum.hosts.rpc import bundle
from requorum.hosts.rpc.client import Channel, Interpreters
from requorum.hosts.rpc.request import Call
from requorum.hosts.shell.connection import Shell, session_tag
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client, logins
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import capabilities, files, flock
from requorum.hosts.timeouts import is_repeatable

P = ParamSpec("P")
T = TypeVar("T")
_MAX_TMPDIR_BYTES = 64
"""The maximum length of the TMPDIR path, in bytes, that leaves room for an ssh control socket's name.

A socket path is limited to 103 bytes on macOS and 107 on Linux. requorum adds up to 18 bytes, and ssh adds 17.
"""
SUDO_UNRESOLVED = f"sudo cannot resolve the host's name, so each sudo call may wait for DNS; {client.RESOLVE_HINT}"


class Connection(Protocol):
    """A thread-safe connection to one host."""

    name: str
    local: bool
    credentials: Credentials | None
    """The credentials to use if etcd on this host denies a request."""

    @property
    def has_python(self) -> bool:
        """Whether the host can run requorum's Python agent. If not, only functions with a shell fallback can be called."""

    @property
    def python_rejection(self) -> str:
        """The reason why the host's Python cannot run the agent. Empty if Python is usable or is not installed."""

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a requorum function on the host, and return its result or raise its error.

        Raises ConnectionLost if the connection fails during the call. The function may or may not have run in that
        case.
        """

    def read_from(self, path: str, offset: int) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Open a file on the host for reading, starting at byte ``offset``."""

    def append_to(self, path: str) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Open a file on the host for appending. A new file gets mode 0600."""

    def hold(self, path: str) -> None:
        """Lock ``path`` on the host until the connection closes. If the lock is taken, notify the operator and wait."""

    def close(self) -> None:
        """Close the connection."""


class LocalConnection:
    """A connection to this machine, which calls functions directly."""

    local = True
    has_python = True
    python_rejection = ""
    credentials: Credentials | None = None

    def __init__(self, name: str = "localhost", tell: Notify = str) -> None:
        self.name = name
        self._notify = tell
        self._locked_paths: list[str] = []

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call the function in this process."""
        if not is_repeatable(function):
            barrier.settle()
        with trace.call(self.name, function, args):
            return function(*args, **kwargs)

    @contextlib.contextmanager
    def read_from(self, path: str, offset: int) -> Iterator[IO[bytes]]:
        """Open a file for reading, starting at byte ``offset``."""
        with open(path, "rb") as file:
            file.seek(offset)
            yield file

    @contextlib.contextmanager
    def append_to(self, path: str) -> Iterator[IO[bytes]]:
        """Open a file for appending. A new file gets mode 0600."""
        with open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            yield file

    def hold(self, path: str) -> None:
        """Lock ``path`` until the connection closes, waiting for any other holder first."""
        with activity.waiting(self.name, lambda: EARLIER_WORK):
            flock.wait(self.name, lambda: flock.acquire(path), self._notify)
        self._locked_paths.append(path)

    def close(self) -> None:
        """Release this connection's locks."""
        while self._locked_paths:
            flock.release(self._locked_paths.pop())


class SshConnection(RemoteConnection):
    """A connection to a remote host through the operator's ssh client."""

    def __init__(self, name: str, address: Address, control: Path, password: str = "", notify: Notify = str) -> None:
        super().__init__(name, address, notify)
        self.control = control
        self.password = password
        self._shell: Shell | None = None
        self._master: client.Session | None = None
        self._early_session: client.Session | None = None
        self._tag = ""
        self._master_tag = ""
        self._master_pid = 0
        self._shells = RootShells(name, functools.partial(self.start_session, tagged=False), lambda: self._tag)
        self._pythons = Interpreters(address.python)
        self.sudo_unresolved = False
        """Whether sudo has reported that it cannot resolve the host's own name."""

    @property
    def python_rejection(self) -> str:
        """The reason why the host's Python cannot run the agent, or an empty string."""
        return self._pythons.rejection if self._shell is not None else ""

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run the function on the host, and wait for the result up to the function's time limit."""
        channel = self._connect()
        with trace.call(self.name, function, args):
            if isinstance(channel, Shell):
                barrier.settle()
                return channel.call(function, *args, **kwargs)
            result: T = self.batcher.call(channel, Call(function, args, kwargs))
            return result

    @property
    def has_python(self) -> bool:
        """Whether the host can run the agent."""
        return not isinstance(self._connect(), Shell)

    @property
    def shell_pid(self) -> int:
        """On a host without Python, the ID of a process there that runs for as long as this connection is open."""
        return self._master_pid

    def _connect(self) -> "Channel | Shell":
        """Connect if necessary, and return the channel to the agent, or a shell if the host has no usable Python."""
        with barrier.ignored(), self._lock:
            if self._shell is not None:
                logins.retry_dropped(self._ensure_master)
                return self._shell
            if self._channel is None or not self._channel.alive:
                session, has_python = logins.retry_dropped(self._open)
                if not has_python:
                    self._shell = Shell(self.name, self.start_session, self._shells)
                    self._adopt_master(session)
                    return self._shell
                return self._adopt_agent(session)
            return self._channel

    def _hold_without_python(self, shell: Shell, paths: Collection[str]) -> None:
        """Lock ``paths`` on a host without Python, after waiting for other connections to unlock them."""
        with activity.waiting(self.name, lambda: EARLIER_WORK):
            shell.wait_for_others(self._tag, self._notify, paths)
            self._tag = session_tag(self._master_tag, {*self._locked_paths, *paths})
            shell.keep_tag_visible(self._master_pid)
            # Check again, because another connection may have claimed the paths at the same moment.
            shell.wait_for_others(self._tag, self._notify, paths)

    def _login_stage(self) -> str:
        """Return the current stage of the login. ssh creates its control socket as soon as it has authenticated."""
        return "sudo" if self.control.exists() else "ssh login"

    def _on_error_line(self, line: str) -> None:
        self._pythons.record_rejection(line)
        if line.startswith(client.UNRESOLVED) and not self.sudo_unresolved:
            self.sudo_unresolved = True
            self._notify(f"warning: {self.name}: {SUDO_UNRESOLVED}")

    def _ensure_master(self) -> None:
        """Ensure that an ssh control master is running for a host without Python.

        After starting a new master, wait for any processes that earlier connections left running on the host.
        """
        if self._master is not None and self._shell is not None and self._shell.timed_out:
            self._master.end()
            self._shell.timed_out = False
        if self._master is not None and self._master.process.poll() is None:
            return
        self._shells.close()
        with contextlib.suppress(FileNotFoundError):
            self.control.unlink()
        self._master_tag = secrets.token_hex(8)
        self._tag = session_tag(self._master_tag)
        argv = client.client_args(self.address, self.control, master=True)
        script = "echo $$; exec cat 9>&1 > /dev/null"  # as in start_agent.sh
        command = client.as_root(script, [], password=bool(self.password), tag=self._tag)
        master = self._start_master(argv, command)
        timer = client.kill_after(master, HELLO_SECONDS)
        with activity.waiting(self.name, self._login_stage):
            ready = master.stdout.readline(4096)
        timer.cancel()
        if not ready.strip().isdigit():
            master.end()
            raise master.failure(self.name, self.address)
        self._master_pid = int(ready)
        self._adopt_master(master)

    def _adopt_master(self, master: client.Session) -> None:
        try:
            self._shells.prepare()
            if self._locked_paths and (shell := self._shell) is not None:
                self._hold_without_python(shell, self._locked_paths)
                self._require_ownership(lambda path: shell.call(files.read_file, path))
        except BaseException:
            master.end()  # unsafe to use without the locks; the next connection retries them
            raise
        self._master = master

    def start_login(self) -> None:
        """Start the ssh login in the background. If it fails, the first call on this connection reports the error."""
        with self._lock, contextlib.suppress(Unreachable):
            if self._channel is None and self._shell is None and self._early_session is None:
                self._early_session = self._log_in()
                threading.Thread(target=send_agent, args=(self._early_session,), daemon=True).start()

    def _log_in(self) -> client.Session:
        """Log in over ssh, and start a Python interpreter on the host that waits to receive the agent's code."""
        argv = client.client_args(self.address, self.control, master=True)
        with contextlib.suppress(FileNotFoundError):
            self.control.unlink()  # left by a master session that died
        trace.log_command("this machine", argv)
        self._master_tag = secrets.token_hex(8)
        args = [bundle.BOOT, f"{client.TAG}={session_tag(self._master_tag)}", *self._pythons.candidates]
        command = client.as_root(shell_scripts.load("hosts/scripts/start_agent.sh"), args, password=bool(self.password))
        return self._start_master(argv, command)

    def _start_master(self, argv: list[str], command: str) -> client.Session:
        return logins.start(
            self.address, lambda: client.Session(argv, command, self.password, self._on_error_line), self.control
        )

    def _open(self) -> tuple[client.Session, bool]:
        """Log in, and return the session and whether the agent started."""
        early_session, self._early_session = self._early_session, None
        session = early_session or self._log_in()
        hello, banner = self._greet(session, self._login_stage, sent=early_session is not None)
        if "hello" in hello:
            return session, True
        if "no_python" in hello and isinstance(hello["no_python"], int):
            self._tag, self._master_pid = session_tag(self._master_tag), hello["no_python"]
            return session, False
        session.end()
        # Never fall back to the shell after an agent has run: the shell would not wait for the agent's unfinished work.
        if self._channel is None and self._pythons.drop_broken(session.stderr_tail()):
            return self._open()
        raise session.failure(self.name, self.address, banner)

    def _hold(self, path: str) -> None:
        channel = self._connect()
        if not isinstance(channel, Shell):
            super()._hold(path)
        elif path not in self._locked_paths:
            self._hold_without_python(channel, [path])

    def _reader(self, path: str, offset: int) -> contextlib.AbstractContextManager[IO[bytes]]:
        channel = self._connect()
        return channel.read_from(path, offset) if isinstance(channel, Shell) else super()._reader(path, offset)

    def start_session(self, script: str, args: Sequence[str], *, tagged: bool = True) -> client.Session:
        """Start a script as root in a new ssh session.

        With ``tagged``, the script holds this connection's locks until it exits. Pass False for a persistent shell,
        which would otherwise block other connections even while idle.
        """
        argv = client.client_args(self.address, self.control, master=False)
        command = client.as_root(script, args, password=bool(self.password), tag=self._tag if tagged else "")
        return client.Session(argv, command, self.password)

    def close(self) -> None:
        """Stop the agent and close all ssh sessions."""
        self._shells.close()
        if self._early_session is not None:
            self._early_session.process.kill()
            self._early_session.end()
            self._early_session = None
        super().close()
        if self._master is not None:
            self._master.end()
            self._master = None


def socket_directory() -> tempfile.TemporaryDirectory[str]:
    """Create a private directory for ssh control sockets.

    It is created in /tmp if TMPDIR is too long or contains ``%``, which ssh would expand.
    """
    parent = tempfile.gettempdir()
    usable = len(os.fsencode(parent)) <= _MAX_TMPDIR_BYTES and "%" not in parent
    return tempfile.TemporaryDirectory(prefix="rq-", dir=parent if usable else "/tmp")  # noqa: S108 - mode 0700


@contextlib.contextmanager
def keeping_helpers() -> Iterator[None]:
    """Let the connections that are opened during the block reuse each other's helper containers."""
    from requorum.hosts.workloads import reuse

    with socket_directory() as sockets, reuse.keeping_helpers(Path(sockets)):
        yield


def _connection(
    name: str, address: Address, control: Path, password: str, notify: Notify, announced: threading.Lock
) -> Connection:
    if address.local:
        return LocalConnection(name, notify)
    if address.workload is None:
        return SshConnection(name, address, control, password, notify)
    from requorum.hosts.workloads import reuse
    from requorum.hosts.workloads.connection import HelperConnection

    if pool := reuse.pool_for(address):
        control = pool.sockets / str(next(pool.numbers))
    ssh = SshConnection(name, address, control, password, notify) if address.uses_ssh else None
    return HelperConnection(name, address, ssh, notify, announced)


class Closable(Protocol):
    """A resource that must be closed."""

    def close(self) -> None:
        """Free the resource."""


class Connections:
    """The connections to a cluster's hosts, by host name. Each connects on first use.

    ``files`` holds the data files that were opened through them (see :mod:`requorum.survey.datafiles.files`).
    """

    files: Closable | None = None

    def __init__(self, addresses: Mapping[str, Address], password: str = "", notify: Notify = str) -> None:
        if local := [name for name, address in addresses.items() if address.local]:
            capabilities.require_linux(f"a local host ({', '.join(local)})")
        self._socket_dir = socket_directory() if len(local) < len(addresses) else None
        directory = Path(self._socket_dir.name) if self._socket_dir else Path()
        announced = threading.Lock()  # never released: one note covers all helpers
        self._by_name: dict[str, Connection] = {
            name: _connection(name, address, directory / str(number), password, notify, announced)
            for number, (name, address) in enumerate(addresses.items())
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, name: str) -> Connection:
        return self._by_name[name]

    def start_logins(self, exclude: Collection[str]) -> None:
        """Start background logins to all remote hosts except those in ``exclude``."""
        remote = [
            host for name, host in self._by_name.items() if name not in exclude and isinstance(host, SshConnection)
        ]
        for connection in remote:
            connection.start_login()
        if remote:
            bundle.archive_bytes()  # build it now: in a background thread, it would be starved by the caller's imports

    def sudo_unresolved(self, name: str) -> bool:
        """Return whether sudo on a host has reported that it cannot resolve the host's own name."""
        connection = self._by_name[name]
        return isinstance(connection, SshConnection) and connection.sudo_unresolved

    def slow_crc(self, name: str) -> str:
        """Return the warning that a connected host has no fast CRC-32C, or an empty string."""
        connection = self._by_name[name]
        return connection.slow_crc if isinstance(connection, RemoteConnection) else ""

    def release_helpers(self, keep: str) -> None:
        """Remove the helpers of all members but ``keep`` until they are needed again. A helper holds its volume."""
        for name in self.names():
            if name != keep and (release := getattr(self[name], "release", None)):
                release()

    def names(self) -> list[str]:
        """Return the names of all hosts."""
        return list(self._by_name)

    def close(self) -> None:
        """Close the data files and all connections."""
        if self.files:
            self.files.close()
        parallel_map(lambda connection: connection.close(), self._by_name.values())
        if self._socket_dir:
            self._socket_dir.cleanup()
