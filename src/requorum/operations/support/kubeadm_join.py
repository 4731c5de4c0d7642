"""Read what ``kubeadm join`` needs from two hosts, and run it.

The token and the certificate key are only ever in files under :data:`PRIVATE`, which is in memory. They are revoked
when the join ends. If requorum is killed, the token expires by itself, and so do the uploaded CAs.
"""

import contextlib
import re
import secrets as random
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts, wait_until
from requorum.deployments import kubelet
from requorum.deployments.controlplane import pods
from requorum.deployments.controlplane.programs import API_SERVER, COMPONENTS, Launch
from requorum.hosts import machine
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.system import commands, cri, files, kubeadm_files, net, systemd
from requorum.plans import join, rejoin
from requorum.plans.join import JoinPlan, KubernetesNode, Secrets
from requorum.runs.kubernetes.kubectl import ADMIN_KUBECONFIG, Kubectl
from requorum.survey.evidence.kubeadm import CERTIFICATES, KUBECONFIGS, KUBELET_CONF, ROOT, Setup
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Survey, traits_of
from requorum.survey.member import kubeadm

PRIVATE = Path("/run/requorum-join")
UNFINISHED = Path(f"{ROOT}/requorum-join-unfinished")
"""An empty file that marks a host whose etcd, if it has one, comes from a join that has not ended."""
BUSY = f"{PRIVATE}.lock"
"""The lock that a connection holds on the new host until its last program has ended."""
JOIN_SECONDS = 600.0
WAIT_SECONDS = 90.0
"""How long an API server may take to become ready or to stop."""
ENDPOINT_SECONDS = 45.0
"""How long the endpoint may take to answer again. A new API server can be ready and then briefly not."""
_CONFIG, _DISCOVERY, _ADMIN = (PRIVATE / name for name in ("kubeadm.yaml", "discovery.conf", "admin.conf"))
_OWN_FILE_FLAGS = (
    *("encryption-provider-config", "audit-policy-file", "audit-webhook-config-file", "admission-control-config-file"),
    *("authentication-config", "authorization-config", "oidc-ca-file", "token-auth-file"),
)
"""The API server's flags for the files that kubeadm does not copy to a new host."""
_NODES = (
    '{range .items[*]}{.metadata.name}|{.status.addresses[?(@.type=="InternalIP")].address}|'
    '{.status.conditions[?(@.type=="Ready")].status}|{.spec.taints[*].key}{"\\n"}{end}'
)
_UNCHANGED = "nothing was changed"


def read_plan(connections: Connections, survey: Survey, host: str) -> JoinPlan:
    """Return the plan for a host that may join. Raises Refused if kubeadm or the new API server would fail."""
    target, evidence = connections[host], {it.name: it for it in survey.hosts}
    others = [member for member in rejoin.serving_members(survey) if member.host != host]
    model, launch, via_server = _find_api_server(connections, target, others, evidence)
    via = connections[model.host]
    via_setup = _read_issuer(via, evidence[model.host], model)
    _require_own_files(target, via, launch)

    configuration = ("-n", "kube-system", "get", "cm", "kubeadm-config", "-o=jsonpath={.data.ClusterConfiguration}")
    endpoint = join.endpoint_of(_kubectl(via, via_server, *configuration), host)
    nodes = _read_nodes(via, via_server)
    setup = _read_target(target, via_setup)
    traits_of_others = [traits_of(member.known_deployment) for member in others]
    nodes_of_others = {traits.node for traits in traits_of_others if traits.node}
    own = join.own_nodes(nodes, host, setup.node, evidence[host].addresses, nodes_of_others)
    if own:  # local volumes and pods with a node selector refer to the old name
        known = [address for address in own[0].addresses if address in evidence[host].addresses]
        setup = replace(setup, node=own[0].name, address=next(iter(known), setup.address))

    old, finishing = rejoin.old_member(survey, host), join.has_joined(survey, host)
    return JoinPlan(
        host=host,
        setup=setup,
        via=model.host,
        via_setup=via_setup,
        via_server=via_server,
        endpoint=endpoint,
        server=endpoint if answers(target, endpoint) else via_server,
        port=_port_of(launch),
        data_dir=model.data_dir,
        sets_node_ip=any(traits.node_ip for traits in traits_of_others),
        tainted=any(node.tainted for node in nodes if node.name == via_setup.node),
        stale_nodes=() if finishing else tuple(node.name for node in own),
        leftover=old.id if old and not finishing else 0,
        in_the_way=() if finishing else _find_in_the_way(target, setup, model.data_dir),
        finishing=finishing,
    )


