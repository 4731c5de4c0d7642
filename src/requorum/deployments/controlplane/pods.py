"""Find, inspect and stop the static pods of the Kubernetes API server, controller manager and scheduler.

These pods cause writes to etcd. They are fenced by moving their manifests out of kubelet's manifest directory, and the
manifests are later restored unchanged. The API server starts first, and the others follow once it is ready.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.runtime.polling import attempts
from requorum.deployments import manifest, parked_manifests
from requorum.deployments.controlplane import scripts
from requorum.deployments.controlplane.programs import COMPONENTS, Launch, State, identify
from requorum.deployments.kubelet import Kubelet
from requorum.deployments.staticpod.values import ControlPod
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import cri, processes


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
        if (program := identify(scripts.unwrap(command, {}))) in COMPONENTS:
            return _Component(pod=pod, program=program, command=command)
    return None


def stop(host: Connection, pods: Sequence[ControlPod], programs: Sequence[str], grace: float) -> None:
    """Stop the pods' processes, killing any that outlive ``grace`` seconds. kubelet must already be stopped.

    A pod whose manifest was moved manually is missing from ``pods``. To cover such pods, processes that run one of
    ``programs`` are stopped too. If the container runtime responds, wait until it reports that the containers are gone.
    """
    command_lines = [component.command for pod in pods if (component := _read_component(host, Path(pod.manifest)))]
    batching.later(host, processes.stop_processes, command_lines, programs, grace)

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


def _container_listing(pod: ControlPod) -> "partial[tuple[str, ...]]":
    return partial(cri.list_running_containers, pod.socket, pod.namespace, pod.pod, sandbox=False)


def _running_containers(host: Connection, pod: ControlPod) -> tuple[str, ...]:
    try:
        return batching.result_of(host, _container_listing(pod))
    except RequorumError:
        return ()


def read_launch(host: Connection, pod: ControlPod) -> Launch:
    """Return how a pod's manifest starts its program."""
    if (component := _read_component(host, Path(pod.manifest))) is None:
        return Launch(problem=f"cannot read {pod.manifest}")
    argv, raw = scripts.unwrap(component.command, {}), parked_manifests.read(host, Path(pod.manifest))
    try:
        return Launch(argv=argv, mounts=tuple(manifest.mounts_of(raw, pod.manifest, component.command).items()))
    except RequorumError as err:
        return Launch(argv=argv, mounts=(), problem=err.message)


def read_fences(host: Connection, pods: Sequence[ControlPod]) -> dict[ControlPod, tuple[str, ...]]:
    """Return the runs that fence each pod now."""
    if not pods:
        return {}
    with batching.remembering(host):
        batching.read_ahead(host, *parked_manifests.readings([Path(pod.manifest) for pod in pods]))
        return {pod: parked_manifests.fences(host, Path(pod.manifest)) for pod in pods}


def read_states(host: Connection, pods: Sequence[ControlPod]) -> dict[ControlPod, State]:
    """Return the current state of each pod. Its process shows that even if the container runtime cannot be asked."""
    if not pods:
        return {}
    with batching.remembering(host):
        manifests = [Path(pod.manifest) for pod in pods]
        batching.read_ahead(host, *parked_manifests.readings(manifests), partial(processes.list_processes))
        components = {pod: _read_component(host, Path(pod.manifest)) for pod in pods}
        attempts_by_pod = _first_pids(host, components)
        without_process = [pod for pod in pods if not attempts_by_pod[pod]]
        batching.read_ahead(host, *map(_container_listing, without_process))
        containers = {pod: next(iter(_running_containers(host, pod)), "") for pod in without_process}
    if any(containers.values()):
        # It may have started after the first look. A change from its ID to its pid would then count as a restart.
        attempts_by_pod = _first_pids(host, components)
    found = {pod: attempts_by_pod[pod] or containers.get(pod, "") for pod in pods}
    return {pod: State(running=bool(attempt), attempt=attempt) for pod, attempt in found.items()}


def _first_pids(host: Connection, components: Mapping[ControlPod, _Component | None]) -> dict[ControlPod, str]:
    """Return the lowest pid of each pod, or an empty string if it has no process."""
    running, found = host.call(processes.list_processes), {}
    for pod, component in components.items():
        pids = [
            process.pid
            for process in running
            if (component and process.words == component.command)
            or (process.on_host and identify(process.words) == pod.program)
        ]
        found[pod] = str(min(pids)) if pids else ""
    return found
