"""Follow the chain on a control plane host: the runtime, kubelet, the images, the control plane's pods, and its Node.

Invariant: a host connects only to its own API server, and to the server in its own kubelet's kubeconfig.
"""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import kubelet, settings
from requorum.deployments.controlplane import pods, programs, readiness
from requorum.deployments.controlplane.programs import API_SERVER, Launch
from requorum.deployments.kubelet import Kubelet
from requorum.deployments.staticpod import cgroups, supervision
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, files, net, pod_logs, processes, systemd, unit_endings
from requorum.hosts.system.systemd import Unit
from requorum.survey.evidence.model import ControlPod, HostEvidence, MemberEvidence, traits_of
from requorum.survey.evidence.node import Containerd, Image, NodeFacts, NodeFault
from requorum.survey.readers import containerd_state, node_files
from requorum.survey.readers.node_files import KubeletFiles

_DEFAULT_ROOT = "/var/lib/containerd"
_REJECTED_STATE = "failed to recover state"
"""The error with which containerd's CRI plugin exits if it cannot load its sandboxes and containers."""
_PULL_FAILED = re.compile("ErrImagePull|ImagePullBackOff|ErrImageNeverPull")
_LOG_LINES = 300
_NO_CRI = re.compile(r"""(?m)^disabled_plugins = .*["'](io.containerd.grpc.v1.)?cri["']""")
"""The default of Docker's containerd package, which an upgrade may put back."""
_ERROR_LINE = re.compile(r"Error: |[EF]\d{4} ")
_MAX_ERROR = 300


def with_node(host: HostEvidence, members: Sequence[MemberEvidence], connection: Connection) -> HostEvidence:
    """Return a host with the state of its links, if it runs kubelet."""
    if host.unreachable or not (host.pods or any(service.unit == kubelet.UNIT for service in host.services)):
        return host
    if not host.python:
        return replace(host, node=NodeFacts(unexamined=("Kubernetes (the host has no usable Python)",)))
    try:
        return replace(host, node=_examine(connection, host, members))
    except (RequorumError, OSError) as err:  # the disks were read, and a missing diagnosis must not discard that
        return replace(host, node=NodeFacts(unexamined=(f"Kubernetes ({err})",)))


def _examine(host: Connection, evidence: HostEvidence, members: Sequence[MemberEvidence]) -> NodeFacts:
    node = kubelet.read(host)
    own_files = _kubelet_files(host, node)
    batching.read_ahead(host, partial(node_files.check_kubelet, own_files), partial(processes.list_processes))
    faults, starting = host.call(node_files.check_kubelet, own_files)
    running = {programs.identify(it.words): it for it in host.call(processes.list_processes) if it.on_host}
    # A pod that requorum has fenced is not broken, but its files must be sound before a run starts it.
    states = pods.read_states(host, [pod for pod in evidence.pods if pod.program not in running])
    down = [pod for pod, state in states.items() if not state.running]
    # A pod that keeps exiting is restarted quickly at first.
    launches = [pods.read_launch(host, pod) for pod in (evidence.pods if starting else down)]
    checks = [partial(node_files.check_needed, [it.host_path(value) for _, value in it.flags]) for it in launches]
    batching.read_ahead(host, *checks)
    for check in checks:
        faults += batching.result_of(host, check)
    member = next((member for member in members if member.host == evidence.name), None)
    etcd = member.known_deployment if member and traits_of(member.known_deployment).needs_kubelet else None
    is_etcd_down = bool(member and etcd and not (member.known_process and member.known_process.running))
    if member and is_etcd_down and (unreadable := [it.path for it in member.certificates if it.fault]):
        faults += host.call(node_files.check_needed, unreadable)
    facts = NodeFacts(faults=faults, starting=starting)
    if down or is_etcd_down:
        images = [Image(name=pod.images[0], program=pod.program) for pod in evidence.pods if pod.images]
        images += [Image(name=etcd.image, program="etcd")] if etcd and etcd.image else []
        stopped = [*(pod.program for pod in down), *(("etcd", "etcdctl") if is_etcd_down else ())]
        facts = _with_runtime(host, node, facts, images, stopped)
    if etcd is None:  # otherwise the member's own evidence has these
        facts = replace(facts, faults=(*facts.faults, *_stopped_daemons(host, node)))
    has_leader = any(member.known_live and member.known_live.leader for member in members)
    if has_leader and not node.unit.fenced_by:
        server = running.get(API_SERVER)
        facts = _with_control_plane(host, node, facts, evidence, down, Launch(argv=server.words) if server else None)
    unique = {(fault.name, fault.problem): fault for fault in reversed(facts.faults)}
    return replace(facts, faults=tuple(reversed(unique.values())))


