"""Decide whether and how a blank host joins a kubeadm cluster as a control plane host.

kubeadm adds the etcd member itself. Its configuration is described in the Kubernetes documentation, on the pages
"kubeadm Configuration (v1beta4)" and "kubeadm join".
"""

import base64
import json
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.plans import rejoin
from requorum.survey.evidence.kubeadm import Setup
from requorum.survey.evidence.model import Survey
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk

API_PORT = 6443
_LIFETIME = "15m0s"
_UNCHANGED = "nothing was changed"
_ENDPOINT = re.compile(r"""^controlPlaneEndpoint: *["']?([\w.:\[\]-]{1,260})["']? *$""", re.MULTILINE)


@dataclass(frozen=True, slots=True, kw_only=True)
class KubernetesNode:
    """A Node object. ``addresses`` are its internal ones."""

    name: str
    addresses: tuple[str, ...] = ()
    ready: bool = False
    tainted: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinPlan:
    """The values of one join.

    - ``setup``: the new host's kubeadm, node name, address and runtime socket.
    - ``via``, ``via_setup``: the serving host that issues the token, and its kubeadm.
    - ``via_server``: the URL of that host's own API server.
    - ``endpoint``: the URL of the cluster's ``controlPlaneEndpoint``.
    - ``server``: the URL through which the host joins. It is ``via_server`` if the endpoint does not answer.
    - ``port``: the port of the new API server.
    - ``stale_nodes``: the Node objects that the host has left behind.
    - ``leftover``: the ID of a member that an earlier attempt added, but that never became a serving voter, or 0.
    - ``in_the_way``: the files that are moved aside first.
    - ``finishing``: whether an earlier attempt has already made the host a voter.
    """

    host: str
    setup: Setup
    via: str
    via_setup: Setup
    via_server: str
    endpoint: str
    server: str
    port: int
    data_dir: str
    sets_node_ip: bool
    tainted: bool
    stale_nodes: tuple[str, ...] = ()
    leftover: int = 0
    in_the_way: tuple[str, ...] = ()
    finishing: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Secrets:
    """A bootstrap token, and the key that encrypts the uploaded CAs. Neither may be logged or stored."""

    token: str = field(repr=False)
    certificate_key: str = field(repr=False)

    def redact(self, text: str) -> str:
        """Return a program's output without the secrets."""
        return text.replace(self.token.partition(".")[2], "***").replace(self.certificate_key, "***")


def require_joinable(survey: Survey, host: str, inventory: rejoin.InventoryFile | None, *, unfinished: bool) -> None:
    """Raise Refused unless kubeadm can join ``host`` now. ``unfinished`` says that an earlier join did not end."""
    if not rejoin.serving_members(survey):
        raise Refused(
            f"cannot join {host}: no member is serving",
            code="no-quorum",
            changed=_UNCHANGED,
            hint=Hint("run ", suggest("on-call"), " to recover the cluster first"),
        )
    facts, old = rejoin.rejoin_for(survey, host, inventory), rejoin.old_member(survey, host)
    replace_it = Hint("run ", suggest("member", "replace", facts.member or host))
    if not (facts.blank or unfinished):
        if has_joined(survey, host):
            raise Refused(f"nothing to join: {host} is already a serving member", code="member-healthy")
        raise Refused(f"cannot join {host}: it has etcd installed", code="host-not-blank", hint=replace_it)
    if facts.installer != rejoin.KUBEADM:
        raise Refused(
            f"cannot join {host}: the cluster's etcd was not set up by kubeadm alone",
            code="not-applicable",
            hint=Hint(replace_it, "; then ", facts.steps) if facts.remove_first else facts.steps,
        )
    if facts.waits_for:
        raise Refused(
            f"cannot join {host}: etcd adds no member while another is not serving ({', '.join(facts.waits_for)})",
            code="not-all-serving",
            hint=Hint("run ", suggest("on-call"), " to bring the other members back or remove them"),
        )
    if old and not (rejoin.is_leftover(old) or has_joined(survey, host)):
        raise Refused(
            f"cannot join {host}: its old member {facts.member} is still in the cluster",
            code="still-a-member",
            hint=Hint(replace_it, " first"),
        )
    if rejoin.missing_programs(next((it for it in survey.hosts if it.name == host), None)):
        raise Refused(f"cannot join {host}: it lacks the Kubernetes programs", code="target-unusable", hint=facts.steps)
    for member in survey.members:
        if member.host == host and (reason := reason_to_keep_disk(survey, member)):
            hint = Hint("run ", suggest("on-call"), " to decide which data to keep")
            raise Refused(f"cannot join {host}: {reason}", code="stopped-disk-ahead", hint=hint)


def has_joined(survey: Survey, host: str) -> bool:
    """Return whether the host's member is a serving voter."""
    return any(member.host == host for member in rejoin.serving_members(survey))


def endpoint_of(cluster_configuration: str, host: str) -> str:
    """Return the URL of the ``controlPlaneEndpoint`` in kubeadm's ClusterConfiguration. Raises Refused without one."""
    match = _ENDPOINT.search(cluster_configuration)
    if match is None:
        raise Refused(
            f"cannot join {host}: kubeadm adds a control plane host only if the cluster has a controlPlaneEndpoint",
            code="no-control-plane-endpoint",
            changed=_UNCHANGED,
            hint="on a control plane host, run `kubectl -n kube-system edit configmap kubeadm-config`, set "
            "controlPlaneEndpoint to the ADDRESS:PORT of a serving API server or of its load balancer, and rerun "
            "the command",
        )
    return f"https://{match[1]}" if re.search(r":\d+$", match[1]) else f"https://{match[1]}:{API_PORT}"


