"""Find the etcd binaries on a host."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from requorum.errors import RequorumError
from requorum.etcd import versions
from requorum.hosts import timeouts
from requorum.hosts.system import commands, files

_VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)")
VERSION_SECONDS = 10.0
_SCRIPT_BYTES = 1 << 16
_CONTAINER_ENGINE = re.compile(rb"(?<![\w-])(?:docker|podman|nerdctl|ctr|crictl|rkt|runc)(?![\w-])")


@dataclass(frozen=True, slots=True, kw_only=True)
class Binaries:
    """The paths of the binaries of one etcd version.

    If a 3.5 image has no etcdutl, ``etcdutl`` is the path of etcdctl, which can also restore snapshots.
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
        """Whether ``snapshot restore`` supports ``--bump-revision`` in this version."""
        return versions.can_bump(self.version)

    @property
    def in_container(self) -> bool:
        """Whether the binaries are inside a running container, and so are available only until it stops."""
        return self.etcd.startswith("/proc/")


@timeouts.composite
def find(directories: Sequence[Path | str], *, of_image: bool = False) -> Binaries:
    """Return the etcd binaries from the first of ``directories`` that contains ``etcd``.

    Set ``of_image`` if the directories are in a container image. Before etcd 3.6, this lets etcdctl replace a missing
    etcdutl. Wrapper scripts that start a container are skipped, because even ``--version`` would start a member.

    Raises RequorumError if a binary is missing, does not run or has an incompatible version.
    """
    directories = [Path(directory).absolute() for directory in directories or commands.PATH.split(":")]
    for directory in directories:
        etcd = commands.find_executable("etcd", [directory])
        if etcd is not None and not _starts_container(etcd):
            break
    else:
        raise RequorumError(
            "etcd was not found in " + ", ".join(str(path) for path in directories),
            hint="specify the directory that contains etcd, etcdctl and etcdutl with `--etcd-dir DIR`, or with "
            "`tools:` in the inventory",
        )
    paths = {name: commands.find_executable(name, [etcd.parent, *directories]) for name in ("etcdctl", "etcdutl")}
    if (
        of_image
        and paths["etcdutl"] is None
        and versions.parse(version_of([etcd, "--version"])) < versions.NO_RESTORE_IN_CTL
    ):
        paths["etcdutl"] = paths["etcdctl"]
    for name, path in paths.items():
        if path is None:
            raise RequorumError(
                f"{name} was not found next to {etcd}",
                hint=f"install {name} in {etcd.parent}; its version must match etcd's",
            )
    etcdctl, etcdutl = paths["etcdctl"], paths["etcdutl"]
    assert etcdctl is not None
    assert etcdutl is not None
    version = version_of([etcd, "--version"])
    for binary in (etcdutl, etcdctl):
        binary_version = version_of([binary, "version"])
        minors = versions.parse(version)[:2], versions.parse(binary_version)[:2]
        # 3.4 has no etcdutl and its etcdctl restores incorrectly, so it needs the etcdutl of 3.5.
        mismatch_allowed = binary is etcdutl and minors == ((3, 4), (3, 5))
        if minors[0] != minors[1] and not mismatch_allowed:
            raise RequorumError(
                f"{binary} is version {binary_version}, but {etcd} is {version}",
                hint="use etcd, etcdctl and etcdutl from the same minor version",
            )
    return Binaries(etcd=str(etcd), etcdctl=str(etcdctl), etcdutl=str(etcdutl), version=version)


def _starts_container(path: Path) -> bool:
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
