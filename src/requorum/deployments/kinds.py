"""A common interface to all kinds of deployment, so that callers do not need to know how a member is deployed.

A kind's code is imported when a member of that kind first needs it.
"""

import functools
import importlib
import inspect
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import ParamSpec, Protocol, TypeVar, cast

from requorum.base.errors import Refused
from requorum.base.shell.shellwords import Line
from requorum.deployments.config import MemberConfig
from requorum.deployments.existing.values import ContainerSpec
from requorum.deployments.process.values import ProcessSpec
from requorum.deployments.staticpod.values import KubeletEvidence, StaticPodSpec
from requorum.deployments.storage import Storage
from requorum.deployments.systemd.values import UnitSpec
from requorum.deployments.values import AnySpec, Deployment
from requorum.deployments.workload.values import WorkloadSpec
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import ownership
from requorum.hosts.system.ending import Ending

KINDS = {
    "process": "requorum.deployments.process",
    "systemd": "requorum.deployments.systemd",
    "container": "requorum.deployments.container",
    "existing-container": "requorum.deployments.existing",
    "static-pod": "requorum.deployments.staticpod",
    "workload": "requorum.deployments.workload",
}
"""For each value of a deployment's ``kind`` field, the package with its ``driver`` and ``manual_commands``."""

FINDERS: dict[type[AnySpec], str] = {
    ProcessSpec: "requorum.deployments.process.driver",
    UnitSpec: "requorum.deployments.search",
    ContainerSpec: "requorum.deployments.existing.discovery",
    StaticPodSpec: "requorum.deployments.staticpod.driver",
    WorkloadSpec: "requorum.deployments.workload.driver",
}
"""For each type of spec, the module whose ``find(host, spec)`` discovers the deployment."""

D = TypeVar("D", bound=Deployment)
D_contra = TypeVar("D_contra", bound=Deployment, contravariant=True)
P = ParamSpec("P")
R = TypeVar("R")
_UNRESTRICTED_USERS = ("", "root", "0")


class Driver(Protocol[D_contra]):
    """The operations on a deployed member. Each kind of deployment implements them in its ``driver`` module.

    ``STARTS_WHEN_UNFENCED`` is true if the supervisor starts etcd as soon as its configuration is back in place.

    ``read_ending`` returns how etcd last ended. It reads logs only if the member is down or restarting.

    ``failure_reason`` returns why the member is not running after requorum started it, based on the same ending. It
    returns an empty string if it finds no problem.

    A driver may also define any function that is marked :func:`driver_may_override`.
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


def driver_for(deployment: D) -> Driver[D]:
    """Return the driver for a deployment."""
    return cast("Driver[D]", importlib.import_module(f"{KINDS[deployment.kind]}.driver"))


def manual_commands_for(deployment: D) -> ManualCommands[D]:
    """Return the manual commands for a deployment."""
    return cast("ManualCommands[D]", importlib.import_module(f"{KINDS[deployment.kind]}.manual_commands"))


def find(host: Connection, spec: AnySpec) -> Deployment | None:
    """Discover how etcd is deployed on a host. Return None if no deployment is found.

    Raises RequorumError if the host may have a member that could not be examined.
    """
    found: Deployment | None = importlib.import_module(FINDERS[type(spec)]).find(host, spec)
    return found


def not_found_message(spec: AnySpec) -> str:
    """Return the message for a host on which :func:`find` found no deployment."""
    return f"etcd was not found: {spec.absence}; check that this is an etcd host"


def driver_may_override(default: Callable[P, R]) -> Callable[P, R]:
    """Mark an action that only some kinds need.

    A call goes to the function of the same name in the driver of its ``deployment``, if that driver has one.
    """
    signature = inspect.signature(default)

    @functools.wraps(default)
    def dispatch(*args: P.args, **kwargs: P.kwargs) -> R:
        deployment = signature.bind(*args, **kwargs).arguments["deployment"]
        action: Callable[P, R] = getattr(driver_for(deployment), default.__name__, default)
        return action(*args, **kwargs)

    return dispatch


@driver_may_override
def start_blocker(host: Connection, deployment: Deployment) -> str:
    """Return why a member would fail to start, or an empty string. Raises RequorumError if its settings are invalid.

    A run asks before it moves any data. For most kinds, the survey's start checks cover everything else.
    """
    driver_for(deployment).read_config(host, deployment)
    return ""


@driver_may_override
def takeover_refusal(host: Connection, deployment: Deployment) -> Refused | None:
    """Return why a run may not take a member over from its controller, or None."""
    return None


@driver_may_override
def stop_refusal(host: Connection, deployment: Deployment) -> Refused | None:
    """Return why stopping a member now could delete its data, or None."""
    return None


@driver_may_override
def provide_storage(host: Connection, deployment: Deployment) -> None:
    """Create the volumes that a member lacks, before a run writes to them."""


@driver_may_override
def storage_of(deployment: Deployment) -> Storage:
    """Return what is known about a member's files besides their paths."""
    return Storage()


@driver_may_override
def stop_failing_starts(host: Connection, deployment: Deployment, run: str) -> None:
    """End a restart loop in which etcd exits on the fence of ``run``, before it opens any data."""


@driver_may_override
def start_hazard(host: Connection, deployment: Deployment) -> str:
    """Return how a fenced member's own start script could erase data if it ran now, or an empty string."""
    return ""


@driver_may_override
def with_probes(host: Connection, deployment: Deployment, ending: Ending) -> Ending:
    """Add a member's probes to an ending that lacks them, because the member has not been stopped yet."""
    return ending


@driver_may_override
def read_kubelet(host: Connection, deployment: Deployment, *, steady: bool) -> KubeletEvidence | None:
    """Return what keeps kubelet from running a member, or None if the member does not need kubelet."""
    return None


@driver_may_override
def mounted_paths(host: Connection, deployment: Deployment) -> tuple[str, ...]:
    """Return the host paths that etcd's container mounts, and that nothing prepares for it as root."""
    return ()


def direct_mounts(host: Connection, deployment: Deployment) -> tuple[str, ...] | None:
    """Return the host paths whose present owners and modes can deny a container's etcd, or None if it is on the host."""
    if not deployment.image:
        return None
    if deployment.user in _UNRESTRICTED_USERS:
        return ()
    return mounted_paths(host, deployment)


def denied_paths(host: Connection, deployment: Deployment, config: MemberConfig) -> list[str]:
    """Return the first of a member's paths that etcd needs, but that its user cannot use."""
    if deployment.user in _UNRESTRICTED_USERS:
        return []
    data_dir, wal_dir = Path(config.data_dir), Path(config.wal_dir)
    in_container = bool(deployment.image)
    return batching.expect(
        [], host, ownership.find_denied, data_dir, wal_dir, deployment.user, in_container=in_container
    )
