"""What a recovery takes on real hosts, against the written procedure and its floor, in one run on the same hosts.

Measured is from the first command to all endpoints healthy and services back. Absolute times move with the machine;
the ratio does not, and it is only believed while the script's phases look as they do elsewhere.
"""

import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from lab import benchfiles, benchinventory, benchmemory, benchnodes, benchpower, byhand, filler
from lab import load as loads
from lab.kubespray import MAIN
from lab.lab import Lab
from lab.options import Options
from lab.programs import LabError, path_of_operator
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.wal import scan, waldir

REFERENCE_MB = 161
REFERENCE = {"stop": 2.6, "survey": 1.5, "set aside": 1.4, "ship": 3.8, "restore": 1.9, "start": 4.1, "services": 1.3}
"""Seconds of each phase of the script, three hosts, 161 MB, on the machine that the procedure was first timed on."""
GROWS = {"survey": 0.6, "ship": 3.0, "restore": 1.4}
"""How much of a phase is due to the size of the db, at 161 MB."""
FACTOR = 4.0
"""How far a phase may lie from the reference, scaled by the machine of the day, before nothing is believed. Phases that are
mostly ssh's own start and phases that are mostly bytes do not scale alike: a fast processor may have a slow disk."""
SECONDS = 900.0
STALLED = 10.0
QUOTA = 2 << 30
"""etcd's own: a larger db wants a larger one."""
AFTERWARDS = ("finish snapshot", "unpin images", "unlock")
"""Steps after all endpoints are healthy and the services are back: they are in the phases, not in the total."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Timed:
    """One recovery: all of it, and its phases, in seconds."""

    total: float
    phases: dict[str, float]


@click.group(invoke_without_command=True, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
@click.option(
    "--against",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="A checkout of an earlier state: surveys are timed against it too.",
)
@click.pass_context
def bench(context: click.Context, output: str, against: Path | None) -> None:
    """Measure requorum against the plain tools, in one run: how fast etcd's files are read; with `lab`, what a recovery
    takes on real hosts."""
    if context.invoked_subcommand is not None:
        return
    measured = benchfiles.measure(Path(Options().checked().etcd_dir), against)
    if output == "json":
        click.echo(json.dumps({"schema": "requorum/Bench/v1", **measured}, indent=1))
        return
    for name, value in measured.items():
        figures = value if isinstance(value, dict) else {"": value}
        numbers = ", ".join(f"{part} {number:.4g}".strip() for part, number in figures.items())
        click.echo(f"{name.replace('_', ' ')}: {numbers}")


bench.add_command(benchinventory.command)


@bench.command("memory")
@click.option("--keys", default=benchmemory.KEYS, show_default=True, help="How many keys of 4 kB the db has.")
def bench_memory(keys: int) -> None:
    """The memory of each of requorum's processes while it reads a large db in full, here and on a host."""
    click.echo(json.dumps(benchmemory.measure(keys), indent=1))


@bench.command("nodes")
@click.option(
    "--nodes",
    "counts",
    type=click.IntRange(1, 20_000),
    multiple=True,
    default=(500, 5000),
    show_default=True,
    help="The number of nodes; may be repeated.",
)
def bench_nodes(counts: tuple[int, ...]) -> None:
    """Time and memory of a shutdown and a startup against a real API server with many nodes."""
    try:
        etcd_dir = Path(Options().checked().etcd_dir)
        click.echo(json.dumps({"runs": [benchnodes.measure(count, etcd_dir) for count in counts]}, indent=1))
    except LabError as err:
        raise click.ClickException(str(err)) from err


