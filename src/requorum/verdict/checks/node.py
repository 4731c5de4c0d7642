"""Report the broken links between a host's container runtime and its Node.

A finding is a danger only if etcd's own pod is certain to fail on it.
"""

from collections.abc import Iterator
from typing import get_args

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import AND, INTO, Syntax, join
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Survey, traits_of
from requorum.survey.evidence.node import REGENERATED, FaultKind, NodeFault
from requorum.verdict.codes import FindingCode
from requorum.verdict.explain import renewal
from requorum.verdict.model import Finding, Level

REPAIR = Hint("run ", suggest("recover", "--repair-files"))
REGENERATE = Hint("run ", suggest("regenerate"))
_MODULES_FILE = "/etc/modules-load.d/kubernetes.conf"
_SYSCTL_FILE = "/etc/sysctl.d/99-zz-kubelet.conf"
_CODES: dict[FaultKind, tuple[FindingCode, str]] = {
    "runtime db": ("runtime-db-damaged", "containerd's db {name} {problem}; this is not etcd's db"),
    "runtime file": ("runtime-file-damaged", "containerd's configuration {name} {problem}"),
    "runtime setting": ("runtime-cri-disabled", "containerd's configuration {name} {problem}, which kubelet needs"),
    "runtime down": ("node-daemon-down", "{name} {problem}"),
    "kubelet state": ("kubelet-state-damaged", "kubelet's file {name} {problem}"),
    "kubelet certificate": ("kubelet-certificate-damaged", "kubelet's client certificate {name} {problem}"),
    "kubelet file": ("kubelet-file-damaged", "kubelet's file {name} {problem}"),
    "resolver": ("resolver-missing", "kubelet's DNS file {name} {problem}, so it cannot create any pod"),
    "sysctl": ("sysctl-rejected", "{name} {problem}, but with protectKernelDefaults, kubelet requires {wanted}"),
    "kubelet down": ("node-daemon-down", "{name} {problem}"),
    "image files": ("image-damaged", "an unpacked image is damaged: {name} {problem}"),
    "image missing": ("image-damaged", "the image {name} {problem}, and kubelet has not pulled it"),
    "manifest": ("manifest-damaged", "the manifest {name} {problem}, so kubelet does not start its pod"),
    "component file": ("control-plane-file-damaged", "the control plane's file {name} {problem}"),
    "api server": ("control-plane-pod-down", "{name} {problem}"),
    "endpoint name": ("api-endpoint-unresolved", "the API endpoint's name {name} {problem}"),
    "endpoint": ("api-endpoint-down", "the API endpoint {name} {problem}"),
    "component down": ("control-plane-pod-down", "{name} {problem}"),
    "host name": ("node-name-changed", "kubelet's node name is now {name}, but its certificate is for {wanted}"),
    "node": ("node-not-ready", "the Node {name} {problem}"),
    "module": ("module-missing", "the kernel module {name} {problem}"),
}
"""Each kind's code and text."""
CHAIN: tuple[FindingCode, ...] = tuple(dict.fromkeys(_CODES[kind][0] for kind in get_args(FaultKind)))
"""The codes, in the order of the links."""
SYMPTOMS: tuple[FindingCode, ...] = (
    "node-daemon-down",
    "control-plane-pod-down",
    "api-endpoint-down",
    "node-not-ready",
)
"""The findings that show that a link is broken, but not why."""
REPAIRED: tuple[FindingCode, ...] = ("runtime-db-damaged", "kubelet-state-damaged", "image-damaged")
"""The findings that ``--repair-files`` removes."""
WRITTEN_AGAIN: tuple[FindingCode, ...] = tuple(_CODES[kind][0] for kind in REGENERATED)
"""The findings that ``requorum regenerate`` is for."""


def findings(survey: Survey) -> Iterator[Finding]:
    """Yield the findings about every host's links."""
    for host in survey.hosts:
        if host.node is None:
            continue
        member = next((member for member in survey.members if member.host == host.name), None)
        runs_etcd = member is not None and traits_of(member.known_deployment).needs_kubelet
        subject = member.name if member and runs_etcd else host.name
        of_etcd = {certificate.path for certificate in member.certificates if certificate.fault} if member else ()
        for fault in host.node.faults:
            if fault.name in of_etcd:
                continue  # the start check of the certificates reports it
            code, text = _CODES[fault.kind]
            level: Level = "danger" if fault.certain and runs_etcd else "warning"
            if code in SYMPTOMS and host.node.starting:
                level, text = "info", f"{text}; kubelet has only just started"
            text = text.format(name=fault.name, problem=fault.problem, wanted=fault.wanted)
            yield Finding(code=code, level=level, subject=subject, text=text, fix=_fix(host, member, fault))
        if host.node.unexamined:
            text = f"not examined: {'; '.join(host.node.unexamined)}"
            yield Finding(code="links-not-examined", level="info", subject=subject, text=text)


