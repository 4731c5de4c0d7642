"""Send a file from one member's host to others, directly if possible."""

from collections.abc import Sequence
from urllib.parse import urlsplit

from requorum.deployments import surroundings
from requorum.hosts import transfer
from requorum.plans.model import PlanMember, stages_early
from requorum.runs.support.context import Context


def send(context: Context, owner: PlanMember, source: str, targets: list[tuple[PlanMember, str]], sha256: str) -> int:
    """Copy a file from ``owner``'s host to other members. Return how many copies were relayed through this machine."""
    if relayed := _send_direct(context, owner, source, targets, sha256):
        destinations = [(context.host(member), target) for member, target in relayed]
        transfer.copy(context.host(owner), source, destinations, sha256, context.on_transfer)
    return len(relayed)


def _send_direct(
    context: Context, owner: PlanMember, source: str, targets: list[tuple[PlanMember, str]], sha256: str
) -> list[tuple[PlanMember, str]]:
    """Send a file directly between hosts where possible, and return the targets that still need a relayed copy."""
    members = [owner, *(member for member, _ in targets)]
    peers = _helper_peers(context, members) or {member.name: _peer(context, member) for member in members}
    sender = peers[owner.name]
    direct_targets = [(peer, target) for member, target in targets if (peer := peers[member.name]) is not None]
    if sender is None or not direct_targets:
        return targets
    failed = transfer.copy_directly(sender, source, direct_targets, sha256, context.on_transfer)
    return [
        (member, target) for member, target in targets if peers[member.name] is None or peers[member.name] in failed
    ]


def _helper_peers(context: Context, members: Sequence[PlanMember]) -> dict[str, transfer.Peer | None]:
    """Return the endpoints of members in helpers, which use the first one's address and a one-time certificate."""
    hosts = [context.host(member) for member in members]
    if len(hosts) < 2 or any(surroundings.of(host).is_machine for host in hosts):
        return {}
    if not (address := surroundings.of(hosts[0]).transfer_address()):
        return {}
    from requorum.hosts import one_time_tls  # slow to import

    tls, port = one_time_tls.share(hosts, address), urlsplit(members[0].config.peer_urls[0]).port or 2380
    return {
        member.name: transfer.Peer(host=host, address=address, port=port, tls=tls)
        for member, host in zip(members, hosts, strict=True)
    }


def _peer(context: Context, member: PlanMember) -> transfer.Peer | None:
    """Return a member's endpoint for direct transfers, or None if its host is local or lacks peer TLS or Python."""
    host, url = context.host(member), urlsplit(member.config.peer_urls[0] if member.config.peer_urls else "")
    if member.config.peer is None or not url.hostname or host.local or not host.has_python:
        return None
    # Before the fence, the peer port belongs to etcd, even if that is restarting right now.
    port = 0 if stages_early(context.plan) else url.port or 2380
    return transfer.Peer(host=host, address=url.hostname, port=port, tls=member.config.peer)
