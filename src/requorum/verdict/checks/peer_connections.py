"""Report members that cannot connect to each other, because of the network or of their certificates.

Two members can exchange raft messages if either of them can dial the other: etcd falls back on its own requests when
it has no stream. So a fault is a danger only if it leaves a member without a way to a majority.
"""

import ipaddress
import re
from collections.abc import Callable, Iterator, Sequence
from urllib.parse import urlsplit

from requorum.base.shell.shellwords import AND, join
from requorum.etcd.versions import parse
from requorum.survey.evidence.member_state import state_of
from requorum.survey.evidence.model import Certificate, MemberEvidence, Survey
from requorum.survey.evidence.start import Outcome, PeerProbe
from requorum.verdict.checks.versions import binary_version
from requorum.verdict.explain import renewal
from requorum.verdict.model import Finding, Level

_CanDial = Callable[[MemberEvidence, MemberEvidence], bool]
_KEPT_IN = {"nftables": "the file that nftables.service loads", "iptables": "the host's saved rules"}
_ERRORS: dict[Outcome, str] = {
    "refused": "connection refused, although etcd listens",
    "unreachable": "no route to host",
    "no-route": "network is unreachable",
    "timeout": "timed out",
}


def findings(survey: Survey) -> Iterator[Finding]:
    """Yield a finding for each member that another cannot connect to, or whose certificate lacks one of its names."""
    members = [member for member in survey.members if member.known_config and not member.start.missing_addresses]

    def by_network(source: MemberEvidence, target: MemberEvidence) -> bool:
        return not _failed_probes(source, target)

    def by_certificates(source: MemberEvidence, target: MemberEvidence) -> bool:
        return not _uncovered_peer_names(target, survey) and _may_pass_as_client(source)

    def by_issuers(source: MemberEvidence, target: MemberEvidence) -> bool:
        return source.name not in target.start.untrusted_by and target.name not in source.start.untrusted_by

    for member in members:
        failures = [(source, probe) for source in members for probe in _failed_probes(source, member)]
        if failures:
            yield _unreachable(member, failures, level_of(member, members, by_network))
        if len(survey.members) > 1 and (names := _uncovered_peer_names(member, survey)):
            yield _mismatch(member, names, level_of(member, members, by_certificates))
        # Each side of a split rejects the other. The member to repair is the one that most of the others reject.
        if 2 * len(set(member.start.untrusted_by) - {member.name}) >= len(members) > 1:
            yield from _untrusted(member, level_of(member, members, by_issuers))
        elif len(members) > 2 and all(member.name in other.start.untrusted_by for other in members):
            yield from _trusts_nobody(member, level_of(member, members, by_issuers))
        if state_of(member).state != "serving":
            yield from _client_mismatch(member)


def level_of(member: MemberEvidence, members: Sequence[MemberEvidence], can_dial: _CanDial) -> Level:
    """Return "danger" if a member that is down can exchange messages with no majority, and otherwise "warning"."""
    linked = [other for other in members if other is member or can_dial(member, other) or can_dial(other, member)]
    return "danger" if 2 * len(linked) <= len(members) and state_of(member).state != "serving" else "warning"


def _failed_probes(source: MemberEvidence, target: MemberEvidence) -> list[PeerProbe]:
    """Return the attempts to reach ``target``, if all of them failed in a way that its start would not change."""
    probes = [probe for probe in source.start.peers if probe.member == target.name]
    return probes if all(_is_blocked(probe, target) for probe in probes) else []


def _is_blocked(probe: PeerProbe, target: MemberEvidence) -> bool:
    if probe.outcome == "connected" or target.outdated_urls:
        return False
    host = urlsplit(probe.url).hostname or ""
    if probe.outcome == "refused":  # a host with a stopped etcd refuses too
        return urlsplit(probe.url).port in target.start.listening
    # An address that is not the host's belongs to a proxy or a NAT, which may drop connections while etcd is stopped.
    return (
        bool(target.start.listening)
        or not _is_address(host)
        or host.startswith("127.")
        or (host in target.start.host_addresses or probe.outcome != "timeout")
    )


