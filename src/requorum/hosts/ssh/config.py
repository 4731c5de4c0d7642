"""Ask ssh which settings apply to a host, without connecting to it."""

import functools
import re
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from requorum.hosts.ssh import client
from requorum.hosts.ssh.address import Address

LOOKUP_SECONDS = 20.0
MAX_HOPS = 5
"""The most jump hosts to follow, because ssh_config can contain a loop."""


def settings_for(address: Address) -> dict[str, str]:
    """Return a host's effective settings by lowercase name, or none if ssh cannot report them."""
    return _settings(_arguments(address))


def first_hop(address: Address) -> str:
    """Identify the server that a login connects to first: the outermost bastion, or else the host itself.

    The result is ``HOST:PORT``, or the text of a ProxyCommand that is not a plain ssh command.
    """
    return _first_hop(_arguments(address), MAX_HOPS) or address.host


def _arguments(address: Address) -> tuple[str, ...]:
    return tuple(client.client_args(address, Path("none"), master=False)[1:])


@functools.cache
def _first_hop(args: tuple[str, ...], hops_left: int) -> str:
    settings = _settings(args) if hops_left else {}
    if jumps := settings.get("proxyjump"):
        first = jumps.split(",")[0].removeprefix("ssh://")
        return _first_hop((*_config_option(args), f"ssh://{first}"), hops_left - 1) or first
    if command := settings.get("proxycommand"):
        proxy_args = _proxy_arguments(command.removeprefix("exec "), settings)
        return (_first_hop(proxy_args, hops_left - 1) if proxy_args else "") or command
    return f"{settings['hostname']}:{settings.get('port', 22)}" if "hostname" in settings else ""


def _config_option(args: Sequence[str]) -> list[str]:
    """Return the ``-F`` options in ``args``. ssh passes these on to the client of a jump host."""
    return [word for before, word in zip(("", *args), args, strict=False) if before == "-F" or word.startswith("-F")]


def _proxy_arguments(command: str, settings: Mapping[str, str]) -> tuple[str, ...]:
    """Return the arguments of a ProxyCommand that runs ssh, or none if it runs another program."""
    tokens = {"%%": "%", "%h": settings.get("hostname", ""), "%p": settings.get("port", "")}
    try:
        program, *args = shlex.split(re.sub("%.", lambda token: tokens.get(token[0], "unknown"), command))
    except ValueError:
        return ()
    return tuple(args) if Path(program).name == "ssh" else ()


def _settings(args: Sequence[str]) -> dict[str, str]:
    argv = ["ssh", "-G", *args]
    try:
        output = subprocess.check_output(
            argv, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=LOOKUP_SECONDS
        )
    except (OSError, subprocess.SubprocessError):
        return {}
    settings: dict[str, str] = {}
    for line in output.decode(errors="replace").splitlines():
        key, _, value = line.partition(" ")
        settings.setdefault(key, value)
    return settings
