"""Read a member's deployment again during a run, and find the configuration files that the run has rewritten."""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import configfile, hostfile, kinds, manifest, parked_manifests, units
from requorum.deployments.existing.values import ExistingDeployment
from requorum.deployments.process import driver as process
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.values import Deployment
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
    if isinstance(found, StaticPodDeployment) and isinstance(planned, StaticPodDeployment):
        # The run sets duplicate manifests aside, so only the plan still lists them.
        return replace(found, wanted=planned.wanted, fenced_by=planned.fenced_by, manifests=planned.manifests)
    if isinstance(found, ExistingDeployment) and isinstance(planned, ExistingDeployment):
        return replace(found, wanted=planned.wanted, fenced_by=planned.fenced_by, policy=planned.policy)
    before, after = units.service_of(planned), units.service_of(found)
    if before is None or after is None or (after.odd and not before.odd):
        return planned
    return units.with_service(found, _as_before_run(after, before))


def _as_before_run(found: SystemdDeployment, planned: SystemdDeployment) -> SystemdDeployment:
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


def parked_file(deployment: Deployment, run: str) -> Path | None:
    """Return where a member's configuration is while ``run`` has it fenced, or None if the fence does not move it."""
    if isinstance(deployment, StaticPodDeployment):
        return parked_manifests.fenced_path(Path(deployment.manifest), run)
    return process.set_aside_path(deployment, run) if isinstance(deployment, ProcessDeployment) else None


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
    read: Callable[[Connection, Path], bytes] = hostfile.read
    if isinstance(deployment, StaticPodDeployment):
        path = Path(deployment.manifest)
        originals, read = {path: parked_manifests.original_path(path, run)}, parked_manifests.read
    elif isinstance(deployment, ProcessDeployment):
        is_fenced = process.fenced_by(host, deployment)
        originals = {} if is_fenced else {deployment.config_file: process.set_aside_path(deployment, run)}
    else:
        paths = (host.call(files.resolve, Path(name)) for name in files_of(deployment))
        originals = {path: files.aside_path(path, run) for path in paths}
    found = []
    for path, original in originals.items():
        if host.call(files.check_exists, original):
            with contextlib.suppress(FileNotFoundError):
                found.append(Rewritten(path=path, original=original, content=read(host, path)))
    return found


def can_parse(deployment: Deployment, path: Path, raw: bytes) -> bool:
    """Return whether ``raw`` has valid syntax for ``path``. Only manifests and etcd's config files are checked."""
    service = units.service_of(deployment)
    try:
        if isinstance(deployment, StaticPodDeployment):
            manifest.read_pod(raw, str(path))
        elif isinstance(deployment, ProcessDeployment) or (service and service.config == str(path)):
            configfile.parse_entries(raw, str(path))
    except RequorumError:
        return False
    return True
