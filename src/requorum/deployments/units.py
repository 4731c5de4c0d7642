"""Operations on a member that a systemd unit starts, whether directly or in a container that the unit creates.

The code for containers is imported only for a unit that has one.
"""

import contextlib
import os
import re
from collections.abc import Collection, Mapping
from dataclasses import replace

from requorum.base.errors import Refused, RequorumError, Unreachable
from requorum.deployments import settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.systemd import driver, observation, old_drop_in, unitfile, unitsettings
from requorum.deployments.systemd.editing import Reader
from requorum.deployments.systemd.values import SystemdDeployment, UnitSpec
from requorum.deployments.values import Deployment
from requorum.hosts.connection import Connection

_MEMBER_NAME = re.compile(r"(snap\.etcd\.)?etcd([-_]?(v?[\d.]+|member|server))?(@.+)?\.service")
_OTHER_JOB = re.compile(r"events|backup|restore|snapshot|defrag|proxy|gateway|exporter")
"""Words in the names of units that may start an etcd, but not the main cluster's member."""


def with_container(host: Connection, unit: SystemdDeployment) -> SystemdDeployment | ContainerDeployment:
    """Return the container that a unit creates, or the unit itself if it creates none."""
    if not unit.starts_container:
        return unit
    from requorum.deployments.container import discovery

    return discovery.find_container(host, unit)


def find_renamed(host: Connection, idle: Deployment | None) -> Deployment | None:
    """Return the member whose unit is not etcd.service. Raises RequorumError if several units could be meant.

    ``idle`` is an etcd.service that is stopped and disabled. It may be the member itself, or come from a package that
    is not used. Only a unit that is in use and has etcd's standard client port takes precedence over it.
    """
    if idle and idle.fenced_by:
        return None
    ranked = []
    for unit in driver.find_others(host):
        if _OTHER_JOB.search(unit.unit):
            continue
        found = with_container(host, unit)
        endpoint, in_use = _endpoint(host, found), bool(found.wanted or found.fenced_by)
        standard = endpoint.rstrip("/").endswith(":2379")
        # An unreadable unit with a member's name is kept, so that the survey reports why, instead of "not installed".
        plausible = standard or (_MEMBER_NAME.fullmatch(unit.unit) and (endpoint or not unit.starts_container))
        if (in_use and standard) if idle else plausible:
            ranked.append(((in_use, standard), found))
    best = [found for rank, found in ranked if rank == max(other for other, _ in ranked)]
    if len(best) > 1:
        raise RequorumError(
            f"several units run etcd: {', '.join(found.units[0] for found in best)}",
            hint="name the member's unit in an inventory file, as `etcd: {deployment: systemd, unit: NAME}`",
        )
    return best[0] if best else None


def find_unsupported(host: Connection) -> Deployment | None:
    """Return a unit that is in use and has a member's name, but starts a container in a way that cannot be read.

    Such a unit may remove its container whenever etcd exits, so the lack of one does not show that etcd is absent.
    """
    for unit in driver.find_others(host):
        if unit.wanted and _MEMBER_NAME.fullmatch(unit.unit) and not _OTHER_JOB.search(unit.unit):
            return with_container(host, unit)
    return None


def find_idle(host: Connection, own: Collection[str]) -> dict[str, str]:
    """Return the etcd units that neither run nor are enabled, other than ``own``, by their data dirs."""
    idle = {}
    for unit in filter(None, (driver.find(host, UnitSpec()), *driver.find_others(host))):
        if not (unit.wanted or unit.fenced_by or unit.unit in own or _OTHER_JOB.search(unit.unit)):
            with contextlib.suppress(RequorumError):
                idle[os.path.normpath(unitsettings.read_config(host, unit).data_dir)] = unit.unit
    return idle


