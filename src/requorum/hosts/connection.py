"""A host as everything above sees it: functions that are called there, and files that are streamed.

This machine is one too. A function of ours runs on a host as it runs here: the same code, called with plain values.
"""

import contextlib
import functools
import os
import secrets
import tempfile
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, ParamSpec, Protocol, Self, TypeVar

from requorum import shell_scripts
from requorum.errors import Unreachable
from requorum.hosts import activity, trace
from requorum.hosts.credentials import Credentials
from requorum.hosts.parallel import parallel_map
from requorum.hosts.rpc import bundle
from requorum.hosts.rpc.client import Channel
from requorum.hosts.rpc.interpreters import Interpreters, read_greeting
from requorum.hosts.shell.connection import Shell, tag_of
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client, logins
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import capabilities, flock

P = ParamSpec("P")
T = TypeVar("T")
Tell = Callable[[str], object]
"""Told whom is waited for."""

HELLO_SECONDS = 45.0
_MAX_TMPDIR_BYTES = 64
"""A socket's path has at most 103 bytes on macOS and 107 on Linux. Our names take up to 18, and ssh appends 17."""
_EARLIER_WORK = "the end of an earlier connection's work"
SUDO_UNRESOLVED = (
    f"sudo is unable to resolve the host's name, so each sudo call may wait for DNS; {client.RESOLVE_HINT}"
)


class Connection(Protocol):
    """One host. Calls may come from any thread."""

    name: str
    local: bool
    credentials: Credentials | None
    """For the etcd on this host, if it denies a request."""

    @property
    def has_python(self) -> bool:
        """Whether the host can run the agent. Without it, only the shell fallbacks are available."""

    @property
    def why_bare(self) -> str:
        """Why the Python that is there will not do; empty where there is none, or it does."""

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a function of ours there; raises what it raises. Lost: nobody knows whether it was done."""

    def read_from(self, path: str, offset: int) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """A file's bytes from an offset on."""

    def append_to(self, path: str) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """A file to append to, made with mode 0600."""

    def hold(self, path: str) -> None:
        """Be the only one that acts on that host with this file, until the connection ends; waits for who does, and says so."""

    def close(self) -> None:
        """End it."""


class LocalConnection:
    """This machine: functions are simply called."""

    local = True
    has_python = True
    why_bare = ""
    credentials: Credentials | None = None

    def __init__(self, name: str = "localhost", tell: Tell = str) -> None:
        self.name = name
        self._tell = tell
        self._held: list[str] = []

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call it."""
        with trace.call(self.name, function, args):
            return function(*args, **kwargs)

    @contextlib.contextmanager
    def read_from(self, path: str, offset: int) -> Iterator[IO[bytes]]:
        """A file's bytes from an offset on."""
        with open(path, "rb") as file:
            file.seek(offset)
            yield file

    @contextlib.contextmanager
    def append_to(self, path: str) -> Iterator[IO[bytes]]:
        """A file to append to."""
        with open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            yield file

    def hold(self, path: str) -> None:
        """Be the only process here that acts with this file."""
        with activity.waiting(self.name, lambda: _EARLIER_WORK):
            flock.wait(self.name, lambda: flock.hold(path), self._tell)
        self._held.append(path)

    def close(self) -> None:
        """Let others act."""
        while self._held:
            flock.let_go(self._held.pop())


def _send_agent(session: client.Session) -> None:
    """Send the agent's code. If the session has ended, reading its answer tells why."""
    raw = bundle.made()
    with contextlib.suppress(OSError, ValueError):
        session.stdin.write(f"{len(raw)}\n".encode() + raw)
        session.stdin.flush()