def answers(host: Connection, server: str) -> bool:
    """Return whether the API server at a URL is ready, as seen from a host."""
    return not host.call(net.diagnose_apiserver, f"{server}/readyz")


def _port_of(launch: Launch) -> int:
    port = launch.flag("secure-port")
    return int(port) if re.fullmatch("[0-9]{1,5}", port) else join.API_PORT


def _find_api_server(
    connections: Connections, target: Connection, members: Sequence[MemberEvidence], evidence: dict[str, HostEvidence]
) -> tuple[MemberEvidence, Launch, str]:
    """Return a member beside an API server that answers ``target``, with that server's settings and URL."""
    candidates = []
    for member in members:
        for pod in evidence[member.host].pods:
            if pod.program == API_SERVER:
                launch = pods.read_launch(connections[member.host], pod)
                candidates.append((member, launch, join.server_url(launch.flag("advertise-address"), _port_of(launch))))
    for _ in attempts(WAIT_SECONDS, 1):
        for member, launch, url in candidates:
            if answers(target, url):
                return member, launch, url
    raise Refused(
        f"kubeadm needs an API server, but {target.name} reaches no ready one on {', '.join(it.host for it in members)}",
        code="not-all-serving",
        changed=_UNCHANGED,
        hint=Hint("run ", suggest("check"), " to see why"),
    )


def _unusable(problem: str, hint: str) -> Refused:
    return Refused(problem, code="target-unusable", changed=_UNCHANGED, hint=f"{hint}, and rerun the command")


def _read_issuer(via: Connection, evidence: HostEvidence, member: MemberEvidence) -> Setup:
    setup = kubeadm.inspect(via, evidence, member).setup
    if setup.minor < kubeadm.OLDEST_MINOR:
        raise _unusable(f"{via.name} has no kubeadm 1.{kubeadm.OLDEST_MINOR} or later to issue a token", "install it")
    if not via.call(files.read_size_or_zero, Path(f"{setup.pki}/ca.key")):
        raise Refused(
            f"kubeadm cannot issue the new host's certificates: {via.name} has no {setup.pki}/ca.key",
            code="not-applicable",
            changed=_UNCHANGED,
            hint="issue them with your external CA, copy them to the new host, and run kubeadm join there yourself",
        )
    return setup


def _read_target(host: Connection, model: Setup) -> Setup:
    """Return the new host's kubeadm and hostname, and the address from which it reaches the serving host."""
    program, version = kubeadm.find_program(host)
    has_same_runtime = host.call(files.check_exists, Path(model.socket))
    node = kubelet.read(host)
    source = re.search(r"\bsrc ([0-9a-f.:]+)", machine.output_or_empty(host, "ip", "route", "get", model.address))
    setup = Setup(
        program=program,
        version=version,
        pki=model.pki,
        node=node.node,
        socket=model.socket if has_same_runtime else node.socket,
        address=source[1] if source else "",
    )
    if setup.minor < model.minor - 1 or setup.minor < kubeadm.OLDEST_MINOR:
        raise _unusable(f"{host.name}'s kubeadm {version or 'does not run, or'} is too old", f"install {model.version}")
    if not setup.address:
        raise _unusable(f"{host.name} has no route to {model.address}", "correct its network settings")
    if problem := host.call(cri.diagnose_runtime, setup.socket):
        raise _unusable(f"{host.name}'s container runtime does not answer: {problem}", "start it")
    return setup


def _require_own_files(host: Connection, via: Connection, launch: Launch) -> None:
    paths = filter(None, (launch.host_path(launch.flag(name)) for name in _OWN_FILE_FLAGS))
    if missing := [path for path in paths if not host.call(files.check_exists, Path(path))]:
        raise _unusable(
            f"{host.name} lacks files that the API server needs and kubeadm does not copy: {', '.join(missing)}",
            f"copy them from {via.name}",
        )


def _kubectl(via: Connection, server: str, *args: str) -> str:
    """Run kubectl against the serving host's own API server, because the endpoint may be on the lost host."""
    client = Kubectl(host=via, kubeconfig=ADMIN_KUBECONFIG)
    with client.translate_errors():
        return client.run(f"--server={server}", *args)


