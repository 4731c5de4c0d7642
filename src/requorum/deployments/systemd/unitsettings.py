"""Determine the command line, environment and settings with which a systemd unit starts etcd.

The unit's command is never executed. Settings that a wrapper computes come from an earlier start.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.shell.expansion import UNKNOWN
from requorum.base.shell.words import Opaque
from requorum.deployments import command, envfile, hazards, hostfile, settings
from requorum.deployments.config import Hazard, MemberConfig
from requorum.deployments.flagnames import KNOWN
from requorum.deployments.systemd import computed, exec_line, unitfile
from requorum.deployments.systemd.editing import Written
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.wrappers import programs
from requorum.deployments.wrappers.tracing import Start, Tracer
from requorum.hosts.connection import Connection
from requorum.hosts.system import systemd
from requorum.hosts.system.systemd import Unit

_OTHER_ROOT = re.compile(
    rf"(?<![\w-])({'|'.join((*command.ENGINES, 'chroot', 'bwrap', 'nsenter', 'unshare'))})(?![\w-])"
)
"""The programs under which etcd's paths may not be host paths."""


def build_deployment(host: Connection, unit: Unit) -> SystemdDeployment:
    """Build the deployment for a systemd unit. If the unit is not supported, the result's ``odd`` field says why."""
    lines = unitfile.read_assignments(host, unit)
    deployment = SystemdDeployment(
        unit=unit.name,
        argv=unit.argv,
        env_files=unit.env_files,
        environment=unit.environment,
        user=unit.user,
        wanted=unit.wanted,
        fenced_by=unit.fenced_by,
        exec_at=f"ExecStart of {unit.name}",
        variables_at=tuple(
            (name, location) for name, _ in unit.environment if (location := unitfile.variable_location(lines, name))
        ),
        working_dir=unit.working_dir.lstrip("!"),
        unset=unit.unset,
        optional=unit.optional,
        unit_files=unitfile.paths_of(unit),
        odd=_unsupported_reason(unit),
    )
    try:
        exec_start = unitfile.parse_exec_start(unit, lines)
        deployment = replace(
            deployment,
            argv=exec_start.words,
            exec_at=exec_start.location,
            prefix=exec_start.prefix,
            expands=exec_start.expands,
        )
        trace = _trace(host, deployment)
        deployment = replace(
            deployment,
            scripts=tuple(trace.tracer.scripts),
            observed=computed.observe(host, unit, deployment, trace.start, trace.tracer.scripts),
        )
        invocation = _invocation(trace, deployment)
    except Unreachable:
        raise
    except RequorumError as err:
        in_container = not deployment.odd and isinstance(err, command.InContainer)
        odd = deployment.odd or f"{err.message}\n{err.advice.text}"
        return replace(deployment, odd=odd, starts_container=in_container)
    config = settings.from_flags(invocation.argv).get("config-file") or invocation.variables.get("ETCD_CONFIG_FILE", "")
    config = unitfile.resolve_path(invocation.directory, config) if config else ""
    return replace(
        deployment,
        etcd=invocation.argv[0] or "etcd",
        user=invocation.user if unit.user == "root" and invocation.user not in ("", "0") else unit.user,
        config=config,
        fixed=config in trace.tracer.written if config else computed.hides_state(trace.start),
    )


def _unsupported_reason(unit: Unit) -> str:
    """Return a message if the unit runs in a chroot or inherits ETCD_* variables from systemd, or an empty string."""
    if unit.root:
        return f"{unit.name} uses {unit.root} as its root directory, so the paths in its settings are not host paths"
    passed = [name for name in unit.passed if name.startswith("ETCD_")]
    if passed:
        return f"{unit.name} inherits {', '.join(passed)} from systemd's environment, which requorum does not read"
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Invocation:
    """The command line and environment that etcd is started with, and the location of each variable's definition.

    - ``directory``, ``user``, ``file``: etcd's working directory and user, and the place of its command; empty if they
      are the unit's
    - ``notes``: the origin of any computed settings
    """

    argv: tuple[str, ...]
    variables: Mapping[str, str]
    locations: Mapping[str, str]
    skipped: tuple[envfile.Rejected, ...] = ()
    directory: str = ""
    user: str = ""
    file: str = ""
    notes: tuple[Hazard, ...] = ()


class Environment(NamedTuple):
    """A systemd unit's environment variables.

    - ``locations``: where each variable is set
    - ``skipped``: an error for each optional env file that systemd ignores because it is invalid
    """

    variables: dict[str, str]
    locations: dict[str, str]
    skipped: tuple[envfile.Rejected, ...]


class _Trace(NamedTuple):
    """What a unit's text shows. For an opaque wrapper, ``start`` is None and ``reason`` says why."""

    start: Start | None
    reason: str
    tracer: Tracer
    environment: Environment


