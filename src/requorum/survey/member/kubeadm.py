"""Inspect what kubeadm has installed on a host. Only a repair needs this, so a survey does not do it."""

import contextlib
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from requorum.deployments import kubelet, parked_manifests
from requorum.deployments.controlplane import pods
from requorum.deployments.controlplane.programs import API_SERVER, Launch
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, files, kubeadm_files, net
from requorum.survey.evidence.kubeadm import (
    CERTIFICATES,
    KUBECONFIGS,
    KUBELET,
    KUBELET_CONF,
    ROOT,
    Installation,
    Issued,
    Obstacle,
    Setup,
    addresses_in,
)
from requorum.survey.evidence.model import Certificate, HostEvidence, MemberEvidence, traits_of
from requorum.survey.member import tls

OLDEST_MINOR = 22
"""The first kubeadm that reads the v1beta3 configuration."""
_ANNOTATION = b"kubeadm.kubernetes.io/"
"""kubeadm records the advertised address in such an annotation, in the manifests of etcd and the API server."""
_KUBELET_SETTINGS = (
    "/etc/default/kubelet",
    "/etc/sysconfig/kubelet",
    f"{ROOT}/kubelet.env",
    f"{ROOT}/kubelet-config.yaml",
)
"""The packages' files for extra flags, and Kubespray's."""
_OTHERS = ("/etc/hosts", "/root/.kube/config", "/etc/haproxy/haproxy.cfg", "/etc/keepalived/keepalived.conf")
_ALGORITHMS = {256: "ECDSA-P256", 384: "ECDSA-P384", 3072: "RSA-3072", 4096: "RSA-4096"}


def inspect(host: Connection, evidence: HostEvidence, member: MemberEvidence | None) -> Installation:
    """Return the state of kubeadm's files on a host. ``member`` is the etcd member there, if any."""
    deployment = member.known_deployment if member else None
    etcd = [manifest] if (manifest := traits_of(deployment).manifest) else []
    manifests = [*etcd, *(pod.manifest for pod in evidence.pods)]
    if not any(_ANNOTATION in parked_manifests.read(host, Path(path)) for path in manifests):
        return Installation(host=host.name, obstacle="other-installer", clock=host.call(net.read_clock))
    node = kubelet.read(host)
    server = next((pods.read_launch(host, pod) for pod in evidence.pods if pod.program == API_SERVER), Launch())
    addresses = _local_addresses(host)
    advertised = addresses_in(f"{server.flag('advertise-address')} {node.node_ip}")
    setup = _read_setup(host, node, server, member)
    setup = replace(setup, address=next(iter((*advertised, *addresses)), ""))
    obstacle: Obstacle = "no-kubeadm" if not setup.version else "old-kubeadm" if setup.minor < OLDEST_MINOR else ""
    drop_ins = [path for path in node.unit.drop_ins if path.startswith("/etc/")]
    settings = (f"{node.root}/kubeadm-flags.env", kubelet.CONFIG, *_KUBELET_SETTINGS, *drop_ins)
    other_pods = {str(node.manifest_dir / name) for name in host.call(files.list_dir, node.manifest_dir)}
    return Installation(
        host=host.name,
        obstacle=obstacle,
        setup=setup,
        clock=host.call(net.read_clock),
        addresses=addresses,
        advertised=advertised,
        issued=tuple(
            filter(None, (_read_issued(host, setup, name) for name in (*CERTIFICATES, *KUBECONFIGS, KUBELET)))
        ),
        manifests={path: addresses_in(parked_manifests.read(host, Path(path)).decode("latin-1")) for path in manifests},
        settings=_addresses_by_file(host, settings),
        kubeconfigs=_addresses_by_file(host, (*(f"{ROOT}/{name}" for name in KUBECONFIGS), KUBELET_CONF)),
        others=_addresses_by_file(host, (*_OTHERS, *sorted(other_pods - {*manifests}))),
    )


def _local_addresses(host: Connection) -> tuple[str, ...]:
    listing = machine.output_or_empty(host, "ip", "-o", "address", "show", "scope", "global")
    return tuple(re.findall(r"\binet6? ([0-9a-f.:]+)", listing))


