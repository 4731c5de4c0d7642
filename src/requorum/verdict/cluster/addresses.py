"""Find the IP addresses that a member was known by, and those that its host may have moved to."""

import ipaddress

from requorum.survey.evidence.kubeadm import addresses_in
from requorum.survey.evidence.model import MemberEvidence, Survey, traits_of
from requorum.verdict.cluster.identity import member_id, recorded_peers


def is_routable(text: str) -> bool:
    """Return whether a text is an IP address at which another host could reach this one."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text and not (address.is_loopback or address.is_unspecified or address.is_multicast)


def known_addresses(survey: Survey, member: MemberEvidence) -> tuple[str, ...]:
    """Return the IP addresses at which the cluster has registered a member, and then those in its configuration."""
    peer, config = recorded_peers(survey.members).get(member_id(member)), member.known_config
    urls = [*(peer.peer_urls if peer else ()), *((*config.peer_urls, *config.listen_urls) if config else ())]
    return tuple(filter(is_routable, addresses_in(" ".join(urls))))


def suggest_addresses(survey: Survey) -> dict[str, tuple[str, list[str]]]:
    """Return an old address and the possible new ones, likeliest first, for each kubeadm host that has lost one."""
    found = {}
    for member in survey.members:
        known, current = known_addresses(survey, member), member.start.host_addresses
        # The registered address counts too, because the operator may have corrected only etcd's manifest.
        old = next((address for address in known if current and address not in current), "")
        if not (old and member.start.kubeadm and traits_of(member.known_deployment).manifest):
            continue
        login = next((host.address.host for host in survey.hosts if host.name == member.host), "")
        # An address that the operator has entered comes first, then the one that is most like the old one.
        candidates = sorted(
            (new for new in current if (":" in new) == (":" in old) and is_routable(new)),
            key=lambda new: (new not in known, _distance(old, new), new != login),
        )
        if candidates:
            found[member.host] = (old, candidates)
    return found


def _distance(old: str, new: str) -> int:
    """Return the number of host bits in the smallest subnet with both addresses. All distant ones are equal."""
    first = ipaddress.ip_address(old)
    return min((int(first) ^ int(ipaddress.ip_address(new))).bit_length(), first.max_prefixlen // 2 + 1)