def _kubelet_files(host: Connection, node: Kubelet) -> KubeletFiles:
    return KubeletFiles(
        pid=node.unit.main_pid,
        root=node.root,
        config=node.config_flag,
        kubeconfig=node.kubeconfig,
        cert_dir=node.cert_dir,
        manifest_dir=str(node.manifest_dir),
        node=node.node if node.certain and not node.is_named_by_cloud else "",
        resolver=node.resolver if node.certain else "",
        protects_kernel=node.certain and node.protects_kernel,
        can_bootstrap=bool(node.bootstrap_flag) and host.call(files.check_exists, Path(node.bootstrap_flag)),
    )


def _with_runtime(
    host: Connection, node: Kubelet, facts: NodeFacts, images: Sequence[Image], stopped: Sequence[str]
) -> NodeFacts:
    """Add the damage to containerd's dbs, and to the images of the ``stopped`` programs."""
    (unit,) = host.call(systemd.show_units, [supervision.runtime_unit(host, node.socket)])
    if Path(unit.program).name != "containerd":
        return replace(facts, unexamined=(*facts.unexamined, "the runtime's db and images (it is not containerd)"))
    config_check = partial(node_files.check_runtime_config, cgroups.containerd_config(unit))
    batching.read_ahead(host, cgroups.config_dump(unit), partial(cri.diagnose_runtime, node.socket), config_check)
    runtime = _read_containerd(host, unit, node.socket, images)
    is_down = bool(host.call(cri.diagnose_runtime, node.socket))
    faults = host.call(containerd_state.find_damaged_dbs, runtime.root) if is_down else ()
    if faults and unit.main_pid:  # one that is merely slow may have reused pages during the read
        again = host.call(containerd_state.find_damaged_dbs, runtime.root)
        faults = tuple(fault for fault in faults if fault in again)
    # The runtime reads only some pages at its start, so one that is merely stopped may not notice the damage. One
    # that cannot open a db keeps running, without the services that need it.
    has_failed = unit.result not in ("", "success") or bool(unit.restarts or unit.main_pid)
    faults = tuple(replace(fault, certain=has_failed) for fault in faults) or _rejected_records(host, unit, runtime)
    if not runtime.serves_cri:
        config = cgroups.containerd_config(unit)
        faults += (NodeFault(kind="runtime setting", name=config, problem="disables the CRI plugin", certain=True),)
    faults += _lost_settings(host, unit, runtime, is_down=is_down)
    is_trying = bool(node.unit.main_pid) and not is_down
    programs_in_use = [*stopped, containerd_state.SANDBOX_PROGRAM]
    damaged = host.call(containerd_state.find_damaged_programs, runtime.root, programs_in_use)
    # Beside an intact copy, a damaged one may be of an image that is no longer used.
    faults += tuple(fault for fault in damaged if fault.certain or is_trying)
    if is_trying:
        needed = [image.name for image in runtime.images if image.program in stopped]
        faults += _missing_images(host, node, needed, starting=facts.starting)
    return replace(facts, faults=(*faults, *facts.faults), containerd=runtime)


def _rejected_records(host: Connection, unit: Unit, runtime: Containerd) -> tuple[NodeFault, ...]:
    """Return a fault if containerd exits on the records in an intact db. Between two exits, it answers for a moment."""
    if not unit.restarts and unit.result in ("", "success"):
        return ()
    ending = host.call(unit_endings.read_for, unit, "daemon", host.call(net.read_clock))
    if _REJECTED_STATE not in ending.last_fatal_line:
        return ()
    path = f"{runtime.root}/{containerd_state.METADATA}"
    return (NodeFault(kind="runtime db", name=path, problem="has records on which containerd exits"),)


def _missing_images(host: Connection, node: Kubelet, names: Sequence[str], *, starting: bool) -> tuple[NodeFault, ...]:
    """Return the images that the host lacks, once kubelet has had time to pull them or has failed to."""
    if starting and not _PULL_FAILED.search(
        host.call(systemd.read_log_or_error, kubelet.UNIT, _LOG_LINES, 0.0, node.unit.invocation)
    ):
        return ()
    missing = [name for name in names if not host.call(cri.has_image, node.socket, name)]
    return tuple(NodeFault(kind="image missing", name=name, problem="is not on the host") for name in missing)