def _fix(host: HostEvidence, member: MemberEvidence | None, fault: NodeFault) -> str | Hint:
    if _CODES[fault.kind][0] in REPAIRED:
        return REPAIR
    if fault.kind == "kubelet certificate":
        return renewal.REPAIR if member and member.start.kubeadm else f"on {host.name}, issue a new one for kubelet"
    if fault.kind == "runtime setting" and host.node and host.node.containerd:
        edit = ["sed", "-i.bak", "-E", '/^disabled_plugins/s/"[a-z0-9.]*cri",?//', fault.name]
        return f"on {host.name}, run `{join([*edit, AND, 'systemctl', 'restart', host.node.containerd.unit])}`"
    if fault.kind == "resolver" and fault.wanted.startswith("/run/systemd/resolve/"):
        return f"on {host.name}, run `systemctl enable --now systemd-resolved`, or set another resolvConf for kubelet"
    if fault.kind == "resolver":
        return f"on {host.name}, put {fault.wanted} back, or set another resolvConf for kubelet"
    if fault.kind == "sysctl":
        now = join(["printf", r"%s\n", fault.wanted, INTO, f"/proc/sys/{fault.name.replace('.', '/')}"])
        at_boot = join(["printf", r"%s\n", f"{fault.name}={fault.wanted}", Syntax(">>"), _SYSCTL_FILE])
        return f"on {host.name}, run `{now} && {at_boot}`, and remove any setting that overrides it at boot"
    if fault.kind == "host name":
        rename = join(["printf", r"%s\n", fault.wanted, INTO, "/etc/hostname", AND, "hostname", "-F", "/etc/hostname"])
        return (
            f"on {host.name}, run `{rename} && systemctl restart kubelet`; keep cloud-init or DHCP from renaming the "
            "host, and correct any --hostname-override"
        )
    if fault.kind in REGENERATED:
        return REGENERATE
    if fault.kind == "module":
        load = join(["modprobe", fault.name, AND, "printf", r"%s\n", fault.name, Syntax(">>"), _MODULES_FILE])
        return f"on {host.name}, run `{load}`"
    if fault.kind == "endpoint name" and fault.wanted:
        add = join(["sed", "-i", f"1i {fault.wanted} {fault.name}", "/etc/hosts"])  # the first line for a name wins
        return (
            f"on {host.name}, run `{add}` to use its own API server; keep cloud-init from rewriting that file, or "
            "repair the name and remove the line"
        )
    if fault.kind in ("endpoint", "endpoint name"):
        return "check the load balancer, virtual IP or DNS name of the control plane"
    if fault.kind in ("api server", "component down"):
        logs = ["find", "/var/log/pods", "-path", f"*_{fault.name}*.log", "-exec", "tail", "{}", "+"]
        return f"on {host.name}, read its log with `{join(logs)}`"
    unit = fault.name if fault.kind == "runtime down" else "kubelet"
    return f"on {host.name}, read the log with `{join(['journalctl', '-u', unit, '-n', '50'])}`"


def damaged_files(survey: Survey) -> dict[str, list[NodeFault]]:
    """Return the files that ``requorum regenerate`` is for, by host."""
    found = {
        it.name: [fault for fault in it.node.faults if fault.kind in REGENERATED] for it in survey.hosts if it.node
    }
    return {host: faults for host, faults in found.items() if faults}


def files_stop_etcd(survey: Survey) -> bool:
    """Return whether one of those files keeps a member from starting."""
    damaged = damaged_files(survey)
    for member in survey.members:
        certificates = {certificate.path for certificate in member.certificates}
        for fault in damaged.get(member.host, ()):
            if fault.kind in ("runtime file", "kubelet file") or fault.name in certificates:
                return True
            if fault.kind == "manifest" and member.known_config is None:
                return True
    return False


def registered_name(host: HostEvidence, current: str) -> str:
    """Return the name under which a host is in the cluster, even if a boot has given kubelet another."""
    faults = host.node.faults if host.node else ()
    return next((fault.wanted for fault in faults if fault.kind == "host name"), current)
