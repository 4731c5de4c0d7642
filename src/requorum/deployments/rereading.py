"""Read a member's deployment again during a run, and find the configuration files that the run has rewritten."""

import contextlib
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import configfile, hostfile, kinds, units
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.values import Deployment
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, systemd


def find_again(host: Connection, planned: Deployment) -> Deployment:
    """Return a deployment as it is defined now, with what ``planned`` records about its state before the run.

    Return ``planned`` if the member is no longer found in the same form. systemd is reloaded first, because it would
    otherwise start an edited unit from its old text.
    """
    if not planned.supervised:  # such a member has no definition besides its configuration
        return planned
    if planned.units:
        host.call(systemd.reload_units)
    found = kinds.find(host, planned.named)
    if found is None or found.kind != planned.kind or found.units != planned.units:
        return planned
    return as_before_run(found, planned)


@kinds.driver_may_override
def as_before_run(deployment: Deployment, planned: Deployment) -> Deployment:
    """Return a deployment that was found again, with what ``planned`` records about its state before the run."""
    before, after = units.service_of(planned), units.service_of(deployment)
    if before is None or after is None or (after.odd and not before.odd):
        return planned
    return units.with_service(deployment, _unit_before_run(after, before))


def _unit_before_run(found: SystemdDeployment, planned: SystemdDeployment) -> SystemdDeployment:
    def lasting(paths: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(path for path in paths if not systemd.is_temporary_env_file(Path(path)))

    return replace(
        found,
        wanted=planned.wanted,
        fenced_by=planned.fenced_by,
        env_files=lasting(found.env_files),
        optional=lasting(found.optional),
    )


def files_of(deployment: Deployment) -> tuple[str, ...]:
    """Return every file that defines how a member's etcd starts."""
    return tuple(dict.fromkeys((*deployment.files, *units.definition_files(deployment))))


@kinds.driver_may_override
def parked_file(deployment: Deployment, run: str) -> Path | None:
    """Return where a member's configuration is while ``run`` has it fenced, or None if the fence does not move it."""
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rewritten:
    """A configuration file that a run has replaced.

    - ``path``: its usual place
    - ``original``: the file that a rollback puts back there
    - ``content``: the file that is in use, or that was in use before it was fenced again
    """

    path: Path
    original: Path
    content: bytes


def find_rewritten(host: Connection, deployment: Deployment, run: str) -> list[Rewritten]:
    """Return the files whose originals ``run`` keeps, except for those that were deleted or replaced by a fence."""
    found = []
    originals = original_paths(host, deployment, run)
    for path, original in originals.items():
        if batching.expect(False, host, files.check_exists, original):
            with contextlib.suppress(FileNotFoundError):
                found.append(Rewritten(path=path, original=original, content=read_file(host, deployment, path)))
    return found


@kinds.driver_may_override
def original_paths(host: Connection, deployment: Deployment, run: str) -> dict[Path, Path]:
    """Return, for each file that ``run`` may rewrite, where it would keep the original."""
    paths = (hostfile.resolve(host, name) for name in files_of(deployment))
    return {path: files.aside_path(path, run) for path in paths}


@kinds.driver_may_override
def read_file(host: Connection, deployment: Deployment, path: Path) -> bytes:
    """Return the content of one of a member's configuration files."""
    return hostfile.read(host, path)


def can_parse(deployment: Deployment, path: Path, raw: bytes) -> bool:
    """Return whether ``raw`` has valid syntax for ``path``. Only manifests and etcd's config files are checked."""
    try:
        check_syntax(deployment, path, raw)
    except RequorumError:
        return False
    return True


@kinds.driver_may_override
def check_syntax(deployment: Deployment, path: Path, raw: bytes) -> None:
    """Raise RequorumError if ``raw`` has invalid syntax for ``path``."""
    service = units.service_of(deployment)
    if service and service.config == str(path):
        configfile.parse_entries(raw, str(path))
