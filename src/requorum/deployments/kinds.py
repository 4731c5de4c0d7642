"""A common interface to all kinds of deployment, so that callers do not need to know how a member is deployed."""

import contextlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, Never, Protocol, TypeVar, cast

from requorum.base.errors import Refused, RequorumError
from requorum.base.shell.shellwords import Line
from requorum.deployments import units
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import discovery
from requorum.deployments.container import driver as _container
from requorum.deployments.container import manual_commands as _container_commands
from requorum.deployments.container.restarts import EngineError
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.existing import discovery as _existing_discovery
from requorum.deployments.existing import driver as _existing
from requorum.deployments.existing import manual_commands as _existing_commands
from requorum.deployments.existing.values import ContainerSpec, ExistingDeployment
from requorum.deployments.process import driver as _process
from requorum.deployments.process import manual_commands as _process_commands
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import driver as _staticpod
from requorum.deployments.staticpod import manual_commands as _staticpod_commands
from requorum.deployments.staticpod import supervision
from requorum.deployments.staticpod.values import Daemon, KubeletEvidence, StaticPodDeployment, StaticPodSpec
from requorum.deployments.systemd import driver as _systemd
from requorum.deployments.systemd import manual_commands as _systemd_commands
from requorum.deployments.systemd.values import SystemdDeployment, UnitSpec
from requorum.deployments.values import AnySpec, Deployment
from requorum.deployments.workload import bitnami
from requorum.deployments.workload import driver as _workload
from requorum.deployments.workload import manual_commands as _workload_commands
from requorum.deployments.workload.values import WorkloadDeployment, WorkloadSpec
from requorum.hosts.connection import Connection
from requorum.hosts.system import ownership
from requorum.hosts.system.ending import Ending

D = TypeVar("D", bound=Deployment)
D_contra = TypeVar("D_contra", bound=Deployment, contravariant=True)
_UNRESTRICTED_USERS = ("", "root", "0")


class Driver(Protocol[D_contra]):
    """The operations on a deployed member. Each kind of deployment implements them in its ``driver`` module.

    ``STARTS_WHEN_UNFENCED`` is true if the supervisor starts etcd as soon as its configuration is back in place.

    ``read_ending`` returns how etcd last ended. It reads logs only if the member is down or restarting.

    Two functions return a description of a problem, or an empty string if they find none:

    - ``start_blocker``: why the member would fail to start; checked before any data is moved
    - ``failure_reason``: why the member is not running after requorum started it, based on the same ending
    """

    STARTS_WHEN_UNFENCED: bool

    def read_config(self, host: Connection, deployment: D_contra, /) -> MemberConfig: ...
    def fenced_by(self, host: Connection, deployment: D_contra, /) -> str: ...
    def prepare_fence(self, host: Connection, deployment: D_contra, /) -> None: ...
    def fence(self, host: Connection, deployment: D_contra, run: str, /) -> None: ...
    def verify_fence(
        self, host: Connection, deployment: D_contra, etcd: Path, directories: Sequence[Path], /
    ) -> str: ...
    def lift_fence(
        self,
        host: Connection,
        deployment: D_contra,
        run: str,
        changes: Mapping[str, str],
        temporary: Mapping[str, str],
        /,
    ) -> None: ...
    def change_settings(
        self, host: Connection, deployment: D_contra, run: str, changes: Mapping[str, str], /
    ) -> None: ...
    def clear_temporary_settings(self, host: Connection, deployment: D_contra, /) -> None: ...
    def restore_config(self, host: Connection, deployment: D_contra, run: str, holder: str = "", /) -> None: ...
    def stop(self, host: Connection, deployment: D_contra, directories: Sequence[Path], /) -> tuple[int, ...]: ...
    def start(self, host: Connection, deployment: D_contra, etcd: Path, /) -> None: ...
    def start_blocker(self, host: Connection, deployment: D_contra, /) -> str: ...
    def read_ending(self, host: Connection, deployment: D_contra, running: bool, /) -> Ending: ...
    def read_server_logs(self, host: Connection, deployment: D_contra, lines: int, /) -> dict[str, str]: ...
    def extract_binaries(
        self, host: Connection, deployment: D_contra, names: Sequence[str], directory: Path, /
    ) -> Collection[str]: ...
    def failure_reason(self, host: Connection, deployment: D_contra, directories: Sequence[Path], /) -> str: ...
    def remove_set_aside(self, host: Connection, deployment: D_contra, run: str, /) -> None: ...


