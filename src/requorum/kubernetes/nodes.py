"""Nodes cordoned, drained and uncordoned, and what runs on them. Every function raises RequorumError where kubectl fails."""

import json
import math
from collections.abc import Sequence

from requorum.hosts import programs
from requorum.kubernetes.kubectl import SECONDS, Kubectl
from requorum.kubernetes.objects import MANAGER, Object, Objects

DRAIN = ("--ignore-daemonsets", "--delete-emptydir-data")
"""Never ``--force``: a pod that no controller makes again would be lost."""


def listed(kubectl: Kubectl) -> tuple[Object, ...]:
    """Every node, those of the control plane last."""
    return tuple(
        sorted(kubectl.get(Objects, "nodes", "--show-managed-fields").items, key=lambda one: one.control_plane)
    )


def workloads(kubectl: Kubectl) -> tuple[Object, ...]:
    """Every Deployment, StatefulSet and DaemonSet."""
    return kubectl.get(Objects, "deployments,statefulsets,daemonsets", "--all-namespaces").items


def heartbeats(kubectl: Kubectl) -> dict[str, str | None]:
    """When each kubelet renewed its lease last."""
    leases = kubectl.get(Objects, "leases", "--namespace=kube-node-lease").items
    return {lease.name: lease.spec.renew_time for lease in leases}


def cordon(kubectl: Kubectl, names: Sequence[str], *, on: bool) -> None:
    """Cordon or uncordon nodes, in this order."""
    if names:
        patch = json.dumps({"spec": {"unschedulable": on}})
        words = ("patch", f"--field-manager={MANAGER}", "--type=merge", f"--patch={patch}", "--", "nodes", *names)
        kubectl.tell(*words, seconds=SECONDS + len(names))


def drain(kubectl: Kubectl, name: str, seconds: float) -> str:
    """Evict a node's pods for so long; returns what holds it up, empty when it is drained."""
    try:
        kubectl.run("drain", *DRAIN, f"--timeout={math.ceil(seconds)}s", "--", name, seconds=seconds + SECONDS)
    except programs.ProgramError as err:
        budget = [line for line in err.detail.splitlines() if "disruption budget" in line]
        return programs.last_line(budget[0] if budget else err.detail) or err.what
    return ""


def pods_on(kubectl: Kubectl, name: str) -> list[str]:
    """The pods that are bound to a node, as ``namespace/name``."""
    pods = kubectl.get(Objects, "pods", "--all-namespaces", f"--field-selector=spec.nodeName={name}").items
    return [f"{pod.metadata.namespace}/{pod.name}" for pod in pods]
