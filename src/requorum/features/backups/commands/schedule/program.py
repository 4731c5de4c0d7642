"""Find the requorum that a service runs, or copy the running one to a node.

The deb and rpm are copied with their Python. Any other installation is copied with its libraries, and needs the node's
own Python of the same minor version, because some libraries are compiled for it.
"""

import functools
import hashlib
import importlib.metadata
import os
import platform
import re
import shlex
import sys
import tarfile
import tempfile
import tomllib
import zipfile
from dataclasses import dataclass
from pathlib import Path

import requorum
from requorum.base.errors import RequorumError
from requorum.features.backups.commands.schedule.machines import Machine
from requorum.features.backups.schedule.units import Paths
from requorum.hosts import activity, transfer
from requorum.hosts.connection import LocalConnection
from requorum.hosts.launchers import SEARCH_PATH
from requorum.hosts.system import commands, files

_BUNDLED = sys.prefix == sys.base_prefix and os.path.exists(f"{sys.prefix}/parts.json")
"""Whether this is the relocatable Python of the deb or rpm."""
_PYTHON = "python{}.{}".format(*sys.version_info)
_HINT = (
    "install requorum there, with pipx or as the deb or rpm, or name it with `--program PATH`; without `--on`, the timer "
    "runs on this machine and the nodes need nothing"
)


@dataclass(frozen=True, slots=True)
class Copy:
    """The running requorum, as a node gets it. ``directory`` is named after the content, and never changes."""

    directory: Path
    launcher: str

    @property
    def program(self) -> str:
        """The path of the command."""
        return str(self.directory / "requorum")


def running() -> tuple[str, ...]:
    """Return the command line that starts this requorum on this machine."""
    if zipfile.is_zipfile(sys.argv[0]):
        return sys.executable, os.path.abspath(sys.argv[0])
    isolation = "-I" if sys.flags.isolated else "-P"  # never import from the working directory
    return sys.executable, isolation, *(["-B"] if sys.flags.dont_write_bytecode else []), "-m", "requorum"


def require_named(machine: Machine, named: str, command: tuple[str, ...]) -> str:
    """Return the program that the operator named. Raises RequorumError unless it has ``command``."""
    try:
        machine.run(named, *command, "--help")
    except RequorumError as err:
        raise RequorumError(f"requorum is too old or does not start on {err.message}", hint=_HINT) from err
    return named


def has_command(machine: Machine, program: str, command: tuple[str, ...]) -> bool:
    """Return whether a program starts, and has ``command``."""
    try:
        return bool(require_named(machine, program, command))
    except RequorumError:
        return False


def installed(machine: Machine) -> str:
    """Return the path of a node's own requorum, or an empty string."""
    return str(machine.connection.call(commands.find_executable, "requorum", SEARCH_PATH.split(":")) or "")


def plan_copy(machine: Machine, paths: Paths) -> Copy:
    """Return the copy for a node. Raises RequorumError with the reason if the node could not run it."""
    here, there = f"{platform.system()} {platform.machine()}", machine.run("uname", "-sm").strip()[:60]
    if here != there:
        raise _cannot_copy(machine, f"its libraries are compiled for {here}, and the node runs {there}")
    directory = paths.programs / _digest()
    if _BUNDLED:
        return Copy(directory, f'exec {shlex.quote(f"{directory}/lib/bin/python3")} -I -B -m requorum "$@"')
    if not (python := machine.connection.call(commands.find_executable, _PYTHON, SEARCH_PATH.split(":"))):
        raise _cannot_copy(machine, f"its libraries are compiled for {_PYTHON}, which the node lacks")
    return Copy(
        directory, f'PYTHONPATH={shlex.quote(f"{directory}/lib")} exec {shlex.quote(str(python))} -PS -m requorum "$@"'
    )


def _cannot_copy(machine: Machine, why: str) -> RequorumError:
    message = f"{machine.name} has no recent requorum on root's PATH, and this one cannot be copied: {why}"
    return RequorumError(message, changed="no timer was changed", hint=_HINT)