class ManualCommands(Protocol[D_contra]):
    """The shell commands that an operator can run in place of the driver's operations."""

    def fence_location(self, deployment: D_contra, /) -> str: ...
    def fence(self, deployment: D_contra, run: str, /) -> tuple[Line, ...]: ...
    def lift_fence(
        self,
        deployment: D_contra,
        run: str,
        changes: Mapping[str, str],
        temporary: Mapping[str, str],
        config: MemberConfig,
        /,
    ) -> tuple[Line, ...]: ...
    def start(self, deployment: D_contra, /) -> tuple[Line, ...]: ...
    def copy_binaries(self, deployment: D_contra, directory: str, version: str, /) -> tuple[Line, ...]: ...


@dataclass(frozen=True, slots=True)
class Kind(Generic[D_contra]):
    """The driver and the manual commands for one kind of deployment."""

    driver: Driver[D_contra]
    manual_commands: ManualCommands[D_contra]


_PROCESS: Kind[ProcessDeployment] = Kind(_process, _process_commands)
_SYSTEMD: Kind[SystemdDeployment] = Kind(_systemd, _systemd_commands)
_CONTAINER: Kind[ContainerDeployment] = Kind(_container, _container_commands)
_EXISTING: Kind[ExistingDeployment] = Kind(_existing, _existing_commands)
_STATIC_POD: Kind[StaticPodDeployment] = Kind(_staticpod, _staticpod_commands)
_WORKLOAD: Kind[WorkloadDeployment] = Kind(_workload, _workload_commands)
KINDS: dict[str, Kind[Never]] = {
    "process": _PROCESS,
    "systemd": _SYSTEMD,
    "container": _CONTAINER,
    "existing-container": _EXISTING,
    "static-pod": _STATIC_POD,
    "workload": _WORKLOAD,
}
"""The implementation for each value of a deployment's ``kind`` field."""


def driver_for(deployment: D) -> Driver[D]:
    """Return the driver for a deployment."""
    return _kind(deployment).driver


def manual_commands_for(deployment: D) -> ManualCommands[D]:
    """Return the manual commands for a deployment."""
    return _kind(deployment).manual_commands


def _kind(deployment: D) -> Kind[D]:
    return cast("Kind[D]", KINDS[deployment.kind])


def find(host: Connection, spec: AnySpec) -> Deployment | None:
    """Discover how etcd is deployed on a host. Return None if no deployment is found.

    If the specified systemd unit is missing, or is neither running nor enabled, prefer a static pod that runs etcd,
    then a unit with another name, and then an existing container. Raises RequorumError if the host may have a
    member that could not be examined.
    """
    if isinstance(spec, WorkloadSpec):
        return _workload.find(host)
    if isinstance(spec, ContainerSpec):
        return _existing_discovery.find(host, spec)
    if isinstance(spec, UnitSpec):
        deployment = _find_through_unit(host, spec)
        if deployment and deployment.wanted:
            return deployment
        return (
            _staticpod.find(host, StaticPodSpec())
            or (units.find_renamed(host, deployment) if spec == UnitSpec() else None)
            or _find_container_instead(host, spec, deployment)
            or deployment
            or (units.find_unsupported(host) if spec == UnitSpec() else None)
        )
    return _staticpod.find(host, spec) if isinstance(spec, StaticPodSpec) else _process.find(host, spec)


def _find_through_unit(host: Connection, spec: UnitSpec) -> Deployment | None:
    """Return the member that a unit runs: directly, in a container that it creates, or in one that it only starts."""
    if (unit := _systemd.find(host, spec)) is None:
        return None
    only_starts = unit.starts_container and "start" in " ".join(unit.argv).split()
    existing = _existing_discovery.find(host, ContainerSpec(), unit.unit) if only_starts else None
    return existing or discovery.find_container(host, unit)


def _find_container_instead(host: Connection, spec: UnitSpec, idle: Deployment | None) -> ExistingDeployment | None:
    """Return the container that runs etcd in place of the default unit, which is missing or ``idle``.

    An idle unit may come from a package that was installed for etcdctl, or the operator may have just disabled the
    member. So only a container that is itself named etcd, and in use, takes precedence over it.
    """
    if spec != UnitSpec() or (idle and (idle.fenced_by or idle.image)):
        return None
    if idle is None:
        return _existing_discovery.find(host, ContainerSpec())
    with contextlib.suppress(RequorumError):
        if (found := _existing_discovery.find(host, ContainerSpec(name="etcd"))) and (found.wanted or found.fenced_by):
            return found
    return None


def not_found_message(spec: AnySpec) -> str:
    """Return the message for a host on which :func:`find` found no deployment."""
    if isinstance(spec, ContainerSpec):
        missing = f"is named {spec.name}" if spec.name else "runs etcd"
        return f"etcd was not found: no container {missing}; check that this is an etcd host"
    containers = ", nor does any container" if spec == UnitSpec() else ""
    unit = f"{spec.unit} is not installed and " if isinstance(spec, UnitSpec) else ""
    return f"etcd was not found: {unit}no static pod manifest runs etcd{containers}; check that this is an etcd host"


