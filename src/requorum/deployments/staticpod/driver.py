"""The driver for etcd in a static pod, as set up by kubeadm.

The member is fenced by moving its manifests out of kubelet's manifest directory (see
:mod:`requorum.deployments.parked_manifests`). Normally kubelet is stopped first and requorum stops etcd with a signal,
which works even if the container runtime does not respond. During a member replacement, kubelet keeps running and
terminates the pod.

Settings are changed in the manifest. The manifest is put back only after the data is in place, because kubelet would
otherwise create an empty data dir.
"""

import codecs
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.runtime.polling import attempts, wait_until
from requorum.deployments import hazards, hostfile, kubelet, manifest, parked_manifests, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.podvariables import Node
from requorum.deployments.staticpod import supervision
from requorum.deployments.staticpod.values import KubeletEvidence, StaticPodDeployment, StaticPodSpec
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import cri, files, net, pod_logs, processes, systemd, unit_endings
from requorum.hosts.system.ending import Ending

DEFAULT_MANIFEST = "etcd.yaml"
KUBELET_MAX_BYTES = 10 << 20
"""The size above which kubelet ignores a manifest."""
POD_STOP_SECONDS = 60.0
"""How long to wait for kubelet to terminate a pod whose manifest was removed, allowing for a 30 s grace period."""
RECENT_LOG_SECONDS = 600.0
POD_START_SECONDS = 90.0
"""How long to wait for a pod to start before reporting a problem.

This allows for a slow start after a power failure, which can take 50 s.
"""
STARTS_WHEN_UNFENCED = True


def find(host: Connection, spec: StaticPodSpec) -> StaticPodDeployment | None:
    """Discover etcd's static pod, whether or not it is fenced. Return None if there is none."""
    node_kubelet = kubelet.read(host)
    node = Node(name=node_kubelet.node, ip=node_kubelet.node_ip)
    directory = Path(spec.manifest).parent if spec.manifest else node_kubelet.manifest_dir
    pods, unsupported = {}, {}
    for name in parked_manifests.list_names(host, directory):
        path, raw = directory / name, None
        try:
            raw = parked_manifests.read(host, path)
            pod = manifest.read(raw, str(path), node)
        except (OSError, hostfile.OverLimit) as err:
            if name == DEFAULT_MANIFEST or (isinstance(err, hostfile.OverLimit) and _may_be_manifest(host, path)):
                raise
            continue
        except RequorumError as err:
            if name == DEFAULT_MANIFEST or raw is None:
                raise
            if summary := manifest.detect_etcd(raw, str(path)):
                unsupported[path] = (summary, err)
            continue
        if pod is not None:
            pods[path] = pod
    if not pods:
        if unsupported:
            raise unsupported[min(unsupported)][1]
        if node_kubelet.error:
            raise RequorumError(node_kubelet.error, hint="fix the file and rerun the command")
        return None
    if not node_kubelet.unit.installed and node_kubelet.unit.load != "masked":  # the survey reports the mask
        raise RequorumError(f"{host.name}: found the manifest {min(pods)}, but {kubelet.UNIT} is not installed")
    preferred = Path(spec.manifest) if Path(spec.manifest) in pods else directory / DEFAULT_MANIFEST
    primary = preferred if preferred in pods else min(pods)
    copies = [str(path) for path in sorted(pods) if path != primary and _same_data_dir(pods[path], pods[primary])]
    copies += [
        str(path)
        for path in sorted(unsupported)
        if _may_be_member(unsupported[path][0], pods[primary].name, pods[primary].settings.get("data-dir", ""))
    ]
    return StaticPodDeployment(
        manifests=(str(primary), *copies),
        image=pods[primary].image,
        pod=f"{pods[primary].name}-{node_kubelet.node}",
        namespace=pods[primary].namespace,
        container=pods[primary].container,
        socket=node_kubelet.socket,
        user=str(pods[primary].user) if pods[primary].user else "root",
        wanted=node_kubelet.unit.wanted,
        fenced_by=parked_manifests.fenced_by(host, primary),
        node=node_kubelet.node,
        node_ip=node_kubelet.node_ip,
        logs=node_kubelet.logs,
        kubelet_root=node_kubelet.root,
    )


def _may_be_manifest(host: Connection, path: Path) -> bool:
    """Return whether kubelet might load a file as a manifest, without parsing the file.

    This check is for files that exceed requorum's parsing limits. It rules out files that are too large for kubelet,
    and binary files such as a stray snapshot or archive.
    """
    if host.call(files.read_size_or_zero, path) > KUBELET_MAX_BYTES:
        return False
    head = host.call(files.read_head, path, 512)
    return b"\0" not in head or head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))


