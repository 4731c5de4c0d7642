"""Find the content of a host's damaged files: in the cluster's objects, on another host, or by way of kubeadm.

Invariants:

1. A CA is only copied, and only from this cluster. A copy must match the other half of its pair if that is intact.
2. etcd's manifest is written only if the data dir that it names has a WAL, and the host has no other. etcd could
   otherwise found an empty cluster, or go back to the data from before a restore.
"""

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from requorum.base.errors import RequorumError
from requorum.deployments import kubelet, manifest
from requorum.etcd.wal import waldir
from requorum.hosts.connection import Connection
from requorum.hosts.system import files
from requorum.operations.support import stored_settings
from requorum.operations.support.stored_settings import StoredSettings
from requorum.survey.evidence.kubeadm import (
    CERTIFICATES,
    KUBECONFIGS,
    KUBELET,
    KUBELET_CONF,
    KUBESPRAY_PKI,
    ROOT,
    SERVING,
    Setup,
)
from requorum.survey.evidence.node import NodeFault
from requorum.survey.member import kubeadm, locating
from requorum.survey.readers import containerd_state, node_files

_PAIRS = (
    ("ca.crt", "ca.key"),
    ("front-proxy-ca.crt", "front-proxy-ca.key"),
    ("etcd/ca.crt", "etcd/ca.key"),
    ("sa.pub", "sa.key"),
)
"""The files in the certificate directory that are the same on every control plane host."""
_PUBLISHED = {"ca.crt": "client-ca-file", "front-proxy-ca.crt": "requestheader-client-ca-file"}
"""The CAs that the API server publishes, with their keys in its ConfigMap."""
_PEM, _PUBLIC = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """How one damaged file is written again.

    - ``text``: where the content comes from, or, if neither of the next two is set, why there is none.
    - ``content``: the new file.
    - ``first``: the path and content of each intact file that must change before it.
    - ``issued``: kubeadm's name for the certificate or kubeconfig that it must issue.
    """

    fault: NodeFault
    text: str
    content: bytes = b""
    first: tuple[tuple[str, bytes], ...] = ()
    issued: str = ""

    @property
    def is_found(self) -> bool:
        """Whether the file can be written."""
        return bool(self.content or self.issued)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Place:
    """A host with damaged files, and the places in which their content may be."""

    host: Connection
    node: str
    is_alone: bool
    runtime_root: str
    setup: Setup
    others: Sequence[Connection]
    stored: StoredSettings


def find(
    host: Connection,
    node: str,
    faults: Sequence[NodeFault],
    others: Sequence[Connection],
    stored: StoredSettings,
    *,
    is_alone: bool,
    runtime_root: str,
) -> list[Origin]:
    """Return the origin of each of a host's damaged files. ``others`` are the other control plane hosts.

    A survey checks only the files of pods that it finds stopped, so all of kubeadm's files are checked here.
    """
    is_kubespray = any(fault.name.startswith(f"{KUBESPRAY_PKI}/") for fault in faults)
    setup = Setup(pki=KUBESPRAY_PKI if is_kubespray else f"{ROOT}/pki")
    others = [other for other in others if _shares_a_key(host, other, setup.pki)]
    place = _Place(
        host=host, node=node, is_alone=is_alone, runtime_root=runtime_root, setup=setup, others=others, stored=stored
    )
    issued = {path: name for name in (*CERTIFICATES, *KUBECONFIGS) for path in setup.files_of(name)}
    shared = {f"{setup.pki}/{name}": pair for pair in _PAIRS for name in pair}
    damaged = {fault.name: fault for fault in (*host.call(node_files.check_component, [*issued, *shared]), *faults)}
    issued[KUBELET_CONF] = KUBELET

    origins = []
    for path, fault in damaged.items():
        if path in shared:
            origins.append(_shared_key(place, fault, shared[path]))
        elif fault.kind == "manifest":
            origins.append(_manifest(place, fault))
        elif fault.kind == "runtime file":
            origins.append(_runtime_config(place, fault))
        elif path == kubelet.CONFIG:
            origins.append(_kubelet_config(place, fault))
        elif path not in issued:
            origins.append(Origin(fault=fault, text="kubeadm did not write it"))
    written = {origin.fault.name for origin in origins if origin.is_found}
    lost = damaged.keys() - written
    return origins + [_issued(place, fault, issued[path], lost) for path, fault in damaged.items() if path in issued]


