"""Benchmark ``requorum salvage`` on a damaged db against ``inspect --verify`` on the intact one."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import click

from lab.datasets import filler
from lab.tools import etcds
from requorum.etcd.bolt import bbolt

ROUNDS = 3
_LOSSY = 3


@click.command("salvage")
@click.option("--mb", type=click.IntRange(min=10), default=2000, show_default=True, help="The db size in MB.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", help="The output format.")
def command(mb: int, output: str) -> None:
    """Measure the time and peak memory of salvaging a db that lost a meta page, a branch and a leaf."""
    intact = filler.snapshot(mb, etcds.for_tests())
    verified, salvaged = [], []
    with tempfile.TemporaryDirectory(prefix="requorum-bench-") as directory:
        damaged, target = Path(directory) / "damaged.db", Path(directory) / "salvaged.db"
        shutil.copyfile(intact, damaged)
        _damage(damaged)
        for _ in range(ROUNDS):
            verified.append(measure(0, "inspect", "--verify", intact))
            salvaged.append(measure(_LOSSY, "salvage", damaged, "-o", target))
            target.unlink()
    verify_seconds, salvage_seconds = min(verified)[0], min(salvaged)[0]
    result = {
        "db_mb": mb,
        "file_mb": intact.stat().st_size // 1_000_000,
        "verify_seconds": round(verify_seconds, 2),
        "salvage_seconds": round(salvage_seconds, 2),
        "ratio": round(salvage_seconds / verify_seconds, 2),
        "peak_mb": max(peak for _, peak in salvaged),
    }
    lines = (f"{name}: {value}" for name, value in result.items())
    click.echo(json.dumps(result, indent=1) if output == "json" else "\n".join(lines))


def _damage(db: Path) -> None:
    """Zero a meta page, the first branch above the leaves, and a late leaf, which puts most keys in doubt."""
    with bbolt.Bolt(str(db)) as bolt, db.open("r+b") as file:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        early, late = [bucket.root], [bucket.root]
        while (page := bolt.page(early[-1])).flags == bbolt.BRANCH:
            early.append(bbolt.branch_items(page)[0][1])
            late.append(bbolt.branch_items(bolt.page(late[-1]))[-2][1])
        for pgid in (0, early[-2], late[-1]):
            os.pwrite(file.fileno(), bytes(bolt.meta.page_size), pgid * bolt.meta.page_size)
        os.fsync(file.fileno())


def measure(expected: int, *args: str | Path) -> tuple[float, int]:
    """Run a requorum command, and return its duration in seconds and its peak resident memory in MB."""
    started = time.perf_counter()
    with tempfile.TemporaryFile() as log:
        argv = [sys.executable, "-m", "requorum.cli.main", *args]
        child = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=log)
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
        if child.returncode != expected:
            log.seek(0)
            raise click.ClickException(f"{args[0]} exited with {child.returncode}: {log.read().decode()}")
    return time.perf_counter() - started, usage.ru_maxrss * 1024 // 1_000_000
