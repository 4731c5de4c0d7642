"""List and drain nodes, and list their workloads. The listing functions raise RequorumError if kubectl fails."""

import math
from collections.abc import Iterator

from requorum.hosts.system import commands
from requorum.kubernetes.kubectl import KUBECTL_SECONDS, Kubectl
from requorum.kubernetes.objects import Object

DRAIN_FLAGS = ("--ignore-daemonsets", "--delete-emptydir-data")
"""The flags for ``kubectl drain``. ``--force`` is omitted, because it would permanently delete unmanaged pods."""
LEASE_PAGE_SIZE = 2500
"""The page size for listing node leases. It can be large, because a Lease is under a tenth of the size of a Node."""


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
