"""A new user, who has ssh or kubectl access and etcd's password, but no inventory and no etcd binaries."""

import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from lab import network
from lab.field.layout import PASSWORD
from lab.field.site import Site
from lab.field.tenant import Tenant
from lab.programs import LabError
from requorum.cli.terminal import wrapping
from tests import suggested
from tests.cli.terminal import Terminal
from tests.limits import scaled_timeout

COMMAND_SECONDS = 100
MAX_COMMANDS = 4
SUCCESS = (0, 3)
ANSWERS = {
    r"(powered off|Roll back).*\[y/N\]": "n",
    r"\[y/N\]|\[Y/n\]": "y",
    r"name \((.+)\) to continue": r"\1",
    r"Password for etcd user": PASSWORD,
    r"Number of the source": "1",
    r"Enter to skip": "",
}
"""The answer to each prompt. The operator agrees to what is proposed, and knows of no backup."""
NOT_INSTALLED = ("etcd", "docker", "podman", "kube", "ansible")
MACHINE_WIDE = re.compile(r"\b(date|hwclock|timedatectl|chronyc|ntpdate|swapon|swapoff|sysctl|modprobe|reboot)\b")
"""Programs whose effect would not stay in a lab host's namespaces. No fault that is drawn calls for them."""


@dataclass(frozen=True)
class Result:
    """A finished command. ``code`` is None if it never ended, and ``report`` is the output of ``-o json``."""

    words: tuple[str, ...]
    code: int | None
    screen: str
    report: dict

    def __str__(self):
        outcome = "did not end" if self.code is None else f"exited with {self.code}"
        return f"`requorum {shlex.join(self.words)}` {outcome}:\n{self.screen[-1200:]}"


