"""The driver for etcd in a container that a systemd unit starts.

The systemd driver fences and starts the unit and reads its logs. Settings are changed in etcd's config file, the
container's env file or its command line.

Stopping the member also removes its container, which the engine could otherwise restart despite the fence. The unit
creates a new container at the next start. No data is lost, because requorum accepts only containers that store etcd's
files on the host.
"""

import contextlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import hostfile, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import discovery, engines, options, restarts
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.systemd import driver as systemd
from requorum.deployments.systemd import old_drop_in
from requorum.deployments.systemd.editing import Written
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, processes, unit_endings
from requorum.hosts.system import systemd as system_systemd
from requorum.hosts.system.ending import Ending

STARTS_WHEN_UNFENCED = False


def read_config(host: Connection, deployment: ContainerDeployment) -> MemberConfig:
    """Read the member's configuration and translate its paths to host paths."""
    config = discovery.read_config(host, deployment)
    if deployment.run.last("network") != "host":
        config = replace(config, listen_urls=())
    return replace(config, hazards=config.hazards + old_drop_in.hazards(host, deployment.service, read_written))


def fenced_by(host: Connection, deployment: ContainerDeployment) -> str:
    """Return the ID of the run that fenced the member, or an empty string if the member is not fenced."""
    return systemd.fenced_by(host, deployment.service)


def prepare_fence(host: Connection, deployment: ContainerDeployment) -> None:
    """Add a start condition to the container's unit, so that it can be fenced later without a ``daemon-reload``."""
    systemd.prepare_fence(host, deployment.service)


def fence(host: Connection, deployment: ContainerDeployment, run: str) -> None:
    """Fence and stop the unit, then remove its container so that the engine cannot restart it."""
    systemd.fence(host, deployment.service, run)
    restarts.remove_container(host, deployment.run)


def verify_fence(host: Connection, deployment: ContainerDeployment, etcd: Path, directories: Sequence[Path]) -> str:
    """Verify the unit's fence, and check that the engine cannot restart a container that writes to ``directories``."""
    restarts.refuse_restartable_containers(host, deployment.run, directories)
    return systemd.verify_fence(host, deployment.service, etcd, directories)


def lift_fence(
    host: Connection, deployment: ContainerDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str]
) -> None:
    """Apply ``changes`` to the configuration and lift the unit's fence."""
    change_settings(host, deployment, run, changes)
    host.call(system_systemd.release, [deployment.service.unit], "")


