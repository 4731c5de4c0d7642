"""In the middle of a recovery one more thing fails: whoever types what the messages say comes out, forwards or back.

Each row is a run that was killed at one moment, with all that ran (a power cut), one thing that has failed since, and a
direction. What is typed is read out of the hints. In the end the cluster serves, or everything is to the byte as it was before
the run but on a host that is gone; once that is back the same command does its part. The old data is never changed.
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

from requorum.hosts.system import append_only
from requorum.rehearsal import cluster
from requorum.rehearsal.cluster import Member
from requorum.run.state.journal import RESERVED_BYTES

from . import clusters
from .clusters import Cluster
from .originals import Originals, fill, serving
from .process import Requorum
from .typist import Typist

pytestmark = [pytest.mark.root, pytest.mark.etcd, pytest.mark.timeout(600)]

State = tuple[str, str, int]
"""What a journal had just said, of which kind of step, how often."""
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
BACK: tuple[State, ...] = (
    ("rolling back", "", 1),
    ("undone", "move-in", 2),
    ("undone", "set-aside", 2),
    ("undone", "fence", 1),
)
"""While a finished rebuild was rolled back."""
STATES = [
    *(("rebuild", state) for state in REBUILD),
    *(("start as is", state) for state in START),
    *(("rollback", state) for state in BACK),
]


@dataclass
class Stage:
    """A cluster of three below ``base / "live"``, with the operator's state folder, and what it is put back to."""

    base: Path
    kind: str
    made: Cluster
    originals: Originals
    states: set[str] = field(default_factory=set)

    @property
    def requorum(self) -> Requorum:
        """With the state folder that is put back, too."""
        return Requorum(self.base / "live" / "state")

    def save(self, name: str) -> None:
        """Keep everything as it is now."""
        cluster.kill_processes_under(self.made.root)
        _copy(self.base / "live", self.base / name)
        self.states.add(name)

    def put_back(self, name: str) -> None:
        """End what runs, unmount, and return to what was kept, under the same paths."""
        self.end()
        live = self.base / "live"
        for path in live.iterdir():
            shutil.rmtree(path)
        _copy(self.base / name, live)

    def end(self) -> None:
        """End what runs, and unmount."""
        cluster.kill_processes_under(self.made.root)
        points = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for path in reversed([point for point in points if point.startswith(f"{self.base}/")]):
            subprocess.run(["umount", "-l", path], timeout=10, check=True)

    def cut_at(self, state: State) -> None:
        """The run, killed at that moment together with all that it had started."""
        name = "-".join(map(str, state)).replace("/", "")
        if name not in self.states:
            self.put_back("wrecked")
            command = ["recover", "-i", self.made.inventory]
            if state in BACK:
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
    """``stages(kind)``: made once for each kind of run."""
    made: dict[str, Stage] = {}

    def get(kind: str) -> Stage:
        kind = "rebuild" if kind == "rollback" else kind
        if kind not in made:
            base = tmp_path_factory.mktemp("way-out")
            (base / "live").mkdir()
            trio = clusters.copy(startable_three, base / "live" / "trio")
            if kind == "rebuild":
                for member in trio.members:
                    clusters.spoil_log(member)
            (base / "live" / "state").mkdir()
            made[kind] = Stage(base, kind, trio, Originals(trio))
            made[kind].save("wrecked")
        for other in made.values():
            if other is not made[kind]:
                other.end()  # its members have the same ports
        return made[kind]

    yield get
    for stage in made.values():
        stage.end()
        shutil.rmtree(stage.base)


# -- what fails --------------------------------------------------------------------------------------------------------------


def nothing(_: Stage, __: Member) -> None:
    """Only the power had failed."""


def host_gone(stage: Stage, sick: Member) -> None:
    """Nobody answers there any more."""
    _reached_at(stage, sick, {"host": "127.0.0.1", "local": False, "port": 1})


def sudo_refused(stage: Stage, sick: Member) -> None:
    """The host is reached, and does not let the operator become root."""
    program = stage.base / "live" / "bin" / "ssh"
    program.parent.mkdir()
    program.write_text('#!/bin/sh\necho "sudo: a password is required" >&2\nexit 1\n')
    program.chmod(0o755)
    _reached_at(stage, sick, {"host": sick.name, "local": False})


