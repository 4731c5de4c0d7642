"""Compare commands that read a long WAL archive with the floor: etcd applying the same entries when it starts."""

import contextlib
import json
import os
import resource
import shutil
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click

from lab.benchmarks import replay_data
from lab.benchmarks.create_benchmark import REPORTING_PEAK
from lab.options import Options
from lab.programs import LabError, run
from requorum.features.rehearsal import cluster

COMMANDS = ("survey", "extract", "restore")
_Figures = dict[str, float]
_DIRECTORY = click.Path(file_okay=False, resolve_path=True, path_type=Path)


@click.command("replay")
@click.option("--entries", type=click.IntRange(min=10), default=1_000_000, show_default=True, help="Entries to replay.")
@click.option("--turns", type=click.IntRange(min=0), default=3, show_default=True, help="Runs of each command.")
@click.option("--only", type=click.Choice(COMMANDS), multiple=True, help="Measure only this command, and the floor.")
@click.option("--data", type=_DIRECTORY, help="Keep the prepared store in this directory, or reuse the one there.")
@click.option("--checkout", type=_DIRECTORY, default=replay_data.CHECKOUT, help="Measure this checkout's requorum.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def command(*, entries: int, turns: int, only: tuple[str, ...], data: Path | None, checkout: Path, output: str) -> None:
    """Time `survey`, `extract` and `restore latest` on a WAL archive, after the only member has lost its disk."""
    try:
        result = measure(entries, turns, only or COMMANDS, data, checkout)
    except LabError as err:
        raise click.ClickException(str(err)) from err
    click.echo(json.dumps(result, indent=1) if output == "json" else "\n".join(_lines(result)))


def _lines(result: dict[str, Any]) -> Iterator[str]:
    for name, value in result.items():
        if isinstance(value, dict):
            yield f"{name}:"
            yield from (f"  {figure}: {it['median']} ({it['min']} to {it['max']})" for figure, it in value.items())
        else:
            yield f"{name}: {value}"


def measure(
    entries: int, turns: int, commands: Sequence[str], data: Path | None = None, checkout: Path = replay_data.CHECKOUT
) -> dict[str, Any]:
    """Return the median and range of each figure. A ratio compares runs of the same turn. Raises LabError."""
    if not (checkout / "src" / "requorum").is_dir():  # Python would find the installed one instead
        raise LabError(f"{checkout} is not a checkout of requorum")
    etcd_dir, measured = Path(Options().validated().etcd_dir), []
    with (
        tempfile.TemporaryDirectory(prefix="requorum-bench-") as work,
        click.progressbar(length=turns + 1, label="Preparing and replaying", file=sys.stderr) as bar,
    ):
        data, root = data or Path(work, "data"), Path(work, "cluster")
        expected = replay_data.prepared(data, entries, etcd_dir)
        store_bytes = sum(path.stat().st_size for path in (data / "store").rglob("*.wal"))
        bar.update(1)
        for _ in range(turns):
            try:
                measured.append(_take_turn(data, expected, root, etcd_dir, checkout, commands))
            finally:
                cluster.kill_processes_under(root)
            shutil.rmtree(root)
            bar.update(1)
    result = {"entries": entries, "turns": turns, "etcd": expected.etcd, "archive_mb": store_bytes // 10**6}
    if not measured:
        return result
    spreads = {name: _spreads([turn[name] for turn in measured]) for name in measured[0]}
    ratios = {f"{name}_ratio": spreads[name]["ratio"]["median"] for name in commands}
    return {**result, **ratios, "peak_mb": max(spreads[name]["peak_mb"]["median"] for name in commands), **spreads}


def _spreads(turns: Sequence[_Figures]) -> dict[str, _Figures]:
    spreads = {}
    for name in turns[0]:
        values = [round(turn[name], 2) for turn in turns]
        spreads[name] = {"median": round(statistics.median(values), 2), "min": min(values), "max": max(values)}
    return spreads


def _take_turn(
    data: Path, expected: replay_data.Prepared, root: Path, etcd_dir: Path, checkout: Path, commands: Sequence[str]
) -> dict[str, _Figures]:
    member = replay_data.lay_out(data, root, etcd_dir)
    floor = _measure_floor(data, expected, member, etcd_dir)
    turn = {"floor": floor}
    arguments = {
        "survey": ("-ojson",),
        "extract": ("latest", f"configmap/{expected.config_map}", "-nshop"),
        "restore": ("latest", "--yes", "--confirm=bench-00000000", "-ojson"),
    }
    for name in sorted({*commands}, key=COMMANDS.index):
        words = (name, *arguments[name], f"--inventory={root}/inventory.yaml", f"--identity={data}/key")
        figures, printed = _measure_command(words, replay_data.environment(root, checkout))
        if name == "survey":
            correct = [it["revision"] for it in json.loads(printed)["verdict"]["sources"][:1]] == [expected.revision]
        elif name == "extract":
            correct = f"r{expected.config_map_revision}-" in printed
        else:
            correct = replay_data.digest_of(member) == expected.digest
        if not correct:
            raise LabError(f"the result of `requorum {name}` differs from etcd's: {printed[-2000:]}")
        figures["ratio"] = figures["seconds"] / floor["seconds"]
        figures["cpu_ratio"] = figures["cpu_seconds"] / floor["cpu_seconds"]
        turn[name] = figures
        shutil.rmtree(root / "state", ignore_errors=True)  # so that no command profits from an earlier one
    return turn


def _measure_floor(data: Path, expected: replay_data.Prepared, member: cluster.Member, etcd_dir: Path) -> _Figures:
    shutil.copytree(data / "floor", member.data_dir)
    for path in member.data_dir.glob("member/*/*"):  # etcd would otherwise wait for the copy to reach the disk
        with path.open("rb") as file:
            os.fsync(file.fileno())
    began = time.monotonic()
    with replay_data.serving(member, etcd_dir) as process:
        figures = {
            "seconds": time.monotonic() - began,
            "cpu_seconds": cpu_seconds(process.pid),
            "peak_mb": _megabytes(process.pid, "VmHWM"),
        }
        if replay_data.digest_of(member) != expected.digest:
            raise LabError(f"etcd does not reach the recorded keys from {data}/floor")
    shutil.rmtree(member.data_dir)
    (member.directory / "etcd.log").unlink()
    return figures


def _measure_command(words: Sequence[str], env: dict[str, str]) -> tuple[_Figures, str]:
    """Return a command's figures and output. CPU time includes its children, except the member that it starts."""
    peaks, done = {"peak_mb": 0.0, "etcd_peak_mb": 0.0}, threading.Event()
    watcher = threading.Thread(target=_watch_memory, args=(peaks, done))
    watcher.start()
    began, cpu = time.monotonic(), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    try:
        result = run([sys.executable, "-Pc", REPORTING_PEAK, *words], env=env, seconds=replay_data.SECONDS, check=False)
        seconds, cpu = time.monotonic() - began, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - cpu
    finally:
        done.set()
        watcher.join()
    if result.returncode not in (0, 3):
        printed = (result.stdout + result.stderr)[-2000:]
        raise LabError(f"`requorum {words[0]}` exited with code {result.returncode}: {printed}")
    peaks["peak_mb"] = max(peaks["peak_mb"], int(result.stderr.split()[-1]) * 1024 // 10**6)
    return {"seconds": seconds, "cpu_seconds": cpu, **peaks}, result.stdout


def _watch_memory(peaks: _Figures, done: threading.Event) -> None:
    """Sample the largest process of requorum and of etcd. etcd's figure omits the db's pages, which can be reclaimed."""
    while not done.wait(0.2):
        for pid in _descendants(os.getpid()):
            with contextlib.suppress(OSError, IndexError):  # it has exited
                is_etcd = Path(f"/proc/{pid}/comm").read_text().startswith("etcd")
                name, field = ("etcd_peak_mb", "RssAnon") if is_etcd else ("peak_mb", "VmHWM")
                peaks[name] = max(peaks[name], _megabytes(pid, field))


def _descendants(pid: int) -> Iterator[int]:
    with contextlib.suppress(OSError):
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in map(int, children.read_text().split()):
                yield child
                yield from _descendants(child)


def _megabytes(pid: int, field: str) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024 // 10**6


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a running process, and of its children that have exited."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
