"""In the middle of a recovery one more thing fails, at a random moment; then somebody types only what the messages say.

What must hold, whatever fails: in the end the cluster serves every acknowledged write, or everything is as it was; the old data
is never changed; and an exit code that says "nothing changed" is true.
"""

import contextlib
import re
import signal
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from lab import etcds
from requorum.rehearsal import audit
from tests.cli import originals
from tests.cli.process import Ended, wait_until
from tests.cli.typist import Typist, by_hand
from tests.damage import cases
from tests.damage.scene import FAULTS, Scene, mended, staged
from tests.damage.tally import Tally

KINDS = {"rebuild": 65, "start as is": 45, "member replace": 30, "rollback": 20}
"""What is begun, and about how many lines its journal gets."""
HANGS = 20.0
WAITS = 90.0
"""Seconds after which the operator presses Ctrl-C: where a program hangs, and where requorum waits for something else."""
UNCHANGED = (1, 5, 130)
"""The exit codes that say that nothing was changed."""


@dataclass
class Faults(Tally):
    """The report. ``undisturbed``: the run had ended before anything failed. ``findings``: what was typed and said."""

    schema: str = "requorum/FaultCampaign/v1"
    undisturbed: int = 0
    dead_ends: int = 0
    changed_originals: int = 0
    false_exit_codes: int = 0
    lost_writes: int = 0
    errors: int = 0
    commands: int = 0
    ended: Counter[str] = field(default_factory=Counter)
    kinds: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    findings: list[dict[str, str]] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether anything was found that must not be."""
        return bool(self.findings)

    @property
    def found(self) -> list[str]:
        """Each thing that must not be, with all that was typed and said."""
        return [
            f"{finding['kind']} {finding['seed']} {finding['case']}: {finding['what']}\n{finding['said']}"
            for finding in self.findings
        ]

    @property
    def summary(self) -> str:
        """In a line."""
        return (
            f"{self.cases} runs, {self.dead_ends} dead ends, {self.changed_originals} changed originals, "
            f"{self.false_exit_codes} false exit codes, {self.lost_writes} with lost writes, {self.errors} errors"
        )


@dataclass(kw_only=True)
class Operator(Typist):
    """Types what the messages say; while the first command runs, a fault strikes, and may be mended before the next."""

    scene: Scene
    fault: str
    lines: int
    delay: float
    struck: bool = False
    ended: str = "nowhere"
    false_codes: list[str] = field(default_factory=list)
    troubles: list[str] = field(default_factory=list)

    def type(self, command: str) -> Ended:
        """Type one command, and hold its exit code to what is changed."""
        strike, mend = FAULTS[self.fault]
        if self.struck and mend:
            mend(self.scene)
        before, over = self.scene.before.changed(self.scene.well), threading.Event()
        watcher = threading.Thread(target=self._watch, args=(strike, over))
        watcher.start()
        try:
            ended = super().type(command)
        finally:
            over.set()
            watcher.join()
        left = self.scene.before.changed(self.scene.well)
        if ended.code in UNCHANGED and left and not (command.startswith(("recover", "member")) and left == before):
            self.false_codes.append(f"{command} ended with {ended.code}, and changed are {', '.join(left)}")
        return ended

    def do(self, line: str) -> None:
        self.scene.do(line)

    def _watch(self, strike: Callable[[Scene], None], over: threading.Event) -> None:
        seconds = WAITS
        try:
            if not self.struck:
                while self.written() < self.lines:
                    if over.wait(0.01):
                        return
                if over.wait(self.delay):
                    return
                self.struck = True
                strike(self.scene)
                seconds = HANGS if self.fault == "program hangs" else WAITS
            if not over.wait(seconds):
                self.requorum.started[-1].send_signal(signal.SIGINT)
        except Exception as err:
            self.troubles.append(f"{self.fault}: {type(err).__name__}: {err}")

    def written(self) -> int:
        """How many lines the journals have."""
        paths = self.requorum.state.glob("runs/*/journal.jsonl")
        return sum(path.read_bytes().count(b"\n") for path in paths)


def cluster_of(seed: str, root: Path, versions: tuple[str, ...]) -> cases.Killed:
    """Three members, killed under load."""
    rng = Random(seed)
    return cases.kill(root, etcds.directory_for(rng.choice(versions)), rng.randrange(1 << 30), writes=400)


def run_case(killed: cases.Killed, seed: str, root: Path, only: tuple[str, ...] = ()) -> Faults:
    """One run as a report of its own; ``only``: the faults to draw from."""
    report, rng = Faults(cases=1), Random(seed)
    kind, fault = rng.choice([*KINDS]), rng.choice(only or [*FAULTS])
    lines, delay, backwards = rng.randrange(1, KINDS[kind]), rng.choice([0.0, rng.random()]), rng.random() < 0.4
    report.kinds[kind], report.faults[fault] = 1, 1
    root.mkdir(parents=True)
    with (
        (root / "typed.log").open("w") as log,
        contextlib.redirect_stdout(log),
        staged(killed, kind, root, rng) as scene,
    ):
        operator = Operator(
            scene.requorum,
            scene.made.inventory,
            scene.made.yes,
            backwards,
            heals=True,
            scene=scene,
            fault=fault,
            lines=lines,
            delay=delay,
        )
        wrong = list(_played(operator, kind))
        wrong += [("false_exit_codes", text) for text in operator.false_codes]
        wrong += [("errors", text) for text in operator.troubles]
        if lost := scene.before.lost(scene.dead):
            wrong.append(("changed_originals", f"the old data of {', '.join(lost)} is nowhere as it was"))
        report.undisturbed, report.commands = int(not operator.struck), len(operator.typed)
        report.ended[operator.ended] = 1
        case = f"{kind}, {fault} at line {operator.lines} + {delay:.2f} s, {scene.sick.name}"
        for name in {name for name, _ in wrong}:
            setattr(report, name, 1)
        report.findings += [
            {"seed": seed, "case": case, "kind": name, "what": text, "said": "\n".join(operator.said)}
            for name, text in wrong
        ]
        print("\n".join([case, *operator.said, *(f"{name}: {text}" for name, text in wrong)]))
    return report


def _played(operator: Operator, kind: str) -> Iterator[tuple[str, str]]:
    """Begin, and go on to the end; what is wrong then, by its kind."""
    scene, first = operator.scene, "recover"
    try:
        if kind == "member replace":
            first = f"member replace {scene.dead[0].name} -i INVENTORY"
        if kind == "rollback":
            scene.requorum("recover", "-i", scene.made.inventory, *scene.made.yes, code=0)
            first = f"rollback {scene.requorum.run_name()}"
            operator.lines += operator.written()
        ended = operator.follow(first)
        if ended.code == 1:  # "its folder must be writable, and have room": nothing was begun
            mended(scene)
            ended = operator.follow(first)
        operator.ended = f"{operator.typed[-1].split()[0]} {ended.code}"
        yield from _judged(scene, operator, ended)
    except AssertionError as err:
        if _no_host_is_left(operator, kind):
            operator.ended = "no host to put it on"
        else:
            yield "dead_ends", str(err).splitlines()[0]
    except Exception as err:
        yield "errors", f"{type(err).__name__}: {err}"


def _no_host_is_left(operator: Operator, kind: str) -> bool:
    """Whether the host of the member that is to be replaced is gone for good: it takes another one, and the others serve on."""
    scene = operator.scene
    return (
        kind == "member replace"
        and scene.dead[0].name not in scene.hosts.up
        and "fix the problem, or choose another host with `--with HOST`" in operator.said[-1]
        and len(originals.serving(scene.made.members)) == len(scene.made.members) - 1
    )


def _judged(scene: Scene, operator: Operator, ended: Ended) -> Iterator[tuple[str, str]]:
    """What is wrong at the end, by its kind."""
    last = operator.typed[-1]
    if last.startswith("rollback"):
        left = [member for member in scene.dead if re.search(rf"{member.name}(, \w+)*: ", ended.out)]
        done = [member for member in scene.dead if member not in left]
        if changed := scene.before.changed(done, held=bool(left)):
            yield "false_exit_codes", f"{last} ended with {ended.code}, and not as they were are {', '.join(changed)}"
        if ended.code == 3:  # "there the same command does it later"
            mended(scene)
            for line in by_hand(ended.out):
                operator.do(line)
            again = operator.type(last)
            if again.code or (changed := scene.before.changed(scene.dead)):
                yield "dead_ends", f"{last} ended with {again.code} on a host that is well again: {', '.join(changed)}"
        return
    if ended.code in (0, 3) and "verify the cluster" in ended.err and len(originals.serving(scene.made.members)) < 2:
        mended(scene)  # a majority served when it was proven: what it needs fell ill after that
    for member in scene.made.members:
        left_out = f"--without {member.name}" in last  # not fenced where its disk was full: its old data is its own
        if member.name in scene.hosts.up and not scene.hosts.running(member.name) and not left_out:
            scene.start_etcd(member)  # it was cut after the run had ended
    wait_until(lambda: len(originals.serving(scene.made.members)) >= 2, "two members serve", 30)
    serving = originals.serving(scene.made.members)
    audited = audit.audit(scene.killed.operations, {member.name: member.client_url for member in serving})
    if audited.lost or audited.wrong:  # any two members' disks hold every acknowledged write
        yield "lost_writes", f"{len(audited.lost)} acknowledged writes are lost; {'; '.join(audited.wrong)}"
