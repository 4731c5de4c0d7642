"""Discover the container that a systemd unit starts, and translate etcd's paths in it to host paths.

The ``run`` command comes from the unit or from its wrappers. The container engine supplies
the image's defaults and the volume locations. No container is started, and unsupported setups are rejected.
"""

import json
import os
import posixpath
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError
from requorum.base.shell.expansion import UNKNOWN
from requorum.base.shell.words import Opaque
from requorum.deployments import command, hostfile, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import options, restarts
from requorum.deployments.container.values import ContainerDeployment, RunCommand
from requorum.deployments.systemd import unitfile, unitsettings
from requorum.deployments.systemd.unitsettings import Invocation
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.wrappers import inline
from requorum.deployments.wrappers.tracing import Goal, Start, Tracer
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands

ENGINE_SECONDS = 30.0
_REMOTE_ENGINE_VARIABLES = ("DOCKER_HOST", "DOCKER_CONTEXT", "CONTAINER_HOST", "CONTAINER_CONNECTION")
_ENGINE = Goal(
    name="a container engine",
    pattern="|".join(("etcd", *options.ENGINES)),
    matches=lambda words: os.path.basename(words[0]) in command.ENGINES,
    allows_profile=True,
)
_ENGINE_VARIABLE = re.compile("DOCKER_|CONTAINER")
_OTHER_STARTS = {"start", "restart", "create", "compose"}
"""The subcommands that may start a container whose settings the ``run`` command does not show."""
_CLIENT_TLS_VARIABLES = ("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY")


def find_container(host: Connection, unit: SystemdDeployment) -> SystemdDeployment | ContainerDeployment:
    """Return the container deployment that ``unit`` starts, or the unit itself if it does not start a container.

    If the container setup is not supported, return the unit with the reason in its ``odd`` field.
    """
    if not unit.starts_container:
        return unit
    tracer = Tracer(host, goal=_ENGINE)
    try:
        if (start := _engine_start(host, unit, tracer)) is None:
            return unit
        deployment = _build_deployment(
            host, unit, options.parse([*start.argv], start.file), start.file, start.variables
        )
        scripts = tuple(path for path in tracer.scripts if path != start.file or path not in unit.argv[:1])
        deployment = replace(deployment, service=replace(deployment.service, scripts=scripts))
        _require_repeatable(host, deployment, start, tracer)
    except Opaque as err:
        if (path := unit.argv[0]) in tracer.scripts:
            refusal = inline.script_refusal(path, tracer.scripts[path], path, str(err))
        else:
            refusal = inline.refusal(unit.argv, unit.exec_at, str(err))
        return replace(unit, odd=f"{refusal.message}\n{refusal.advice.text}")
    except RequorumError as err:
        return replace(unit, odd=f"{err.message}\n{err.advice.text}")
    return deployment


def _engine_start(host: Connection, unit: SystemdDeployment, tracer: Tracer) -> Start | None:
    """Return the command that creates the unit's container, or None if it runs no supported engine.

    Without a ``run`` command, return the engine's last one. Raises Opaque unless the result is certain.
    """
    words, variables, directory = unitsettings.start_command(host, unit, unitsettings.environment(host, unit).variables)
    starts = tracer.find_starts(words, variables, directory, unit.exec_at)
    starts = [start for start in starts if os.path.basename(start.argv[0]) in options.ENGINES]
    runs = [start for start in starts if "run" in start.argv]
    if not runs:
        return starts[-1] if starts else None
    run = runs[0]
    for other in starts:
        if other not in runs and _OTHER_STARTS.isdisjoint(other.argv):
            continue
        if (other.argv, other.variables, other.directory) != (run.argv, run.variables, run.directory):
            raise Opaque("the script starts containers in several ways")
    if UNKNOWN in "".join(run.argv):
        raise Opaque("the script computes the container's arguments")
    if run.user:
        raise Opaque("the container engine runs as another user")
    for name in filter(_ENGINE_VARIABLE.match, run.locations):
        if name in run.variables:  # requorum's own calls would not get it
            raise Opaque(f"the script sets {name}, which may select another container engine")
    return run


