"""Check whether a daemon could start a command, without running the command."""

import os
import re
from pathlib import Path

from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files


def launch_error(host: Connection, command: str, search_path: str) -> str:
    """Check whether ``command`` can be started with PATH set to ``search_path``.

    Return the reason if it cannot, or else an empty string. Raises OSError or RequorumError if the check itself fails.
    """
    program = _find(host, command, search_path)
    if program is None:
        return f"{command} is not an executable file" if "/" in command else f"{command} was not found in {search_path}"
    shebang = re.match(rb"#! *(?:/usr/bin/env +(?=\w))?([^\s\0]+)", host.call(files.read_head, program, 256))
    if shebang and not _find(host, interpreter := os.fsdecode(shebang[1]), search_path):
        return f"{program} needs the interpreter {interpreter}, which is missing"
    return ""


def _find(host: Connection, command: str, search_path: str) -> Path | None:
    directory, name = os.path.split(command)
    return host.call(
        commands.find_executable, name, [os.path.join("/", directory)] if directory else search_path.split(":")
    )


SEARCH_PATH = f"{commands.PATH}:/opt/bin:/root/.local/bin:/root/bin"
"""The PATH used by the UPS shutdown hook and by the systemd unit that starts the cluster at boot."""
