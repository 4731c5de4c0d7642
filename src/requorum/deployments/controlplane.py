"""What of Kubernetes writes to etcd from static pods: the API server, the controller-manager, the scheduler.

They are taken out of kubelet's folder as etcd's own manifest is, stopped, and come back unchanged: the API server first,
the others once it is ready.
"""

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import manifest, parked_manifests, settings
from requorum.deployments.kubelet import Kubelet
from requorum.deployments.staticpod.values import ControlPod
from requorum.errors import RequorumError, Unreachable
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import cri, net, processes

PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
"""In the order in which they are stopped, and in which they come back."""
READY_SECONDS = 120.0
GRACE_SECONDS = processes.STOP_SECONDS / 2
"""The time between SIGTERM and SIGKILL while etcd may be serving."""
GRACE_WITHOUT_ETCD = 0.5
"""The same while etcd has no leader. An API server then cannot finish a request or its own shutdown, which writes to etcd, so
waiting only adds downtime. It keeps no state of its own. The other two programs exit at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Read:
    pod: manifest.Pod
    program: str
    command: tuple[str, ...]


def find(host: Connection, local: Kubelet) -> tuple[ControlPod, ...]:
    """The control plane's pods on a host, fenced or not, in their order."""
    pods = []
    for name in parked_manifests.names(host, local.folder):
        path = local.folder / name
        read = _read(host, path)
        if read is not None:
            pods.append(
                ControlPod(
                    manifest=str(path),
                    program=read.program,
                    pod=f"{read.pod.name}-{local.node}",
                    namespace=read.pod.namespace,
                    socket=local.socket,
                    fenced_by=parked_manifests.fenced_by(host, path),
                    fences=parked_manifests.fences(host, path),
                    images=read.pod.images,
                )
            )
    if local.fault and local.unit.main_pid and not pods:
        raise RequorumError(local.fault)
    return tuple(sorted(pods, key=lambda pod: (PROGRAMS.index(pod.program), pod.manifest)))


def _read(host: Connection, path: Path) -> _Read | None:
    try:
        pod = manifest.read_pod(parked_manifests.read(host, path), str(path))
    except Unreachable:
        raise
    except (OSError, RequorumError):
        return None
    if pod is None:
        return None
    for command in pod.commands:
        for word in command:
            if os.path.basename(word) in PROGRAMS:
                return _Read(pod=pod, program=os.path.basename(word), command=command)
    return None


def fence(host: Connection, pods: Sequence[ControlPod], run: str) -> None:
    """Take their manifests out of kubelet's folder. Fences of other runs stay: they have these pods in common."""
    for pod in pods:
        parked_manifests.fence_shared(host, Path(pod.manifest), run)


def stop(
    host: Connection,
    pods: Sequence[ControlPod],
    programs: Sequence[str] = PROGRAMS,
    grace: float = GRACE_SECONDS,
) -> None:
    """End their processes, kubelet being stopped, and see in the runtime that they are gone where it answers. Ended as well
    are those ``programs`` where somebody has moved their manifests away. What outlasts ``grace`` seconds is killed."""
    lines = [read.command for pod in pods if (read := _read(host, Path(pod.manifest)))]
    host.call(processes.stop_commands, lines, programs, grace)

    def wait_gone(pod: ControlPod) -> None:
        deadline = time.monotonic() + processes.STOP_SECONDS
        while left := _running(host, pod):
            if time.monotonic() > deadline:
                raise RequorumError(
                    f"container {left[0][:12]} of {pod.pod} does not end",
                    hint="crictl stop, or ctr tasks kill, ends it",
                )
            time.sleep(0.2)
            host.call(processes.stop_commands, lines, programs, grace)  # kubelet may have begun it with its last breath

    parallel_map(wait_gone, pods)


def _running(host: Connection, pod: ControlPod) -> tuple[str, ...]:
    try:
        return host.call(cri.running, pod.socket, pod.namespace, pod.pod, sandbox=False)
    except RequorumError:
        return ()


def give_back(host: Connection, pods: Sequence[ControlPod], run: str) -> None:
    """Let kubelet have their manifests again, as they were, unless another run fences them, too; it starts them."""
    for pod in pods:
        parked_manifests.release(host, Path(pod.manifest), run)


def ready_url(host: Connection, pod: ControlPod) -> str:
    """Where an API server says whether it is ready."""
    read = _read(host, Path(pod.manifest))
    flags = settings.from_flags(read.command) if read else {}
    address = flags.get("bind-address", "")
    if not address.strip("0.:"):
        address = "127.0.0.1"  # it listens everywhere
    return f"https://{address}:{flags.get('secure-port') or '6443'}/readyz"


def wait_ready(host: Connection, pod: ControlPod) -> str:
    """Wait until an API server serves; returns why it does not, empty when it does."""
    url = ready_url(host, pod)
    deadline = time.monotonic() + READY_SECONDS
    while True:
        answer = host.call(net.ready, url)
        if not answer:
            return ""
        if time.monotonic() > deadline:
            return f"{pod.pod} is not ready after {READY_SECONDS:.0f} s: {answer}"
        time.sleep(0.2)