def _shares_a_key(host: Connection, other: Connection, pki: str) -> bool:
    """Return whether two hosts are known to be of one cluster. A reinstalled host may have founded its own."""
    paths = [f"{pki}/{public}" for public, _ in _PAIRS]
    return any(_public_keys(_read(host, path)) & _public_keys(_read(other, path)) for path in paths)


def _manifest(place: _Place, fault: NodeFault) -> Origin:
    name = Path(fault.name).stem
    pod = f"{name}-{place.node}"
    if not (mirror := place.stored.find("pods", pod)):
        return Origin(fault=fault, text=f"no db has a readable mirror pod {pod}")
    content = stored_settings.manifest_of(mirror, name)
    if problem := start_problem(place.host, fault.name, content, lambda: locating.search_data_dirs(place.host)):
        return Origin(fault=fault, text=problem)
    return Origin(fault=fault, text=f"from the mirror pod {pod}", content=content)


def start_problem(host: Connection, path: str, content: bytes, data_dirs: Callable[[], Sequence[str]]) -> str:
    """Return why kubelet must not be given a manifest, or an empty string. ``data_dirs`` searches the host."""
    try:
        etcd = manifest.read(content, path)
    except RequorumError as err:
        return f"its mirror pod is not supported: {err.message}"
    if etcd is None:
        return ""
    data_dir = etcd.settings.get("data-dir", "")
    if len({host.call(files.resolve, Path(it)) for it in (data_dir, *data_dirs())}) > 1:
        return f"its mirror pod uses {data_dir}, but the lost file may have named another data dir on the host"
    wal_dir = etcd.settings.get("wal-dir") or f"{data_dir}/member/wal"
    has_wal = any(map(waldir.SEGMENT_NAME.fullmatch, host.call(files.list_dir, Path(wal_dir))))
    return "" if has_wal else f"{wal_dir} has no WAL, so etcd could start an empty cluster"


def _kubelet_config(place: _Place, fault: NodeFault) -> Origin:
    """Take the configuration from where ``kubeadm upgrade node`` does. Before 1.24, its name ends with the version."""
    minor = ".".join(kubeadm.find_program(place.host)[1].removeprefix("v").split(".")[:2])
    for name in ("kubelet-config", f"kubelet-config-{minor}"):
        if config := place.stored.config_map(name, "kubelet"):
            # Since 1.34, kubeadm adds each host's own socket to the stored configuration.
            if own := place.host.call(node_files.read_runtime_endpoint, f"{kubelet.ROOT}/instance-config.yaml"):
                config = config.replace('containerRuntimeEndpoint: ""', f"containerRuntimeEndpoint: {own}")
            return Origin(fault=fault, text=f"from the ConfigMap {name}", content=config.encode())
    return Origin(fault=fault, text="no db has a readable ConfigMap kubelet-config")


def _runtime_config(place: _Place, fault: NodeFault) -> Origin:
    for other in place.others:
        if not other.call(node_files.check_runtime_config, fault.name) and (content := _read(other, fault.name)):
            return Origin(fault=fault, text=f"from {other.name}", content=content)
    implied = place.host.call(containerd_state.infer_settings, place.runtime_root) if place.runtime_root else None
    if implied is None:
        return Origin(fault=fault, text="there is no intact copy")
    # Every containerd from 1.3 on reads version 2. A JSON string or boolean is also valid TOML.
    cri = 'plugins."io.containerd.grpc.v1.cri"'
    lines = (
        "version = 2",
        f"root = {json.dumps(place.runtime_root)}",
        f"[{cri}]",
        f"sandbox_image = {json.dumps(implied.sandbox_image)}",
        f"restrict_oom_score_adj = {json.dumps(implied.is_confined)}",
        f"[{cri}.cni]",
        f"bin_dir = {json.dumps(implied.cni_bin_dir)}",
        f"[{cri}.containerd]",
        f"snapshotter = {json.dumps(implied.snapshotter)}",
        f"[{cri}.containerd.runtimes.runc]",
        'runtime_type = "io.containerd.runc.v2"',
        f"[{cri}.containerd.runtimes.runc.options]",
        f"SystemdCgroup = {json.dumps(_cgroup_driver(place) == 'systemd')}",
    )
    text = "from the host's images and kubelet's cgroup driver; add any registry settings and further runtimes again"
    return Origin(fault=fault, text=text, content="".join(f"{line}\n" for line in lines).encode())