def _read_nodes(via: Connection, server: str) -> list[KubernetesNode]:
    nodes = []
    for row in _kubectl(via, server, "get", "nodes", f"-o=jsonpath={_NODES}").splitlines():
        if match := re.fullmatch(r"([a-z0-9][a-z0-9.-]*)\|(.*)\|(.*)\|(.*)", row):
            name, addresses, ready, taints = match.groups()
            tainted = "node-role.kubernetes.io/" in taints
            nodes.append(
                KubernetesNode(name=name, addresses=tuple(addresses.split()), ready=ready == "True", tainted=tainted)
            )
    return nodes


def _find_in_the_way(host: Connection, setup: Setup, data_dir: str) -> tuple[str, ...]:
    """Return what kubeadm would reject, or wrongly reuse. The operator's own files beside them are left alone."""
    certificates = {"ca", "front-proxy-ca", *(name for name, _ in CERTIFICATES.values() if "/" not in name)}
    paths = [
        *(f"{kubelet.MANIFEST_DIR}/{program}.yaml" for program in ("etcd", *COMPONENTS)),
        *(f"{ROOT}/{name}" for name in (*KUBECONFIGS, "kubelet.conf", "bootstrap-kubelet.conf")),
        *(f"{setup.pki}/{name}.{suffix}" for name in sorted(certificates) for suffix in ("crt", "key")),
        *(f"{setup.pki}/{name}" for name in ("sa.key", "sa.pub", "etcd")),
        f"{kubelet.ROOT}/pki",
        f"{data_dir}/member",
    ]
    listed = {parent: host.call(files.list_dir, parent) for parent in {Path(path).parent for path in paths}}
    return tuple(path for path in paths if Path(path).name in listed[Path(path).parent])


def move_aside(host: Connection, plan: JoinPlan) -> tuple[str, ...]:
    """Stop the host's old control plane, and rename its files. Return the directories that have them now.

    Each file stays on its file system. The manifests go first, so that kubelet stops etcd before its data is moved.
    """
    name = time.strftime("before-join-%Y%m%d-%H%M%S", time.gmtime())
    paths = [Path(path) for path in _find_in_the_way(host, plan.setup, plan.data_dir)]
    manifests = [path for path in paths if path.parent == Path(kubelet.MANIFEST_DIR)]
    directories = [_move_into(host, path, Path(ROOT, name)) for path in manifests]
    urls = [join.server_url(plan.setup.address, port) for port in (plan.port, 2380)]
    urls += [join.server_url("127.0.0.1", port) for port in (10257, 10259)]  # the controller manager and scheduler
    if manifests:  # kubeadm's preflight names any port that stays open
        wait_until(lambda: not any(host.call(net.probe_port, url) for url in urls), WAIT_SECONDS, 1)
    if host.call(net.probe_port, urls[1]):
        raise RequorumError(f"an etcd that kubelet does not stop is listening at {urls[1]}")
    host.call(systemd.stop, kubelet.UNIT)
    directories += [_move_into(host, path, path.parent / name) for path in paths if path not in manifests]
    return tuple(dict.fromkeys(directories))


def _move_into(host: Connection, path: Path, directory: Path) -> str:
    host.call(files.make_dir, directory)
    host.call(files.rename_durably, path, directory / path.name)
    return str(directory)


def delete_stale_nodes(via: Connection, plan: JoinPlan) -> None:
    """Delete the host's old Node objects. kubeadm refuses a name whose Node still counts as ready."""
    if plan.stale_nodes:
        _kubectl(via, plan.via_server, "delete", "node", "--ignore-not-found", *plan.stale_nodes)


@contextlib.contextmanager
def _private_files(host: Connection, contents: dict[Path, str]) -> Iterator[None]:
    host.call(files.remove_created, PRIVATE)
    try:
        host.call(files.make_dir, PRIVATE)
        for path, text in contents.items():
            host.call(files.write_durably, path, text.encode())
        yield
    finally:
        with contextlib.suppress(RequorumError, OSError):  # keep the first error; a reboot removes the files too
            host.call(files.remove_created, PRIVATE)


