"""What a member's host offers to a start of etcd, as measured during a survey."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Firewall = Literal["", "firewalld", "ufw", "nftables", "iptables"]
Outcome = Literal["connected", "refused", "unreachable", "no-route", "timeout"]


@dataclass(frozen=True, slots=True, kw_only=True)
class TakenPort:
    """An address and port that etcd cannot bind. ``pid`` is 0 if the owner is unknown. ``unit`` is its systemd service."""

    address: str
    port: int
    pid: int = 0
    program: str = ""
    unit: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystem:
    """The file system that holds ``path``. ``free_inodes`` is None if it has no fixed number of inodes."""

    path: str
    mount_point: str
    free: int
    free_inodes: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerProbe:
    """An attempt to connect to the peer URL ``url`` of ``member``. ``source`` is the address that it came from."""

    member: str
    url: str
    outcome: Outcome
    source: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Preparation:
    """Something that a unit does before its program runs, with the directive ``setting`` at the place ``where``.

    ``what`` is the name of a command, or ``credentials``, ``privileges``, ``own directories`` or ``own mounts``.
    """

    what: str
    setting: str
    where: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StartFacts:
    """The state of a member's host. The defaults mean that no obstacle was found, or that nothing was measured.

    - ``missing_addresses``: the addresses that etcd listens on, but that cannot be bound on the host.
    - ``host_addresses``: the host's own addresses without the loopback ones, those of the default routes first.
    - ``file_systems``: those of the data dir and the WAL, followed by those that the supervisor writes to.
    - ``bad_keys``: the private keys that are empty, or do not belong to their certificates.
    - ``closed_paths``: the TLS files that etcd's user cannot read, and the directories above those and the data that it
      cannot enter. A directory ends with a slash.
    - ``has_proxy_dir``: whether the data dir has the directory of etcd's former proxy mode.
    - ``peers``: the connections that this host tried to make to the other members.
    - ``listening``: the ports on which the member's etcd listened both before and after those attempts.
    - ``ca_keys``: each CA certificate of the member whose private key is next to it, and that key's path. It is empty
      if the host has no OpenSSL to sign with.
    - ``untrusted_by``: the members, including this one, whose peer CAs did not sign its peer certificate.
    - ``input_chains``: the nftables chains that filter incoming packets, each as ``FAMILY TABLE CHAIN``.
    - ``kubeadm``: whether the host has kubeadm, and its layout of certificates.
    - ``kubelet_can_bootstrap``: whether kubelet starts with an expired certificate. It exits only if it is told to use a
      bootstrap kubeconfig, and that file is missing.
    - ``preparations``: what the unit of a stopped member, or its kubelet's, does first. The host was measured without it.
    - ``unmeasured``: the error that kept the host from being measured.
    """

    hostname: str = ""
    missing_addresses: tuple[str, ...] = ()
    host_addresses: tuple[str, ...] = ()
    taken_ports: tuple[TakenPort, ...] = ()
    file_systems: tuple[FileSystem, ...] = ()
    bad_keys: tuple[str, ...] = ()
    closed_paths: tuple[str, ...] = ()
    has_proxy_dir: bool = False
    peers: tuple[PeerProbe, ...] = ()
    listening: tuple[int, ...] = ()
    ca_keys: tuple[tuple[str, str], ...] = ()
    untrusted_by: tuple[str, ...] = ()
    firewall: Firewall = ""
    input_chains: tuple[str, ...] = ()
    kubeadm: bool = False
    kubelet_can_bootstrap: bool = False
    preparations: tuple[Preparation, ...] = ()
    unmeasured: str = ""
