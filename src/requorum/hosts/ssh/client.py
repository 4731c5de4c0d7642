"""Run commands through the operator's ``ssh`` client.

The operator's configuration, ssh agents, jump hosts and known hosts all apply, and are never weakened. One ssh process
per host runs requorum's agent and acts as the control master. File transfers share its connection.
"""

import contextlib
import errno
import os
import re
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Protocol

from requorum.base.errors import RequorumError, Unreachable
from requorum.hosts.parallel import Task
from requorum.hosts.ssh.address import Address

CONNECT_SECONDS = 10
MARK = "#requorum"
"""The line that marks the start of a command's input and output.

Anything before it is skipped, such as a password that sudo did not ask for or the output of shell startup files.
"""
MAX_BANNER_BYTES = 1 << 20
"""The maximum number of bytes to skip, such as a login banner, before the command's own output starts."""
TAG = "REQUORUM_SESSION"
_ANY_SHELL = """sh -c 'IFS= read -r c; eval "exec $(printf %b "$c")"'"""
"""A wrapper command that reads the real command from the first line of input and runs it with ``sh``.

The wrapper works whether the login shell is a POSIX shell, fish or csh.
"""
_AS_ROOT = 'if [ "$(id -u)" = 0 ]; then exec "$@"; else exec env LC_ALL=C sudo {} -- "$@"; fi'
_SKIP_TO_MARK = f'while IFS= read -r line; do [ "$line" = "{MARK}" ] && break; done; echo "{MARK}"\n'

READ_FROM = 'exec tail -c "+$2" -- "$1"'
UNRESOLVED = "sudo: unable to resolve host"
"""The message that sudo prints in the C locale if it cannot resolve the host's own name."""
RESOLVE_HINT = "add the host's own name to its /etc/hosts"
_BOOT_HINT = "if the host is still booting, add `--wait 10m` to wait for it"

HINTS = (
    (
        "identification has changed",
        (
            "the host may have been reinstalled, or the connection may be intercepted; verify the key on the host "
            "itself, and only then run `ssh-keygen -R HOST`"
        ),
    ),
    ("host key verification failed", "rerun the command in a terminal to review and accept new host keys"),
    ("permission denied", "check the ssh user name, and run `ssh-add -l` to check that the right key is loaded"),
    # sudo and sudo-rs word these differently.
    (
        "a password is required|interactive authentication is required|interaction is required",
        "sudo on the host requires a password; add `--ask-become-pass`",
    ),
    (
        "incorrect password|sorry, try again|incorrect authentication attempt|authentication failed, try again",
        "the sudo password is incorrect for this host",
    ),
    (
        "you must have a tty",
        (
            "sudo on the host requires a terminal; add `Defaults:USER !requiretty` to its sudoers file, or log in "
            "as root"
        ),
    ),
    (
        "may not run |not allowed to execute|not in the sudoers file|afraid i can't do that",
        "log in as a user who is allowed to become root on the host",
    ),
    ("could not resolve hostname", "check the host name in the inventory"),
    ("connection refused|timed out|no route to host", _BOOT_HINT),
    (UNRESOLVED, RESOLVE_HINT),
)
"""Hints for ssh and sudo errors, as (pattern, hint) pairs. The first pattern to match the lowercased error wins."""
_CLOSED = re.compile(r"(kex|ssh)_exchange_identification: |Connection (closed|reset) by \S+ port ")
_NO_RESPONSE = re.compile(r"connect to host |timed out|stdio forwarding failed")
_PERMANENT = re.compile(r"not found|no such file|authentication failures|unable to negotiate|prohibited")
DROP_SECONDS = 2.5
"""The threshold for telling an overloaded sshd from a dead host, in seconds.

Both can cause a connection to close before login. An overloaded sshd closes it immediately, whereas a proxy in front of
a dead host first waits 3 s for ARP to time out.
"""


class LoginDropped(Unreachable):
    """A server closed the connection before the login, as sshd does when MaxStartups is exceeded."""


class NoResponse(Unreachable):
    """The host's ssh port refused the connection or did not respond."""


class CannotConnect(NoResponse):
    """ssh could not open a TCP connection to its first hop, which is either the host or a bastion."""


def client_args(address: Address, control: Path, *, master: bool, overrides: Sequence[str] = ()) -> list[str]:
    """Return the ``ssh`` command line for a host. The options in ``overrides`` take precedence over all others."""
    argv = ["ssh", "-T"]
    for option in (
        *overrides,
        "BatchMode=yes",
        f"ConnectTimeout={CONNECT_SECONDS}",
        "ServerAliveInterval=5",
        "ServerAliveCountMax=3",
        f"ControlMaster={'yes' if master else 'no'}",
        "ControlPersist=no",
        "ForwardAgent=no",
        "ForwardX11=no",
        "RemoteCommand=none",
        "LogLevel=ERROR",
    ):
        argv += ["-o", option]
    if address.via:
        argv += ["-o", f"ProxyCommand={proxy_command(address.via)}"]
    return [*argv, *_host_options(address), "-S", str(control), address.host]  # last, to override the operator's own -S