def read_invocation(host: Connection, deployment: SystemdDeployment) -> Invocation:
    """Return the command line and environment of the unit's etcd. Raises RequorumError if they cannot be determined."""
    return _invocation(_trace(host, deployment), deployment)


def _trace(host: Connection, deployment: SystemdDeployment) -> _Trace:
    if deployment.odd:
        message, _, hint = deployment.odd.partition("\n")
        raise RequorumError(message, hint=hint or "configure etcd directly in its unit or env file")
    command.refuse_container(deployment.argv, deployment.exec_at)
    found = environment(host, deployment)
    tracer = Tracer(host)
    words, variables, directory = start_command(host, deployment, found.variables)
    try:
        start = tracer.trace(words, variables, directory, deployment.exec_at)
    except Opaque as err:
        _refuse_other_root(words, tracer.scripts, deployment.exec_at)
        return _Trace(None, str(err), tracer, found)
    command.refuse_proxy(start.argv, deployment.exec_at)
    return _Trace(start, "", tracer, found)


def start_command(
    host: Connection, deployment: SystemdDeployment, variables: Mapping[str, str]
) -> tuple[list[str], Mapping[str, str], str]:
    """Return the words, variables and directory with which systemd starts a unit that has this environment."""
    words = exec_line.expand(deployment.argv, variables) if deployment.expands else list(deployment.argv)
    is_engine = bool(words) and Path(words[0]).name in command.ENGINES
    # A script may use variables that the deployment omits.
    if words and not is_engine and not programs.is_etcd(host, words[0]):
        assigned = unitfile.assigned_variables(unitfile.read_files(host, deployment.unit_files), deployment.unit)
        variables = {**unitfile.without_unset(assigned, deployment.unset), **variables}
    directory = UNKNOWN if deployment.working_dir.startswith("~") else deployment.working_dir or "/"
    return words, variables, directory


def _refuse_other_root(words: list[str], scripts: Mapping[str, str], location: str) -> None:
    """Raise an error if an opaque wrapper may run etcd in a container, whose paths would be mistaken for the host's."""
    texts = {"the command": " ".join(words)} | {f"{path} is a script that": text for path, text in scripts.items()}
    for subject, text in texts.items():
        if match := _OTHER_ROOT.search(re.sub(r"(?m)^[ \t]*#.*", "", text)):
            raise (command.InContainer if match[1] in command.ENGINES else RequorumError)(
                f"{location}: {subject} mentions {match[1]}, so etcd appears to run in a container",
                hint=f"paths in the container may not match paths on the host; {command.DATA_DIRS_HINT}",
            )


def _invocation(trace: _Trace, deployment: SystemdDeployment) -> Invocation:
    start, notes = computed.complete(trace.start, deployment, trace.reason)
    return Invocation(
        argv=start.argv,
        variables=start.variables,
        locations={**trace.environment.locations, **start.locations},
        skipped=trace.environment.skipped,
        directory="~" if UNKNOWN in start.directory else start.directory,
        user=start.user,
        file=start.file,
        notes=notes,
    )


def read_written(host: Connection, deployment: SystemdDeployment) -> Written:
    """Return what the unit's files pass to etcd. Raises RequorumError if they may not be edited.

    That includes a computed data dir, whose observation any edit would outdate.
    """
    start, _, tracer, _ = _trace(host, deployment)
    if start is None or computed.hides_data_dir(start):
        raise RequorumError(f"{deployment.exec_at}: the wrapper does not show where etcd's data is")
    env_files = tuple(path.lstrip("-") for path in deployment.env_files)
    prefix = takewhile(lambda word: word != start.argv[0] and not re.search(r"[ =$]|^--", word), deployment.argv)
    # Even an empty variable conflicts with its flag, so it must be filled in.
    empty = {name: "" for name in settings.EDITED if start.variables.get(settings.variable_name(name)) == ""}
    return Written(
        flags=settings.from_flags(start.argv),
        # A variable that etcd does not know may be the very one that a flag expands.
        variables=empty
        | {name: value for name, value in settings.from_variables(start.variables).items() if name in KNOWN},
        rest=(*prefix, start.argv[0], settings.stray_argument(start.argv), start.directory, start.user),
        files=(*env_files, *tracer.scripts),
        env_files=env_files,
    )