def _same_data_dir(pod: manifest.EtcdPod, other: manifest.EtcdPod) -> bool:
    return pod.settings.get("data-dir") == other.settings.get("data-dir")


def _may_be_member(summary: manifest.PodSummary, name: str, data_dir: str) -> bool:
    """Return whether a pod with an unsupported manifest might be running this etcd member.

    This is true if it has the same name as the member's pod, or if one of its host paths contains the member's data
    dir.
    """
    return summary.name == name or any(
        data_dir == directory.rstrip("/") or data_dir.startswith(directory.rstrip("/") + "/")
        for directory in summary.host_paths
    )


def _node(deployment: StaticPodDeployment) -> Node:
    return Node(name=deployment.node, ip=deployment.node_ip)


def mounted_paths(host: Connection, deployment: StaticPodDeployment) -> tuple[str, ...]:
    """Return the host paths that are mounted in etcd's container."""
    raw = parked_manifests.read(host, Path(deployment.manifest))
    pod = manifest.read(raw, deployment.manifest, _node(deployment))
    return pod.mounts if pod else ()


def read_config(host: Connection, deployment: StaticPodDeployment) -> MemberConfig:
    """Read the member's configuration.

    Raises RequorumError if the manifest is unreadable, unsupported or incomplete.
    """
    path = Path(deployment.manifest)
    try:
        pod = manifest.read(parked_manifests.read(host, path), str(path), _node(deployment))
    except OSError as err:
        raise RequorumError(f"{path}: {err.strerror}") from err
    if pod is None:
        raise RequorumError(f"{path}: the manifest no longer runs etcd")
    if pod.settings.get("config-file"):
        raise RequorumError(
            f"{path}: etcd reads its settings from a config file, which requorum cannot edit for a static pod"
        )
    return hazards.with_hazards(
        settings.member_config(pod.settings, str(path), _client_tls(host, pod.settings)), pod.entries
    )


def _client_tls(host: Connection, values: Mapping[str, str]) -> dict[str, str] | None:
    """Return kubeadm's healthcheck-client TLS files if they are next to etcd's CA file.

    Otherwise return None, in which case requorum connects with etcd's server certificate.
    """
    ca = values.get("trusted-ca-file", "")
    if not ca:
        return None
    cert, key = (Path(ca).with_name(f"healthcheck-client.{suffix}") for suffix in ("crt", "key"))
    batching.read_ahead(host, partial(files.check_exists, cert), partial(files.check_exists, key))
    if not all(host.call(files.check_exists, path) for path in (cert, key)):
        return None
    return {"ca": ca, "cert": str(cert), "key": str(key)}


def fenced_by(host: Connection, deployment: StaticPodDeployment) -> str:
    """Return the run that has fenced the member's manifest and all copies of it, or an empty string."""
    holders = {parked_manifests.fenced_by(host, Path(path)) for path in deployment.manifests}
    return holders.pop() if len(holders) == 1 else ""


def prepare_fence(_: Connection, __: StaticPodDeployment) -> None:
    """Do nothing, because fencing a static pod needs no preparation."""


def fence(host: Connection, deployment: StaticPodDeployment, run: str) -> None:
    """Move the member's manifest and any copies of it out of kubelet's manifest directory."""
    for path in deployment.manifests:
        parked_manifests.fence(host, Path(path), run)


def stop(host: Connection, deployment: StaticPodDeployment, directories: Sequence[Path]) -> tuple[int, ...]:
    """Stop the fenced pod, and return the PIDs of any processes that had to be signaled.

    A running kubelet would restart a killed container, so first wait for kubelet to terminate the pod. kubelet needs
    the container runtime to do so, and the runtime is started if necessary.
    """
    if kubelet.is_running(host):
        ensure_runtime(host, deployment.socket)
    wait_until(
        lambda: not (kubelet.is_running(host) and host.call(processes.find_holders, list(directories))),
        POD_STOP_SECONDS,
        0.2,
    )
    stopped = host.call(processes.stop_holders, list(directories))
    if kubelet.is_running(host):  # kubelet may have been about to restart the container
        _wait_until_gone(host, deployment, sandbox=True)
        stopped += host.call(processes.stop_holders, list(directories))
    return stopped