def well_again(stage: Stage, sick: Member) -> None:
    """The host is there again, its disk can be written to, and has room."""
    _reached_at(stage, sick, {"host": "localhost", "local": True, "port": 0})
    for options in ("remount,bind,rw", "remount,size=900m"):
        subprocess.run(["mount", "-o", options, sick.directory], capture_output=True, timeout=10, check=False)


def _reached_at(stage: Stage, sick: Member, address: dict[str, object]) -> None:
    for path in stage.base.glob("live/state/runs/*/plan.json"):
        plan = json.loads(path.read_text())
        for host in plan["hosts"]:
            if host["name"] == sick.name:
                host["address"] |= address
        path.write_text(json.dumps(plan))


def read_only(_: Stage, sick: Member) -> None:
    """The file system with its data and its configuration."""
    subprocess.run(["mount", "--bind", sick.directory, sick.directory], check=True, timeout=10)
    subprocess.run(["mount", "-o", "remount,bind,ro", sick.directory], check=True, timeout=10)


def full(_: Stage, sick: Member) -> None:
    """The same, without a byte left."""
    _on_a_full_disk(sick.directory)


def full_here(stage: Stage, _: Member) -> None:
    """The disk on which the operator's own journal lies."""
    _on_a_full_disk(stage.base / "live" / "state")


def _on_a_full_disk(folder: Path) -> None:
    kept = folder.with_name(f"{folder.name}.kept")
    _copy(folder, kept)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=900m", "tmpfs", folder], check=True, timeout=10)
    _copy(kept, folder)
    shutil.rmtree(kept)
    for journal in folder.rglob("journal.jsonl"):
        append_only.reserve(journal, RESERVED_BYTES)  # as the run had done it: a copy does not keep that
    fill(folder)


def journal_cut(stage: Stage, _: Member) -> None:
    """The operator's own journal ends in the middle of its last line but one."""
    for path in stage.base.glob("live/state/runs/*/journal.jsonl"):
        raw = path.read_bytes()
        path.write_bytes(raw[: max(raw[:-1].rfind(b"\n") - 20, 0)])


def journal_lost(stage: Stage, _: Member) -> None:
    """The operator's machine is another one: what is known of the run lies on its hosts."""
    for path in stage.base.glob("live/state/runs/*"):
        shutil.rmtree(path)


def line_damaged(stage: Stage, _: Member) -> None:
    """A line in the middle of the operator's own journal cannot be read."""
    for path in stage.base.glob("live/state/runs/*/journal.jsonl"):
        lines = path.read_bytes().splitlines(keepends=True)
        lines[len(lines) // 2] = b"\xff" * 40 + b"\n"
        path.write_bytes(b"".join(lines))


def lock_of_another(stage: Stage, _: Member) -> None:
    """The run was held from a machine that is gone."""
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
ROWS = [
    pytest.param(
        *state, failure, backwards, id=f"{state[0]}-{'-'.join(map(str, state[1]))}-{failure.__name__}-{backwards}"
    )
    for state, failure, backwards in product(STATES, FAILURES, (False, True))
]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "state", "failure", "backwards"), ROWS)
def test_a_way_out(
    kind: str,
    state: State,
    failure: Callable[[Stage, Member], None],
    backwards: bool,
    stages: Callable[[str], Stage],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Whoever types what the messages say ends with a cluster that serves, or with everything as it was."""
    stage = stages(kind)
    stage.cut_at(state)
    run = stage.requorum.run_name()
    sick = stage.made.members[(STATES.index((kind, state)) + FAILURES.index(failure)) % 3]
    failure(stage, sick)
    monkeypatch.setenv("PATH", f"{stage.base}/live/bin:{os.environ['PATH']}")
    typist = Typist(stage.requorum, stage.made.inventory, [*stage.made.yes], backwards)
    back = backwards or state in BACK or state[0] == "finished"
    ended = typist.follow(f"{'rollback' if back else 'resume'} {run}")
    assert stage.originals.lost(stage.made.members) == []
    if not typist.typed[-1].startswith("rollback"):
        assert len(serving(stage.made.members)) >= 2, f"{typist.typed}\n{ended.out}"
        return
    whole = ended.code == 0
    done = [member for member in stage.made.members if whole or member != sick]
    assert stage.originals.changed(done, held=not whole and kind == "start as is") == [], typist.typed
    if not whole:
        assert f"{sick.name}: " in ended.out
        well_again(stage, sick)
        assert typist.type(f"rollback {run}").code == 0
        assert stage.originals.changed(stage.made.members) == []
