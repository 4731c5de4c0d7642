"""Discover the container that a systemd unit starts, and translate etcd's paths in it to host paths.

The ``run`` command comes from the unit or from the end of a wrapper script. The container engine supplies
the image's defaults and the volume locations. No container is started, and unsupported setups are rejected.
"""

import json
import os
import posixpath
from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError
from requorum.deployments import command, hostfile, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import options, restarts
from requorum.deployments.container.values import ContainerDeployment, RunCommand
from requorum.deployments.systemd import exec_line, unitfile, unitsettings
from requorum.deployments.systemd.unitsettings import Invocation
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands

ENGINE_SECONDS = 30.0
_REMOTE_ENGINE_VARIABLES = ("DOCKER_HOST", "DOCKER_CONTEXT", "CONTAINER_HOST", "CONTAINER_CONNECTION")
_CLIENT_TLS_VARIABLES = ("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY")


def find_container(host: Connection, unit: SystemdDeployment) -> SystemdDeployment | ContainerDeployment:
    """Return the container deployment that ``unit`` starts, or the unit itself if it does not start a container.

    If the container setup is not supported, return the unit with the reason in its ``odd`` field.
    """
    if not unit.starts_container:
        return unit
    try:
        variables = unitsettings.environment(host, unit).variables
        words, location = _engine_command(host, unit, variables)
        return _build_deployment(host, unit, options.parse(words, location), location, variables) if words else unit
    except RequorumError as err:
        return replace(unit, odd=f"{err.message}\n{err.hint}")


def _engine_command(host: Connection, unit: SystemdDeployment, variables: Mapping[str, str]) -> tuple[list[str], str]:
    """Return the container engine command that the unit runs, and where that command is defined.

    The command is empty if the unit does not run a supported engine.
    """
    words = exec_line.expand(unit.argv, variables) if unit.expands else list(unit.argv)
    location = unit.exec_at
    if os.path.basename(words[0]) in command.SHELLS:
        words = [*command.read_script(words[2], words[0], location).words] if len(words) == 3 else []
    elif os.path.basename(words[0]) not in command.ENGINES:
        location = words[0]
        script = hostfile.read(host, location).decode(errors="replace")
        words = [*command.read_script(script, location, location, words[1:]).words]
    words = words[1:] if words[:1] == ["exec"] else words
    return (words, location) if words and os.path.basename(words[0]) in options.ENGINES else ([], location)


def _build_deployment(
    host: Connection, unit: SystemdDeployment, run: RunCommand, location: str, variables: Mapping[str, str]
) -> ContainerDeployment:
    engine = os.path.basename(run.engine[0])
    if unit.user != "root" or any(variables.get(name) for name in _REMOTE_ENGINE_VARIABLES):
        raise RequorumError(
            f"{location}: cannot map the container's paths and users to those on the host; {unit.unit} either "
            f"runs {engine} as a non-root user or sets an environment variable such as DOCKER_HOST",
            hint=command.DATA_DIRS_HINT,
        )
    restarts.refuse_socket_activation(host, engine, location)
    image = _inspect(host, run, location, "image", run.image).get("Config") or {}
    user = (run.last("user") or str(image.get("User") or "")).partition(":")[0] or "root"
    if user != "root" and not user.isdigit():
        raise RequorumError(
            f"{location}: the container runs as user {user}, but requorum cannot resolve user names inside the image",
            hint=f"pass the numeric user ID to `{engine} run --user`",
        )
    entrypoint = [run.last("entrypoint")] if run.all("entrypoint") else list(image.get("Entrypoint") or ())
    arguments = run.words or (() if run.all("entrypoint") else tuple(image.get("Cmd") or ()))
    mounts = tuple(
        (target, _resolve_mount_source(host, run, source, location)) for target, source in options.mounts(run, location)
    )
    deployment = ContainerDeployment(
        service=unit,
        run=run,
        run_at=location,
        command=(*(word for word in entrypoint if word), *arguments),
        variables=tuple(
            (name, value)
            for name, _, value in (line.partition("=") for line in image.get("Env") or ())
            if name.startswith("ETCD")
        ),
        folder=run.last("workdir") or str(image.get("WorkingDir") or "/"),
        mounts=mounts,
        user=user,
    )
    env_files = [unitfile.resolve_path(unit.working_dir, path) for path in run.all("env-file")]
    unit = replace(
        unit,
        odd="",
        starts_container=False,
        exec_at=location,
        env_files=tuple(dict.fromkeys((*unit.env_files, *env_files))),
    )
    invocation = read_invocation(host, replace(deployment, service=unit))
    config = settings.from_flags(invocation.command.argv).get("config-file") or invocation.variables.get(
        "ETCD_CONFIG_FILE", ""
    )
    return replace(deployment, service=replace(unit, config=_host_path(deployment, config) if config else ""))