def find_outdated_urls(host: Connection, deployment: Deployment, config: MemberConfig, pid: int) -> tuple[str, ...]:
    """Return the URLs that a unit's running etcd listens on, if the unit now sets others. Otherwise return none."""
    if not isinstance(deployment, SystemdDeployment) or deployment.config or deployment.observed:
        return ()  # the process does not show what a config file held, and observed settings are its own
    process = observation.from_process(host, pid)
    if process is None or "config-file" in dict(process.values):
        return ()
    urls = settings.listen_urls(dict(process.values))
    return () if set(urls) == set(config.listen_urls) else urls


def _endpoint(host: Connection, found: SystemdDeployment | ContainerDeployment) -> str:
    try:
        if isinstance(found, ContainerDeployment):
            from requorum.deployments.container import discovery

            return discovery.read_config(host, found).endpoint
        return unitsettings.read_config(host, found).endpoint
    except Unreachable:
        raise
    except RequorumError:
        return ""


def _unit_of(deployment: Deployment) -> tuple[SystemdDeployment, Reader] | None:
    if isinstance(deployment, ContainerDeployment):
        from requorum.deployments.container import driver as container

        return deployment.service, container.read_written
    return (deployment, unitsettings.read_written) if isinstance(deployment, SystemdDeployment) else None


def service_of(deployment: Deployment) -> SystemdDeployment | None:
    """Return the unit that defines a member's etcd, or None if it has none."""
    return found[0] if (found := _unit_of(deployment)) else None


def with_service(deployment: Deployment, service: SystemdDeployment) -> Deployment:
    """Return a deployment with ``service`` in place of the unit that :func:`service_of` returns."""
    return replace(deployment, service=service) if isinstance(deployment, ContainerDeployment) else service


def as_edited(host: Connection, deployment: Deployment) -> Deployment:
    """Return a deployment as its unit's files define it now, without asking systemd. Raises RequorumError."""
    if (service := service_of(deployment)) is None:
        return deployment
    edited = unitfile.reloaded(host, service)
    if isinstance(deployment, ContainerDeployment):
        return with_container(host, replace(edited, starts_container=True))
    return edited


def definition_files(deployment: Deployment) -> tuple[str, ...]:
    """Return a member's unit file and drop-ins, and the script that starts its container."""
    if (service := service_of(deployment)) is None:
        return ()
    is_script = isinstance(deployment, ContainerDeployment) and deployment.run_at in service.argv[:1]
    return (*service.unit_files, *(service.argv[:1] if is_script else ()))


def uneditable(host: Connection, deployment: Deployment, changes: Mapping[str, str]) -> list[str]:
    """Return the settings in ``changes`` that cannot be written to a member's unit, or none if it has no unit."""
    found = _unit_of(deployment)
    return driver.uneditable(host, found[0], changes, found[1]) if found and changes else []


def require_editable(host: Connection, deployment: Deployment, changes: Mapping[str, str]) -> None:
    """Raise Refused if a member's unit needs ``changes``, but they cannot be written to it."""
    if (found := _unit_of(deployment)) and (names := uneditable(host, deployment, changes)):
        unit = found[0]
        wanted = " and ".join(f"{name} to {changes[name]}" for name in names)
        raise Refused(
            f"{host.name}: cannot edit {', '.join(names)} of {unit.unit}, because the value is computed, or its file "
            "is read-only or shared with another unit",
            code="not-applicable",
            changed="nothing was changed",
            hint=f"on {host.name}, set {wanted} in {unit.edited_at}, then run `systemctl daemon-reload`",
        )


def old_drop_in_of(deployment: Deployment) -> str:
    """Return the path of the drop-in that an earlier release left in a member's unit, or an empty string."""
    return old_drop_in.path_in(found[0]) if (found := _unit_of(deployment)) else ""


def remove_old_drop_in(host: Connection, deployment: Deployment, run: str) -> None:
    """Remove the drop-in that an earlier release left, after moving its settings to the unit's own files."""
    if found := _unit_of(deployment):
        driver.remove_old_drop_in(host, found[0], run, found[1])


def server_of(deployment: Deployment) -> str:
    """Return the etcd binary that a unit starts on its host, or an empty string for any other deployment."""
    return deployment.program if isinstance(deployment, SystemdDeployment) else ""
