"""Time the recovery of a crash-looping StatefulSet, against the manual procedure with helper pods.

The manual procedure scales the StatefulSet to zero, starts a helper pod on each claim, restores one member's db on
every volume, and scales up again. It does not replay the WAL or check its result. Each method is timed from its first
command until the StatefulSet's own pods accept a write, and again until all of them serve.
"""

import json
import os
import shlex
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from lab.datasets import filler
from lab.lab import Lab
from lab.programs import LabError, run
from lab.setups import workloads
from lab.setups.releases import NAME, Release
from requorum.base.runtime.polling import wait_until
from requorum.hosts.parallel import Task

_SECONDS = 900.0
_DATA = "/var/lib/etcd"


@click.command("pods")
@click.option("--mb", default=200, show_default=True, help="Size of the db in MB.")
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of runs per method.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def command(mb: int, rounds: int, output: str) -> None:
    """Time the recovery of a StatefulSet on three nodes, against the manual procedure with helper pods."""
    try:
        lab = Lab.up(f"bench{os.getpid() % 10000}", kubeadm=True, management=True)
        try:
            with tempfile.TemporaryDirectory(prefix="requorum-bench-") as work:
                workloads.set_up(lab)
                report = measure(Release.install(lab, "bench"), mb, rounds, Path(work))
        finally:
            lab.down()
    except LabError as err:
        raise click.ClickException(str(err)) from err
    click.echo(json.dumps(report, indent=1) if output == "json" else "\n".join(f"{k}: {v}" for k, v in report.items()))


def measure(release: Release, megabytes: int, rounds: int, work: Path) -> dict[str, Any]:
    """Return the median seconds of each method, and their ratios."""
    times: dict[str, list[tuple[float, float]]] = {"by_hand": [], "requorum": []}
    for _ in range(rounds):
        for method, prepare in (("by_hand", _by_hand), ("requorum", _with_requorum)):
            _break(release, megabytes)
            times[method].append(_time(release, prepare(release, work)))
            click.echo(f"{method}: {times[method][-1][0]:.1f} s, all members {times[method][-1][1]:.1f} s", err=True)
    counts = json.loads((work / "counts.json").read_text())
    report: dict[str, Any] = {"db_mb": megabytes, **{name: counts[name] for name in ("round_trips", "kubectl_calls")}}
    for position, suffix in enumerate(("", "_all_members")):
        medians = {method: statistics.median(pair[position] for pair in pairs) for method, pairs in times.items()}
        report |= {f"{method}{suffix}_seconds": round(seconds, 1) for method, seconds in medians.items()}
        report[f"ratio{suffix}"] = round(medians["requorum"] / medians["by_hand"], 2)
    return report


def _peer_url(release: Release, ordinal: int) -> str:
    return f"http://{NAME}-{ordinal}.{NAME}-headless.{release.namespace}.svc.cluster.local:2380"


def _restore_args(release: Release, ordinal: int) -> list[str]:
    members = ",".join(f"{NAME}-{other}={_peer_url(release, other)}" for other in release.ordinals)
    urls = f"--initial-advertise-peer-urls={_peer_url(release, ordinal)}"
    return [f"--name={NAME}-{ordinal}", f"--initial-cluster={members}", urls, "--skip-hash-check"]


def _scale(release: Release, replicas: int) -> None:
    release.kubectl("scale", f"statefulset/{NAME}", f"--replicas={replicas}")
    if not replicas:
        release.kubectl("delete", "pods", "--all", "--grace-period=1")


def _break(release: Release, megabytes: int) -> None:
    """Fill the members, write to them, and damage every WAL, so that all pods crash-loop."""
    etcd_dir = Path(release.lab.options.etcd_dir)
    _scale(release, 0)
    for ordinal in release.ordinals:
        shutil.rmtree(volume := release.volume(ordinal))
        source = filler.snapshot(megabytes, etcd_dir)
        run(
            [
                etcd_dir / "etcdutl",
                "snapshot",
                "restore",
                source,
                f"--data-dir={volume}",
                *_restore_args(release, ordinal),
            ]
        )
        run(["chown", "-R", "1001:1001", volume])
    _scale(release, len(release.ordinals))
    release.wait_ready()
    client = release.client_argv()
    for number in range(20):
        run([*client, "put", f"/bench/{number}", "x" * 100])
    _scale(release, 0)
    for ordinal in release.ordinals:
        filler.flip_wal_bit(release.volume(ordinal))
    os.sync()
    _scale(release, len(release.ordinals))
    if not wait_until(
        lambda: release.kubectl("get", "pods").count("CrashLoopBackOff") == len(release.ordinals), 180, 1
    ):
        raise LabError("the members did not crash-loop")


