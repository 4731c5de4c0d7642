"""Kubernetes' objects, as far as a shutdown and a startup look at them. Pure."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, get_args

from msgspec import Struct, field, structs

from requorum.reasons import Reason

MANAGER = "requorum"
"""The field manager that cordons. The API server keeps who set a field last, and forgets that when anybody changes it: so what a
shutdown has cordoned is known for certain, whatever was interrupted or done by hand since."""
UNKNOWN_MANAGER = "before-first-apply"
"""The owner that the first server-side apply gives to all existing fields of an object without managedFields."""
SHOWN = 5


class _Part(Struct, rename="camel", frozen=True):
    """Fields that are not named are passed over."""


class _OwnedSpec(_Part, frozen=True):
    unschedulable: _Part | None = field(default=None, name="f:unschedulable")


class _Owned(_Part, frozen=True):
    spec: _OwnedSpec = field(default=_OwnedSpec(), name="f:spec")


class _Managed(_Part, frozen=True):
    manager: str = ""
    fields_v1: _Owned = _Owned()


class _Labels(_Part, frozen=True):
    control_plane: str | None = field(default=None, name="node-role.kubernetes.io/control-plane")
    master: str | None = field(default=None, name="node-role.kubernetes.io/master")


class _Metadata(_Part, frozen=True):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    labels: _Labels = _Labels()
    managed_fields: tuple[_Managed, ...] = ()


class _RollingUpdate(_Part, frozen=True):
    partition: int = 0


class _UpdateStrategy(_Part, frozen=True):
    type: str = ""
    rolling_update: _RollingUpdate = _RollingUpdate()


class _Spec(_Part, frozen=True):
    unschedulable: bool = False
    replicas: int = 0
    paused: bool = False
    update_strategy: _UpdateStrategy = _UpdateStrategy()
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
        return self.metadata.labels != _Labels()

    def cordoned_by_us(self, recorded: Collection[str]) -> bool:
        """Return whether a shutdown has cordoned this node, and nobody else wants it cordoned.

        If the API server knows no owner of the cordon, the names ``recorded`` by the last shutdown decide.
        """
        owners = {entry.manager for entry in self.metadata.managed_fields if entry.fields_v1.spec.unschedulable}
        owners.discard(UNKNOWN_MANAGER)
        return self.spec.unschedulable and (owners == {MANAGER} if owners else self.name in recorded)

    @property
    def rolling_out(self) -> bool:
        """Whether a workload's controller still has pods to replace without anyone's intervention."""
        spec, status = self.spec, self.status
        if spec.paused or spec.update_strategy.type == "OnDelete":
            return False
        if partition := spec.update_strategy.rolling_update.partition:
            return status.updated_replicas < spec.replicas - partition
        return (
            status.updated_replicas < status.replicas
            or status.updated_number_scheduled < status.desired_number_scheduled
        )

    @property
    def missing(self) -> int:
        """How many of a workload's pods are not ready."""
        wanted = self.spec.replicas + self.status.desired_number_scheduled
        return max(wanted - self.status.ready_replicas - self.status.number_ready, 0)


class _PageMetadata(_Part, frozen=True):
    next_page: str = field(default="", name="continue")


class Page(_Part, frozen=True):
    """One page of a list. Only the page has a ``kind``, such as ``NodeList``; its items have none."""

    kind: str
    metadata: _PageMetadata
    items: tuple[Object, ...] = ()


def fields_of(shape: Any) -> dict[str, Any]:
    """Return the JSON keys that a type reads, each with the keys that it reads below."""
    if arguments := get_args(shape):
        return fields_of(arguments[0])
    if not issubclass(shape, Struct):
        return {}
    return {member.encode_name: fields_of(member.type) for member in structs.fields(shape)}


def under_way(nodes: Sequence[Object], rollouts: Iterable[Object]) -> Iterator[Reason]:
    """What a shutdown would interrupt."""
    if rolling := [workload.title for workload in rollouts]:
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
