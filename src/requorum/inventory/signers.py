"""Read the public keys whose signatures the operator trusts. No message quotes an entry: it may be a private key."""

import base64
import fnmatch
import os
import re
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.inventory.backups import SECOND_KEY, Signing

SIGNERS_VARIABLE, KEY_VARIABLE = "REQUORUM_SIGNERS", "REQUORUM_SIGNING_KEY"
KEY_TYPE = "ssh-ed25519"
KEY_PREFIX = b"\0\0\0\x0bssh-ed25519\0\0\0\x20"
"""What precedes the 32 bytes of a public key in OpenSSH's encoding."""
_LINE = re.compile(rf"{KEY_TYPE}\s+([A-Za-z0-9+/]{{68}})(?:\s.*)?")
_ALLOWED_SIGNER = re.compile(rf'(?:"[^"]*"|[^\s"@][^\s"]*)\s+(?:((?:"[^"]*"|[^\s"])+)\s+)?({KEY_TYPE}\s.*)')
"""A line of ssh-keygen's allowed signers file: principals, any options, and the key."""
NAMESPACE = "requorum-store"
_EXPECTED = f"one complete public key that starts with {KEY_TYPE}"


def read(text: str, directory: Path) -> tuple[str, ...]:
    """Return the public key in ``text``, or those in the file that it names, without comments. Raises ValueError."""
    if key := _key_in(text.strip()):
        return (key,)
    path = directory / os.path.expanduser(text.strip())
    if not os.path.isfile(path):
        raise ValueError(f"expected {_EXPECTED}, or an existing file of such keys")
    try:
        with input_files.parsing(path):
            lines = [line.strip() for line in input_files.decode(input_files.read(path)).splitlines()]
    except UsageError as err:
        raise ValueError(err.message) from err
    if any("PRIVATE KEY" in line for line in lines):
        raise ValueError(f"{path} holds a private key; list the public key, which `ssh-keygen -y -f FILE` prints")
    keys = {
        number: _key_in_file(line, f"{path}:{number}")
        for number, line in enumerate(lines, 1)
        if line and not line.startswith("#")
    }
    for number, key in (keys or {1: ""}).items():
        if not key:
            raise ValueError(f"{path}:{number}: expected {_EXPECTED}")
    return tuple(keys.values())


def _key_in_file(line: str, place: str) -> str:
    """Return the key on a line of a public key file or an allowed signers file. Raises ValueError for a restriction."""
    match = _ALLOWED_SIGNER.fullmatch(line)
    if not match or line.startswith((KEY_TYPE, "ssh-rsa", "ecdsa-", "age1")):
        return _key_in(line)
    if match[1] and not _allows_backups(match[1]):  # ignoring a restriction would trust more than the file does
        raise ValueError(f'{place}: the only supported option is `namespaces`, and it must include "{NAMESPACE}"')
    return _key_in(match[2])


def _allows_backups(options: str) -> bool:
    match = re.fullmatch(r'namespaces="([^"]*)"', options, re.IGNORECASE)
    patterns = match[1].split(",") if match else []
    matching = [pattern for pattern in patterns if fnmatch.fnmatchcase(NAMESPACE, pattern.removeprefix("!"))]
    return bool(matching) and not any(pattern.startswith("!") for pattern in matching)


def _key_in(line: str) -> str:
    match = _LINE.fullmatch(line)
    if not match or SECOND_KEY.search(line) or not base64.b64decode(match[1]).startswith(KEY_PREFIX):
        return ""
    return f"{KEY_TYPE} {match[1]}"


def with_environment(configured: Signing | None) -> Signing | None:
    """Add the signers in this process's variables, and prefer the key that they name. Raises UsageError."""
    signers, key = os.environ.get(SIGNERS_VARIABLE, ""), os.environ.get(KEY_VARIABLE, "")
    if not (configured or signers):
        return None
    if "PRIVATE KEY" in key:
        raise UsageError(f"{KEY_VARIABLE} takes a file name, not the key itself")
    try:
        added = read(signers, Path()) if signers else ()
    except ValueError as err:
        raise UsageError(f"{SIGNERS_VARIABLE}: {err}", hint="correct the variable, and repeat the command") from err
    known = configured or Signing()
    return Signing(signers=tuple(dict.fromkeys((*known.signers, *added))), key=key or known.key)