class SshConnection:
    """A machine over the operator's own ssh: an agent there answers calls; it is started when first needed."""

    local = False
    credentials: Credentials | None = None

    def __init__(self, name: str, address: Address, control: Path, password: str = "", tell: Tell = str) -> None:
        self.name = name
        self.address = address
        self.control = control
        self.password = password
        self._tell = tell
        self._gate = threading.Lock()
        self._channel: Channel | None = None
        self._shell: Shell | None = None
        self._master: client.Session | None = None
        self._begun: client.Session | None = None
        self._held: list[str] = []
        self._tag = ""
        self._master_tag = ""
        self._master_pid = 0
        self._shells = RootShells(name, functools.partial(self._session, tagged=False), lambda: self._tag)
        self._pythons = Interpreters(address.python)
        self.sudo_unresolved = False
        """Whether sudo has said that it cannot resolve the host's own name."""

    @property
    def why_bare(self) -> str:
        """Why the Python that is there will not do."""
        return self._pythons.rejection if self._shell is not None else ""

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Send it, and wait as long as the function may take."""
        channel = self._connected()
        with trace.call(self.name, function, args):
            if isinstance(channel, Shell):
                return channel.call(function, *args, **kwargs)
            result: T = channel.call(function, args, kwargs)
            return result

    @property
    def has_python(self) -> bool:
        """Whether the host can run the agent."""
        return not isinstance(self._connected(), Shell)

    def _connected(self) -> "Channel | Shell":
        """The agent there; a plain shell where there is no Python to run one."""
        with self._gate:
            if self._shell is not None:
                logins.retrying(self._keep_master)
                return self._shell
            if self._channel is None or not self._channel.alive:
                session, has_python = logins.retrying(self._open)
                if not has_python:
                    self._shell = Shell(self.name, self._session, self._shells)
                    self._adopt_master(session)
                    return self._shell
                made = Channel(self.name, session)
                try:
                    for path in self._held:
                        self._wait(made, path)
                except BaseException:
                    made.session.process.kill()  # nothing may be done over it: the next one waits again
                    raise
                self._channel = made
            return self._channel

    def _wait(self, channel: Channel, path: str) -> None:
        with activity.waiting(self.name, lambda: _EARLIER_WORK):
            flock.wait(self.name, lambda: channel.call(flock.hold, (path,), {}), self._tell)

    def _hold_without_python(self, shell: Shell, paths: Collection[str]) -> None:
        """Wait for other connections that hold any of ``paths``, then show in the tag of all later work that this one does."""
        with activity.waiting(self.name, lambda: _EARLIER_WORK):
            shell.wait_for_others(self._tag, self._tell, paths)
            self._tag = tag_of(self._master_tag, {*self._held, *paths})
            shell.show_tag_while(self._master_pid)
            shell.wait_for_others(self._tag, self._tell, paths)  # another may have stopped waiting at the same moment

    def _login_stage(self) -> str:
        """ssh creates its control socket as soon as it has logged in."""
        return "sudo" if self.control.exists() else "ssh login"

    def _on_error_line(self, line: str) -> None:
        self._pythons.note(line)
        if line.startswith(client.UNRESOLVED) and not self.sudo_unresolved:
            self.sudo_unresolved = True
            self._tell(f"warning: {self.name}: {SUDO_UNRESOLVED}")

    def _keep_master(self) -> None:
        """A session that does nothing but carry the others, where no agent does; a new one waits for what others left."""
        if self._master is not None and self._shell is not None and self._shell.overran:
            self._master.end()
            self._shell.overran = False
        if self._master is not None and self._master.process.poll() is None:
            return
        self._shells.close()
        with contextlib.suppress(FileNotFoundError):
            self.control.unlink()
        self._master_tag = secrets.token_hex(8)
        self._tag = tag_of(self._master_tag)
        argv = client.client_args(self.address, self.control, master=True)
        script = "echo $$; exec cat > /dev/null"
        command = client.as_root(script, [], password=bool(self.password), tag=self._tag)
        master = self._start_master(argv, command)
        timer = client.killer(master, HELLO_SECONDS)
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
            if self._held and self._shell is not None:
                self._hold_without_python(self._shell, self._held)
        except BaseException:
            master.end()  # nothing may be done over it: the next one waits again
            raise
        self._master = master

    def begin(self) -> None:
        """Let ssh log in while this process does something else; whatever goes wrong is told by the first call."""
        with self._gate, contextlib.suppress(Unreachable):
            if self._channel is None and self._shell is None and self._begun is None:
                self._begun = self._log_in()
                threading.Thread(target=_send_agent, args=(self._begun,), daemon=True).start()

    def _log_in(self) -> client.Session:
        """Start ssh, and through it a Python that waits for the agent's code."""
        argv = client.client_args(self.address, self.control, master=True)
        with contextlib.suppress(FileNotFoundError):
            self.control.unlink()  # of a master that died
        trace.command("this machine", argv)
        self._master_tag = secrets.token_hex(8)
        words = [bundle.BOOT, f"{client.TAG}={tag_of(self._master_tag)}", *self._pythons.candidates]
        command = client.as_root(
            shell_scripts.load("hosts/scripts/start_agent.sh"), words, password=bool(self.password)
        )
        return self._start_master(argv, command)

    def _start_master(self, argv: list[str], command: str) -> client.Session:
        return logins.start(lambda: client.Session(argv, command, self.password, self._on_error_line), self.control)

    def _open(self) -> tuple[client.Session, bool]:
        """Log in; return the session, and whether an agent has said hello on it."""
        begun, self._begun = self._begun, None
        session = begun or self._log_in()
        timer = client.killer(session, HELLO_SECONDS)
        try:
            with activity.waiting(self.name, self._login_stage):
                if begun is None:
                    _send_agent(session)
                hello, banner = read_greeting(session.stdout)
        finally:
            timer.cancel()
        if "hello" in hello:
            return session, True
        if "no_python" in hello and isinstance(hello["no_python"], int):
            self._tag, self._master_pid = tag_of(self._master_tag), hello["no_python"]
            return session, False
        session.end()
        # Once an agent has run here, the shell is no substitute: it would not wait for that agent's unfinished work.
        if self._channel is None and self._pythons.drop_broken(session.said()):
            return self._open()
        raise session.failure(self.name, self.address, banner)

    def hold(self, path: str) -> None:
        """Be the only one that acts there, on every connection from now on."""
        channel = self._connected()
        if isinstance(channel, Shell):
            if path not in self._held:
                self._hold_without_python(channel, [path])
        else:
            self._wait(channel, path)
        if path not in self._held:
            self._held.append(path)

    @contextlib.contextmanager
    def read_from(self, path: str, offset: int) -> Iterator[IO[bytes]]:
        """A file's bytes from an offset on."""
        channel = self._connected()
        if isinstance(channel, Shell):
            reading = channel.read_from(path, offset)
        else:
            reading = client.read_from(self._session, self.name, path, offset)
        with activity.waiting(self.name, lambda: f"read {path}"), reading as stream:
            yield stream

    @contextlib.contextmanager
    def append_to(self, path: str) -> Iterator[IO[bytes]]:
        """A file to append to."""
        self._connected()
        with (
            activity.waiting(self.name, lambda: f"write {path}"),
            client.append_to(self._session, self.name, path) as stream,
        ):
            yield stream

    def _session(self, script: str, words: Sequence[str], *, tagged: bool = True) -> client.Session:
        """Start a script as root. An open shell is not ``tagged``, only its scripts are: nobody waits for an idle one."""
        argv = client.client_args(self.address, self.control, master=False)
        command = client.as_root(script, words, password=bool(self.password), tag=self._tag if tagged else "")
        return client.Session(argv, command, self.password)

    def close(self) -> None:
        """End the agent and with it the connection."""
        self._shells.close()
        if self._begun is not None:
            self._begun.process.kill()
            self._begun.end()
            self._begun = None
        if self._channel is not None:
            self._channel.session.end()
            self._channel = None
        if self._master is not None:
            self._master.end()
            self._master = None