class Operator:
    """Runs requorum against a site. ``home`` holds its state, and everything it printed in ``transcript.txt``.

    ``selection`` has the options that name the cluster, by default all of the lab's hosts.
    """

    def __init__(self, site: Site | Tenant, home: Path, selection: tuple[str, ...] = ()):
        self.site, self.home = site, home
        self.history: list[Result] = []
        self.hosts = selection or ("--hosts", ",".join(host.name for host in site.lab.hosts))
        (home / "bin").mkdir(parents=True)
        for program in Path("/usr/bin").iterdir():
            if not program.name.startswith(NOT_INSTALLED):
                (home / "bin" / program.name).symlink_to(program)
        self.env = {
            **{name: value for name, value in os.environ.items() if name.startswith("PYTHON")},
            "HOME": str(home),
            "PATH": f"{site.lab.directory / 'bin'}:{home / 'bin'}",
            "LANG": "C.UTF-8",
            "NO_COLOR": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ACCESS_KEY_ID": "unused",
            "AWS_SECRET_ACCESS_KEY": "unused",
        }
        if site.lab.options.management:
            self.env["KUBECONFIG"] = str(site.lab.kubeconfig)

    def ask(self, *words: str) -> Result:
        """Run a command on all hosts as a script would, with JSON output and etcd's password."""
        words = (*words, *self.hosts, "-o", "json")
        login = {"ETCDCTL_USER": f"root:{PASSWORD}"} if self.site.layout.auth else {}
        ended = subprocess.run(
            self.argv(words),
            env=self.env | login,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=scaled_timeout(COMMAND_SECONDS),
        )
        self._record(words, ended.stderr + ended.stdout)
        suggested.check(ended.stdout, ended.stderr)
        self.history.append(Result(words, ended.returncode, ended.stderr, json.loads(ended.stdout or "{}")))
        return self.history[-1]

    def type(self, *words: str, watch=lambda: None) -> Result:
        """Run a command on a terminal and answer its prompts. ``watch`` is called several times a second."""
        deadline, answered = time.monotonic() + scaled_timeout(COMMAND_SECONDS), 0
        with Terminal(self.argv(words), self.env, term="dumb", columns=200) as terminal:
            while terminal.child.poll() is None and time.monotonic() < deadline:
                watch()
                if not terminal.read(0.2) and (reply := answer(terminal.raw[answered:])) is not None:
                    answered = len(terminal.raw)
                    terminal.type(reply)
            while terminal.read(0.1):
                pass
            code, screen = terminal.child.poll(), terminal.raw.replace("\r\n", "\n")
        self._record(words, screen)
        suggested.check(screen)
        self.history.append(Result(words, code, screen, {}))
        return self.history[-1]

    def on_call(self, watch=lambda: None) -> list[Result]:
        """Run ``on-call``, then the first new command that each error suggests, until one succeeds."""
        results = [self.type("on-call", *self.hosts, watch=watch)]
        # requorum leaves the start of an intact member to the operator while the others serve.
        start = re.search(r"^next: (.+?) +# on (\S+)$", suggested.unwrapped(results[0].screen), re.MULTILINE)
        if results[0].code not in SUCCESS and start and not self.run_on(start[2], start[1]):
            self.site.wait_healthy()
            results = [self.type("on-call", *self.hosts, watch=watch)]
        while results[-1].code not in SUCCESS and len(results) < MAX_COMMANDS:
            tried = [result.words for result in results]
            untried = [words for words in printed_commands(results[-1].screen) if words not in tried]
            if not untried:
                break
            results.append(self.type(*untried[0], watch=watch))
        return results

    def run_on(self, host: str, command: str) -> str:
        """Run a printed command as root on a host, or on the terminal. Return what went wrong, or an empty string."""
        if not host:
            result = self.type(*shlex.split(command)[1:])
            return "" if result.code in SUCCESS else str(result)
        if MACHINE_WIDE.search(command):
            return f"`{command}` would affect more than {host}"
        try:
            output, problem = self.site.lab.ssh(host, command, timeout=scaled_timeout(COMMAND_SECONDS)), ""
        except LabError as err:
            output = problem = f"`{command}` failed on {host}: {err}"
        self.note(f"{host}# {command}\n{output}")
        return problem

    def note(self, text: str) -> None:
        """Add to the transcript."""
        with (self.home / "transcript.txt").open("a") as file:
            file.write(f"\n{text}")

    def argv(self, words):
        return network.enter(self.site.lab.name, ["env", "-C", self.home, sys.executable, "-m", "requorum", *words])

    def _record(self, words, output):
        self.note(f"$ requorum {shlex.join(words)}\n{output}")


def answer(screen: str) -> str | None:
    """Return the reply to the prompt at the end of ``screen``, or None if it does not end with a known one."""
    line = screen.rpartition("\n")[2]
    for pattern, reply in ANSWERS.items():
        if line.endswith(": ") and (match := re.search(pattern, line)):
            return match.expand(reply)
    return None


def host_commands(fix: str, hosts: Sequence[str]) -> list[tuple[str, str]]:
    """Return each backquoted command of a fix with its host, which is empty for requorum's own commands.

    Any other command runs on the hosts that were last named with "on".
    """
    name = "|".join(map(re.escape, hosts))
    where = rf"\b[Oo]n ((?:each|every) host|(?:{name})(?:(?:, | and |, and )(?:{name}))*)\b"
    commands, current = [], []
    for named, command in re.findall(rf"{where}|`([^`]+)`", fix):
        if named:
            current = re.findall(name, named) or hosts
        else:
            commands += [(host, command) for host in ([""] if command.startswith("requorum ") else current)]
    return commands


def printed_commands(screen: str) -> list[tuple[str, ...]]:
    """Return the arguments of the commands after the last error that can be run exactly as printed."""
    _, found, message = screen.rpartition("error: ")
    commands = [tuple(shlex.split(command)[1:]) for command in suggested.on_screen(message if found else "")]
    return [words for words in commands if not any(word.rstrip("…") in wrapping.PLACEHOLDERS for word in words)]
