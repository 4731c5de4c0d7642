"""Hosts that are this machine, reached through stand-ins for ssh and sudo. sudo is counted, and can be held up."""

import os
import sys

from tests.unprivileged import SUDO

SSH = """#!/bin/bash
for word; do [ "$before" != -S ] || control=$word; [ "$word" != -G ] || exit 0; before=$word; done
: >> "$control"
exec 3<&0
exec cat < <(exec /bin/sh -c "$before" <&3 3<&-)
"""
"""Killing it cuts the output off and leaves the command running, as with a real ssh."""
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


class SlowHosts:
    """The stand-ins in ``folder``. Whoever logs in is not root, and finds a Python only if ``python``."""

    def __init__(self, folder, *, python):
        self.folder = folder
        folder.mkdir()
        programs = {
            "ssh": SSH,
            "sudo": SUDO.replace("\n", f"\n{HOLD}", 1),
            "id": '#!/bin/sh\n[ "$*" = -u ] && echo 1000 || exec /usr/bin/id "$@"\n',
            "sh": SH.replace("{python}", sys.executable if python else "none"),
        }
        for name, script in programs.items():
            (folder / name).write_text(script)
            (folder / name).chmod(0o755)
        (folder / "sudo-calls").touch()
        self.path = f"{folder}:{os.environ['PATH']}"

    @property
    def sudo_calls(self):
        return len((self.folder / "sudo-calls").read_text())

    def break_dns(self):
        """Let sudo complain as it does when DNS is down."""
        (self.folder / "no-dns").touch()

    def hold_sudo(self):
        """Let sudo wait until it is released."""
        (self.folder / "held").touch()

    def release_sudo(self):
        (self.folder / "held").unlink(missing_ok=True)