def verify_fence(host: Connection, deployment: StaticPodDeployment, _: Path, directories: Sequence[Path]) -> str:
    """Check that the member is stopped and cannot restart, and return a description of the result.

    Raises RequorumError if the member still has a manifest, container, process or open port. If kubelet is fenced, also
    check that it cannot be started. If kubelet is running, check that it has terminated the pod's sandbox.
    """
    directory = Path(deployment.manifest).parent
    config = read_config(host, deployment)
    for name in host.call(files.list_dir, directory):
        if not name.startswith(".") and _may_start_member(host, directory / name, deployment, config.data_dir):
            raise RequorumError(
                f"the fence is not effective: the manifest {directory / name} runs etcd",
                hint="move the file out of kubelet's manifest directory",
            )
    (unit,) = host.call(systemd.show_units, [kubelet.UNIT])
    state = host.call(systemd.verify_fence, kubelet.UNIT) if unit.fenced_by else f"{deployment.pod} is gone"
    _wait_until_gone(host, deployment, sandbox=unit.main_pid != 0)
    running = batching.expect((), host, processes.find_holders, list(directories))
    if running:
        raise RequorumError(
            f"the fence is not effective: {running[0].command!r} (pid {running[0].pid}) is using the member's files",
            hint="find and stop whatever is starting etcd independently of kubelet",
        )
    for url in (config.endpoint, *config.peer_urls):
        if batching.expect(False, host, net.probe_port, url):
            raise RequorumError(
                f"the fence is not effective: a process is listening on the member's URL {url}",
                hint="find the process that is listening on that port and stop it",
            )
    return state


def _may_start_member(host: Connection, path: Path, deployment: StaticPodDeployment, data_dir: str) -> bool:
    """Return whether kubelet might start this member from the file at ``path``, even if requorum cannot fully parse it."""
    try:
        raw = hostfile.read(host, path)
        summary = manifest.detect_etcd(raw, str(path))
    except hostfile.OverLimit:
        return _may_be_manifest(host, path)
    except OSError:
        return str(path) in deployment.manifests
    if summary is None:
        return False
    pod_name = f"{summary.name}-{deployment.node}"
    if deployment.pod == pod_name or (not deployment.node and deployment.pod.startswith(pod_name)):
        return True
    try:
        pod = manifest.read(raw, str(path), _node(deployment))
    except RequorumError:
        return _may_be_member(summary, "", data_dir)
    return pod is not None and pod.settings.get("data-dir") == data_dir


def _wait_until_gone(host: Connection, deployment: StaticPodDeployment, *, sandbox: bool) -> None:
    """Wait until the runtime reports no running containers for the pod. Raises RequorumError on a timeout.

    If ``sandbox`` is true, also wait for the pod's sandbox to stop, and treat an unresponsive runtime as an error.
    """
    for _ in attempts(POD_STOP_SECONDS, 0.2):
        try:
            containers = host.call(
                cri.list_running_containers, deployment.socket, deployment.namespace, deployment.pod, sandbox=sandbox
            )
        except RequorumError:
            if sandbox:
                raise
            return  # this runtime cannot start etcd, and the caller's file and port checks detect a running etcd
        if not containers:
            return
    raise RequorumError(
        f"the fence is not effective: container {containers[0][:12]} of pod {deployment.pod} did not stop",
        hint="run `journalctl -u kubelet` to find the cause; to remove a leftover pod, use "
        "`crictl rmp` or reboot the host",
    )


def lift_fence(
    host: Connection, deployment: StaticPodDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str]
) -> None:
    """Put the member's manifest back with ``changes`` applied.

    The original and any duplicate manifests stay set aside for a rollback.
    """
    primary, *copies = (Path(path) for path in deployment.manifests)
    original = parked_manifests.original_path(primary, run)
    raw = (
        hostfile.read(host, original)
        if host.call(files.check_exists, original)
        else parked_manifests.read(host, primary)
    )
    for path in copies:
        parked_manifests.set_aside(host, path, run)
    parked_manifests.replace(host, primary, run, manifest.edit(raw, changes, str(primary), _node(deployment)))


