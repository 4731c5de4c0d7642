"""Add to a member's evidence how its etcd last ended, and what keeps kubelet from running it."""

from dataclasses import replace

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import kinds, search, units
from requorum.deployments.values import Deployment
from requorum.hosts.connection import Connection
from requorum.survey.evidence.model import Ending, MemberEvidence


def with_ending(connection: Connection, member: MemberEvidence, deployment: Deployment) -> MemberEvidence:
    """Return the member with its ``ending``, ``hindrance`` and ``kubelet``. Raises Unreachable."""
    running = member.known_process is not None and member.known_process.running
    try:
        ending = kinds.driver_for(deployment).read_ending(connection, deployment, running)
        if member.known_live and (not ending.looping or _failed_at_once(ending)):  # a successful start has followed
            ending = Ending(restarts=ending.restarts, probes=ending.probes, log_command=ending.log_command)
        # A run restarts a member that has no leader, so whatever would stop it afterward matters as well.
        steady = bool(member.known_live and member.known_live.leader) and not ending.looping
        if running and not steady:
            ending = kinds.with_probes(connection, deployment, ending)
            member = _with_outdated_urls(connection, member, deployment)
        member = replace(member, ending=ending, hindrance="" if running else ending.hindrance)
        return replace(member, kubelet=kinds.read_kubelet(connection, deployment, steady=steady))
    except Unreachable:
        raise
    except (RequorumError, OSError):  # the member's disk was read, and a missing diagnosis must not discard that
        return member


def _failed_at_once(ending: Ending) -> bool:
    """Return whether a start ended too soon to answer a client. A member that answers now is then out of that loop."""
    return ending.result == "failed" and 0 < ending.lifetime < 1


def _with_outdated_urls(connection: Connection, member: MemberEvidence, deployment: Deployment) -> MemberEvidence:
    config, pids = member.known_config, member.known_process.pids if member.known_process else ()
    if config is None or not pids:
        return member
    return replace(member, outdated_urls=units.find_outdated_urls(connection, deployment, config, pids[0]))


def with_engine(connection: Connection, member: MemberEvidence, failure: Exception) -> MemberEvidence:
    """Return a member whose search ended in ``failure``, with its ``engine`` if that is down. Raises Unreachable."""
    try:
        return replace(member, engine=search.read_stopped_engine(connection, failure))
    except Unreachable:
        raise
    except (RequorumError, OSError):
        return member
