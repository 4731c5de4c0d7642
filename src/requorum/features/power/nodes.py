"""List, cordon and drain nodes, and list their workloads. The listing functions raise RequorumError if kubectl fails."""

import json
import math
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from requorum.hosts.parallel import parallel_map, process_limit
from requorum.hosts.system import commands
from requorum.runs.kubernetes.kubectl import KUBECTL_SECONDS, Kubectl
from requorum.runs.kubernetes.objects import MANAGER, Object

DRAIN_FLAGS = ("--ignore-daemonsets", "--delete-emptydir-data")
"""The flags for ``kubectl drain``. ``--force`` is omitted, because it would permanently delete unmanaged pods."""
LEASE_PAGE_SIZE = 2500
"""The page size for listing node leases. It can be large, because a Lease is under a tenth of the size of a Node."""
CORDON_PROCESSES = 8
"""The number of parallel kubectl processes.

It is below sshd's default limit of ten sessions per connection, because each process needs its own session on a host
without Python.
"""
MIN_BATCH = 20
MAX_BATCH = 250
"""The maximum number of nodes per kubectl call.

A batch is passed as one argument, which Linux limits to 128 KiB. A full batch with the longest node names takes 80 kB.
"""
CORDON_ATTEMPTS = 3
_OWNER = {
    "manager": MANAGER,
    "operation": "Update",
    "apiVersion": "v1",
    "fieldsType": "FieldsV1",
    "fieldsV1": {"f:spec": {"f:unschedulable": {}}},
}


def list_nodes(kubectl: Kubectl) -> tuple[Object, ...]:
    """Return all nodes, with control-plane nodes last."""
    return tuple(sorted(kubectl.items("/api/v1/nodes"), key=lambda node: node.control_plane))


def workloads(kubectl: Kubectl) -> Iterator[Object]:
    """Yield every Deployment, StatefulSet and DaemonSet."""
    for resource in ("deployments", "statefulsets", "daemonsets"):
        yield from kubectl.items(f"/apis/apps/v1/{resource}")


def rollouts(kubectl: Kubectl) -> tuple[Object, ...]:
    """Return the workloads that have a rollout in progress."""
    return tuple(workload for workload in workloads(kubectl) if workload.rolling_out)


def heartbeats(kubectl: Kubectl) -> dict[str, str | None]:
    """Return when each kubelet last renewed its lease."""
    leases = kubectl.items("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", page_size=LEASE_PAGE_SIZE)
    return {lease.name: lease.spec.renew_time for lease in leases}


def drain(kubectl: Kubectl, name: str, seconds: float) -> str:
    """Drain a node, waiting up to ``seconds``. Return the reason for a failure, or an empty string on success."""
    try:
        kubectl.run(
            "drain", *DRAIN_FLAGS, f"--timeout={math.ceil(seconds)}s", "--", name, seconds=seconds + KUBECTL_SECONDS
        )
    except commands.ProgramError as err:
        budget = [line for line in err.detail.splitlines() if "disruption budget" in line]
        return commands.last_line(budget[0] if budget else err.detail) or err.outcome
    return ""


def pods_on(kubectl: Kubectl, name: str) -> list[str]:
    """Return the pods that are bound to a node, as ``namespace/name``."""
    pods = kubectl.items("/api/v1/pods", selector=f"spec.nodeName={name}")
    return [f"{pod.metadata.namespace}/{pod.name}" for pod in pods]


def set_cordoned(
    kubectl: Kubectl, targets: Sequence[Object], *, cordon: bool, before_batch: Callable[[], object] = str
) -> None:
    """Cordon or uncordon nodes, with control-plane nodes last. Raises RequorumError on failure.

    Rejected patches are retried, and nodes that were deleted in the meantime are skipped. ``before_batch`` is called
    before each batch and can raise to stop the work.
    """
    stopped = threading.Event()
    rejections: list[commands.ProgramError] = []

    def send(batch: tuple[list[str], str]) -> None:
        try:
            if not stopped.is_set():
                before_batch()
                kubectl.patch_nodes(*batch)
        except commands.ExitedNonZero as err:
            rejections.append(err)
        except BaseException:
            stopped.set()  # every further batch would wait for the same timeout
            raise

    with kubectl.translate_errors():
        for _ in range(CORDON_ATTEMPTS):
            rejections.clear()
            for control_plane in (False, True):
                group = [node for node in targets if node.control_plane == control_plane]
                parallel_map(send, _batches(group, cordon=cordon), limit=process_limit(CORDON_PROCESSES))
            if not rejections:
                return
            names = {node.name for node in targets}
            targets = [node for node in list_nodes(kubectl) if node.name in names and node.spec.unschedulable != cordon]
        if targets:
            raise rejections[0]


def _batches(targets: Sequence[Object], *, cordon: bool) -> Iterator[tuple[list[str], str]]:
    """Yield ``(node names, patch)`` for each batch of nodes.

    The batch size is chosen to spread the work evenly over the kubectl processes.
    """
    rounds = max(math.ceil(len(targets) / (CORDON_PROCESSES * MAX_BATCH)), 1)
    size = max(math.ceil(len(targets) / (CORDON_PROCESSES * rounds)), MIN_BATCH)
    for tracked in (True, False):
        patch: dict[str, Any] = {"spec": {"unschedulable": cordon}}
        if cordon and not tracked:
            # The API server records no owner on an object without managedFields, unless the request supplies one.
            patch["metadata"] = {"managedFields": [_OWNER]}
        names = [node.name for node in targets if bool(node.metadata.managed_fields) == tracked]
        for start in range(0, len(names), size):
            yield names[start : start + size], json.dumps(patch)
