"""Mark the members whose etcd is run by k3s, RKE2 or k0s."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments.distributions import detect
from requorum.deployments.distributions.model import DEFAULT_ROOTS, TITLES, Installation
from requorum.deployments.values import AnySpec
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import systemd
from requorum.hosts.system.commands import ProgramError
from requorum.inventory.inventory import Host
from requorum.survey.evidence.model import MemberEvidence, Unknown


def recognize(
    members: Sequence[MemberEvidence], hosts: Sequence[Host], connections: Connections
) -> list[MemberEvidence]:
    """Return the members, with the distribution that runs each one.

    The hosts are searched only if none has an etcd deployment in use. The remains of a distribution therefore never
    block the recovery of an ordinary cluster.
    """
    specs = {host.name: host.etcd for host in hosts}
    search = not any(map(_is_deployed, members))

    def mark(member: MemberEvidence) -> MemberEvidence:
        if not member.reachable:
            return member
        try:
            found = _find(connections[member.host], specs[member.host], member, search=search)
        except (RequorumError, ProgramError, OSError):
            return member
        if found is None:
            return member
        if member.absent:
            unread = Unknown(code="skipped", unknown=f"{TITLES[found.name]} runs etcd on this host")
            member = replace(
                member, config=unread, deployment=unread, place=unread, db=unread, log=unread, absent=False
            )
        return replace(member, distribution=found.name, distribution_data=str(found.data))

    return parallel_map(mark, members)


def _is_deployed(member: MemberEvidence) -> bool:
    """Return whether a member has a deployment, other than a disabled unit that has no data."""
    deployment = member.known_deployment
    if deployment is None:
        return False
    has_files = any(not isinstance(part, Unknown) or part.code != "absent" for part in (member.db, member.log))
    return has_files or deployment.wanted or bool(deployment.fenced_by) or not deployment.supervised


def _find(connection: Connection, spec: AnySpec, member: MemberEvidence, *, search: bool) -> Installation | None:
    settings = [getattr(spec, key) for key in spec.keys]
    for path in (*settings, member.data_dir, member.known_place.data_dir if member.known_place else ""):
        if path.startswith("/") and (owner := detect.owner_of(connection, Path(path), supervised=spec.supervised)):
            return owner
    for name, unit in detect.UNITS.items():
        if f"{unit}.service" in settings:
            found = detect.search(connection)
            return found if found and found.name == name else Installation(name, Path(DEFAULT_ROOTS[name]))
    found = detect.search(connection) if search else None
    # A wiped, disabled etcd unit is still the one to recover, unless the distribution's unit is in use.
    if found and member.known_deployment:
        (state,) = connection.call(systemd.show_units, [f"{detect.UNITS[found.name]}.service"])
        return found if state.wanted else None
    return found