def _lost_settings(host: Connection, unit: Unit, runtime: Containerd, *, is_down: bool) -> tuple[NodeFault, ...]:
    """Return the damage to containerd's configuration.

    Some hosts run on an empty file. They then have the default sandbox image, which a host that has lost its settings
    rarely has.
    """
    faults = host.call(node_files.check_runtime_config, cgroups.containerd_config(unit))
    if not faults or faults[0].problem != node_files.EMPTY:
        return faults
    sandboxes = [image.name for image in runtime.images if image.program == containerd_state.SANDBOX_PROGRAM]
    if is_down or all(host.call(cri.has_image, runtime.socket, name) for name in sandboxes):
        return ()
    return faults


def _read_containerd(host: Connection, unit: Unit, socket: str, images: Sequence[Image]) -> Containerd:
    try:
        config = cgroups.dump_containerd_config(host, unit)
    except commands.ProgramError:
        config = ""  # the member's own evidence says that containerd rejects it

    def setting(name: str) -> str:
        match = re.search(rf"""(?m)^{name} = ["']([^"']+)["']""", config)
        return match[1] if match else ""

    flags = {flag.name: flag.value for flag in settings.parse_flags(unit.argv)}
    sandbox = Image(name=setting(r"\s*sandbox(?:_image)?"), program=containerd_state.SANDBOX_PROGRAM)
    root = os.path.normpath(flags.get("root") or setting("root") or _DEFAULT_ROOT)
    images = (*images, sandbox) if sandbox.name else tuple(images)
    return Containerd(unit=unit.name, socket=socket, root=root, images=images, serves_cri=not _NO_CRI.search(config))


def _stopped_daemons(host: Connection, node: Kubelet) -> Iterator[NodeFault]:
    if node.unit.fenced_by or not node.kubeconfig:
        return
    if host.call(cri.is_socket_closed, node.socket):
        yield NodeFault(kind="runtime down", name=supervision.runtime_unit(host, node.socket), problem="is not running")
    elif not node.unit.main_pid:
        yield NodeFault(kind="kubelet down", name=kubelet.UNIT, problem="is not running")


def _with_control_plane(
    host: Connection,
    node: Kubelet,
    facts: NodeFacts,
    evidence: HostEvidence,
    down: Sequence[ControlPod],
    server: Launch | None,
) -> NodeFacts:
    """Add the links that need etcd."""
    faults = [_down_pod(host, node, pod) for pod in down if not pod.fenced_by]
    if server and (why := readiness.ask(host, server)):
        faults.append(NodeFault(kind="api server", name=API_SERVER, problem=f"is not ready ({why})"))
    unexamined = [f"{it.unit} (it is not a static pod)" for it in evidence.services if it.program != programs.KUBELET]
    is_blocked = any(fault.kind in ("api server", "host name") for fault in (*faults, *facts.faults))
    if is_blocked or any(pod.program == API_SERVER for pod in down):
        unexamined.append("the endpoint and the Node (an earlier link is broken)")
    elif not (node.kubeconfig and node.certain) or node.is_named_by_cloud:
        unexamined.append("the endpoint and the Node (kubelet's kubeconfig or name is not known)")
    else:
        try:
            fault = host.call(node_files.ask_for_node, node.kubeconfig, node.node)
            if fault and fault.kind == "endpoint name" and server:
                fault = replace(fault, wanted=server.flag("advertise-address"))
            faults += filter(None, [fault])
        except RequorumError as err:
            unexamined.append(f"the endpoint and the Node ({err})")
    return replace(facts, faults=(*facts.faults, *faults), unexamined=(*facts.unexamined, *unexamined))


def _down_pod(host: Connection, node: Kubelet, pod: ControlPod) -> NodeFault:
    """Report a pod that is down with its last error, which names whatever no check has found."""
    log = host.call(pod_logs.find_newest_log, pod.namespace, pod.pod, "*", node.logs)
    last = commands.last_line(host.call(pod_logs.read_log_tail, log)) if log else ""
    problem = f"is down: {last.split('] ', 1)[-1][:_MAX_ERROR]}" if _ERROR_LINE.match(last) else "is down"
    return NodeFault(
        kind="api server" if pod.program == API_SERVER else "component down", name=pod.pod, problem=problem
    )
