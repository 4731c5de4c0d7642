"""The machines that hold a schedule. On this machine, a user other than root makes changes through sudo."""

import os
import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.shell import shell_scripts
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import commands, files
from requorum.inventory.inventory import Host
from requorum.operations.hosts import ALL, ClusterAccess

_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Machine:
    """A node of the cluster, or this machine if ``node`` is None. Every failure raises RequorumError."""

    connection: Connection
    node: Host | None = None

    @property
    def name(self) -> str:
        """The name to show."""
        return self.connection.name

    @property
    def _needs_sudo(self) -> bool:
        return self.connection.local and os.geteuid() != 0

    def run(self, *argv: str | Path) -> str:
        """Run a program that needs no privileges, and return its output."""
        env = {"LC_ALL": "C.UTF-8", "TZ": "UTC"}
        try:
            return self.connection.call(commands.run, [*map(str, argv)], seconds=_SECONDS, env=env, tied=False).out
        except commands.ProgramError as err:
            raise RequorumError(f"{self.name}: {err}") from err

    def run_as_root(self, *argv: str | Path) -> str:
        """Run a program as root, and return its output."""
        return self._sudo(argv, "") if self._needs_sudo else self.run(*argv)

    def exists(self, path: Path) -> bool:
        """Return whether a path exists."""
        return self.connection.call(files.check_exists, path)

    def read(self, path: Path, *, private: bool = False) -> str:
        """Return a file's text, or an empty string if it does not exist."""
        return (self.run_as_root if private else self.run)("sh", "-c", '[ ! -e "$1" ] || cat "$1"', "sh", path)

    def write(self, path: Path, text: str, mode: int) -> None:
        """Write a file atomically, as root."""
        if self._needs_sudo:
            script = shell_scripts.load("hosts/shell/scripts/write_durably.sh")
            self._sudo(("sh", "-c", script, "sh", path, f"{mode:o}"), text)
            return
        try:
            self.connection.call(files.write_durably, path, text.encode(), mode)
        except OSError as err:
            raise RequorumError(f"{self.name}: cannot write {path}: {err.strerror or err}") from err

    def systemd_version(self) -> int:
        """Return the version of systemd, or 0 if it is not running."""
        if not self.exists(Path("/run/systemd/system")):
            return 0
        match = re.search(r"\d{1,6}", self.run("systemctl", "--version"))
        return int(match[0]) if match else 0

    def properties(self, unit: Path, *names: str) -> dict[str, str]:
        """Return properties of a unit. One that systemd does not report is empty."""
        lines = self.run("systemctl", "show", f"--property={','.join(names)}", unit.name).splitlines()
        values = dict(line.partition("=")[::2] for line in lines)
        return {name: values.get(name, "")[:100].removeprefix("n/a") for name in names}

    def _sudo(self, argv: Sequence[str | Path], stdin: str) -> str:
        hint = "if you cannot use sudo, run the command as root and add `--run-as USER`"
        command = ["sudo", "--", *argv]
        try:  # commands.run has no terminal for sudo's prompt
            done = subprocess.run(command, input=stdin.encode(), capture_output=True, check=False)
        except OSError as err:
            raise RequorumError(f"{self.name}: cannot run sudo: {err.strerror}", hint=hint) from err
        if done.returncode:
            reason = commands.last_line(done.stderr.decode(errors="replace"))
            raise RequorumError(f"{self.name}: cannot run {argv[0]} as root: {reason}", hint=hint)
        return done.stdout.decode(errors="replace")


def select(access: ClusterAccess, on: Sequence[str]) -> list[Machine]:
    """Return the etcd hosts named in ``on``, or else this machine. Raises UsageError for any other name."""
    nodes = {host.name: host for host in access.inventory.hosts if "etcd" in host.roles}
    names = [name.strip() for entry in on for name in entry.split(",")]
    for name in names:
        if name not in nodes and not (name == ALL and nodes):
            raise UsageError(
                f"--on: {name!r} is not an etcd host in the inventory", hint=f"choose from: {', '.join([*nodes, ALL])}"
            )
    chosen = [Machine(access.connections[name], host) for name, host in nodes.items() if {name, ALL} & {*names}]
    return chosen or [Machine(LocalConnection("this machine"))]