def socket_directory() -> tempfile.TemporaryDirectory[str]:
    """Create a private directory for control sockets, in /tmp if TMPDIR is too long or has a ``%``, which ssh would expand."""
    parent = tempfile.gettempdir()
    usable = len(os.fsencode(parent)) <= _MAX_TMPDIR_BYTES and "%" not in parent
    return tempfile.TemporaryDirectory(prefix="rq-", dir=parent if usable else "/tmp")  # noqa: S108


class Connections:
    """One connection for each host of a cluster; each is made when it is first needed."""

    def __init__(self, addresses: Mapping[str, Address], password: str = "", tell: Tell = str) -> None:
        if local := [name for name, address in addresses.items() if address.local]:
            capabilities.require_linux(f"a local host ({', '.join(local)})")
        self._folder = socket_directory() if len(local) < len(addresses) else None
        folder = Path(self._folder.name) if self._folder else Path()
        self._all: dict[str, Connection] = {
            name: LocalConnection(name, tell)
            if address.local
            else SshConnection(name, address, folder / str(number), password, tell)
            for number, (name, address) in enumerate(addresses.items())
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, name: str) -> Connection:
        return self._all[name]

    def begin(self, but: Collection[str]) -> None:
        """Begin to log in to all hosts ``but`` some, and wait for none."""
        remote = [host for name, host in self._all.items() if name not in but and isinstance(host, SshConnection)]
        for connection in remote:
            connection.begin()
        if remote:
            bundle.made()  # a thread that competes with the caller's imports would take until they end

    def sudo_unresolved(self, name: str) -> bool:
        """Whether sudo on a host has said that it cannot resolve the host's own name."""
        connection = self._all[name]
        return isinstance(connection, SshConnection) and connection.sudo_unresolved

    def names(self) -> list[str]:
        """Every host."""
        return list(self._all)

    def close(self) -> None:
        """End them all."""
        parallel_map(lambda connection: connection.close(), self._all.values())
        if self._folder:
            self._folder.cleanup()