def change_settings(host: Connection, deployment: ContainerDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Change settings for the next start, keeping the original files for a rollback."""
    systemd.edit_files(host, _with_script(deployment), run, changes, read_written)


def _with_script(deployment: ContainerDeployment) -> SystemdDeployment:
    """Return the container's unit, with the wrapper script among the files that a run may change."""
    service = deployment.service
    if deployment.run_at in service.argv[:1]:
        return replace(service, scripts=(deployment.run_at, *service.scripts))
    return service


def read_written(host: Connection, unit: SystemdDeployment) -> Written:
    """Return what a unit's files pass to the etcd in its container. Raises RequorumError if they do not show it."""
    found = discovery.find_container(host, replace(unit, starts_container=True))
    if not isinstance(found, ContainerDeployment):
        raise RequorumError(f"{unit.exec_at}: the command does not start a supported container")
    invocation, run = discovery.read_invocation(host, found), found.run
    argv, engine = invocation.argv, Path(run.engine[0]).name
    others = [
        (name, value)
        for name, value in run.options
        if name != "entrypoint" and not (name == "env" and value.startswith("ETCD_"))
    ]
    return Written(
        flags=settings.from_flags(argv),
        variables=settings.from_variables(invocation.variables),
        rest=(run.engine, run.image, others, argv[0], settings.stray_argument(argv), invocation.directory),
        files=_with_script(found).files,
        env_files=tuple(discovery.env_files(found)),
        edit_env_file=lambda text, changes: hostfile.decode(
            options.edit_env_file(hostfile.encode(text), changes, engine, found.run_at)
        ),
    )


def clear_temporary_settings(host: Connection, deployment: ContainerDeployment) -> None:
    """Remove the temporary files that requorum added to the container's systemd unit."""
    systemd.clear_temporary_settings(host, deployment.service)


def restore_config(host: Connection, deployment: ContainerDeployment, run: str, holder: str = "") -> None:
    """Restore the original configuration and lift the fence, without starting the unit.

    If ``holder`` is given, the unit stays fenced under that run ID instead.
    """
    systemd.restore_config(host, _with_script(deployment), run, holder)


def stop(host: Connection, deployment: ContainerDeployment, directories: Sequence[Path]) -> tuple[int, ...]:
    """Stop the unit, its container and any stray etcd that uses ``directories``. Return the PIDs of stray processes."""
    host.call(system_systemd.stop, deployment.service.unit)
    restarts.remove_container(host, deployment.run)
    return host.call(processes.stop_holders, list(directories))


def start(host: Connection, deployment: ContainerDeployment, etcd: Path) -> None:
    """Start the unit, after removing any leftover container whose name would conflict with the new one."""
    restarts.remove_container(host, deployment.run)
    systemd.start(host, deployment.service, etcd)


def failure_reason(host: Connection, deployment: ContainerDeployment, directories: Sequence[Path]) -> str:
    """Return why the member stopped after being started, or an empty string if it is running.

    A detached container counts as running even if its unit has exited.
    """
    if host.call(processes.find_holders, list(directories)):
        return ""
    (unit,) = host.call(system_systemd.show_units, [deployment.service.unit])
    if unit.main_pid:
        return ""
    if (ending := read_ending(host, deployment, False)).result == "out-of-memory":
        return ending.explain()
    return host.call(unit_endings.explain, unit.name, "container")


def read_ending(host: Connection, deployment: ContainerDeployment, running: bool) -> Ending:
    """Return how etcd last ended.

    The unit knows the restarts, and outlives a container that is removed. Only the engine knows of an OOM kill, or how
    a detached container ended.
    """
    ending = host.call(unit_endings.read, deployment.service.unit, "container")
    name, engine = deployment.run.last("name"), deployment.run.engine
    if (running and not ending.looping) or not name or len(engine) > 1:
        return ending
    try:
        container = engines.find(host, engine[0], name)
    except engines.EngineError:
        return ending
    own = engines.read_ending(host, container) if container else Ending()
    if own.result == "out-of-memory" or (ending.result == "unknown" and own.result != "unknown"):
        return replace(own, restarts=max(own.restarts, ending.restarts), looping=own.looping or ending.looping)
    return replace(ending, memory_limit=own.memory_limit, memory_setting="--memory")


def read_server_logs(host: Connection, deployment: ContainerDeployment, lines: int) -> dict[str, str]:
    """Return the last lines of the unit's systemd journal."""
    return systemd.read_server_logs(host, deployment.service, lines)


def remove_set_aside(host: Connection, deployment: ContainerDeployment, run: str) -> None:
    """Delete the configuration files that ``run`` set aside."""
    systemd.remove_set_aside(host, _with_script(deployment), run)


def extract_binaries(
    host: Connection, deployment: ContainerDeployment, names: Sequence[str], directory: Path
) -> Collection[str]:
    """Copy binaries from the image to a host directory, and return the names of those that were found.

    This creates a temporary container but does not start it.
    """
    engine, copied = deployment.run.engine, []
    try:
        create = [*engine, "create", deployment.image, "none"]
        container = host.call(commands.run, create, seconds=engines.COPY_SECONDS).out.split()[-1]
        remove = [*engine, "rm", container]
        try:
            for name in names:
                sources = (f"{container}:{image_dir}/{name}" for image_dir in cri.IMAGE_BIN_DIRS)
                if engines.copy_program(host, name, ([*engine, "cp", it, str(directory / name)] for it in sources)):
                    copied.append(name)
        except BaseException:
            with contextlib.suppress(commands.ProgramError):  # its error would hide the first one
                host.call(commands.run, remove, seconds=restarts.REMOVE_SECONDS)
            raise
        host.call(commands.run, remove, seconds=restarts.REMOVE_SECONDS)
    except commands.ProgramError as err:
        raise RequorumError(
            f"{host.name}: cannot extract binaries from image {deployment.image}: {err}",
            hint="supply etcd binaries of the same version with `--etcd-dir DIR`",
        ) from err
    return copied


def mounted_paths(host: Connection, deployment: ContainerDeployment) -> tuple[str, ...]:
    """Return the host paths that are mounted in etcd's container."""
    return tuple(source for _, source in deployment.mounts)
