"""What an etcd unit starts, and with which settings: its words, its variables, and where each of them stands.

What is not understood is refused by name, with the file and the line; nothing of it is run.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from requorum.deployments import command, envfile, hazards, hostfile, settings
from requorum.deployments.command import Command
from requorum.deployments.config import Hazard, MemberConfig
from requorum.deployments.systemd import exec_line, unitfile
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, systemd
from requorum.hosts.system.systemd import Unit

_SCRIPT_BYTES = 1 << 16


def as_found(host: Connection, unit: Unit) -> SystemdDeployment:
    """The member that a unit runs."""
    lines = unitfile.lines_of(host, unit)
    deployment = SystemdDeployment(
        unit=unit.name,
        argv=unit.argv,
        env_files=unit.env_files,
        environment=unit.environment,
        user=unit.user,
        wanted=unit.wanted,
        fenced_by=unit.fenced_by,
        exec_at=f"ExecStart of {unit.name}",
        variables_at=tuple((name, where) for name, _ in unit.environment if (where := unitfile.where_set(lines, name))),
        working_dir=unit.working_dir.lstrip("!"),
        unset=unit.unset,
        optional=unit.optional,
        odd=_odd(unit),
    )
    try:
        own = unitfile.command(unit, lines)
        deployment = replace(deployment, argv=own.words, exec_at=own.where, prefix=own.prefix, expands=own.expands)
        started = understood(host, deployment)
    except RequorumError as err:
        contains = not deployment.odd and isinstance(err, command.InContainer)
        return replace(deployment, odd=deployment.odd or f"{err.message}\n{err.hint}", starts_container=contains)
    config = settings.from_flags(started.command.argv).get("config-file") or started.variables.get(
        "ETCD_CONFIG_FILE", ""
    )
    return replace(
        deployment,
        etcd=started.command.argv[0],
        config=unitfile.within(deployment.working_dir, config) if config else "",
    )


def _odd(unit: Unit) -> str:
    """What of a unit changes where its paths lead, or what etcd is told, in a way that cannot be seen from outside."""
    if unit.root:
        return f"{unit.name} takes {unit.root} for its root: the paths in its settings are not the host's"
    passed = [name for name in unit.passed if name.startswith("ETCD_")]
    if passed:
        return f"{unit.name} takes {', '.join(passed)} from systemd's own environment, which is not looked at"
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Started:
    """What the unit starts: etcd's command line, and all variables that it gets, with where each stands."""

    command: Command
    variables: Mapping[str, str]
    places: Mapping[str, str]
    skipped: tuple[envfile.Rejected, ...] = ()


class Environment(NamedTuple):
    """A unit's variables, the place of each, and the errors of the optional env files that systemd skips."""

    variables: dict[str, str]
    places: dict[str, str]
    skipped: tuple[envfile.Rejected, ...]


def understood(host: Connection, deployment: SystemdDeployment) -> Started:
    """What a unit starts; raises RequorumError, with what is there, where that is not certain."""
    if deployment.odd:
        message, _, hint = deployment.odd.partition("\n")
        raise RequorumError(message, hint=hint or "set that directly in its unit or env file")
    command.refuse_container(deployment.argv, deployment.exec_at)
    variables, places, skipped = environment(host, deployment)
    words = exec_line.expanded(deployment.argv, variables) if deployment.expands else list(deployment.argv)
    _must_be_program(host, words[0] if words else "", deployment)
    own = command.understood(words, deployment.exec_at)
    if own.wrapped:
        _must_be_program(host, own.argv[0], deployment)
    places.update(dict.fromkeys(own.environment, deployment.exec_at))
    return Started(command=own, variables={**variables, **own.environment}, places=places, skipped=skipped)


def _must_be_program(host: Connection, path: str, deployment: SystemdDeployment) -> None:
    """Raise RequorumError where the program is a script: what that does cannot be told by reading it."""
    if not path.startswith("/"):
        return
    try:
        if host.call(files.read_begin, Path(path), 2) != b"#!":
            return
        script = host.call(files.read_begin, Path(path), _SCRIPT_BYTES).decode(errors="replace")
    except OSError:
        return
    engine = next((name for name in command.ENGINES if re.search(rf"(?<![\w-]){name}(?![\w-])", script)), "")
    more = f"; it calls {engine}: etcd seems to run in a container" if engine else ""
    raise (command.InContainer if engine else RequorumError)(
        f"{deployment.exec_at}: {path} is a script ({script.splitlines()[0]}), not etcd itself{more}",
        hint="let the unit start etcd itself; of a container, give the data dirs: requorum survey DIR DIR DIR",
    )


