"""A member's configuration, in the same form for every kind of deployment."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import ClassVar, Literal

from requorum.base.messages.hint import KeepsCommands
from requorum.etcd.raft import identity
from requorum.hosts.system.net import UNVERIFIED
from requorum.hosts.system.peer_transfer import PeerTls

SECURE = ("https:", "unixs:")
"""The schemes of the URLs on which etcd uses TLS."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """An explicitly configured etcd setting.

    - ``name``: the name of the corresponding flag or feature gate
    - ``spelled``: the setting as written in the configuration
    - ``where``: the file that defines the setting, with the line number if known
    - ``by``: whether the setting is a flag, an environment variable, a config file key or a feature gate
    - ``known_in``: the supported etcd minor versions that recognize the setting
    - ``added_in``: the etcd patch releases that introduced the setting, if it was added partway through a release
      series
    """

    name: str
    spelled: str
    where: str
    by: Literal["flag", "variable", "key", "gate"]
    known_in: tuple[str, ...] = ()
    added_in: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Hazard(KeepsCommands):
    """A setting that would cause harm the next time etcd starts or, at level ``info``, a note on a setting.

    - ``setting``: the setting as written in the configuration
    - ``where``: the place where the setting is defined
    - ``effect``: a description of the harm
    - ``remedy``: instructions for preventing the harm
    - ``refuses``: whether the hazard blocks a recovery
    - ``flag``: if set, only etcd versions that recognize this flag are affected
    """

    _ADVICE_FIELD: ClassVar[Literal["remedy"]] = "remedy"

    kind: str
    setting: str
    where: str
    effect: str
    remedy: str
    level: Literal["danger", "warning", "info"]
    refuses: bool = False
    flag: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTls:
    """The files on a member's host that verify its server certificate (``ca``), and that identify a client."""

    ca: str
    cert: str
    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberConfig:
    """A member's configuration, read from its config file, env file or manifest.

    - ``endpoint``: the client URL
    - ``unresolved_endpoint``: the advertised client URL, if it does not resolve and a listener has taken its place
    - ``uncertified_listener``: that listener, if the server certificate does not cover it
    - ``quota``: the backend quota in bytes
    - ``ca``, ``cert``, ``key``: TLS files on the host for connecting as a client; empty without TLS
    - ``client``: the files that replace those three if they cannot work
    - ``certificates``: all certificate files that the member itself uses
    - ``private_keys``: the paths of the key files of those certificates
    - ``client_files``, ``peer_files``: the TLS files that etcd loads for each side. It ignores those for clients unless
      it has a TLS listener for them, but always loads those for peers. None in a plan of an earlier release.
    - ``listen_urls``: every URL that etcd binds; empty if it does so in a network namespace of its own
    - ``server_certificate``, ``server_key``: the TLS files with which it serves clients
    - ``discovery``: the name of the setting with which it bootstraps through a discovery service, if any
    - ``peer``: the TLS files for peer connections
    - ``corrupt_check``: whether the member compares its data with its peers' before it starts serving
    - ``settings``: all explicitly configured settings
    - ``hazards``: the settings that are harmful regardless of the data on disk
    - ``unsafe_no_fsync``: whether acknowledged writes may be missing from the disk
    """

    name: str
    data_dir: str
    wal_dir: str
    peer_urls: tuple[str, ...]
    endpoint: str
    initial_cluster: str
    token: str
    state: str
    quota: int
    ca: str = ""
    cert: str = ""
    key: str = ""
    certificates: tuple[str, ...] = ()
    peer: PeerTls | None = None
    corrupt_check: bool = False
    settings: tuple[Setting, ...] = ()
    hazards: tuple[Hazard, ...] = ()
    unsafe_no_fsync: bool = False
    listen_peer_urls: tuple[str, ...] = field(default=(), compare=False)  # older plans lack them
    listen_urls: tuple[str, ...] = field(default=(), compare=False)
    server_certificate: str = field(default="", compare=False)
    server_key: str = field(default="", compare=False)
    private_keys: tuple[str, ...] = field(default=(), compare=False)
    client_files: tuple[str, ...] | None = field(default=None, compare=False)
    peer_files: tuple[str, ...] = field(default=(), compare=False)
    discovery: str = field(default="", compare=False)
    listen_client_urls: tuple[str, ...] = field(default=(), compare=False)
    unresolved_endpoint: str = field(default="", compare=False)
    client: ClientTls | None = field(default=None, compare=False)
    uncertified_listener: str = field(default="", compare=False)

    @property
    def tls_files(self) -> ClientTls:
        """The files to connect to any member with."""
        return self.client or ClientTls(ca=self.ca, cert=self.cert, key=self.key)

    @property
    def tls(self) -> ClientTls:
        """The files to connect to ``endpoint`` with. A connection to the member's own listener stays on its host."""
        if self.uncertified_listener and self.endpoint == self.uncertified_listener:
            return replace(self.tls_files, ca=UNVERIFIED)
        return self.tls_files

    @property
    def advertised_client_url(self) -> str:
        """The URL that the member gives its clients."""
        return self.unresolved_endpoint or self.endpoint

    def loads(self, path: str) -> bool:
        """Return whether a start of etcd, or a query by requorum, needs a TLS file."""
        if self.client_files is None:
            return True
        own = (self.tls.ca, self.tls.cert, self.tls.key) if self.endpoint.startswith(SECURE) else ()
        return path in (*self.client_files, *self.peer_files, *own)

    def verifies(self, path: str, *, has_peers: bool) -> bool:
        """Return whether any connection checks the dates of the certificate in a TLS file."""
        with_tls = has_peers and any(url.startswith(SECURE) for url in (*self.peer_urls, *self.listen_peer_urls))
        return self.loads(path) if with_tls else replace(self, peer_files=()).loads(path)

    @property
    def founder_id(self) -> int:
        """The ID that etcd gives this member in a new cluster, derived from its peer URLs and the cluster token."""
        return identity.member_id(self.peer_urls, self.token)
