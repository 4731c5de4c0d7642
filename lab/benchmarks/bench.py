"""Benchmark a recovery on lab hosts against the manual procedure and a lower bound (the "floor").

All three run on the same hosts. Each is timed from its first command until all endpoints are healthy and the services
are running. Absolute times depend on the machine, so compare the ratios. As a sanity check, the benchmark fails if a
phase of the manual procedure is much slower or faster than expected.
"""

import contextlib
import json
import os
import shlex
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from lab import load as loads
from lab.benchmarks import (
    archive_benchmark,
    backups_benchmark,
    create_benchmark,
    files_benchmark,
    fleet_benchmark,
    history_benchmark,
    inventory_benchmark,
    manual_procedure,
    memory_benchmark,
    nodes_benchmark,
    pods_benchmark,
    power_benchmark,
    replay_benchmark,
    salvage_benchmark,
    unpack_benchmark,
)
from lab.benchmarks.baseline import Baseline
from lab.datasets import filler
from lab.lab import Lab
from lab.options import Options
from lab.programs import LabError, path_without_venv
from lab.setups.kubespray import MAIN

REFERENCE_MB = 161
REFERENCE = {"stop": 2.6, "survey": 1.5, "set aside": 1.4, "ship": 3.8, "restore": 1.9, "start": 4.1, "services": 1.3}
"""The baseline duration in seconds of each phase of a manual recovery, measured with three hosts and a 161 MB db."""
SIZE_DEPENDENT_SECONDS = {"survey": 0.6, "ship": 3.0, "restore": 1.4}
"""The part of each ``REFERENCE`` duration, in seconds, that is proportional to the db size (measured at 161 MB)."""
MAX_DEVIATION = 4.0
"""The maximum factor by which a phase of the manual recovery may be slower or faster than expected.

The tolerance is wide because some phases depend on ssh startup and others on I/O, and a fast CPU can have a slow disk.
"""
TIMEOUT_SECONDS = 900.0
STALL_SECONDS = 10.0
QUOTA = 2 << 30
"""etcd's default backend quota in bytes. The benchmark raises it for larger dbs."""
UNTIMED_STEPS = ("finish snapshot", "unpin images", "unlock")
"""The recovery steps that run after the cluster is back in service. They are timed, but excluded from the total time."""
COUNTING = Path(__file__).with_name("counting.py")
COUNTS = ("round_trips", "calls", "bytes_sent", "bytes_received", "operator_cpu_seconds", "hosts_cpu_seconds")
API_PHASE = "then API servers"
"""The time from a script's end until kubeadm's API servers are ready.

It is excluded from the script's total. requorum's total includes this wait, as part of "start services".
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """The duration of one recovery in seconds, in total and per phase. requorum's also has the ``counts`` of its work."""

    total: float
    phases: dict[str, float]
    counts: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Link:
    """The operator's link to the hosts. Zero means no delay, or no limit."""

    rtt_ms: int = 0
    mbit: float = 0

    @contextlib.contextmanager
    def applied_to(self, lab: Lab) -> Iterator[None]:
        """Send every ssh connection to the lab's hosts over this link during the block."""
        original = lab.ssh_config.read_text()
        proxy = shlex.join([sys.executable, "-IS", str(Path(__file__).with_name("slow_link.py"))])
        if self != Link():
            lab.ssh_config.write_text(f"{original}  ProxyCommand {proxy} %h %p {self.rtt_ms} {self.mbit}\n")
        try:
            yield
        finally:
            lab.ssh_config.write_text(original)


