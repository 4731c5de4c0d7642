"""The driver for etcd in an existing container.

The container's settings are never changed. etcd ignores the ``initial-*`` settings once it has a WAL, and a run gives
every member a WAL before it starts it.

The fence has two parts. :mod:`requorum.deployments.container.fences` keeps the container stopped, and records the run.
A file in the data dir makes any etcd exit that is started regardless, as by ``docker start`` or the installer. The
file is written after the record and removed before it, so it is always reported.
"""

import contextlib
import posixpath
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import Refused, RequorumError
from requorum.base.runtime.polling import wait_until
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import engines, fences
from requorum.deployments.container.engines import Container
from requorum.deployments.existing import configuration, entrypoint
from requorum.deployments.existing.values import FENCE_NOTE, ExistingDeployment
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, processes, systemd, unit_endings
from requorum.hosts.system.ending import Ending

STARTS_WHEN_UNFENCED = False
_START_SECONDS = 15.0


def _inspect(host: Connection, deployment: ExistingDeployment) -> Container:
    if container := engines.find(host, deployment.engine, deployment.name):
        return container
    raise RequorumError(
        f"{host.name}: container {deployment.name} no longer exists",
        hint="create it again with the same volumes, then rerun the command",
    )


def read_config(host: Connection, deployment: ExistingDeployment) -> MemberConfig:
    """Read the member's configuration and translate its paths to host paths."""
    container = _inspect(host, deployment)
    return configuration.read(host, container, entrypoint.read(host, container))


def mounted_paths(host: Connection, deployment: ExistingDeployment) -> tuple[str, ...]:
    """Return the host paths that are mounted, or none if the entrypoint can prepare etcd's files as root."""
    container = _inspect(host, deployment)
    return () if entrypoint.read(host, container).privileged else tuple(source for _, source in container.mounts)


def fenced_by(host: Connection, deployment: ExistingDeployment) -> str:
    """Return the ID of the run that fenced the member, or an empty string if the member is not fenced."""
    return next(iter(fences.list_runs(host, deployment.engine, deployment.name)), "")


def prepare_fence(_: Connection, __: ExistingDeployment) -> None:
    """Do nothing, because the fence needs no preparation."""


def fence(host: Connection, deployment: ExistingDeployment, run: str) -> None:
    """Fence and stop the container, taking over any other run's fence."""
    engine, name = deployment.engine, _inspect(host, deployment).name
    fences.fence(host, engine, name, run, blocked=True)
    # A member with a lost or read-only disk must be fenceable too. verify_fence checks that the rest then suffices.
    with contextlib.suppress(OSError):
        host.call(files.write_durably, Path(deployment.fence_file), f"{FENCE_NOTE}\n".encode(), 0o644)
    if others := [other for other in fences.list_runs(host, engine, name) if other != run]:
        fences.unfence(host, engine, name, others)


def verify_fence(host: Connection, deployment: ExistingDeployment, _: Path, directories: Sequence[Path]) -> str:
    """Try to start the container's units, and check that nothing uses ``directories`` or could after a reboot."""
    states = [host.call(systemd.verify_fence, unit) for unit in deployment.units]
    is_blocked = host.call(files.check_exists, Path(deployment.fence_file))
    for name in () if is_blocked else (deployment.name, *deployment.duplicates):
        if (other := engines.find(host, deployment.engine, name)) and other.policy == "always":
            raise RequorumError(
                f"the fence is not effective: {deployment.fence_file} cannot be written, and a reboot may start {name}",
                hint=f"make {deployment.data_dir} on {host.name} a writable directory, then rerun the command",
            )
    container = _inspect(host, deployment)
    if container.active or host.call(processes.find_holders, list(directories)):
        raise RequorumError(
            f"the fence is not effective: {container.title} or another etcd was started again",
            hint=f"find and stop whatever is starting etcd on {host.name}, then rerun the command",
        )
    return "; ".join([f"{container.title} is {container.status}, with restart policy {container.policy}", *states])


def lift_fence(
    host: Connection, deployment: ExistingDeployment, _: str, __: Mapping[str, str], ___: Mapping[str, str]
) -> None:
    """Lift the fence. The container keeps its own settings."""
    _unfence(host, deployment)


def _unfence(host: Connection, deployment: ExistingDeployment) -> None:
    if not fenced_by(host, deployment):
        return
    if host.call(files.check_exists, Path(deployment.fence_file)):
        _stop_containers(host, deployment)  # one that is failing on the file would start out of turn
        host.call(files.remove_created, Path(deployment.fence_file))
    fences.unfence(host, deployment.engine, deployment.name)


