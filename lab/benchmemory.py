"""How much memory a full reading of a large db takes: of each of requorum's own processes, on a host and where it is typed."""

import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from lab import largedb
from requorum.hosts.rpc import bundle, codec

KEYS = 2_000_000
"""Of some 4 kB each: 8 GB, which is the most that etcd's own documentation recommends."""
EACH = 0.1
"""Seconds between two looks."""


def measure(keys: int = KEYS) -> dict[str, Any]:
    """The highest resident size of each process in MB, the largest first; needs as much room as the db."""
    work = Path(tempfile.mkdtemp(prefix="requorum-bench-"))
    try:
        db = work / "large.db"
        largedb.write(db, keys)
        here = [sys.executable, "-m", "requorum.cli.main", "survey", "--verify", str(db)]
        there = [sys.executable, "-I", "-S", "-u", "-c", bundle.BOOT]
        return {
            "db_mb": db.stat().st_size // 1_000_000,
            "keys": keys,
            "here_peak_mb": _peaks(here, b""),
            "host_peak_mb": _peaks(there, _request(db)),
        }
    finally:
        shutil.rmtree(work, ignore_errors=True)


def _request(db: Path) -> bytes:
    """What a host's agent is sent: itself, and one call."""
    call = {
        "id": 1,
        "call": "requorum.survey.readers.data_dir:read_snapshot",
        "args": codec.encode((str(db), "host")),
        "kwargs": codec.encode({"in_full": True}),
    }
    raw = bundle.made()
    return b"%d\n%s%s\n" % (len(raw), raw, json.dumps(call).encode())


def _peaks(argv: Sequence[str], given: bytes) -> list[int]:
    """Run a program to its end."""
    peaks: dict[int, int] = {}
    with tempfile.TemporaryFile() as source:
        source.write(given)
        source.seek(0)
        child = subprocess.Popen(argv, stdin=source, stdout=subprocess.PIPE, text=True)
        while child.poll() is None:
            for pid in family_of(child.pid):
                peaks[pid] = max(peaks.get(pid, 0), peak_of(pid))
            time.sleep(EACH)
    out, _ = child.communicate()
    if child.returncode or '"error"' in out:
        raise RuntimeError(f"{argv[0]} ended with {child.returncode}: {out[-500:]}")
    return sorted((peak // 1000 for peak in peaks.values()), reverse=True)


def family_of(pid: int) -> Iterator[int]:
    """A process, and those below it."""
    yield pid
    try:
        tasks = [*Path(f"/proc/{pid}/task").iterdir()]
        children = [int(word) for task in tasks for word in (task / "children").read_text().split()]
    except OSError:
        return  # it has ended
    for child in children:
        yield from family_of(child)


def peak_of(pid: int) -> int:
    """The highest resident size that a process has had, in kB."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return 0
    return next((int(line.split()[1]) for line in lines if line.startswith("VmHWM:")), 0)
