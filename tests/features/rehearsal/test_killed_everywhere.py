"""A run that is killed at any fsync or rename reaches the same final state after ``resume``.

An uninterrupted run lists the calls. The run is then killed at each call in turn, on a fresh copy of the damaged
cluster. To cover every state on disk, it is killed before each call, and also after calls that no fsync directly
follows.
"""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest

from requorum.deployments.process import driver as process
from requorum.deployments.process.values import ProcessDeployment
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.load import Load
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs import binaries, client
from tests import forked
from tests.features.rehearsal import killer
from tests.limits import scaled_timeout

pytestmark = pytest.mark.timeout(1200)

WRITES = 300
SECONDS = 180.0
CHUNKS = 8
SAMPLED = 14
RUN_STATES = ("finished", "rolling back", "rolled back")
KINDS = ("rebuild", "start as is")


@dataclass(frozen=True)
class CrashPoint:
    """A crash point: before or after the call with the given number."""

    number: int
    when: str
    call: str


@dataclass(frozen=True)
class ClusterState:
    """A cluster's revision, and the hash of its whole key history."""

    revision: int
    hash: int


@dataclass
class Stage:
    """A damaged cluster in ``base / "live"``, with saved states that can be restored there."""

    base: Path
    etcd_dir: Path
    members: list[Member]
    confirm: str
    damaged_fingerprints: dict[str, wreck.Fingerprint]
    configs: dict[str, bytes]

    @property
    def live(self) -> Path:
        """The directory that contains the cluster and requorum's state directory."""
        return self.base / "live"

    def save(self, name: str) -> None:
        """Save the current state under a name."""
        _copy(self.live, self.base / name)

    def restore(self, name: str) -> None:
        """Kill the cluster's processes, and restore a saved state at the same paths."""
        cluster.kill_processes_under(self.live)
        shutil.rmtree(self.live)
        _copy(self.base / name, self.live)

    def killer_args(self, point: CrashPoint | None, action: str, args: Sequence[str]) -> list[str]:
        """Return the arguments for killer.py."""
        number, when = (point.number, point.when) if point else (0, "before")
        return [str(self.base / "calls"), str(number), when, action, *args, "-o", "json"]

    @property
    def env(self) -> dict[str, str]:
        """The environment of requorum."""
        return {**os.environ, "REQUORUM_STATE_DIR": str(self.live / "state"), "NO_COLOR": "1"}

    def start(self, *args: str, point: CrashPoint) -> "subprocess.Popen[str]":
        """Start requorum so that it suspends itself at ``point``."""
        return forked.Popen(
            killer.argv(*self.killer_args(point, "stop", args)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=self.env,
            cwd=self.base,
        )

    def requorum(self, *args: str, point: CrashPoint | None = None, code: int | None = 0) -> dict[str, Any]:
        """Run requorum and return its JSON report, or an empty dict if it did not succeed.

        ``code=None`` accepts both success and SIGKILL, because the number of calls varies when steps run in parallel.
        """
        argv = killer.argv(*self.killer_args(point, "kill", args))
        ended = forked.run(argv, timeout=SECONDS, stdin=subprocess.DEVNULL, cwd=self.base, env=self.env)
        exit_code, out, err = ended.returncode, ended.stdout, ended.stderr
        expected = (0, -signal.SIGKILL) if code is None else (code,)
        assert exit_code in expected, f"{args[0]} at {point} ended with {exit_code}, not {code}: {err}{out}"
        report = json.loads(out) if exit_code == 0 else {}
        assert isinstance(report, dict)
        return report

    def wait(self, child: "subprocess.Popen[str]") -> tuple[int, str, str]:
        """Wait for a process with a timeout, and return its exit code, stdout and stderr."""
        try:
            out, err = child.communicate(timeout=SECONDS)
        finally:
            child.kill()
            child.wait(10)
        return child.returncode, out, err

    @property
    def confirm_flags(self) -> tuple[str, str, str]:
        """The flags that skip the confirmation prompts."""
        return "--yes", "--confirm", self.confirm

    @property
    def recover(self) -> tuple[str, ...]:
        """The arguments of the ``recover`` command."""
        return "recover", "-i", str(self.live / "inventory.yaml"), *self.confirm_flags

    def run_until_killed(self, point: CrashPoint, *args: str) -> None:
        """Run requorum until it kills itself at ``point``."""
        self.requorum(*args, point=point, code=-signal.SIGKILL)

    def points(self) -> list[CrashPoint]:
        """Return the crash points of the last command.

        Each journal line is written to the state directory and to the member's work directory. Only the point at which
        the second file still lacks the line is included.
        """
        lines = [line.split(" ", 1) for line in (self.base / "calls").read_text().splitlines()]
        calls = ["try a link" if path.startswith("/proc/self/fd/") else call for call, path in lines]
        journals = [path.endswith("journal.jsonl") and path.count("data.requorum") for _, path in lines]
        points = []
        for number, call in enumerate(calls, 1):
            second = number > 1 and journals[number - 1] == 1 and lines[number - 2][1].endswith("/journal.jsonl")
            if not second:
                points.append(CrashPoint(number, "before", call))
            followed = number < len(calls) and calls[number] == "fsync"
            if call != "fsync" and (call == "link" or not followed):
                points.append(CrashPoint(number, "after", call))
        return [*points, CrashPoint(len(calls), "after", calls[-1])]

    def runs(self) -> dict[str, str]:
        """Map each started run to the last state in its journal, or to "" if it is unfinished."""
        states = {}
        for journal in self.live.glob("state/runs/*/journal.jsonl"):
            events = [json.loads(line)["event"] for line in journal.read_text().splitlines()]
            states[journal.parent.name] = next((event for event in reversed(events) if event in RUN_STATES), "")
        return states

    def resume(self) -> str:
        """Resume the killed run, or start a recovery if no run had started. Return the run ID."""
        runs = self.runs()
        if not runs:
            return str(self.requorum(*self.recover)["run"])
        ((run, state),) = runs.items()
        if state != "finished":
            self.requorum("resume", run, *self.confirm_flags)
        return run

    def end(self) -> ClusterState:
        """Return the running cluster's state, which must be the same on every member."""
        etcd_binaries = binaries.find([self.etcd_dir])
        ends = set()
        for member in self.members:
            flags = [f"--endpoints={member.client_url}"]
            body = client.ctl_json(etcd_binaries, flags, ["endpoint", "hashkv"], seconds=10)[0]["HashKV"]
            ends.add(ClusterState(int(body["header"]["revision"]), int(body["hash"])))
        (end,) = ends
        return end

    def problems(self, run: str, kind: str, end: ClusterState) -> list[str]:
        """List the ways in which a finished run differs from the expected result."""
        problems = [] if self.end() == end else [f"the cluster is at {self.end()}, expected {end}"]
        for member in self.members:
            work = member.data_dir.with_name("data.requorum")
            aside = work / run / ("old" if kind == "rebuild" else "copy")
            if wreck.fingerprint(aside) != self.damaged_fingerprints[member.name]:
                problems.append(f"the set-aside data of {member.name} was modified")
            if (work / "lock.json").exists():
                problems.append(f"{member.name} is still locked")
            if process.fenced_by(LocalConnection(), _deployment(member)):
                problems.append(f"{member.name} is still fenced")
            if (work / run / "bench").exists():
                problems.append("the temporary etcd's directory was left behind")
        return problems

    def rollback_problems(self) -> list[str]:
        """List the differences from the damaged state that a rollback must restore."""
        problems = []
        for member in self.members:
            if wreck.fingerprint(member.data_dir) != self.damaged_fingerprints[member.name]:
                problems.append(f"the data of {member.name} was not restored")
            if member.config.read_bytes() != self.configs[member.name]:
                problems.append(f"the configuration of {member.name} was not restored")
            if (member.data_dir.with_name("data.requorum") / "lock.json").exists():
                problems.append(f"{member.name} is still locked")
            names = {path.name for path in member.directory.iterdir()}
            if names - {"etcd.yaml", "etcd.log", "data", "data.requorum"}:
                problems.append(f"{member.name}'s directory has unexpected contents: {sorted(names)}")
        return problems


def _deployment(member: Member) -> ProcessDeployment:
    return ProcessDeployment(config=str(member.config), log=str(member.directory / "etcd.log"))


def _copy(source: Path, target: Path) -> None:
    """Make a sparse copy, because each 64 MB WAL segment is mostly zeros."""
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True, timeout=60)


