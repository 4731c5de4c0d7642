"""Renewal advice for each kind of certificate. ``kubeadm certs renew all`` skips CAs and kubelet's certificate."""

import re
from collections.abc import Sequence

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import AND, PIPE, join
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.model import Certificate, MemberConfig, MemberEvidence

KUBEADM = "run `kubeadm certs renew all`, then restart the control-plane pods"
KUBESPRAY = "run Kubespray's `ansible-playbook -b cluster.yml --tags etcd-secrets -e force_etcd_cert_refresh=true`"
AUTHORITY = "kubeadm does not renew a CA: issue a new CA certificate and distribute it to all servers and clients"
KUBELET = (
    "kubelet renews this certificate itself if rotateCertificates is enabled, so check its log and pending "
    "CSRs; if the certificate has expired, the node needs a new kubelet.conf"
)
EMBEDDED = (
    "kubeadm does not renew this certificate; point kubelet.conf at /var/lib/kubelet/pki/kubelet-client-current.pem"
)
OTHER = "kubeadm does not manage this certificate; renew it with the tool that issued it"
REPAIR = Hint("run ", suggest("recover", "--renew-certificates"))
MISSING = "put the file back; a backup that was taken with `include_secrets` has it"

_CA_KEY = "CA_KEY"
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


def etcd_advice(certificate: Certificate, member: MemberEvidence, *, template: bool = False) -> str | Hint:
    """Return renewal advice for one of an etcd member's certificates. See :func:`signing_advice` for ``template``."""
    config = member.known_config
    if issuer := advice_for(member).issuer:
        return f"replace {certificate.path}: {issuer}"
    is_ca = config is not None and certificate.path in (config.ca, config.peer and config.peer.ca)
    if is_ca or kubernetes_advice(certificate.path) is AUTHORITY:
        return AUTHORITY
    if member.start.kubeadm and certificate.path.startswith(_KUBEADM_DIRECTORY):
        is_serving = member.known_live and member.known_live.leader
        return f"on {member.host}, {KUBEADM}" if is_serving else REPAIR
    return signing_advice(certificate, member, certificate.names, template=template)


def reissue_advice(certificate: Certificate, member: MemberEvidence, missing: Sequence[str]) -> str | Hint:
    """Return how to get a certificate that also covers the ``missing`` names and addresses."""
    if member.start.kubeadm and certificate.path.startswith(_KUBEADM_DIRECTORY):
        return Hint("run ", suggest("recover", "--change-address", f"{member.host}={missing[0]}"))
    return signing_advice(certificate, member, [*certificate.names, *missing])


def signing_advice(
    certificate: Certificate, member: MemberEvidence, names: Sequence[str], *, template: bool = False
) -> str:
    """Return how to sign a certificate again for ``names``.

    With OpenSSL and the CA's key on the host, that is a command. Otherwise, it is one with a blank only as a ``template``.
    """
    path = certificate.path
    if issuer := advice_for(member).issuer:
        return f"replace {path} with one for {', '.join(names) or certificate.subject}: {issuer}"
    key, ca = _key_and_ca(member.known_config, path)
    from_kubespray = path.startswith(_KUBESPRAY_DIRECTORY)
    ca_key = dict(member.start.ca_keys).get(ca, _CA_KEY if template and not from_kubespray else "")
    if not (key and ca and ca_key):
        issuer = KUBESPRAY if from_kubespray else "use the tool that issued it"
        return f"replace {path} on {member.host} with one for {', '.join(names) or certificate.subject}: {issuer}"
    extensions = ["extendedKeyUsage=serverAuth,clientAuth", *([alternative_names(names)] if names else [])]
    request, new = f"{path}.csr", f"{path}.new"
    # OpenSSL signs only a request or a self-signed certificate, and a request made this way has no extensions.
    make_request = join(["openssl", "x509", "-x509toreq", "-in", path, "-signkey", key, "-out", request])
    days = str(
        max(round((certificate.not_after - certificate.not_before) / 86400) if certificate.not_before else 0, 365)
    )
    sign = ["openssl", "x509", "-req", "-in", request, "-CA", ca, "-CAkey", ca_key, "-CAcreateserial", "-days", days]
    sign_request = join(["printf", r"%s\n", *extensions, PIPE, *sign, "-extfile", "/dev/stdin", "-out", new])
    install = join(["cp", "-p", path, f"{path}.old", AND, "cp", new, path])
    blank = f", with the path of the CA's private key as {_CA_KEY}" if ca_key == _CA_KEY else ""
    return f"on {member.host}, run `{make_request} && {sign_request} && {install}`{blank}"


def alternative_names(names: Sequence[str]) -> str:
    """Return OpenSSL's extension for some DNS names and addresses."""
    typed = (f"{'IP' if re.fullmatch(r'[0-9.]+|.*:.*', name) else 'DNS'}:{name}" for name in names)
    return f"subjectAltName={','.join(typed)}"


def _key_and_ca(config: MemberConfig | None, path: str) -> tuple[str, str]:
    """Return the paths of a certificate's key and of the CA that must sign it, or empty strings."""
    if config is None:
        return "", ""
    if config.peer and path == config.peer.cert:
        return config.peer.key, config.peer.ca
    return {config.cert: config.key, config.server_certificate: config.server_key}.get(path, ""), config.ca
