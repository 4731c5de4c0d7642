"""Ask Docker and Podman about the containers that exist on a host, and find the systemd units that start them."""

import json
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from requorum.deployments.container import restarts
from requorum.deployments.container.restarts import EngineError as EngineError
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.system import commands, container_endings, container_state, ending_logs, files, net, systemd
from requorum.hosts.system.ending import Ending

ENGINES = ("podman", "docker")
"""Podman is first, because its ``docker`` shim lists the same containers."""
_DIRECTORIES = (*commands.PATH.split(":"), "/snap/bin", "/opt/bin")
_IGNORED_LABELS = {"io.kubernetes.pod.uid", "io.kubernetes.pod.name", "io.requorum.member"}
"""The labels of kubelet's containers and of requorum's helpers."""
_NAME = re.compile(r"[A-Za-z0-9][\w.-]*")
_MAX_ATTEMPTS = 3
COPY_SECONDS = 300.0
_NO_SUCH_FILE = re.compile("could not find the file|no such container:path|could not be found on container", re.I)


@dataclass(frozen=True, slots=True, kw_only=True)
class Container:
    """A container as its engine reports it. It can contain secrets, so store only ``engine`` and ``name``.

    - ``engine``: the path of the engine's client
    - ``argv``: the entrypoint and its arguments
    - ``mounts``: pairs of a container path and a host path, for bind mounts and volumes
    - ``policy``: the restart policy, in the syntax of ``--restart``
    - ``details``: the complete output of ``inspect``
    """

    engine: str
    name: str
    id: str
    image: str
    argv: tuple[str, ...]
    variables: Mapping[str, str] = field(repr=False)
    labels: Mapping[str, str]
    mounts: tuple[tuple[str, str], ...]
    host_network: bool
    status: str
    policy: str
    details: Mapping[str, Any] = field(repr=False)

    @property
    def active(self) -> bool:
        """Whether the container has a process, or is between two automatic restarts."""
        return self.status in ("running", "restarting", "paused", "stopping")

    @property
    def title(self) -> str:
        """The container's name for messages."""
        return f"container {self.name}"

    @property
    def folder(self) -> str:
        """The working directory inside the container."""
        return str(self.details["Config"].get("WorkingDir") or "/")


def run(host: Connection, engine: str, *args: str, seconds: float = restarts.QUERY_SECONDS) -> str:
    """Run the engine's client, and return its output. Raises EngineError."""
    try:
        return host.call(commands.run, [engine, *args], seconds=seconds, tied=False).out
    except commands.ProgramError as err:
        program = os.path.basename(engine)
        raise EngineError(
            f"{host.name}: `{program} {args[0]}` failed: {commands.last_line(err.detail) or err.outcome}",
            hint=f"check that `{program} ps --all` succeeds on {host.name}, then rerun the command",
        ) from err


def first_reads() -> "list[partial[Path | None]]":
    """Return the calls with which :func:`installed` begins."""
    return [partial(commands.find_executable, name, _DIRECTORIES) for name in ENGINES]


def installed(host: Connection) -> list[str]:
    """Return the clients of the host's engines. A Docker client without a daemon has no containers, and is omitted."""
    batching.read_ahead(host, *first_reads())
    paths = {name: host.call(commands.find_executable, name, _DIRECTORIES) for name in ENGINES}
    if paths["docker"] and not (
        host.call(commands.find_executable, "dockerd", _DIRECTORIES)
        or any(host.call(files.check_exists, Path(path)) for path in ("/var/run/docker.sock", "/var/snap/docker"))
    ):
        del paths["docker"]
    return [str(path) for path in paths.values() if path]


def list_containers(host: Connection, clients: Sequence[str] = ()) -> list[Container]:
    """Return the containers of ``clients``, or of all engines, whether they run or not. kubelet's are omitted.

    Raises EngineError if an engine does not respond. A stopped Docker is not started.
    """
    found: dict[str, Container] = {}
    for engine in clients or installed(host):
        restarts.refuse_socket_activation(host, os.path.basename(engine), host.name)
        for container in _inspect(host, engine):
            found.setdefault(container.id, container)
    return [container for container in found.values() if not _IGNORED_LABELS & container.labels.keys()]


def find(host: Connection, engine: str, name: str) -> Container | None:
    """Return the container with this name, or None if there is none. Raises EngineError."""
    return next((found for found in _inspect(host, engine, f"--filter=name={name}") if found.name == name), None)


def _inspect(host: Connection, engine: str, *filters: str) -> list[Container]:
    output = "[]"
    for tries_left in reversed(range(_MAX_ATTEMPTS)):
        if not (ids := run(host, engine, "ps", "--all", "--quiet", *filters).split()):
            break
        try:
            output = run(host, engine, "inspect", "--type=container", *ids)
            break
        except EngineError:  # a container may have been removed since it was listed
            if not tries_left:
                raise
    try:
        return [parse(engine, details) for details in json.loads(output)]
    except (ValueError, TypeError, KeyError, AttributeError) as err:
        raise EngineError(f"{host.name}: cannot parse the output of `{os.path.basename(engine)} inspect`") from err


