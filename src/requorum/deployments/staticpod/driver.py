"""etcd as a static pod, as kubeadm sets it up: a manifest in kubelet's folder, an image, certificates on the host.

The fence is that no manifest in kubelet's folder runs etcd (:mod:`requorum.deployments.parked_manifests`). kubelet
itself is stopped
with what writes to etcd; while one member is replaced it runs on, and then it must have ended the pod. etcd is stopped by a
signal to its process: that needs no runtime that answers. What must change before the first start is changed in the
manifest, and the manifest returns only once the data is in place: kubelet would make an empty folder otherwise.
"""

import codecs
import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from requorum.deployments import hazards, hostfile, kubelet, manifest, name_resolution, parked_manifests, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.podvariables import Node
from requorum.deployments.staticpod.values import NamedPod, StaticPodDeployment
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import cri, files, net, pod_logs, processes, systemd

USUAL = "etcd.yaml"
KUBELET_MAX_BYTES = 10 << 20
"""kubelet ignores larger manifests."""
GONE_SECONDS = 60.0
"""So long kubelet may take to end a pod whose manifest is gone; its grace period is 30 s."""
RUNTIMES = {"crio": "crio.service", "cri-dockerd": "cri-docker.service"}
"""The units of runtimes other than containerd, by what their sockets are called."""
RECENTLY_SECONDS = 600.0
STEADY_SECONDS = 60.0
"""Who has run for so long is not ended again and again."""
PROBED_SECONDS = 15.0
"""So long after a start nobody asks whether kubelet ends the container for its probe."""
LATE_SECONDS = 90.0
"""A pod that has not started by then has a reason; after a power cut it may take 50 s (measured)."""
NO_RUNTIME = "validate service connection"
"""What kubelet ends with when its runtime does not answer yet, as on a busy host that has just booted."""
STARTS_AT_ONCE = True


def find(host: Connection, named: NamedPod) -> StaticPodDeployment | None:
    """The pod as kubelet's folder has it, fenced or not; None when there is none."""
    local = kubelet.read(host)
    node = Node(name=local.node, ip=local.node_ip)
    folder = Path(named.manifest).parent if named.manifest else local.folder
    pods, odd = {}, {}
    for name in parked_manifests.names(host, folder):
        path, raw = folder / name, None
        try:
            raw = parked_manifests.read(host, path)
            pod = manifest.read(raw, str(path), node)
        except (OSError, hostfile.OverLimit) as err:
            if name == USUAL or (isinstance(err, hostfile.OverLimit) and _may_be_manifest(host, path)):
                raise
            continue
        except RequorumError as err:
            if name == USUAL or raw is None:
                raise
            if seen := manifest.sight(raw, str(path)):
                odd[path] = (seen, err)
            continue
        if pod is not None:
            pods[path] = pod
    if not pods:
        if odd:
            raise odd[min(odd)][1]
        if local.fault:
            raise RequorumError(local.fault, hint="fix the file and rerun the command")
        return None
    if not local.unit.there:
        raise RequorumError(f"{host.name}: there is no {kubelet.UNIT} that would run {min(pods)}")
    wanted = Path(named.manifest) if Path(named.manifest) in pods else folder / USUAL
    own = wanted if wanted in pods else min(pods)
    copies = [str(path) for path in sorted(pods) if path != own and _same_data(pods[path], pods[own])]
    copies += [
        str(path)
        for path in sorted(odd)
        if _may_be(odd[path][0], pods[own].name, pods[own].settings.get("data-dir", ""))
    ]
    return StaticPodDeployment(
        manifests=(str(own), *copies),
        image=pods[own].image,
        pod=f"{pods[own].name}-{local.node}",
        namespace=pods[own].namespace,
        container=pods[own].container,
        socket=local.socket,
        user=str(pods[own].user) if pods[own].user else "root",
        wanted=local.unit.wanted,
        fenced_by=parked_manifests.fenced_by(host, own),
        node=local.node,
        node_ip=local.node_ip,
        logs=local.logs,
    )


def _may_be_manifest(host: Connection, path: Path) -> bool:
    """Return whether kubelet might run a file that exceeds our limits. A stray snapshot or archive is not text."""
    if host.call(files.size_if_there, path) > KUBELET_MAX_BYTES:
        return False
    begin = host.call(files.read_begin, path, 512)
    return b"\0" not in begin or begin.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))


def _same_data(pod: manifest.EtcdPod, other: manifest.EtcdPod) -> bool:
    return pod.settings.get("data-dir") == other.settings.get("data-dir")


