"""Resolve a host name, member name or hexadecimal member ID that the operator entered.

Every option and argument that takes such a name uses :class:`NameResolver`. If a voter's disk was not read, the
resolver never guesses its host. With a wrong guess, ``--powered-off HOST`` could mark a running voter as powered off.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from requorum.errors import UsageError
from requorum.evidence.model import MemberEvidence, Peer, Survey
from requorum.messages.error_codes import ErrorCode
from requorum.procedures.model import Plan, PlanMember
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import cluster_views


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A host, a member, or a host together with its member.

    - ``host``: the host name, or empty if the inventory has no host for the member.
    - ``members``: all names that the member is known by, with the current name first.
    - ``ids``: the member IDs. There are several if some disks still list a replaced member.
    - ``voters``: the names under which the verdict lists this node as an unsurveyed voter.
    - ``reachable``: whether the host responded.
    """

    host: str = ""
    members: tuple[str, ...] = ()
    ids: tuple[int, ...] = ()
    peer_urls: tuple[str, ...] = ()
    voters: tuple[str, ...] = ()
    reachable: bool = False

    @property
    def names(self) -> tuple[str, ...]:
        """The node's host name, member names and hexadecimal member IDs."""
        return _distinct([self.host, *self.members, *(f"{peer_id:x}" for peer_id in self.ids)])

    @property
    def member(self) -> str:
        """The node's member name, falling back to its member ID and then to its host name."""
        return next(iter(self.members), f"{self.ids[0]:x}" if self.ids else self.host)

    def is_called(self, name: str) -> bool:
        """Return whether ``name`` refers to this node. An ID may be uppercase, zero-padded or prefixed with ``0x``."""
        digits = name.lower().removeprefix("0x")
        padded = {f"{peer_id:016x}" for peer_id in self.ids} | {f"{peer_id:x}" for peer_id in self.ids}
        return name in self.names or digits in padded

    def __str__(self) -> str:
        first, *others = self.names
        return f"{first} ({', '.join(others)})" if others else first


@dataclass(frozen=True, slots=True)
class NameResolver:
    """A resolver that finds one cluster's hosts and members by name or ID. A failed lookup raises UsageError.

    If a name matches both a host and a member on another host, :meth:`host` picks the host and :meth:`member` picks the
    member. The commands that requorum suggests depend on this precedence.
    """

    nodes: tuple[Node, ...]

    def knows(self, name: str) -> bool:
        """Return whether any host or member is called ``name``."""
        return any(node.is_called(name) for node in self.nodes)

    def find(self, name: str, option: str, code: ErrorCode = "usage") -> Node:
        """Return the node with the host name ``name``, or else the only node with that member name or ID."""
        return next((node for node in self.nodes if name and node.host == name), None) or self._find_unique(
            name, option, code
        )

    def host(self, name: str, option: str, code: ErrorCode = "usage") -> str:
        """Resolve ``name`` to a host name."""
        node = self.find(name, option, code)
        if not node.host:
            raise UsageError(
                f"{option} {name}: this member has no host in the inventory", code=code, hint=self._known_names_hint
            )
        return node.host

    def member(self, name: str, option: str, code: ErrorCode = "not-a-member") -> str:
        """Resolve ``name`` to a member name."""
        if any(node.members[:1] == (name,) for node in self.nodes):
            return name
        member = self._find_unique(name, option, code).member
        hosts = [node.host for node in self.nodes if node.reachable and node.member == member]
        if len(hosts) > 1:  # plans identify members by name, so the run could act on the wrong host
            raise UsageError(
                f"{option} {name} is ambiguous: {' and '.join(hosts)} are both configured as the member {member}",
                hint=f"correct the inventory, or the member name in one host's etcd configuration; {self._known_names_hint}",
            )
        return member

    def label(self, voter: str) -> str:
        """Return the display name for an entry of ``Verdict.unsurveyed``, preferring a host or member name to an ID."""
        nodes = [node for node in self.nodes if voter in node.voters]
        if len(nodes) != 1 or voter in nodes[0].members:
            return voter
        return nodes[0].names[0]

    def _find_unique(self, name: str, option: str, code: ErrorCode) -> Node:
        matches = [node for node in self.nodes if node.is_called(name)]
        if not matches:
            raise UsageError(
                f"{option} {name}: no host or member has this name", code=code, hint=self._known_names_hint
            )
        if len(matches) > 1:
            choices = " or ".join(node.names[0] for node in matches)
            raise UsageError(
                f"{option} {name} is ambiguous: it could refer to {choices}",
                hint=f"use the host name; {self._known_names_hint}",
            )
        return matches[0]

    @property
    def _known_names_hint(self) -> str:
        return f"known names: {', '.join(map(str, self.nodes))}"