def find_program(host: Connection) -> tuple[str, str]:
    """Return the path and the version of a host's kubeadm. Each is empty if it is unknown."""
    program = host.call(commands.find_executable, "kubeadm", cri.SEARCH_DIRS)
    output = machine.output_or_empty(host, str(program), "version", "-o", "short") if program else ""
    version = re.match(r"v1\.\d{1,3}\.\d{1,3}", output)
    return str(program or ""), version[0] if version else ""


def _read_setup(host: Connection, node: kubelet.Kubelet, server: Launch, member: MemberEvidence | None) -> Setup:
    program, version = find_program(host)
    # --client-ca-file often names a bundle in another place, but the serving certificate is rarely moved.
    serving = server.host_path(server.flag("tls-cert-file"))
    etcd_ca = member.known_config.ca if member and member.known_config else ""
    pki = f"{ROOT}/pki"
    if serving.endswith("/apiserver.crt"):
        pki = serving.removesuffix("/apiserver.crt")
    elif etcd_ca.endswith("/etcd/ca.crt"):
        pki = etcd_ca.removesuffix("/etcd/ca.crt")
    pem = ""
    with contextlib.suppress(FileNotFoundError):
        pem = host.call(kubeadm_files.read_certificate_path, Path(KUBELET_CONF))
    setup = Setup(
        program=program,
        version=version,
        pki=pki,
        node=node.node,
        socket=node.socket,
        service_subnet=server.flag("service-cluster-ip-range"),
        kubelet_pem=pem if pem.endswith("-current.pem") else f"{node.cert_dir}/kubelet-client-current.pem",
    )
    return replace(setup, algorithm=_read_algorithm(host, setup))


def _read_algorithm(host: Connection, setup: Setup) -> str:
    loaded = (_load(host, setup.files_of(name)[0]) for name in CERTIFICATES)
    key = next((certificate.public_key() for certificate in loaded if certificate), None)
    return _ALGORITHMS.get(key.key_size, "") if isinstance(key, (rsa.RSAPublicKey, ec.EllipticCurvePublicKey)) else ""


def _load(host: Connection, path: str) -> x509.Certificate | None:
    try:
        return x509.load_pem_x509_certificate(host.call(kubeadm_files.read_certificate, Path(path)).encode())
    except (FileNotFoundError, ValueError):
        return None


def _describe(path: str, certificate: x509.Certificate | None) -> Certificate:
    if certificate is None:
        return Certificate(path=path, fault="missing or damaged")
    return tls.parse(path, certificate.public_bytes(Encoding.PEM))


def _read_issued(host: Connection, setup: Setup, name: str) -> Issued | None:
    """Return one of kubeadm's certificates, or None if the host does not use it."""
    # kubelet needs both its current certificate and one that is embedded in kubelet.conf to be valid.
    paths = setup.files_of(name)[: 2 if name == KUBELET else 1]
    found = {path: certificate for path in paths if (certificate := _load(host, path))}
    path = min(found, key=lambda path: found[path].not_valid_after_utc, default=paths[0])
    if not found and not (name == KUBELET and _uses_current_pem(host, setup)):
        return None
    ca_path = setup.ca_of(name)
    ca = _load(host, f"{ca_path}.crt")
    return Issued(
        name=name,
        certificate=_describe(path, found.get(path)),
        ca=_describe(f"{ca_path}.crt", ca),
        has_ca_key=host.call(files.read_size_or_zero, Path(f"{ca_path}.key")) > 0,
        foreign=bool(found and ca and not _is_issued_by(found[path], ca)),
    )


def _uses_current_pem(host: Connection, setup: Setup) -> bool:
    try:
        return host.call(kubeadm_files.read_certificate_path, Path(KUBELET_CONF)) == setup.kubelet_pem
    except FileNotFoundError:
        return False


def _is_issued_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except (InvalidSignature, TypeError, ValueError):
        return False
    return True


def _addresses_by_file(host: Connection, paths: Iterable[str]) -> dict[str, tuple[str, ...]]:
    found = {}
    for path in paths:
        with contextlib.suppress(OSError):  # most hosts have only a few of these files
            found[path] = host.call(kubeadm_files.find_addresses, Path(path))
    return found
