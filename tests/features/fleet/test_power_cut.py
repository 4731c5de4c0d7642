"""Cut the power of a whole fleet, damage its disks, recover it through the CLI, and audit every acknowledged write."""

import contextlib
import json
import os
import shlex
import shutil
import signal
from pathlib import Path
from random import Random

import pytest

from requorum.features.rehearsal import damage, scenarios, wreck
from requorum.features.rehearsal.audit import audit
from tests.cli.process import Requorum, wait_until

from . import clusters

RECOVER = ("fleet", "recover", "--yes", "--confirm", clusters.NAME)
UP = ("recovered", "ok", "warning")


def keep_early_dbs(cluster):
    for member, process in zip(cluster.members, cluster.running, strict=True):
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOWAIT)
        shutil.copy(member.data_dir / "member/snap/db", member.directory / "early")
        process.send_signal(signal.SIGCONT)


def lose_last_writes(members, rng):
    """Corrupt the same entry, which no db has applied, in every WAL."""
    index = max(wreck.read_position(member).last_index for member in members) - 30
    for member in members:
        if wreck.read_position(member).last_index >= index:
            assert wreck.flip_entry(member, index, rng)


def tear_dbs(members, rng):
    for member in members:
        damage.root_zeroed(member.data_dir, rng)


DAMAGE = {scenario.name: scenario.inflict for scenario in scenarios.SCENARIOS} | {
    "writes-lost": lose_last_writes,
    "dbs-torn": tear_dbs,
}
MIX = (
    *("power-cut", "writes-lost", "every-member-broken-differently", "power-cut", "one-disk-left"),
    *("power-cut", "wal-corrupt-below", "dbs-torn", "power-cut", "wal-corrupt-above"),
)
LOSSY = ("writes-lost", "wal-corrupt-above")


def inflict(fleet):
    """Damage each cluster, and return the kinds of damage by cluster."""
    kinds = {}
    for index, (name, cluster) in enumerate(fleet.clusters.items()):
        kinds[name] = MIX[index % len(MIX)]
        # Some damage needs unapplied WAL entries. No single moment has them on every cluster, so older dbs are used.
        for member in cluster.members if kinds[name] != "power-cut" else ():
            (member.directory / "early").replace(member.data_dir / "member/snap/db")
        DAMAGE[kinds[name]](cluster.members, Random(index))
    return kinds


def rows_of(requorum, *words, code):
    """Run a fleet command, and return its rows by cluster."""
    result = requorum(*words, "-o", "json", code=code, answers=True, seconds=900)
    return {row["name"]: row for row in json.loads(result.out)["clusters"]}


def plan_of(row):
    return next(result["plan"] for result in row["results"] if result["plan"])


def workers_of(pid):
    """Return a process's descendants, except for etcd members, which stand for services on other hosts."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            parent = int((process / "stat").read_text().rpartition(")")[2].split()[1])
            if parent == pid and b"--config-file" not in (process / "cmdline").read_bytes():
                found += [int(process.name), *workers_of(int(process.name))]
    return found


def kill_midway(requorum, words, victims, step, times=1):
    """Start a command, and kill it once its runs have begun ``step`` that many ``times``."""

    def begun():
        return sum('"begin"' in line and f"-{step}/" in line for line in requorum.journal().splitlines())

    target = begun() + times
    parent = requorum.start(*words)
    for pipe in (parent.stdout, parent.stderr):
        os.set_blocking(pipe.fileno(), False)
    output = []

    def reached():
        output.extend(filter(None, (parent.stdout.buffer.read(), parent.stderr.buffer.read())))
        assert parent.poll() is None, b"".join(output).decode()
        return begun() >= target

    wait_until(reached, f"the step {step} begins", 600)
    workers = workers_of(parent.pid)
    assert workers
    for pid in [parent.pid, *(workers if victims == "workers" else ())]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    assert parent.wait(30) == -signal.SIGKILL


def approve(requorum, row, victims, step):
    """Run the row's next command. If there are ``victims``, kill them at ``step`` and run it again."""
    words = [*shlex.split(row["next_command"])[1:], "--yes", "--confirm", row["name"]]
    assert words[:2] == ["fleet", "approve"]
    if victims:
        kill_midway(requorum, words, victims, step)
    requorum(*words, code=(0, 3), answers=True)


def assert_ran(requorum, row, plan):
    """Assert that a status row shows a recovery with exactly this plan, and that its journal has the approval."""
    (recovery,) = (result for result in row["results"] if result["operation"] == "recover")
    assert (recovery["state"], recovery["approval"]["digest"]) == ("recovered", plan["digest"])
    assert plan["digest"] in (requorum.state / "runs" / plan["run"] / "journal.jsonl").read_text()


def assert_within_prediction(name, cluster, kind, predicted):
    audited = audit(cluster.operations, {member.name: member.client_url for member in cluster.members})
    print(f"{name}: {kind}: lost {len(audited.lost)} of {audited.acknowledged} writes, predicted at most {predicted}")
    assert audited.acknowledged > 100
    assert not audited.wrong
    assert len(audited.lost) <= predicted
    assert kind in LOSSY or not audited.lost
    assert kind != "writes-lost" or audited.lost


@pytest.fixture
def requorum(tmp_path):
    runner = Requorum(tmp_path / "state", {"REQUORUM_FLEET": str(tmp_path / "fleet.yaml")})
    runner.state.mkdir()
    yield runner
    runner.kill_all()


@pytest.mark.slow
@pytest.mark.parametrize(
    "victims",
    [pytest.param("", id="straight"), *(name for name in ("parent", "workers"))],
)
@pytest.mark.parametrize("count", [3, pytest.param(20, marks=[pytest.mark.slow, pytest.mark.timeout(1800)])])
def test_fleet_loses_no_more_than_predicted(tmp_path, etcd_dir, requorum, count, victims):
    with clusters.running(tmp_path, etcd_dir, count, members=3) as fleet:
        fleet.cut_power(midway=keep_early_dbs)
        kinds = inflict(fleet)
        damaged = {name: fleet.clusters[name].disks() for name, kind in kinds.items() if kind != "power-cut"}
        if victims:
            kill_midway(requorum, RECOVER, victims, "start", times=count - len(damaged))

        rows = rows_of(requorum, *RECOVER, code=4)
        waiting = {name: row["state"] for name, row in rows.items() if row["state"] not in UP}
        assert waiting == dict.fromkeys(damaged, "needs-approval"), rows
        assert {name: fleet.clusters[name].disks() for name in damaged} == damaged

        steps = ("set-aside", "start", "restore-beside", "move-in", "configure")
        for index, name in enumerate(damaged):
            approve(requorum, rows[name], victims, steps[index % len(steps)])
        status = rows_of(requorum, "fleet", "status", code=(0, 3))
        for name in damaged:
            assert_ran(requorum, status[name], plan_of(rows[name]))
        predicted = {name: plan_of(rows[name])["loss_at_most"] for name in damaged}
        assert {row["state"] for row in rows_of(requorum, *RECOVER, code=(0, 3)).values()} <= {*UP}
        assert len(list(requorum.state.glob("runs/*/journal.jsonl"))) == count, "each cluster has exactly one run"
        for name, cluster in fleet.clusters.items():
            assert_within_prediction(name, cluster, kinds[name], predicted.get(name, 0))
