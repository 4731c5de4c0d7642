"""Simulate an operator who runs the commands that requorum suggests, adding only the inventory and confirmations."""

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
from .suggestions import RUN, Command, excluded_hosts, host_of, suggestions

COMMAND_SECONDS = 600.0
"""The time after which a command is considered hung."""
MAX_COMMANDS = 12
"""The maximum number of suggested commands to try for one goal."""
MAX_FAILURES = 2
"""The number of failures after which suggesting the same command again counts as a loop."""
REFUSED = (2, 4)
UNCHANGED = (*REFUSED, 5, 8)
"""The exit codes after which cached results of read-only commands are still valid."""
READ_ONLY = ("status", "check", "survey", "runs")
BLOCKING = ("unfinished-run", "fence", "lock")
"""The kinds of ``status`` item that the operator clears."""

Watcher = Callable[[Child, dict[str, str]], None]


class Finding(Exception):
    """A failed check. ``kind`` names its counter in the report."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(message)
        self.kind = kind


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandResult:
    """The result of a command. ``advice`` is the text that may suggest commands, and ``error`` is the error code."""

    command: Command
    code: int
    error: str
    advice: str
    out: str

    @property
    def done(self) -> bool:
        """Whether the command succeeded, possibly with warnings."""
        return self.code in (0, 3)


@dataclass(kw_only=True)
class Operator:
    """A simulated operator on a lab.

    - ``results``: the results of earlier commands, whose suggestions may still be followed
    - ``watcher``: a callback for the start of each step
    - ``discarded``: the number of writes that requorum said rollbacks would set aside
    """

    world: World
    down: set[str] = field(default_factory=set)
    cluster_names: list[str] = field(default_factory=list)
    results: list[CommandResult] = field(default_factory=list)
    transcript: list[str] = field(default_factory=list)
    watcher: Watcher | None = None
    commands: int = 0
    discarded: int = 0
    failed_suggestions: Counter[str] = field(default_factory=Counter)
    _query_cache: dict[Command, CommandResult] = field(default_factory=dict)

    def note(self, text: str) -> None:
        """Append a line to the transcript, in memory and on disk."""
        self.transcript.append(text)
        with (self.world.folder / "transcript.txt").open("a") as file:
            print(text, file=file)

    def type(self, *command: str) -> CommandResult:
        """Run a command, and rerun it with each confirmation that it asks for."""
        result, discard = self._run(command), ()
        for _ in range(3):
            if name := re.search(r"`--confirm (\S+)` to confirm this cluster", result.advice):
                self.cluster_names.append(name[1])
            elif result.error == "writes-since-recovery" and (
                count := re.search(r"--discard-writes (\d+)", result.advice)
            ):
                discard = ("--discard-writes", count[1])
                self.discarded += int(count[1])
            else:
                break
            result = self._run(command, discard)
        self.results.append(result)
        return result

    def pursue(self, missing: Callable[[bool], list[str]]) -> None:
        """Follow suggestions until ``missing`` returns no problems. Raise Finding at a dead end.

        The final call passes True to ``missing``, to make it wait longer for the hosts.
        """
        failures, tried = Counter[Command](), set[Command]()
        self._query_cache.clear()
        if self.results and self.results[-1].done and self.down:
            tried.add(self.results[-1].command)
        reason = f"{MAX_COMMANDS} suggested commands did not help"
        for _ in range(MAX_COMMANDS):
            if not missing(False):
                return
            command = next((command for command in self._candidates(set()) if command not in tried), None)
            if command is None:
                reason = "every suggested command was already tried"
                break
            if failures[command] >= MAX_FAILURES:
                reason = f"a loop: requorum {' '.join(command)} keeps failing, and is suggested again"
                break
            result = self.type(*command)
            if result.code not in UNCHANGED:
                self._query_cache.clear()
            if result.done:  # the state has changed, so failed commands may work now
                failures, tried = Counter(), {command}
            else:
                failures[command] += 1
                self.failed_suggestions[f"{_with_placeholders(command)}: {result.error or result.code}"] += 1
                if command not in self._ranked_suggestions(result) and result.code in REFUSED:
                    tried.add(command)
        if wrong := missing(True):
            raise Finding("dead_ends", f"{reason}; {'; '.join(wrong)}")

    def settle(self) -> None:
        """Follow suggestions until every live host is fully in service."""
        live = [host.name for host in self.world.hosts if host.name not in self.down]
        self.pursue(lambda patient: judge.lasting_faults(self.world, live, patient=patient))

    def announced_loss(self) -> float:
        """Return the total number of lost writes that requorum reported, for recoveries on any machine and rollbacks."""
        total = float(self.discarded)
        for machine in range(1, self.world.machines + 1):
            self.world.machines = machine
            for row in json.loads(self._run(("runs", "-o", "json")).out)["runs"]:
                if row["verdict"] in ("rebuild", "start as is"):
                    total += float("inf") if row["predicted_lost_max"] is None else row["predicted_lost_max"]
        return total

    def _candidates(self, queried: set[Command]) -> Iterator[Command]:
        """Yield suggestions, best first: from the last error, from ``status`` and ``check``, then from earlier output."""
        earlier = self.results[::-1]
        if earlier and not earlier[0].done:
            yield from self._expand_suggestions(earlier[0], queried)
        if any("status" in group for group in COMMANDS.values()):
            yield from self._query_suggestions(("status",), queried)
        yield from self._query_suggestions(("check",), queried)
        if not any(self.world.lab.healthy().values()):  # the help recommends a survey in an outage
            yield from self._query_suggestions(("survey",), queried)
        for result in earlier:
            if result.code < 0:  # killed before it could print a hint
                yield result.command
            elif result.done:
                yield from self._expand_suggestions(result, queried)

    def _expand_suggestions(self, result: CommandResult, queried: set[Command]) -> Iterator[Command]:
        for command in self._ranked_suggestions(result):
            if command[0] in READ_ONLY:
                yield from self._query_suggestions(command, queried)
            else:
                yield command

    def _query_suggestions(self, command: Command, queried: set[Command]) -> Iterator[Command]:
        if command not in queried:
            queried.add(command)
            if command not in self._query_cache:
                self._query_cache[command] = self._run(command)
            yield from self._expand_suggestions(self._query_cache[command], queried)

    def _ranked_suggestions(self, result: CommandResult) -> list[Command]:
        """Return the suggestions in a result that a careful operator would follow, best first."""
        verb = result.command[0]
        mentions_down_host = any(host in result.advice for host in self.down)

        def sensible(command: Command) -> bool:
            if command[0] == "fence":  # without --lift, this would stop a live cluster
                return "--lift" in command
            if command[0] == "cleanup":
                return verb == "status"
            if command[0] == "rollback":  # a finished run only mentions that it can be undone
                return not result.done or verb in ("rollback", *READ_ONLY)
            if command[0] == "shutdown":
                return verb in ("shutdown", "resume") and not result.done and "--force" not in command
            return command[0] != "member" or host_of(command[2]) not in self.down

        def rank(command: Command) -> int:
            if command[0] in READ_ONLY or "--force" in command:
                return 3
            if excluded_hosts(command):
                return 0 if command[0] == "resume" else 1
            return 2 if mentions_down_host and (command[0] == "resume" or command == result.command) else 1

        return sorted(filter(sensible, suggestions(result.advice, result.command, self.down)), key=rank)

    def _run(self, command: Command, confirmation: Command = ()) -> CommandResult:
        words = [*command, *confirmation]
        if command[0] == "status":
            words += ["-o", "json"]
        if command[0] not in READ_ONLY:
            words += ["--yes", "--confirm", ",".join(self.cluster_names) or "unknown"]
        self.commands += 1
        started, child = time.monotonic(), self.world.start("--log-json", *words)
        lines, error = [], {}
        for event in _events(child):
            if event["event"] == "step" and event["state"] == "begins" and self.watcher:
                self.watcher(child, event)
            elif event["event"] == "error":
                error = event
            elif event["event"] == "note":
                lines.append(event["message"])
        code, out = child.process.returncode, child.out.read_text()
        error_lines = [f"{key}: {error[key]}" for key in ("message", "hint") if error.get(key)]
        advice = "\n".join([error.get("hint", ""), error.get("message", "")] if error else [out, *lines])
        if command[0] == "status" and out and not error:
            items = [item for item in json.loads(out)["items"] if item["kind"] in BLOCKING]
            advice = "\n".join(item["command"] for item in items)
            out = "\n".join(f"{item['kind']} on {item['host']}: {item['command']}" for item in items)
        if error.get("code") != "not-confirmed":
            seconds = time.monotonic() - started
            ending = f"exit {code}{' ' + error['code'] if error else ''}, {seconds:.0f} s"
            self.note(f"$ requorum {' '.join((*command, *confirmation))}  [{ending}]")
            shown = [] if command[0] == "runs" else out.splitlines()[-25:]
            for line in [*lines[-5:], *shown, *error_lines]:
                self.note(f"    {line[:600]}")
        if code == 70 or any("Traceback" in line for line in lines):
            raise Finding("crashes", f"requorum {' '.join(command)} crashed")
        return CommandResult(command=command, code=code, error=error.get("code", ""), advice=advice, out=out)


def _events(child: Child) -> Iterator[dict[str, str]]:
    """Yield a command's log events as they arrive, until it exits. Raise Finding if it hangs."""
    deadline, pending = time.monotonic() + COMMAND_SECONDS, b""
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
                raise Finding("dead_ends", f"timed out after {COMMAND_SECONDS:.0f} s: {child.words}")
            time.sleep(0.01)


def _with_placeholders(command: Command) -> str:
    return re.sub(r"\b(?:node|etcd)\d", "NAME", re.sub(RUN, "RUN", " ".join(command)))