def parse(engine: str, details: Mapping[str, Any]) -> Container:
    """Convert one item of the output of ``inspect``. Raises ValueError, TypeError, KeyError or AttributeError."""
    config, settings, name = details["Config"], details["HostConfig"], details["Name"].lstrip("/")
    if not _NAME.fullmatch(name):
        raise ValueError(name)
    policy = container_state.policy_of(details)
    retries = (settings.get("RestartPolicy") or {}).get("MaximumRetryCount")
    arguments = details["Args"] or []
    return Container(
        engine=engine,
        name=name,
        id=details["Id"],
        image=config["Image"],
        # Podman repeats a command that has no arguments in Args.
        argv=(details["Path"], *([] if arguments == [details["Path"]] else arguments)),
        variables={key: value for key, _, value in (item.partition("=") for item in config.get("Env") or ())},
        labels=config.get("Labels") or {},
        mounts=tuple(
            (os.path.normpath(mount["Destination"]), os.path.normpath(mount["Source"]))
            for mount in details["Mounts"] or ()
            if mount["Type"] in ("bind", "volume") and mount["Source"]
        ),
        host_network=settings.get("NetworkMode") == "host",
        status=container_state.status_of(details),
        policy=f"{policy}:{retries}" if policy == "on-failure" and retries else policy,
        details=details,
    )


def read_log(host: Connection, engine: str, name: str, lines: int, *options: str) -> str:
    """Return the last lines of a container's output, or the engine's error."""
    argv = ["sh", "-c", '"$@" 2>&1', "sh", engine, "logs", f"--tail={lines}", *options, name]
    try:
        return host.call(commands.run, argv, seconds=restarts.QUERY_SECONDS, tied=False).out
    except commands.ProgramError as err:
        return f"cannot read the log of container {name}: {commands.last_line(err.detail) or err.outcome}"


def read_ending(host: Connection, container: Container) -> Ending:
    """Return how the etcd in a container last ended."""
    ending = container_endings.from_engine(
        container.details,
        lambda: read_log(host, container.engine, container.name, ending_logs.LINES, "--timestamps"),
        host.call(net.read_clock),
    )
    if ending.at:
        ending = host.call(ending_logs.with_kernel_log, ending)
    error = container.details["State"].get("Error")
    ending = container_endings.with_commands(ending, container.details, container.engine)
    return replace(ending, hindrance=f"{container.title} did not start: {error}" if error else "")


def copy_command(container: Container, path: str, target: str) -> list[str]:
    """Return the command that copies a file out of a container, running or not. Podman always follows a link."""
    follow = ["-L"] if os.path.basename(container.engine) == "docker" else []
    return [container.engine, "cp", *follow, f"{container.name}:{path}", target]


def copy_program(host: Connection, name: str, copies: Iterable[Sequence[str]]) -> bool:
    """Run the ``cp`` command for each possible path of a program until one succeeds, and return whether one did.

    Raises EngineError if the copy of a program that is always needed failed for another reason than a missing file.
    The engines have one exit status for both, but their wording only selects the error: nothing works without it.
    """
    failure = None
    for argv in copies:
        try:
            host.call(commands.run, list(argv), seconds=COPY_SECONDS)
        except commands.ProgramError as err:
            if failure is None and not _NO_SUCH_FILE.search(err.detail):
                failure = err
            if not isinstance(err, commands.ExitedNonZero):  # the next path would time out as well
                break
        else:
            return True
    if failure and name in binaries.NEEDED:
        reason = " ".join(failure.detail.split())[-600:]  # Podman's last line is only a consequence
        raise EngineError(
            f"{host.name}: cannot copy {name} out of its container: {reason.removeprefix('Error: ') or failure}",
            hint="fix that and rerun the command, or supply etcd binaries of the same version with `--etcd-dir DIR`",
        )
    return False


def read_file(host: Connection, container: Container, path: str) -> str:
    """Return the first 256 KiB of a file in a container, or an empty string if it cannot be copied."""
    argv = ["sh", "-c", '"$@" | tar -xOf - | head -c 262144', "sh", *copy_command(container, path, "-")]
    try:
        return host.call(commands.run, argv, seconds=restarts.QUERY_SECONDS, tied=False).out
    except commands.ProgramError as err:
        raise EngineError(f"{host.name}: cannot read {path} in {container.title}: {err}") from err


def list_engine_units(host: Connection) -> tuple[systemd.Unit, ...]:
    """Return the systemd units whose command mentions an engine's client."""
    if not host.call(files.check_exists, Path("/run/systemd/system")):
        return ()
    # The files are searched because systemd does not list a unit that is stopped and disabled.
    search = [
        *("sh", "-c", 'grep "$@"; :', "sh", "-RlsE", "--include=*.service", "^ExecStart *=.*(docker|podman) "),
        *("/etc/systemd/system", "/run/systemd/generator", "/usr/lib/systemd/system"),
    ]
    try:
        paths = host.call(commands.run, search, seconds=restarts.QUERY_SECONDS, tied=False).out.splitlines()
    except commands.ProgramError as err:
        raise EngineError(f"{host.name}: cannot search for the units that start containers: {err}") from err
    names = sorted({os.path.basename(path) for path in paths if not path.endswith("@.service")})
    return tuple(unit for unit in host.call(systemd.show_units, names) if unit.installed)


def units_of(container: Container, units: Sequence[systemd.Unit]) -> tuple[systemd.Unit, ...]:
    """Return those of ``units`` that start or create the container."""
    return tuple(unit for unit in units if starts(unit.argv, container) or creates(unit.argv, container))


def starts(argv: Sequence[str], container: Container) -> bool:
    """Return whether a command is ``docker start`` or ``podman start`` for the container."""
    return "start" in argv and not {container.name, container.id, container.id[:12]}.isdisjoint(argv)


def creates(argv: Sequence[str], container: Container) -> bool:
    """Return whether a command is ``docker run`` or ``podman run`` with the container's name."""
    return "run" in argv and bool(re.search(rf" --name[= ]{re.escape(container.name)} ", " ".join(argv)))
