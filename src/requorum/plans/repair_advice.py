"""The commands for whatever a repair of a kubeadm host cannot do itself."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason
from requorum.base.messages.suggestion import suggest
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import AND, INTO, Syntax, join, quote
from requorum.survey.evidence.kubeadm import KUBELET_CONF, ROOT, SERVING, HostRepair, Installation, Issued, Move, Repair
from requorum.survey.evidence.model import MemberEvidence
from requorum.verdict.explain import renewal

KUBECTL = ("kubectl", f"--kubeconfig={ROOT}/admin.conf")
_RERUN = "then rerun this command"


@dataclass(frozen=True, slots=True)
class Problem:
    """Why a host cannot be repaired, and what to do instead."""

    host: str
    why: str
    remedy: str | Hint


def sed_script(moves: Mapping[str, str]) -> str:
    """Return a sed script that replaces addresses, except in the names of images."""
    escaped = {old.replace(".", r"\."): new for old, new in moves.items()}
    if moves.keys().isdisjoint(moves.values()):
        commands = [rf"s/\b{old}\b/{new}/g" for old, new in escaped.items()]
    else:  # a new address must not be replaced in its turn
        commands = [rf"s/\b{old}\b/@{number}@/g" for number, old in enumerate(escaped)]
        commands += [f"s/@{number}@/{new}/g" for number, new in enumerate(escaped.values())]
    return ";".join([r"/image\(Repository\)\?[:=]/b", *commands])


def _sed(moves: Mapping[str, str], *paths: str) -> str:
    return join(["sed", "-i", sed_script(moves), *paths])


def not_local(host: Installation, new: str) -> Problem:
    """Describe a new address that the host does not have."""
    option = join(["--change-address", f"{host.host}={host.addresses[0]}"])
    why = f"it does not have the address {new}, only {join_names(host.addresses)}"
    return Problem(host.host, why, f"use `{option}`, or give {host.host} the address {new} first")


def other_family(host: str, new: str) -> Problem:
    """Describe a change between IPv4 and IPv6."""
    why = f"{new} is of another IP version than its old address, and Kubernetes cannot change a cluster's"
    return Problem(host, why, f"give {host} an address of the same IP version as before, {_RERUN} with that one")


def address_without_kubeadm(host: str, member: MemberEvidence | None, old: Sequence[str], new: str) -> Problem:
    """Describe a new address on a host whose etcd or control plane comes from another installer."""
    deployment = member.known_deployment if member else None
    steps: list[str | Hint] = [f"put {new} in the installer's inventory"]
    if deployment and deployment.files and old:
        steps.append(f"on {host}, run `{_sed(dict.fromkeys(old, new), *deployment.files)}`")
    if member:
        for item in member.certificates:
            if {*item.names} & {*old} and new not in item.names:
                steps.append(renewal.signing_advice(item, member, (*item.names, new), template=True))
    steps.append(Hint("then run ", suggest("recover").blocked()))
    return Problem(host, "kubeadm did not install it", join_hints(steps))


def renewal_without_kubeadm(host: str, member: MemberEvidence | None, paths: Sequence[str]) -> Problem:
    """Describe expired certificates that kubeadm did not issue."""
    own = (
        {it.path: renewal.etcd_advice(it, member, template=True) for it in member.certificates if it.path in paths}
        if member
        else {}
    )
    steps = [*dict.fromkeys(own.values())]
    if rest := [path for path in paths if path not in own]:
        steps.append(f"renew {join_names(rest)} with the tool that issued it")
    steps.append(Hint("then run ", suggest("recover").blocked()))
    return Problem(host, f"kubeadm did not issue {join_names(paths)}", join_hints(steps))


def kubeadm_unusable(host: Installation) -> Problem:
    """Describe a host whose kubeadm is missing or too old."""
    if host.obstacle == "no-kubeadm":
        install = "`apt-get install kubeadm` or `dnf install kubeadm`"
        remedy = f"on {host.host}, install kubeadm in the version that `kubelet --version` prints, as with {install}"
        return Problem(host.host, "kubeadm is not installed", f"{remedy}, {_RERUN}")
    renew = "kubeadm certs renew all" if host.setup.minor >= 20 else "kubeadm alpha certs renew all"
    remedy = f"on {host.host}, run `{renew}`, or put a kubeadm of 1.22 or later in /usr/local/sbin, {_RERUN}"
    return Problem(host.host, f"kubeadm {host.setup.version} is too old", remedy)


def clock_ahead(host: str) -> Problem:
    """Describe certificates that have expired only by a wrong clock."""
    remedy = f"on {host}, run `timedatectl set-ntp true` and check the time with `date`, {_RERUN}"
    return Problem(host, "its certificates have expired only because its clock is ahead", remedy)


def ca_missing(host: Installation, item: Issued, names: Sequence[str] = ()) -> Problem:
    """Describe a CA whose certificate or key is not on the host. ``names`` are the certificate's new ones, if any."""
    path = item.ca.path if item.ca.fault else f"{host.setup.ca_of(item.name)}.key"
    copy = join(["scp", "-p", f"HOST:{path}", path])
    remedy = (
        f"on {host.host}, run `{copy}` with a HOST that has the file, {_RERUN}; with an external CA, run "
        f"`{_signing_request(host, item, names or item.certificate.names)}`, and have the result signed"
    )
    return Problem(host.host, f"{path} is missing", remedy)