@contextlib.contextmanager
def issued(via: Connection, plan: JoinPlan) -> Iterator[Secrets]:
    """Create a bootstrap token and upload the encrypted CAs, for the duration of the block."""
    token_id = random.token_hex(3)
    secrets = Secrets(token=f"{token_id}.{random.token_hex(8)}", certificate_key=random.token_hex(32))
    options = (f"--config={_CONFIG}", f"--kubeconfig={_ADMIN}")
    try:
        with _private_files(via, {_CONFIG: join.issuing_configuration(plan, secrets)}):
            via.call(kubeadm_files.copy_private, Path(ADMIN_KUBECONFIG), _ADMIN)
            via.call(kubeadm_files.set_server, _ADMIN, plan.via_server)
            _kubeadm(via, plan.via_setup, secrets, "token", "create", *options)
            upload = ("init", "phase", "upload-certs", "--upload-certs", "--skip-certificate-key-print")
            _kubeadm(via, plan.via_setup, secrets, *upload, *options)
        yield secrets
    finally:
        with contextlib.suppress(RequorumError, OSError):  # they expire anyway
            _revoke(via, plan, token_id)


def _revoke(via: Connection, plan: JoinPlan, token_id: str) -> None:
    """Delete the token, the uploaded CAs, and the second token that kubeadm creates to make those expire."""
    scope = ("-n", "kube-system", "--ignore-not-found")
    query = ("get", "secret", "kubeadm-certs", "-o=jsonpath={.metadata.ownerReferences[*].name}")
    owners = re.findall(r"bootstrap-token-[a-z0-9]{6}", _kubectl(via, plan.via_server, *query, *scope))
    _kubectl(via, plan.via_server, "delete", "secret", f"bootstrap-token-{token_id}", "kubeadm-certs", *owners, *scope)


def run_join(host: Connection, via: Connection, plan: JoinPlan, secrets: Secrets) -> None:
    """Run ``kubeadm join``, or only its last phase if the member already votes.

    kubeadm's later phases use the admin.conf that an earlier one writes for the endpoint. They are run separately, so
    that it can be pointed at a server that answers.
    """
    ca = via.call(kubeadm_files.read_certificate, Path(f"{plan.via_setup.pki}/ca.crt"))
    contents = {
        _CONFIG: join.join_configuration(plan, secrets, str(_DISCOVERY)),
        _DISCOVERY: join.discovery_kubeconfig(plan, ca),
    }

    def run(*args: str) -> None:
        _kubeadm(host, plan.setup, secrets, "join", *args, f"--config={_CONFIG}")

    with _private_files(host, contents):
        if plan.finishing:
            run("phase", "control-plane-join", "mark-control-plane")
        else:
            run("phase", "preflight")
            run("phase", "control-plane-prepare", "all")
            if plan.server != plan.endpoint:
                host.call(kubeadm_files.set_server, Path(ADMIN_KUBECONFIG), plan.server)
            run("--skip-phases=preflight,control-plane-prepare")
    host.call(files.remove_created, Path(f"{ROOT}/bootstrap-kubelet.conf"))  # it has the token
    machine.output_or_empty(host, "systemctl", "enable", kubelet.UNIT)  # kubeadm only starts it


def return_to_endpoint(host: Connection, plan: JoinPlan) -> bool:
    """Point the kubeconfigs that use the serving host at the endpoint. Return False if that still does not answer."""
    if plan.via_server == plan.endpoint:
        return True
    if not wait_until(lambda: answers(host, plan.endpoint), ENDPOINT_SECONDS, 1):
        return False
    host.call(kubeadm_files.set_server, Path(ADMIN_KUBECONFIG), plan.endpoint)
    if host.call(kubeadm_files.set_server, Path(KUBELET_CONF), plan.endpoint, plan.via_server):
        host.call(systemd.stop, kubelet.UNIT)
        host.call(systemd.start, [kubelet.UNIT], wait=True)
    return True


def _kubeadm(host: Connection, setup: Setup, secrets: Secrets, *args: str) -> None:
    """Run kubeadm. Raises RequorumError with its own reason, from which the secrets are removed."""
    environment = {"PATH": ":".join(cri.SEARCH_DIRS)}
    try:
        host.call(commands.run, [setup.program, *args], seconds=JOIN_SECONDS, env=environment)
    except commands.ProgramError as err:
        lines = [line.strip() for line in secrets.redact(err.detail).splitlines()]
        lines = [line for line in lines if line and not line.startswith("To see the stack trace")]
        errors = [line for line in lines if "[ERROR" in line] or [line for line in lines if line.startswith("error")]
        reason = "".join(filter(str.isprintable, "; ".join(errors or lines[-1:])[:600])).replace("`", "'")
        raise RequorumError(f"kubeadm {args[0]} {err.outcome} on {host.name}: {reason}") from None
