"""Collect each member's etcd configuration for a backup and, on request, the hosts' keys. Nothing is written to disk."""

import contextlib
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path, PurePosixPath

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.deployments import key_paths, kinds, surroundings
from requorum.deployments.config import MemberConfig
from requorum.deployments.values import Deployment
from requorum.features.backups import host_archive
from requorum.features.backups.host_archive import MAX_HOST_BYTES, Saved
from requorum.features.backups.redaction import remove_secrets
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, files, ownership, systemd
from requorum.inventory.inventory import Host
from requorum.operations.hosts import ClusterAccess
from requorum.reports.backup_manifest import BackupHost
from requorum.survey.member import locating

KUBELET = "kubelet.service"
_SMALL_BYTES = 1 << 16
"""The size up to which files are fetched together. Nearly all settings and keys are smaller."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFiles:
    """Two tar archives, whose entries are named HOST/PATH. ``secrets`` is None unless it was requested."""

    config: bytes
    secrets: bytes | None = field(repr=False)
    problems: tuple[Reason, ...]
    hosts: tuple[BackupHost, ...] = ()


def collect(access: ClusterAccess, *, include_secrets: bool = False) -> HostFiles:
    """Read the files of every host. A host or a file that cannot be read causes only a warning."""
    hosts = [host for host in access.inventory.hosts if include_secrets or "etcd" in host.roles]
    readers = [_Reader(host, access.connections[host.name]) for host in hosts]
    with batching.remembering(*(access.connections[host.name] for host in hosts)):
        parallel_map(lambda reader: reader.read_all(include_secrets=include_secrets), readers)
    if include_secrets and not any(reader.has_api_server for reader in readers):
        access.where.tell("note: no API server was found on the hosts, so the backup may lack the keys of Kubernetes")
    originals = {name: saved for reader in readers for name, saved in reader.originals.items()}
    return HostFiles(
        config=host_archive.write({name: Saved(raw) for reader in readers for name, raw in reader.redacted.items()}),
        secrets=host_archive.write(originals) if include_secrets else None,
        hosts=tuple(
            BackupHost(name=reader.host.name, member=reader.member, complete=not reader.problems)
            for reader in readers
            if reader.originals
        ),
        problems=tuple(
            Reason(
                code="host-files-missing",
                subject=reader.host.name,
                text=f"the backup lacks files from {reader.host.name}: {'; '.join(reader.problems[:3])}",
            )
            for reader in readers
            if reader.problems
        ),
    )


class _Reader:
    def __init__(self, host: Host, connection: Connection) -> None:
        self.host, self._connection = host, connection
        self.member = ""
        self.originals: dict[str, Saved] = {}
        self.redacted: dict[str, bytes] = {}
        self.problems: list[str] = []
        self.has_api_server = False

    def read_all(self, *, include_secrets: bool) -> None:
        try:
            member = locating.locate(self._connection, self.host) if "etcd" in self.host.roles else None
            self.member = member.config.name if member else ""
            if member and member.deployment:
                self._read_configuration(member.deployment)
            elif member:
                self.problems.append(f"its settings are not saved: {member.problem}")
            elif "etcd" in self.host.roles and not self.host.assumed:
                self.problems.append(kinds.not_found_message(self.host.etcd))
            if include_secrets:
                self._read_keys(member.config if member else None)
                self._read_owners()
        except (RequorumError, commands.ProgramError, OSError) as err:
            self.problems.append(str(err).removeprefix(f"{self.host.name}: "))

    def _read_configuration(self, deployment: Deployment) -> None:
        paths = list(deployment.files)
        names = [name for name in deployment.units if name != KUBELET]
        for unit in self._connection.call(systemd.show_units, names):
            paths += [unit.fragment, *unit.drop_ins]
            if os.path.isabs(unit.program) and self._connection.call(files.read_head, Path(unit.program), 2) == b"#!":
                paths.append(unit.program)
        self._read_ahead(paths)
        for path in paths:
            self._read(path, optional=bool(names))  # a unit's env files may be optional
        self.redacted = {name: remove_secrets(saved.raw or b"") for name, saved in self.originals.items()}

    def _read_keys(self, config: MemberConfig | None) -> None:
        paths = key_paths.find(self._connection, config)
        self.has_api_server = paths.has_api_server
        self._read_ahead(
            [*paths.etcd, *paths.ca_keys, *(paths.root + path for path in (*paths.kubernetes, *paths.extra))]
        )
        for path in paths.etcd:
            self._read(path)
        for path in paths.kubernetes:
            self._read(path, root=paths.root)
        for program, path in paths.in_container:
            if root := key_paths.process_directory(self._connection, program, path):
                self._read(path, root=root)
            else:
                self.problems.append(f"{path} is inside the container of {program}, which is not running")
        self.problems += paths.problems
        if outside := surroundings.of(self._connection).why_api_server_is_out_of_reach():
            self.has_api_server = True
            self.problems.append(outside)
        for path in paths.extra:
            self._read(path, root=paths.root, optional=True)
        for path in paths.ca_keys:
            self._read(path, optional=True)
        for directory in key_paths.DIRECTORIES if paths.has_api_server or self.host.etcd.supervised else ():
            names = self._connection.call(files.list_dir, Path(directory))
            found = [f"{directory}/{name}" for name in names if name.endswith(key_paths.SUFFIXES)]
            self._read_ahead(found)
            for path in found:
                self._read(path)

    def _read_owners(self) -> None:
        """Add the files' directories, and record every owner. A path in a container has none on the host."""
        paths = {PurePosixPath("/", name.partition("/")[2]) for name in self.originals}
        directories = {parent for file in paths for parent in file.parents[:-1]}
        batching.read_ahead(self._connection, *(partial(ownership.read_owner, Path(it)) for it in paths | directories))
        for path in paths | directories:
            name = host_archive.entry_name(self.host.name, str(path))
            with contextlib.suppress(OSError):
                owner = self._connection.call(ownership.read_owner, Path(path))
                self.originals[name] = Saved(self.originals[name].raw if path in paths else None, owner)

    def _read_ahead(self, paths: Sequence[str]) -> None:
        batching.read_ahead(self._connection, *(partial(files.read_head, Path(it), _SMALL_BYTES) for it in paths if it))

    def _read(self, path: str, *, root: str = "", optional: bool = False) -> None:
        name = host_archive.entry_name(self.host.name, os.path.normpath(f"/{path.lstrip('/')}"))
        if not path or name in self.originals:
            return
        room = MAX_HOST_BYTES - sum(len(saved.raw or b"") for saved in self.originals.values())
        try:
            raw = self._connection.call(files.read_head, Path(root + path), _SMALL_BYTES)
            if len(raw) == _SMALL_BYTES:
                raw = self._connection.call(files.read_head, Path(root + path), room + 1)
        except OSError as err:
            if not (optional and isinstance(err, FileNotFoundError)):
                self.problems.append(f"cannot read {path}: {err.strerror}")
            return
        if len(raw) > room:
            self.problems.append(f"{path} exceeds the limit of {MAX_HOST_BYTES >> 20} MiB for each host")
        elif not raw and not optional:
            self.problems.append(f"{path} is empty")
        else:
            self.originals[name] = Saved(raw)
