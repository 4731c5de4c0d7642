"""Measure what the WAL archive costs, and what it loses when every disk is destroyed."""

import base64
import contextlib
import json
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
import pyrage

from lab.benchmarks import replay_benchmark
from lab.benchmarks.create_benchmark import REPORTING_PEAK
from lab.options import Options
from lab.programs import LabError, run
from lab.servers import minio
from requorum.base.runtime.polling import attempts
from requorum.features.backups.stores import signatures
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64

_TURN_SECONDS = 9.0
_output = click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)


@dataclass
class _Site:
    """A cluster whose inventory has a store and a recipient. ``writes`` has each key, start and acknowledgement."""

    root: Path
    members: list[cluster.Member]
    env: Mapping[str, str]
    writes: list[tuple[str, float, float]] = field(default_factory=list)

    def argv(self, *words: str) -> list[str]:
        return [sys.executable, "-c", REPORTING_PEAK, *words, f"--inventory={self.root}/inventory.yaml"]

    def requorum(self, *words: str) -> tuple[dict[str, Any], int]:
        """Return a command's report, and its peak memory in MB."""
        argv = self.argv(*words, f"--identity={self.root}/key", "-ojson")
        result = run(argv, env=self.env, seconds=3600, check=False)
        if result.returncode not in (0, 3):
            raise LabError(f"`requorum {words[0]}` exited with code {result.returncode}: {result.stderr[-800:]}")
        return json.loads(result.stdout), int(result.stderr.split()[-1]) * 1024 // 10**6

    @contextlib.contextmanager
    def following(self, interval: int) -> Iterator["subprocess.Popen[bytes]"]:
        """Run the archiver. Yield it once it has shipped."""
        with (self.root / "archiver.log").open("wb") as log:
            argv = self.argv("backup", "archive", "--follow", f"--every={interval}s")
            process = subprocess.Popen(argv, env=self.env, stdout=log, stderr=log)
        try:
            if not any("Archived" in (self.root / "archiver.log").read_text() for _ in attempts(120, 0.1)):
                raise LabError(f"the archiver does not ship: {(self.root / 'archiver.log').read_text()}")
            yield process
        finally:
            process.kill()
            process.wait()

    def write(self, rate: float, seconds: float) -> None:
        """Write 1 kB values at a steady rate, until the time is up or the cluster is gone."""
        began = time.time()
        with contextlib.closing(Gateway(self.members[0].client_url)) as gateway, contextlib.suppress(RequestFailed):
            for number in range(int(rate * seconds)):
                time.sleep(max(began + number / rate - time.time(), 0))
                key, value, sent = f"/load/{len(self.writes)}", base64.b64encode(os.urandom(1000)).decode(), time.time()
                gateway.call("/v3/kv/put", {"key": b64(key), "value": value})
                self.writes.append((key, sent, time.time()))

    def destroy(self) -> None:
        cluster.kill_processes_under(self.root)
        for member in self.members:
            shutil.rmtree(member.data_dir)

    def restore(self, command: tuple[str, ...]) -> tuple[dict[str, Any], int]:
        return self.requorum(*command, "--yes", "--confirm=bench-00000000")


@contextlib.contextmanager
def _site(size: int, *, s3: bool = False) -> Iterator[_Site]:
    etcd_dir = Path(Options().validated().etcd_dir)
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="requorum-bench-")))
        server = stack.enter_context(minio.running(work)) if s3 else None
        root, identity = work / "cluster", pyrage.x25519.Identity.generate()
        members = cluster.write_configs(root, size, etcd_dir, "bench")
        (root / "key").write_text(f"{identity}\n")
        store = f"s3://{server.bucket()}" if server else root / "store"
        (root / "signing").write_bytes(signatures.new_key())
        signing = f"signers: [{signatures.SigningKey(root / 'signing').public}], signing_key: signing"
        with (root / "inventory.yaml").open("a") as inventory:
            inventory.write(f"backups: {{stores: ['{store}'], recipients: [{identity.to_public()}], {signing}}}\n")
        env = {"PATH": os.defpath, "HOME": str(work), "REQUORUM_STATE_DIR": str(work / "state")}
        env |= {name: os.environ[name] for name in ("PYTHONPATH", "PYTHONPYCACHEPREFIX") if name in os.environ}
        stack.callback(cluster.kill_processes_under, root)
        stack.callback(cluster.kill_at_once, cluster.start(members, etcd_dir))
        site = _Site(root, members, env | (server.env if server else {}))
        site.write(100, 0.1)
        site.requorum("backup", "create", "--no-verify")
        yield site