def _time(release: Release, recover: Callable[[], object]) -> tuple[float, float]:
    """The lab's readiness probe makes a linearizable read, so a ready pod is one that serves."""
    began, task, first = time.monotonic(), Task(recover), 0.0
    while time.monotonic() < began + _SECONDS:
        if task.wait(0):
            task.result()
        ready = release.kubectl("get", "pods", "--no-headers").splitlines()
        count = sum(line.split()[:2] == [f"{NAME}-{ordinal}", "1/1"] for line in ready for ordinal in release.ordinals)
        first = first or (time.monotonic() - began if count else 0.0)
        if count == len(release.ordinals):
            seconds = time.monotonic() - began
            task.result()
            return first, seconds
        time.sleep(1)
    raise LabError(f"the cluster did not come back within {_SECONDS:.0f} s")


def _operate(release: Release, argv: list[str], work: Path) -> str:
    path = f"{workloads.programs(release.lab)}:{os.environ['PATH']}"
    env = {**os.environ, "PATH": path, "KUBECONFIG": str(release.lab.kubeconfig), "REQUORUM_STATE_DIR": str(work)}
    done = release.lab.operator(argv, env=env, cwd=work, capture_output=True, text=True, timeout=_SECONDS)
    if done.returncode not in (0, 3):
        raise LabError(f"{shlex.join(argv)[:100]} failed: {done.stderr[-800:]}")
    return str(done.stdout)


def _with_requorum(release: Release, work: Path) -> Callable[[], object]:
    requorum, selection = [sys.executable, "-m", "requorum"], f"--statefulset={release.namespace}/{NAME}"
    name = json.loads(_operate(release, [*requorum, "survey", selection, "-o", "json"], work))["verdict"]["cluster"]
    counted = [sys.executable, "-P", str(Path(__file__).with_name("counting.py")), str(work / "counts.json")]
    return lambda: _operate(release, [*counted, "recover", selection, "--yes", "--confirm", name], work)


def _by_hand(release: Release, work: Path) -> Callable[[], object]:
    template = json.loads(release.kubectl("get", f"statefulset/{NAME}", "-o=json"))["spec"]["template"]["spec"]
    container = {key: template["containers"][0][key] for key in ("name", "securityContext", "volumeMounts")}
    container |= {"image": workloads.SCRIPTED_IMAGE, "command": ["sleep", "3600"]}
    pods = [
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": f"helper-{ordinal}", "labels": {"helper": "yes"}},
            "spec": {
                "containers": [container],
                "terminationGracePeriodSeconds": 1,
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": f"data-{NAME}-{ordinal}"}}],
            },
        }
        for ordinal in release.ordinals
    ]
    (work / "helpers.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": pods}))
    kubectl, db = f"kubectl -n {release.namespace}", f"{_DATA}/member.old/snap/db"
    lines = [
        f"{kubectl} scale statefulset/{NAME} --replicas=0",
        f"{kubectl} wait pods --all --for=delete --timeout=5m",
        f"{kubectl} create --validate=false -f helpers.json",
        f"{kubectl} wait pods -l helper --for=condition=Ready --timeout=5m",
    ]
    helpers = [f"{kubectl} exec -i helper-{ordinal} --" for ordinal in release.ordinals]
    lines += [f"{helper} etcdutl snapshot status {_DATA}/member/snap/db" for helper in helpers]
    lines += [f"{helper} mv {_DATA}/member {_DATA}/member.old" for helper in helpers]
    lines.append(f"{helpers[0]} cat {db} >chosen.db")
    lines += [f"{helper} bash -c 'cat >{_DATA}/chosen.db' <chosen.db" for helper in helpers[1:]]
    for ordinal, helper in enumerate(helpers):
        source = f"{_DATA}/chosen.db" if ordinal else db
        restore = (
            f"etcdutl snapshot restore {source} --data-dir={_DATA}/new {shlex.join(_restore_args(release, ordinal))}"
        )
        lines.append(f"{helper} bash -c {shlex.quote(f'{restore} && mv {_DATA}/new/member {_DATA}')}")
    lines += [f"{kubectl} delete pods -l helper", f"{kubectl} scale statefulset/{NAME} --replicas={len(helpers)}"]
    return lambda: _operate(release, ["bash", "-ec", "exec </dev/null\n" + "\n".join(lines)], work)
