"""The fields of Kubernetes objects that ``shutdown`` and ``startup`` use."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, get_args

from msgspec import Struct, field, structs

from requorum.base.messages.reasons import Reason

MANAGER = "requorum"
"""The field manager name that requorum uses to cordon nodes.

The API server records the name in managedFields, so requorum can recognize its own cordons even after an interrupted
shutdown or a manual change.
"""
UNKNOWN_MANAGER = "before-first-apply"
"""The placeholder field manager that Kubernetes assigns to existing fields if an object had no managedFields."""
MAX_SHOWN = 5


class _Part(Struct, rename="camel", frozen=True):
    """The base class for parts of a Kubernetes object. Undeclared fields are ignored."""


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
    """A Kubernetes node, node lease, namespace or workload."""

    kind: str = ""
    metadata: _Metadata = field(default_factory=_Metadata)
    spec: _Spec = field(default_factory=_Spec)
    status: _Status = field(default_factory=_Status)

    @property
    def name(self) -> str:
        """The object's name, without its namespace."""
        return self.metadata.name

    @property
    def title(self) -> str:
        """The kind, namespace and name for display, such as ``deployment default/web``."""
        return f"{self.kind.lower()} {self.metadata.namespace}/{self.name}"

    @property
    def ready(self) -> bool:
        """Whether the node last reported itself as Ready. The report may predate the outage."""
        return any((condition.type, condition.status) == ("Ready", "True") for condition in self.status.conditions)

    @property
    def control_plane(self) -> bool:
        """Whether the node has a control-plane role label."""
        return self.metadata.labels != _Labels()

    def cordoned_by_us(self, recorded: Collection[str]) -> bool:
        """Return whether ``requorum shutdown`` cordoned this node and no other field manager owns the cordon.

        ``recorded`` lists the nodes that the last shutdown cordoned. It is used only if managedFields does not identify
        the cordon's owner.
        """
        owners = {entry.manager for entry in self.metadata.managed_fields if entry.fields_v1.spec.unschedulable}
        owners.discard(UNKNOWN_MANAGER)
        return self.spec.unschedulable and (owners == {MANAGER} if owners else self.name in recorded)

    @property
    def rolling_out(self) -> bool:
        """Whether a rollout is in progress, meaning that the controller will automatically replace more pods."""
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
        """The number of the workload's desired pods that are not ready."""
        wanted = self.spec.replicas + self.status.desired_number_scheduled
        return max(wanted - self.status.ready_replicas - self.status.number_ready, 0)


class _PageMetadata(_Part, frozen=True):
    next_page: str = field(default="", name="continue")


class Page(_Part, frozen=True):
    """One page of a Kubernetes list response. The page has a ``kind``, such as ``NodeList``, but its items do not."""

    kind: str
    metadata: _PageMetadata
    items: tuple[Object, ...] = ()


def fields_of(shape: Any) -> dict[str, Any]:
    """Return the JSON keys that a struct type declares, each mapped to its nested keys."""
    if arguments := get_args(shape):
        return fields_of(arguments[0])
    if not issubclass(shape, Struct):
        return {}
    return {member.encode_name: fields_of(member.type) for member in structs.fields(shape)}


def in_progress_warnings(nodes: Sequence[Object], rollouts: Iterable[Object]) -> Iterator[Reason]:
    """Yield warnings about rollouts and upgrades that a shutdown would interrupt."""
    if rolling := [workload.title for workload in rollouts]:
        yield Reason(
            code="rollout-in-progress",
            text=f"a rollout is in progress and will continue after startup: {abbreviate_names(rolling)}",
        )
    if len(versions := sorted({node.status.node_info.kubelet_version for node in nodes} - {""})) > 1:
        yield Reason(
            code="upgrade-in-progress",
            subject="kubelet",
            text=f"an upgrade may be in progress: the kubelets run different versions ({', '.join(versions)})",
        )


def abbreviate_names(names: Sequence[str]) -> str:
    """Join the first few names, followed by a count of the rest."""
    return ", ".join(names[:MAX_SHOWN]) + (f" and {len(names) - MAX_SHOWN} more" if names[MAX_SHOWN:] else "")