def _may_be(seen: manifest.Sight, name: str, data_dir: str) -> bool:
    """Whether a pod that starts etcd in a way that is not understood may be this one: by its name, or by a folder that
    holds the data dir."""
    return seen.name == name or any(
        data_dir == folder.rstrip("/") or data_dir.startswith(folder.rstrip("/") + "/") for folder in seen.folders
    )


def _node(deployment: StaticPodDeployment) -> Node:
    return Node(name=deployment.node, ip=deployment.node_ip)


def read_config(host: Connection, deployment: StaticPodDeployment) -> MemberConfig:
    """The member's configuration; raises RequorumError when it cannot be read or lacks what is needed."""
    path = Path(deployment.manifest)
    try:
        pod = manifest.read(parked_manifests.read(host, path), str(path), _node(deployment))
    except OSError as err:
        raise RequorumError(f"{path}: {err.strerror}") from err
    if pod is None:
        raise RequorumError(f"{path}: it runs no etcd any more")
    if pod.settings.get("config-file"):
        raise RequorumError(
            f"{path}: etcd has its settings from a config file, which requorum does not change in a pod"
        )
    return hazards.inspected(settings.member_config(pod.settings, str(path), _client(host, pod.settings)), pod.made)


def _client(host: Connection, values: Mapping[str, str]) -> dict[str, str] | None:
    """kubeadm's certificate to ask etcd with, where it lies beside etcd's own; else etcd is asked with that."""
    ca = values.get("trusted-ca-file", "")
    if not ca:
        return None
    cert, key = (Path(ca).with_name(f"healthcheck-client.{end}") for end in ("crt", "key"))
    if not all(host.call(files.there, path) for path in (cert, key)):
        return None
    return {"ca": ca, "cert": str(cert), "key": str(key)}


def fenced_by(host: Connection, deployment: StaticPodDeployment) -> str:
    """The run that fences this member; empty when none does, or a copy of its manifest still lies in kubelet's folder."""
    by = {parked_manifests.fenced_by(host, Path(path)) for path in deployment.manifests}
    return by.pop() if len(by) == 1 else ""


def prepare(_: Connection, __: StaticPodDeployment) -> None:
    """Its fence needs nothing ahead."""


def fence(host: Connection, deployment: StaticPodDeployment, run: str) -> None:
    """Take the manifest, and what copies of it there are, out of kubelet's folder."""
    for path in deployment.manifests:
        parked_manifests.fence(host, Path(path), run)


def stop(host: Connection, deployment: StaticPodDeployment, folders: Sequence[Path]) -> tuple[int, ...]:
    """See the pod end, its manifest being fenced. A kubelet that runs ends it by itself, and would start it again if somebody
    else did; for that it needs its runtime."""
    if kubelet.runs(host):
        wake_runtime(host, deployment.socket)
    deadline = time.monotonic() + GONE_SECONDS
    while kubelet.runs(host) and host.call(processes.holders_of, list(folders)):
        if time.monotonic() > deadline:
            break
        time.sleep(0.2)
    stopped = host.call(processes.stop_holders, list(folders))
    if kubelet.runs(host):  # it may have been about to start the next try
        _wait_until_gone(host, deployment, sandbox=True)
        stopped += host.call(processes.stop_holders, list(folders))
    return stopped


def prove_fence(host: Connection, deployment: StaticPodDeployment, _: Path, folders: Sequence[Path]) -> str:
    """See that nothing can start etcd: no manifest, no container, no process, no open port.

    A kubelet that is fenced must refuse to start; one that runs must have ended the pod with its sandbox. Raises
    RequorumError with what is left.
    """
    folder = Path(deployment.manifest).parent
    config = read_config(host, deployment)
    for name in host.call(files.names_in, folder):
        if not name.startswith(".") and _runs(host, folder / name, deployment, config.data_dir):
            raise RequorumError(
                f"the fence does not hold: {folder / name} runs etcd", hint="move it out of that folder"
            )
    (unit,) = host.call(systemd.show, [kubelet.UNIT])
    proof = host.call(systemd.prove_fence, kubelet.UNIT) if unit.fenced_by else f"{deployment.pod} is gone"
    _wait_until_gone(host, deployment, sandbox=unit.main_pid != 0)
    running = host.call(processes.holders_of, list(folders))
    if running:
        raise RequorumError(
            f"the fence does not hold: {running[0].command!r} (pid {running[0].pid}) is on the member's files",
            hint="something else than kubelet starts etcd: stop that first",
        )
    for url in (config.endpoint, *config.peer_urls):
        if host.call(net.answers, url):
            raise RequorumError(
                f"the fence does not hold: something answers at {url}", hint="find out what listens there, and stop it"
            )
    return proof


