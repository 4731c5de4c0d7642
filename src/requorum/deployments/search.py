"""Find the member of a host whose inventory names a systemd unit, or nothing at all.

The unit may start a container, and a host without it may run etcd in another way. The code of another kind is loaded
only once the search gets that far.
"""

import contextlib

from requorum.base.errors import RequorumError
from requorum.deployments import kinds, units
from requorum.deployments.container.restarts import EngineError
from requorum.deployments.existing.values import ContainerSpec
from requorum.deployments.staticpod.values import Daemon, StaticPodSpec
from requorum.deployments.systemd import driver
from requorum.deployments.systemd.values import UnitSpec
from requorum.deployments.values import Deployment
from requorum.hosts.connection import Connection


def find(host: Connection, spec: UnitSpec) -> Deployment | None:
    """Return the member that the unit runs, or that runs in its place.

    If the unit is missing, or is neither running nor enabled, prefer a static pod that runs etcd, then a unit with
    another name, and then an existing container.
    """
    deployment = _find_through_unit(host, spec)
    if deployment and deployment.wanted:
        return deployment
    return (
        kinds.find(host, StaticPodSpec())
        or (units.find_renamed(host, deployment) if spec == UnitSpec() else None)
        or _find_container_instead(host, spec, deployment)
        or deployment
        or (units.find_unsupported(host) if spec == UnitSpec() else None)
    )


def _find_through_unit(host: Connection, spec: UnitSpec) -> Deployment | None:
    """Return the member that a unit runs: directly, in a container that it creates, or in one that it only starts."""
    if (unit := driver.find(host, spec)) is None:
        return None
    if unit.starts_container and "start" in " ".join(unit.argv).split():
        from requorum.deployments.existing import discovery

        if existing := discovery.find(host, ContainerSpec(), unit.unit):
            return existing
    return units.with_container(host, unit)


def _find_container_instead(host: Connection, spec: UnitSpec, idle: Deployment | None) -> Deployment | None:
    """Return the container that runs etcd in place of the default unit, which is missing or ``idle``.

    An idle unit may come from a package that was installed for etcdctl, or the operator may have just disabled the
    member. So only a container that is itself named etcd, and in use, takes precedence over it.
    """
    if spec != UnitSpec() or (idle and (idle.fenced_by or idle.image)):
        return None
    if idle is None:
        return kinds.find(host, ContainerSpec())
    with contextlib.suppress(RequorumError):
        if (found := kinds.find(host, ContainerSpec(name="etcd"))) and (found.wanted or found.fenced_by):
            return found
    return None


def read_stopped_engine(host: Connection, failure: Exception) -> Daemon | None:
    """Return the container engine if it is down, and if the ``failure`` of a search came from an engine."""
    if not isinstance(failure, EngineError):
        return None
    from requorum.deployments.staticpod import supervision

    return supervision.read_stopped_docker(host)
