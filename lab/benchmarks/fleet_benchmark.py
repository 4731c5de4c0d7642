"""Benchmark ``requorum fleet check`` at two sizes, and against ``xargs -P`` over ``requorum check``.

The inventories point at a few real clusters on the loopback interface, so the times exclude ssh.
"""

import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click

from lab.benchmarks import jobs_benchmark
from lab.benchmarks.memory_benchmark import peak_rss, process_tree
from lab.options import Options
from lab.programs import LabError
from requorum.features.fleet.local.engine import default_parallel
from requorum.features.rehearsal import cluster
from requorum.hosts.parallel import in_background

REAL_CLUSTERS = 2
MEMBERS = 3
REQUORUM = (sys.executable, "-m", "requorum")
SAMPLE_SECONDS = 0.05
TIMEOUT_SECONDS = 3600


def measure(etcd_dir: Path, sizes: tuple[int, int], parallel: int, rounds: int) -> dict[str, Any]:
    """Return the figures for both sizes, and how they compare.

    - ``growth``: the time per cluster of the large fleet, divided by that of the small one
    - ``ratio``: the time of ``fleet check`` divided by that of xargs, at the size where this is worse
    - ``memory_growth``: the peak memory of the large fleet, divided by that of the small one
    """
    with tempfile.TemporaryDirectory(prefix="fleet-") as scratch, _clusters(Path(scratch), etcd_dir) as inventories:
        small, large = (
            _measure_size(Path(scratch, name), inventories, size, parallel, rounds)
            for name, size in zip(("small", "large"), sizes, strict=True)
        )
    return {
        "parallel": parallel,
        "small": small,
        "large": large,
        "growth": large["seconds_per_cluster"] / small["seconds_per_cluster"],
        "ratio": max(size["seconds"] / size["xargs_seconds"] for size in (small, large)),
        "memory_growth": large["total_pss_mb"] / small["total_pss_mb"],
    }


@contextlib.contextmanager
def _clusters(root: Path, etcd_dir: Path) -> Iterator[list[str]]:
    """Run the real clusters, and yield the text of their inventories."""
    names = [f"real{number}" for number in range(REAL_CLUSTERS)]
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(cluster.kill_processes_under, root)
        for name in names:
            members = cluster.write_configs(root / name, MEMBERS, etcd_dir, name)
            cleanup.callback(cluster.kill_at_once, cluster.start(members, etcd_dir))
        yield [(root / name / "inventory.yaml").read_text() for name in names]


def _measure_size(root: Path, inventories: Sequence[str], size: int, parallel: int, rounds: int) -> dict[str, float]:
    root.mkdir()
    for number in range(size):
        (root / f"c{number}.yaml").write_text(inventories[number % len(inventories)])
    (root / "fleet.yaml").write_text("clusters: ['c*.yaml']\n")
    (root / "list").write_text("".join(f"c{number}.yaml\n" for number in range(size)))
    fleet = [*REQUORUM, "fleet", "check", "-f", "fleet.yaml", "-j", str(parallel), "-o", "json"]
    xargs = [
        "xargs",
        "-a",
        "list",
        "-n",
        "1",
        "-P",
        str(parallel),
        *REQUORUM,
        "check",
        "-o",
        "jsonpath={.schema}",
        "-i",
    ]
    _timed([*fleet, "c0"], root)  # warm the caches
    memory = _peak_memory(fleet, root)  # a separate run, because sampling takes CPU time
    fleet_times, xargs_times = [], []
    for _ in range(rounds):
        seconds, output = _timed(fleet, root)
        rows = json.loads(output or "{}").get("clusters", [])
        _require_all("fleet check", sum(row["state"] in ("ok", "warning") for row in rows), size, root)
        fleet_times.append(seconds)
        seconds, output = _timed(xargs, root)
        _require_all("xargs", output.count("requorum/"), size, root)
        xargs_times.append(seconds)
    seconds = statistics.median(fleet_times)
    return {
        "clusters": size,
        "seconds": seconds,
        "seconds_per_cluster": seconds / size,
        "xargs_seconds": statistics.median(xargs_times),
        **memory,
    }


def _require_all(name: str, checked: int, size: int, root: Path) -> None:
    if checked != size:
        raise LabError(f"{name} succeeded for {checked} of {size} clusters: {(root / 'log').read_text()[-2000:]}")


@contextlib.contextmanager
def _running(argv: Sequence[str], root: Path) -> Iterator["subprocess.Popen[str]"]:
    """Run a command with an empty state directory, so that it cannot reuse earlier results."""
    with tempfile.TemporaryDirectory(dir=root) as state, (root / "log").open("w") as log:
        env = {**os.environ, "REQUORUM_STATE_DIR": state}
        with subprocess.Popen(argv, cwd=root, env=env, stdout=subprocess.PIPE, stderr=log, text=True) as process:
            try:
                yield process
            finally:
                process.terminate()


def _timed(argv: Sequence[str], root: Path) -> tuple[float, str]:
    began = time.monotonic()
    with _running(argv, root) as process:
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        return time.monotonic() - began, output


def _peak_memory(argv: Sequence[str], root: Path) -> dict[str, float]:
    """Return the peak resident size of the command, and the peak proportional size of all its processes."""
    parent = total = 0
    with _running(argv, root) as process, in_background(lambda: process.communicate(timeout=TIMEOUT_SECONDS)) as run:
        while not run.wait(SAMPLE_SECONDS):
            parent = max(parent, peak_rss(process.pid))
            total = max(total, sum(map(_pss, process_tree(process.pid))))
    return {"parent_rss_mb": parent * 1024 / 1e6, "total_pss_mb": total / 1e6}


def _pss(pid: int) -> int:
    """Return a process's memory in bytes, with shared pages divided among their users, or 0 if it has exited."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    except OSError:
        return 0
    return sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:"))


@click.command("fleet", context_settings={"show_default": True})
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text")
@click.option("--sizes", type=click.IntRange(1), nargs=2, default=(20, 200), help="Inventories in the two fleets.")
@click.option("--parallel", type=click.IntRange(1), default=default_parallel("check"), help="Concurrent checks.")
@click.option("--rounds", type=click.IntRange(1), default=3, help="Timed runs of each command; the median counts.")
@click.option("--jobs", type=click.IntRange(0), default=2000, help="Jobs to create on a real API server; 0 for none.")
def command(output: str, sizes: tuple[int, int], parallel: int, rounds: int, jobs: int) -> None:
    """Measure how the time and memory of a fleet check grow, and how fast Kubernetes Jobs are created."""
    measured = measure(Path(Options().validated().etcd_dir), sizes, parallel, rounds)
    if jobs:
        measured["jobs"] = jobs_benchmark.measure(jobs)
    if output == "json":
        click.echo(json.dumps({"schema": "requorum/Bench/v1", **measured}, indent=1))
        return
    for name, value in measured.items():
        for part, number in value.items() if isinstance(value, dict) else [("", value)]:
            click.echo(f"{name + ' ' + part:30} {round(number, 3) if isinstance(number, float) else number}")
