"""Benchmark ``backup create`` against etcdctl, zstd and an upload, with three members and MinIO on loopback."""

import contextlib
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pyrage

from lab.datasets import filler
from lab.options import Options
from lab.programs import LabError, run
from lab.servers import minio
from lab.tools import packers
from requorum.features.rehearsal import cluster

TIMEOUT_SECONDS = 1800.0
# The child reports its own peak, because getrusage would include etcd and the parent that forked it.
REPORTING_PEAK = """
import atexit, sys
from requorum.cli import run
atexit.register(lambda: print(open("/proc/self/status").read().split("VmHWM:")[1].split()[0], file=sys.stderr))
run()
"""


@click.command("backup")
@click.option(
    "--mb",
    "sizes",
    type=click.IntRange(min=1),
    multiple=True,
    default=(200, 2000),
    show_default=True,
    help="Size of the db in MB. Repeatable.",
)
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of runs per method.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def command(sizes: tuple[int, ...], rounds: int, output: str) -> None:
    """Time `backup create` against the same steps by hand, and measure its peak memory and its test restore."""
    try:
        runs = [_measure(size, rounds, Path(Options().validated().etcd_dir)) for size in sizes]
    except LabError as err:
        raise click.ClickException(str(err)) from err
    lines = (", ".join(f"{name.replace('_', ' ')} {value}" for name, value in result.items()) for result in runs)
    worst = {name: max(result[name] for result in runs) for name in ("ratio", "peak_mb")}
    click.echo(json.dumps({**worst, "runs": runs}, indent=1) if output == "json" else "\n".join(lines))


def _measure(megabytes: int, rounds: int, etcd_dir: Path) -> dict[str, float]:
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="requorum-bench-")))
        packers.prepare(work)
        server = stack.enter_context(minio.running(work))
        members = stack.enter_context(_running(work, filler.snapshot(megabytes, etcd_dir), etcd_dir))
        verified = _create(work, server)  # also warms the caches for both methods
        if not verified["verification"]:
            raise LabError(f"the test restore did not run: {verified['warnings']}")
        source = next(member for member in members if member.name == verified["manifest"]["source"])
        pairs = [
            (_by_hand(work, server, source, etcd_dir), _create(work, server, "--no-verify")) for _ in range(rounds)
        ]
        encrypted = _create(work, server, "--no-verify", f"--recipient={pyrage.x25519.Identity.generate().to_public()}")
    by_hand = statistics.median(seconds for seconds, _ in pairs)
    ours = statistics.median(report["seconds"] for _, report in pairs)
    snapshot = verified["manifest"]["files"][0]
    return {
        "db_mb": megabytes,
        "snapshot_mb": snapshot["plain_size"] // 10**6,
        "stored_mb": snapshot["size"] // 10**6,
        "by_hand_seconds": round(by_hand, 2),
        "requorum_seconds": round(ours, 2),
        "ratio": round(ours / by_hand, 3),
        "peak_mb": max(report["peak_mb"] for report in (verified, encrypted, *(report for _, report in pairs))),
        "encrypted_seconds": round(encrypted["seconds"], 2),
        "encrypted_peak_mb": encrypted["peak_mb"],
        "test_restore_seconds": verified["verification"]["seconds"],
    }


@contextlib.contextmanager
def _running(work: Path, snapshot: Path, etcd_dir: Path) -> Iterator[list[cluster.Member]]:
    members = cluster.write_configs(work / "cluster", 3, etcd_dir, "bench")
    peers = ",".join(f"{member.name}={member.peer_url}" for member in members)
    for member in members:
        with member.config.open("a") as config:
            config.write(f"quota-backend-bytes: {8 << 30}\n")
        flags = [f"--name={member.name}", f"--data-dir={member.data_dir}", f"--initial-cluster={peers}"]
        flags.append(f"--initial-advertise-peer-urls={member.peer_url}")
        run([etcd_dir / "etcdutl", "snapshot", "restore", snapshot, *flags], seconds=TIMEOUT_SECONDS)
    os.sync()
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.kill_processes_under, work / "cluster")
        stack.callback(cluster.kill_at_once, cluster.start(members, etcd_dir))
        yield members


def _by_hand(work: Path, server: minio.Minio, source: cluster.Member, etcd_dir: Path) -> float:
    bucket, path = server.bucket(), work / "by-hand.db"
    started = time.monotonic()
    run([etcd_dir / "etcdctl", f"--endpoints={source.client_url}", "snapshot", "save", path], seconds=TIMEOUT_SECONDS)
    run(["zstd", "-q", "--rm", path], seconds=TIMEOUT_SECONDS)
    server.mc("cp", f"{path}.zst", f"lab/{bucket}/")
    os.unlink(f"{path}.zst")
    seconds = time.monotonic() - started
    server.mc("rb", "--force", f"lab/{bucket}")
    return seconds


def _create(work: Path, server: minio.Minio, *flags: str) -> dict[str, Any]:
    """Return the command's report, with the duration and the peak memory of its whole process."""
    bucket = server.bucket()
    env = {"PATH": os.defpath, "HOME": str(work), "REQUORUM_STATE_DIR": str(work / "state"), **server.env}
    words = ["backup", "create", f"--inventory={work}/cluster/inventory.yaml", f"--store=s3://{bucket}", "-ojson"]
    started = time.monotonic()
    result = run([sys.executable, "-c", REPORTING_PEAK, *words, *flags], env=env, seconds=TIMEOUT_SECONDS, check=False)
    seconds = time.monotonic() - started
    if result.returncode not in (0, 3):
        raise LabError(f"`requorum backup create` exited with code {result.returncode}: {result.stderr[-800:]}")
    server.mc("rb", "--force", f"lab/{bucket}")
    return {**json.loads(result.stdout), "seconds": seconds, "peak_mb": int(result.stderr.split()[-1]) * 1024 // 10**6}
