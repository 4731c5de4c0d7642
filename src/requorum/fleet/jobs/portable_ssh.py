"""Rewrite ssh settings so that they name no file of the operator's machine and hold no secret."""

import getopt
import os
import re
import shlex
from collections.abc import Sequence
from dataclasses import replace

from requorum.hosts.ssh.address import Address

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
    options, rest = _options(address.ssh_args, keys)
    if rest:
        raise ValueError("its ssh arguments include a word that is not an option")
    via = rewrite(replace(address.via, local=False), keys) if address.via else None
    return replace(address, key="", ssh_args=tuple(options), via=via)


def _options(words: Sequence[str], keys: list[str]) -> tuple[list[str], list[str]]:
    """Return the leading options that apply in a pod, and the words that follow the options."""
    try:
        options, rest = getopt.getopt([*words], _FLAGS)
    except getopt.GetoptError:
        raise ValueError("its ssh arguments are invalid") from None
    kept = []
    for flag, value in options:
        name, setting = [*re.split(r"[\s=]+", value.strip(), maxsplit=1), ""][:2] if flag == "-o" else ("", value)
        if flag == "-i" or name.lower() == "identityfile":
            keys.append(os.path.basename(setting.strip('"')))
        elif name.lower() == "proxycommand":
            kept += [flag, f"{name}={_proxy_command(setting, keys)}"]
        elif flag not in _LOCAL_FLAGS and not _LOCAL_OPTION.fullmatch(name.lower()):
            kept += [flag, value] if f"{flag[1]}:" in _FLAGS else [flag]
    return kept, rest


def _proxy_command(command: str, keys: list[str]) -> str:
    """Rewrite a ProxyCommand that runs ssh. Other programs are not in the image, and may be given passwords."""
    if command.lower() == "none":
        return command
    program, *words = shlex.split(command.removeprefix("exec ")) or [""]
    if os.path.basename(program) == "ssh" and not re.search("[$`]", command):
        before, rest = _options(words, keys)
        after, relay = _options(rest[1:], keys)
        if rest and (not relay or (relay[0] in _RELAYS and all(map(_RELAY_WORD.fullmatch, relay)))):
            return shlex.join(["ssh", *before, *after, rest[0], *relay])
    raise ValueError("its ProxyCommand is not a plain ssh command")