def _runs(host: Connection, path: Path, deployment: StaticPodDeployment, data_dir: str) -> bool:
    """Whether kubelet would run this member, or its copy, from a file in its folder: also where it is not understood how."""
    try:
        raw = hostfile.read(host, path)
        seen = manifest.sight(raw, str(path))
    except hostfile.OverLimit:
        return _may_be_manifest(host, path)
    except OSError:
        return str(path) in deployment.manifests
    if seen is None:
        return False
    if f"{seen.name}-" == deployment.pod[: len(seen.name) + 1]:
        return True
    try:
        pod = manifest.read(raw, str(path), _node(deployment))
    except RequorumError:
        return _may_be(seen, "", data_dir)
    return pod is not None and pod.settings.get("data-dir") == data_dir


def _wait_until_gone(host: Connection, deployment: StaticPodDeployment, *, sandbox: bool) -> None:
    """A runtime that does not answer runs nothing new; what its containers still run is on the files, or on the port."""
    deadline = time.monotonic() + GONE_SECONDS
    while True:
        try:
            left = host.call(cri.running, deployment.socket, deployment.namespace, deployment.pod, sandbox=sandbox)
        except RequorumError:
            if sandbox:
                raise
            return
        if not left:
            return
        if time.monotonic() > deadline:
            raise RequorumError(
                f"the fence does not hold: container {left[0][:12]} of {deployment.pod} does not end",
                hint="journalctl -u kubelet says why; a leftover is removed with crictl rmp, or with the host's restart",
            )
        time.sleep(0.2)


def lift(
    host: Connection, deployment: StaticPodDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str]
) -> None:
    """Let kubelet have the member's manifest with some flags changed; copies of it do not come back.

    The originals stay set aside for a rollback.
    """
    own, *copies = (Path(path) for path in deployment.manifests)
    kept = parked_manifests.kept_path(own, run)
    raw = hostfile.read(host, kept) if host.call(files.there, kept) else parked_manifests.read(host, own)
    for path in copies:
        parked_manifests.keep(host, path, run)
    parked_manifests.replace(host, own, run, manifest.edited(raw, changes, str(own), _node(deployment)))