def build(base: Path, etcd_dir: Path, count: int, kind: str) -> Stage:
    """Create a cluster and kill it under load. For a rebuild, also damage its WALs."""
    members = cluster.write_configs(base / "live", count, etcd_dir, "killed")
    if count == 1:
        with members[0].config.open("a") as config:
            config.write("heartbeat-interval: 10\nelection-timeout: 50\n")  # speeds up hundreds of elections
    load = Load([member.client_url for member in members], writers=4, seed=1)
    try:
        running = cluster.start(members, etcd_dir)
        load.start()
        load.wait_for(WRITES, seconds=scaled_timeout(60))
        cluster.kill_at_once(running)
    finally:
        load.stop()
        cluster.kill_processes_under(base)
    for spare in base.glob("live/m*/data/member/wal/*.tmp"):
        spare.unlink()  # a preallocated 64 MB segment, which etcd recreates
    name = f"{waldir.read_log(str(members[0].data_dir / 'member' / 'wal')).cluster_id:016x}"
    if kind == "rebuild":
        for member in members:
            assert wreck.flip_entry(member, wreck.read_position(member).consistent_index - 20, Random(1))
    stage = Stage(
        base=base,
        etcd_dir=etcd_dir,
        members=members,
        confirm=f"killed-{name[:8]}",
        damaged_fingerprints={member.name: wreck.fingerprint(member.data_dir) for member in members},
        configs={member.name: member.config.read_bytes() for member in members},
    )
    stage.save("wrecked")
    return stage


