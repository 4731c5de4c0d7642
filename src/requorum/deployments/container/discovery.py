"""Which container a unit starts, and what etcd's settings in it come to on the host.

The unit says how the container is made, directly or by a script that does nothing else; the engine says what its image adds,
and where its volumes lie. No container is started for that. What is not understood is refused by name.
"""

import json
import os
import posixpath
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from requorum.deployments import command, hostfile, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import envlist, options, restarts
from requorum.deployments.container.values import ContainerDeployment, RunCommand
from requorum.deployments.systemd import exec_line, unitfile, unitsettings
from requorum.deployments.systemd.unitsettings import Started
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands

ENGINE_SECONDS = 30.0
_AWAY = ("DOCKER_HOST", "DOCKER_CONTEXT", "CONTAINER_HOST", "CONTAINER_CONNECTION")
_BY_DIRS = "give the data dirs as they lie on the hosts: requorum survey DIR DIR DIR, then requorum rebuild DIR DIR DIR -o FILE"
_CLIENT = ("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY")


def inside(host: Connection, unit: SystemdDeployment) -> SystemdDeployment | ContainerDeployment:
    """The container that a unit starts; the unit itself where it starts none, or one that is not understood: then ``odd`` says
    why."""
    if not unit.starts_container:
        return unit
    try:
        variables = unitsettings.environment(host, unit).variables
        words, where = _engine_line(host, unit, variables)
        return _found(host, unit, options.read(words, where), where, variables) if words else unit
    except RequorumError as err:
        return replace(unit, odd=f"{err.message}\n{err.hint}")


def _engine_line(host: Connection, unit: SystemdDeployment, variables: Mapping[str, str]) -> tuple[list[str], str]:
    """The engine's command line, and where it stands; empty where the unit runs no engine that is known here."""
    words = exec_line.expanded(unit.argv, variables) if unit.expands else list(unit.argv)
    where = unit.exec_at
    if os.path.basename(words[0]) in command.SHELLS:
        words = command.plain(words[2], words[0], where) if len(words) == 3 else []
    elif os.path.basename(words[0]) not in command.ENGINES:
        where = words[0]
        words = _of_script(hostfile.read(host, where).decode(errors="replace"), words, where)
    words = words[1:] if words[:1] == ["exec"] else words
    return (words, where) if words and os.path.basename(words[0]) in options.ENGINES else ([], where)


def _of_script(text: str, words: Sequence[str], where: str) -> list[str]:
    """The words of a script whose only command starts a container, with those that the unit gives it (``"$@"``)."""
    lines = [
        line for line in text.replace("\\\n", " ").splitlines() if line.strip() and not line.lstrip().startswith("#")
    ]
    script = "\n".join(line for line in lines if not re.fullmatch(r"\s*set\s+-\S+(\s+pipefail)?\s*", line)).strip()
    passes = re.search(r"\s(\"\$@\"|\$@|\$\*)$", script)
    own = command.plain(script[: passes.start()] if passes else script, where, where)
    return [*own, *(words[1:] if passes else ())]


def _found(
    host: Connection, unit: SystemdDeployment, run: RunCommand, where: str, variables: Mapping[str, str]
) -> ContainerDeployment:
    engine = os.path.basename(run.engine[0])
    if unit.user != "root" or any(variables.get(name) for name in _AWAY):
        raise RequorumError(
            f"{where}: {engine} does not run as root on this host's own engine ({unit.unit}), so the container's paths and "
            "users are not the host's",
            hint=_BY_DIRS,
        )
    restarts.refuse_to_wake(host, engine, where)
    image = _asked(host, run, where, "image", run.image).get("Config") or {}
    user = (run.last("user") or str(image.get("User") or "")).partition(":")[0] or "root"
    if user != "root" and not user.isdigit():
        raise RequorumError(
            f"{where}: its user {user} is known in the image only", hint=f"{engine} run --user with the user's number"
        )
    entry = [run.last("entrypoint")] if run.all("entrypoint") else list(image.get("Entrypoint") or ())
    own = run.words or (() if run.all("entrypoint") else tuple(image.get("Cmd") or ()))
    mounts = tuple((target, _source(host, run, source, where)) for target, source in options.mounts(run, where))
    made = ContainerDeployment(
        service=unit,
        run=run,
        run_at=where,
        command=(*(word for word in entry if word), *own),
        variables=tuple(
            (name, value)
            for name, _, value in (line.partition("=") for line in image.get("Env") or ())
            if name.startswith("ETCD")
        ),
        folder=run.last("workdir") or str(image.get("WorkingDir") or "/"),
        mounts=mounts,
        user=user,
    )
    env_files = [unitfile.within(unit.working_dir, path) for path in run.all("env-file")]
    unit = replace(
        unit,
        odd="",
        starts_container=False,
        exec_at=where,
        env_files=tuple(dict.fromkeys((*unit.env_files, *env_files))),
    )
    inner = started(host, replace(made, service=unit))
    config = settings.from_flags(inner.command.argv).get("config-file") or inner.variables.get("ETCD_CONFIG_FILE", "")
    return replace(made, service=replace(unit, config=_on_host(made, config) if config else ""))


