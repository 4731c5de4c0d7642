"""A fleet, as described by fleet.yaml."""

import re
from dataclasses import dataclass, field
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.runtime.state import file_key

DAY_SECONDS = 86400


def key_of(name: str) -> str:
    """Return an identifier of at most 32 characters that is valid in file names and Kubernetes names."""
    readable = re.sub(r"[^a-z0-9]+", "-", name.lower())[:19].strip("-")
    return f"{readable}-{file_key(name)[:12]}".lstrip("-")


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """One cluster of a fleet.

    - ``name``: any printable text that is unique in the fleet
    - ``inventory``: an absolute path
    - ``select``: the value for ``--cluster``, if the inventory has several clusters
    - ``priority``: higher values start first
    - ``management``: whether the fleet's Jobs run on this cluster
    - ``root``: the fleet file's directory
    - ``glob``: the pattern that matched the inventory, unless it is listed by path
    - ``error``: why the inventory must not be opened
    """

    name: str
    inventory: Path
    select: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    priority: int = 0
    management: bool = False
    root: Path = field(default=Path("/"), compare=False)
    glob: str = field(default="", compare=False)
    error: RequorumError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSettings:
    """The ``kubernetes`` section. The Secrets are given by name."""

    namespace: str = "requorum"
    context: str = ""
    image: str = ""
    image_pull_secret: str = ""
    ssh_secret: str = "requorum-ssh"  # noqa: S105 - the name of a Secret
    env_secret: str = ""
    files_secret: str = ""
    host_network: bool = False
    node_selector: dict[str, str] = field(default_factory=dict)
    cpu: str = "100m"
    memory: str = "256Mi"
    storage: str = "1Gi"
    assigned_user: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Fleet:
    """A fleet. ``clusters`` is in priority order. The periods are in seconds; 0 means that none is expected.

    - ``link``: the absolute path as it was given, if symbolic links make it differ from ``path``
    - ``globs``: the patterns in the file
    - ``retired``: the names of the clusters whose inventories were deleted on purpose
    """

    name: str
    path: Path
    clusters: tuple[Cluster, ...]
    check_every: int = DAY_SECONDS
    backup_every: int = DAY_SECONDS
    kubernetes: JobSettings = field(default_factory=JobSettings)
    notes: tuple[str, ...] = ()
    link: Path | None = None
    globs: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
