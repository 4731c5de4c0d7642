"""A common interface to all kinds of deployment, so that callers do not need to know how a member is deployed."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, Never, Protocol, TypeVar, cast

from requorum.deployments.config import MemberConfig
from requorum.deployments.container import discovery
from requorum.deployments.container import driver as _container
from requorum.deployments.container import manual_commands as _container_commands
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.process import driver as _process
from requorum.deployments.process import manual_commands as _process_commands
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import driver as _staticpod
from requorum.deployments.staticpod import manual_commands as _staticpod_commands
from requorum.deployments.staticpod.values import NamedPod, StaticPodDeployment
from requorum.deployments.systemd import driver as _systemd
from requorum.deployments.systemd import manual_commands as _systemd_commands
from requorum.deployments.systemd.values import NamedUnit, SystemdDeployment
from requorum.deployments.values import Deployment, Named
from requorum.hosts.connection import Connection
from requorum.shellwords import Line

D = TypeVar("D", bound=Deployment)
D_contra = TypeVar("D_contra", bound=Deployment, contravariant=True)


class Driver(Protocol[D_contra]):
    """The operations on a deployed member. Each kind of deployment implements them in its ``driver`` module.

    ``STARTS_WHEN_UNFENCED`` is true if the supervisor starts etcd as soon as its configuration is back in place.

    Three functions return a description of a problem, or an empty string if they find none:

    - ``start_blocker``: why the member would fail to start; checked before any data is moved
    - ``supervisor_problem``: why the supervisor is not running the member; checked during a survey
    - ``failure_reason``: why the member is not running after requorum started it
    """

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
        temporary: Mapping[str, str],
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
    """The shell commands that an operator can run in place of the driver's operations."""

    def fence_at(self, deployment: D_contra, /) -> str: ...
    def fence(self, deployment: D_contra, run: str, /) -> tuple[Line, ...]: ...
    def lift(
        self,
        deployment: D_contra,
        run: str,
        changes: Mapping[str, str],
        temporary: Mapping[str, str],
        config: MemberConfig,
        /,
    ) -> tuple[Line, ...]: ...
    def start(self, deployment: D_contra, /) -> tuple[Line, ...]: ...
    def bring(self, deployment: D_contra, folder: str, version: str, /) -> tuple[Line, ...]: ...


@dataclass(frozen=True, slots=True)
class Kind(Generic[D_contra]):
    """The driver and the manual commands for one kind of deployment."""

    acts: Driver[D_contra]
    by_hand: ByHand[D_contra]


_PROCESS: Kind[ProcessDeployment] = Kind(_process, _process_commands)
_SYSTEMD: Kind[SystemdDeployment] = Kind(_systemd, _systemd_commands)
_CONTAINER: Kind[ContainerDeployment] = Kind(_container, _container_commands)
_STATIC_POD: Kind[StaticPodDeployment] = Kind(_staticpod, _staticpod_commands)
KINDS: dict[str, Kind[Never]] = {
    "process": _PROCESS,
    "systemd": _SYSTEMD,
    "container": _CONTAINER,
    "static-pod": _STATIC_POD,
}
"""The implementation for each value of a deployment's ``kind`` field."""


def of(deployment: D) -> Driver[D]:
    """Return the driver for a deployment."""
    return _kind(deployment).acts


def by_hand(deployment: D) -> ByHand[D]:
    """Return the manual commands for a deployment."""
    return _kind(deployment).by_hand


def _kind(deployment: D) -> Kind[D]:
    return cast("Kind[D]", KINDS[deployment.kind])


def find(host: Connection, named: Named) -> Deployment | None:
    """Discover how etcd is deployed on a host. Return None if no deployment is found.

    If the specified systemd unit is missing, or is neither running nor enabled, prefer a static pod that runs etcd.
    """
    if isinstance(named, NamedUnit):
        unit = _systemd.find(host, named)
        deployment = unit and discovery.inside(host, unit)
        return deployment if deployment and deployment.wanted else _staticpod.find(host, NamedPod()) or deployment
    return _staticpod.find(host, named) if isinstance(named, NamedPod) else _process.find(host, named)


def missing(named: Named) -> str:
    """Return the message for a host on which :func:`find` found no deployment."""
    unit = f"{named.unit} is not installed and " if isinstance(named, NamedUnit) else ""
    return f"etcd was not found: {unit}no static pod manifest runs etcd; check that this is an etcd host"
