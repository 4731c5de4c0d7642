"""Where a member keeps its files, if the paths on its host do not tell."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Storage:
    """What a deployment knows about a member's files.

    - ``label``: the claim, volume or host path that holds the data dir
    - ``found``, ``unsearched``: other data dirs with their origins, and other places with why they were not read
    - ``own_files``: the files that the member's start script keeps beside etcd's
    """

    label: str = ""
    found: tuple[tuple[str, str], ...] = ()
    unsearched: tuple[tuple[str, str], ...] = ()
    own_files: tuple[Path, ...] = ()
