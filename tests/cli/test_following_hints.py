"""After a second failure during a recovery, following the hints always finishes the run or rolls it back.

Each case kills a run and its etcd processes at one point, adds one failure, and chooses a direction. In the end, either
the cluster is serving, or every available host is restored byte for byte. Rerunning the rollback restores a failed host
once it is back. The old data is never modified.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

import pytest

from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.cluster import Member
from requorum.hosts.system import append_only
from requorum.runs.state.journal import RESERVED_BYTES

from . import clusters
from .clusters import Cluster
from .originals import Originals, fill, serving
from .process import Requorum
from .typist import Typist

pytestmark = [pytest.mark.root, pytest.mark.etcd, pytest.mark.timeout(600)]

State = tuple[str, str, int]
"""A point in a run: the journal event, the step kind, and the number of occurrences."""
REBUILD: tuple[State, ...] = (
    ("begin", "lock", 2),
    ("done", "fence", 2),
    ("done", "look-again", 1),
    ("done", "build-source", 1),
    ("done", "restore-beside", 2),
    ("begin", "the-operator's-word", 1),
    ("begin", "set-aside", 2),
    ("done", "set-aside", 3),
    ("done", "move-in", 2),
    ("done", "configure", 2),
    ("done", "start", 3),
    ("done", "prove", 1),
    ("finished", "", 1),
)
START: tuple[State, ...] = (
    ("done", "copy-aside", 2),
    ("done", "configure", 1),
    ("done", "start", 1),
    ("done", "wait-for-a-leader", 1),
    ("done", "prove", 1),
)
ROLLBACK: tuple[State, ...] = (
    ("rolling back", "", 1),
    ("undone", "move-in", 2),
    ("undone", "set-aside", 2),
    ("undone", "fence", 1),
)
"""Points during the rollback of a finished rebuild."""
STATES = [
    *(("rebuild", state) for state in REBUILD),
    *(("start as is", state) for state in START),
    *(("rollback", state) for state in ROLLBACK),
]


@dataclass
class Stage:
    """A three-member cluster and a state directory under ``base / "live"``, with saved checkpoints of both."""

    base: Path
    kind: str
    made: Cluster
    originals: Originals
    states: set[str] = field(default_factory=set)

    @property
    def requorum(self) -> Requorum:
        """A runner that uses this stage's state directory."""
        return Requorum(self.base / "live" / "state")

    def save(self, name: str) -> None:
        """Kill etcd, and save all files as a checkpoint."""
        cluster.kill_processes_under(self.made.root)
        _copy(self.base / "live", self.base / name)
        self.states.add(name)

    def put_back(self, name: str) -> None:
        """Kill etcd, and restore a checkpoint at the original paths."""
        self.end()
        live = self.base / "live"
        for path in live.iterdir():
            shutil.rmtree(path)
        _copy(self.base / name, live)

    def end(self) -> None:
        """Kill etcd, and unmount the stage's file systems."""
        cluster.kill_processes_under(self.made.root)
        points = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for path in reversed([point for point in points if point.startswith(f"{self.base}/")]):
            subprocess.run(["umount", "-l", path], timeout=10, check=True)

    def cut_at(self, state: State) -> None:
        """Restore the checkpoint of a run that was killed at ``state``, creating it on first use."""
        name = "-".join(map(str, state)).replace("/", "")
        if name not in self.states:
            self.put_back("wrecked")
            command = ["recover", "-i", self.made.inventory]
            if state in ROLLBACK:
                self.requorum(*command, *self.made.yes, code=0)
                command = ["rollback", self.requorum.run_name(), "--discard-writes", 9]
            self.requorum.killed_at(*state, *command, *self.made.yes)
            self.save(name)
        self.put_back(name)


def _copy(source: Path, target: Path) -> None:
    target.mkdir(exist_ok=True)
    subprocess.run(["cp", "-a", "--sparse=always", f"{source}/.", target], check=True, timeout=60)


@pytest.fixture(scope="module")
def stages(startable_three: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Stage]]:
    """``stages(kind)`` returns the shared stage for a kind of run."""
    cache: dict[str, Stage] = {}

    def get(kind: str) -> Stage:
        kind = "rebuild" if kind == "rollback" else kind
        if kind not in cache:
            base = tmp_path_factory.mktemp("way-out")
            (base / "live").mkdir()
            trio = clusters.copy(startable_three, base / "live" / "trio")
            if kind == "rebuild":
                for member in trio.members:
                    clusters.corrupt_wal(member)
            (base / "live" / "state").mkdir()
            cache[kind] = Stage(base, kind, trio, Originals(trio))
            cache[kind].save("wrecked")
        for other in cache.values():
            if other is not cache[kind]:
                other.end()  # its members have the same ports
        return cache[kind]

    yield get
    for stage in cache.values():
        stage.end()
        shutil.rmtree(stage.base)


# The names of these failure functions appear in the test IDs.


def nothing(_: Stage, __: Member) -> None:
    """Add no further failure."""


def host_gone(stage: Stage, faulty: Member) -> None:
    """Make the host unreachable."""
    _set_address(stage, faulty, {"host": "127.0.0.1", "local": False, "port": 1})


