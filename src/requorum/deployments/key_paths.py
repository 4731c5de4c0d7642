"""Find the certificates and keys that a host's etcd and control plane use.

A backup reads these paths, and a recovery writes to no others. They come from the host alone, because anyone who can
write to a store can put any path into a backup.
"""

import contextlib
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import hostfile
from requorum.deployments.config import MemberConfig
from requorum.deployments.controlplane import components, programs
from requorum.deployments.controlplane.programs import API_SERVER, Launch
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

DIRECTORIES = ("/etc/kubernetes/pki", "/etc/kubernetes/pki/etcd", "/etc/kubernetes/ssl", "/etc/ssl/etcd/ssl")
"""Where kubeadm and Kubespray keep the cluster's certificates and keys, and nothing else."""
SUFFIXES = (".crt", ".key", ".pem", ".pub")
_ENCRYPTION = "encryption-provider-config"
_KEY_FLAG = re.compile(rf".*(?:(?:ca|cert|key)-?file|client-certificate|client-key)|{_ENCRYPTION}")
_TRUST_FLAG = re.compile(r".*ca-?file|service-account-key-file")
_CONFIG_FLAG = re.compile(r".*config(?:-file)?")
_FIELD = re.compile(r"""(?m)(?:^|[{,])[ \t-]*+["']?(\w[\w-]*)["']?:[ \t]*["']?([^\s"',{}#]+)""")
_KEY_FIELDS = (
    *("certificate-authority", "client-certificate", "client-key"),
    *("tlsCertFile", "tlsPrivateKeyFile", "clientCAFile", "clientCert", "clientKey"),
)
"""The fields that name a key or certificate in a kubeconfig, or in a component's configuration file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyPaths:
    """The paths on one host.

    - ``etcd``: the files that its member needs.
    - ``kubernetes``: the files that its control plane needs.
    - ``ca_keys``: where the keys of etcd's CAs would be. No setting names them.
    - ``etcd_ca``, ``encryption``, ``serving``: the API server's CA for etcd, its EncryptionConfiguration, and its own
      certificate, which must be valid for ``address``.
    - ``extra``: kubelet's files and the static tokens. They are saved if they exist, but no run depends on them.
    - ``root``: the prefix through which the control plane's files are read, if only a process was found.
    - ``in_container``: the program and path of each file in a container at which no host path is mounted.
    - ``trusted``: the setting and path of each bundle of CAs or service account keys that a program trusts.
    - ``problems``: why the paths may be incomplete.
    """

    etcd: tuple[str, ...] = ()
    kubernetes: tuple[str, ...] = ()
    ca_keys: tuple[str, ...] = ()
    has_api_server: bool = False
    etcd_ca: str = ""
    encryption: str = ""
    serving: str = ""
    address: str = ""
    root: str = ""
    in_container: tuple[tuple[str, str], ...] = ()
    extra: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    trusted: tuple[tuple[str, str], ...] = ()

    @property
    def needed(self) -> tuple[str, ...]:
        """The files without which something on the host cannot start."""
        return tuple(dict.fromkeys((*self.etcd, *self.kubernetes)))

    def settings_trusting(self, path: str) -> list[str]:
        """Return the settings that make a program trust every key in ``path``."""
        return [setting for setting, named in self.trusted if named == path]

    def allows(self, path: str) -> bool:
        """Return whether ``path`` is a certificate or key that a run may write."""
        listed = os.path.dirname(path) in DIRECTORIES and path.endswith(SUFFIXES)
        return (listed and not self.root) or path in (*self.needed, *self.ca_keys)


def find(host: Connection, config: MemberConfig | None) -> KeyPaths:
    """Return a host's paths. ``config`` is its member's. Raises RequorumError or OSError if the host fails."""
    named = (*config.certificates, *config.private_keys, config.ca, config.cert, config.key) if config else ()
    stems = [os.path.splitext(path)[0] for path in config.certificates] if config else []
    control_plane = of_control_plane(host, *read_launches(host))
    return replace(
        control_plane,
        trusted=control_plane.trusted + (_trusted_by_etcd(config) if config else ()),
        etcd=tuple(dict.fromkeys(os.path.normpath(path) for path in named if path)),
        ca_keys=tuple(os.path.normpath(stem + suffix) for stem in stems for suffix in (".key", "-key.pem")),
    )


def _trusted_by_etcd(config: MemberConfig) -> tuple[tuple[str, str], ...]:
    paths = {"etcdctl --cacert": config.ca}
    presented = [config.cert, config.server_certificate]
    if config.certificates[1:2] == (config.server_certificate,):  # only the clients' CA is listed before it
        paths["etcd --trusted-ca-file"] = config.certificates[0]
    if config.peer:
        paths["etcd --peer-trusted-ca-file"] = config.peer.ca
        presented.append(config.peer.cert)
    # A self-signed certificate that is its own CA may differ from host to host.
    return tuple((name, os.path.normpath(path)) for name, path in paths.items() if path and path not in presented)


def _trusted_by_control_plane(launches: list[tuple[str, Launch]]) -> Iterator[tuple[str, str]]:
    for program, launch in launches:
        for name, value in launch.flags:
            if program != programs.KUBELET and _TRUST_FLAG.fullmatch(name) and (path := launch.host_path(value)):
                yield f"{program} --{name}", path


def read_launches(host: Connection) -> tuple[list[tuple[str, Launch]], str]:
    """Return each component's program and command, and the prefix through which their files are read."""
    try:
        found = components.find(host)
    except Unreachable:
        raise
    except RequorumError:
        found = ()  # the host has no systemd or kubelet
    if any(component.program in programs.COMPONENTS for component in found):
        # A disabled copy of a component may name files that are long gone.
        wanted = {it.program for it in found if components.is_wanted(it)}
        used = [it for it in found if components.is_wanted(it) or it.program not in wanted]
        return [(it.program, components.read_launch(host, it)) for it in used], ""
    launches, root = [], ""
    for program in programs.COMPONENTS:
        if process := programs.find_process(host, program):
            directory, root = Path("/"), root or f"/proc/{process.pid}/root"
            with contextlib.suppress(OSError):
                directory = host.call(files.resolve, Path(f"/proc/{process.pid}/cwd"))
            launches.append((program, Launch(argv=process.words, directory=str(directory))))
    return launches, root