def _asked(host: Connection, run: RunCommand, where: str, kind: str, name: str) -> dict[str, Any]:
    """What the engine knows of an image or a volume; raises RequorumError where it does not answer, or has none."""
    engine = run.engine[0]
    try:
        output = host.call(commands.run, [*run.engine, kind, "inspect", name], seconds=ENGINE_SECONDS).out
        (answer,) = json.loads(output)
    except commands.NotFound as err:
        raise RequorumError(
            f"{where}: etcd runs in a container of {engine}, which is not installed", hint=_BY_DIRS
        ) from err
    except commands.ProgramError as err:
        raise RequorumError(
            f"{where}: {os.path.basename(engine)} does not tell of the {kind} {name}: {commands.last_line(err.detail) or err}",
            hint=f"{engine} {kind} inspect {name} must answer: start the engine, or bring the {kind} back",
        ) from err
    except (ValueError, TypeError) as err:
        raise RequorumError(f"{where}: what {engine} says of the {kind} {name} cannot be read") from err
    return answer if isinstance(answer, dict) else {}


def _source(host: Connection, run: RunCommand, source: str, where: str) -> str:
    """Where a mount leads on the host: a path, or the folder of a volume that has a plain one."""
    if source.startswith("/"):
        return source
    volume = _asked(host, run, where, "volume", source)
    path = str(volume.get("Mountpoint") or "")
    if volume.get("Driver", "local") != "local" or volume.get("Options") or not path.startswith("/"):
        raise RequorumError(
            f"{where}: the volume {source} is no plain folder of this host",
            hint="mount the folder itself: --volume /path/to/it:/path/in/the/container",
        )
    return path


def started(host: Connection, deployment: ContainerDeployment) -> Started:
    """What the container starts, with the variables that it gets: those of its image, of env files, of its options."""
    values = dict(deployment.variables)
    places = dict.fromkeys(values, f"image {deployment.image}")
    engine, lines = os.path.basename(deployment.run.engine[0]), []
    for path in env_files(deployment):
        try:
            raw = hostfile.read(host, path)
        except OSError as err:
            raise RequorumError(f"{path}: {err.strerror}") from err
        lines += [(f"{path}:{number}", line) for number, line in envlist.assignments(raw, engine, path)]
    lines += [(deployment.run_at, line) for line in deployment.run.all("env")]
    inherits = any("=" not in line for _, line in lines)
    inherited = unitsettings.environment(host, deployment.service).variables if inherits else {}
    for where, line in lines:
        assigned = envlist.resolve(line, engine, inherited)
        values.update(assigned)
        places.update(dict.fromkeys(assigned, where))
    for name in _CLIENT:  # the host's own etcdctl may read the same file
        if values.get(name) and not any(values[name].startswith(f"{target}/") for target, _ in deployment.mounts):
            del values[name]
    own = command.understood(deployment.command, deployment.run_at)
    return Started(command=own, variables={**values, **own.environment}, places=places)


def env_files(deployment: ContainerDeployment) -> list[str]:
    """The container's env files, in the order in which they count."""
    return [unitfile.within(deployment.service.working_dir, path) for path in deployment.run.all("env-file")]


def read_config(host: Connection, deployment: ContainerDeployment) -> MemberConfig:
    """The member's configuration with the host's paths; raises RequorumError when it cannot be read, is not understood or
    lacks what is needed."""
    unit = replace(deployment.service, working_dir=deployment.folder)
    paths: dict[str, str] = {}

    def on_host(path: str) -> str:
        paths[path] = _on_host(deployment, path)
        return paths[path]

    config = unitsettings.config_of(host, started(host, deployment), unit, lambda _: deployment.run_at, on_host)
    data_dir = posixpath.normpath(next(path for path, own in paths.items() if own == config.data_dir))
    for target, source in deployment.mounts:
        if target.startswith(f"{data_dir}/") and source != config.wal_dir:
            raise RequorumError(
                f"{deployment.run_at}: {source} is mounted within etcd's data dir, at {target}",
                hint="name it with --wal-dir, where that is what it holds",
            )
    return config


def _on_host(deployment: ContainerDeployment, path: str) -> str:
    return options.on_host(posixpath.join(deployment.folder, path), deployment.mounts, deployment.run_at)