def _host_options(address: Address) -> list[str]:
    port = ["-p", str(address.port)] if address.port else []
    user = ["-l", address.user] if address.user else []
    key = ["-i", os.path.expanduser(address.key)] if address.key else []
    return [*port, *user, *key, *address.ssh_args]


def proxy_command(bastion: Address) -> str:
    """Return the ProxyCommand that connects through ``bastion``. Literal ``%`` signs are doubled, because ssh expands
    them.
    """
    options = ["-o", "BatchMode=yes", "-o", f"ConnectTimeout={CONNECT_SECONDS}", "-o", "LogLevel=ERROR"]
    args = shlex.join([*options, *_host_options(bastion)]).replace("%", "%%")
    return f"ssh {args} -W '[%h]:%p' {shlex.quote(bastion.host)}"


def as_root(script: str, args: Sequence[str], *, password: bool, tag: str = "") -> str:
    """Return a POSIX shell command that runs ``script`` as root.

    The script's input and output start after a :data:`MARK` line. Its processes inherit ``tag`` in their environment,
    so that they can be found if the connection drops.
    """
    sudo = "-k -S -p ''" if password else "-n"
    inner = ["env", "LC_ALL=C", f"{TAG}={tag}", "sh", "-c", _SKIP_TO_MARK + script, "sh", *args]
    return shlex.join(["sh", "-c", _AS_ROOT.format(sudo), "sh", *inner])


def as_user(script: str, args: Sequence[str]) -> str:
    """Return a POSIX shell command that runs ``script`` as the login user, after a :data:`MARK` line."""
    return shlex.join(["env", "LC_ALL=C", "sh", "-c", _SKIP_TO_MARK + script, "sh", *args])


def as_line(command: str) -> str:
    """Escape a command so that it fits on one line. ``printf %b`` reverses the escaping."""
    return command.replace("\\", "\\\\").replace("\n", "\\n")


class Session:
    """A command that runs on a host. The end of its standard error is kept for error messages.

    ``argv`` starts ssh, or any other program that runs its last argument with a shell.
    ``on_error_line`` is called from a background thread with each line of standard error.
    """

    def __init__(
        self, argv: list[str], command: str, password: str, on_error_line: Callable[[str], object] = str
    ) -> None:
        try:
            self.process = subprocess.Popen(
                [*argv, _ANY_SHELL],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                start_new_session=True,
            )
        except OSError as err:
            hints: dict[int | None, str] = {
                errno.ENOENT: "install the OpenSSH client" if argv[0] == "ssh" else f"install {argv[0]}",
                errno.EMFILE: "raise this machine's limit on open files with `ulimit -n`",
                errno.EAGAIN: "raise this machine's limit on processes with `ulimit -u`",
            }
            raise Unreachable(f"cannot run {argv[0]}: {err.strerror}", hint=hints.get(err.errno, "")) from err
        self.started = False
        """Whether the command is known to have started on the host."""
        self._launched = self._last_error = time.monotonic()
        self._stderr_lines: list[bytes] = []
        self._on_error_line = on_error_line
        self._banner_skipped = False
        self._listener = Task(self._listen, daemon=True)
        # After a wrong password, sudo reads two more lines. Supply both so that it fails instead of hanging.
        attempts = [password, "#"] if password else []
        with contextlib.suppress(OSError):
            self.stdin.write("\n".join([as_line(command), *attempts, MARK, ""]).encode())
            self.stdin.flush()

    @property
    def stdin(self) -> IO[bytes]:
        """The command's standard input."""
        assert self.process.stdin is not None
        return self.process.stdin

    @property
    def stdout(self) -> IO[bytes]:
        """The command's standard output. The first access blocks until the command starts or the session ends."""
        assert self.process.stdout is not None
        noise = 0
        while not self._banner_skipped and noise < MAX_BANNER_BYTES:
            line = self.process.stdout.readline(MAX_BANNER_BYTES)
            self.started = line.endswith(f"{MARK}\n".encode())
            self._banner_skipped = self.started or not line
            noise += len(line)
        if not self._banner_skipped:
            self.process.kill()
        return self.process.stdout

    def wait_for_start(self, seconds: float) -> bool:
        """Wait for the login and sudo, and return whether the command has started. Kills ssh after ``seconds``."""
        timer = kill_after(self, seconds)
        try:
            return self.stdout.readable() and self.started
        finally:
            timer.cancel()

    def failure(self, name: str, address: Address, output: str = "") -> Unreachable:
        """Return the error for a session that ended prematurely, based on its stderr or, if that is empty, on
        ``output``.
        """
        errors = self.stderr_tail() or output
        if self.started:
            return Unreachable(_message(name, errors), hint=error_hint(address, errors), hosts=(name,))
        return login_error(name, address, errors, self._last_error - self._launched)

    def _listen(self) -> None:
        assert self.process.stderr is not None
        with self.process.stderr as lines:
            while line := lines.readline(4096):
                self._last_error = time.monotonic()
                self._stderr_lines.append(line)
                del self._stderr_lines[:-50]
                self._on_error_line(line.decode(errors="replace").strip())

    def stderr_tail(self) -> str:
        """Return the last lines of standard error."""
        self._listener.wait(timeout=1)
        return b"".join(self._stderr_lines).decode(errors="replace").strip()

    def discard(self) -> None:
        """Kill ssh if it is running, and close its pipes."""
        self.process.kill()
        self.end()

    def end(self, seconds: float = 5.0) -> int:
        """Close standard input, wait for ssh to exit, and return its status. ssh is killed after ``seconds``."""
        with contextlib.suppress(OSError):
            self.stdin.close()
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait(seconds)
        finally:
            assert self.process.stdout is not None
            self.process.stdout.close()
            self._listener.wait(timeout=1)


