"""Kubernetes' objects, as far as a shutdown and a startup look at them. Pure."""

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec import Struct, field

from requorum.reasons import Reason

MANAGER = "requorum"
"""The field manager that cordons. The API server keeps who set a field last, and forgets that when anybody changes it: so what a
shutdown has cordoned is known for certain, whatever was interrupted or done by hand since."""
CONTROL_PLANE = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
SHOWN = 5


class _Part(Struct, rename="camel", frozen=True):
    """Fields that are not named are passed over."""


class _Managed(_Part, frozen=True):
    manager: str = ""
    fields_v1: dict[str, dict[str, Any]] = {}


class _Metadata(_Part, frozen=True):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    labels: dict[str, str] = {}
    managed_fields: tuple[_Managed, ...] = ()


class _Spec(_Part, frozen=True):
    unschedulable: bool = False
    replicas: int = 0
    renew_time: str | None = None


class _Condition(_Part, frozen=True):
    type: str = ""
    status: str = ""


class _NodeInfo(_Part, frozen=True):
    kubelet_version: str = ""


class _Status(_Part, frozen=True):
    conditions: tuple[_Condition, ...] = ()
    node_info: _NodeInfo = field(default_factory=_NodeInfo)
    replicas: int = 0
    ready_replicas: int = 0
    updated_replicas: int = 0
    desired_number_scheduled: int = 0
    number_ready: int = 0
    updated_number_scheduled: int = 0


class Object(_Part, frozen=True):
    """A node, its lease, a namespace, or a workload."""

    kind: str = ""
    metadata: _Metadata = field(default_factory=_Metadata)
    spec: _Spec = field(default_factory=_Spec)
    status: _Status = field(default_factory=_Status)

    @property
    def name(self) -> str:
        """Without its namespace."""
        return self.metadata.name

    @property
    def title(self) -> str:
        """``deployment default/web``."""
        return f"{self.kind.lower()} {self.metadata.namespace}/{self.name}"

    @property
    def ready(self) -> bool:
        """What a node said last; that may have been before the outage."""
        return any((one.type, one.status) == ("Ready", "True") for one in self.status.conditions)

    @property
    def control_plane(self) -> bool:
        """Whether a node has that role."""
        return any(label in self.metadata.labels for label in CONTROL_PLANE)

    @property
    def cordoned_by_us(self) -> bool:
        """Whether a shutdown has cordoned a node, and nobody else wants it so."""
        owners = {
            one.manager for one in self.metadata.managed_fields if "f:unschedulable" in one.fields_v1.get("f:spec", {})
        }
        return self.spec.unschedulable and owners == {MANAGER}

    @property
    def missing(self) -> int:
        """How many of a workload's pods are not ready."""
        wanted = self.spec.replicas + self.status.desired_number_scheduled
        return max(wanted - self.status.ready_replicas - self.status.number_ready, 0)


class Objects(_Part, frozen=True):
    """What ``kubectl get`` lists."""

    items: tuple[Object, ...] = ()


def under_way(nodes: Sequence[Object], workloads: Sequence[Object]) -> Iterator[Reason]:
    """What a shutdown would interrupt."""
    rolling = [
        one.title
        for one in workloads
        if one.status.updated_replicas < one.status.replicas
        or one.status.updated_number_scheduled < one.status.desired_number_scheduled
    ]
    if rolling:
        yield Reason(
            code="rollout-in-progress", text=f"a rollout is under way, and goes on after the startup: {some(rolling)}"
        )
    if len(versions := sorted({node.status.node_info.kubelet_version for node in nodes} - {""})) > 1:
        yield Reason(
            code="upgrade-in-progress",
            subject="kubelet",
            text=f"an upgrade may be under way: the kubelets are {', '.join(versions)}",
        )


def some(names: Sequence[str]) -> str:
    """The first few, and how many more there are."""
    return ", ".join(names[:SHOWN]) + (f" and {len(names) - SHOWN} more" if names[SHOWN:] else "")