def from_plan(plan: Plan) -> NameResolver:
    """Return a resolver for the hosts and members of a plan."""
    return from_plans([plan], {})


def from_plans(plans: Sequence[Plan], inventory: Mapping[str, str]) -> NameResolver:
    """Return a resolver for the hosts and members of several plans.

    The resolver accepts member IDs from both before and after a rebuild. ``inventory`` maps each additional host to its
    member name, or to an empty string.
    """
    nodes = {host.name: Node(host=host.name) for plan in plans for host in plan.hosts}
    nodes |= {host: Node(host=host, members=_distinct([member])) for host, member in inventory.items()}
    for plan in plans:
        for member in (*plan.members, *plan.only_read):
            rebuilt = replace(member.config, token=plan.token).founder_id if plan.token else 0
            planned = Node(members=(member.name,), ids=tuple(filter(None, (member.member_id, rebuilt))))
            nodes[member.host] = _merge(nodes.get(member.host, Node(host=member.host)), planned, read=False)
    return NameResolver(tuple(nodes.values()))


def from_survey(survey: Survey) -> NameResolver:
    """Return a resolver for the surveyed hosts, the powered-off hosts, and all members recorded in their dbs and WALs."""
    nodes = _host_nodes(survey)
    read = [member for member in survey.members if member.known_config]
    unread = _unread_hosts(survey, read)
    views = cluster_views(survey)
    unsurveyed = {voter for view in views for voter in view.unsurveyed}
    records = peers_of(survey.members)
    ids = {peer_id for view in views for voters in view.voter_sets for peer_id in (*voters.voters, *voters.learners)}
    voters = [
        _node_for_id(peer_id, records, read, unsurveyed) for peer_id in sorted(ids or {peer.id for peer in records})
    ]
    hostless: list[Node] = []
    # Voters with a known host go first. They add the member name that links a predecessor or successor to that host.
    for voter in sorted(voters, key=lambda voter: not _host_of(voter, nodes, read, unread)):
        if host := _host_of(voter, nodes, read, unread):
            nodes[host] = _merge(nodes[host], voter, read=host not in unread)
        elif duplicate := next((node for node in hostless if _overlap(node, voter)), None):
            hostless[hostless.index(duplicate)] = _merge(duplicate, voter, read=False)
        else:
            hostless.append(voter)
    return NameResolver((*nodes.values(), *hostless))


def voters_at(survey: Survey, members: Sequence[PlanMember]) -> list[str]:
    """Return the voters that were not surveyed and share a peer URL with any of ``members``.

    The returned names match those in ``Verdict.unsurveyed``.
    """
    urls = {url for member in members for url in member.config.peer_urls}
    nodes = from_survey(survey).nodes if urls else ()
    return [voter for node in nodes if urls & set(node.peer_urls) for voter in node.voters]


def peers_of(members: Iterable[MemberEvidence]) -> list[Peer]:
    """Return all membership records that ``members`` hold, from live member lists first, then dbs, then WALs."""
    members = list(members)
    return [
        *(peer for member in members if member.status for peer in member.status.members),
        *(peer for member in members if member.readable_db for peer in member.readable_db.peers),
        *(peer for member in members if member.wal for peer in member.wal.peers),
    ]


def addresses_of(urls: Iterable[str]) -> set[str]:
    """Return the host part of each URL that can be parsed."""
    addresses = set()
    for url in urls:
        try:
            addresses.add(urlsplit(url).hostname or "")
        except ValueError:
            continue
    return addresses - {""}


def _host_nodes(survey: Survey) -> dict[str, Node]:
    """Return a node for each host, built from its survey results if available and from the inventory otherwise."""
    nodes = {host.name: Node(host=host.name, reachable=not host.unreachable) for host in survey.hosts}
    for member in survey.members:
        configured = member.known_config is not None
        live_id = member.status.member_id if member.status else 0
        nodes[member.host] = Node(
            host=member.host,
            members=(member.name,) if configured or member.name != member.host else (),
            ids=tuple(peer_id for peer_id in dict.fromkeys((live_id, member_id(member))) if peer_id),
            peer_urls=member.known_config.peer_urls if member.known_config else (),
            reachable=member.reachable,
        )
    for off in survey.powered_off:
        nodes[off.name] = Node(host=off.name, members=_distinct([off.member]))
    return nodes