@bench.command("lab")
@click.option("--mb", "sizes", default="200,1000", show_default=True, help="Sizes of the db in MB.")
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="How often each is done.")
@click.option("--hosts", type=click.Choice(["1", "3", "5"]), default="3", show_default=True)
@click.option("--kubeadm", is_flag=True, help="On hosts where kubeadm made etcd and the control plane.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def bench_lab(sizes: str, rounds: int, hosts: str, kubeadm: bool, output: str) -> None:
    """From the first command to all endpoints healthy and services back: by hand, requorum, and the floor."""
    name = f"bench{os.getpid() % 10000}"
    work = Path(tempfile.mkdtemp(prefix="requorum-bench-"))
    runs = []
    quota = 4 * max(int(size) for size in sizes.split(",")) << 20
    try:
        lab = Lab.up(name, int(hosts), kubeadm=kubeadm, quota=max(quota, QUOTA))
        try:
            for megabytes in (int(size) for size in sizes.split(",")):
                runs.append(_one_size(lab, megabytes, rounds, work))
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
    odd = [f"{run['db_mb']} MB: {text}" for run in runs for text in run.pop("odd", [])]
    if odd:
        click.echo("error: the script's phases do not look as elsewhere:\n" + "\n".join(odd), err=True)
        sys.exit(1)


@bench.command("shutdown")
@click.option("--mb", default=200, show_default=True, help="Size of the db in MB.")
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="How often each is done.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def bench_shutdown(mb: int, rounds: int, output: str) -> None:
    """The seconds of each phase of a shutdown and a startup, against the same commands in a script: the middle round of each."""
    try:
        lab = Lab.up(f"bench{os.getpid() % 10000}", quota=max(4 * mb << 20, QUOTA))
        try:
            _fill(lab, mb)
            timed = [
                {"by_hand": benchpower.by_hand(lab), "requorum": benchpower.by_requorum(lab)} for _ in range(rounds)
            ]
        finally:
            lab.down()
    except LabError as err:
        raise click.ClickException(str(err)) from err
    report: dict[str, Any] = {"db_mb": mb}
    for command in ("shutdown", "startup"):
        report[command] = sides = {}
        for who in timed[0]:
            middle = sorted((one[who][command] for one in timed), key=lambda phases: phases["total"])[rounds // 2]
            sides[who] = {name: round(seconds, 2) for name, seconds in middle.items()}
            if output == "text":
                click.echo(
                    f"{command}, {who}: " + ", ".join(f"{name} {seconds:.1f}" for name, seconds in middle.items())
                )
        report[f"{command}_ratio"] = round(sides["requorum"]["total"] / sides["by_hand"]["total"], 2)
    if output == "json":
        click.echo(json.dumps(report, indent=1))


def _show(run: dict[str, Any]) -> None:
    click.echo(
        f"{run['db_mb']} MB: by hand {run['by_hand_seconds']:.1f} s, requorum {run['requorum_seconds']:.1f} s "
        f"(ratio {run['ratio']:.2f}), floor {run['floor_seconds']:.1f} s (ratio {run['floor_ratio']:.2f})"
    )
    for who, phases in run["phases"].items():
        click.echo(f"  {who}: " + ", ".join(f"{name} {seconds:.1f}" for name, seconds in phases.items()))


def _one_size(lab: Lab, megabytes: int, rounds: int, work: Path) -> dict[str, Any]:
    _fill(lab, megabytes)
    times: dict[str, list[Timed]] = {"by hand": [], "requorum": [], "floor": []}
    for number in range(rounds):
        for who, recover in (("by hand", _by_hand), ("requorum", _requorum), ("floor", _floor)):
            _disaster(lab, work, megabytes)
            timed = recover(lab, work, megabytes)
            lab.wait_healthy(120)
            click.echo(f"{megabytes} MB, round {number + 1}, {who}: {timed.total:.1f} s", err=True)
            times[who].append(timed)
            _forget(lab)
    # Members that wait for each other in their first check cost the script up to a minute now and then: that is no floor.
    least = min(timed.phases["start"] for timed in (*times["floor"], *times["by hand"]))
    times["floor"] = [_unstalled(timed, least) for timed in times["floor"]]
    best = {who: statistics.median(timed.total for timed in timings) for who, timings in times.items()}
    phases = {
        who: {
            name: round(statistics.median(timed.phases.get(name, 0.0) for timed in timings), 2)
            for name in timings[0].phases
        }
        for who, timings in times.items()
    }
    return {
        "db_mb": megabytes,
        "by_hand_seconds": round(best["by hand"], 2),
        "requorum_seconds": round(best["requorum"], 2),
        "ratio": round(best["requorum"] / best["by hand"], 3),
        "floor_seconds": round(best["floor"], 2),
        "floor_ratio": round(best["requorum"] / best["floor"], 3),
        "phases": phases,
        "odd": [] if lab.options.kubeadm or len(lab.hosts) != 3 else _odd(phases["by hand"], megabytes),
    }


def _unstalled(timed: Timed, least: float) -> Timed:
    """A round with the ``least`` seconds that a start took, where its own took far longer."""
    over = timed.phases["start"] - least
    return Timed(total=timed.total - over, phases=timed.phases | {"start": least}) if over > STALLED else timed


def _odd(phases: dict[str, float], megabytes: int) -> list[str]:
    """The script's phases that lie far from the reference, once scaled by the machine of the day."""
    expected = {
        name: seconds + GROWS.get(name, 0.0) * (megabytes / REFERENCE_MB - 1) for name, seconds in REFERENCE.items()
    }
    expected["start"] += 2 * (byhand.apart(megabytes) - byhand.apart(REFERENCE_MB))
    scale = statistics.median(phases[name] / seconds for name, seconds in expected.items())
    return [
        f"{name} took {phases[name]:.1f} s, {seconds * scale:.1f} s were expected"
        for name, seconds in expected.items()
        if not 1 / FACTOR <= phases[name] / (seconds * scale) <= FACTOR
    ]


def _fill(lab: Lab, megabytes: int) -> None:
    """Give all members the same db of that size."""
    etcdutl = Path(lab.options.etcd_dir) / "etcdutl"
    saved = filler.snapshot(megabytes, Path(lab.options.etcd_dir))
    lab.cut()
    names = {host.name: host.name if lab.options.kubeadm else host.etcd_name for host in lab.hosts}
    members = ",".join(f"{names[host.name]}=https://{host.address}:{MAIN.peer_port}" for host in lab.hosts)
    for host in lab.hosts:
        words = [
            "--name",
            names[host.name],
            "--initial-cluster",
            members,
            "--initial-cluster-token",
            f"fill-{megabytes}",
        ]
        words += ["--initial-advertise-peer-urls", f"https://{host.address}:{MAIN.peer_port}"]
        filler.restore_on(host.root, etcdutl, saved, words)
    os.sync()  # or a disk that still writes all that keeps the members from writing
    lab.boot()
    lab.wait_healthy(120)


def _disaster(lab: Lab, work: Path, megabytes: int) -> None:
    """A client writes, the power is cut, and a bit flips in every log: no member can start. Members that were just restored read
    all their data first, and their disks are one."""
    out, seconds = work / f"operations-{time.monotonic_ns()}", 30 + megabytes // 10
    child = loads.start(lab, out, count=4, seconds=seconds)
    try:
        loads.wait_for(out, 400, seconds)
        lab.cut()
    finally:
        loads.stop(child)
        out.unlink(missing_ok=True)
    for host in lab.hosts:
        flip(host.root / "var/lib/etcd")
    lab.boot()


def flip(data_dir: Path) -> None:
    """Flip a bit of a log entry that the db holds already."""
    index = dbfile.read_facts(str(data_dir / "member/snap/db")).consistent_index
    records = [
        record
        for record in waldir.records_of(str(data_dir / "member/wal"))
        if record.type == scan.ENTRY and len(record.data) > 64 and waldir.entry_index(record.data) < index
    ]
    record = records[len(records) // 2]
    with Path(record.path).open("r+b") as file:
        file.seek(record.end - len(record.data) // 2 - 8)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 0x10]))


def _forget(lab: Lab) -> None:
    """Remove what a recovery set aside, from outside."""
    for host in lab.hosts:
        for name in ("etcd.bak", "etcd.requorum"):
            shutil.rmtree(host.root / "var/lib" / name, ignore_errors=True)
        for kept in (host.root / "etc").glob("etcd.env.requorum-*"):
            kept.unlink()
        shutil.rmtree(host.root / "etc/kubernetes/manifests.requorum", ignore_errors=True)


def _by_hand(lab: Lab, work: Path, megabytes: int) -> Timed:
    return _script(lab, work, megabytes, parallel=False)


def _floor(lab: Lab, work: Path, megabytes: int) -> Timed:
    return _script(lab, work, megabytes, parallel=True)


def _script(lab: Lab, work: Path, megabytes: int, *, parallel: bool) -> Timed:
    path = work / "procedure.sh"
    path.write_text(byhand.script(lab, megabytes, parallel=parallel, scratch=str(work)))
    done = lab.operator(["bash", path], capture_output=True, text=True, timeout=SECONDS)
    if done.returncode:
        raise LabError(f"the procedure failed: {done.stderr[-600:]}")
    begun = [line.split() for line in done.stdout.splitlines() if line.startswith("phase ")]
    names = [" ".join(words[1:-1]) for words in begun]
    times = [float(words[-1]) for words in begun]
    phases = {name: round(times[number + 1] - times[number], 2) for number, name in enumerate(names[:-1])}
    return Timed(total=times[-1] - times[0], phases=phases)


def _requorum(lab: Lab, work: Path, _: int) -> Timed:
    state = work / "state"
    shutil.rmtree(state, ignore_errors=True)
    command = [sys.executable, "-m", "requorum.cli.main"]
    env = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    env["REQUORUM_STATE_DIR"] = str(state)
    env["PATH"] = path_of_operator()
    inventory = lab.inventory / "hosts.yaml"
    looked = lab.operator([*command, "survey", "-i", inventory, "-o", "json"], capture_output=True, text=True, env=env)
    name = json.loads(looked.stdout)["verdict"]["cluster"]
    began = time.time()
    done = lab.operator(
        [*command, "recover", "-i", inventory, "--yes", "--confirm", name, "-o", "json"],
        capture_output=True,
        text=True,
        env=env,
        timeout=SECONDS,
    )
    if done.returncode:
        raise LabError(f"requorum recover ended with {done.returncode}: {done.stderr[-800:]}")
    phases = _phases(state, began, time.time())
    back = sum(seconds for name, seconds in phases.items() if name not in AFTERWARDS)
    return Timed(total=back, phases=phases)


def _phases(state: Path, began: float, ended: float) -> dict[str, float]:
    """How long each kind of step took, from the journal; what comes before the first is the survey and the plan."""

    (journal,) = state.glob("runs/*/journal.jsonl")
    first: dict[str, float] = {}
    for line in journal.read_text().splitlines():
        record = json.loads(line)
        kind = record["step"].split("/")[0].partition("-")[2].replace("-", " ") if record["step"] else ""
        if kind and record["event"] == "begin":
            first.setdefault(kind, datetime.fromisoformat(record["at"]).timestamp())
    kinds = list(first)
    ends = [first[kind] for kind in kinds[1:]] + [ended]
    seconds = {"survey and plan": round(first[kinds[0]] - began, 2)}
    seconds.update({kind: round(end - first[kind], 2) for kind, end in zip(kinds, ends, strict=True)})
    return seconds


if __name__ == "__main__":
    bench()
