"""The kinds of deployment under one set of names: whoever acts on a member does not ask what kind it is."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, Never, Protocol, TypeVar, cast

from requorum.deployments.config import MemberConfig
from requorum.deployments.container import discovery
from requorum.deployments.container import driver as _container
from requorum.deployments.container import manual_commands as _container_by_hand
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.process import driver as _process
from requorum.deployments.process import manual_commands as _process_by_hand
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import driver as _staticpod
from requorum.deployments.staticpod import manual_commands as _staticpod_by_hand
from requorum.deployments.staticpod.values import NamedPod, StaticPodDeployment
from requorum.deployments.systemd import driver as _systemd
from requorum.deployments.systemd import manual_commands as _systemd_by_hand
from requorum.deployments.systemd.values import NamedUnit, SystemdDeployment
from requorum.deployments.values import Deployment, Named
from requorum.hosts.connection import Connection
from requorum.shellwords import Line

D = TypeVar("D", bound=Deployment)
D_contra = TypeVar("D_contra", bound=Deployment, contravariant=True)


class Driver(Protocol[D_contra]):
    """What each kind can do; the modules say how. ``STARTS_AT_ONCE``: its supervisor starts it as soon as its configuration is
    back."""

    STARTS_AT_ONCE: bool

    def read_config(self, host: Connection, deployment: D_contra, /) -> MemberConfig: ...
    def fenced_by(self, host: Connection, deployment: D_contra, /) -> str: ...
    def prepare(self, host: Connection, deployment: D_contra, /) -> None: ...
    def fence(self, host: Connection, deployment: D_contra, run: str, /) -> None: ...
    def prove_fence(self, host: Connection, deployment: D_contra, etcd: Path, folders: Sequence[Path], /) -> str: ...
    def lift(
        self,
        host: Connection,
        deployment: D_contra,
        run: str,
        changes: Mapping[str, str],
        for_now: Mapping[str, str],
        /,
    ) -> None: ...
    def amend(self, host: Connection, deployment: D_contra, run: str, changes: Mapping[str, str], /) -> None: ...
    def forget(self, host: Connection, deployment: D_contra, /) -> None: ...
    def put_back(self, host: Connection, deployment: D_contra, run: str, holder: str = "", /) -> None: ...
    def stop(self, host: Connection, deployment: D_contra, folders: Sequence[Path], /) -> tuple[int, ...]: ...
    def start(self, host: Connection, deployment: D_contra, etcd: Path, /) -> None: ...
    def fault_of_start(self, host: Connection, deployment: D_contra, /) -> str: ...
    def hindrance(self, host: Connection, deployment: D_contra, /) -> str: ...
    def own_log(self, host: Connection, deployment: D_contra, lines: int, /) -> dict[str, str]: ...
    def copy_out(
        self, host: Connection, deployment: D_contra, names: Sequence[str], folder: Path, /
    ) -> Collection[str]: ...
    def dead(self, host: Connection, deployment: D_contra, folders: Sequence[Path], /) -> str: ...
    def remove_set_aside(self, host: Connection, deployment: D_contra, run: str, /) -> None: ...


class ByHand(Protocol[D_contra]):
    """What a person would type instead, a line each; ``fence_at`` says where the fence stands."""

    def fence_at(self, deployment: D_contra, /) -> str: ...
    def fence(self, deployment: D_contra, run: str, /) -> tuple[Line, ...]: ...
    def lift(
        self,
        deployment: D_contra,
        run: str,
        changes: Mapping[str, str],
        for_now: Mapping[str, str],
        config: MemberConfig,
        /,
    ) -> tuple[Line, ...]: ...
    def start(self, deployment: D_contra, /) -> tuple[Line, ...]: ...
    def bring(self, deployment: D_contra, folder: str, version: str, /) -> tuple[Line, ...]: ...


@dataclass(frozen=True, slots=True)
class Kind(Generic[D_contra]):
    """What can be done with a deployment, and what is typed for it by hand."""

    acts: Driver[D_contra]
    by_hand: ByHand[D_contra]


_PROCESS: Kind[ProcessDeployment] = Kind(_process, _process_by_hand)
_SYSTEMD: Kind[SystemdDeployment] = Kind(_systemd, _systemd_by_hand)
_CONTAINER: Kind[ContainerDeployment] = Kind(_container, _container_by_hand)
_STATIC_POD: Kind[StaticPodDeployment] = Kind(_staticpod, _staticpod_by_hand)
KINDS: dict[str, Kind[Never]] = {
    "process": _PROCESS,
    "systemd": _SYSTEMD,
    "container": _CONTAINER,
    "static-pod": _STATIC_POD,
}
"""By the ``kind`` of the deployments that each is for."""


def of(deployment: D) -> Driver[D]:
    """What can be done with a deployment."""
    return _kind(deployment).acts


def by_hand(deployment: D) -> ByHand[D]:
    """What is typed for it by hand."""
    return _kind(deployment).by_hand


def _kind(deployment: D) -> Kind[D]:
    return cast("Kind[D]", KINDS[deployment.kind])


def find(host: Connection, named: Named) -> Deployment | None:
    """A member as it is deployed on its host; None when nothing there runs etcd. Where a unit is named that is not installed,
    or neither runs nor is to run at boot, and a static pod runs etcd, that pod is meant."""
    if isinstance(named, NamedUnit):
        unit = _systemd.find(host, named)
        deployment = unit and discovery.inside(host, unit)
        return deployment if deployment and deployment.wanted else _staticpod.find(host, NamedPod()) or deployment
    return _staticpod.find(host, named) if isinstance(named, NamedPod) else _process.find(host, named)


def missing(named: Named) -> str:
    """What was looked for where :func:`find` found nothing."""
    unit = f"no unit {named.unit}, and " if isinstance(named, NamedUnit) else ""
    return f"there is {unit}no manifest in kubelet's folder that runs etcd: is this an etcd host?"
