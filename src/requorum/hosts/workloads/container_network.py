"""Decide how a helper container reaches its member, and how it takes the member's place on the network."""

import re
from collections.abc import Sequence
from urllib.parse import urlsplit

from requorum.hosts.workloads import engine
from requorum.hosts.workloads.engine import Inspected

DEFAULT_NETWORKS = ("bridge", "podman")
"""These have no names."""
_USER_MODES = ("slirp4netns", "pasta")
"""Rootless Podman's modes. Such a container can be reached only at its published ports."""
_NOT_BRIDGES = ("host", "none", *_USER_MODES)


def networks(container: Inspected) -> dict[str, Inspected]:
    """Return the networks on which a container has an address of its own. A stopped one lists its mode among them."""
    found = container["NetworkSettings"].get("Networks") or {}
    return {name: network for name, network in found.items() if name.partition(":")[0] not in _NOT_BRIDGES}


def first_address(containers: Sequence[Inspected]) -> str:
    """Return the first address that one of the containers has, or else that of loopback."""
    addresses = (details.get("IPAddress") for container in containers for details in networks(container).values())
    return next(filter(None, addresses), "127.0.0.1")


def aliases(network: Inspected) -> list[str]:
    """Return a container's names on a network."""
    return [*(network.get("Aliases") or ()), *(network.get("DNSNames") or ())]


def names(container: Inspected) -> tuple[str, ...]:
    """Return a container's names on all networks."""
    found = (name for network in networks(container).values() for name in aliases(network))
    return tuple(dict.fromkeys((engine.name_of(container), *found)))


def fixed_address(container: Inspected, name: str) -> str:
    """Return a container's static address on a network. Podman shows it only in the command that created it."""
    if address := (networks(container).get(name, {}).get("IPAMConfig") or {}).get("IPv4Address"):
        return str(address)
    command = " ".join(container["Config"].get("CreateCommand") or ())
    match = re.search(rf"(?:--ip[= ]|\b{re.escape(name)}:(?:\S*,)?ip=)([\d.]+)", command)
    return match[1] if match and name in networks(container) else ""


def published_ports(container: Inspected) -> dict[int, tuple[str, int]]:
    """Return the host's address and port for each published port, if the helper must use them. Otherwise return none.

    The helper then runs in the host's network, because a running container cannot be given ports.
    """
    bindings = container["HostConfig"].get("PortBindings") or {}
    ports = {
        int(port.partition("/")[0]): (bound[0].get("HostIp") or "0.0.0.0", int(bound[0]["HostPort"]))  # noqa: S104
        for port, bound in bindings.items()
        if port.endswith("/tcp") and bound and str(bound[0].get("HostPort")).isdecimal()
    }
    if container["HostConfig"]["NetworkMode"].partition(":")[0] in _USER_MODES:
        return ports
    peer, client = _first_url(container, "initial-advertise-peer-urls"), _first_url(container, "listen-client-urls")
    own = (*names(container), *(fixed_address(container, name) for name in networks(container)))
    is_foreign = peer[0] not in (*own, "", "localhost", "127.0.0.1", "0.0.0.0")  # noqa: S104
    is_reached_there = is_foreign and peer[1] in {port for _, port in ports.values()}
    return ports if networks(container) and is_reached_there and (client[1] or 2379) in ports else {}


def _first_url(container: Inspected, setting: str) -> tuple[str, int]:
    try:
        url = urlsplit(engine.setting_of(container, setting).partition(",")[0])
        return url.hostname or "", url.port or 0
    except ValueError:
        return "", 0
