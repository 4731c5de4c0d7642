"""Find and inspect the systemd units that run Kubernetes components."""

import itertools
import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import kubelet
from requorum.deployments.command import ENGINES
from requorum.deployments.controlplane import programs, scripts
from requorum.deployments.controlplane.programs import Launch, State
from requorum.deployments.controlplane.values import Service
from requorum.deployments.systemd import unitfile
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, systemd

USUAL = {f"{program}.service": program for program in programs.PROGRAMS}
"""The units that count as a component whatever their command is."""
_DIRECTORIES = (
    *("/etc/systemd/system", "/run/systemd/system", "/run/systemd/generator"),
    *("/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"),
)
_GREP_OPTIONS = ("-RlsiE", "--include=*.service", "--include=*.conf", "kube|k8s|apiserver")
_SEARCH = partial(
    commands.run, ["sh", "-c", 'grep "$@"; :', "sh", *_GREP_OPTIONS, *_DIRECTORIES], seconds=30.0, tied=False
)
FIRST_READS = (partial(systemd.show_units, [*USUAL]), _SEARCH)
"""The calls with which :func:`find` begins."""


def find(host: Connection) -> list[Service]:
    """Return the installed units that run a component, whether they are running or not."""
    found: dict[tuple[str, tuple[str, ...]], Service] = {}
    usual, names = host.call(systemd.show_units, [*USUAL]), _other_candidates(host)
    others = host.call(systemd.show_units, names) if names else ()
    for unit in (*usual, *sorted(others, key=lambda unit: unit.name != os.path.basename(unit.fragment))):
        identity = unit.fragment or unit.name, unit.argv  # the same for a unit and its aliases
        if not unit.installed or identity in found:
            continue
        if program := USUAL.get(unit.name) or programs.identify(launch_of(host, unit).argv):
            found[identity] = Service(
                unit=unit.name,
                program=program,
                active=unit.active,
                wanted=unit.wanted,
                fenced_by=unit.fenced_by,
                fences=unit.fences,
            )
    return list(found.values())


def _other_candidates(host: Connection) -> list[str]:
    """Return the units whose files hint at Kubernetes. systemd itself does not list a stopped and disabled unit."""
    try:
        paths = batching.result_of(host, _SEARCH).out.splitlines()
    except commands.ProgramError as err:
        raise RequorumError(f"cannot search for the control plane's units: {err}") from err
    names = {path.parent.stem if path.suffix == ".conf" else path.name for path in map(Path, paths)}
    services = (name for name in names - USUAL.keys() if name.endswith(".service") and " " not in name)
    return sorted(name for name in services if not name.endswith("@.service"))


def read_launch(host: Connection, service: Service) -> Launch:
    """Return how a service's unit starts its program."""
    return launch_of(host, unitfile.show(host, service.unit))


def launch_of(host: Connection, unit: systemd.Unit) -> Launch:
    """Return how a unit starts its program, after expanding variables and looking into a start script."""
    directory = os.path.join("/", unit.working_dir.lstrip("!"))
    try:
        words, variables = kubelet.read_command(host, unit)
        argv = scripts.unwrap(words, variables, host, directory)
        problem = scripts.problem_of(argv)
    except Unreachable:
        raise
    except (RequorumError, OSError) as err:
        argv, problem = unit.argv, str(err)
    if argv and os.path.basename(argv[0]) in ENGINES:
        return Launch(argv=argv, mounts=_volumes(argv), problem=problem)
    if not argv[1:] and any(word.startswith("$") for word in unit.argv):
        problem = f"no environment file of {unit.name} sets its arguments"
    return Launch(argv=argv, directory=directory, mounts=(("/", unit.root or "/"),), problem=problem)


def _volumes(argv: Sequence[str]) -> tuple[tuple[str, str], ...]:
    """Return the host paths that a command such as ``docker run`` mounts."""
    values = [value for option, value in itertools.pairwise(argv) if option in ("-v", "--volume")]
    values += [word.removeprefix("--volume=") for word in argv if word.startswith("--volume=")]
    pairs = [value.split(":") for value in values if value.startswith("/") and ":/" in value]
    return tuple((os.path.normpath(pair[1]), pair[0]) for pair in pairs)


def show(host: Connection, services: Sequence[Service]) -> dict[Service, systemd.Unit]:
    """Return the current unit of each service, from one call."""
    names = [service.unit for service in services]
    return dict(zip(services, host.call(systemd.show_units, names), strict=True)) if names else {}


def state_of(unit: systemd.Unit) -> State:
    """Return a unit's state."""
    return State(
        running=unit.active in ("active", "reloading"),
        attempt=unit.invocation or str(unit.main_pid or ""),  # older systemd has no invocation IDs
        final=unit.active in ("failed", "inactive"),
    )