@click.group(invoke_without_command=True, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
@click.option("--against", metavar="COMMIT", help="Compare the main commands with this commit, or a checkout's path.")
@click.pass_context
def bench(context: click.Context, output: str, against: str | None) -> None:
    """Benchmark requorum against the standard etcd tools.

    Without a subcommand, measure how fast etcd's files are read. With --against, exit with 1 if a command has become
    20% slower.
    """
    if context.invoked_subcommand is not None:
        return
    try:
        with files_benchmark.own_directory() as work:
            baseline = Baseline.of(against, work) if against else None
            measured = files_benchmark.measure(Path(Options().validated().etcd_dir), baseline)
    except LabError as err:
        raise click.ClickException(str(err)) from err
    if output == "json":
        compared = {"against": baseline.results, "slower": baseline.slower} if baseline else {}
        click.echo(json.dumps({"schema": "requorum/Bench/v1", **measured, **compared}, indent=1))
    else:
        rows = {f"{name} against {against}": row for name, row in baseline.results.items()} if baseline else {}
        for name, value in (measured | rows).items():
            figures = value if isinstance(value, dict) else {"": value}
            numbers = ", ".join(f"{part} {number:.4g}".strip() for part, number in figures.items())
            click.echo(f"{name.replace('_', ' ')}: {numbers}")
    if baseline and baseline.slower:
        raise click.ClickException(f"at least 20% slower than {against}: {', '.join(baseline.slower)}")


bench.add_command(archive_benchmark.command)
bench.add_command(archive_benchmark.loss_command)
bench.add_command(replay_benchmark.command)
bench.add_command(backups_benchmark.command)
bench.add_command(create_benchmark.command)
bench.add_command(fleet_benchmark.command)
bench.add_command(inventory_benchmark.command)
bench.add_command(unpack_benchmark.command)
bench.add_command(salvage_benchmark.command)
bench.add_command(history_benchmark.command)
bench.add_command(pods_benchmark.command)


@bench.command("memory")
@click.option("--keys", default=memory_benchmark.KEYS, show_default=True, help="Number of 4 kB keys in the db.")
def bench_memory(keys: int) -> None:
    """Measure each process's peak memory while a large db is read in full, both by the CLI and by the host agent."""
    click.echo(json.dumps(memory_benchmark.measure(keys), indent=1))


@bench.command("nodes")
@click.option(
    "--nodes",
    "counts",
    type=click.IntRange(1, 20_000),
    multiple=True,
    default=(500, 5000),
    show_default=True,
    help="Number of nodes. Repeatable.",
)
def bench_nodes(counts: tuple[int, ...]) -> None:
    """Measure the time and memory of a shutdown and a startup, using a real API server with many nodes."""
    try:
        etcd_dir = Path(Options().validated().etcd_dir)
        click.echo(json.dumps({"runs": [nodes_benchmark.measure(count, etcd_dir) for count in counts]}, indent=1))
    except LabError as err:
        raise click.ClickException(str(err)) from err


@bench.command("lab")
@click.option("--mb", "sizes", default="200,1000", show_default=True, help="Comma-separated db sizes in MB.")
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of runs per method.")
@click.option("--hosts", type=click.Choice(["1", "3", "5"]), default="3", show_default=True)
@click.option("--kubeadm", is_flag=True, help="Use kubeadm to install etcd and the control plane.")
@click.option("--rtt", type=click.IntRange(0), default=0, metavar="MS", help="Round-trip time of the operator's link.")
@click.option("--mbit", type=click.FloatRange(0), default=0, help="Rate of each of the operator's connections.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def bench_lab(sizes: str, rounds: int, hosts: str, kubeadm: bool, rtt: int, mbit: float, output: str) -> None:
    """Time a full recovery on lab hosts, comparing requorum with the manual procedure and a lower bound."""
    name = f"bench{os.getpid() % 10000}"
    work = Path(tempfile.mkdtemp(prefix="requorum-bench-"))
    runs = []
    quota = 4 * max(int(size) for size in sizes.split(",")) << 20
    try:
        lab = Lab.up(name, int(hosts), kubeadm=kubeadm, quota=max(quota, QUOTA))
        try:
            for megabytes in (int(size) for size in sizes.split(",")):
                runs.append(_measure_size(lab, megabytes, rounds, work, Link(rtt, mbit)))
                if output == "text":
                    _show(runs[-1])
        finally:
            lab.down()
    except LabError as err:
        click.echo(f"error: {err}", err=True)
        sys.exit(1)
    finally:
        shutil.rmtree(work, ignore_errors=True)
    if output == "json":
        click.echo(json.dumps({"runs": runs}, indent=1))
    outliers = [f"{run['db_mb']} MB: {text}" for run in runs for text in run.pop("odd", [])]
    if outliers:
        click.echo(
            "error: the results are unreliable, because the manual procedure deviated from its reference timings:\n"
            + "\n".join(outliers),
            err=True,
        )
        sys.exit(1)


@bench.command("restore")
@click.option("--mb", type=click.IntRange(1), default=1000, show_default=True, help="Size of the db in MB.")
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of runs per method.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def bench_restore(mb: int, rounds: int, output: str) -> None:
    """Time the outage of a restore on a serving cluster, against the lower bound that `bench lab` uses."""
    restores, floors = [], []
    try:
        lab = Lab.up(f"bench{os.getpid() % 10000}", quota=max(4 * mb << 20, QUOTA))
        try:
            _fill(lab, mb)
            for _ in range(rounds):
                with tempfile.TemporaryDirectory(prefix="requorum-bench-") as directory:
                    work = Path(directory)
                    restores.append(_time_restore(lab, work))
                    _remove_set_aside(lab)
                    # On a serving cluster, the script would wait for a leadership transfer, and be no lower bound.
                    _break_cluster(lab, work, mb)
                    floors.append(_time_floor(lab, work, mb))
                    lab.wait_healthy(120)
                    _remove_set_aside(lab)
        finally:
            lab.down()
    except LabError as err:
        raise click.ClickException(str(err)) from err
    fastest_start = min(timing.phases["start"] for timing in floors)
    times = {"downtime": restores, "floor": [_without_stall(timing, fastest_start) for timing in floors]}
    report: dict[str, Any] = {"db_mb": mb, "phases": {}}
    for method, timings in times.items():
        report[f"{method}_seconds"] = round(statistics.median(timing.total for timing in timings), 2)
        report[f"{method}_range"] = _range_of(timings)
        report["phases"][method] = _median_phases(timings)
    report["downtime_ratio"] = round(report["downtime_seconds"] / report["floor_seconds"], 3)
    if output == "json":
        click.echo(json.dumps(report, indent=1))
        return
    click.echo(
        f"{mb} MB: downtime {report['downtime_seconds']:.1f} s, floor {report['floor_seconds']:.1f} s "
        f"(ratio {report['downtime_ratio']:.2f})"
    )
    _show_phases(report)


@bench.command("shutdown")
@click.option("--mb", default=200, show_default=True, help="Size of the db in MB.")
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of runs per method.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def bench_shutdown(mb: int, rounds: int, output: str) -> None:
    """Time each phase of a shutdown and a startup against an equivalent script, and report the median round."""
    try:
        lab = Lab.up(f"bench{os.getpid() % 10000}", quota=max(4 * mb << 20, QUOTA))
        try:
            _fill(lab, mb)
            timings = [
                {"by_hand": power_benchmark.time_manual(lab), "requorum": power_benchmark.time_requorum(lab)}
                for _ in range(rounds)
            ]
        finally:
            lab.down()
    except LabError as err:
        raise click.ClickException(str(err)) from err
    report: dict[str, Any] = {"db_mb": mb}
    for command in ("shutdown", "startup"):
        report[command] = by_method = {}
        for method in timings[0]:
            median = sorted((timing[method][command] for timing in timings), key=lambda phases: phases["total"])[
                rounds // 2
            ]
            by_method[method] = {name: round(seconds, 2) for name, seconds in median.items()}
            if output == "text":
                click.echo(
                    f"{command}, {method}: " + ", ".join(f"{name} {seconds:.1f}" for name, seconds in median.items())
                )
        report[f"{command}_ratio"] = round(by_method["requorum"]["total"] / by_method["by_hand"]["total"], 2)
    if output == "json":
        click.echo(json.dumps(report, indent=1))


def _show(run: dict[str, Any]) -> None:
    click.echo(
        f"{run['db_mb']} MB: by hand {run['by_hand_seconds']:.1f} s, requorum {run['requorum_seconds']:.1f} s "
        f"(ratio {run['ratio']:.2f}), floor {run['floor_seconds']:.1f} s (ratio {run['floor_ratio']:.2f})"
    )
    click.echo("  " + ", ".join(f"{name.replace('_', ' ')} {run[name]}" for name in COUNTS))
    _show_phases(run)


def _show_phases(run: dict[str, Any]) -> None:
    for method, phases in run["phases"].items():
        click.echo(f"  {method}: " + ", ".join(f"{name} {seconds:.1f}" for name, seconds in phases.items()))


def _measure_size(lab: Lab, megabytes: int, rounds: int, work: Path, link: Link) -> dict[str, Any]:
    _fill(lab, megabytes)
    times: dict[str, list[Timing]] = {"by hand": [], "requorum": [], "floor": []}
    for number in range(rounds):
        for method, recover in (("by hand", _time_manual), ("requorum", _time_requorum), ("floor", _time_floor)):
            _break_cluster(lab, work, megabytes)
            with link.applied_to(lab):
                timing = recover(lab, work, megabytes)
            lab.wait_healthy(120)
            click.echo(f"{megabytes} MB, round {number + 1}, {method}: {timing.total:.1f} s", err=True)
            times[method].append(timing)
            _remove_set_aside(lab)
    # Members sometimes wait up to a minute for each other in the initial corruption check. A lower bound must not
    # include that stall.
    fastest_start = min(timing.phases["start"] for timing in (*times["floor"], *times["by hand"]))
    times["floor"] = [_without_stall(timing, fastest_start) for timing in times["floor"]]
    medians = {method: statistics.median(timing.total for timing in timings) for method, timings in times.items()}
    phases = {method: _median_phases(timings) for method, timings in times.items()}
    has_reference = not lab.options.kubeadm and len(lab.hosts) == 3 and link == Link()
    counts = {name: statistics.median(it.counts[name] for it in times["requorum"]) for name in COUNTS}
    return {
        "db_mb": megabytes,
        "rtt_ms": link.rtt_ms,
        **counts,
        "ranges": {method: _range_of(timings) for method, timings in times.items()},
        "by_hand_seconds": round(medians["by hand"], 2),
        "requorum_seconds": round(medians["requorum"], 2),
        "ratio": round(medians["requorum"] / medians["by hand"], 3),
        "floor_seconds": round(medians["floor"], 2),
        "floor_ratio": round(medians["requorum"] / medians["floor"], 3),
        "phases": phases,
        "odd": _find_outliers(phases["by hand"], megabytes) if has_reference else [],
    }


def _range_of(timings: list[Timing]) -> list[float]:
    totals = [round(timing.total, 2) for timing in timings]
    return [min(totals), max(totals)]


def _median_phases(timings: list[Timing]) -> dict[str, float]:
    return {
        name: round(statistics.median(timing.phases.get(name, 0.0) for timing in timings), 2)
        for name in timings[0].phases
    }


def _without_stall(timing: Timing, fastest_start: float) -> Timing:
    """Return ``timing`` without the time lost to a stall in its start phase.

    A start phase has stalled if it exceeds ``fastest_start`` by more than ``STALL_SECONDS``. Its duration is then
    replaced with ``fastest_start``.
    """
    excess = timing.phases["start"] - fastest_start
    return (
        Timing(total=timing.total - excess, phases=timing.phases | {"start": fastest_start})
        if excess > STALL_SECONDS
        else timing
    )


def _find_outliers(phases: dict[str, float], megabytes: int) -> list[str]:
    """Return a message for each phase of the manual recovery that was much slower or faster than expected.

    The expected durations are adjusted for the db size and this machine's speed.
    """
    expected = {
        name: seconds + SIZE_DEPENDENT_SECONDS.get(name, 0.0) * (megabytes / REFERENCE_MB - 1)
        for name, seconds in REFERENCE.items()
    }
    expected["start"] += 2 * (
        manual_procedure.start_interval(megabytes) - manual_procedure.start_interval(REFERENCE_MB)
    )
    scale = statistics.median(phases[name] / seconds for name, seconds in expected.items())
    return [
        f"{name} took {phases[name]:.1f} s, expected {seconds * scale:.1f} s"
        for name, seconds in expected.items()
        if not 1 / MAX_DEVIATION <= phases[name] / (seconds * scale) <= MAX_DEVIATION
    ]


def _fill(lab: Lab, megabytes: int) -> None:
    """Restore all members from the same snapshot of about ``megabytes`` MB."""
    etcdutl = Path(lab.options.etcd_dir) / "etcdutl"
    snapshot = filler.snapshot(megabytes, Path(lab.options.etcd_dir))
    lab.cut()
    names = {host.name: host.name if lab.options.kubeadm else host.etcd_name for host in lab.hosts}
    members = ",".join(f"{names[host.name]}=https://{host.address}:{MAIN.peer_port}" for host in lab.hosts)
    for host in lab.hosts:
        args = [
            "--name",
            names[host.name],
            "--initial-cluster",
            members,
            "--initial-cluster-token",
            f"fill-{megabytes}",
        ]
        args += ["--initial-advertise-peer-urls", f"https://{host.address}:{MAIN.peer_port}"]
        filler.restore_on(host.root, etcdutl, snapshot, args)
    os.sync()  # otherwise writeback of the restored data stalls the members' writes
    lab.boot()
    lab.wait_healthy(120)


def _break_cluster(lab: Lab, work: Path, megabytes: int) -> None:
    """Cut the power under write load, then flip a bit in every WAL so that no member can start.

    The timeout grows with the db size, because newly restored members first read all their data from one shared disk.
    """
    operations_file, seconds = work / f"operations-{time.monotonic_ns()}", 30 + megabytes // 10
    child = loads.start(lab, operations_file, count=4, seconds=seconds)
    try:
        loads.wait_for(operations_file, 400, seconds)
        lab.cut()
    finally:
        loads.stop(child)
        operations_file.unlink(missing_ok=True)
    for host in lab.hosts:
        filler.flip_wal_bit(host.root / "var/lib/etcd")
    lab.boot()


def _remove_set_aside(lab: Lab) -> None:
    """Delete the files that a recovery set aside on the hosts' disks."""
    for host in lab.hosts:
        for name in ("etcd.bak", "etcd.requorum"):
            shutil.rmtree(host.root / "var/lib" / name, ignore_errors=True)
        for backup in (host.root / "etc").glob("etcd.env.requorum-*"):
            backup.unlink()
        shutil.rmtree(host.root / "etc/kubernetes/manifests.requorum", ignore_errors=True)


def _time_manual(lab: Lab, work: Path, megabytes: int) -> Timing:
    return _time_script(lab, work, megabytes, parallel=False)


def _time_floor(lab: Lab, work: Path, megabytes: int) -> Timing:
    return _time_script(lab, work, megabytes, parallel=True)


def _time_script(lab: Lab, work: Path, megabytes: int, *, parallel: bool) -> Timing:
    path = work / "procedure.sh"
    path.write_text(manual_procedure.script(lab, megabytes, parallel=parallel, scratch=str(work)))
    result = lab.operator(["bash", path], capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if result.returncode:
        raise LabError(f"the manual procedure failed: {result.stderr[-600:]}")
    markers = [line.split() for line in result.stdout.splitlines() if line.startswith("phase ")]
    names = [" ".join(words[1:-1]) for words in markers]
    times = [float(words[-1]) for words in markers]
    phases = {name: round(times[number + 1] - times[number], 2) for number, name in enumerate(names[:-1])}
    if lab.options.kubeadm:
        lab.wait_api()
        phases[API_PHASE] = round(time.time() - times[-1], 2)
    return Timing(total=times[-1] - times[0], phases=phases)


def _time_requorum(lab: Lab, work: Path, _: int) -> Timing:
    phases = _run_requorum(lab, work, "recover")
    total = sum(seconds for name, seconds in phases.items() if name not in UNTIMED_STEPS)
    return Timing(total=total, phases=phases, counts=json.loads((work / "counts.json").read_text()))


def _time_restore(lab: Lab, work: Path) -> Timing:
    """Restore a new snapshot of the serving cluster. The total runs from the first stop until the services are back."""
    host, path = lab.hosts[0], "/var/lib/bench.db"
    endpoint = f"--endpoints=https://{host.address}:{MAIN.client_port}"
    save = f"etcdctl {endpoint} {manual_procedure.SYSTEMD_COMMANDS.tls} snapshot save {path}"
    ssh = ["ssh", "-F", str(lab.ssh_config), "-o", "BatchMode=yes", host.name, save]
    result = lab.operator(ssh, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if result.returncode:
        raise LabError(f"the snapshot could not be saved: {result.stderr[-600:]}")
    lab.etcdctl("put", "/bench/later", "discarded")
    phases = _run_requorum(lab, work, "restore", f"{host.name}:{path}", codes=(0, 3))
    names = list(phases)
    outage = names[names.index("stop services") : names.index("start services") + 1]
    return Timing(total=sum(phases[name] for name in outage), phases=phases)


def _run_requorum(lab: Lab, work: Path, *words: str, codes: tuple[int, ...] = (0,)) -> dict[str, float]:
    """Run a recovery or a restore, and return the seconds that each kind of step took."""
    state = work / "state"
    shutil.rmtree(state, ignore_errors=True)
    command = [sys.executable, "-m", "requorum.cli.main"]
    env = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    env["REQUORUM_STATE_DIR"] = str(state)
    env["PATH"] = path_without_venv()
    inventory = lab.inventory / "hosts.yaml"
    survey = lab.operator([*command, "survey", "-i", inventory, "-o", "json"], capture_output=True, text=True, env=env)
    name = json.loads(survey.stdout)["verdict"]["cluster"]
    started = time.time()
    result = lab.operator(
        [
            sys.executable,
            "-P",
            COUNTING,
            work / "counts.json",
            *words,
            "-i",
            inventory,
            "--yes",
            "--confirm",
            name,
            "-o",
            "json",
        ],
        capture_output=True,
        text=True,
        env=env,
        timeout=TIMEOUT_SECONDS,
    )
    if result.returncode not in codes:
        raise LabError(f"`requorum {words[0]}` exited with code {result.returncode}: {result.stderr[-800:]}")
    return _phases(state, started, time.time())


def _phases(state: Path, started: float, ended: float) -> dict[str, float]:
    """Return the seconds spent on each kind of step, according to the journal.

    The time before the first step is reported as "survey and plan".
    """

    (journal,) = state.glob("runs/*/journal.jsonl")
    starts: dict[str, float] = {}
    for line in journal.read_text().splitlines():
        record = json.loads(line)
        kind = record["step"].split("/")[0].partition("-")[2].replace("-", " ") if record["step"] else ""
        if kind and record["event"] == "begin":
            starts.setdefault(kind, datetime.fromisoformat(record["at"]).timestamp())
    kinds = list(starts)
    ends = [starts[kind] for kind in kinds[1:]] + [ended]
    seconds = {"survey and plan": round(starts[kinds[0]] - started, 2)}
    seconds.update({kind: round(end - starts[kind], 2) for kind, end in zip(kinds, ends, strict=True)})
    return seconds


if __name__ == "__main__":
    bench()