def kill_after(session: Session, seconds: float) -> threading.Timer:
    """Start a timer that kills the session after ``seconds``. The caller must cancel it if the work finishes first."""
    timer = threading.Timer(seconds, session.process.kill)
    timer.start()
    return timer


def login_error(name: str, address: Address, errors: str, seconds: float) -> Unreachable:
    """Return the exception for a failed login, classified by its error output and by how long it took."""
    lowered = errors.lower()
    kind = Unreachable
    if _NO_RESPONSE.search(lowered) and not _PERMANENT.search(lowered):
        kind = CannotConnect if "connect to host " in lowered else NoResponse
    elif closed_without_reason(errors):
        kind = LoginDropped if seconds < DROP_SECONDS else NoResponse
    return kind(_message(name, errors), hint=error_hint(address, errors), hosts=(name,))


def closed_without_reason(errors: str) -> bool:
    """Return whether ssh's stderr shows only that the connection was closed before the login."""
    lowered = errors.lower()
    has_reason = _NO_RESPONSE.search(lowered) or _PERMANENT.search(lowered) or _known_hint(errors)
    return bool(_CLOSED.search(errors)) and not has_reason


def _message(name: str, errors: str) -> str:
    """Return an error message from the last line of ssh's stderr, skipping generic "connection closed" lines."""
    lines = [line.strip() for line in errors.splitlines() if line.strip()]
    causes = [line for line in lines if not _CLOSED.match(line)]
    return f"{name}: {(causes or lines or ['the connection closed without an error message'])[-1]}"


def _known_hint(errors: str) -> str:
    return next((hint for pattern, hint in HINTS if re.search(pattern, errors.lower())), "")


def login_command(address: Address) -> str:
    """Return the ssh command that an operator can run to log in to a host."""
    proxy = f"ProxyCommand={proxy_command(address.via)}" if address.via else ""
    pairs = (("-p", str(address.port or "")), ("-i", address.key), ("-o", proxy), ("-l", address.user))
    return shlex.join(["ssh", *(word for pair in pairs if pair[1] for word in pair), *address.ssh_args, address.host])


def error_hint(address: Address, errors: str) -> str:
    """Return a hint for an ssh or sudo error.

    A suggested ssh command uses the host's address, because ssh may not know the name used in the inventory.
    """
    port = ["-p", str(address.port)] if address.port else []
    command = shlex.join(["ssh", *port, f"{address.user}@{address.host}" if address.user else address.host])
    known_hosts_name = shlex.quote(f"[{address.host}]:{address.port}" if address.port not in (0, 22) else address.host)
    return _known_hint(errors).replace("HOST", known_hosts_name) or f"run `{command}` to test the connection"


class Opener(Protocol):
    """A callable that starts a script as root on a host and returns its session."""

    def __call__(self, script: str, args: Sequence[str], /) -> Session: ...


@contextlib.contextmanager
def read_from(opener: Opener, name: str, path: str, offset: int) -> Iterator[IO[bytes]]:
    """Open a remote file for reading, starting at byte ``offset``."""
    with transfer_session(opener(READ_FROM, [path, str(offset + 1)]), name) as session:
        session.stdin.close()
        yield session.stdout


@contextlib.contextmanager
def append_to(opener: Opener, name: str, path: str) -> Iterator[IO[bytes]]:
    """Open a remote file for appending. A new file gets mode 0600."""
    with transfer_session(opener('umask 077; exec cat >> "$1"', [path]), name) as session:
        yield session.stdin


@contextlib.contextmanager
def transfer_session(session: Session, name: str) -> Iterator[Session]:
    """Yield a file transfer's session and close it afterward. Raises RequorumError if the remote command fails."""
    try:
        yield session
    except BaseException:
        session.discard()
        raise
    status = session.end(seconds=60)
    if status:
        raise RequorumError(f"{name}: the transfer failed with status {status}: {session.stderr_tail()[-300:]}")
