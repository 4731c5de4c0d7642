"""Complete the settings that a wrapper computes from an observation, and decide whether a run may rely on them.

The text always wins where it shows a value. A wrong name or URL is caught later, by the comparison with the membership
on disk. A wrong directory is not, so an observed one counts only if no file has changed since that start.
"""

import re
from collections.abc import Mapping
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import on_host
from requorum.base.shell.expansion import UNKNOWN
from requorum.base.shell.shellwords import join
from requorum.deployments import command, flagnames, settings
from requorum.deployments.config import Hazard
from requorum.deployments.systemd import observation
from requorum.deployments.systemd.values import Observation, SystemdDeployment
from requorum.deployments.wrappers import programs
from requorum.deployments.wrappers.tracing import Start
from requorum.hosts.connection import Connection
from requorum.hosts.system.systemd import Unit

_LOCATING = ("data-dir", "wal-dir", "config-file")
_NEEDED = ("name", "initial-advertise-peer-urls", "advertise-client-urls", "force-new-cluster", *settings.PATH_SETTINGS)
_SOURCES = {
    "process": "the running etcd process",
    "journal": "etcd's last start in the systemd journal",
    "membership": "the membership in the data dir",
}
_SETTINGS_FILE = re.compile(
    r"/etc/(?:default|sysconfig)/.*|.*/(?:args|env)|.*\.(?:env|conf|cfg|sh|json|ya?ml|args|flags)"
)


def values_of(start: Start) -> dict[str, str]:
    """Return the etcd settings that take effect in a start."""
    values = settings.from_variables(start.variables) | settings.from_flags(start.argv)
    if values.get("config-file"):
        return {"config-file": values["config-file"]}
    return {name: value for name, value in values.items() if name in flagnames.KNOWN}


def names_in(start: Start) -> list[str]:
    """Return the settings whose values are computed."""
    return [name for name, value in values_of(start).items() if UNKNOWN in value]


def hides_data_dir(start: Start | None) -> bool:
    """Return whether the text does not show where the data is. ``start`` is None for an opaque wrapper."""
    if start is None:
        return True
    values = values_of(start)
    return UNKNOWN in "".join(values.get(name, "") for name in (*_LOCATING, "" if "data-dir" in values else "name"))


def hides_state(start: Start | None) -> bool:
    """Return whether a wrapper keeps requorum from editing ``initial-cluster-state``."""
    return start is None or hides_data_dir(start) or "initial-cluster-state" in names_in(start)


def observe(
    host: Connection, unit: Unit, deployment: SystemdDeployment, start: Start | None, scripts: Mapping[str, str]
) -> Observation | None:
    """Return an observation that supplies what ``start`` lacks, or None if none is needed or available."""
    if start and not names_in(start):
        return None
    observed = observation.observe(host, unit)
    if start and observed:
        written, seen = values_of(start), dict(observed.values)
        if not all(observation.fits(written[name], seen[name]) for name in _NEEDED if name in written and name in seen):
            observed = None  # it is from before an edit
    if observed is None:
        return observation.from_membership(host, values_of(start)) if start else None
    if not hides_data_dir(start):
        return observed
    seen = dict(observed.values)
    if not observation.is_host_path(host, observed, seen.get("config-file") or seen.get("data-dir", "")):
        return None
    mentioned = filter(_SETTINGS_FILE.fullmatch, re.findall(r"/[\w./@-]+", " ".join([*unit.argv, *scripts.values()])))
    paths = {*deployment.unit_files, *deployment.env_files, *scripts, *mentioned} - {seen.get("config-file", "")}
    times = programs.modified_at(host, sorted(path for path in paths if not path.startswith("/run/")))
    return replace(observed, changed=next((path for path, time in times.items() if time > observed.started), ""))


def complete(start: Start | None, deployment: SystemdDeployment, reason: str) -> tuple[Start, tuple[Hazard, ...]]:
    """Return a start without unknown values, and the notes on them. Raises RequorumError if the data dir is unknown.

    For an opaque wrapper, ``start`` is None and ``reason`` says why.
    """
    observed = deployment.observed
    seen = dict(observed.values) if observed else {}
    names = names_in(start) if start else []
    if hides_data_dir(start) and not observed:
        raise RequorumError(
            f"{deployment.exec_at}: cannot determine etcd's data dir: {reason or 'the script computes it'}, and "
            "neither a running etcd nor the systemd journal shows it",
            hint=f"change the unit to start etcd directly, or {command.DATA_DIRS_HINT}",
        )
    if start is None:
        assert observed
        start = Start(
            argv=(observed.program, *(f"--{name}={value}" for name, value in observed.values)),
            variables={},
            locations={},
            directory=observed.directory or UNKNOWN,
            user=observed.user,
            file=(deployment.scripts or (deployment.exec_at,))[-1],
        )
        uses_tls = seen.get("advertise-client-urls", "").startswith("https:") and "auto-tls" not in seen
        missing = ["cert-file"] if uses_tls and "cert-file" not in seen else []
        return start, _notes(deployment, start.file, "etcd's command line", missing)
    shows_all = observed is not None and observed.source != "membership"  # then an absent setting was not given
    written = values_of(start)
    missing = [
        name for name in names if name in _NEEDED and name not in seen and not (shows_all and written[name] == UNKNOWN)
    ]
    noted = missing or [name for name in names if name in seen]
    return _filled(start, seen), _notes(deployment, start.file, ", ".join(noted), missing) if noted else ()


def _filled(start: Start, seen: Mapping[str, str]) -> Start:
    """Replace each computed value by the one that was ``seen``, or omit the setting."""
    argv = list(start.argv)
    for flag in reversed(settings.parse_flags(argv)):
        if UNKNOWN in flag.value:
            words = [f"--{flag.name}={seen[flag.name]}"] if flag.name in seen else []
            argv[flag.position : flag.position + flag.count] = words
    flags, variables = settings.from_flags(argv), {}
    for variable, value in start.variables.items():
        if UNKNOWN not in value:
            variables[variable] = value
        elif (name := settings.flag_name(variable)) in seen and name not in flags:
            variables[variable] = seen[name]
    return replace(start, argv=tuple(argv), variables=variables)


def _notes(deployment: SystemdDeployment, file: str, what: str, missing: list[str]) -> tuple[Hazard, ...]:
    observed = deployment.observed
    if missing or observed is None:
        effect = f"the value of {', '.join(missing)} is computed, and no running etcd or journal entry shows it"
        remedy: str | Hint = "give etcd a literal value in the unit or in a shell script"
    elif observed.changed:
        effect = f"requorum read this from {_SOURCES[observed.source]}, but {observed.changed} has changed since"
        command = join(["systemctl", "restart", "--no-block", deployment.unit])
        restart = on_host("", command, purpose="restart etcd", can_lose_data=True)  # the verdict adds the host
        remedy = Hint("copy the data dir and run ", restart.when("after you have copied the data dir"))
    else:
        effect = f"computed at each start, so requorum read this from {_SOURCES[observed.source]}"
        remedy = "requorum does not edit computed settings"
        return (Hazard(kind="computed", setting=what, where=file, effect=effect, remedy=remedy, level="info"),)
    return (
        Hazard(
            kind="unconfirmed", setting=what, where=file, effect=effect, remedy=remedy, level="warning", refuses=True
        ),
    )
