"""Follow a container's entrypoint to etcd's command line, without running anything in the container."""

import posixpath
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from requorum import decoding
from requorum.deployments import command, flagnames, hostfile, settings
from requorum.deployments.container import engines, options
from requorum.deployments.container.engines import Container
from requorum.deployments.workload import launch
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import cri

_INITS = ("dumb-init", "tini", "tini-static", "docker-init", "podman-init", "catatonit")
_KOLLA_CONFIG = "/var/lib/kolla/config_files/config.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """How a container starts etcd.

    - ``paths``: pairs of a container path and a host path, for the mounts and for files that the entrypoint copies
    - ``files``: the host's files that define the command
    """

    argv: tuple[str, ...]
    variables: Mapping[str, str] = field(repr=False)
    paths: tuple[tuple[str, str], ...]
    files: tuple[str, ...] = ()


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
    start = Start(argv=without_init(container.argv), variables=variables, paths=container.mounts)
    if posixpath.basename(start.argv[0]) == "kolla_start":
        start = _follow_kolla(host, container, start)
    if script := _read_script(host, container, start.argv):
        start = _follow_script(script, start, container.title)
    parsed = command.parse(start.argv, container.title)
    return replace(start, argv=parsed.argv, variables={**start.variables, **parsed.environment})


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
    return replace(start, argv=tuple(config.command.split()), paths=(*start.paths, *copies), files=(path,))


def is_mounted(path: str, paths: Sequence[tuple[str, str]]) -> bool:
    """Return whether a container path has a counterpart on the host."""
    return any(f"{path}/".startswith(f"{target}/") for target, _ in paths)


def _read_script(host: Connection, container: Container, argv: Sequence[str]) -> str:
    """Return the shell script that a command runs, with its arguments filled in, or an empty string if it runs none."""
    through_shell = bool(argv) and posixpath.basename(argv[0]) in command.SHELLS
    if through_shell:
        count = next((number for number, word in enumerate(argv) if number and not word.startswith("-")), len(argv))
        if count < len(argv) and any("c" in option for option in argv[1:count]):
            return _with_arguments(argv[count], argv[count + 2 :])
        argv = argv[count:]
    if not argv or command.starts_etcd(argv):
        return ""
    paths = [posixpath.join(container.folder, argv[0])] if through_shell else search_path(container, argv[0])
    text = next(filter(None, (engines.read_file(host, container, path) for path in paths)), "")
    return _with_arguments(text, argv[1:]) if through_shell or re.match(r"#!.*sh\b", text) else ""


def _with_arguments(script: str, arguments: Sequence[str]) -> str:
    if re.search(r"\b(shift\b|set\s+--)", script):  # the script changes its arguments, so they stay unknown
        return script
    return re.sub(r'"\$@"|"\$\{@\}"|\$@|\$\*', lambda _: shlex.join(arguments), script)


def _follow_script(script: str, start: Start, title: str) -> Start:
    """Find etcd's command in a script. Only the settings that etcd ignores once it has a WAL may be computed."""
    argv, variables = launch.etcd_command_in_script(script, start.variables, title, exact=True)
    for name, value in (settings.from_variables(variables) | settings.from_flags(argv)).items():
        if launch.UNKNOWN in value and name in flagnames.KNOWN and name not in launch.FIRST_START_ONLY:
            raise RequorumError(f"{title}: only running its script would tell the value of {name}")
    return replace(
        start,
        argv=tuple(word for word in argv if launch.UNKNOWN not in word),
        variables={name: value for name, value in variables.items() if launch.UNKNOWN not in value},
    )


def search_path(container: Container, program: str) -> list[str]:
    """Return the paths in a container at which a program may be, in order."""
    if "/" in program:
        return [posixpath.normpath(posixpath.join(container.folder, program))]
    directories = (*container.variables.get("PATH", "").split(":"), *cri.IMAGE_BIN_DIRS)
    return [posixpath.join(directory, program) for directory in dict.fromkeys(directories) if directory]
