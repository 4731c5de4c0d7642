"""Generate a sequence of two or three runs from a seed."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from requorum.features.power.plans import shutdown, startup
from requorum.plans import recover, replace
from requorum.runs.engine import registry
from requorum.runs.support.step_type import nothing_to_undo

HOSTS = ("node1", "node2", "node3")
RECOVERIES = ("start-as-is", "rebuild")
OUTLINES = {
    "start-as-is": recover.START,
    "rebuild": recover.REBUILD,
    "replace": replace.REPLACE,
    "shutdown": shutdown.SHUTDOWN,
    "startup": startup.STARTUP,
}
COMMANDS = (*OUTLINES, "rollback")

KILL = "kill requorum"
OTHER_MACHINE = "another machine"
PLAIN_RESUME = "resume while the host is down"
NEW_RECOVER = "recover during an unfinished run"
EARLY_CLEANUP = "cleanup of an unfinished run"
CLEANUP_WITHOUT = "cleanup without the dead host"
OLD_ROLLBACK = "rollback of an old run"

NEVER_PLANNED = {"bring tools", "join anew", "cordon", "drain"}
"""The step kinds that never occur with these labs and outages."""
PODS_ONLY = {"pin images", "unpin images"}


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureTarget:
    """The command and step at which a host must fail in every sequence. Empty values are chosen at random."""

    command: str = ""
    step: str = ""
    pods: bool = False

    @property
    def options(self) -> list[str]:
        """The command-line options that select this target."""
        words = ["--kubeadm"] if self.pods else []
        words += ["--command", self.command] if self.command else []
        return words + (["--step", self.step] if self.step else [])


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One run of a sequence. ``host`` fails when ``step`` begins, or never if ``step`` is empty.

    - ``returns_late``: whether the host returns only after the run has finished without it
    - ``damaged``: the host whose member is replaced
    - ``hold``: whether a shutdown keeps its fences, and all hosts reboot before the startup
    """

    command: str
    steps: tuple[str, ...]
    step: str
    host: str
    returns_late: bool
    mistakes: tuple[str, ...]
    damaged: str
    hold: bool

    def __str__(self) -> str:
        name = {"replace": f"replace {self.damaged}", "shutdown": "shutdown" + " --hold" * self.hold}
        returns = "after the run" if self.returns_late else "at once"
        death = [f"{self.host} dies at '{self.step}' and returns {returns}"] if self.step else []
        return ", ".join([name.get(self.command, self.command), *death, *self.mistakes])


def label(kind: str, earlier: Sequence[str]) -> str:
    """Return a step's label: its kind, numbered as in ``start 2`` if the kind occurred ``earlier``."""
    return f"{kind} {earlier.count(kind) + 1}" if kind in earlier else kind


def steps_of(command: str, pods: bool, *, undone: bool = False, hold: bool = True) -> tuple[str, ...]:
    """Return the step labels of a command in order. With ``undone``, return those of its rollback."""
    absent = NEVER_PLANNED | (set() if pods else PODS_ONLY)
    if (command == "shutdown" and not hold) or (command == "startup" and not pods):
        absent |= {"stop services"}
    order = [kind for _, kind, _ in OUTLINES[command] if kind not in absent]
    if command == "startup":  # after a shutdown all WALs are equal, so all members start together
        order = [kind for kind in dict.fromkeys(order) if kind != "wait for a leader"]
    if undone:
        order = [kind for kind in reversed(order) if registry.TYPES[kind].undo is not nothing_to_undo]
    return tuple(label(kind, order[:index]) for index, kind in enumerate(order))


def possible_steps(command: str, pods: bool) -> list[str]:
    """Return every step of a command at which a host can fail."""
    if command != "rollback":
        return list(steps_of(command, pods))
    return list(dict.fromkeys(step for recovery in RECOVERIES for step in steps_of(recovery, pods, undone=True)))


def sequence(seed: str, aim: FailureTarget) -> list[Run]:
    """Return a random sequence that matches ``aim``, whose step must be empty or in :func:`possible_steps`."""
    rng = Random(seed)
    while True:
        runs = _runs(rng, aim.pods)
        if not aim.command or any(
            run.command == aim.command and run.step and aim.step in ("", run.step) for run in runs
        ):
            return runs


def _commands(rng: Random) -> list[str]:
    length = rng.choice((2, 3))
    while True:
        commands: list[str] = []
        while len(commands) < length:
            recovery = rng.choice(RECOVERIES)
            commands += rng.choices(
                [[recovery], ["replace"], [recovery, "rollback"], ["shutdown", "startup"]], weights=(3, 2, 3, 3)
            )[0]
        if len(commands) == length:
            return commands


def _runs(rng: Random, pods: bool) -> list[Run]:
    commands, runs = _commands(rng), list[Run]()
    for index, command in enumerate(commands):
        hold = runs[-1].hold if command == "startup" else rng.random() < 0.5
        undone = command == "rollback"
        steps = steps_of(commands[index - 1] if undone else command, pods, undone=undone, hold=hold)
        # A host failure often leads to a replacement, after which a rollback is refused before its first step.
        dies = commands[index + 1 : index + 2] != ["rollback"] or rng.random() < 0.3
        late = rng.random() < 0.6
        possible = [KILL, OTHER_MACHINE, NEW_RECOVER, EARLY_CLEANUP] if dies else []
        possible += [PLAIN_RESUME, CLEANUP_WITHOUT] if dies and late else []
        possible += [OLD_ROLLBACK] if index and commands[0] in RECOVERIES and command != "rollback" else []
        runs.append(
            Run(
                command=command,
                steps=steps,
                step=rng.choice(steps) if dies else "",
                host=rng.choice(HOSTS),
                returns_late=late,
                mistakes=tuple(rng.sample(possible, min(rng.choice((0, 1, 1, 2)), len(possible)))),
                damaged=rng.choice(HOSTS),
                hold=hold,
            )
        )
    return runs