def _signing_request(host: Installation, item: Issued, names: Sequence[str]) -> str:
    """kubeadm's own requests have only its default names, which lack that of a load balancer."""
    if item.name not in SERVING or not names:
        return "kubeadm certs generate-csr --cert-dir DIR --kubeconfig-dir DIR"
    certificate, key = host.setup.files_of(item.name)
    subject = "/" + "/".join(reversed(item.certificate.subject.split(",")))
    request = ["openssl", "req", "-new", "-key", key, "-subj", subject, "-addext", renewal.alternative_names(names)]
    return join([*request, "-out", f"{certificate.removesuffix('.crt')}.csr"])


def ca_expired(host: Installation, item: Issued) -> Problem:
    """Describe an expired CA. Signing it again with its own key keeps everything that it has issued valid."""
    ca, path = host.setup.ca_of(item.name), item.ca.path
    sign = ["openssl", "x509", "-in", f"{path}.old", "-signkey", f"{ca}.key", "-days", "3650", "-out", path]
    steps = [f"on {host.host}, with OpenSSL installed, run `{join(['cp', '-p', path, f'{path}.old', AND, *sign])}`"]
    if ca == host.setup.ca_of("apiserver"):
        embed = Syntax(f'"s|\\(certificate-authority-data:\\).*|\\1 $(base64 -w0 {quote(path)})|"')
        command = join(["sed", "-i", embed, shellwords.matching(ROOT, "*.conf")])
        steps.append(f"`{command}`; copy {path} to the workers, and run the second command there too")
    return Problem(
        host.host, f"the CA {path} has expired, and requorum never replaces a CA", f"{' and '.join(steps)}, {_RERUN}"
    )


def foreign(host: Installation, item: Issued) -> Problem:
    """Describe a certificate that another CA has signed."""
    path = item.certificate.path
    remedy = f"replace {path} on {host.host} with a new one from the CA that issued it, {_RERUN}"
    return Problem(host.host, f"{path} was not issued by {item.ca.path}", remedy)


def incomplete(subject: str, text: str) -> Reason:
    """Return a warning about something that is left to do by hand."""
    return Reason(code="repair-incomplete", subject=subject, text=text)


def stale_file(host: str, path: str, moves: Sequence[Move]) -> Reason:
    """Warn of a file that is not kubeadm's, and still has an old address."""
    command = _sed({move.old: move.new for move in moves}, path)
    if path == "/root/.kube/config":  # its certificate may have expired too
        command = join(["cp", f"{ROOT}/admin.conf", path])
    old = join_names([move.old for move in moves])
    return incomplete(f"{host}:{path}", f"{path} on {host} still has {old}; after the run, run `{command}` there")


def host_skipped(host: str, repair: Repair) -> Reason:
    """Warn of a host that the run cannot or may not change."""
    steps = [f"`{_sed(repair.new_addresses)} {ROOT}/*.conf {ROOT}/manifests/*.yaml`"] if repair.moves else []
    steps += ["`kubeadm certs renew all`"] if any(item.renewals for item in repair.hosts) else []
    return incomplete(host, f"{host} is not repaired; when it is back, run {' and '.join(steps)} there, and reboot it")


def workers_moved(nodes: Sequence[str], moves: Mapping[str, str]) -> Reason:
    """Warn of the workers that still connect to an old address of the control plane."""
    command = f"{_sed(moves, KUBELET_CONF)} && systemctl restart kubelet"
    text = f"the workers still connect to the old address; on {join_names(nodes)}, run `{command}`"
    return incomplete("workers' address", text)


def proxies_moved(nodes: Sequence[str], moves: Mapping[str, str]) -> Reason:
    """Warn of Kubespray's workers, which by default reach every API server through a proxy of their own."""
    command = f"{_sed(moves, KUBELET_CONF, '/etc/nginx/nginx.conf')} && reboot"
    text = (
        f"the workers' proxies still list the old address; on {join_names(nodes)}, one at a time, run `{command}`; "
        "with HAProxy, the second file is /etc/haproxy/haproxy.cfg"
    )
    return incomplete("workers' address", text)


def shortened(host: HostRepair, names: Sequence[str]) -> Reason:
    """Warn that an old kubeadm cannot keep the end dates of some certificates."""
    text = (
        f"kubeadm {host.setup.version} issues certificates for one year, so {join_names(names)} on {host.host} will "
        "expire earlier than now; to keep their lifetime, first put a kubeadm of 1.31 or later in /usr/local/sbin"
    )
    return incomplete(f"{host.host}:lifetime", text)


def workers_expired(nodes: Sequence[str], host: str) -> Reason:
    """Warn of the workers whose certificates may have expired. With a bootstrap kubeconfig, kubelet requests a new one."""
    config, bootstrap = "cluster-configuration.yaml", f"{ROOT}/bootstrap-kubelet.conf"
    read = [*KUBECTL, "-n", "kube-system", "get", "cm", "kubeadm-config", "-o=jsonpath={.data.ClusterConfiguration}"]
    issue = ["kubeadm", "kubeconfig", "user", "--config", config, "--org", "system:nodes", "--client-name"]
    create = join(["umask", "077", AND, *read, INTO, config, AND, *issue, "system:node:NODE", INTO, "NODE.conf"])
    text = (
        f"kubelet's certificate may have expired on {join_names(nodes)} too; for each NODE that stays NotReady, run "
        f"`{create}` on {host}, move NODE.conf to {bootstrap} on that node, and run `systemctl restart kubelet` "
        "there; delete the file once the node is Ready"
    )
    return incomplete("workers' certificates", text)
