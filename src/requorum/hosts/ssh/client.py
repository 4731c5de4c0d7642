"""The operator's own ``ssh``: its configuration, agents, jump hosts and known hosts hold, and none is ever weakened.

One process for each host carries the agent and is the master of the connection; file streams go over the same one.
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

from requorum.errors import RequorumError, Unreachable
from requorum.hosts.parallel import Task
from requorum.hosts.ssh.address import Address

CONNECT_SECONDS = 10
MARK = "#requorum"
"""What stands before the real input and the real output: a password that nobody asked for, and what a login shell's own files
print, is read past."""
MOST_NOISE = 1 << 20
"""So many bytes may stand before the output."""
TAG = "REQUORUM_SESSION"
_ANY_SHELL = """sh -c 'IFS= read -r c; eval "exec $(printf %b "$c")"'"""
"""What the login shell is given: every shell reads this alike (POSIX ones, fish, csh). The command itself is the first line of
the input."""
_AS_ROOT = 'if [ "$(id -u)" = 0 ]; then exec "$@"; else exec env LC_ALL=C sudo {} -- "$@"; fi'
_SKIP = f'while IFS= read -r line; do [ "$line" = "{MARK}" ] && break; done; echo "{MARK}"\n'

READ_FROM = 'exec tail -c "+$2" -- "$1"'
UNRESOLVED = "sudo: unable to resolve host"
"""What sudo prints, in the C locale, after it has waited for DNS in vain."""
RESOLVE_HINT = "add the host's own name to its /etc/hosts"

HINTS = (
    (
        "identification has changed",
        "installed anew, or does somebody stand between? Compare the key on the host itself; only then: ssh-keygen -R HOST",
    ),
    ("host key verification failed", "type the same on a terminal: there you are asked about new host keys"),
    ("permission denied", "is the right key in the agent (ssh-add -l), and the user right?"),
    # sudo and sudo-rs word these differently.
    (
        "a password is required|interactive authentication is required|interaction is required",
        "sudo wants a password there: add --ask-become-pass",
    ),
    (
        "incorrect password|sorry, try again|incorrect authentication attempt|authentication failed, try again",
        "the sudo password is wrong there",
    ),
    (
        "you must have a tty",
        "its sudoers has requiretty: add `Defaults:USER !requiretty` there, or log in as root",
    ),
    (
        "may not run |not allowed to execute|not in the sudoers file|afraid i can't do that",
        "log in as a user who may become root there",
    ),
    ("could not resolve hostname", "is the name right in the inventory?"),
    ("connection refused", "is it still booting? --wait 10m waits for it"),
    ("timed out", "is it still booting? --wait 10m waits for it"),
    ("no route to host", "is it still booting? --wait 10m waits for it"),
    (UNRESOLVED, RESOLVE_HINT),
)
"""Patterns for the lower-cased error output, each with its hint. The first match counts."""
_CLOSED = re.compile(r"(kex|ssh)_exchange_identification: |Connection (closed|reset) by \S+ port ")
_NO_ANSWER = re.compile(r"connect to host |timed out|stdio forwarding failed")
_PERMANENT = re.compile(r"not found|no such file|authentication failures|unable to negotiate|prohibited")
DROP_SECONDS = 2.5
"""A server drops a login at once. A proxy that closes later has been waiting for the host: ARP gives up after 3 s."""


class Dropped(Unreachable):
    """a server closed the connection before the login, as sshd does beyond its MaxStartups"""


class NoAnswer(Unreachable):
    """the host's ssh port refused the connection, or did not answer"""


class CannotConnect(NoAnswer):
    """ssh reached no sshd at all, not even a bastion's"""