def change_settings(_: Connection, deployment: ExistingDeployment, __: str, changes: Mapping[str, str]) -> None:
    """Raise Refused, because only a new container can have other settings."""
    hint = f"set {', '.join(changes)} with the tool that created it"
    raise Refused(f"requorum does not edit container {deployment.name}", code="not-applicable", hint=hint)


def clear_temporary_settings(_: Connection, __: ExistingDeployment) -> None:
    """Do nothing, because the container has no temporary settings."""


def restore_config(host: Connection, deployment: ExistingDeployment, _: str, holder: str = "") -> None:
    """Lift the fence without starting the container, or leave it fenced on behalf of ``holder``."""
    if holder:
        fence(host, deployment, holder)
    else:
        _unfence(host, deployment)


def stop(host: Connection, deployment: ExistingDeployment, directories: Sequence[Path]) -> tuple[int, ...]:
    """Stop the container and any stray etcd that uses ``directories``. Return the PIDs of stray processes."""
    for unit in deployment.units:
        host.call(systemd.stop, unit)
    _stop_containers(host, deployment)
    return host.call(processes.stop_holders, list(directories))


def stop_failing_starts(host: Connection, deployment: ExistingDeployment, run: str) -> None:
    """Stop a container that keeps failing on the fence file of ``run``, as after a reboot with older Podman.

    Without that file, etcd may have accepted writes, so the container is left running for the caller to report.
    """
    if fenced_by(host, deployment) == run and host.call(files.check_exists, Path(deployment.fence_file)):
        _stop_containers(host, deployment)


def _stop_containers(host: Connection, deployment: ExistingDeployment) -> None:
    for name in (*deployment.duplicates, deployment.name):
        fences.stop(host, deployment.engine, name)


def start(host: Connection, deployment: ExistingDeployment, _: Path) -> None:
    """Start the container, through its unit if it has one. This does not wait for quorum."""
    before = _inspect(host, deployment)
    if before.status == "restarting":  # Docker ignores a start while it waits, up to a minute, to restart a container
        fences.stop(host, deployment.engine, deployment.name)
    fences.start(host, deployment.engine, deployment.name, deployment.units)

    def has_started() -> bool:
        now = _inspect(host, deployment)
        return now.active or now.details["State"]["StartedAt"] != before.details["State"]["StartedAt"]

    wait_until(has_started, _START_SECONDS)  # otherwise, failure_reason would report the previous exit


def failure_reason(host: Connection, deployment: ExistingDeployment, directories: Sequence[Path]) -> str:
    """Return why the member stopped after being started, or an empty string if it is running."""
    if host.call(processes.find_holders, list(directories)):
        return ""
    container = _inspect(host, deployment)
    if container.status == "running":
        return ""
    ending = engines.read_ending(host, container)
    return ending.hindrance or f"{container.title} is {container.status}: {ending.explain()}"


def read_ending(host: Connection, deployment: ExistingDeployment, _: bool) -> Ending:
    """Return how the container's etcd last ended. If a unit starts the container, that unit counts the restarts."""
    ending = engines.read_ending(host, _inspect(host, deployment))
    for unit in deployment.units[:1]:
        outer = host.call(unit_endings.read, unit, "container")
        known = outer if ending.result == "unknown" and outer.looping else ending
        ending = replace(
            known,
            restarts=max(ending.restarts, outer.restarts),
            looping=ending.looping or outer.looping,
            memory_limit=ending.memory_limit,
            memory_setting=ending.memory_setting,
        )
    return ending


def read_server_logs(host: Connection, deployment: ExistingDeployment, lines: int) -> dict[str, str]:
    """Return the last lines of the container's output."""
    return {"etcd.log": engines.read_log(host, deployment.engine, deployment.name, lines)}


def remove_set_aside(_: Connection, __: ExistingDeployment, ___: str) -> None:
    """Do nothing, because a run sets no configuration file aside."""


def extract_binaries(
    host: Connection, deployment: ExistingDeployment, names: Sequence[str], directory: Path
) -> Collection[str]:
    """Copy binaries out of the container, and return the names of those found. Its image's tag may have moved."""
    container, copied = _inspect(host, deployment), []
    beside_etcd = posixpath.dirname(entrypoint.read(host, container).argv[0])
    for name in names:
        programs = (posixpath.join(beside_etcd, name), name)
        paths = dict.fromkeys(path for program in programs for path in entrypoint.search_path(container, program))
        copies = (engines.copy_command(container, path, str(directory / name)) for path in paths)
        if engines.copy_program(host, name, copies):
            copied.append(name)
    return copied


def as_before_run(deployment: ExistingDeployment, planned: ExistingDeployment) -> ExistingDeployment:
    """Return a deployment with the state and the restart policy that it had before it was fenced."""
    return replace(deployment, wanted=planned.wanted, fenced_by=planned.fenced_by, policy=planned.policy)
