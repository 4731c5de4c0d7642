"""How to renew each kind of certificate. ``kubeadm certs renew all`` covers neither a CA nor kubelet's own certificate."""

import re
from pathlib import PurePosixPath

from requorum.evidence.model import MemberConfig, MemberEvidence

KUBEADM = "kubeadm certs renew all; then restart the control plane's pods"
ETCD = "kubeadm certs renew all; Kubespray: cluster.yml -e force_etcd_cert_refresh=true"
AUTHORITY = "kubeadm does not renew a CA: issue a new CA certificate and distribute it to all servers and clients"
KUBELET = (
    "kubelet renews this itself if rotateCertificates is on: check its log and its pending CSRs; once it has expired, "
    "the node needs a new kubelet.conf"
)
EMBEDDED = "kubeadm does not renew this: point kubelet.conf at /var/lib/kubelet/pki/kubelet-client-current.pem"
OTHER = "kubeadm does not manage this file: use the tool that issued it"

_BY_NAME = {
    r"(.*[-_])?ca\.(crt|pem)": AUTHORITY,
    r"kubelet-client-current\.pem": KUBELET,
    r"kubelet\.conf": EMBEDDED,
    r"(apiserver(-(kubelet|etcd)-client)?|front-proxy-client)\.crt|(admin|controller-manager|scheduler)\.conf": KUBEADM,
}


def for_kubernetes(path: str) -> str:
    """Return the advice for a file that has the name that kubeadm or kubelet gave it."""
    name = PurePosixPath(path).name
    return next((advice for pattern, advice in _BY_NAME.items() if re.fullmatch(pattern, name)), OTHER)


def for_etcd(path: str, member: MemberEvidence) -> str:
    """Return the advice for one of a member's certificates."""
    config = member.config
    trusted = isinstance(config, MemberConfig) and path in (config.ca, config.peer and config.peer.ca)
    return AUTHORITY if trusted or for_kubernetes(path) is AUTHORITY else ETCD