def client_args(address: Address, control: Path, *, master: bool, first: Sequence[str] = ()) -> list[str]:
    """``ssh`` with its options, and the destination. ``first``: options that go before all others."""
    argv = ["ssh", "-T"]
    for option in (
        *first,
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
        argv += ["-o", f"ProxyCommand={through(address.via)}"]
    return [*argv, *_to(address), "-S", str(control), address.host]  # the operator's own -S would win otherwise


def _to(address: Address) -> list[str]:
    """The options that are a host's own."""
    port = ["-p", str(address.port)] if address.port else []
    user = ["-l", address.user] if address.user else []
    key = ["-i", os.path.expanduser(address.key)] if address.key else []
    return [*port, *user, *key, *address.ssh_args]


def through(bastion: Address) -> str:
    """The command that reaches a host's ssh port through another host; ssh puts in which, and takes ``%%`` for a ``%``."""
    options = ["-o", "BatchMode=yes", "-o", f"ConnectTimeout={CONNECT_SECONDS}", "-o", "LogLevel=ERROR"]
    words = shlex.join([*options, *_to(bastion)]).replace("%", "%%")
    return f"ssh {words} -W '[%h]:%p' {shlex.quote(bastion.host)}"


def as_root(script: str, words: Sequence[str], *, password: bool, tag: str = "") -> str:
    """The command line for a POSIX shell: a script that runs as root, its input and output starting behind the mark.

    ``tag`` is in the environment of all that it starts, so that what a dropped connection left at work can be found.
    """
    sudo = "-k -S -p ''" if password else "-n"
    inner = ["env", "LC_ALL=C", f"{TAG}={tag}", "sh", "-c", _SKIP + script, "sh", *words]
    return shlex.join(["sh", "-c", _AS_ROOT.format(sudo), "sh", *inner])


def as_line(command: str) -> str:
    """Return a command as one line, which ``printf %b`` turns back into it."""
    return command.replace("\\", "\\\\").replace("\n", "\\n")


class Session:
    """A process on a host: input and output are open behind the mark, what it says on standard error is kept for errors.

    ``on_error_line`` is called with each line of standard error, in another thread.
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
                errno.ENOENT: "install the OpenSSH client",
                errno.EMFILE: "raise this machine's limit on open files (ulimit -n)",
                errno.EAGAIN: "raise this machine's limit on processes (ulimit -u)",
            }
            raise Unreachable(f"ssh cannot be run: {err.strerror}", hint=hints.get(err.errno, "")) from err
        self.started = False
        """Whether the command is known to have started on the host."""
        self._launched = self._last_error = time.monotonic()
        self._said: list[bytes] = []
        self._on_error_line = on_error_line
        self._begun = False
        self._listener = Task(self._listen, daemon=True)
        # After a wrong password sudo reads two more lines, and would wait for one that is missing.
        attempts = [password, "#"] if password else []
        with contextlib.suppress(OSError):
            self.stdin.write("\n".join([as_line(command), *attempts, MARK, ""]).encode())
            self.stdin.flush()

    @property
    def stdin(self) -> IO[bytes]:
        """The input."""
        assert self.process.stdin is not None
        return self.process.stdin

    @property
    def stdout(self) -> IO[bytes]:
        """The output; the first time, waits for its begin."""
        assert self.process.stdout is not None
        noise = 0
        while not self._begun and noise < MOST_NOISE:
            line = self.process.stdout.readline(MOST_NOISE)
            self.started = line.endswith(f"{MARK}\n".encode())
            self._begun = self.started or not line
            noise += len(line)
        if not self._begun:
            self.process.kill()
        return self.process.stdout

    def wait_for_start(self, seconds: float) -> bool:
        """Wait for the login and sudo, and return whether the command has started. Kills ssh after ``seconds``."""
        timer = killer(self, seconds)
        try:
            return self.stdout.readable() and self.started
        finally:
            timer.cancel()

    def failure(self, name: str, address: Address, output: str = "") -> Unreachable:
        """Return the error for a session that has ended too early. ``output`` explains it if standard error is empty."""
        errors = self.said() or output
        if self.started:
            return Unreachable(_message(name, errors), hint=hint_of(address, errors), hosts=(name,))
        return login_error(name, address, errors, self._last_error - self._launched)

    def _listen(self) -> None:
        assert self.process.stderr is not None
        with self.process.stderr as lines:
            while line := lines.readline(4096):
                self._last_error = time.monotonic()
                self._said.append(line)
                del self._said[:-50]
                self._on_error_line(line.decode(errors="replace").strip())

    def said(self) -> str:
        """The last lines of standard error."""
        self._listener.wait(timeout=1)
        return b"".join(self._said).decode(errors="replace").strip()

    def end(self, seconds: float = 5.0) -> int:
        """Close the input and wait; what does not end is killed. Returns the exit status."""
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


def killer(session: Session, seconds: float) -> threading.Timer:
    """Kill a session that takes longer; cancel it when it has ended."""
    timer = threading.Timer(seconds, session.process.kill)
    timer.start()
    return timer


def login_error(name: str, address: Address, errors: str, seconds: float) -> Unreachable:
    """Return the error for a login that failed after ``seconds`` with this error output."""
    lowered = errors.lower()
    kind = Unreachable
    if _NO_ANSWER.search(lowered) and not _PERMANENT.search(lowered):
        kind = CannotConnect if "connect to host " in lowered else NoAnswer
    elif _CLOSED.search(errors) and not (_PERMANENT.search(lowered) or _known_hint(errors)):
        kind = Dropped if seconds < DROP_SECONDS else NoAnswer
    return kind(_message(name, errors), hint=hint_of(address, errors), hosts=(name,))


def _message(name: str, errors: str) -> str:
    """Return the last line that names a cause. After a proxy's error, ssh adds only that the connection closed."""
    lines = [line.strip() for line in errors.splitlines() if line.strip()]
    causes = [line for line in lines if not _CLOSED.match(line)]
    return f"{name}: {(causes or lines or ['the connection ended without a word'])[-1]}"


def _known_hint(errors: str) -> str:
    return next((hint for pattern, hint in HINTS if re.search(pattern, errors.lower())), "")


def login(address: Address) -> str:
    """What a person types to log in to a host."""
    way = f"ProxyCommand={through(address.via)}" if address.via else ""
    pairs = (("-p", str(address.port or "")), ("-i", address.key), ("-o", way), ("-l", address.user))
    return shlex.join(["ssh", *(word for pair in pairs if pair[1] for word in pair), *address.ssh_args, address.host])


def hint_of(address: Address, said: str) -> str:
    """What helps against what ssh, or sudo behind it, said of a host: by its address, as ssh may not know its name."""
    port = ["-p", str(address.port)] if address.port else []
    by_hand = shlex.join(["ssh", *port, f"{address.user}@{address.host}" if address.user else address.host])
    known = shlex.quote(f"[{address.host}]:{address.port}" if address.port not in (0, 22) else address.host)
    return _known_hint(said).replace("HOST", known) or f"try it by hand: {by_hand}"


class Opener(Protocol):
    """Starts a script on the host, as root, its input open."""

    def __call__(self, script: str, words: Sequence[str]) -> Session: ...


@contextlib.contextmanager
def read_from(opener: Opener, name: str, path: str, offset: int) -> Iterator[IO[bytes]]:
    """A file's bytes from an offset on."""
    with stream(opener(READ_FROM, [path, str(offset + 1)]), name) as session:
        session.stdin.close()
        yield session.stdout


@contextlib.contextmanager
def append_to(opener: Opener, name: str, path: str) -> Iterator[IO[bytes]]:
    """A file to append to, made with mode 0600."""
    with stream(opener('umask 077; exec cat >> "$1"', [path]), name) as session:
        yield session.stdin


@contextlib.contextmanager
def stream(session: Session, name: str) -> Iterator[Session]:
    """A session for a file's bytes; raises RequorumError when it does not end well."""
    try:
        yield session
    except BaseException:
        session.process.kill()
        session.end()
        raise
    status = session.end(seconds=60)
    if status:
        raise RequorumError(f"{name}: the transfer ended with status {status}: {session.said()[-300:]}")
