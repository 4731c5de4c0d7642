"""Find the peer URLs of a member whose settings no longer name them."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.deployments import name_resolution, surroundings
from requorum.deployments.settings import DEFAULT_PEER_URL
from requorum.hosts.connection import Connection
from requorum.survey.evidence.model import MemberEvidence, Peer


def recorded(member: MemberEvidence) -> tuple[str, ...]:
    """Return the member's own peer URLs, as recorded in its WAL and db."""
    own = (peer for peer in listed_peers(member) if member.known_log and peer.id == member.known_log.member_id)
    return tuple(dict.fromkeys(url for peer in own for url in peer.peer_urls))


def listed_peers(member: MemberEvidence) -> tuple[Peer, ...]:
    """Return the members that a member's WAL and db list."""
    return *(member.known_log.peers if member.known_log else ()), *(
        member.readable_db.peers if member.readable_db else ()
    )


def among_others(member: MemberEvidence, members: Sequence[MemberEvidence], host: Connection) -> MemberEvidence:
    """Return a member with the URLs at which the other ``members`` can reach it.

    Without ``initial-advertise-peer-urls``, a wiped member bootstraps alone and records one of etcd's defaults:
    localhost, or plain HTTP at the default route's address. A rebuild with other hosts must not register that.
    """
    config, own, default = member.known_config, recorded(member), (DEFAULT_PEER_URL,)
    if config is None or not own or len({peer.id for peer in listed_peers(member)}) > 1:
        return member
    peers = [peer for other in members for peer in listed_peers(other) if peer.name == config.name]
    registered = [*dict.fromkeys(url for peer in peers for url in peer.peer_urls if url not in (*own, *default))]
    is_default = config.peer_urls == own == default or (registered and not name_resolution.sets_peer_urls(config))
    if not is_default or all(other.host == member.host for other in members):
        return member
    urls = surroundings.of(host).peer_urls(replace(config, peer_urls=default), registered)
    if urls in (default, own):
        return member
    return replace(member, config=name_resolution.with_peer_urls(config, urls), still_at=own)
