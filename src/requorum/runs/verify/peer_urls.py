"""Check that each serving member can be reached at the peer URL that it advertises.

A member with a wrong URL, as after a join with the wrong address, still works through the connections that it opens
itself. So a health check passes, although the others cannot send it a snapshot.
"""

import contextlib
from collections.abc import Sequence

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.deployments import surroundings
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import net
from requorum.survey.member.endpoint import Endpoint


def unreachable_warnings(members: Sequence[Endpoint]) -> list[Reason]:
    """Return a warning for each member that no other member's host can connect to."""

    def is_cut_off(target: Endpoint) -> bool:
        sources = [member for member in members if member is not target]
        urls = target.config.peer_urls
        return bool(sources and urls) and not any(_may_connect(source, url) for source in sources for url in urls)

    return [
        Reason(
            code="peer-unreachable",
            subject=member.name,
            text=f"no other member's host can connect to the peer URL of {member.name}, "
            f"{', '.join(member.config.peer_urls)}, so {member.name} could not catch up after falling behind; open that "
            "port, or correct initial-advertise-peer-urls, restart the member, and run `requorum check` for the "
            "command that updates the member list",
        )
        for member, cut_off in zip(members, parallel_map(is_cut_off, members), strict=True)
        if cut_off
    ]


def _may_connect(source: Endpoint, url: str) -> bool:
    """Return False only if a connection from the host of ``source`` was tried, and failed."""
    if not surroundings.of(source.host).reaches_peers() or not url.startswith("http"):
        return True
    tls = source.config.peer
    try:
        if tls and source.host.has_python:  # etcd would log a warning for a connection without a TLS handshake
            with contextlib.suppress(OSError):
                source.host.call(net.fetch_page, url, "/version", tls.ca, tls.cert, tls.key)
                return True
        return source.host.call(net.probe_port, url)
    except (RequorumError, OSError):
        return True
