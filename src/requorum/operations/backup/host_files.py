"""Collect each member's etcd configuration for a backup and, on request, the hosts' keys. Nothing is written to disk."""

import io
import os
import re
import tarfile
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from requorum.backups.redaction import remove_secrets
from requorum.deployments import kinds
from requorum.deployments.config import MemberConfig
from requorum.deployments.values import Deployment
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, files, systemd
from requorum.inventory.inventory import Host
from requorum.operations.backup import encryption_keys
from requorum.operations.hosts import ClusterAccess
from requorum.reasons import Reason

KUBELET = "kubelet.service"
MAX_HOST_BYTES = 4 << 20
KUBERNETES_PKI = ("/etc/kubernetes/pki", "/etc/kubernetes/pki/etcd", "/etc/kubernetes/ssl")
_PKI_SUFFIXES = (".crt", ".key", ".pem", ".pub")


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFiles:
    """Two tar archives, whose entries are named HOST/PATH. ``secrets`` is None unless it was requested."""

    config: bytes
    secrets: bytes | None = field(repr=False)
    problems: tuple[Reason, ...]


def collect(access: ClusterAccess, *, include_secrets: bool = False) -> HostFiles:
    """Read the files of every host. A host or a file that cannot be read causes only a warning."""
    hosts = [host for host in access.inventory.hosts if include_secrets or "etcd" in host.roles]
    readers = [_Reader(host, access.connections[host.name]) for host in hosts]
    parallel_map(lambda reader: reader.read_all(include_secrets=include_secrets), readers)
    if include_secrets and not any(reader.has_api_server for reader in readers):
        access.where.tell("note: no API server was found on the hosts, so the backup has no EncryptionConfiguration")
    return HostFiles(
        config=_tar(entry for reader in readers for entry in reader.redacted.items()),
        secrets=_tar(entry for reader in readers for entry in reader.originals.items()) if include_secrets else None,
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


def find_member(connection: Connection, host: Host) -> tuple[Deployment, MemberConfig] | None:
    """Return the deployment and configuration of a host's member, or None if etcd is not installed."""
    deployment = kinds.find(connection, host.etcd)
    return (deployment, kinds.driver_for(deployment).read_config(connection, deployment)) if deployment else None


class _Reader:
    def __init__(self, host: Host, connection: Connection) -> None:
        self.host, self._connection = host, connection
        self.originals: dict[str, bytes] = {}
        self.redacted: dict[str, bytes] = {}
        self.problems: list[str] = []
        self.has_api_server = False

    def read_all(self, *, include_secrets: bool) -> None:
        try:
            member = find_member(self._connection, self.host) if "etcd" in self.host.roles else None
            if member:
                self._read_configuration(member[0])
            elif "etcd" in self.host.roles and not self.host.assumed:
                self.problems.append(kinds.not_found_message(self.host.etcd))
            if member and include_secrets:
                self._read_etcd_keys(member[1])
            if include_secrets:
                self._read_kubernetes_keys()
        except (RequorumError, commands.ProgramError, OSError) as err:
            self.problems.append(str(err).removeprefix(f"{self.host.name}: "))

    def _read_configuration(self, deployment: Deployment) -> None:
        paths = list(deployment.files)
        names = [name for name in deployment.units if name != KUBELET]
        for unit in self._connection.call(systemd.show_units, names):
            paths += [unit.fragment, *unit.drop_ins]
            if os.path.isabs(unit.program) and self._connection.call(files.read_head, Path(unit.program), 2) == b"#!":
                paths.append(unit.program)
        for path in paths:
            self._read(path, optional=bool(names))  # a unit's env files may be optional
        self.redacted = {name: remove_secrets(raw) for name, raw in self.originals.items()}

    def _read_etcd_keys(self, config: MemberConfig) -> None:
        for path in (*config.certificates, *config.private_keys, config.ca, config.cert, config.key):
            self._read(path)
        for stem in (os.path.splitext(path)[0] for path in config.certificates):
            for path in (f"{stem}.key", f"{stem}-key.pem"):  # no setting names the CA's key
                self._read(path, optional=True)

    def _read_kubernetes_keys(self) -> None:
        if paths := encryption_keys.find_configuration(self._connection):
            self.has_api_server = True
            self._read(paths[0], source=paths[1])
        for directory in KUBERNETES_PKI if paths or self.host.etcd.supervised else ():
            for name in self._connection.call(files.list_dir, Path(directory)):
                if name.endswith(_PKI_SUFFIXES):
                    self._read(f"{directory}/{name}")

    def _read(self, path: str, *, source: str = "", optional: bool = False) -> None:
        name = re.sub(r"^\.|/", "_", self.host.name) + os.path.normpath(f"/{path.lstrip('/')}")
        if not path or name in self.originals:
            return
        room = MAX_HOST_BYTES - sum(map(len, self.originals.values()))
        try:
            raw = self._connection.call(files.read_head, Path(source or path), room + 1)
        except OSError as err:
            if not (optional and isinstance(err, FileNotFoundError)):
                self.problems.append(f"cannot read {path}: {err.strerror}")
            return
        if len(raw) > room:
            self.problems.append(f"{path} exceeds the limit of {MAX_HOST_BYTES >> 20} MiB for each host")
        else:
            self.originals[name] = raw


def _tar(entries: Iterable[tuple[str, bytes]]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, raw in sorted(entries):
            info = tarfile.TarInfo(name)
            info.size, info.mode, info.mtime = len(raw), 0o600, int(time.time())
            archive.addfile(info, io.BytesIO(raw))
    return buffer.getvalue()