def amend(host: Connection, deployment: StaticPodDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Change the manifest where it lies, upon which kubelet restarts the pod; the original stays set aside."""
    own = Path(deployment.manifest)
    raw, kept = (
        manifest.edited(parked_manifests.read(host, own), changes, str(own), _node(deployment)),
        parked_manifests.kept_path(own, run),
    )
    host.call(files.make_dir, kept.parent)
    host.call(files.link_durably, own, kept)
    parked_manifests.replace(host, own, run, raw)


def forget(_: Connection, __: StaticPodDeployment) -> None:
    """A manifest has no settings that are for the first start only: another manifest would be another pod."""


def put_back(host: Connection, deployment: StaticPodDeployment, run: str, holder: str = "") -> None:
    """Put the manifests back exactly as they were, by rename, and take the run's fence of kubelet away; where a ``holder`` is
    named they stay out of kubelet's folder, under its fence."""
    for path in (Path(name) for name in deployment.manifests):
        parked_manifests.hold(host, path, run, holder) if holder else parked_manifests.release(host, path, run)
    if not holder:
        host.call(systemd.unfence, [kubelet.UNIT], [run])


def start(host: Connection, deployment: StaticPodDeployment, _: Path) -> None:
    """Have kubelet running, and the runtime that it needs: it starts what lies in its folder. One that runs without etcd is
    started anew: it waits longer after each try, and without an API server it does not run a pod whose manifest has changed
    since one that failed (measured, 1.34)."""
    wake_runtime(host, deployment.socket)
    kubelet.unfence(host, Path(deployment.manifest), deployment.fenced_by)
    folders = [Path(read_config(host, deployment).data_dir)]
    if kubelet.runs(host) and not host.call(processes.holders_of, folders):
        host.call(systemd.stop, kubelet.UNIT)
    host.call(systemd.start, [kubelet.UNIT], wait=False)


def wake_runtime(host: Connection, socket: str) -> None:
    """Start the container runtime where it does not answer; raises RequorumError when that does not help."""
    if not host.call(cri.fault_of, socket):
        return
    unit = next((unit for part, unit in RUNTIMES.items() if part in socket), "containerd.service")
    (state,) = host.call(systemd.show, [unit])
    if state.there and not state.main_pid:
        host.call(systemd.start, [unit], wait=True)
    fault = host.call(cri.fault_of, socket)
    if fault:
        reason = host.call(systemd.last_words, unit) if state.there else "it is not installed"
        raise RequorumError(
            f"{host.name}: {fault}; {unit}: {reason}", hint=f"kubelet starts nothing without it: put {unit} right first"
        )


def fault_of_start(host: Connection, deployment: StaticPodDeployment) -> str:
    """Why the pod could not start, as far as that can be told before anything is moved; empty when nothing speaks
    against it."""
    if fault := kubelet.held(host, Path(deployment.manifest), deployment.fenced_by) or kubelet.read(host).fault:
        return fault
    wake_runtime(host, deployment.socket)
    config = read_config(host, deployment)
    data_dir = Path(config.data_dir)
    if host.call(files.there, data_dir) and not host.call(files.may_write, data_dir, deployment.user):
        return f"its pod runs as user {deployment.user}, who may not write to {data_dir} (chown -R puts that right)"
    return kubelet.lacks_image(host, deployment.image) or name_resolution.fault(host, config)


def dead(host: Connection, deployment: StaticPodDeployment, folders: Sequence[Path]) -> str:
    """Why a member that was started does not run, and will not: etcd died on its data, or kubelet cannot run its pod."""
    if not host.has_python:
        return ""
    (unit,) = host.call(systemd.show, [kubelet.UNIT])
    age = min(host.call(pod_logs.age_of, deployment.manifest), host.call(processes.age_of, unit.main_pid))
    names = (deployment.namespace, deployment.pod, deployment.container)
    running = host.call(processes.holders_of, list(folders))
    steady = any(host.call(processes.age_of, holder.pid) > STEADY_SECONDS for holder in running)
    if age > PROBED_SECONDS and not steady and (reason := host.call(pod_logs.killed, *names, age, deployment.logs)):
        return reason
    if running:
        return ""
    if not unit.main_pid:
        words = host.call(systemd.last_words, kubelet.UNIT)
        tries_again = unit.active == "activating" and NO_RUNTIME in words
        if tries_again and min(age, host.call(processes.age_of, 1)) < LATE_SECONDS:
            return ""
        return f"{kubelet.UNIT} is {unit.active} ({unit.sub}): {words}"
    reason = host.call(pod_logs.last_words, *names, age, deployment.logs)
    if reason or age < LATE_SECONDS:
        return reason
    return host.call(pod_logs.complaint, kubelet.UNIT, deployment.pod, age)


def hindrance(host: Connection, deployment: StaticPodDeployment) -> str:
    """What keeps kubelet from running the pod, where it should and does not; empty where nothing is known to."""
    if not host.has_python or deployment.fenced_by:
        return ""
    (unit,) = host.call(systemd.show, [kubelet.UNIT])
    if not unit.main_pid:
        fault = kubelet.of_unit(host, unit).fault
        return f"{kubelet.UNIT}, which would run it, is {unit.active} ({unit.sub})" + (f"; {fault}" if fault else "")
    age = host.call(processes.age_of, unit.main_pid)
    return host.call(pod_logs.complaint, kubelet.UNIT, deployment.pod, min(age, RECENTLY_SECONDS))


def remove_set_aside(host: Connection, deployment: StaticPodDeployment, run: str) -> None:
    """Remove what a run kept of the manifest. Copies of it that it took out of kubelet's folder stay where they are: they
    are nowhere else."""
    parked_manifests.forget(host, Path(deployment.manifest), run)


def own_log(host: Connection, deployment: StaticPodDeployment, lines: int) -> dict[str, str]:
    """The end of what etcd and kubelet wrote."""
    logs = {"kubelet.log": host.call(systemd.log, kubelet.UNIT, lines)}
    path = (
        None
        if not host.has_python
        else host.call(pod_logs.newest, deployment.namespace, deployment.pod, deployment.container, deployment.logs)
    )
    if path is not None:
        logs["etcd.log"] = host.call(pod_logs.end_of, path)
    return logs


def copy_out(host: Connection, deployment: StaticPodDeployment, names: Sequence[str], folder: Path) -> Collection[str]:
    """Copy programs out of the pod's image into a folder of the host's; returns those that it had."""
    wake_runtime(host, deployment.socket)
    return host.call(cri.copy_out, deployment.socket, deployment.image, names, folder)