def _inspect(host: Connection, run: RunCommand, location: str, kind: str, name: str) -> dict[str, Any]:
    """Inspect an image or volume.

    Raises RequorumError if it does not exist or the container engine does not respond.
    """
    engine = run.engine[0]
    try:
        output = host.call(commands.run, [*run.engine, kind, "inspect", name], seconds=ENGINE_SECONDS).out
        (details,) = json.loads(output)
    except commands.NotFound as err:
        raise RequorumError(
            f"{location}: the etcd container needs {engine}, which is not installed", hint=command.DATA_DIRS_HINT
        ) from err
    except commands.ProgramError as err:
        raise RequorumError(
            f"{location}: {os.path.basename(engine)} cannot inspect {kind} {name}: "
            f"{commands.last_line(err.detail) or err}",
            hint=f"start the container engine or restore the {kind}, then check that "
            f"`{engine} {kind} inspect {name}` succeeds",
        ) from err
    except (ValueError, TypeError) as err:
        raise RequorumError(f"{location}: cannot parse the output of `{engine} {kind} inspect {name}`") from err
    return details if isinstance(details, dict) else {}


def _resolve_mount_source(host: Connection, run: RunCommand, source: str, location: str) -> str:
    """Return the host path of a mount source, which is either an absolute path or the name of a local volume."""
    if source.startswith("/"):
        return source
    volume = _inspect(host, run, location, "volume", source)
    path = str(volume.get("Mountpoint") or "")
    if volume.get("Driver", "local") != "local" or volume.get("Options") or not path.startswith("/"):
        raise RequorumError(
            f"{location}: volume {source} is not a plain local directory",
            hint="bind-mount the directory instead, with `--volume /host/path:/container/path`",
        )
    return path


def read_invocation(host: Connection, deployment: ContainerDeployment) -> Invocation:
    """Return etcd's command and environment in the container, combining the image, env files and ``--env`` options."""
    values = dict(deployment.variables)
    locations = dict.fromkeys(values, f"image {deployment.image}")
    engine, lines = os.path.basename(deployment.run.engine[0]), []
    for path in env_files(deployment):
        try:
            raw = hostfile.read(host, path)
        except OSError as err:
            raise RequorumError(f"{path}: {err.strerror}") from err
        lines += [(f"{path}:{number}", line) for number, line in options.env_assignments(raw, engine, path)]
    lines += [(deployment.run_at, line) for line in deployment.run.all("env")]
    inherits = any("=" not in line for _, line in lines)
    inherited = unitsettings.environment(host, deployment.service).variables if inherits else {}
    for location, line in lines:
        assigned = options.resolve_env(line, engine, inherited)
        values.update(assigned)
        locations.update(dict.fromkeys(assigned, location))
    for (
        name
    ) in _CLIENT_TLS_VARIABLES:  # these may be host paths, meant for an etcdctl on the host that shares the env file
        if values.get(name) and not any(values[name].startswith(f"{target}/") for target, _ in deployment.mounts):
            del values[name]
    etcd_command = command.parse(deployment.command, deployment.run_at)
    return Invocation(command=etcd_command, variables={**values, **etcd_command.environment}, locations=locations)


def env_files(deployment: ContainerDeployment) -> list[str]:
    """Return the container's env files, from lowest to highest precedence."""
    return [unitfile.resolve_path(deployment.service.working_dir, path) for path in deployment.run.all("env-file")]


def read_config(host: Connection, deployment: ContainerDeployment) -> MemberConfig:
    """Read the member's configuration and translate its paths to host paths.

    Raises RequorumError if the configuration is unreadable, unsupported or incomplete.
    """
    unit = replace(deployment.service, working_dir=deployment.folder)
    paths: dict[str, str] = {}

    def on_host(path: str) -> str:
        paths[path] = _host_path(deployment, path)
        return paths[path]

    config = unitsettings.build_config(
        host, read_invocation(host, deployment), unit, lambda _: deployment.run_at, on_host
    )
    data_dir = posixpath.normpath(next(path for path, host_path in paths.items() if host_path == config.data_dir))
    for target, source in deployment.mounts:
        if target.startswith(f"{data_dir}/") and source != config.wal_dir:
            raise RequorumError(
                f"{deployment.run_at}: {source} is mounted inside etcd's data dir (at {target}), which is not "
                "supported",
                hint="if this mount holds the WAL, point etcd's `--wal-dir` at it",
            )
    _require_published_ports(deployment, config)
    return config


def _require_published_ports(deployment: ContainerDeployment, config: MemberConfig) -> None:
    """Raise RequorumError unless the member's ports lead to it from the host. Another etcd could answer otherwise."""
    if deployment.run.last("network") == "host":
        return
    published = {mapping.removesuffix("/tcp") for mapping in deployment.run.all("publish")}
    for url in (config.endpoint, *config.peer_urls):
        port = urlsplit(url).netloc.rpartition(":")[2]
        if f"{port}:{port}" not in published:
            raise RequorumError(
                f"{deployment.run_at}: the port of {url} is not published under the same number on all addresses",
                hint=f"start the container with `--publish {port}:{port}` or `--network host`",
            )


def _host_path(deployment: ContainerDeployment, path: str) -> str:
    return options.host_path(posixpath.join(deployment.folder, path), deployment.mounts, deployment.run_at)
