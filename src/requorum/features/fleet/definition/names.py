"""Check and derive the names of fleets and clusters.

Results and plans are stored by name, so a default name never depends on which other files exist.
"""

import re
from collections.abc import Sequence
from pathlib import Path

from requorum.inventory.fields import CONTROL_CHARS, Field

MAX_LENGTH = 253
SUFFIXES = (".yaml", ".yml", ".ini", ".json", ".toml", ".cfg")
_GENERIC = ("requorum", "inventory", "hosts")


def parse(field: Field) -> str:
    """Return a name that can be typed as a command-line argument, or an empty string if it is unset."""
    name = field.name()
    if name != name.strip() or name.startswith("-"):
        raise field.invalid("a name cannot start with a hyphen, or start or end with a space")
    if len(name) > MAX_LENGTH:
        raise field.invalid(f"a name cannot be longer than {MAX_LENGTH} characters")
    return name


def of_fleet(path: Path) -> str:
    """Return the default name of the fleet whose file is ``path``."""
    return join(path.parent.name) or "fleet"


def of_inventory(path: Path, parts: Sequence[str] = ()) -> str:
    """Return a cluster's default name: the distinctive ``parts`` of its path, or else the last distinctive part."""
    return join(*_distinctive(parts)) or join(*_distinctive(path.parts[1:])[-1:]) or "etcd"


def is_generic(file_name: str) -> bool:
    """Return whether a file's name says nothing about its cluster, like ``hosts.ini``."""
    return not _distinctive([file_name])


def join(*words: str) -> str:
    """Join words with hyphens, and remove what :func:`parse` would reject."""
    text = CONTROL_CHARS.sub("_", "-".join(filter(None, words)))
    return re.sub(r"^[\s-]+", "", text[-MAX_LENGTH:]).rstrip()


def _distinctive(parts: Sequence[str]) -> list[str]:
    stems = (part.rpartition(".")[0] if part.lower().endswith(SUFFIXES) else part for part in parts)
    return [stem for stem in stems if stem.lower() not in _GENERIC]