def _require_repeatable(host: Connection, deployment: ContainerDeployment, start: Start, tracer: Tracer) -> None:
    """Raise Opaque unless the next start uses the files as requorum reads and writes them."""
    unit = deployment.service
    if os.path.basename(unit.argv[0]) in command.ENGINES:
        return
    is_relative = any(not path.startswith("/") for path in deployment.run.all("env-file"))
    if is_relative and start.directory != (unit.working_dir or "/"):
        raise Opaque("the script changes its directory, and names an env file by a relative path")
    tracer.require_untouched(path.lstrip("-") for path in unit.env_files)
    tracer.require_untouched(source for _, source in deployment.mounts if source != "/")
    # The deployment lists the container's env files among the unit's, so later readings see their variables too.
    again = _engine_start(host, unit, Tracer(host, goal=_ENGINE))
    if again is None or again.argv != start.argv:
        raise Opaque("the script uses a variable that the container's env file sets to another value")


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
    user = _resolve_user(run, image, engine, location)
    mounts = tuple(
        (target, _resolve_mount_source(host, run, source, location)) for target, source in options.mounts(run, location)
    )
    deployment = ContainerDeployment(
        service=unit,
        run=run,
        run_at=location,
        command=_resolve_command(run, image),
        variables=_etcd_variables(image),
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
    config = settings.from_flags(invocation.argv).get("config-file") or invocation.variables.get("ETCD_CONFIG_FILE", "")
    config = _host_path(deployment, invocation, config) if config else ""
    return replace(deployment, service=replace(unit, config=config))


def _resolve_user(run: RunCommand, image: Mapping[str, Any], engine: str, location: str) -> str:
    """Return the container's user: ``root`` or a numeric ID. Raises RequorumError for any other name."""
    user = (run.last("user") or str(image.get("User") or "")).partition(":")[0] or "root"
    if user != "root" and not user.isdigit():
        raise RequorumError(
            f"{location}: the container runs as user {user}, but requorum cannot resolve user names inside the image",
            hint=f"pass the numeric user ID to `{engine} run --user`",
        )
    return user


def _resolve_command(run: RunCommand, image: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the command that the container runs."""
    if run.all("entrypoint"):  # the option also discards the image's default arguments
        entrypoint, arguments = [run.last("entrypoint")], run.words
    else:
        entrypoint = list(image.get("Entrypoint") or ())
        arguments = run.words or tuple(image.get("Cmd") or ())
    return (*filter(None, entrypoint), *arguments)


def _etcd_variables(image: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    assignments = (line.partition("=") for line in image.get("Env") or ())
    return tuple((name, value) for name, _, value in assignments if name.startswith("ETCD"))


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
    inherited = _engine_variables(host, deployment) if inherits else {}
    for location, line in lines:
        assigned = options.resolve_env(line, engine, inherited)
        values.update(assigned)
        locations.update(dict.fromkeys(assigned, location))
    start = inline.read(deployment.command, values, deployment.folder, deployment.run_at).start
    variables = {name: value for name, value in start.variables.items() if UNKNOWN not in value}
    # These may be host paths, meant for an etcdctl on the host that shares the env file.
    for name in _CLIENT_TLS_VARIABLES:
        if variables.get(name) and not any(variables[name].startswith(f"{target}/") for target, _ in deployment.mounts):
            del variables[name]
    return Invocation(argv=start.argv, variables=variables, locations=locations, directory=start.directory)


def _engine_variables(host: Connection, deployment: ContainerDeployment) -> Mapping[str, str]:
    """Return the variables that the engine is started with, from which ``--env NAME`` takes its value."""
    try:
        start = _engine_start(host, deployment.service, Tracer(host, goal=_ENGINE))
    except Opaque as err:
        raise inline.refusal(deployment.service.argv, deployment.run_at, str(err)) from err
    if start is None:
        raise RequorumError(f"{deployment.run_at}: the command does not start a supported container")
    return start.variables


def env_files(deployment: ContainerDeployment) -> list[str]:
    """Return the container's env files, from lowest to highest precedence."""
    return [unitfile.resolve_path(deployment.service.working_dir, path) for path in deployment.run.all("env-file")]


def read_config(host: Connection, deployment: ContainerDeployment) -> MemberConfig:
    """Read the member's configuration and translate its paths to host paths.

    Raises RequorumError if the configuration is unreadable, unsupported or incomplete.
    """
    invocation = read_invocation(host, deployment)
    unit = replace(deployment.service, working_dir=invocation.directory)
    paths: dict[str, str] = {}

    def on_host(path: str) -> str:
        paths[path] = _host_path(deployment, invocation, path)
        return paths[path]

    config = unitsettings.build_config(host, invocation, unit, lambda _: deployment.run_at, on_host)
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


def _host_path(deployment: ContainerDeployment, invocation: Invocation, path: str) -> str:
    return options.host_path(posixpath.join(invocation.directory, path), deployment.mounts, deployment.run_at)
