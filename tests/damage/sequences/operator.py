"""An operator on a lab who types what requorum suggests, and adds only the inventory and the confirmation."""

import json
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field

from requorum.cli.registry import COMMANDS
from tests.lab.world import Child, World

from . import judge
from .suggestions import RUN, Command, called_gone, host_of, suggestions

SECONDS = 600.0
"""A command that takes longer hangs."""
MOST_COMMANDS = 12
"""For one goal."""
MOST_FAILURES = 2
"""A command that has failed so often and is suggested again is a loop."""
REFUSED = (2, 4)
UNCHANGED = (*REFUSED, 5, 8)
"""Exit codes after which the hosts need no new look."""
READ_ONLY = ("status", "check", "survey", "runs")
BLOCKING = ("unfinished-run", "fence", "lock")
"""The kinds of items of ``status`` that the operator clears."""

Watcher = Callable[[Child, dict[str, str]], None]


class Finding(Exception):
    """Something that must not happen; ``kind`` is its counter in the report."""

    def __init__(self, kind: str, what: str) -> None:
        super().__init__(what)
        self.kind = kind


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """How a command ended. ``advice`` is the text that may suggest commands; ``error`` the error's code."""

    command: Command
    code: int
    error: str
    advice: str
    out: str

    @property
    def done(self) -> bool:
        """Whether it did its job, perhaps with warnings."""
        return self.code in (0, 3)