def sudo_refused(stage: Stage, faulty: Member) -> None:
    """Make sudo fail on the host."""
    program = stage.base / "live" / "bin" / "ssh"
    program.parent.mkdir()
    program.write_text('#!/bin/sh\necho "sudo: a password is required" >&2\nexit 1\n')
    program.chmod(0o755)
    _set_address(stage, faulty, {"host": faulty.name, "local": False})


def repair_host(stage: Stage, faulty: Member) -> None:
    """Make the host reachable again, with a writable disk that has free space."""
    _set_address(stage, faulty, {"host": "localhost", "local": True, "port": 0})
    for options in ("remount,bind,rw", "remount,size=900m"):
        subprocess.run(["mount", "-o", options, faulty.directory], capture_output=True, timeout=10, check=False)


def _set_address(stage: Stage, faulty: Member, address: dict[str, object]) -> None:
    for path in stage.base.glob("live/state/runs/*/plan.json"):
        plan = json.loads(path.read_text())
        for host in plan["hosts"]:
            if host["name"] == faulty.name:
                host["address"] |= address
        path.write_text(json.dumps(plan))


def read_only(_: Stage, faulty: Member) -> None:
    """Remount the member's data and configuration read-only."""
    subprocess.run(["mount", "--bind", faulty.directory, faulty.directory], check=True, timeout=10)
    subprocess.run(["mount", "-o", "remount,bind,ro", faulty.directory], check=True, timeout=10)


def full(_: Stage, faulty: Member) -> None:
    """Fill the disk that contains the member's data and configuration."""
    _move_to_full_disk(faulty.directory)


def full_here(stage: Stage, _: Member) -> None:
    """Fill the disk that contains the operator's state directory."""
    _move_to_full_disk(stage.base / "live" / "state")


def _move_to_full_disk(directory: Path) -> None:
    kept = directory.with_name(f"{directory.name}.kept")
    _copy(directory, kept)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=900m", "tmpfs", directory], check=True, timeout=10)
    _copy(kept, directory)
    shutil.rmtree(kept)
    for journal in directory.rglob("journal.jsonl"):
        append_only.reserve(journal, RESERVED_BYTES)  # copying drops the space that the run had reserved
    fill(directory)


def journal_cut(stage: Stage, _: Member) -> None:
    """Truncate the local journal in the middle of its second-to-last line."""
    for path in stage.base.glob("live/state/runs/*/journal.jsonl"):
        raw = path.read_bytes()
        path.write_bytes(raw[: max(raw[:-1].rfind(b"\n") - 20, 0)])


def journal_lost(stage: Stage, _: Member) -> None:
    """Delete the local run files, as if the operator had moved to another machine."""
    for path in stage.base.glob("live/state/runs/*"):
        shutil.rmtree(path)


def line_damaged(stage: Stage, _: Member) -> None:
    """Corrupt a line in the middle of the local journal."""
    for path in stage.base.glob("live/state/runs/*/journal.jsonl"):
        lines = path.read_bytes().splitlines(keepends=True)
        lines[len(lines) // 2] = b"\xff" * 40 + b"\n"
        path.write_bytes(b"".join(lines))


def lock_of_another(stage: Stage, _: Member) -> None:
    """Assign the run's locks to a machine that no longer exists."""
    for path in stage.made.root.glob("m*/data.requorum/lock.json"):
        path.write_text(json.dumps({**json.loads(path.read_text()), "holder": "ann@elsewhere"}))


FAILURES = (
    nothing,
    host_gone,
    sudo_refused,
    read_only,
    full,
    full_here,
    journal_cut,
    journal_lost,
    line_damaged,
    lock_of_another,
)
CASES = [
    pytest.param(
        *state, failure, backwards, id=f"{state[0]}-{'-'.join(map(str, state[1]))}-{failure.__name__}-{backwards}"
    )
    for state, failure, backwards in product(STATES, FAILURES, (False, True))
]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "state", "failure", "backwards"), CASES)
def test_following_hints_finishes_or_rolls_back_the_run(
    kind: str,
    state: State,
    failure: Callable[[Stage, Member], None],
    backwards: bool,
    stages: Callable[[str], Stage],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stage = stages(kind)
    stage.cut_at(state)
    run = stage.requorum.run_name()
    faulty = stage.made.members[(STATES.index((kind, state)) + FAILURES.index(failure)) % 3]
    failure(stage, faulty)
    monkeypatch.setenv("PATH", f"{stage.base}/live/bin:{os.environ['PATH']}")
    typist = Typist(stage.requorum, stage.made.inventory, [*stage.made.yes], backwards)
    roll_back = backwards or state in ROLLBACK or state[0] == "finished"
    ended = typist.follow(f"{'rollback' if roll_back else 'resume'} {run}")
    assert stage.originals.lost(stage.made.members) == []
    if not typist.typed[-1].startswith("rollback"):
        assert len(serving(stage.made.members)) >= 2, f"{typist.typed}\n{ended.out}"
        return
    complete = ended.code == 0
    restored = [member for member in stage.made.members if complete or member != faulty]
    assert stage.originals.changed(restored, held=not complete and kind == "start as is") == [], typist.typed
    if not complete:
        assert f"{faulty.name}: " in ended.out
        repair_host(stage, faulty)
        assert typist.type(f"rollback {run}").code == 0
        assert stage.originals.changed(stage.made.members) == []
