"""What runs on a host: it answers requests on standard input until that ends, then finishes what it had begun.

A connection that drops ends the input, not the work: a restore that was begun goes on to its end, and whoever connects
next waits for that (:mod:`requorum.hosts.system.flock`) before looking at what came of it. Nothing is written to the
host's disk to
run this: the code comes over the connection and stays in memory. Runs on the hosts: Python 3.8, standard library only.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import select
import sys
import threading
from typing import Any, BinaryIO

from requorum.hosts.rpc import codec
from requorum.hosts.system import peer_transfer

IDLE_SECONDS = 0.05
PRELOADED = (
    "hosts.system.systemd",
    "hosts.system.net",
    "etcd.binaries",
    "survey.readers.data_dir",
    "survey.readers.disk_layout",
    "survey.readers.leftovers",
)
"""The modules that a survey calls, in that order."""


def main() -> None:
    """Serve until the input ends."""
    answers = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(2, 1)  # whatever a program or a stray print says must not land among the answers
    gate = threading.Lock()
    serve(sys.stdin.buffer, answers, gate)


def serve(requests: BinaryIO, answers: Any, gate: threading.Lock) -> None:
    """One thread for each request; the last one of them ends the process."""
    _answer(answers, gate, {"hello": list(sys.version_info[:3]), "pid": os.getpid()})
    _preload(requests)
    for line in requests:
        threading.Thread(target=_one, args=(line, answers, gate)).start()
    peer_transfer.withdraw_all()


def _preload(requests: BinaryIO) -> None:
    """Import what a survey needs until the first request arrives: the operator's side may still be loading its own modules."""
    with contextlib.suppress(Exception):  # a request that needs the module reports the error
        for position, name in enumerate(PRELOADED):
            if select.select([requests], [], [], 0 if position else IDLE_SECONDS)[0]:
                return
            importlib.import_module(f"requorum.{name}")


def _one(line: bytes, answers: Any, gate: threading.Lock) -> None:
    number: Any = None
    try:
        request = json.loads(line)
        number = request["id"]
        function = codec.resolve(request["call"])
        result = function(*codec.decode(request["args"]), **codec.decode(request["kwargs"]))
        answer = {"id": number, "ok": codec.encode_result(result)}
    except BaseException as err:
        answer = {"id": number, "error": codec.encode_error(err)}
    _answer(answers, gate, answer)


def _answer(answers: Any, gate: threading.Lock, answer: Any) -> None:
    raw = json.dumps(answer).encode() + b"\n"
    with gate, contextlib.suppress(OSError):  # the connection dropped: nobody is told, the disk shows it
        view = memoryview(raw)
        while view:
            view = view[answers.write(view) :]
