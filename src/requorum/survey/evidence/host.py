"""Data types that describe a host: its processes, directories, TLS certificates and Kubernetes components."""

from __future__ import annotations

from dataclasses import dataclass

from requorum.deployments.controlplane.values import Service as Service
from requorum.deployments.staticpod.values import ControlPod
from requorum.hosts.ssh.address import HERE, Address
from requorum.hosts.system.hidden_data import MissingMount as MissingMount
from requorum.survey.evidence.node import NodeFacts


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessEvidence:
    """The processes that have a member's files open. ``pids`` is empty if there are none."""

    pids: tuple[int, ...]
    commands: tuple[str, ...]
    ports: tuple[int, ...]
    locked: bool

    @property
    def running(self) -> bool:
        """Whether any process has the member's files open."""
        return bool(self.pids)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskLayout:
    """A member's directories, with symlinks resolved, and the work directories where a run sets files aside.

    - ``snap_dir``: the directory of the db and the .snap files, or "" if an older requorum saved this layout.
    - ``work``, ``snap_work``, ``wal_work``: the work directories for ``data_dir``, ``snap_dir`` and ``wal_dir``. Each
      is on the same file system as its counterpart, so that files can be set aside by renaming.
    - ``wal_apart``: whether the WAL directory is somewhere other than next to ``snap_dir``. It is then set aside
      separately.
    - ``wal_inside``: whether such a separate WAL directory is still under the data dir.
    - ``wal_fixed``: whether the WAL directory is a symlink or a mount point.
    - ``used``: the bytes that etcd's files occupy.
    - ``free``: the free bytes on the db's file system.
    - ``wal_free``: the free bytes on the WAL's file system.
    - ``obstacle``: why the files cannot be moved, or empty if they can be.
    - ``remedy``: how to remove that obstacle.
    - ``read_only``: whether the location is read-only, even for etcd.
    - ``unmounted``: the volumes that the directories belong on, but that are not mounted.
    """

    data_dir: str
    wal_dir: str
    work: str
    wal_work: str
    wal_apart: bool
    wal_inside: bool = False
    used: int
    free: int
    wal_free: int
    snap_dir: str = ""
    snap_work: str = ""
    obstacle: str = ""
    remedy: str = ""
    read_only: bool = False
    wal_fixed: bool = False
    unmounted: tuple[MissingMount, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """A TLS certificate file, valid for ``names`` from ``not_before`` to ``not_after`` (seconds since the Unix epoch).

    ``fault`` is the error message if the file could not be read.
    """

    path: str
    subject: str = ""
    not_before: float = 0.0
    not_after: float = 0.0
    names: tuple[str, ...] = ()
    fault: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostEvidence:
    """The reachability, clock and Kubernetes components of one host.

    - ``unreachable``: why the host cannot be reached, or empty if it can.
    - ``fault``: the error from listing the services of a reachable host.
    - ``clock_ahead``: the host's time minus the time on the operator's machine, in seconds. It is accurate to within
      the connection's latency.
    - ``python``: whether the host has a Python that can run requorum's code.
    - ``why_bare``: why the installed Python is unusable.
    - ``pods``: the control plane's static pods, in the order in which they are stopped.
    - ``unmanaged``: why the host may have an API server that is in neither ``services`` nor ``pods``.
    - ``certificates``: those of kubelet and the control plane. They are read only if a member is not serving.
    - ``installed``: the programs and installers that matter for adding a host. They are listed only if one is missing.
    - ``addresses``: the host's IP addresses, listed together with ``installed``.
    - ``node``: the links from its container runtime to its Node, if it runs kubelet.
    """

    name: str
    roles: tuple[str, ...]
    unreachable: str = ""
    fault: str = ""
    clock_ahead: float = 0.0
    address: Address = HERE
    python: bool = True
    why_bare: str = ""
    services: tuple[Service, ...] = ()
    pods: tuple[ControlPod, ...] = ()
    unmanaged: str = ""
    certificates: tuple[Certificate, ...] = ()
    installed: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    node: NodeFacts | None = None

    @property
    def has_api_server(self) -> bool:
        """Whether a static pod, unit or container on the host runs an API server."""
        return "kube-apiserver" in (*(it.program for it in self.services), *(it.program for it in self.pods))


@dataclass(frozen=True, slots=True, kw_only=True)
class OffHost:
    """The inventory entry of a host that was not surveyed because the operator declared it powered off."""

    name: str
    address: str
    member: str = ""
