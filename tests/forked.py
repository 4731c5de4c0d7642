"""Start requorum as a fork of a process that has already imported it. Imports take most of a short command's time.

The fork is a real process, with its own arguments, environment, streams, signals and exit status. But ``/proc`` shows
the server's command line and environment, and a missing lazy import goes unnoticed. So tests on terminals and lab hosts
start a new interpreter, as all tests do with ``REQUORUM_TEST_FORK=0``.
"""

import atexit
import contextlib
import gc
import importlib
import inspect
import json
import os
import runpy
import secrets
import select
import signal
import socket
import subprocess
import sys
from functools import cache
from pathlib import Path

_READ_AT_START = ("PYTHON", "LANG", "LC_", "LD_", "TZ")
_NOT_FOR_A_FORK = ("preexec_fn", "pass_fds", "start_new_session", "uid", "gid")
_TESTS = Path(__file__).parent


class Popen(subprocess.Popen):
    """Like its base class, but forks ``python -m requorum`` and the tests' own scripts wherever that is equivalent."""

    _status = None

    def _execute_child(self, *args):
        call = inspect.signature(super()._execute_child).bind(*args).arguments
        argv = [os.fsdecode(word) for word in call["args"]]
        env = {name: os.fsdecode(value) for name, value in (os.environ if call["env"] is None else call["env"]).items()}
        if not _can_fork(argv, env) or any(call[name] for name in _NOT_FOR_A_FORK):
            super()._execute_child(*args)
            return
        pipes = [call[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")]
        streams = [number if fd == -1 else fd for number, fd in enumerate((pipes[0], pipes[3], pipes[5]))]
        request = json.dumps([argv, env, os.path.abspath(call["cwd"] or ".")]).encode()
        self._status, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            socket.send_fds(_server(_inherited_state()), [request], [*streams, theirs.fileno()])
        self._close_pipe_fds(*pipes)
        self.pid = int(self._status.recv(64))

    def poll(self):
        if self._status is None:
            return super().poll()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout=None):
        if self._status is None:
            return super().wait(timeout)
        if self.returncode is None:
            if not select.select([self._status], [], [], timeout and max(timeout, 0))[0]:
                raise subprocess.TimeoutExpired(self.args, timeout)
            with self._status:
                self.returncode = int(self._status.recv(64))
        return self.returncode


def run(argv, *, timeout=900, **options):
    """Run a command to its end, and return the result with its output as text."""
    with Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options) as child:
        try:
            out, err = child.communicate(timeout=timeout)
        finally:
            child.kill()
    return subprocess.CompletedProcess(argv, child.returncode, out, err)


def _can_fork(argv, env):
    if argv[0] != sys.executable or env.get("REQUORUM_TEST_FORK") == "0":
        return False
    is_ours = argv[2].startswith("requorum") if argv[1] == "-m" else Path(argv[1]).is_relative_to(_TESTS)
    return is_ours and _start_settings(env) == _start_settings(os.environ)


def _start_settings(env):
    return tuple(sorted(item for item in env.items() if item[0].startswith(_READ_AT_START)))


def _inherited_state():
    """Return what a child would inherit from this thread, and a request does not pass on."""
    own = Path("/proc/thread-self")
    status = [line for line in (own / "status").read_text().splitlines() if line.startswith(("Umask", "Uid", "SigIgn"))]
    namespaces = [os.readlink(own / "ns" / name) for name in ("mnt", "net")]
    return os.getpid(), *status, *namespaces, (own / "limits").read_text(), _start_settings(os.environ)


@cache
def _server(_state):
    """Start a server, which exits when this process does, and return its socket."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        server = subprocess.Popen([sys.executable, "-P", __file__], stdin=theirs, stdout=subprocess.DEVNULL, cwd="/")
    atexit.register(ours.close)
    atexit.register(server.wait)
    atexit.register(ours.shutdown, socket.SHUT_WR)
    return ours


# The server


def load_modules():
    """Import all of requorum, so that each forked child starts without a second of imports."""
    root = Path(importlib.import_module("requorum").__file__).parent
    for path in sorted(root.rglob("*.py")):
        parts = path.relative_to(root.parent).with_suffix("").parts
        if not {"__init__", "__main__", "substitutes"} & {*parts}:
            importlib.import_module(".".join(parts))
    gc.freeze()  # a collection in a child would copy every page


def _serve():
    """Fork for each request. Return the request, in the command's process only."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            request, fds, _, _ = socket.recv_fds(requests, 1 << 20, 4)
            if not request:
                sys.exit()
            if not os.fork():
                break
            for fd in fds:
                os.close(fd)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    *streams, status = fds
    if pid := os.fork():
        _report(pid, streams, status)
    for number, fd in enumerate(streams):
        os.dup2(fd, number)
    for fd in fds:
        os.close(fd)
    return json.loads(request)


def _report(pid, streams, status):
    """Send the test its command's ID and then its exit status, and exit."""
    try:
        for fd in streams:
            os.close(fd)
        os.write(status, b"%d" % pid)
        os.write(status, b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os.kill(os.getpid(), signal.SIGKILL)  # any other exit would save a copy of the server's coverage data


def _run_command(argv, env, cwd):
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    # The server's streams remember whether its own files could seek.
    sys.stdin, sys.stdout, sys.stderr = (
        open(old.fileno(), old.mode, 1 if old is sys.stderr else -1, old.encoding, old.errors, closefd=False)  # noqa: SIM115
        for old in (sys.stdin, sys.stdout, sys.stderr)
    )
    sys.modules["requorum.survey.member.reading"].WAL_HASH_KEY = secrets.token_bytes(32)  # each process has its own
    sys.orig_argv = argv
    if argv[1] == "-m":
        sys.argv = argv[2:]
        runpy.run_module("requorum", run_name="__main__")
    else:
        sys.argv = argv[1:]
        runpy.run_path(argv[1], run_name="__main__")


if __name__ == "__main__":
    gc.disable()
    load_modules()
    gc.enable()
    _run_command(*_serve())