def _unreachable(member: MemberEvidence, failures: Sequence[tuple[MemberEvidence, PeerProbe]], level: Level) -> Finding:
    source, probe = failures[0]
    url = urlsplit(probe.url)
    if probe.outcome == "refused" and _listens_on_loopback(member):
        setting = f"listen-peer-urls to {probe.url if _is_address(url.hostname or '') else 'an address of the host'}"
        fix = f"etcd listens for peers only on loopback; on {member.host}, set {setting}, and restart etcd"
    elif probe.outcome == "no-route" or not member.start.firewall:
        route = join(["ip", "route", "get", url.hostname or ""])
        fix = f"allow TCP port {url.port} between the hosts, in every firewall and security group"
        fix += f"; on {source.host}, `{route}` shows the route" if _is_address(url.hostname or "") else ""
    else:
        sources = [address for address in dict.fromkeys(probe.source for _, probe in failures) if address]
        command = _open_port(member, url.port or 0, sources)
        place = _KEPT_IN.get(member.start.firewall)
        lasting = f"; a boot removes the rule, unless you also add it to {place}" if place else ""
        fix = (
            f"on {member.host}, run `{command}`{lasting}; if that does not help, check the firewalls between the hosts"
        )
    return Finding(
        code="peer-unreachable",
        level=level,
        subject=member.name,
        text=f"the peer port {url.port} cannot be reached from other members' hosts",
        evidence="; ".join(
            f"{source.host} to {urlsplit(it.url).netloc}: {_ERRORS[it.outcome]}" for source, it in failures
        ),
        fix=fix,
    )


def _listens_on_loopback(member: MemberEvidence) -> bool:
    """Return whether etcd accepts peers only from its own host, which is its default."""
    urls = member.known_config.listen_peer_urls if member.known_config else ()
    return all(re.match(r"\w+://(localhost|127\.[\d.]+|\[::1\]):", url) for url in urls)


def _open_port(member: MemberEvidence, port: int, sources: Sequence[str]) -> str:
    """Return the command that opens a port, only for ``sources`` if they are known."""
    family = "ipv6" if any(":" in source for source in sources) else "ipv4"
    if member.start.firewall == "firewalld":
        rule = "--add-rich-rule=rule family={} source address={} port port={} protocol=tcp accept"
        rules = [rule.format(family, source, port) for source in sources] or [f"--add-port={port}/tcp"]
        return join(["firewall-cmd", *rules, AND, "firewall-cmd", "--permanent", *rules])
    if member.start.firewall == "ufw":
        allow = "ufw prepend allow proto tcp from {} to any port {}"
        return " && ".join(allow.format(source, port) for source in sources or ["any"])
    families = ("inet ", "ip6 " if family == "ipv6" else "ip ")
    if chains := [chain for chain in member.start.input_chains if chain.startswith(families)]:
        only = f"{'ip6' if family == 'ipv6' else 'ip'} saddr {{ {', '.join(sources)} }} " if sources else ""
        return join(["nft", "; ".join(f"insert rule {chain} {only}tcp dport {port} accept" for chain in chains)])
    only_from = ["-s", ",".join(sources)] if sources else []
    program = "ip6tables" if family == "ipv6" else "iptables"
    return join([program, "-I", "INPUT", "-p", "tcp", *only_from, "--dport", str(port), "-j", "ACCEPT"])


def _peer_certificate(member: MemberEvidence) -> Certificate | None:
    peer = member.known_config.peer if member.known_config else None
    return next((it for it in member.certificates if peer and it.path == peer.cert and not it.fault), None)


def _uncovered_peer_names(member: MemberEvidence, survey: Survey) -> list[str]:
    """Return the hosts in a member's peer URLs, if its certificate covers none of them."""
    certificate, config = _peer_certificate(member), member.known_config
    if certificate is None or config is None:
        return []
    if not certificate.names and parse(binary_version(member, survey)) < (3, 5):
        return []  # some builds of etcd 3.4 use a Go that accepts the common name instead
    urls = [urlsplit(url) for url in (*config.peer_urls, *member.still_at)]
    works = any(url.scheme != "https" or covers(certificate, url.hostname or "") for url in urls)
    return [] if works else [*dict.fromkeys(url.hostname or "" for url in urls)]


