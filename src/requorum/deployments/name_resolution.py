"""Whether the names in a member's configuration lead anywhere, as its own host sees it."""

from collections.abc import Sequence
from ipaddress import ip_address
from urllib.parse import urlsplit

from requorum.deployments.config import MemberConfig
from requorum.hosts.connection import Connection
from requorum.hosts.system import net


def unresolved(host: Connection, config: MemberConfig) -> tuple[str, ...]:
    """The names in a member's own URLs, and in those of its fellows, for which its host finds no address."""
    fellows = [peer.partition("=")[2] for peer in config.initial_cluster.split(",")]
    names = net.names_of([*config.peer_urls, config.endpoint, *fellows])
    return host.call(net.unresolved, list(names)) if names else ()


def still_at(host: Connection, config: MemberConfig, known: Sequence[str]) -> tuple[str, ...]:
    """Of the peer URLs that a cluster knows a member at, and its configuration does not have, those that lead to it all the
    same: an address where it has a name, on the same port."""
    ports = {_place(url)[1] for url in config.peer_urls}
    others = [url for url in known if url not in config.peer_urls and _place(url)[1] in ports and _place(url)[0]]
    here = host.call(net.local, [_place(url)[0] for url in others]) if others else ()
    return tuple(url for url in others if _place(url)[0] in here and _listens_at(config, _place(url)[0]))


def not_its_own(host: Connection, config: MemberConfig) -> list[str]:
    """The addresses that a member binds for its peers, and that its host does not have."""
    bound = sorted(
        {name for url in config.listen_peer_urls if url.startswith("http") and (name := _place(url)[0]).strip("0.:")}
    )
    here = host.call(net.local, bound) if bound else ()
    return [name for name in bound if name not in here]


def _listens_at(config: MemberConfig, name: str) -> bool:
    """False where a host has kept an address, and etcd is bound to others alone; of a name that cannot be told here."""
    try:
        bound = [ip_address(_place(url)[0]) for url in config.listen_peer_urls]
        return not bound or any(one.is_unspecified or one == ip_address(name) for one in bound)
    except ValueError:
        return True


def _place(url: str) -> tuple[str, int]:
    """The host and the port of a URL; nothing where it is none."""
    try:
        parts = urlsplit(url.strip())
        return parts.hostname or "", parts.port or 0
    except ValueError:
        return "", 0


def fault(host: Connection, config: MemberConfig) -> str:
    """Why a member could not be found at its own URLs; empty where nothing speaks against it. A name of a fellow is looked
    up by that one's host."""
    names = net.names_of([*config.peer_urls, config.endpoint])
    lost = host.call(net.unresolved, list(names)) if names else ()
    return f"{', '.join(lost)} does not resolve on {host.name}" if lost else ""
