"""What kubeadm has installed on a host, and the repairs that a run makes there."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from requorum.hosts.system.kubeadm_files import addresses_in as addresses_in
from requorum.hosts.system.kubeadm_files import substitute as substitute
from requorum.survey.evidence.host import Certificate
from requorum.survey.evidence.node import Containerd, NodeFault

ROOT = "/etc/kubernetes"
KUBELET_CONF = f"{ROOT}/kubelet.conf"
KUBESPRAY_PKI = f"{ROOT}/ssl"
KUBELET = "kubelet"
"""The name of kubelet's client certificate, which ``kubeadm certs renew`` does not cover."""
CERTIFICATES = {
    "apiserver": ("apiserver", "ca"),
    "apiserver-kubelet-client": ("apiserver-kubelet-client", "ca"),
    "apiserver-etcd-client": ("apiserver-etcd-client", "etcd/ca"),
    "front-proxy-client": ("front-proxy-client", "front-proxy-ca"),
    "etcd-server": ("etcd/server", "etcd/ca"),
    "etcd-peer": ("etcd/peer", "etcd/ca"),
    "etcd-healthcheck-client": ("etcd/healthcheck-client", "etcd/ca"),
}
"""The files of each certificate and its CA in the certificate directory, without the suffix, by kubeadm's name."""
KUBECONFIGS = ("admin.conf", "super-admin.conf", "controller-manager.conf", "scheduler.conf")
SERVING = ("apiserver", "etcd-server", "etcd-peer")
"""The certificates that contain addresses."""

Obstacle = Literal["", "other-installer", "no-kubeadm", "old-kubeadm"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """The values that replace the cluster's kubeadm configuration, which cannot be read while the API server is down.

    - ``program``, ``version``: the host's kubeadm.
    - ``pki``: the certificate directory.
    - ``address``: the address that the host advertises.
    - ``algorithm``: kubeadm's name for the type of the existing keys, or empty for its default.
    - ``kubelet_pem``: the link to kubelet's current client certificate.
    """

    program: str = ""
    version: str = ""
    pki: str = f"{ROOT}/pki"
    node: str = ""
    socket: str = ""
    address: str = ""
    service_subnet: str = ""
    algorithm: str = ""
    kubelet_pem: str = ""

    @property
    def minor(self) -> int:
        """The minor version of kubeadm, or 0 if it is unknown."""
        return int(self.version.split(".")[1]) if self.version else 0

    @property
    def sets_lifetimes(self) -> bool:
        """Whether kubeadm reads the v1beta4 configuration, which can set a certificate's lifetime and type of key."""
        return self.minor >= 31

    def files_of(self, name: str) -> tuple[str, ...]:
        """Return the files of one of kubeadm's certificates. The first has the certificate."""
        if name in CERTIFICATES:
            return tuple(f"{self.pki}/{CERTIFICATES[name][0]}.{suffix}" for suffix in ("crt", "key"))
        return (self.kubelet_pem, KUBELET_CONF) if name == KUBELET else (f"{ROOT}/{name}",)

    def ca_of(self, name: str) -> str:
        """Return the path of the CA that signs one of kubeadm's certificates, without the suffix."""
        return f"{self.pki}/{CERTIFICATES[name][1] if name in CERTIFICATES else 'ca'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Issued:
    """One of kubeadm's certificates, with its CA. ``foreign`` means that another CA has signed it."""

    name: str
    certificate: Certificate
    ca: Certificate
    has_ca_key: bool = True
    foreign: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Installation:
    """The state of kubeadm's files on a host.

    - ``clock``: the host's time, in seconds since the Unix epoch.
    - ``addresses``: the addresses that the host has now.
    - ``advertised``: the addresses that its API server and kubelet are configured with.
    - ``manifests``, ``settings``, ``kubeconfigs``: the addresses in each file that a repair may edit.
    - ``others``: the addresses in each file that is not kubeadm's, but often names a control plane host.
    """

    host: str
    obstacle: Obstacle = ""
    setup: Setup = Setup()
    clock: float = 0.0
    addresses: tuple[str, ...] = ()
    advertised: tuple[str, ...] = ()
    issued: tuple[Issued, ...] = ()
    manifests: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    settings: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    kubeconfigs: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    others: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Move:
    """A host's old address, and the one that replaces it."""

    host: str
    old: str
    new: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Edit:
    """A file in which the addresses ``old`` are replaced. A ``manifest`` is edited while it is fenced."""

    path: str
    old: tuple[str, ...]
    manifest: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Reissue:
    """A certificate that is issued again, for ``names``."""

    name: str
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Lifetime:
    """How long a new certificate is valid. The old one ends at the Unix time ``old_end``, or 0 if it is unreadable."""

    name: str
    seconds: int
    old_end: float
    new_end: float


@dataclass(frozen=True, slots=True, kw_only=True)
class HostRepair:
    """The changes on one host. ``renewals`` has kubeadm's names for the certificates.

    ``faults`` are the damaged files to rebuild. ``containerd`` is set if its state is among them.
    """

    host: str
    setup: Setup
    edits: tuple[Edit, ...] = ()
    reissues: tuple[Reissue, ...] = ()
    renewals: tuple[str, ...] = ()
    lifetimes: tuple[Lifetime, ...] = ()
    faults: tuple[NodeFault, ...] = ()
    containerd: Containerd | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Repair:
    """The repairs that a recovery makes. ``serving`` has the members that it stops although they may be serving."""

    hosts: tuple[HostRepair, ...] = ()
    moves: tuple[Move, ...] = ()
    serving: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.hosts or self.moves)

    @property
    def uses_kubeadm(self) -> bool:
        """Whether an address or a certificate changes."""
        return bool(self.moves) or any(host.edits or host.reissues or host.renewals for host in self.hosts)

    @property
    def new_addresses(self) -> dict[str, str]:
        """The new address for each old one."""
        return {move.old: move.new for move in self.moves}

    @property
    def args(self) -> tuple[str, ...]:
        """The command-line options that ask for these repairs."""
        moves = dict.fromkeys(f"{move.host}={move.new}" for move in self.moves)
        renew = ("--renew-certificates",) if any(host.renewals for host in self.hosts) else ()
        files = ("--repair-files",) if any(host.faults for host in self.hosts) else ()
        return (*renew, *files, *(word for move in moves for word in ("--change-address", move)))

    def on(self, host: str) -> HostRepair:
        """Return the changes on a host, which may be none."""
        return next((item for item in self.hosts if item.host == host), HostRepair(host=host, setup=Setup()))


NO_REPAIR = Repair()
