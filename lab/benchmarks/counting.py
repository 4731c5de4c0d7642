"""Run requorum, and count its work in terms that do not depend on the machine: ``counting.py FILE ARGUMENT...``.

``round_trips`` is the number of calls on the longest sequential path. Each thread has a counter, which a call to a host
or to kubectl raises by one. A new thread starts with its creator's count, and whoever waits for a task takes the higher
of the two. A new ssh session counts as two calls, because ssh opens the channel before it sends the command. Time spent
waiting for a lock is not counted, and without a delay one thread may serve two hosts in turn. So count under ``--rtt``.
"""

import atexit
import contextlib
import functools
import json
import os
import sys
import threading
import time
from base64 import b64decode
from collections.abc import Callable
from pathlib import Path
from typing import Any

from requorum.cli import run
from requorum.hosts import parallel
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.rpc.client import Channel
from requorum.hosts.ssh.client import Session
from requorum.hosts.system import files
from requorum.hosts.workloads.kubectl import Kubectl

_paths = threading.local()
_agent_seconds: list[float] = []
_calls: list[str] = []


def _path() -> tuple[str, ...]:
    """Return the calls that this thread has waited for, one after the other."""
    return getattr(_paths, "calls", ())


def _count(name: str) -> None:
    _paths.calls = (*_path(), name)
    _calls.append(name)


def _around(owner: type, name: str) -> Callable[[Callable[..., Any]], None]:
    """Return a decorator that replaces a method. The replacement gets the original as its first argument."""
    return lambda function: setattr(owner, name, functools.partialmethod(function, getattr(owner, name)))


@_around(Channel, "call")
def _call(channel: Channel, original: Callable[..., Any], function: Callable[..., Any], *args: Any) -> Any:
    _count(f"{function.__module__.rpartition('.')[2]}.{function.__name__}")
    return original(channel, function, *args)


@_around(Kubectl, "run")
def _run_kubectl(kubectl: Kubectl, original: Callable[..., str], *args: str, **kwargs: Any) -> str:
    _count(f"kubectl {' '.join(args[:2])}")
    return original(kubectl, *args, **kwargs)


@_around(Session, "__init__")
def _open(session: Session, original: Callable[..., None], *args: Any, **kwargs: Any) -> None:
    original(session, *args, **kwargs)
    if "ControlMaster=yes" not in args[0]:  # the logins begin together, and count when they are waited for
        _count_session()


@_around(RemoteConnection, "_greet")
def _greet(connection: RemoteConnection, original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    _count_session()
    return original(connection, *args, **kwargs)


def _count_session() -> None:
    _count("open a session")
    _count("start its command")


@_around(parallel.Task, "__init__")
def _start(task: Any, original: Callable[..., None], function: Callable[[], Any], **kwargs: Any) -> None:
    inherited = _path()

    def counted() -> Any:
        _paths.calls = inherited
        try:
            return function()
        finally:
            task.calls = _path()

    original(task, counted, **kwargs)


@_around(parallel.Task, "wait")
def _wait(task: Any, original: Callable[..., bool], *args: Any, **kwargs: Any) -> bool:
    finished = original(task, *args, **kwargs)
    _paths.calls = max(_path(), getattr(task, "calls", ()), key=len)
    return finished


@_around(RemoteConnection, "close")
def _close(connection: RemoteConnection, original: Callable[..., None]) -> None:
    """Read the CPU time of the agent and of the programs that it has run. That call is not counted."""
    if (channel := connection._channel) and channel.alive:
        with contextlib.suppress(Exception):
            _, pending = channel._send(files.read_file, (Path("/proc/self/stat"),), {})
            fields = b64decode(pending.result(5)["ok"]).rpartition(b")")[2].split()
            _agent_seconds.append(sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK"))
    original(connection)


def _link_bytes() -> tuple[int, int]:
    """Return the bytes that this network namespace has sent and received through the lab's bridge."""
    rows = (line.replace(":", " ").split() for line in Path("/proc/net/dev").read_text().splitlines()[2:])
    bridge = [row for row in rows if row[0].startswith("br")]
    return sum(int(row[9]) for row in bridge), sum(int(row[1]) for row in bridge)


def main() -> None:
    """Run requorum, and write the counts when it exits."""
    target, before, pid, leave = Path(sys.argv.pop(1)), _link_bytes(), os.getpid(), os._exit

    def save() -> None:
        sent, received = (now - then for now, then in zip(_link_bytes(), before, strict=True))
        counts = {
            "round_trips": len(_path()),
            "calls": len(_calls),
            "kubectl_calls": sum(call.startswith("kubectl ") for call in _calls),
            "bytes_sent": sent,
            "bytes_received": received,
            "operator_cpu_seconds": round(time.process_time(), 2),
            "hosts_cpu_seconds": round(sum(_agent_seconds), 2),
            "longest_path": _path(),
        }
        target.write_text(json.dumps(counts))

    def save_and_leave(code: int) -> None:
        if os.getpid() == pid:
            save()
        leave(code)

    atexit.register(save)
    setattr(os, "_exit", save_and_leave)  # noqa: B010 - requorum exits without running the atexit handlers
    run()


if __name__ == "__main__":
    main()
