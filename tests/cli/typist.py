"""A simulated operator who runs only the commands that requorum's hints suggest."""

import re
import shlex
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from .process import CommandResult, Requorum, assert_well_formed

MAX_COMMANDS = 8
MAX_ATTEMPTS = 3
"""The maximum number of attempts at a command whose hint says to rerun it."""
TAKES_A_VALUE = ("--without", "--powered-off", "--discard-writes", "-i")


@dataclass
class Typist:
    """An operator who knows only the cluster's name and inventory.

    - ``backwards``: prefer a rollback if a hint offers several commands.
    - ``heals``: a failed host may work again by the next command.
    - ``later``: the command to run once the rollback has finished.
    """

    requorum: Requorum
    inventory: Path
    yes: Sequence[str]
    backwards: bool
    heals: bool = False
    later: str = ""
    typed: list[str] = field(default_factory=list)
    said: list[str] = field(default_factory=list)

    def type(self, command: str) -> CommandResult:
        """Run one command. Unless it is killed, its output must be well formed and report no internal error."""
        self.typed.append(command)
        words = [*shlex.split(command), *self.yes]
        if words[0] == "recover" or "-i" in words:
            words = [word for word in words if word not in ("-i", "INVENTORY")] + ["-i", str(self.inventory)]
        began, child = time.monotonic(), self.requorum.start(*words)
        out, err = child.communicate(timeout=240)
        ended = CommandResult(child.returncode, out, err)
        print(f"{time.monotonic() - began:5.1f} s  requorum {' '.join(words)} -> {ended.code}")
        self.said.append(f"$ requorum {command}\n-> {ended.code}\n{ended.err[-1500:]}")
        if ended.code >= 0:
            assert_well_formed(ended)
            assert ended.code != 70, err
        return ended

    def do(self, line: str) -> None:
        """Run a shell command from a hint locally, ignoring any "on HOST" suffix."""
        subprocess.run(line.partition(" on ")[0], shell=True, check=True, timeout=10)

    def follow(self, command: str) -> CommandResult:
        """Follow the hints until a command exits with 0 or 3, or all members are serving."""
        while len(self.typed) < MAX_COMMANDS:
            ended = self.type(command)
            if ended.code in (0, 3):
                if self.backwards or not self.later or not command.startswith("rollback"):
                    return ended
                command, self.later = self.later, ""
                continue
            skip_option = re.search(r"`(--(?:powered-off|without) [\w-]+)", ended.hint)
            needs_repair = re.search("is writable by this user|repair the disk", ended.hint)
            if ended.code == 1 and needs_repair and not skip_option and not commands(ended.hint):
                return ended  # no run was started, and the disk must be repaired first
            if ended.code < 0:
                continue  # a killed command prints no hint, so rerun it
            if "nothing to recover: all" in ended.err and not commands(ended.hint):
                return ended  # the run had finished, but was killed before it could report that
            if ended.code == 5 and "is still booting" in ended.hint and self.typed.count(command) < MAX_ATTEMPTS:
                continue  # nothing was changed, and a rerun explains how to continue without the host
            if name := re.search(r"`--confirm (\S+)` to confirm this cluster", ended.hint):
                self.yes = ["--yes", "--confirm", name[1]]  # a rebuild changes the cluster's name
                continue
            if skip_option and skip_option[1] not in command and not commands(ended.hint):
                command += f" {skip_option[1]}"
                continue
            lines = shell_commands(ended.hint)
            for line in lines:
                self.do(line)
            if lines:
                command = next(iter(commands(ended.hint.partition(", then ")[2])), command)
                continue
            if "add `-i INVENTORY`" in ended.hint and "-i" not in command:
                command += " -i INVENTORY"
                continue
            hint = ended.hint if self.heals else re.sub(r"once [^;`]+ is working again, [^;]+;", "", ended.hint)
            if restart := re.search(r"then `requorum recover [^`]+` to start over", hint):
                (self.later,) = commands(restart[0])
                hint = hint.replace(restart[0], "")
            choices = [
                choice
                for choice in commands(hint)
                if self.typed.count(choice) < (MAX_ATTEMPTS if choice == command else 1)
            ]
            if not choices:
                break
            command = next(
                (choice for choice in choices if choice.startswith("rollback") == self.backwards), choices[0]
            )
        raise AssertionError("the hints lead to a dead end:\n" + "\n".join(self.said))


def commands(hint: str) -> list[str]:
    """Return the requorum commands in a hint. The inventory path is dropped from those that start a new run."""
    hint = re.sub(r"`([^`]*)`", r"\1; ", hint)
    suggested, hint = [], re.sub(r"(requorum (?:recover|member replace)[^;,]*?) -i /[^\s;,]+", r"\1", hint)
    for part in re.split(r"\brequorum (?=[a-z])", hint)[1:]:
        words = part.split()
        taken = words[:1]
        for number, word in enumerate(words[1:], 1):
            plain = word.rstrip(",;:)")
            if not (
                re.fullmatch(r"\d{8}-\d{6}-\w{4}", plain) or word.startswith("-") or words[number - 1] in TAKES_A_VALUE
            ):
                break
            taken.append(plain)
            if plain != word:
                break
        suggested.append(" ".join(taken).rstrip(",;:)"))
    replaced = [f"{words} -i INVENTORY" for words in re.findall(r"\brequorum (member replace [\w-]+)", hint)]
    return [
        command for command in suggested if command.partition(" ")[0] in ("resume", "rollback", "recover", "cleanup")
    ] + replaced


def shell_commands(hint: str) -> list[str]:
    """Return the ``mv``, ``rm`` and ``kill`` commands in a hint. A ``kill`` keeps its "on HOST" suffix."""
    return re.findall(r"\b(?:mv|rm) /\S+(?: /[^\s,]+)?|\bkill -CONT \d+ on [\w-]+", hint.replace("`", ""))
