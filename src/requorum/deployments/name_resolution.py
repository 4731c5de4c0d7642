"""Check how the host names and addresses in a member's configuration resolve on the member's host."""

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address
from urllib.parse import urlsplit

from requorum.deployments.config import Hazard, MemberConfig
from requorum.deployments.settings import DEFAULT_CLIENT_URL, DEFAULT_PEER_URL
from requorum.hosts.connection import Connection
from requorum.hosts.system import net

_ANY_ADDRESS = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


def peer_urls(config: MemberConfig) -> tuple[str, ...]:
    """Return the URLs at which a member's peers reach it.

    etcd needs ``initial-advertise-peer-urls`` only at its first start, and kolla-ansible removes it afterward. The
    default, localhost, is then wrong, so the listeners are used. The survey compares the result with the disk.
    """
    if not _lacks_peer_urls(config):
        return config.peer_urls
    client_host = urlsplit(config.endpoint).netloc.rpartition(":")[0]
    urls = [
        urlsplit(f"{url.scheme}://{client_host}:{url.netloc.rpartition(':')[2]}")
        if url.hostname in _ANY_ADDRESS
        else url
        for url in (urlsplit(listener) for listener in config.listen_peer_urls if _host_and_port(listener)[0])
    ]
    return tuple(url.geturl() for url in urls if url.hostname not in (*_ANY_ADDRESS, *_LOOPBACK)) or config.peer_urls


def sets_peer_urls(config: MemberConfig) -> bool:
    """Return whether a member's settings have ``initial-advertise-peer-urls``."""
    return any(setting.name == "initial-advertise-peer-urls" for setting in config.settings)


def _lacks_peer_urls(config: MemberConfig) -> bool:
    return not sets_peer_urls(config) and config.peer_urls == (DEFAULT_PEER_URL,)


def peer_urls_on_host(host: Connection, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
    """Like :func:`peer_urls`, but prefer the URLs that the member's disk has ``registered``, which may have names.

    A name that leads to another host is not taken, because the disk may be a copy of that host's. One that does not
    resolve is taken, and then refuses a start until it does.
    """
    if working := working_peer_urls(host, config, registered):
        return working
    guessed = peer_urls(config)
    if not (_lacks_peer_urls(config) and registered):
        return guessed
    own = equivalent_peer_urls(host, replace(config, peer_urls=guessed), registered)
    unknown = host.call(net.find_unresolvable, list(net.host_names(registered)))
    ports = {_host_and_port(url)[1] for url in guessed}
    unresolved = [url for url in registered if _host_and_port(url)[0] in unknown and _host_and_port(url)[1] in ports]
    return own or tuple(unresolved) or guessed


def with_peer_urls(config: MemberConfig, urls: tuple[str, ...]) -> MemberConfig:
    """Return ``config`` with the peer URLs that are in use, and with a note if it advertises others."""
    notes = [
        Hazard(
            kind="peer-url-unused",
            setting=setting.spelled.rstrip(":"),
            where=setting.where,
            effect=f"the peers reach this member at {', '.join(urls)} instead, and a recovery keeps that",
            remedy="make the two agree before you add the member again by hand",
            level="info",
        )
        for setting in config.settings
        if setting.name == "initial-advertise-peer-urls" and urls != config.peer_urls
    ]
    return replace(config, peer_urls=urls, hazards=(*config.hazards, *notes[:1]))


def listed_peer_urls(config: MemberConfig) -> tuple[str, ...]:
    """Return the member's own entries in ``initial-cluster``. These are the URLs that a bootstrap registers."""
    entries = (entry.strip().partition("=") for entry in config.initial_cluster.split(","))
    return tuple(url for name, _, url in entries if name == config.name and url)


def working_peer_urls(host: Connection, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
    """Return the URLs in ``initial-cluster`` if they are the ones at which the peers reach the member, or else nothing.

    etcd reads ``initial-advertise-peer-urls`` only at its first start, so a cluster works with a useless value. The
    listed URLs must still lead to the member, because an operator who changes an address may leave that list alone.
    """
    listed = listed_peer_urls(config)
    if not listed or set(listed) == set(config.peer_urls) or not _are_served(host, config, listed):
        return ()
    if registered:
        return listed if set(registered) == set(listed) else ()
    return () if _are_served(host, config, config.peer_urls) else listed  # a wiped disk has no record


def _are_served(host: Connection, config: MemberConfig, urls: Sequence[str]) -> bool:
    listeners = config.listen_peer_urls
    return set(urls) <= {*listeners, *equivalent_peer_urls(host, replace(config, peer_urls=listeners), urls)}


def unresolved_names(host: Connection, config: MemberConfig, registered: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the host names in the URLs of the member and its peers that do not resolve on the member's host.

    The peers' ``registered`` URLs count only if ``initial-cluster`` has been removed.
    """
    is_set = any(setting.name == "initial-cluster" for setting in config.settings)
    listed = [peer.partition("=")[2] for peer in config.initial_cluster.split(",")]
    names = net.host_names([*config.peer_urls, config.advertised_client_url, *listed, *(() if is_set else registered)])
    return host.call(net.find_unresolvable, list(names)) if names else ()


def equivalent_peer_urls(host: Connection, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
    """Return the peer URLs in ``registered`` that are not in the member's configuration but still point to the member.

    For example, the cluster may have recorded an IP address while the configuration uses a host name with the same
    port.
    """
    ports = {_host_and_port(url)[1] for url in config.peer_urls}
    candidates = [
        url
        for url in registered
        if url not in config.peer_urls and _host_and_port(url)[1] in ports and _host_and_port(url)[0]
    ]
    local_names = host.call(net.find_local_names, [_host_and_port(url)[0] for url in candidates]) if candidates else ()
    return tuple(
        url
        for url in candidates
        if _host_and_port(url)[0] in local_names and _listens_at(config, _host_and_port(url)[0])
    )


def _listens_at(config: MemberConfig, name: str) -> bool:
    """Return whether the member is configured to listen for peers on ``name``, a host name or IP address.

    Return True if comparing ``name`` with ``listen-peer-urls`` would require a DNS lookup.
    """
    try:
        bound = [ip_address(_host_and_port(url)[0]) for url in config.listen_peer_urls]
        return not bound or any(address.is_unspecified or address == ip_address(name) for address in bound)
    except ValueError:
        return True


def _host_and_port(url: str) -> tuple[str, int]:
    """Return the host and port of a URL, or ``("", 0)`` if it is invalid."""
    try:
        parts = urlsplit(url.strip())
        return parts.hostname or "", parts.port or 0
    except ValueError:
        return "", 0


def listeners_for_endpoint(host: Connection, config: MemberConfig) -> tuple[str, ...]:
    """Return the client URLs that the member listens at, if its advertised one does not resolve on its host."""
    names = net.host_names([config.endpoint])
    if not (names and host.call(net.find_unresolvable, list(names))):
        return ()
    loopback = {"0.0.0.0": "127.0.0.1", "::": "[::1]"}  # noqa: S104 - compared, not bound
    urls = []
    for url in config.listen_client_urls or (DEFAULT_CLIENT_URL,):
        name, port = _host_and_port(url)
        if url.startswith(("http:", "https:")) and name and name not in names:
            urls.append(f"{urlsplit(url).scheme}://{loopback[name]}:{port}" if name in loopback else url)
    return tuple(urls)