@dataclass(frozen=True)
class Baseline:
    """The crash points of an uninterrupted run and of its rollback, and the state that the run reached."""

    stage: Stage
    run: tuple[CrashPoint, ...]
    rollback: tuple[CrashPoint, ...]
    end: ClusterState


@pytest.fixture(scope="module")
def baselines(etcd_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str, int], Baseline]]:
    """``baselines(kind, members)`` returns a cached baseline. Its stage has the states "wrecked" and "recovered"."""
    cache: dict[tuple[str, int], Baseline] = {}

    def get(kind: str, members: int) -> Baseline:
        if (kind, members) not in cache:
            cache[kind, members] = record_baseline(
                build(tmp_path_factory.mktemp("killed"), etcd_dir, members, kind), kind
            )
        return cache[kind, members]

    yield get
    for baseline in cache.values():
        cluster.kill_processes_under(baseline.stage.base)
        shutil.rmtree(baseline.stage.base)


def record_baseline(stage: Stage, kind: str) -> Baseline:
    """Recover and roll back without interruption, recording the crash points."""
    report = stage.requorum(*stage.recover)
    run, end = stage.points(), stage.end()
    assert report["verdict"] == kind
    assert stage.problems(report["run"], kind, end) == []
    cluster.kill_processes_under(stage.live)
    stage.save("recovered")
    roll_back(stage)
    rollback = stage.points()
    assert stage.rollback_problems() == []
    return Baseline(stage, tuple(run), tuple(rollback), end)


def roll_back(stage: Stage, point: CrashPoint | None = None) -> None:
    """Roll back the only run, optionally killing the rollback at ``point``."""
    (run,) = (path.name for path in (stage.live / "state" / "runs").iterdir())
    stage.requorum("rollback", run, *stage.confirm_flags, point=point, code=None if point else 0)


