"""Start etcd with a member's settings on an empty data dir, to see whether it accepts them."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from requorum.etcd import server_messages
from requorum.hosts.system import commands

SECONDS = 5.0
_READY = b"ready to serve client requests"


def try_settings(argv: Sequence[str], variables: Mapping[str, str], data_dir: Path) -> str:
    """Return the error with which etcd exits, or an empty string if it serves or is still starting after a while.

    The settings must name ``data_dir``, which is removed afterward. A kill by a signal is not blamed on the settings.
    """
    shutil.rmtree(data_dir, ignore_errors=True)
    data_dir.mkdir(0o700)
    log, deadline = data_dir / "trial.log", time.monotonic() + SECONDS
    try:
        with log.open("wb") as output:
            env = {"PATH": commands.PATH, **variables}
            etcd = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env, cwd="/")
        while (status := etcd.poll()) is None and time.monotonic() < deadline and _READY not in log.read_bytes():
            time.sleep(0.05)
        etcd.kill()
        etcd.wait()
        return server_messages.cause_of_exit(log.read_text(errors="replace")) if status and status > 0 else ""
    finally:
        shutil.rmtree(data_dir, ignore_errors=True)