def change_settings(host: Connection, deployment: StaticPodDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Edit the manifest in place, which makes kubelet restart the pod. Keep the original for a rollback."""
    primary = Path(deployment.manifest)
    raw = manifest.edit(parked_manifests.read(host, primary), changes, str(primary), _node(deployment))
    original = parked_manifests.original_path(primary, run)
    host.call(files.make_dir, original.parent)
    host.call(files.link_durably, primary, original)
    parked_manifests.replace(host, primary, run, raw)


def clear_temporary_settings(_: Connection, __: StaticPodDeployment) -> None:
    """Do nothing. Static pods are never given temporary settings, because removing a setting would restart the pod."""


def restore_config(host: Connection, deployment: StaticPodDeployment, run: str, holder: str = "") -> None:
    """Restore the original manifests and lift this run's fence on kubelet.

    If ``holder`` is given, transfer the fences on the manifests to that run ID instead, and leave kubelet fenced.
    """
    for path in (Path(name) for name in deployment.manifests):
        parked_manifests.transfer_fence(host, path, run, holder) if holder else parked_manifests.release(
            host, path, run
        )
    if not holder:
        host.call(systemd.unfence, [kubelet.UNIT], [run])


def start(host: Connection, deployment: StaticPodDeployment, _: Path) -> None:
    """Start the container runtime and kubelet, which then starts the pod.

    If kubelet is running but etcd is not, restart kubelet. This resets the pod's crash back-off. It also makes kubelet
    reload a failed pod's manifest, which kubelet 1.34 does not otherwise do while the API server is down.
    """
    ensure_runtime(host, deployment.socket)
    kubelet.unfence(host, Path(deployment.manifest), deployment.fenced_by)
    directories = [Path(read_config(host, deployment).data_dir)]
    if kubelet.is_running(host) and not host.call(processes.find_holders, directories):
        host.call(systemd.stop, kubelet.UNIT)
    host.call(systemd.start, [kubelet.UNIT], wait=False)


def ensure_runtime(host: Connection, socket: str) -> None:
    """Start the container runtime if it does not respond. Raises RequorumError if it still does not respond."""
    if not batching.expect("", host, cri.diagnose_runtime, socket):
        return
    unit = supervision.runtime_unit(host, socket)
    (state,) = host.call(systemd.show_units, [unit])
    if state.installed and not state.main_pid:
        host.call(systemd.start, [unit], wait=True)
    problem = host.call(cri.diagnose_runtime, socket)
    if problem:
        reason = _explain_daemon(host, unit) if state.installed else f"{unit} is {state.load}"
        raise RequorumError(
            f"{host.name}: {problem}; {reason}",
            hint=f"fix {unit} first, because kubelet cannot start pods without it",
        )


def _explain_daemon(host: Connection, unit: str) -> str:
    return host.call(unit_endings.explain, unit, "daemon")


def start_blocker(host: Connection, deployment: StaticPodDeployment) -> str:
    """Return a kubelet or image problem that would prevent the pod from starting, or an empty string."""
    if (
        problem := kubelet.foreign_fence_problem(host, Path(deployment.manifest), deployment.fenced_by)
        or kubelet.read(host).error
    ):
        return problem
    ensure_runtime(host, deployment.socket)
    read_config(host, deployment)  # raises if the settings are invalid
    return kubelet.missing_image_problem(host, deployment.image)


def failure_reason(host: Connection, deployment: StaticPodDeployment, directories: Sequence[Path]) -> str:
    """Return why a started member has failed, such as an etcd crash or a pod that kubelet cannot run.

    Return an empty string if the member is running or may still start. The result is also empty on a host without
    Python, where the check cannot run.
    """
    if not host.has_python:
        return ""
    (unit,) = host.call(systemd.show_units, [kubelet.UNIT])
    age = min(
        host.call(pod_logs.read_file_age, deployment.manifest), host.call(processes.read_process_age, unit.main_pid)
    )
    running = bool(host.call(processes.find_holders, list(directories)))
    if not (running or unit.main_pid):
        is_early = min(age, host.call(processes.read_process_age, 1)) < POD_START_SECONDS
        if is_early and _next_start_may_work(host, unit):
            return ""
        return _explain_daemon(host, kubelet.UNIT)
    ending = supervision.read_ending(host, deployment, running)
    if ending.at >= host.call(net.read_clock) - age:  # otherwise it belongs to an earlier start
        if ending.looping:
            faults = "".join(f"; its {probe.name} {probe.fault}" for probe in ending.probes if probe.fault)
            return f"kubelet keeps restarting {deployment.pod}: {ending.explain()}{faults}"
        if not running and ending.result in ("failed", "killed", "out-of-memory"):
            return ending.explain()
    if running or age < POD_START_SECONDS:
        return ""
    error, _ = host.call(pod_logs.read_kubelet_error, kubelet.UNIT, deployment.pod, age)
    return error


def _next_start_may_work(host: Connection, unit: systemd.Unit) -> bool:
    """Return whether systemd is about to start kubelet again, and kubelet has reported no error that would persist."""
    if unit.active != "activating":
        return False
    ending = host.call(unit_endings.read_for, unit, "daemon", host.call(net.read_clock))
    return ending.result != "failed" or ending.lacked_runtime


def read_ending(host: Connection, deployment: StaticPodDeployment, running: bool) -> Ending:
    """Return how the pod's etcd last ended and, if it is down, the error that keeps kubelet from starting it."""
    ending = supervision.read_ending(host, deployment, running)
    if running or deployment.fenced_by or not host.has_python:
        return ending
    (unit,) = host.call(systemd.show_units, [kubelet.UNIT])
    if not unit.main_pid:
        return ending
    # kubelet repeats an error that persists. One from before the last container ended did not prevent that container.
    batching.read_ahead(host, partial(processes.read_process_age, unit.main_pid), partial(net.read_clock))
    age = min(host.call(processes.read_process_age, unit.main_pid), host.call(net.read_clock) - ending.at)
    seconds = max(min(age, RECENT_LOG_SECONDS), 1.0)
    error, is_sandbox = host.call(pod_logs.read_kubelet_error, kubelet.UNIT, deployment.pod, seconds)
    return replace(ending, hindrance=error, leftover_sandbox=is_sandbox)


def remove_set_aside(host: Connection, deployment: StaticPodDeployment, run: str) -> None:
    """Delete the backup that ``run`` made of the member's manifest.

    If the member had duplicate manifests, the run moved them out of kubelet's manifest directory. Those duplicates are
    not deleted, because no other copy of them exists.
    """
    parked_manifests.remove_original(host, Path(deployment.manifest), run)


def read_server_logs(host: Connection, deployment: StaticPodDeployment, lines: int) -> dict[str, str]:
    """Return the end of the etcd and kubelet logs, keyed by file name."""
    logs = {"kubelet.log": host.call(systemd.read_log_or_error, kubelet.UNIT, lines)}
    names = (deployment.namespace, deployment.pod, deployment.container)
    if host.has_python and (path := host.call(pod_logs.find_newest_log, *names, deployment.logs)) is not None:
        logs["etcd.log"] = host.call(pod_logs.read_log_tail, path)
    return logs


def extract_binaries(
    host: Connection, deployment: StaticPodDeployment, names: Sequence[str], directory: Path
) -> Collection[str]:
    """Copy binaries from the pod's image to a host directory, and return the names of those that were found."""
    ensure_runtime(host, deployment.socket)
    return host.call(cri.extract_binaries, deployment.socket, deployment.image, names, directory)


def with_probes(host: Connection, deployment: StaticPodDeployment, ending: Ending) -> Ending:
    """Add the probes from the pod's manifest, unless the ending has them already."""
    return ending if ending.probes else supervision.with_manifest(host, deployment, ending)


def read_kubelet(host: Connection, deployment: StaticPodDeployment, *, steady: bool) -> KubeletEvidence:
    """Return what keeps kubelet from running the pod."""
    return supervision.read_kubelet(host, deployment, steady=steady)


def as_before_run(deployment: StaticPodDeployment, planned: StaticPodDeployment) -> StaticPodDeployment:
    """Return a deployment with its state before the run, and with the duplicate manifests that the run set aside."""
    return replace(deployment, wanted=planned.wanted, fenced_by=planned.fenced_by, manifests=planned.manifests)


def parked_file(deployment: StaticPodDeployment, run: str) -> Path:
    """Return where the manifest is while ``run`` has the member fenced."""
    return parked_manifests.fenced_path(Path(deployment.manifest), run)


def original_paths(host: Connection, deployment: StaticPodDeployment, run: str) -> dict[Path, Path]:
    """Return where ``run`` keeps the original manifest."""
    path = Path(deployment.manifest)
    return {path: parked_manifests.original_path(path, run)}


def read_file(host: Connection, deployment: StaticPodDeployment, path: Path) -> bytes:
    """Return a manifest, whether or not it is fenced."""
    return parked_manifests.read(host, path)


def check_syntax(deployment: StaticPodDeployment, path: Path, raw: bytes) -> None:
    """Raise RequorumError unless ``raw`` is the manifest of a pod."""
    manifest.read_pod(raw, str(path))