def report_count(
    record: Callable[[str, object], None], capsys: pytest.CaptureFixture[str], label: str, number: int
) -> None:
    """Record the number of crash points in the test report, and print it."""
    record(label, number)
    with capsys.disabled():
        print(f"\n{label}: {number} crash points", flush=True)


def assert_no_problems(problems_by_point: dict[CrashPoint, list[str]]) -> None:
    """Fail with a list of all crash points that led to problems."""
    bad = {point: problems for point, problems in problems_by_point.items() if problems}
    assert not bad, "\n".join(f"{point}: {'; '.join(problems)}" for point, problems in bad.items())


def collect_problems(work: Callable[[], list[str]]) -> list[str]:
    """Return the problems that ``work`` reports, treating a failed assertion as one."""
    try:
        return work()
    except AssertionError as err:
        return [str(err)]


@pytest.mark.slow
@pytest.mark.parametrize("chunk", range(CHUNKS))
@pytest.mark.parametrize("kind", KINDS)
def test_run_killed_anywhere_resumes_to_the_same_state(
    kind: str,
    chunk: int,
    baselines: Callable[[str, int], Baseline],
    record_property: Callable[[str, object], None],
    capsys: pytest.CaptureFixture[str],
) -> None:
    baseline = baselines(kind, 1)
    report_count(record_property, capsys, f"run, {kind}, {chunk + 1}/{CHUNKS}", len(baseline.run))
    assert len(baseline.run) > 50

    def check(point: CrashPoint) -> list[str]:
        baseline.stage.restore("wrecked")
        baseline.stage.run_until_killed(point, *baseline.stage.recover)
        return baseline.stage.problems(baseline.stage.resume(), kind, baseline.end)

    assert_no_problems(
        {point: collect_problems(lambda point=point: check(point)) for point in baseline.run[chunk::CHUNKS]}
    )  # type: ignore[misc]


