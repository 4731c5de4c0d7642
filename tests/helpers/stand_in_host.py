"""A host for tests that need no lab: system programs are stand-ins, and system directories are below a test directory."""

import os
import shlex
from pathlib import Path

from requorum.hosts.shell.connection import Shell
from requorum.hosts.ssh import client
from tests.unprivileged import write_sudo


class StandInHost:
    """Run the shell fallback's scripts on this machine, with ``/etc`` and ``/run`` below ``root``.

    The scripts see only the processes in ``pids``. ``systemctl`` fails, as on a host without systemd, until it is replaced.
    """

    def __init__(self, root):
        self.root = root
        self.bin = root / "bin"
        self.pids = []
        for name in ("bin", "etc", "run"):
            (root / name).mkdir(parents=True)
        write_sudo(self.bin)
        self.install("systemctl", "echo 'System has not been booted with systemd' >&2; exit 1")
        self.shell = Shell("host", self.open)

    def install(self, name, script):
        """Write a program into the host's PATH and return its path."""
        path = self.bin / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
        return path

    def report_unit(self, **properties):
        """Let ``systemctl show`` print these properties; every other verb succeeds."""
        lines = "\n".join(f"{key}={value}" for key, value in {"LoadState": "loaded", **properties}.items())
        self.install("systemctl", f'[ "$1" != show ] || echo {shlex.quote(lines)}')

    def open(self, script, words):
        """Start one script."""
        script = script.replace("/proc/[0-9]*", " ".join(f"/proc/{pid}" for pid in self.pids))
        command = client.as_root(script, [self._translate(word) for word in words], password=False)
        return client.Session(["env", f"PATH={self.bin}:{os.environ['PATH']}", "sh", "-c"], command, "")

    def _translate(self, word):
        if word.startswith("PATH="):
            return f"PATH={self.bin}:{word.removeprefix('PATH=')}"
        if word.startswith(("/etc/", "/run/")) and not Path(word).is_relative_to(self.root.parent):
            return f"{self.root}{word}"
        return word