def as_workload(deployment: Deployment) -> WorkloadDeployment:
    """Return a deployment whose ``in_helper`` is true, with its own type."""
    assert isinstance(deployment, WorkloadDeployment)
    return deployment


def takeover_refusal(host: Connection, deployment: Deployment) -> Refused | None:
    """Return why a member's pod or container may not be taken over, or None if it may, or if it has none."""
    if not isinstance(deployment, WorkloadDeployment):
        return None
    return _workload.obstacle(host)


def stop_refusal(host: Connection, deployment: Deployment) -> Refused | None:
    """Return why stopping a member now could delete its data, or None. Only a pod has a stop hook."""
    return _workload.hook_refusal(host) if isinstance(deployment, WorkloadDeployment) else None


def provide_storage(host: Connection, deployment: Deployment) -> None:
    """Create the volumes that a member lacks, before a run writes to them. Only a pod can lack one."""
    if isinstance(deployment, WorkloadDeployment):
        _workload.provide_storage(host)


@dataclass(frozen=True, slots=True, kw_only=True)
class Storage:
    """What a deployment knows about a member's files.

    - ``label``: the claim, volume or host path that holds the data dir
    - ``found``, ``unsearched``: other data dirs with their origins, and other places with why they were not read
    - ``own_files``: the files that the member's start script keeps beside etcd's
    """

    label: str = ""
    found: tuple[tuple[str, str], ...] = ()
    unsearched: tuple[tuple[str, str], ...] = ()
    own_files: tuple[Path, ...] = ()


def storage_of(deployment: Deployment | None) -> Storage:
    """Return what is known about a pod's or container's files. On a host, the paths say it all."""
    if not isinstance(deployment, WorkloadDeployment):
        return Storage()
    return Storage(
        label=deployment.storage,
        found=deployment.other_data_dirs,
        unsearched=deployment.unsearched,
        own_files=bitnami.state_files(deployment.data_dir) if deployment.scripted else (),
    )


def stop_failing_starts(host: Connection, deployment: Deployment, run: str) -> None:
    """End a restart loop in which etcd exits on the fence of ``run``, before it opens any data."""
    if isinstance(deployment, ExistingDeployment):
        _existing.stop_failing_starts(host, deployment, run)


def start_hazard(host: Connection, deployment: Deployment) -> str:
    """Return how a fenced member's own start script could erase data if it ran now, or an empty string."""
    if not isinstance(deployment, WorkloadDeployment):
        return ""
    return _workload.start_hazard(host, deployment)


def with_probes(host: Connection, deployment: Deployment, ending: Ending) -> Ending:
    """Add a static pod's probes to an ending that lacks them, because the pod has not been stopped yet."""
    if ending.probes or not isinstance(deployment, StaticPodDeployment):
        return ending
    return supervision.with_manifest(host, deployment, ending)


def read_kubelet(host: Connection, deployment: Deployment, *, steady: bool) -> KubeletEvidence | None:
    """Return what keeps kubelet from running a static pod, or None for another deployment."""
    if not isinstance(deployment, StaticPodDeployment):
        return None
    return supervision.read_kubelet(host, deployment, steady=steady)


def read_stopped_engine(host: Connection, failure: Exception) -> Daemon | None:
    """Return the container engine if it is down, and if the ``failure`` of :func:`find` came from an engine."""
    return supervision.read_stopped_docker(host) if isinstance(failure, EngineError) else None


def direct_mounts(host: Connection, deployment: Deployment) -> tuple[str, ...] | None:
    """Return the host paths whose present owners and modes can deny a container's etcd, or None if it is on the host."""
    if not deployment.image:
        return None
    if deployment.user in _UNRESTRICTED_USERS:
        return ()
    if isinstance(deployment, ContainerDeployment):
        return tuple(source for _, source in deployment.mounts)
    if isinstance(deployment, ExistingDeployment):
        return _existing.direct_mounts(host, deployment)
    return _staticpod.direct_mounts(host, deployment) if isinstance(deployment, StaticPodDeployment) else ()


def denied_paths(host: Connection, deployment: Deployment, config: MemberConfig) -> list[str]:
    """Return the first of a member's paths that etcd needs, but that its user cannot use."""
    if deployment.user in _UNRESTRICTED_USERS:
        return []
    data_dir, wal_dir = Path(config.data_dir), Path(config.wal_dir)
    return host.call(ownership.find_denied, data_dir, wal_dir, deployment.user, in_container=bool(deployment.image))