def _may_pass_as_client(member: MemberEvidence) -> bool:
    """Return whether peers may accept a member's certificate. They compare its names with the source address."""
    certificate, config = _peer_certificate(member), member.known_config
    if certificate is None or config is None or not certificate.names:
        return True
    if any("skip-client-san-verification" in setting.name for setting in config.settings):
        return True
    own = [
        *member.start.host_addresses,
        member.start.hostname,
        *(urlsplit(url).hostname or "" for url in config.peer_urls),
    ]
    short_name = member.start.hostname.partition(".")[0].lower()
    # Any name that looks like the host's, or like a wildcard, may resolve to it.
    may_resolve = any(name.lower().partition(".")[0] in (short_name, "*") for name in certificate.names)
    return may_resolve or any(covers(certificate, name) for name in own)


def covers(certificate: Certificate, host: str) -> bool:
    """Return whether Go's TLS client accepts a certificate for a host name or address."""
    if _is_address(host):
        return str(ipaddress.ip_address(host)) in certificate.names
    host = host.lower().rstrip(".")
    return bool({name.lower() for name in certificate.names} & {host, f"*.{host.partition('.')[2]}"})


def _mismatch(member: MemberEvidence, names: Sequence[str], level: Level) -> Finding:
    certificate = _peer_certificate(member)
    assert certificate is not None
    return Finding(
        code="certificate-name-mismatch",
        level=level,
        subject=member.name,
        text="the peer certificate does not cover the member's own peer URL, so other members reject it",
        evidence=f"{certificate.path} is for {', '.join(certificate.names) or 'no name'}, not for {', '.join(names)}",
        fix=renewal.reissue_advice(certificate, member, names),
    )


def _client_mismatch(member: MemberEvidence) -> Iterator[Finding]:
    """Warn if the server certificate lacks the client URL's host. etcd starts, and clients may use another name."""
    assert member.known_config
    url, path = urlsplit(member.known_config.advertised_client_url), member.known_config.server_certificate
    if url.scheme != "https" or not url.hostname:
        return
    for certificate in member.certificates:
        if certificate.path == path and certificate.names and not covers(certificate, url.hostname):
            yield Finding(
                code="certificate-name-mismatch",
                level="warning",
                subject=member.name,
                text="the server certificate does not cover the member's client URL, so clients reject it there",
                evidence=f"{path} is for {', '.join(certificate.names)}, not for {url.hostname}",
                fix=renewal.reissue_advice(certificate, member, [url.hostname]),
            )


def _untrusted(member: MemberEvidence, level: Level) -> Iterator[Finding]:
    if member.known_config is None or member.known_config.peer is None:
        return
    files, others = member.known_config.peer, [name for name in member.start.untrusted_by if name != member.name]
    own_ca = "" if member.name in member.start.untrusted_by else f", and replace {files.ca} with that CA's certificate"
    yield Finding(
        code="certificate-untrusted",
        level=level,
        subject=member.name,
        text="the peer certificate is from another CA, so other members reject it",
        evidence=f"{files.cert} is not signed by the peer CA of {' or '.join(others)}",
        fix=f"on {member.host}, replace {files.cert} with a certificate from {others[0]}'s CA{own_ca}",
    )


def _trusts_nobody(member: MemberEvidence, level: Level) -> Iterator[Finding]:
    if member.known_config and member.known_config.peer:
        path = member.known_config.peer.ca
        yield Finding(
            code="certificate-untrusted",
            level=level,
            subject=member.name,
            text="the peer CA did not sign any member's certificate, so this member rejects the others",
            evidence=f"{path} has another CA",
            fix=f"on {member.host}, replace {path} with another member's",
        )


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
