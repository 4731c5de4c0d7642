"""Renewal advice for each kind of certificate. ``kubeadm certs renew all`` skips CAs and kubelet's certificate."""

import re
from collections.abc import Sequence

from requorum.evidence.model import Certificate, MemberEvidence
from requorum.shellwords import AND, Syntax, join

KUBEADM = "run `kubeadm certs renew all`, then restart the control-plane pods"
KUBESPRAY = "run Kubespray's cluster.yml with `-e force_etcd_cert_refresh=true`"
AUTHORITY = "kubeadm does not renew a CA: issue a new CA certificate and distribute it to all servers and clients"
KUBELET = (
    "kubelet renews this certificate itself if rotateCertificates is enabled, so check its log and pending "
    "CSRs; if the certificate has expired, the node needs a new kubelet.conf"
)
EMBEDDED = (
    "kubeadm does not renew this certificate; point kubelet.conf at /var/lib/kubelet/pki/kubelet-client-current.pem"
)
OTHER = "kubeadm does not manage this certificate; renew it with the tool that issued it"
REPAIR = "run `requorum recover --renew-certificates`"
MISSING = "put the file back; a backup that was taken with `include_secrets` has it"

_KUBEADM_DIRECTORY = "/etc/kubernetes/pki/"
_KUBESPRAY_DIRECTORY = "/etc/ssl/etcd/ssl/"
_BY_NAME = {
    r"(.*[-_])?ca\.(crt|pem)": AUTHORITY,
    r"kubelet-client-current\.pem": KUBELET,
    r"kubelet\.conf": EMBEDDED,
    r"(apiserver(-(kubelet|etcd)-client)?|front-proxy-client)\.crt|(admin|controller-manager|scheduler)\.conf": KUBEADM,
}


def file_name(path: str) -> str:
    """Return the last part of a path."""
    return path.rpartition("/")[2]


def kubernetes_advice(path: str) -> str:
    """Return renewal advice for a Kubernetes certificate, based on the file names that kubeadm and kubelet use."""
    name = file_name(path)
    return next((advice for pattern, advice in _BY_NAME.items() if re.fullmatch(pattern, name)), OTHER)


def etcd_advice(certificate: Certificate, member: MemberEvidence) -> str:
    """Return renewal advice for one of an etcd member's certificates."""
    config = member.known_config
    is_ca = config is not None and certificate.path in (config.ca, config.peer and config.peer.ca)
    if is_ca or kubernetes_advice(certificate.path) is AUTHORITY:
        return AUTHORITY
    if member.start.kubeadm and certificate.path.startswith(_KUBEADM_DIRECTORY):
        is_serving = member.status and member.status.leader
        return f"on {member.host}, {KUBEADM}" if is_serving else REPAIR
    return _signing_advice(certificate, member, certificate.names)


def reissue_advice(certificate: Certificate, member: MemberEvidence, missing: Sequence[str]) -> str:
    """Return how to get a certificate that also covers the ``missing`` names and addresses."""
    if member.start.kubeadm and certificate.path.startswith(_KUBEADM_DIRECTORY):
        return f"run `{join(['requorum', 'recover', '--change-address', f'{member.host}={missing[0]}'])}`"
    return _signing_advice(certificate, member, [*certificate.names, *missing])


def _signing_advice(certificate: Certificate, member: MemberEvidence, names: Sequence[str]) -> str:
    """Return the OpenSSL commands that sign a certificate again, if its key and its CA's key are on the host."""
    config, path = member.known_config, certificate.path
    signed_by = (
        {}
        if config is None
        else {
            config.cert: (config.key, config.ca),
            config.server_certificate: (config.server_key, config.ca),
            **({config.peer.cert: (config.peer.key, config.peer.ca)} if config.peer else {}),
        }
    )
    key, ca = signed_by.get(path, ("", ""))
    ca_key = dict(member.start.ca_keys).get(ca)
    if not (key and ca_key):
        issuer = KUBESPRAY if path.startswith(_KUBESPRAY_DIRECTORY) else "use the tool that issued it"
        return f"replace {path} on {member.host} with one for {', '.join(names) or certificate.subject}: {issuer}"
    alternatives = ",".join(f"{'IP' if re.fullmatch(r'[0-9.]+|.*:.*', name) else 'DNS'}:{name}" for name in names)
    extensions = ["extendedKeyUsage=serverAuth,clientAuth", *([f"subjectAltName={alternatives}"] if names else [])]
    request, new = f"{path}.csr", f"{path}.new"
    signer = ["-CA", ca, "-CAkey", ca_key, "-CAcreateserial", "-days", "365", "-extfile", "/dev/stdin"]
    commands = (
        join(["openssl", "x509", "-x509toreq", "-in", path, "-signkey", key, "-out", request]),
        join(
            [
                "printf",
                r"%s\n",
                *extensions,
                Syntax("|"),
                "openssl",
                "x509",
                "-req",
                "-in",
                request,
                *signer,
                "-out",
                new,
            ]
        ),
        join(["cp", "-p", path, f"{path}.old", AND, "cp", new, path]),
    )
    return f"on {member.host}, run `{' && '.join(commands)}`"