def install(machine: Machine, copy: Copy, command: tuple[str, ...]) -> None:
    """Copy requorum to a node, unless it is there. The launcher is written last, and only stays if it works."""
    if machine.exists(Path(copy.program)):
        return
    archive = copy.directory / "lib.tar.gz"
    machine.run_as_root("sh", "-c", 'rm -rf "$1" && install -d -m755 "$1/lib"', "sh", copy.directory)
    try:
        with activity.waiting(machine.name, lambda: "copy requorum"):
            local = Path(_archive().name)
            targets = [(machine.connection, str(archive))]
            transfer.copy(LocalConnection(), str(local), targets, files.compute_sha256(local), lambda *_: None)
            script = 'cd "$1" && tar -xzof lib.tar.gz -C lib && rm lib.tar.gz && sync -f lib'
            machine.run_as_root("sh", "-c", script, "sh", copy.directory)
            machine.write(Path(copy.program), f"#!/bin/sh\n{copy.launcher}\n", 0o755)
            machine.run(copy.program, *command, "--help")
    except (RequorumError, OSError) as err:
        machine.run_as_root("rm", "-rf", copy.directory)
        raise _cannot_copy(machine, str(err).removeprefix(f"{machine.name}: ")) from err


def remove_unused(machine: Machine, paths: Paths) -> None:
    """Delete the copies that the cluster's service does not run."""
    service = machine.read(paths.service)
    for name in machine.connection.call(files.list_dir, paths.programs):
        if re.fullmatch(r"[0-9a-f]{16}", name) and name not in service:
            machine.run_as_root("rm", "-rf", paths.programs / name)
    if machine.exists(paths.programs):
        machine.run_as_root("sh", "-c", 'rmdir "$1" "${1%/*}" 2>/dev/null || :', "sh", paths.programs)


@functools.cache
def _files() -> dict[str, Path]:
    """Return the files of the running requorum, by their names in the copy."""
    if _BUNDLED:
        return {str(path.relative_to(sys.prefix)): path for path in Path(sys.prefix).rglob("*") if path.is_file()}
    package = Path(requorum.__file__).parent
    found = {str(path.relative_to(package.parent)): path for path in package.rglob("*")}
    project = package.parents[1] / "pyproject.toml"  # a checkout is not installed, so it has no metadata
    in_checkout = package.parent.name == "src" and project.exists()
    pending, seen = (
        tomllib.loads(project.read_text())["project"]["dependencies"] if in_checkout else ["requorum"],
        set(),
    )
    while pending:
        distribution = next(iter(importlib.metadata.distributions(name=re.split(r"[^\w.-]", pending.pop())[0])), None)
        if distribution and distribution.name not in seen:  # a requirement of another platform is not installed
            seen.add(distribution.name)
            found |= {str(file): Path(file.locate()) for file in distribution.files or () if ".." not in file.parts}
            pending += [text for text in distribution.requires or () if "extra ==" not in text]
    return {name: path for name, path in found.items() if path.is_file() and path.suffix not in (".pyc", ".pth")}


@functools.cache
def _digest() -> str:
    listing = "".join(f"{name}\0{files.compute_sha256(path)}\n" for name, path in sorted(_files().items()))
    return hashlib.sha256(os.fsencode(listing)).hexdigest()[:16]


@functools.cache
def _archive() -> "tempfile._TemporaryFileWrapper[bytes]":
    def public(info: tarfile.TarInfo) -> tarfile.TarInfo:
        info.mode = 0o755 if info.mode & 0o100 else 0o644
        return info

    file = tempfile.NamedTemporaryFile(prefix="requorum-program-")  # noqa: SIM115 - every node gets it; deleted at exit
    with tarfile.open(fileobj=file, mode="w:gz", compresslevel=1, dereference=True) as archive:
        for name, path in _files().items():
            archive.add(path, name, filter=public)
    file.flush()
    return file
