"""Renewal advice for each kind of certificate. ``kubeadm certs renew all`` skips CAs and kubelet's certificate."""

import re
from pathlib import PurePosixPath

from requorum.evidence.model import MemberEvidence

KUBEADM = "run `kubeadm certs renew all`, then restart the control-plane pods"
ETCD = "run `kubeadm certs renew all`, or run Kubespray's cluster.yml with `-e force_etcd_cert_refresh=true`"
AUTHORITY = "kubeadm does not renew a CA: issue a new CA certificate and distribute it to all servers and clients"
KUBELET = (
    "kubelet renews this certificate itself if rotateCertificates is enabled, so check its log and pending "
    "CSRs; if the certificate has expired, the node needs a new kubelet.conf"
)
EMBEDDED = (
    "kubeadm does not renew this certificate; point kubelet.conf at /var/lib/kubelet/pki/kubelet-client-current.pem"
)
OTHER = "kubeadm does not manage this certificate; renew it with the tool that issued it"
MISSING = "put the file back; a backup that was taken with `include_secrets` has it"

_BY_NAME = {
    r"(.*[-_])?ca\.(crt|pem)": AUTHORITY,
    r"kubelet-client-current\.pem": KUBELET,
    r"kubelet\.conf": EMBEDDED,
    r"(apiserver(-(kubelet|etcd)-client)?|front-proxy-client)\.crt|(admin|controller-manager|scheduler)\.conf": KUBEADM,
}


def kubernetes_advice(path: str) -> str:
    """Return renewal advice for a Kubernetes certificate, based on the file names that kubeadm and kubelet use."""
    name = PurePosixPath(path).name
    return next((advice for pattern, advice in _BY_NAME.items() if re.fullmatch(pattern, name)), OTHER)


def etcd_advice(path: str, member: MemberEvidence) -> str:
    """Return renewal advice for one of an etcd member's certificates."""
    config = member.known_config
    is_ca = config is not None and path in (config.ca, config.peer and config.peer.ca)
    return AUTHORITY if is_ca or kubernetes_advice(path) is AUTHORITY else ETCD
