"""The names of the distributions, and the types and shell fragments from which their restore steps are built."""

from dataclasses import dataclass
from pathlib import Path

from requorum.base.shell.shellwords import Line, quote

TITLES = {"k3s": "k3s", "rke2": "RKE2", "k0s": "k0s", "talos": "Talos", "openshift": "OpenShift"}
"""The display name for each value of ``rebuild --for``."""
DEFAULT_ROOTS = {"k3s": "/var/lib/rancher/k3s", "rke2": "/var/lib/rancher/rke2", "k0s": "/var/lib/k0s"}
"""The default top directory of each distribution that can move it with its own ``--data-dir``."""
NOW = '"$(date +%s)"'


@dataclass(frozen=True, slots=True)
class Installation:
    """A distribution and its top directory."""

    name: str
    root: Path

    @property
    def data(self) -> Path:
        """The directory that contains everything that a rebuild can use."""
        return self.root if self.name == "k0s" else self.root / "server/db"


@dataclass(frozen=True, slots=True, kw_only=True)
class Inputs:
    """The paths in which to look for the files that a restore needs besides the snapshot.

    ``backup`` is the file that the snapshot was built from, or None if any other data went into it.
    """

    paths: tuple[Path, ...]
    backup: Path | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Output:
    """The file that holds the snapshot, its SHA-256, and the distribution's top directory on the servers."""

    file: Path
    sha256: str
    root: str


@dataclass(frozen=True, slots=True)
class RestoreStep:
    """One step of a restore: where to run it and what to prepare, and commands that stop at the first failure."""

    text: str
    commands: tuple[Line, ...]


def require(condition: str, message: str) -> Line:
    """Return a command that fails with ``message`` unless ``condition``, which must already be quoted, succeeds."""
    return Line(f"{{ {condition} || ! echo {quote(message)}; }}")


def require_intact(output: Output) -> Line:
    """Return a command that fails unless the snapshot is at its path and has its checksum."""
    return require(f"sha256sum < {quote(output.file)} | grep -q {output.sha256}", "the snapshot is missing or altered")


def if_exists(path: str, command: str) -> Line:
    """Return a command that runs ``command``, which must already be quoted, only if ``path`` exists."""
    return Line(f"{{ test ! -e {quote(path)} || {command}; }}")


def set_aside(path: str, *, copy: bool = False) -> Line:
    """Return a command that renames or copies ``path``, if it exists, to a name that ends with the current time."""
    return if_exists(path, f"{'cp -aHT' if copy else 'mv -T'} {quote(path)} {quote(f'{path}-old-requorum-')}{NOW}")