def environment(host: Connection, deployment: SystemdDeployment) -> Environment:
    """Return the unit's environment variables and their locations.

    Env files override ``Environment=``, later files override earlier ones, and ``UnsetEnvironment=`` is applied last.
    """
    variables = dict(deployment.environment)
    locations = dict.fromkeys(variables, f"Environment of {deployment.unit}")
    locations.update({name: location for name, location in deployment.variables_at if name in variables})
    skipped = []
    for entry in deployment.env_files:
        path = entry.lstrip("-")
        optional = path != entry or path in deployment.optional or systemd.is_temporary_env_file(Path(path))
        if set(path) & set("*?["):
            raise RequorumError(
                f"{deployment.unit}: wildcards in EnvironmentFile={path} are not supported",
                hint="list each file on its own `EnvironmentFile=` line",
            )
        try:
            text = envfile.read(host, path)
        except envfile.Rejected as err:
            if not optional:
                raise
            skipped.append(err)
            continue
        except OSError as err:
            if optional and isinstance(err, FileNotFoundError):
                continue
            raise RequorumError(
                f"{path}: {err.strerror}",
                hint=f"restore the env file or make it readable; {deployment.unit} loads settings from it",
            ) from err
        variables.update(envfile.parse(text))
        locations.update({name: f"{path}:{number}" for name, number in envfile.line_numbers(text).items()})
    return Environment(unitfile.without_unset(variables, deployment.unset), locations, tuple(skipped))


def read_config(host: Connection, deployment: SystemdDeployment) -> MemberConfig:
    """Read the member's configuration. Raises RequorumError if it is unreadable, unsupported or incomplete."""
    invocation = read_invocation(host, deployment)
    started_in = replace(deployment, working_dir=invocation.directory)
    return build_config(host, invocation, started_in, lambda flag: _flag_location(deployment, invocation, flag))


def build_config(
    host: Connection,
    invocation: Invocation,
    deployment: SystemdDeployment,
    locate_flag: Callable[[str], str],
    to_host_path: Callable[[str], str] = str,
) -> MemberConfig:
    """Build a member's configuration from the command line and environment that etcd is started with.

    ``locate_flag`` returns the location of a flag. ``to_host_path`` translates a path in etcd's settings to a host
    path.
    """
    argv, environment = invocation.argv, invocation.variables
    if stray := settings.stray_argument(argv):
        raise RequorumError(
            f"{deployment.exec_at}: etcd rejects the argument {stray!r}, which is neither a flag nor a flag's value",
            hint="boolean flags do not take a separate value; write `--flag` or `--flag=true`",
        )
    flags = [hazards.from_flag(flag, locate_flag(flag.name)) for flag in settings.parse_flags(argv)]
    by_variables = hazards.from_environment(environment, invocation.locations, deployment.unit)
    config = settings.from_flags(argv).get("config-file") or environment.get("ETCD_CONFIG_FILE", "")
    if config:
        config = to_host_path(unitfile.resolve_path(deployment.working_dir, config))
        try:
            raw = hostfile.read(host, config)
        except OSError as err:
            raise RequorumError(f"{config}: {err.strerror}") from err
        values, path = settings.from_yaml(raw, config), config
        entries = [replace(entry, effective=False) for entry in (*by_variables, *flags)]
        entries += hazards.from_config_file(hostfile.decode(raw), config)
    else:
        values = {**settings.from_variables(environment), **settings.from_flags(argv)}
        path = deployment.env_files[-1] if deployment.env_files else deployment.unit
        entries = [*by_variables, *flags]
    if invocation.skipped and not values.get("data-dir"):
        raise invocation.skipped[0]  # etcd's default directory is unlikely to hold this member's data
    tls_variables = {"ca": "ETCDCTL_CACERT", "cert": "ETCDCTL_CERT", "key": "ETCDCTL_KEY"}
    client = {key: to_host_path(environment[name]) for key, name in tls_variables.items() if environment.get(name)}
    values = settings.resolve_directories(values, deployment.working_dir or "/", path)
    values.update(
        {
            name: to_host_path(value)
            for name in settings.PATH_SETTINGS
            if isinstance(value := values.get(name), str) and value
        }
    )
    member = hazards.with_hazards(
        settings.member_config(values, path, client if len(client) == len(tls_variables) else None), entries
    )
    return replace(member, hazards=(*member.hazards, *map(_skipped_file_hazard, invocation.skipped), *invocation.notes))


def _skipped_file_hazard(err: envfile.Rejected) -> Hazard:
    return Hazard(
        kind="skipped-env-file",
        setting=err.problem,
        where=err.location,
        effect="systemd skips the whole file, so none of its settings reach etcd",
        remedy=err.advice,
        level="warning",
    )


def _flag_location(deployment: SystemdDeployment, invocation: Invocation, flag: str) -> str:
    """Return the location of a flag, which is in ExecStart, in a script, or in a variable that ExecStart expands."""
    for word in reversed(deployment.argv):
        if deployment.expands and exec_line.is_bare_variable(word):
            name = word[1:]
            if flag in settings.from_flags(["", *exec_line.expand([word], invocation.variables)]):
                return f"{invocation.locations.get(name) or deployment.unit} ({name})"
    return invocation.file
