"""Simulate hosts on this machine with fake ssh and sudo programs. Calls to sudo are counted and can be blocked."""

import os
import sys

from tests.unprivileged import SUDO

SSH = """#!/bin/bash
for word; do [ "$before" != -S ] || control=$word; [ "$word" != -G ] || exit 0; before=$word; done
: >> "$control"
exec 3<&0
exec cat < <(exec /bin/sh -c "$before" <&3 3<&-)
"""
"""A fake ssh. As with the real one, killing it closes the output but leaves the command running."""
HOLD = """echo >> "${0%/*}/sudo-calls"
[ ! -e "${0%/*}/no-dns" ] || echo "sudo: unable to resolve host node1: Temporary failure in name resolution" >&2
while [ -e "${0%/*}/held" ]; do sleep 0.05; done
"""
# The agent's start-up looks for Pythons at absolute paths, too, so its list is replaced.
SH = """#!/bin/sh
case "$2" in *"for python in "*"command -v"*)
  script=$(printf %s "$2" | sed 's|for python in [^;]*;|for python in {python};|'); shift 2; set -- -c "$script" "$@";; esac
exec /bin/sh "$@"
"""
OTHER_CPU = """#!{python} -IS
import importlib.machinery, sys
importlib.machinery.EXTENSION_SUFFIXES.insert(0, ".cpython-38-{cpu}-linux-gnu.so")
exec(sys.argv[-1])
"""
"""A Python without installed packages that claims to be built for another CPU."""


class SlowHosts:
    """A directory of fake programs. The login user is not root, and Python is available only if ``python`` is set."""

    def __init__(self, directory, *, python):
        self.directory = directory
        directory.mkdir()
        programs = {
            "ssh": SSH,
            "sudo": SUDO.replace("\n", f"\n{HOLD}", 1),
            "id": '#!/bin/sh\n[ "$*" = -u ] && echo 1000 || exec /usr/bin/id "$@"\n',
            "sh": SH.replace("{python}", sys.executable if python else "none"),
        }
        for name, script in programs.items():
            (directory / name).write_text(script)
            (directory / name).chmod(0o755)
        (directory / "sudo-calls").touch()
        self.path = f"{directory}:{os.environ['PATH']}"

    @property
    def sudo_calls(self):
        return len((self.directory / "sudo-calls").read_text())

    def break_dns(self):
        """Make sudo print the warning that it prints when DNS is down."""
        (self.directory / "no-dns").touch()

    def use_python_for(self, cpu):
        """Give the hosts a Python for another CPU architecture."""
        python = self.directory / "other-python"
        python.write_text(OTHER_CPU.format(python=sys.executable, cpu=cpu))
        python.chmod(0o755)
        (self.directory / "sh").write_text(SH.replace("{python}", str(python)))

    def hold_sudo(self):
        """Block sudo until ``release_sudo`` is called."""
        (self.directory / "held").touch()

    def release_sudo(self):
        (self.directory / "held").unlink(missing_ok=True)
