"""Inject a fault at a random point in a run, then simulate an operator who only follows requorum's hints.

In the end, the cluster must either serve every acknowledged write or be back in its original state. The old data must
never be modified, and an exit code that means "nothing was changed" must be true.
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

from lab.tools import etcds
from requorum.features.rehearsal import audit
from tests.cli import originals
from tests.cli.process import CommandResult, wait_until
from tests.cli.typist import Typist, shell_commands
from tests.damage import cases
from tests.damage.scene import FAULTS, Scene, repair_host, staged
from tests.damage.tally import Tally

KINDS = {"rebuild": 65, "start as is": 45, "member replace": 30, "rollback": 20}
"""The kinds of run, each with the approximate number of lines that it writes to the journal."""
HANG_SECONDS = 20.0
WAIT_SECONDS = 90.0
"""Seconds until the operator presses Ctrl-C. ``HANG_SECONDS`` applies instead if the fault is a hung process."""
UNCHANGED = (1, 5, 130)
"""The exit codes that mean that nothing was changed."""


@dataclass
class Faults(Tally):
    """The report of a fault campaign.

    - ``undisturbed``: runs that ended before the fault was injected
    - ``findings``: the failed checks, each with a transcript under the key ``said``
    """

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
        """Whether the campaign has any findings."""
        return bool(self.findings)

    @property
    def found(self) -> list[str]:
        """A printable description of each finding, with its transcript."""
        return [
            f"{finding['kind']} {finding['seed']} {finding['case']}: {finding['what']}\n{finding['said']}"
            for finding in self.findings
        ]

    @property
    def summary(self) -> str:
        """A one-line summary."""
        return (
            f"{self.cases} runs, {self.dead_ends} dead ends, {self.changed_originals} changed originals, "
            f"{self.false_exit_codes} false exit codes, {self.lost_writes} with lost writes, {self.errors} errors"
        )


@dataclass(kw_only=True)
class Operator(Typist):
    """A simulated operator whose first command is hit by a fault. A temporary fault is repaired before the next one."""

    scene: Scene
    fault: str
    lines: int
    delay: float
    injected: bool = False
    ended: str = "nowhere"
    false_codes: list[str] = field(default_factory=list)
    injection_errors: list[str] = field(default_factory=list)

    def type(self, command: str) -> CommandResult:
        """Run a command, and check its exit code against the changes on the hosts."""
        inject, repair = FAULTS[self.fault]
        if self.injected and repair:
            repair(self.scene)
        before, finished = self.scene.before.changed(self.scene.writable_members), threading.Event()
        watcher = threading.Thread(target=self._watch, args=(inject, finished))
        watcher.start()
        try:
            result = super().type(command)
        finally:
            finished.set()
            watcher.join()
        after = self.scene.before.changed(self.scene.writable_members)
        if result.code in UNCHANGED and after and not (command.startswith(("recover", "member")) and after == before):
            self.false_codes.append(f"{command} exited with {result.code}, but changed {', '.join(after)}")
        return result

    def do(self, line: str) -> None:
        self.scene.do(line)

    def _watch(self, inject: Callable[[Scene], None], finished: threading.Event) -> None:
        seconds = WAIT_SECONDS
        try:
            if not self.injected:
                while self.journal_lines() < self.lines:
                    if finished.wait(0.01):
                        return
                if finished.wait(self.delay):
                    return
                self.injected = True
                inject(self.scene)
                seconds = HANG_SECONDS if self.fault == "program hangs" else WAIT_SECONDS
            if not finished.wait(seconds):
                self.requorum.started[-1].send_signal(signal.SIGINT)
        except Exception as err:
            self.injection_errors.append(f"{self.fault}: {type(err).__name__}: {err}")

    def journal_lines(self) -> int:
        """Return the total number of lines in the local journals."""
        paths = self.requorum.state.glob("runs/*/journal.jsonl")
        return sum(path.read_bytes().count(b"\n") for path in paths)


def killed_cluster(seed: str, root: Path, versions: tuple[str, ...]) -> cases.Killed:
    """Create a three-member cluster and kill it under load."""
    rng = Random(seed)
    return cases.kill(root, etcds.directory_for(rng.choice(versions)), rng.randrange(1 << 30), writes=400)


def run_case(killed: cases.Killed, seed: str, root: Path, only: tuple[str, ...] = ()) -> Faults:
    """Run one case and return its report. ``only`` restricts the choice of faults."""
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
        wrong = list(_follow_hints(operator, kind))
        wrong += [("false_exit_codes", text) for text in operator.false_codes]
        wrong += [("errors", text) for text in operator.injection_errors]
        if lost := scene.before.lost(scene.dead):
            wrong.append(("changed_originals", f"no unmodified copy of the old data of {', '.join(lost)} remains"))
        report.undisturbed, report.commands = int(not operator.injected), len(operator.typed)
        report.ended[operator.ended] = 1
        case = f"{kind}, {fault} at line {operator.lines} + {delay:.2f} s, {scene.victim.name}"
        for name in {name for name, _ in wrong}:
            setattr(report, name, 1)
        report.findings += [
            {"seed": seed, "case": case, "kind": name, "what": text, "said": "\n".join(operator.said)}
            for name, text in wrong
        ]
        print("\n".join([case, *operator.said, *(f"{name}: {text}" for name, text in wrong)]))
    return report


def _follow_hints(operator: Operator, kind: str) -> Iterator[tuple[str, str]]:
    """Start the run and follow its hints to the end. Yield (report counter, description) for each finding."""
    scene, first = operator.scene, "recover"
    try:
        if kind == "member replace":
            first = f"member replace {scene.dead[0].name} -i INVENTORY"
        if kind == "rollback":
            scene.requorum("recover", "-i", scene.made.inventory, *scene.made.yes, code=0)
            first = f"rollback {scene.requorum.run_name()}"
            operator.lines += operator.journal_lines()
        result = operator.follow(first)
        if result.code == 1:  # the run did not start, because a disk is read-only or full
            repair_host(scene)
            result = operator.follow(first)
        operator.ended = f"{operator.typed[-1].split()[0]} {result.code}"
        yield from _check_final_state(scene, operator, result)
    except AssertionError as err:
        if _needs_new_host(operator, kind):
            operator.ended = "no host to put it on"
        else:
            yield "dead_ends", str(err).splitlines()[0]
    except Exception as err:
        yield "errors", f"{type(err).__name__}: {err}"


def _needs_new_host(operator: Operator, kind: str) -> bool:
    """Return whether a replacement correctly asks for a new host while the other members keep serving."""
    scene = operator.scene
    return (
        kind == "member replace"
        and scene.dead[0].name not in scene.hosts.up
        and "fix the problem, or choose another host with `--with HOST`" in operator.said[-1]
        and len(originals.serving(scene.made.members)) == len(scene.made.members) - 1
    )


def _check_final_state(scene: Scene, operator: Operator, result: CommandResult) -> Iterator[tuple[str, str]]:
    """Check the final state, and yield (report counter, description) for each finding."""
    last = operator.typed[-1]
    if last.startswith("rollback"):
        skipped = [member for member in scene.dead if re.search(rf"{member.name}(, \w+)*: ", result.out)]
        done = [member for member in scene.dead if member not in skipped]
        if changed := scene.before.changed(done, held=bool(skipped)):
            yield "false_exit_codes", f"{last} exited with {result.code}, but did not restore {', '.join(changed)}"
        if result.code == 3:  # a partial rollback must finish when it is rerun after the repair
            repair_host(scene)
            for line in shell_commands(result.out):
                operator.do(line)
            rerun = operator.type(last)
            if rerun.code or (changed := scene.before.changed(scene.dead)):
                yield (
                    "dead_ends",
                    (
                        f"{last} exited with {rerun.code} after the host was repaired; not restored: "
                        f"{', '.join(changed)}"
                    ),
                )
        return
    if result.code in (0, 3) and "verify the cluster" in result.err and len(originals.serving(scene.made.members)) < 2:
        repair_host(scene)  # the fault broke the quorum only after verification
    for member in scene.made.members:
        excluded = f"--without {member.name}" in last  # may be unfenced (full disk), and still has its old data
        if member.name in scene.hosts.up and not scene.hosts.running(member.name) and not excluded:
            scene.start_etcd(member)  # the host lost power after the run had ended
    wait_until(lambda: len(originals.serving(scene.made.members)) >= 2, "two members serve", 30)
    serving = originals.serving(scene.made.members)
    audited = audit.audit(scene.killed.operations, {member.name: member.client_url for member in serving})
    if audited.lost or audited.wrong:  # any two members' disks hold every acknowledged write
        yield "lost_writes", f"{len(audited.lost)} acknowledged writes are lost; {'; '.join(audited.wrong)}"