def _unread_hosts(survey: Survey, read: Sequence[MemberEvidence]) -> dict[str, set[str]]:
    """Return the addresses of each host whose etcd configuration was not read.

    An address that belongs to more than one host is omitted.
    """
    addresses = {host.name: {host.name.lower(), host.address.host.lower()} for host in survey.hosts}
    addresses |= {off.name: {off.name.lower(), off.address.lower()} for off in survey.powered_off}
    for member in survey.members:
        host_addresses = addresses_of(member.known_config.peer_urls) if member.known_config else set()
        addresses[member.host] = addresses.get(member.host, {member.host.lower()}) | host_addresses
    host_counts = Counter(address for host_addresses in addresses.values() for address in host_addresses)
    return {
        host: {address for address in host_addresses if host_counts[address] == 1}
        for host, host_addresses in addresses.items()
        if all(member.host != host for member in read)
    }


def _node_for_id(peer_id: int, records: Sequence[Peer], read: Sequence[MemberEvidence], unsurveyed: set[str]) -> Node:
    matching = [peer for peer in records if peer.id == peer_id]
    urls = next((peer.peer_urls for peer in matching if peer.peer_urls), ())
    names = _distinct(peer.name for peer in matching)
    voters = tuple(name for name in (*names, f"{peer_id:x}") if name in unsurveyed)
    return Node(members=names or _configured_name(urls, records, read), ids=(peer_id,), peer_urls=urls, voters=voters)


def _configured_name(urls: Sequence[str], records: Sequence[Peer], read: Sequence[MemberEvidence]) -> tuple[str, ...]:
    """Look up a member's name in ``initial-cluster`` by its peer URLs.

    This is needed because ``etcdctl member add`` does not record a name. The result is empty if the name is ambiguous
    or belongs to another member.
    """
    entries = [
        entry.partition("=")
        for member in read
        if member.known_config
        for entry in member.known_config.initial_cluster.split(",")
    ]
    names = {name for name, _, url in entries if url in urls}
    taken = {peer.name for peer in records if not set(peer.peer_urls) & set(urls)} | {member.name for member in read}
    return tuple(names) if len(names) == 1 and not names & taken else ()


def _host_of(voter: Node, nodes: dict[str, Node], read: Sequence[MemberEvidence], unread: dict[str, set[str]]) -> str:
    """Return the host that best matches the voter, or an empty string if there is no unique match."""
    surveyed = [nodes[member.host] for member in read]
    for hosts in (
        [node.host for node in surveyed if set(node.ids) & set(voter.ids) and _overlap(node, voter)],
        [node.host for node in surveyed if set(node.peer_urls) & set(voter.peer_urls)],
        [host for host, addresses in unread.items() if addresses & addresses_of(voter.peer_urls)],
        [node.host for node in surveyed if node.members[0] in voter.members],
        [host for host in unread if set(nodes[host].members) & set(voter.members)],
        [host for host in unread if host in voter.members],
        [node.host for node in nodes.values() if set(node.ids) & set(voter.ids)],  # weakest: disks can be copied
    ):
        if hosts:
            return hosts[0] if len(hosts) == 1 else ""
    return ""


def _overlap(first: Node, second: Node) -> bool:
    return bool(set(first.peer_urls) & set(second.peer_urls) or set(first.members) & set(second.members))


def _merge(node: Node, voter: Node, *, read: bool) -> Node:
    """Return a copy of ``node`` that also has the names, IDs and peer URLs of ``voter``.

    Pass ``read=True`` if the node's member name and peer URLs were read from its etcd configuration. Those two fields
    are then left unchanged.
    """
    return replace(
        node,
        members=node.members if read else _distinct([*voter.members, *node.members]),
        ids=tuple(dict.fromkeys((*node.ids, *voter.ids))),
        peer_urls=node.peer_urls if read else _distinct([*node.peer_urls, *voter.peer_urls]),
        voters=_distinct([*node.voters, *voter.voters]),
    )


def _distinct(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(filter(None, names)))