def of_control_plane(host: Connection, launches: list[tuple[str, Launch]], root: str) -> KeyPaths:
    """Return the paths that the components name, in their flags or in the configuration files that those name."""
    needed, in_container = [], []
    extra: list[str] = []
    problems: list[str] = []
    for program, launch in launches:
        if program == programs.KUBELET:
            extra += map(launch.host_path, _named_files(host, launch, root, []))
            continue
        if launch.problem:
            problems.append(f"cannot determine which keys {program} uses: {launch.problem}")
        extra.append(launch.host_path(launch.flag("token-auth-file")))
        for path in _named_files(host, launch, root, problems):
            if on_host := launch.host_path(path):
                needed.append(on_host)
            else:
                in_container.append((program, path))
    server = next((launch for program, launch in launches if program == API_SERVER), Launch())
    return KeyPaths(
        kubernetes=tuple(dict.fromkeys(needed)),
        extra=tuple(dict.fromkeys(filter(None, extra))),
        has_api_server=API_SERVER in dict(launches),
        etcd_ca=server.host_path(server.flag("etcd-cafile")),
        encryption=server.host_path(server.flag(_ENCRYPTION)),
        serving=server.host_path(server.flag("tls-cert-file")),
        address=server.flag("advertise-address"),
        root=root,
        trusted=tuple(_trusted_by_control_plane(launches)),
        in_container=tuple(dict.fromkeys(in_container)),
        problems=tuple(dict.fromkeys(problems)),
    )


def _named_files(host: Connection, launch: Launch, root: str, problems: list[str]) -> Iterator[str]:
    """Yield the keys and certificates that a component names, as it sees them. Add unread files to ``problems``."""
    configs = []
    for name, value in launch.flags:
        if not value or (launch.problem and "$" in value) or name in ("v", "volume"):  # the last are `docker run`'s
            continue
        if name == "tls-sni-cert-key":  # CERT,KEY:DOMAINS
            yield from value.partition(":")[0].split(",")
        elif _KEY_FLAG.fullmatch(name) or (value.startswith("/") and value.endswith(SUFFIXES)):
            yield value
        elif _CONFIG_FLAG.fullmatch(name) and "=" not in value and value not in configs:
            configs.append(value)
    direct = len(configs)
    for number, config in enumerate(configs):
        try:
            text = hostfile.decode(hostfile.read(host, root + path)) if (path := launch.host_path(config)) else ""
        except FileNotFoundError:
            continue
        except (OSError, hostfile.OverLimit) as err:
            problems.append(f"cannot determine which keys {config} names: {err}")
            continue
        for field, value in _FIELD.findall(text):
            if field in _KEY_FIELDS and value != "null":
                yield os.path.join(os.path.dirname(config), value)
            elif field in ("kubeconfig", "kubeConfigFile") and number < direct and value not in configs:
                configs.append(value)


def process_directory(host: Connection, program: str, path: str) -> str:
    """Return the directory in /proc that holds a program's ``path``, or "" if the program is not running."""
    process = programs.find_process(host, program)
    return f"/proc/{process.pid}/{'root' if path.startswith('/') else 'cwd/'}" if process else ""