def _cgroup_driver(place: _Place) -> str:
    """Return kubelet's driver. If its configuration is lost too, it gets the stored one."""
    if place.host.call(node_files.is_damaged, kubelet.CONFIG):
        return "systemd" if "cgroupDriver: systemd" in place.stored.config_map("kubelet-config", "kubelet") else ""
    return kubelet.read(place.host).cgroup_driver


def _shared_key(place: _Place, fault: NodeFault, pair: tuple[str, str]) -> Origin:
    name = fault.name.removeprefix(f"{place.setup.pki}/")
    (other_half,) = (f"{place.setup.pki}/{it}" for it in pair if it != name)
    surviving = _read(place.host, other_half)
    for text, content in _copies(place, fault.name, name, surviving):
        if fits(content, surviving):
            return Origin(fault=fault, text=text, content=content)
    if name == "sa.key" and place.is_alone and _public_keys(surviving):
        return _new_service_account_key(fault, other_half, surviving)
    remedy = "" if name.startswith("sa.") else ", and without a backup the CA must be replaced"
    return Origin(fault=fault, text=f"there is no intact copy{remedy}")


def _new_service_account_key(fault: NodeFault, public_path: str, old_public: bytes) -> Origin:
    """The API server accepts every key in its file of public keys, so the tokens that exist stay valid."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    private = key.private_bytes(_PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    public = key.public_key().public_bytes(_PEM, _PUBLIC) + old_public
    text = "from a new key, which is added to sa.pub"
    return Origin(fault=fault, text=text, content=private, first=((public_path, public),))


def fits(copy: bytes, other_half: bytes) -> bool:
    """Return whether a certificate or key is intact, and belongs to the other half of its pair unless that is lost."""
    keys, expected = _public_keys(copy), _public_keys(other_half)
    return bool(keys & expected if expected else keys)


def _copies(place: _Place, path: str, name: str, other_half: bytes) -> Iterator[tuple[str, bytes]]:
    for other in place.others:
        yield f"from {other.name}", _read(other, path)
    if name == "sa.pub":
        yield "from sa.key", b"".join(_public_keys(other_half))
    if name in _PUBLISHED:
        config_map = "extension-apiserver-authentication"
        yield f"from the ConfigMap {config_map}", place.stored.config_map(config_map, _PUBLISHED[name]).encode()


def _public_keys(pem: bytes) -> set[bytes]:
    """Return the public keys in a file of certificates, a private key or a public key. A damaged file has none."""
    try:
        if b"CERTIFICATE-----" in pem:
            return {it.public_key().public_bytes(_PEM, _PUBLIC) for it in x509.load_pem_x509_certificates(pem)}
        if b"PRIVATE KEY-----" in pem:
            return {serialization.load_pem_private_key(pem, None).public_key().public_bytes(_PEM, _PUBLIC)}
        return {serialization.load_pem_public_key(pem).public_bytes(_PEM, _PUBLIC)}
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return set()


def _read(host: Connection, path: str) -> bytes:
    with contextlib.suppress(OSError):
        return host.call(files.read_file, Path(path))
    return b""


def _issued(place: _Place, fault: NodeFault, name: str, lost: set[str]) -> Origin:
    if Setup(version=kubeadm.find_program(place.host)[1]).minor < kubeadm.OLDEST_MINOR:
        return Origin(fault=fault, text=f"the host has no kubeadm 1.{kubeadm.OLDEST_MINOR} or later")
    for path in (f"{place.setup.ca_of(name)}.{suffix}" for suffix in ("crt", "key")):
        if path in lost or not place.host.call(files.check_exists, Path(path)):
            return Origin(fault=fault, text=f"kubeadm cannot sign it without {path}")
    if name in SERVING and place.setup.files_of(name)[0] in lost and not place.stored.cluster_configuration():
        return Origin(fault=fault, text="no db has a readable ConfigMap kubeadm-config, which lists its names")
    return Origin(
        fault=fault, text=f"from kubeadm{', with the other half of its pair' * (name in CERTIFICATES)}", issued=name
    )
