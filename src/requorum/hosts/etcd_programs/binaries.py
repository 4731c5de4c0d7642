"""Find the etcd binaries on a host."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError, Unreachable
from requorum.etcd import versions
from requorum.hosts import timeouts
from requorum.hosts.system import commands, files

_VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)")
VERSION_SECONDS = 10.0
NEEDED = ("etcd", "etcdctl")
"""The binaries that requorum runs."""
USUAL_DIRECTORIES = (
    *commands.PATH.split(":"),
    "/opt/bin",
    "/opt/etcd",
    "/opt/etcd/bin",
    "/opt/kube/bin",
    "/opt/k8s/bin",
    "/opt/kubernetes/bin",
)
"""The directories in which packages and installers put etcd's binaries."""
_SCRIPT_BYTES = 1 << 16
_CONTAINER_ENGINE = re.compile(rb"(?<![\w-])(?:docker|podman|nerdctl|ctr|crictl|rkt|runc)(?![\w-])")


@dataclass(frozen=True, slots=True, kw_only=True)
class Binaries:
    """The paths of etcd and its tools. ``version`` is etcd's; etcdctl may have another.

    ``etcdutl`` is only for printed commands. It is the tool that can restore this version's snapshots by hand: etcdutl,
    or else etcdctl before 3.6. It is empty if there is none.
    """

    etcd: str
    etcdctl: str
    etcdutl: str
    version: str

    @property
    def folder(self) -> str:
        """The directory that contains the etcd binary."""
        return os.path.dirname(self.etcd)

    @property
    def minor(self) -> str:
        """The minor version, such as ``3.5`` for ``3.5.30``."""
        return versions.minor_of(self.version)

    @property
    def can_bump(self) -> bool:
        """Whether a manual ``snapshot restore`` supports ``--bump-revision`` in this version."""
        return versions.can_bump(self.version)

    @property
    def in_container(self) -> bool:
        """Whether the binaries are inside a running container, and so are available only until it stops."""
        return self.etcd.startswith("/proc/")


def expected_in(directory: str, version: str) -> Binaries:
    """Return the paths that the binaries of ``version`` have once they are in ``directory``."""
    etcdutl = f"{directory}/{versions.restore_tool(version)}"
    return Binaries(etcd=f"{directory}/etcd", etcdctl=f"{directory}/etcdctl", etcdutl=etcdutl, version=version)


@timeouts.composite
def find(directories: Sequence[Path | str], *, of_image: bool = False, server: str = "") -> Binaries:
    """Return the etcd binaries from the first of ``directories`` that contains ``etcd``.

    etcdctl is also searched for on PATH and in :data:`USUAL_DIRECTORIES`, unless ``of_image`` marks the directories of a
    container image. Wrapper scripts that start a container are skipped, because even ``--version`` would start a member.

    ``server`` is the binary that a systemd unit starts, which may have another name. It is tried first, and every
    script named etcd is then skipped, because it may be the unit's wrapper.

    Raises RequorumError if etcd or etcdctl is missing or does not run.
    """
    directories = [Path(directory).absolute() for directory in directories or commands.PATH.split(":")]
    own = [Path(server)] if os.path.isabs(server) else []
    for path in (*own, *(Path(directory, "etcd") for directory in directories)):
        etcd = commands.find_executable(path.name, [path.parent])
        if etcd is not None and not (_is_script(etcd) if server else starts_container(etcd)):
            break
    else:
        raise RequorumError(
            "etcd was not found in " + ", ".join(str(path) for path in directories),
            hint="specify the directory that contains etcd and etcdctl with `--etcd-dir DIR`, or with "
            "`tools:` in the inventory",
        )
    version = version_of([etcd, "--version"])
    nearby = [etcd.parent, *directories]
    if not of_image:
        on_path = [] if timeouts.is_forwarding() else list(filter(os.path.isabs, os.get_exec_path()))
        # Often only etcd is linked from an unpacked release, which also contains the tools.
        nearby = [etcd.parent, files.resolve(etcd).parent, *directories, *on_path, *USUAL_DIRECTORIES]
    etcdctl = _search("etcdctl", nearby, version)
    # The v3 API is the same in every supported version, so another minor version's etcdctl also works.
    client = etcdctl.matching or etcdctl.other
    if not client:
        raise etcdctl.error or RequorumError(
            f"etcdctl was not found next to {etcd} (version {version})"
            + ("" if of_image else " or in the usual directories"),
            hint=f"install etcdctl {version} in {etcd.parent}, and rerun the command; it is in etcd's release archive "
            "and in Debian's etcd-client package",
        )
    # 3.4 has no etcdutl. That of 3.5 is better than etcdctl 3.4, which leaves the old members in the db.
    etcdutl = _search("etcdutl", nearby, max(version, "3.5.0", key=versions.parse)).matching
    if not etcdutl and versions.restore_tool(version) == "etcdctl":
        etcdutl = etcdctl.matching
    return Binaries(etcd=str(etcd), etcdctl=client, etcdutl=etcdutl, version=version)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Found:
    """The first copy of a tool with etcd's minor version, the first with another, and why the first broken one fails."""

    matching: str = ""
    other: str = ""
    error: RequorumError | None = None


def _search(name: str, directories: Sequence[Path | str], version: str) -> _Found:
    """Try each copy of a tool in ``directories``, until one has the minor version of ``version``."""
    remaining, other, error = list(dict.fromkeys(map(Path, directories))), "", None
    while (path := commands.find_executable(name, remaining)) is not None and path.parent in remaining:
        del remaining[: remaining.index(path.parent) + 1]
        if starts_container(path):
            continue
        try:
            if versions.minor_of(version_of([path, "version"])) == versions.minor_of(version):
                return _Found(matching=str(path))
            other = other or str(path)
        except Unreachable:
            raise
        except RequorumError as err:
            error = error or err
    return _Found(other=other, error=error)


@timeouts.composite
def _is_script(path: Path) -> bool:
    try:
        return files.read_head(path, 2) == b"#!"
    except OSError:
        return False


@timeouts.composite
def starts_container(path: Path) -> bool:
    """Return whether a program is a script that calls a container engine."""
    try:
        if files.read_head(path, 2) != b"#!":
            return False
        return bool(_CONTAINER_ENGINE.search(files.read_head(path, _SCRIPT_BYTES)))
    except OSError:
        return False


_VERSIONS: dict[Any, str] = {}
"""A cache of each binary's version, keyed by command and file metadata. The etcd binaries are slow to start."""


@timeouts.composite
def version_of(argv: Sequence[str | Path]) -> str:
    """Return the first version number that a command prints. The result is cached until the binary changes."""
    stamp = commands.read_file_stamp(argv[0])
    key = (tuple(str(word) for word in argv), stamp)
    if stamp is None or key not in _VERSIONS:
        _VERSIONS[key] = _query_version(argv)
    return _VERSIONS[key]


def _query_version(argv: Sequence[str | Path]) -> str:
    try:
        output = commands.run(argv, seconds=VERSION_SECONDS).out
    except commands.ProgramError as err:
        raise RequorumError(
            str(err), hint="check that the binary was built for the host's operating system and architecture"
        ) from err
    match = _VERSION.search(output)
    if match is None:
        raise RequorumError(f"{argv[0]} did not print a version: {commands.last_line(output)!r}")
    return match.group(0)
