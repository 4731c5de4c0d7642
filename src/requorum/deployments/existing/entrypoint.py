"""Follow a container's entrypoint to etcd's command line, without running anything in the container."""

import functools
import posixpath
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from requorum.base.errors import RequorumError
from requorum.base.serialization import decoding
from requorum.base.shell.expansion import UNKNOWN
from requorum.base.shell.words import Opaque
from requorum.deployments import command, flagnames, hostfile, settings
from requorum.deployments.container import engines, options
from requorum.deployments.container.engines import Container
from requorum.deployments.workload import launch
from requorum.deployments.wrappers import tracing
from requorum.hosts.connection import Connection
from requorum.hosts.system import cri

_INITS = ("dumb-init", "tini", "tini-static", "docker-init", "podman-init", "catatonit")
_KOLLA_CONFIG = "/var/lib/kolla/config_files/config.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """How a container starts etcd.

    - ``paths``: pairs of a container path and a host path, for the mounts and for files that the entrypoint copies
    - ``folder``, ``user``: etcd's working directory and user, as the container names them
    - ``files``: the host's files that define the command
    - ``privileged``: whether a script runs as root first, so that it can copy etcd's files or change their owners
    """

    argv: tuple[str, ...]
    variables: Mapping[str, str] = field(repr=False)
    paths: tuple[tuple[str, str], ...]
    folder: str
    user: str
    files: tuple[str, ...] = ()
    privileged: bool = False


@dataclass(frozen=True, slots=True)
class _Copy:
    source: str
    dest: str


@dataclass(frozen=True, slots=True)
class _KollaConfig:
    command: str
    config_files: tuple[_Copy, ...] = ()


def read(host: Connection, container: Container) -> Start:
    """Return how a container starts etcd. Raises RequorumError if it does not, or if only running it would tell."""
    variables = {"HOSTNAME": container.details["Config"].get("Hostname", ""), **container.variables}
    user = str(container.details["Config"].get("User") or "").partition(":")[0] or "root"
    start = Start(
        argv=without_init(container.argv),
        variables=variables,
        paths=container.mounts,
        folder=container.folder,
        user=user,
    )
    if posixpath.basename(start.argv[0]) == "kolla_start":
        start = _follow_kolla(host, container, start)
    start = _follow_wrappers(host, container, start)
    command.refuse_proxy(start.argv, container.title)
    return start


def without_init(argv: Sequence[str]) -> tuple[str, ...]:
    """Return a command without a leading init program, which only forwards signals."""
    words = list(argv)
    while words and posixpath.basename(words[0]) in _INITS:
        del words[0]
        while words and (words[0].startswith("-") or words[0][:1].isdigit()):  # options, and signal numbers
            del words[0]
    return tuple(words or argv)


def _follow_kolla(host: Connection, container: Container, start: Start) -> Start:
    """Read the file from which ``kolla_start`` takes its command, and the list of files that it copies first."""
    path = options.host_path(start.variables.get("KOLLA_CONFIG_FILE") or _KOLLA_CONFIG, start.paths, container.title)
    try:
        config = decoding.from_json(hostfile.read(host, path), _KollaConfig)
    except (OSError, *decoding.ERRORS) as err:
        raise RequorumError(f"{container.title}: cannot read its command from {path}: {err}") from err
    copies = [
        (posixpath.normpath(copy.dest), options.host_path(copy.source, start.paths, path))
        for copy in config.config_files
        if is_mounted(copy.source, start.paths)
    ]
    argv = tuple(config.command.split())
    return replace(start, argv=argv, paths=(*start.paths, *copies), files=(path,), privileged=True)


def is_mounted(path: str, paths: Sequence[tuple[str, str]]) -> bool:
    """Return whether a container path has a counterpart on the host."""
    return any(f"{path}/".startswith(f"{target}/") for target, _ in paths)


def _follow_wrappers(host: Connection, container: Container, start: Start) -> Start:
    """Find etcd behind any scripts. Only the settings that etcd ignores once it has a WAL may be computed."""
    read_text = functools.cache(functools.partial(engines.read_file, host, container))
    system = launch.MemberSystem(read_text, start.variables["HOSTNAME"], _directories(container))
    title, tracer = container.title, tracing.Tracer(host, system)
    try:
        found = tracer.trace(start.argv, start.variables, start.folder, title)
    except Opaque as err:
        raise RequorumError(f"{title}: cannot tell how it starts etcd: {err}") from err
    for name, value in (settings.from_variables(found.variables) | settings.from_flags(found.argv)).items():
        if UNKNOWN in value and name in flagnames.KNOWN and name not in launch.FIRST_START_ONLY:
            raise RequorumError(f"{title}: only running its script would tell the value of {name}")
    if UNKNOWN in found.directory:
        raise RequorumError(f"{title}: only running its script would tell etcd's working directory")
    computed = {name: value for name, value in settings.from_flags(found.argv).items() if UNKNOWN in value}
    return replace(
        start,
        argv=tuple(word for word in settings.with_flags(found.argv, computed) if UNKNOWN not in word),
        variables={name: value for name, value in found.variables.items() if UNKNOWN not in value},
        folder=found.directory,
        user=found.user or start.user,
        privileged=start.privileged or bool(found.user),
    )


def search_path(container: Container, program: str) -> list[str]:
    """Return the paths in a container at which a program may be, in order."""
    if "/" in program:
        return [posixpath.normpath(posixpath.join(container.folder, program))]
    return [posixpath.join(directory, program) for directory in _directories(container)]


def _directories(container: Container) -> list[str]:
    return [*dict.fromkeys(filter(None, (*container.variables.get("PATH", "").split(":"), *cri.IMAGE_BIN_DIRS)))]
