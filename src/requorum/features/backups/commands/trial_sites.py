"""Find the machines that can run a test restore, and check that it would not starve a member there."""

import contextlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import kinds, kubelet, surroundings
from requorum.deployments.values import Deployment
from requorum.features.backups.commands.capture import HOST_DIRECTORIES, HOST_DIRECTORY
from requorum.features.backups.commands.host_files import KUBELET
from requorum.hosts import batching
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import files
from requorum.inventory.inventory import Host
from requorum.operations.hosts import ClusterAccess, find_binaries
from requorum.survey.member import locating

THIS_MACHINE = "this machine"
_SPARE_BYTES = 400 << 20
"""The space for two WAL segments, and a reserve."""
_MEMBER_SPARE_BYTES = 1 << 30
_BASE_MEMORY_BYTES = 256 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """A machine for a test restore.

    - ``etcd``: the binaries, or the deployment whose image they must be extracted from.
    - ``in_cluster``: whether the machine is one of the cluster's hosts.
    - ``directories``: where the test may run, unless it is this machine. A helper's root is read-only.
    """

    host: Connection
    etcd: Binaries | Deployment
    in_cluster: bool
    directories: tuple[Path, ...] = HOST_DIRECTORIES

    def binaries(self, scratch: Path) -> Binaries:
        """Return the binaries, after extracting them into ``scratch`` if necessary."""
        if isinstance(self.etcd, Binaries):
            return self.etcd
        kinds.driver_for(self.etcd).extract_binaries(self.host, self.etcd, binaries.NEEDED, scratch)
        return self.host.call(binaries.find, [scratch], of_image=True)


def local_site(access: ClusterAccess | None, etcd_dir: Path | None) -> Site:
    """Return this machine. Raises RequorumError if it has no etcd binaries."""
    inventory = access.inventory if access else None
    return Site(
        host=LocalConnection(THIS_MACHINE),
        etcd=access.programs if access and access.programs else find_binaries(etcd_dir, inventory),
        in_cluster=bool(inventory and any(host.address.local and host.etcd.supervised for host in inventory.hosts)),
    )


def member_site(access: ClusterAccess, host: Host) -> Site:
    """Return a member's host. Raises RequorumError if it has no etcd binaries."""
    connection = access.connections[host.name]
    with batching.remembering(connection):
        member = locating.locate(connection, host)
    if member is None:
        raise RequorumError(kinds.not_found_message(host.etcd))
    found, deployment = member.find_binaries(connection), member.deployment
    if isinstance(found, Binaries):
        site = Site(host=connection, etcd=found, in_cluster=True)
    elif not (deployment and deployment.image) or deployment.sealed_by:
        raise RequorumError(found.unknown, code="binaries-missing")
    elif KUBELET in deployment.units and (problem := kubelet.runtime_problem(connection)):
        raise RequorumError(problem)  # extracting the binaries would start the container runtime
    else:
        site = Site(host=connection, etcd=deployment, in_cluster=True)
    return site if surroundings.of(connection).is_machine else replace(site, directories=(HOST_DIRECTORY,))


def require_memory(site: Site, db_bytes: int) -> None:
    """Raise RequorumError if one of the cluster's hosts has too little memory to spare for a second etcd."""
    if not site.in_cluster:
        return
    needed = _BASE_MEMORY_BYTES + db_bytes // 2  # for the index; the kernel can reclaim the pages of the db itself
    match = re.search(rb"MemAvailable: +(\d{1,18}) kB", site.host.call(files.read_file, Path("/proc/meminfo")))
    if match and (available := int(match[1]) << 10) < needed:
        raise RequorumError(f"{needed >> 20} MiB of memory are needed, and {available >> 20} MiB are available")


def choose_directory(site: Site, directories: Sequence[Path], size: int) -> Path:
    """Return the first directory that can spare ``size`` bytes. Raises RequorumError if none can."""
    needed = size + (_MEMBER_SPARE_BYTES if site.in_cluster else _SPARE_BYTES)
    problems = []
    for directory in directories:
        if (free := site.host.call(files.measure_free_space, directory)) < needed:
            problems.append(f"{needed >> 20} MiB are needed in {directory}, and {free >> 20} MiB are free")
        elif site.in_cluster and (pressure := _disk_pressure(site.host, directory, size + _SPARE_BYTES)):
            problems.append(pressure)
        else:
            return directory
    raise RequorumError(problems[0], code="no-space")


def _disk_pressure(host: Connection, directory: Path, size: int) -> str:
    with batching.remembering(host), contextlib.suppress(RequorumError):  # the host has no systemd or kubelet
        if kubelet.is_running(host):
            return kubelet.disk_pressure(host, {str(directory): size})
    return ""
