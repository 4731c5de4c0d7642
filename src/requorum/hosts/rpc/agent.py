"""The agent, which runs on a host and serves requests from standard input.

Its code arrives over the connection and stays in memory, so nothing is installed on the host. If the connection drops,
the agent still finishes the calls in progress, such as a snapshot restore. The next connection waits for those calls to
finish (see :mod:`requorum.hosts.system.flock`).
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import select
import sys
import threading
import time
from typing import Any, BinaryIO

from requorum.etcd import checksum
from requorum.hosts.rpc import codec
from requorum.hosts.system import peer_transfer

IDLE_SECONDS = 0.05
KEEPALIVE_SECONDS = 10.0
PRELOADED = (
    "hosts.system.systemd",
    "hosts.system.net",
    "hosts.etcd_programs.binaries",
    "survey.readers.data_dir",
    "survey.readers.disk_layout",
    "survey.readers.leftovers",
    "survey.readers.backups",
)
"""The modules that a survey needs, in order of first use."""


def main() -> None:
    """Serve requests until standard input is closed."""
    responses = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(2, 1)  # keep stray output out of the response stream
    write_lock = threading.Lock()
    serve(sys.stdin.buffer, responses, write_lock)


def serve(requests: BinaryIO, responses: Any, write_lock: threading.Lock) -> None:
    """Handle each request in its own thread. After the input closes, the process exits when the last thread finishes."""
    greeting = {
        "hello": list(sys.version_info[:3]),
        "pid": os.getpid(),
        "cpu": checksum.cpu_of_this_python(),
        "slow_crc": checksum.crc32c is checksum.crc32c_python,
    }
    _respond(responses, write_lock, greeting)
    threading.Thread(target=_send_keepalives, args=(responses, write_lock), daemon=True).start()
    _preload(requests)
    for line in requests:
        threading.Thread(target=_handle_request, args=(line, responses, write_lock)).start()
    peer_transfer.stop_all_servers()


def _send_keepalives(responses: Any, write_lock: threading.Lock) -> None:
    """Send empty responses, so that TCP detects a client that has lost power.

    By default, sshd keeps an idle connection for two hours, and the agent would hold its locks for that long.
    """
    while True:
        time.sleep(KEEPALIVE_SECONDS)
        _respond(responses, write_lock, {})


def _preload(requests: BinaryIO) -> None:
    """Import the survey's modules while waiting for the first request."""
    with contextlib.suppress(Exception):  # a request that needs the module reports the error
        for position, name in enumerate(PRELOADED):
            if select.select([requests], [], [], 0 if position else IDLE_SECONDS)[0]:
                return
            importlib.import_module(f"requorum.{name}")


def _handle_request(line: bytes, responses: Any, write_lock: threading.Lock) -> None:
    request_id: Any = None
    try:
        request = json.loads(line)
        request_id = request["id"]
        function = codec.resolve(request["call"])
        result = function(*codec.decode_arguments(request["args"]), **codec.decode_arguments(request["kwargs"]))
        response = {"id": request_id, "ok": codec.encode_result(result)}
    except BaseException as err:
        response = {"id": request_id, "error": codec.encode_error(err)}
    _respond(responses, write_lock, response)


def _respond(responses: Any, write_lock: threading.Lock, response: Any) -> None:
    raw = json.dumps(response).encode() + b"\n"
    with write_lock, contextlib.suppress(OSError):  # if the connection dropped, the next one finds the result on disk
        view = memoryview(raw)
        while view:
            view = view[responses.write(view) :]
