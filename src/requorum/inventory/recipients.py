"""Read the public keys that backups are encrypted to. No message quotes an entry, because it may be a private key."""

import re
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.user_input import input_files
from requorum.inventory.backups import SECOND_KEY

KEY = re.compile(
    r"age1[02-9ac-hj-np-z]{58}|age1[a-z0-9._+-]+1[02-9ac-hj-np-z]{20,}|ssh-(?:ed25519|rsa) [A-Za-z0-9+/]+=*(?: .*)?"
)
"""The form of a public key: age's own, a post-quantum or plugin key, or an ssh key."""
_EXPECTED = "a complete public key that starts with age1, ssh-ed25519 or ssh-rsa"


def from_file(text: str, directory: Path) -> list[str] | None:
    """Return the keys in the recipients file that ``text`` names, or None if it names none. Raises ValueError."""
    try:
        path = directory / Path(text).expanduser()
        if not text or KEY.fullmatch(text) or not path.exists():
            return None
    except (OSError, ValueError, RuntimeError):
        return None
    try:
        with input_files.parsing(path):
            lines = [line.strip() for line in input_files.decode(input_files.read(path)).splitlines()]
    except RequorumError as err:
        raise ValueError(err.message) from err
    keys = {number: line for number, line in enumerate(lines, 1) if line and not line.startswith("#")}
    for number, line in keys.items():
        if "AGE-SECRET-KEY-" in line.upper() or "PRIVATE KEY" in line:
            raise ValueError(f"{path} holds a private key; list the public key, which `age-keygen -y FILE` prints")
        if SECOND_KEY.search(line) or not KEY.fullmatch(line):
            raise ValueError(f"{path}:{number}: expected one key on the line, which is {_EXPECTED}")
    if not keys:
        raise ValueError(f"{path} has no public key")
    return [*keys.values()]
