"""Find out whether a member that was not surveyed accepts connections."""

from collections.abc import Iterable

from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.operations.hosts import ClusterAccess
from requorum.survey.evidence.model import Survey
from requorum.survey.member import status


def first_response(access: ClusterAccess, survey: Survey, urls: Iterable[str]) -> tuple[str, str] | None:
    """Return the first of the URLs that accepts a connection, and from where. Return None if none does.

    Each URL is probed from this machine and from every surveyed host, because a running member may be reachable only
    from inside the cluster's network.
    """
    hosts: list[Connection] = [LocalConnection("this machine")]
    hosts += [access.connections[host.name] for host in survey.hosts if not host.unreachable]
    probes = [(host, url) for url in sorted(set(urls)) for host in hosts]
    responses = parallel_map(lambda probe: status.is_listening(*probe), probes)
    for (host, url), responded in zip(probes, responses, strict=True):
        if responded:
            return url, host.name
    return None