def environment(host: Connection, deployment: SystemdDeployment) -> Environment:
    """The variables that the unit starts with, and where each stands: files count more than Environment=, later ones more
    than earlier ones, and UnsetEnvironment= more than both."""
    variables = dict(deployment.environment)
    places = dict.fromkeys(variables, f"Environment of {deployment.unit}")
    places.update({name: where for name, where in deployment.variables_at if name in variables})
    skipped = []
    for named in deployment.env_files:
        path = named.lstrip("-")
        optional = path != named or path in deployment.optional or systemd.is_for_now(Path(path))
        if set(path) & set("*?["):
            raise RequorumError(
                f"{deployment.unit}: EnvironmentFile={path} names files by a pattern", hint="name each of them"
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
            raise RequorumError(f"{path}: {err.strerror}", hint=f"{deployment.unit} needs this env file") from err
        variables.update(envfile.parse(text))
        places.update({name: f"{path}:{number}" for name, number in envfile.lines(text).items()})
    return Environment(unitfile.without_unset(variables, deployment.unset), places, tuple(skipped))


def read_config(host: Connection, deployment: SystemdDeployment) -> MemberConfig:
    """The member's configuration; raises RequorumError when it cannot be read, is not understood or lacks what is needed."""
    started = understood(host, deployment)
    return config_of(host, started, deployment, lambda flag: _place_of(deployment, started, flag))


def config_of(
    host: Connection,
    started: Started,
    deployment: SystemdDeployment,
    place_of: Callable[[str], str],
    on_host: Callable[[str], str] = str,
) -> MemberConfig:
    """The configuration of an etcd that a unit starts. ``place_of`` says where a flag stands, ``on_host`` where a path of
    etcd's lies on the host."""
    argv, environment = started.command.argv, started.variables
    if stray := settings.stray_word(argv):
        raise RequorumError(
            f"{deployment.exec_at}: etcd does not start with {stray!r}, which is no flag and no flag's value",
            hint="a flag without a value is followed by another flag, or by nothing (--flag=true)",
        )
    flags = [hazards.by_flag(flag, place_of(flag.name)) for flag in settings.flags_of(argv)]
    by_variables = hazards.of_environment(environment, started.places, deployment.unit)
    config = settings.from_flags(argv).get("config-file") or environment.get("ETCD_CONFIG_FILE", "")
    if config:
        config = on_host(unitfile.within(deployment.working_dir, config))
        try:
            raw = hostfile.read(host, config)
        except OSError as err:
            raise RequorumError(f"{config}: {err.strerror}") from err
        values, path = settings.from_yaml(raw, config), config
        made = [replace(entry, counts=False) for entry in (*by_variables, *flags)]
        made += hazards.of_config_file(hostfile.decode(raw), config)
    else:
        values = {**settings.from_variables(environment), **settings.from_flags(argv)}
        path = deployment.env_files[-1] if deployment.env_files else deployment.unit
        made = [*by_variables, *flags]
    if started.skipped and not values.get("data-dir"):
        raise started.skipped[0]  # etcd's default directory is unlikely to hold this member's data
    names_of = {"ca": "ETCDCTL_CACERT", "cert": "ETCDCTL_CERT", "key": "ETCDCTL_KEY"}
    client = {key: on_host(environment[name]) for key, name in names_of.items() if environment.get(name)}
    values = settings.in_folder(values, deployment.working_dir or "/", path)
    values.update(
        {name: on_host(value) for name in settings.PATHS if isinstance(value := values.get(name), str) and value}
    )
    member = hazards.inspected(
        settings.member_config(values, path, client if len(client) == len(names_of) else None), made
    )
    return replace(member, hazards=(*member.hazards, *map(_skipped_file, started.skipped)))


def _skipped_file(err: envfile.Rejected) -> Hazard:
    return Hazard(
        kind="skipped-env-file",
        setting=err.problem,
        where=err.where,
        effect="systemd skips the whole file, so none of its settings reach etcd",
        remedy=err.hint,
        level="warning",
    )


def _place_of(deployment: SystemdDeployment, started: Started, flag: str) -> str:
    """Where a flag stands: in ExecStart, or in the variable that is split into words there."""
    for word in reversed(deployment.argv):
        if deployment.expands and exec_line.is_alone(word):
            name = word[1:]
            if flag in settings.from_flags(["", *exec_line.expanded([word], started.variables)]):
                return f"{started.places.get(name) or deployment.unit} ({name})"
    return deployment.exec_at
