"""Stop and restart the static pods of the Kubernetes API server, controller manager and scheduler.

These pods cause writes to etcd. They are fenced by moving their manifests out of kubelet's manifest directory, and the
manifests are later restored unchanged. The API server starts first, and the others follow once it is ready.
"""

import os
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
from requorum.polling import attempts

COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
"""The Kubernetes control plane components in start order, with the API server first."""
READY_SECONDS = 120.0
GRACE_SECONDS = processes.STOP_SECONDS / 2
"""The delay between SIGTERM and SIGKILL when stopping a control plane process while etcd may still be serving."""
GRACE_WITHOUT_ETCD = 0.5
"""The delay in seconds between SIGTERM and SIGKILL when stopping a control plane process while etcd has no leader.

A longer wait would only add downtime. The API server cannot finish requests or shut down gracefully without etcd, and
has no local state to lose. The controller manager and the scheduler exit immediately.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Component:
    pod: manifest.Pod
    program: str
    command: tuple[str, ...]


def find(host: Connection, kubelet: Kubelet) -> tuple[ControlPod, ...]:
    """Return the control plane pods on a host, including fenced ones, in start order."""
    pods = []
    for name in parked_manifests.list_names(host, kubelet.manifest_dir):
        path = kubelet.manifest_dir / name
        component = _read_component(host, path)
        if component is not None:
            pods.append(
                ControlPod(
                    manifest=str(path),
                    program=component.program,
                    pod=f"{component.pod.name}-{kubelet.node}",
                    namespace=component.pod.namespace,
                    socket=kubelet.socket,
                    fenced_by=parked_manifests.fenced_by(host, path),
                    fences=parked_manifests.fences(host, path),
                    images=component.pod.images,
                )
            )
    if kubelet.error and kubelet.unit.main_pid and not pods:
        raise RequorumError(kubelet.error)
    return tuple(sorted(pods, key=lambda pod: (COMPONENTS.index(pod.program), pod.manifest)))


def _read_component(host: Connection, path: Path) -> _Component | None:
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
            if os.path.basename(word) in COMPONENTS:
                return _Component(pod=pod, program=os.path.basename(word), command=command)
    return None


def fence(host: Connection, pods: Sequence[ControlPod], run: str) -> None:
    """Fence the pods by moving their manifests out of kubelet's manifest directory. Other runs' fences are kept."""
    for pod in pods:
        parked_manifests.fence_shared(host, Path(pod.manifest), run)


def stop(
    host: Connection,
    pods: Sequence[ControlPod],
    programs: Sequence[str] = COMPONENTS,
    grace: float = GRACE_SECONDS,
) -> None:
    """Stop the pods' processes, killing any that outlive ``grace`` seconds. kubelet must already be stopped.

    A pod whose manifest was moved manually is missing from ``pods``. To cover such pods, processes that run one of
    ``programs`` are stopped too. If the container runtime responds, wait until it reports that the containers are gone.
    """
    command_lines = [component.command for pod in pods if (component := _read_component(host, Path(pod.manifest)))]
    host.call(processes.stop_processes, command_lines, programs, grace)

    def wait_gone(pod: ControlPod) -> None:
        for attempt, _ in enumerate(attempts(processes.STOP_SECONDS, 0.2)):
            if attempt:  # kubelet may have started the container just before it exited
                host.call(processes.stop_processes, command_lines, programs, grace)
            if not (containers := _running_containers(host, pod)):
                return
        raise RequorumError(
            f"container {containers[0][:12]} of pod {pod.pod} did not stop",
            hint="stop the container with `crictl stop` or `ctr tasks kill`",
        )

    parallel_map(wait_gone, pods)


def _running_containers(host: Connection, pod: ControlPod) -> tuple[str, ...]:
    try:
        return host.call(cri.list_running_containers, pod.socket, pod.namespace, pod.pod, sandbox=False)
    except RequorumError:
        return ()


def lift_fence(host: Connection, pods: Sequence[ControlPod], run: str) -> None:
    """Lift this run's fence on the pods, and restore each manifest that no other run has fenced."""
    for pod in pods:
        parked_manifests.release(host, Path(pod.manifest), run)


def ready_url(host: Connection, pod: ControlPod) -> str:
    """Return the URL of an API server's readiness endpoint."""
    return ready_url_from_argv(command_of(host, pod))


def command_of(host: Connection, pod: ControlPod) -> tuple[str, ...]:
    """Return the command line in a pod's manifest. It is empty if the manifest is unreadable."""
    component = _read_component(host, Path(pod.manifest))
    return component.command if component else ()


def flags_of(host: Connection, pod: ControlPod) -> dict[str, str]:
    """Return the flags in a pod's manifest, with the host's paths. Raises RequorumError or OSError."""
    argv = command_of(host, pod)
    return manifest.host_flags(parked_manifests.read(host, Path(pod.manifest)), pod.manifest, argv) if argv else {}


def ready_url_from_argv(argv: Sequence[str]) -> str:
    """Return the URL of the readiness endpoint of an API server that is started with ``argv``."""
    flags = settings.from_flags(argv)
    address = flags.get("bind-address", "")
    if not address.strip("0.:"):
        address = "127.0.0.1"  # the server listens on all addresses
    elif ":" in address:
        address = f"[{address}]"
    return f"https://{address}:{flags.get('secure-port') or '6443'}/readyz"


def wait_ready(host: Connection, pod: ControlPod) -> str:
    """Wait until an API server is ready. Return an empty string on success, or the reason after a timeout."""
    url = ready_url(host, pod)
    for _ in attempts(READY_SECONDS, 0.2):
        if not (problem := host.call(net.diagnose_apiserver, url)):
            return ""
    return f"{pod.pod} is not ready after {READY_SECONDS:.0f} s: {problem}"