@pytest.mark.slow
@pytest.mark.parametrize("chunk", range(CHUNKS))
@pytest.mark.parametrize("kind", KINDS)
def test_rollback_killed_anywhere_can_be_repeated(
    kind: str,
    chunk: int,
    baselines: Callable[[str, int], Baseline],
    record_property: Callable[[str, object], None],
    capsys: pytest.CaptureFixture[str],
) -> None:
    baseline = baselines(kind, 1)
    report_count(record_property, capsys, f"rollback, {kind}, {chunk + 1}/{CHUNKS}", len(baseline.rollback))
    assert len(baseline.rollback) > 15

    def check(point: CrashPoint) -> list[str]:
        baseline.stage.restore("recovered")
        running = cluster.start(baseline.stage.members, baseline.stage.etcd_dir) if point.number % 2 else []
        try:
            roll_back(baseline.stage, point)
        finally:
            cluster.kill_at_once(running)
        if set(baseline.stage.runs().values()) != {"rolled back"}:
            roll_back(baseline.stage)
        return baseline.stage.rollback_problems()

    assert_no_problems(
        {point: collect_problems(lambda point=point: check(point)) for point in baseline.rollback[chunk::CHUNKS]}
    )  # type: ignore[misc]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_run_killed_at_sampled_points_can_be_rolled_back(kind: str, baselines: Callable[[str, int], Baseline]) -> None:
    baseline = baselines(kind, 1)
    first = next(number for number, point in enumerate(baseline.run) if point.call == "link")

    def check(point: CrashPoint) -> list[str]:
        baseline.stage.restore("wrecked")
        baseline.stage.run_until_killed(point, *baseline.stage.recover)
        if set(baseline.stage.runs().values()) - {"finished"}:
            roll_back(baseline.stage)
        return baseline.stage.rollback_problems()

    step = max(len(baseline.run) // SAMPLED, 1)
    assert_no_problems(
        {point: collect_problems(lambda point=point: check(point)) for point in baseline.run[first:-6:step]}
    )  # type: ignore[misc]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_killed_resume_can_be_resumed_again(kind: str, baselines: Callable[[str, int], Baseline]) -> None:
    baseline = baselines(kind, 1)
    stage = baseline.stage

    def check(point: CrashPoint) -> list[str]:
        stage.restore("wrecked")
        stage.run_until_killed(baseline.run[len(baseline.run) // 3], *stage.recover)
        (run,) = stage.runs()
        stage.run_until_killed(point, "resume", run, *stage.confirm_flags)
        return stage.problems(stage.resume(), kind, baseline.end)

    assert_no_problems(
        {
            point: collect_problems(lambda point=point: check(point))
            for point in baseline.run[5 : len(baseline.run) // 2 : 9]
        }
    )  # type: ignore[misc]


@pytest.mark.slow
def test_three_member_run_killed_at_sampled_points_resumes(baselines: Callable[[str, int], Baseline]) -> None:
    """With three members, steps run in parallel."""
    baseline = baselines("rebuild", 3)
    stage = baseline.stage

    def check(point: CrashPoint) -> list[str]:
        stage.restore("wrecked")
        stage.requorum(*stage.recover, point=point, code=None)
        return stage.problems(stage.resume(), "rebuild", baseline.end)

    step = max(len(baseline.run) // SAMPLED, 1)
    assert_no_problems(
        {point: collect_problems(lambda point=point: check(point)) for point in baseline.run[step // 2 :: step]}
    )  # type: ignore[misc]


def wait_until_suspended(child: "subprocess.Popen[str]") -> None:
    """Wait until a process has suspended itself."""
    deadline = time.monotonic() + SECONDS
    while Path(f"/proc/{child.pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "T":
        assert child.poll() is None, "the process exited before it reached the call"
        assert time.monotonic() < deadline
        time.sleep(0.01)


@pytest.mark.slow
@pytest.mark.parametrize("part", ["locking", "fencing", "restoring", "starting"])
def test_active_run_blocks_resume_and_rollback_by_another_process(
    part: str, baselines: Callable[[str, int], Baseline]
) -> None:
    baseline = baselines("rebuild", 1)
    stage = baseline.stage
    stage.restore("wrecked")
    locked = next(point for point in baseline.run if (point.call, point.when) == ("link", "after"))
    fraction = {"locking": 0.0, "fencing": 0.1, "restoring": 0.5, "starting": 0.85}[part]
    point = baseline.run[max(int(len(baseline.run) * fraction), baseline.run.index(locked))]
    child = stage.start(*stage.recover, point=point)
    try:
        wait_until_suspended(child)
        (run,) = stage.runs()
        before = {
            member.name: wreck.fingerprint(member.data_dir.with_name("data.requorum")) for member in stage.members
        }
        stage.requorum("resume", run, *stage.confirm_flags, code=8)
        stage.requorum("rollback", run, *stage.confirm_flags, code=8)
        after = {member.name: wreck.fingerprint(member.data_dir.with_name("data.requorum")) for member in stage.members}
        assert after == before
    finally:
        child.send_signal(signal.SIGCONT)
        exit_code, _, err = stage.wait(child)
    assert exit_code == 0, err
    assert stage.problems(run, "rebuild", baseline.end) == []
    assert set(stage.runs().values()) == {"finished"}


@pytest.mark.slow
def test_active_run_blocks_a_second_recovery(baselines: Callable[[str, int], Baseline]) -> None:
    baseline = baselines("rebuild", 1)
    stage = baseline.stage
    stage.restore("wrecked")
    child = stage.start(*stage.recover, point=baseline.run[len(baseline.run) // 2])
    try:
        wait_until_suspended(child)
        before = {member.name: wreck.fingerprint(member.directory) for member in stage.members}
        stage.requorum(*stage.recover, code=8)
        after = {member.name: wreck.fingerprint(member.directory) for member in stage.members}
        assert {name: set(value) for name, value in after.items()} == {
            name: set(value) for name, value in before.items()
        }
        assert after == before
    finally:
        child.send_signal(signal.SIGCONT)
        exit_code, _, err = stage.wait(child)
    assert exit_code == 0, err