def server_url(address: str, port: int) -> str:
    """Return the URL of an API server."""
    return f"https://[{address}]:{port}" if ":" in address else f"https://{address}:{port}"


def own_nodes(
    nodes: Sequence[KubernetesNode], host: str, hostname: str, addresses: Collection[str], others: Collection[str]
) -> list[KubernetesNode]:
    """Return the Node objects that belong to a host, the one with its address first.

    ``others`` are the node names of the serving members, which never belong to it, even through a floating address.
    Raises Refused if the host would have to use the name of another machine's node.
    """
    own = [node for node in nodes if node.name not in others and not set(node.addresses).isdisjoint(addresses)]
    if own:
        return sorted(own, key=lambda node: node.name != hostname)
    namesakes = [node for node in nodes if node.name == hostname]
    if hostname in others or any(node.ready for node in namesakes):
        raise Refused(
            f"cannot join {host}: its hostname {hostname} is the name of another machine's node",
            code="target-is-member",
            changed=_UNCHANGED,
            hint=f"on {host}, set another hostname with `hostnamectl set-hostname NAME`, and rerun the command",
        )
    return namesakes


def describe(plan: JoinPlan) -> tuple[str, ...]:
    """Return what the join does, in order."""
    if plan.finishing:
        return (f"finish the earlier join of {plan.host}, whose member already votes",)
    actions = []
    if plan.leftover:
        actions.append(f"remove the member {plan.leftover:x}, which an earlier join left behind")
    if plan.in_the_way:
        actions.append(f"move kubeadm's old files on {plan.host} aside")
    if plan.stale_nodes:
        actions.append(f"delete the old Node {' and '.join(plan.stale_nodes)}, with its labels and its pods")
    through = "" if plan.server == plan.endpoint else f", through {plan.via} because {plan.endpoint} does not answer"
    actions.append(f"run kubeadm join on {plan.host} as {plan.setup.node} ({plan.setup.address}){through}")
    return tuple(actions)


def issuing_configuration(plan: JoinPlan, secrets: Secrets) -> str:
    """Return the configuration with which the serving host creates the token and uploads the CAs.

    It names a version, because kubeadm would otherwise ask the internet for one.
    """
    setup = plan.via_setup
    node = {
        "apiVersion": _api_version(setup),
        "kind": "InitConfiguration",
        "bootstrapTokens": [{"token": secrets.token, "ttl": _LIFETIME, "description": f"requorum: join {plan.host}"}],
        "certificateKey": secrets.certificate_key,
        "localAPIEndpoint": {"advertiseAddress": setup.address},
        "nodeRegistration": {"name": setup.node, "criSocket": f"unix://{setup.socket}"},
    }
    cluster = {
        "apiVersion": _api_version(setup),
        "kind": "ClusterConfiguration",
        "kubernetesVersion": setup.version,
        "certificatesDir": setup.pki,
    }
    return f"---\n{json.dumps(node)}\n---\n{json.dumps(cluster)}\n"


def discovery_kubeconfig(plan: JoinPlan, ca: str) -> str:
    """Return a kubeconfig without credentials. Unlike discovery by token, it can name a server other than the endpoint."""
    cluster = {"server": plan.server, "certificate-authority-data": base64.b64encode(f"{ca}\n".encode()).decode()}
    return json.dumps({"apiVersion": "v1", "kind": "Config", "clusters": [{"name": "", "cluster": cluster}]})


def join_configuration(plan: JoinPlan, secrets: Secrets, discovery_path: str) -> str:
    """Return the configuration of ``kubeadm join``."""
    setup = plan.setup
    # These checks refuse hosts on which a control plane does run. The directories may hold what is not kubeadm's, such
    # as kube-vip's manifest or lost+found. The result is verified afterward.
    ignored = ["SystemVerification", "NumCPU", "Mem"]
    ignored += [f"DirAvailable-{path.replace('/', '-')}" for path in ("/etc/kubernetes/manifests", plan.data_dir)]
    node: dict[str, object] = {
        "name": setup.node,
        "criSocket": f"unix://{setup.socket}",
        "ignorePreflightErrors": ignored,
    }
    if plan.sets_node_ip:
        as_list = [{"name": "node-ip", "value": setup.address}]
        node["kubeletExtraArgs"] = as_list if _api_version(setup).endswith("v1beta4") else {"node-ip": setup.address}
    if not plan.tainted:
        node["taints"] = []
    document = {
        "apiVersion": _api_version(setup),
        "kind": "JoinConfiguration",
        "caCertPath": f"{setup.pki}/ca.crt",
        "discovery": {"file": {"kubeConfigPath": discovery_path}, "tlsBootstrapToken": secrets.token},
        "controlPlane": {
            "localAPIEndpoint": {"advertiseAddress": setup.address, "bindPort": plan.port},
            "certificateKey": secrets.certificate_key,
        },
        "nodeRegistration": node,
    }
    return f"---\n{json.dumps(document)}\n"


def _api_version(setup: Setup) -> str:
    return f"kubeadm.k8s.io/{'v1beta4' if setup.minor >= 31 else 'v1beta3'}"