def _print(result: Mapping[str, object], output: str) -> None:
    text = ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in result.items())
    click.echo(json.dumps(result, indent=1) if output == "json" else text)


@click.command("archive")
@click.option(
    "--turns", type=click.IntRange(min=0), default=6, show_default=True, help="Turns with and without the archiver."
)
@click.option("--entries", type=click.IntRange(min=0), default=1_000_000, show_default=True, help="Entries to replay.")
@_output
def command(turns: int, entries: int, output: str) -> None:
    """Measure `backup archive --follow` at 100 writes of 1 kB per second, and the memory of a long replay."""
    try:
        _print({**(_measure_follower(turns) if turns else {}), **(_measure_replay(entries) if entries else {})}, output)
    except LabError as err:
        raise click.ClickException(str(err)) from err


def _measure_follower(turns: int) -> dict[str, float]:
    latencies: dict[bool, list[float]] = {False: [], True: []}
    cpu = peak = 0.0

    def take_turn(site: _Site, *, archiving: bool) -> None:
        done = len(site.writes)
        site.write(100, _TURN_SECONDS)
        latencies[archiving] += [acknowledged - sent for _, sent, acknowledged in site.writes[done:]]

    with _site(3, s3=True) as site:
        for _ in range(turns):
            take_turn(site, archiving=False)
            with site.following(3) as process:
                before = replay_benchmark.cpu_seconds(process.pid)
                take_turn(site, archiving=True)
                cpu += replay_benchmark.cpu_seconds(process.pid) - before
                peak = max(peak, int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]))
    without, archiving = (statistics.median(latencies[state]) for state in (False, True))
    return {
        "cpu_percent": round(100 * cpu / (turns * _TURN_SECONDS), 2),
        "peak_mb": peak * 1024 // 10**6,
        "median_latency_ms": round(1000 * without, 3),
        "latency_ratio": round(archiving / without, 3),
    }


def _measure_replay(entries: int) -> dict[str, float]:
    restore = replay_benchmark.measure(entries, 1, ["restore"])["restore"]
    figures = {f"replay_{name}": round(restore[name]["median"]) for name in ("seconds", "peak_mb", "etcd_peak_mb")}
    return {"replay_entries": entries, **figures}


@click.command("archive-loss")
@click.option(
    "--interval", type=click.IntRange(1, 3600), default=3, show_default=True, help="Seconds between shipments."
)
@click.option("--rounds", type=click.IntRange(min=1), default=20, show_default=True, help="Clusters to destroy.")
@click.option("--jobs", type=click.IntRange(min=1), default=2, show_default=True, help="Clusters that run at once.")
@_output
def loss_command(interval: int, rounds: int, jobs: int, output: str) -> None:
    """Destroy every disk under load, recover, and measure the age of the oldest acknowledged write that is lost."""
    try:
        with ThreadPoolExecutor(jobs) as pool:
            losses = sorted(pool.map(lambda number: _measure_loss(interval, number), range(rounds)))
    except LabError as err:
        raise click.ClickException(str(err)) from err
    _print({"interval": interval, "worst_loss_seconds": losses[-1], "losses": losses}, output)


def _measure_loss(interval: int, number: int) -> float:
    with _site(1) as site:
        with site.following(interval):
            # The first round is destroyed just before a shipment is due.
            seconds = interval * (1 + (random.random() if number else 0.98))  # noqa: S311 - not a secret
            load = threading.Thread(target=site.write, args=(20, seconds + 10))
            load.start()
            time.sleep(seconds)
            destroyed = time.time()
            site.destroy()
        load.join()
        site.restore(("restore", "latest") if number % 2 else ("recover",))
        with contextlib.closing(Gateway(site.members[0].client_url)) as gateway:
            kept = {record.key for record in gateway.read_all("/load/")}
    return round(max([0, *(destroyed - acknowledged for key, _, acknowledged in site.writes if key not in kept)]), 2)