@dataclass(kw_only=True)
class Operator:
    """``answers`` are the messages that the operator remembers; ``watcher`` sees each step of a command begin.

    ``discarded``: how many writes requorum said that rollbacks would take out of service.
    """

    world: World
    down: set[str] = field(default_factory=set)
    cluster_names: list[str] = field(default_factory=list)
    answers: list[Answer] = field(default_factory=list)
    transcript: list[str] = field(default_factory=list)
    watcher: Watcher | None = None
    commands: int = 0
    discarded: int = 0
    failed_suggestions: Counter[str] = field(default_factory=Counter)
    _looks: dict[Command, Answer] = field(default_factory=dict)

    def note(self, text: str) -> None:
        """Add a line to the transcript, and to the lab's log."""
        self.transcript.append(text)
        with (self.world.folder / "transcript.txt").open("a") as file:
            print(text, file=file)

    def type(self, *command: str) -> Answer:
        """Type a command, and again with each confirmation that it asks for."""
        answer, discard = self._run(command), ()
        for _ in range(3):
            if name := re.search(r"`--confirm (\S+)` to confirm this cluster", answer.advice):
                self.cluster_names.append(name[1])
            elif answer.error == "writes-since-recovery" and (
                count := re.search(r"--discard-writes (\d+)", answer.advice)
            ):
                discard = ("--discard-writes", count[1])
                self.discarded += int(count[1])
            else:
                break
            answer = self._run(command, discard)
        self.answers.append(answer)
        return answer

    def pursue(self, missing: Callable[[bool], list[str]]) -> None:
        """Follow suggestions until nothing is ``missing``; raises Finding at a dead end.

        ``missing`` is called with True for a last, patient look.
        """
        failures, spent = Counter[Command](), set[Command]()
        self._looks.clear()
        if self.answers and self.answers[-1].done and self.down:
            spent.add(self.answers[-1].command)
        why = f"{MOST_COMMANDS} suggested commands did not help"
        for _ in range(MOST_COMMANDS):
            if not missing(False):
                return
            command = next((command for command in self._candidates(set()) if command not in spent), None)
            if command is None:
                why = "no command is suggested that was not tried"
                break
            if failures[command] >= MOST_FAILURES:
                why = f"a loop: requorum {' '.join(command)} keeps failing, and is suggested again"
                break
            answer = self.type(*command)
            if answer.code not in UNCHANGED:
                self._looks.clear()
            if answer.done:  # things have changed, so every other command deserves a new try
                failures, spent = Counter(), {command}
            else:
                failures[command] += 1
                self.failed_suggestions[f"{_general(command)}: {answer.error or answer.code}"] += 1
                if command not in self._advised(answer) and answer.code in REFUSED:
                    spent.add(command)
        if wrong := missing(True):
            raise Finding("dead_ends", f"{why}; {'; '.join(wrong)}")

    def settle(self) -> None:
        """Follow suggestions until every live host is fully in service."""
        live = [host.name for host in self.world.hosts if host.name not in self.down]
        self.pursue(lambda patient: judge.lasting_faults(self.world, live, patient=patient))

    def announced_loss(self) -> float:
        """How many writes requorum said would be lost, in recoveries on any machine and in rollbacks."""
        total = float(self.discarded)
        for machine in range(1, self.world.machines + 1):
            self.world.machines = machine
            for row in json.loads(self._run(("runs", "-o", "json")).out)["runs"]:
                if row["verdict"] in ("rebuild", "start as is"):
                    total += float("inf") if row["predicted_lost_max"] is None else row["predicted_lost_max"]
        return total

    def _candidates(self, asked: set[Command]) -> Iterator[Command]:
        """Commands to type, best first: of the last error, of ``status`` and ``check``, and of earlier messages."""
        earlier = self.answers[::-1]
        if earlier and not earlier[0].done:
            yield from self._following(earlier[0], asked)
        if any("status" in group for group in COMMANDS.values()):
            yield from self._asking(("status",), asked)
        yield from self._asking(("check",), asked)
        if not any(self.world.lab.healthy().values()):  # an outage, for which the help says to begin with this
            yield from self._asking(("survey",), asked)
        for answer in earlier:
            if answer.code < 0:  # it was killed before it could say anything
                yield answer.command
            elif answer.done:
                yield from self._following(answer, asked)

    def _following(self, answer: Answer, asked: set[Command]) -> Iterator[Command]:
        for command in self._advised(answer):
            if command[0] in READ_ONLY:
                yield from self._asking(command, asked)
            else:
                yield command

    def _asking(self, command: Command, asked: set[Command]) -> Iterator[Command]:
        if command not in asked:
            asked.add(command)
            if command not in self._looks:
                self._looks[command] = self._run(command)
            yield from self._following(self._looks[command], asked)

    def _advised(self, answer: Answer) -> list[Command]:
        """The suggestions of an answer that a careful operator would take, best first."""
        verb = answer.command[0]
        host_is_missed = any(host in answer.advice for host in self.down)

        def sensible(command: Command) -> bool:
            if command[0] == "fence":  # without --lift it gives up a cluster that serves
                return "--lift" in command
            if command[0] == "cleanup":
                return verb == "status"
            if command[0] == "rollback":  # a finished run only mentions that it can be undone
                return not answer.done or verb in ("rollback", *READ_ONLY)
            if command[0] == "shutdown":
                return verb in ("shutdown", "resume") and not answer.done and "--force" not in command
            return command[0] != "member" or host_of(command[2]) not in self.down

        def rank(command: Command) -> int:
            if command[0] in READ_ONLY or "--force" in command:
                return 3
            if called_gone(command):
                return 0 if command[0] == "resume" else 1
            return 2 if host_is_missed and (command[0] == "resume" or command == answer.command) else 1

        return sorted(filter(sensible, suggestions(answer.advice, answer.command, self.down)), key=rank)

    def _run(self, command: Command, confirmation: Command = ()) -> Answer:
        words = [*command, *confirmation]
        if command[0] == "status":
            words += ["-o", "json"]
        if command[0] not in READ_ONLY:
            words += ["--yes", "--confirm", ",".join(self.cluster_names) or "unknown"]
        self.commands += 1
        began, child = time.monotonic(), self.world.start("--log-json", *words)
        lines, error = [], {}
        for event in _events(child):
            if event["event"] == "step" and event["state"] == "begins" and self.watcher:
                self.watcher(child, event)
            elif event["event"] == "error":
                error = event
            elif event["event"] == "note":
                lines.append(event["message"])
        code, out = child.process.returncode, child.out.read_text()
        said = [f"{key}: {error[key]}" for key in ("message", "hint") if error.get(key)]
        advice = "\n".join([error.get("hint", ""), error.get("message", "")] if error else [out, *lines])
        if command[0] == "status" and out and not error:
            items = [item for item in json.loads(out)["items"] if item["kind"] in BLOCKING]
            advice = "\n".join(item["command"] for item in items)
            out = "\n".join(f"{item['kind']} on {item['host']}: {item['command']}" for item in items)
        if error.get("code") != "not-confirmed":
            seconds = time.monotonic() - began
            ending = f"exit {code}{' ' + error['code'] if error else ''}, {seconds:.0f} s"
            self.note(f"$ requorum {' '.join((*command, *confirmation))}  [{ending}]")
            shown = [] if command[0] == "runs" else out.splitlines()[-25:]
            for line in [*lines[-5:], *shown, *said]:
                self.note(f"    {line[:600]}")
        if code == 70 or any("Traceback" in line for line in lines):
            raise Finding("crashes", f"requorum {' '.join(command)} crashed")
        return Answer(command=command, code=code, error=error.get("code", ""), advice=advice, out=out)


def _events(child: Child) -> Iterator[dict[str, str]]:
    """What a command logs, as it comes, until the command ends; raises Finding if it hangs."""
    deadline, pending = time.monotonic() + SECONDS, b""
    with child.err.open("rb") as log:
        while True:
            ended = child.process.poll() is not None
            *lines, pending = (pending + log.read()).split(b"\n")
            for line in lines:
                event = {"event": "note", "message": line.decode(errors="replace")}
                with suppress(ValueError):
                    event = json.loads(line) if line.startswith(b"{") else event
                yield event
            if ended:
                return
            if time.monotonic() > deadline:
                child.kill()
                raise Finding("dead_ends", f"no end within {SECONDS:.0f} s: {child.words}")
            time.sleep(0.01)


def _general(command: Command) -> str:
    return re.sub(r"\b(?:node|etcd)\d", "NAME", re.sub(RUN, "RUN", " ".join(command)))
