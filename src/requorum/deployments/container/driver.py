"""What is done with a container that a unit starts. Its unit is fenced, started and listened to as any other
(:mod:`requorum.deployments.systemd.driver`); what is changed is changed in the container's env file, or in its command line.

A container that the unit has left behind is removed with every stop: an engine may start it again by itself, past the fence,
and the unit makes its own anew. Nothing of etcd's lies in it, else it would have been refused.
"""

import contextlib
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from requorum.deployments import configfile, hostfile, name_resolution, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import discovery, envlist, restarts
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.systemd import driver as systemd
from requorum.deployments.systemd import exec_line
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, files, processes
from requorum.hosts.system import systemd as system_systemd

COPY_SECONDS = 300.0
STARTS_AT_ONCE = False


def read_config(host: Connection, deployment: ContainerDeployment) -> MemberConfig:
    """The member's configuration, with the host's paths; raises RequorumError where it is not understood."""
    return discovery.read_config(host, deployment)


def fenced_by(host: Connection, deployment: ContainerDeployment) -> str:
    """The run that fences this member; empty when none does."""
    return systemd.fenced_by(host, deployment.service)


def prepare(host: Connection, deployment: ContainerDeployment) -> None:
    """As for any unit."""
    systemd.prepare(host, deployment.service)


def fence(host: Connection, deployment: ContainerDeployment, run: str) -> None:
    """Keep systemd from starting the unit, stop it, and leave its engine nothing to start."""
    systemd.fence(host, deployment.service, run)
    restarts.remove(host, deployment.run)


def prove_fence(host: Connection, deployment: ContainerDeployment, etcd: Path, folders: Sequence[Path]) -> str:
    """Try to start the unit; raises RequorumError unless systemd refuses, nothing is on the files, and the engine has nothing
    left to start on them."""
    restarts.refuse_others(host, deployment.run, folders)
    return systemd.prove_fence(host, deployment.service, etcd, folders)


def lift(
    host: Connection, deployment: ContainerDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str]
) -> None:
    """Make the changes where the settings stand, and take the fence away; originals stay set aside for a rollback."""
    amend(host, deployment, run, changes)
    host.call(system_systemd.release, [deployment.service.unit], "")


def amend(host: Connection, deployment: ContainerDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Change settings for the next start; originals stay set aside."""
    service = deployment.service
    if changes and service.config:
        hostfile.rewrite(host, service.config, run, lambda raw: configfile.edited(raw, changes, service.config))
    elif changes:
        _change(host, deployment, run, changes)


def _change(host: Connection, deployment: ContainerDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Flags, and variables of the command line, change there, in a drop-in of requorum's own; all others in the last env
    file of the container, where it has one."""
    service, made = deployment.service, deployment.run
    own = discovery.started(host, deployment).command
    flags = settings.from_flags(own.argv)
    by_flag = {name: value for name, value in changes.items() if name in flags}
    variables = {settings.variable_of(name): value for name, value in changes.items() if name not in flags}
    fixed = {name: value for name, value in variables.items() if name in own.environment}
    if by_flag or fixed:
        made = made.with_command(own.with_argv(settings.with_flags(own.argv, by_flag), fixed))
    env_files, by_option = discovery.env_files(deployment), {variable.partition("=")[0] for variable in made.all("env")}
    in_file = {name: value for name, value in variables.items() if env_files and name not in fixed.keys() | by_option}
    if in_file:
        path, engine = env_files[-1], Path(made.engine[0]).name
        hostfile.rewrite(host, path, run, lambda raw: envlist.edited(raw, in_file, engine, path))
    made = made.with_variables({name: value for name, value in variables.items() if name not in fixed | in_file})
    if made != deployment.run:
        host.call(files.keep_aside, systemd.settings_path(service), run)
        line = f"{service.prefix}{exec_line.joined(made.argv)}"
        host.call(
            system_systemd.settle, service.unit, f"# requorum run {run}\n[Service]\nExecStart=\nExecStart={line}\n"
        )


def forget(host: Connection, deployment: ContainerDeployment) -> None:
    """As for any unit; a container has no settings that are for its first start only."""
    systemd.forget(host, deployment.service)


def put_back(host: Connection, deployment: ContainerDeployment, run: str, holder: str = "") -> None:
    """Put the configuration back exactly as it was, and take the fence away, or give it to a ``holder``; starts nothing."""
    systemd.put_back(host, deployment.service, run, holder)


def stop(host: Connection, deployment: ContainerDeployment, folders: Sequence[Path]) -> tuple[int, ...]:
    """Stop the unit with its container, and any other etcd on these files. Returns the pids of those."""
    host.call(system_systemd.stop, deployment.service.unit)
    restarts.remove(host, deployment.run)
    return host.call(processes.stop_holders, list(folders))


def start(host: Connection, deployment: ContainerDeployment, etcd: Path) -> None:
    """Start the unit; after a power cut its old container may still have the name that the new one wants."""
    restarts.remove(host, deployment.run)
    systemd.start(host, deployment.service, etcd)


def fault_of_start(host: Connection, deployment: ContainerDeployment) -> str:
    """Why it could not start, as far as that can be told before anything is moved."""
    config = read_config(host, deployment)
    if not host.call(files.may_write, Path(config.data_dir), deployment.user):
        return f"its container runs as user {deployment.user}, who may not write to {config.data_dir}"
    return name_resolution.fault(host, config)


def dead(host: Connection, deployment: ContainerDeployment, folders: Sequence[Path]) -> str:
    """Why a member that was started does not run any more; empty while it does, also where its unit has left it to its
    engine."""
    return "" if host.call(processes.holders_of, list(folders)) else systemd.dead(host, deployment.service, folders)


def hindrance(_: Connection, __: ContainerDeployment) -> str:
    """What keeps a unit from running is in its journal."""
    return ""


def own_log(host: Connection, deployment: ContainerDeployment, lines: int) -> dict[str, str]:
    """The end of the unit's journal."""
    return systemd.own_log(host, deployment.service, lines)


def remove_set_aside(host: Connection, deployment: ContainerDeployment, run: str) -> None:
    """Remove what a run kept of the configuration."""
    systemd.remove_set_aside(host, deployment.service, run)


def copy_out(host: Connection, deployment: ContainerDeployment, names: Sequence[str], folder: Path) -> Collection[str]:
    """Copy programs out of the image into a folder of the host's; returns those that it had. A container is made for that, and
    not started."""
    engine, found = deployment.run.engine, []
    try:
        made = host.call(commands.run, [*engine, "create", deployment.image, "none"], seconds=COPY_SECONDS).out.split()[
            -1
        ]
        for name in names:
            for place in cri.IN_IMAGE:
                with contextlib.suppress(commands.ExitedNonZero):
                    copy = [*engine, "cp", f"{made}:{place}/{name}", str(folder / name)]
                    host.call(commands.run, copy, seconds=COPY_SECONDS)
                    found.append(name)
                    break
        host.call(commands.run, [*engine, "rm", made], seconds=restarts.REMOVE_SECONDS)
    except commands.ProgramError as err:
        raise RequorumError(
            f"{host.name}: image {deployment.image} cannot be opened: {err}",
            hint="bring the programs of this version along: --etcd-dir DIR",
        ) from err
    return found
