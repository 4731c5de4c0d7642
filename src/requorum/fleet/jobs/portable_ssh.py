"""Rewrite ssh settings so that they name no file of the operator's machine and hold no secret."""

import getopt
import os
import re
import shlex
from collections.abc import Sequence
from dataclasses import replace

from requorum.errors import UsageError
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import commands
from requorum.inventory.kubespray import PROXY_OPTION
from requorum.shellwords import quote

_Options = list[tuple[str, str]]

_MAX_HOPS = 4
_ROUTE = ("hostname", "port", "user", "hostkeyalias", "proxycommand", "identityfile")
_FLAGS = "1246AaCfGgKkMNnqsTtVvXxYyB:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"
_LOCAL_FLAGS = ("-B", "-b", "-E", "-F", "-I", "-S")
_LOCAL_OPTION = re.compile(
    r".*(file2?|command|provider|env)|(control|bind).*|identityagent|stricthostkeychecking|usekeychain|revokedhostkeys"
)
_RELAYS = ("nc", "ncat", "netcat")
_RELAY_WORD = re.compile(r"-[A-Za-z0-9]+|[\w.%\[\]-]+(:[0-9]+)?")


def rewrite(address: Address, keys: list[str]) -> Address:
    """Return an address for use in a pod, and add the file names of its private keys to ``keys``.

    Raises ValueError, whose message holds no secret, if the address cannot work there.
    """
    if address.local:
        raise ValueError("it is local, and a pod reaches hosts only over ssh")
    if address.key:
        keys.append(os.path.basename(address.key))
    options, rest = _parse(address.ssh_args)
    if rest:
        raise ValueError("its ssh arguments include a word that is not an option")
    login = [*([("-l", address.user)] if address.user else []), *([("-p", str(address.port))] if address.port else [])]
    options = [option for option in _inline_config([*login, *options], address.host) if option not in login]
    via = rewrite(replace(address.via, local=False), keys) if address.via else None
    return replace(address, key="", ssh_args=tuple(_portable(options, keys)), via=via)


def _parse(words: Sequence[str]) -> tuple[_Options, list[str]]:
    """Return the leading options, and the words that follow them."""
    try:
        return getopt.getopt([*words], _FLAGS)
    except getopt.GetoptError:
        raise ValueError("its ssh arguments are invalid") from None


def _words(flag: str, value: str) -> list[str]:
    return [flag, value] if f"{flag[1]}:" in _FLAGS else [flag]


def _inline_config(options: _Options, host: str) -> _Options:
    """Add the route that a ``-F`` file gives to a host. Without it, an alias could reach another cluster's host."""
    config = dict(options).get("-F", "none")
    if config in ("none", os.devnull):
        return options
    argv = ["ssh", "-G", *(word for option in options if option[0] != "-W" for word in _words(*option)), "--", host]
    try:
        lines = commands.run(argv, seconds=10, env=os.environ).out.splitlines()
    except commands.ProgramError as err:
        raise UsageError(f"ssh cannot read {config}", hint=f"run `ssh -G -F {quote(config)} {quote(host)}`") from err
    route = []
    for name, _, value in (line.partition(" ") for line in lines):
        if name == "proxyjump":  # jump hosts can be aliases too
            *earlier, last = value.split(",")
            jump = ["ssh", "-F", config, *(["-J", ",".join(earlier)] if earlier else []), "-W", "[%h]:%p"]
            route.append(("-o", f"ProxyCommand={shlex.join([*jump, f'ssh://{last}'])}"))
        elif name in _ROUTE:
            route.append(("-o", f"{name}={value}"))
    return [*route, *(option for option in options if not PROXY_OPTION.match("".join(option)))]


def _portable(options: _Options, keys: list[str], hops: int = 0) -> list[str]:
    """Return the options that apply in a pod, for a command that is nested in ``hops`` ProxyCommands."""
    kept = []
    for flag, value in options:
        name, setting = [*re.split(r"[\s=]+", value.strip(), maxsplit=1), ""][:2] if flag == "-o" else ("", value)
        if flag == "-i" or name.lower() == "identityfile":
            keys.append(os.path.basename(setting.strip('"')))
        elif name.lower() == "proxycommand":
            command = _proxy_command(setting.replace("%%", "%") if hops else setting, keys, hops + 1)
            kept += [flag, f"{name}={command.replace('%', '%%') if hops else command}"]  # each ssh expands % once
        elif flag not in _LOCAL_FLAGS and not _LOCAL_OPTION.fullmatch(name.lower()):
            kept += _words(flag, value)
    return kept


def _proxy_command(command: str, keys: list[str], hops: int) -> str:
    """Rewrite a ProxyCommand that runs ssh. Other programs are not in the image, and may be given passwords."""
    if command.lower() == "none":
        return command
    if hops > _MAX_HOPS:
        raise ValueError(f"it is behind more than {_MAX_HOPS} jump hosts")
    program, *words = shlex.split(command.removeprefix("exec ")) or [""]
    if os.path.basename(program) == "ssh" and not re.search("[$`]", command):
        before, rest = _parse(words)
        after, relay = _parse(rest[1:])
        if rest and (not relay or (relay[0] in _RELAYS and all(map(_RELAY_WORD.fullmatch, relay)))):
            options = _inline_config([*before, *after], rest[0])
            return shlex.join(["ssh", *_portable(options, keys, hops), rest[0], *relay])
    raise ValueError("its ProxyCommand is not a plain ssh command")
