"""Resolve a host name, member name or hexadecimal member ID that the operator entered.

Every option and argument that takes such a name uses :class:`NameResolver`. If a voter's disk was not read, the
resolver never guesses its host. With a wrong guess, ``--powered-off HOST`` could mark a running voter as powered off.

A resolver is a list of :class:`Node` values, each with all the names of one host or member. A plan records which member
is on which host. A survey does not, so :func:`from_survey` matches them by the rules in :func:`_matching_hosts`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from requorum.base.errors import UsageError
from requorum.base.messages.error_codes import ErrorCode
from requorum.plans.model import Plan, PlanMember
from requorum.survey.evidence.model import MemberEvidence, Peer, Survey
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
        if self.members:
            return self.members[0]
        if self.ids:
            return f"{self.ids[0]:x}"
        return self.host

    @property
    def off_names(self) -> tuple[str, ...]:
        """The names by which a plan knows that this node is powered off. A member that never started has only an ID."""
        return _distinct([self.host, *self.members, *self.voters]) or (self.member,)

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

    In each lookup, ``option`` is the option or command that took the name, and ``code`` is the error code for an unknown
    name.
    """

    nodes: tuple[Node, ...]

    def knows(self, name: str) -> bool:
        """Return whether any host or member is called ``name``."""
        return any(node.is_called(name) for node in self.nodes)

    def find(self, name: str, option: str, code: ErrorCode = "usage") -> Node:
        """Return the node with the host name ``name``, or else the only node with that member name or ID."""
        for node in self.nodes:
            if name and node.host == name:
                return node
        return self._find_unique(name, option, code)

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
        if any(node.members[:1] == (name,) for node in self.nodes):  # a current name wins over any other match
            return name
        member = self._find_unique(name, option, code).member
        hosts = [node.host for node in self.nodes if node.reachable and node.member == member]
        if len(hosts) > 1:  # plans identify members by name, so the run could act on the wrong host
            raise UsageError(
                f"{option} {name} is ambiguous: {' and '.join(hosts)} are both configured as the member {member}",
                hint=f"correct the inventory, or the member name in one host's etcd configuration; {self._known_names_hint}",
            )
        return member

    def with_other_names(self, powered_off: Sequence[str]) -> tuple[str, ...]:
        """Return the names of ``powered_off``, with each node that did not respond under all of its names."""
        found: list[str] = []
        for name in powered_off:
            silent = [node for node in self.nodes if node.is_called(name) and not node.reachable]
            found += [other for node in silent for other in node.off_names] or [name]
        return _distinct(found)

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


@dataclass(frozen=True, slots=True, kw_only=True)
class _Hosts:
    """The hosts of a survey. Each is in either ``read`` or ``unread``.

    - ``nodes``: each host's node, which gains names as members are matched to it.
    - ``read``: the hosts whose etcd configuration was read.
    - ``unread``: the other hosts, each with the addresses that belong to it alone.
    """

    nodes: dict[str, Node]
    read: Sequence[str]
    unread: Mapping[str, set[str]]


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
            node = nodes.get(member.host, Node(host=member.host))
            nodes[member.host] = _merge(node, _planned_node(plan, member))
    return NameResolver(tuple(nodes.values()))


def from_survey(survey: Survey) -> NameResolver:
    """Return a resolver for the surveyed hosts, the powered-off hosts, and all members recorded in their dbs and WALs."""
    configured = [member for member in survey.members if member.known_config]
    hosts = _Hosts(
        nodes=_host_nodes(survey),
        read=[member.host for member in configured],
        unread=_unread_hosts(survey, configured),
    )
    recorded = _recorded_members(survey, configured)
    # Members with a known host go first. They add the member name that links a predecessor or successor to that host.
    recorded.sort(key=lambda member: not _host_of(member, hosts))

    hostless: list[Node] = []
    for member in recorded:
        host = _host_of(member, hosts)
        if not host:
            _add_hostless(hostless, member)
        elif host in hosts.unread:
            hosts.nodes[host] = _merge(hosts.nodes[host], member)
        else:  # the host's own configuration decides its member name and peer URLs
            hosts.nodes[host] = _with_ids_of(hosts.nodes[host], member)
    return NameResolver((*hosts.nodes.values(), *hostless))


def voters_at(survey: Survey, members: Sequence[PlanMember]) -> list[str]:
    """Return the voters that were not surveyed and share a peer URL with any of ``members``.

    The returned names match those in ``Verdict.unsurveyed``.
    """
    urls = {url for member in members for url in member.config.peer_urls}
    if not urls:
        return []
    nodes = from_survey(survey).nodes
    return [voter for node in nodes if urls & set(node.peer_urls) for voter in node.voters]


def peers_without_host(survey: Survey, listed: Sequence[Peer]) -> list[Peer]:
    """Return the entries of a member list that belong to no host of the inventory.

    The result is empty if the peer URL of an etcd host is unknown, because any member could be running on that host.
    """
    nodes = from_survey(survey).nodes
    etcd_hosts = {*(member.host for member in survey.members), *(host.name for host in survey.powered_off)}
    if any(node.host in etcd_hosts and not node.peer_urls for node in nodes):
        return []
    hosted = {peer_id for node in nodes if node.host in etcd_hosts for peer_id in node.ids}
    return [peer for peer in listed if peer.id not in hosted]


def peers_of(members: Iterable[MemberEvidence]) -> list[Peer]:
    """Return all membership records that ``members`` hold, from live member lists first, then dbs, then WALs."""
    members = list(members)
    return [
        *(peer for member in members if member.known_live for peer in member.known_live.members),
        *(peer for member in members if member.readable_db for peer in member.readable_db.peers),
        *(peer for member in members if member.known_log for peer in member.known_log.peers),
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


def _planned_node(plan: Plan, member: PlanMember) -> Node:
    ids = [member.member_id]
    if plan.token:  # a rebuild derives a new member ID from its cluster token
        ids.append(replace(member.config, token=plan.token).founder_id)
    return Node(members=(member.name,), ids=tuple(filter(None, ids)))


def _host_nodes(survey: Survey) -> dict[str, Node]:
    """Return a node for each host, built from its survey results if available and from the inventory otherwise."""
    nodes = {host.name: Node(host=host.name, reachable=not host.unreachable) for host in survey.hosts}
    for member in survey.members:
        nodes[member.host] = _surveyed_node(member)
    for off in survey.powered_off:
        nodes[off.name] = Node(host=off.name, members=_distinct([off.member]))
    return nodes


def _surveyed_node(member: MemberEvidence) -> Node:
    live_id = member.known_live.member_id if member.known_live else 0
    ids = tuple(peer_id for peer_id in dict.fromkeys((live_id, member_id(member))) if peer_id)
    node = Node(host=member.host, ids=ids, reachable=member.reachable)
    if member.known_config:
        return replace(node, members=(member.name,), peer_urls=member.known_config.peer_urls)
    if member.name == member.host:  # without a configuration, the survey uses the host name as a placeholder
        return node
    return replace(node, members=(member.name,))


def _unread_hosts(survey: Survey, configured: Sequence[MemberEvidence]) -> dict[str, set[str]]:
    """Return the addresses of each host whose etcd configuration was not read.

    An address that belongs to more than one host is omitted.
    """
    by_host = _host_addresses(survey)
    counts = Counter(address for addresses in by_host.values() for address in addresses)
    shared = {address for address, count in counts.items() if count > 1}
    read = {member.host for member in configured}
    return {host: addresses - shared for host, addresses in by_host.items() if host not in read}


def _host_addresses(survey: Survey) -> dict[str, set[str]]:
    """Return the names and addresses under which each host may appear in a peer URL."""
    by_host = {host.name: {host.name.lower(), host.address.host.lower(), *host.addresses} for host in survey.hosts}
    by_host |= {off.name: {off.name.lower(), off.address.lower()} for off in survey.powered_off}
    for member in survey.members:
        addresses = by_host.setdefault(member.host, {member.host.lower()})
        if member.known_config:
            addresses.update(addresses_of(member.known_config.peer_urls))
    return by_host


def _recorded_members(survey: Survey, configured: Sequence[MemberEvidence]) -> list[Node]:
    """Return a node without a host for each voter and learner, in order of member ID."""
    ids: set[int] = set()
    unsurveyed: set[str] = set()
    for view in cluster_views(survey):
        unsurveyed.update(view.unsurveyed)
        for voter_set in view.voter_sets:
            ids.update(voter_set.voters, voter_set.learners)
    records = peers_of(survey.members)
    if not ids:  # the current membership is unknown, so accept every member that has a record
        ids = {peer.id for peer in records}
    return [_node_for_id(peer_id, records, configured, unsurveyed) for peer_id in sorted(ids)]


def _node_for_id(
    peer_id: int, records: Sequence[Peer], configured: Sequence[MemberEvidence], unsurveyed: set[str]
) -> Node:
    matching = [peer for peer in records if peer.id == peer_id]
    urls = next((peer.peer_urls for peer in matching if peer.peer_urls), ())
    names = _distinct(peer.name for peer in matching)
    voters = tuple(name for name in (*names, f"{peer_id:x}") if name in unsurveyed)
    if not names:  # `etcdctl member add` does not record a name
        names = _configured_name(urls, records, configured)
    return Node(members=names, ids=(peer_id,), peer_urls=urls, voters=voters)


def _configured_name(
    urls: Sequence[str], records: Sequence[Peer], configured: Sequence[MemberEvidence]
) -> tuple[str, ...]:
    """Look up a member's name in ``initial-cluster`` by its peer URLs.

    The result is empty if the name is ambiguous or belongs to another member.
    """
    names: set[str] = set()
    for member in configured:
        assert member.known_config
        for entry in member.known_config.initial_cluster.split(","):
            name, _, url = entry.partition("=")
            if url in urls:
                names.add(name)
    taken = {peer.name for peer in records if not _share(peer.peer_urls, urls)}
    taken |= {member.name for member in configured}
    if len(names) != 1 or names & taken:
        return ()
    return tuple(names)


def _host_of(member: Node, hosts: _Hosts) -> str:
    """Return the host that best matches ``member``, or an empty string if there is no unique match."""
    for matches in _matching_hosts(member, hosts):
        if len(matches) == 1:
            return matches[0].host
        if matches:  # breaking the tie by a weaker rule would be a guess
            break
    return ""


def _matching_hosts(member: Node, hosts: _Hosts) -> Iterator[list[Node]]:
    """Yield the hosts that match ``member`` under each rule, strongest rule first."""
    read = [hosts.nodes[host] for host in hosts.read]
    unread = [hosts.nodes[host] for host in hosts.unread]
    addresses = addresses_of(member.peer_urls)

    # The host has the member's ID, and its configuration agrees.
    yield [node for node in read if _share(node.ids, member.ids) and _share_url_or_name(node, member)]
    # The member's peer URL leads to the host.
    yield [node for node in read if _share(node.peer_urls, member.peer_urls)]
    yield [node for node in unread if _share(hosts.unread[node.host], addresses)]
    # The host is known to run a member of this name.
    yield [node for node in read if node.members[0] in member.members]
    yield [node for node in unread if _share(node.members, member.members)]
    # The member is named after the host.
    yield [node for node in unread if node.host in member.members]
    # The ID alone is the weakest sign, because disks can be copied.
    yield [node for node in hosts.nodes.values() if _share(node.ids, member.ids)]


def _add_hostless(hostless: list[Node], member: Node) -> None:
    """Add ``member`` to ``hostless``. A replaced member and its successor become one node."""
    for position, node in enumerate(hostless):
        if _share_url_or_name(node, member):
            hostless[position] = _merge(node, member)
            return
    hostless.append(member)


def _share(first: Iterable[object], second: Iterable[object]) -> bool:
    return not set(first).isdisjoint(second)


def _share_url_or_name(first: Node, second: Node) -> bool:
    return _share(first.peer_urls, second.peer_urls) or _share(first.members, second.members)


def _merge(node: Node, member: Node) -> Node:
    """Return ``node`` with the names, IDs and peer URLs of ``member`` added. The name of ``member`` becomes current."""
    return replace(
        _with_ids_of(node, member),
        members=_distinct([*member.members, *node.members]),
        peer_urls=_distinct([*node.peer_urls, *member.peer_urls]),
    )


def _with_ids_of(node: Node, member: Node) -> Node:
    """Return ``node`` with only the ``ids`` and ``voters`` of ``member`` added."""
    ids = tuple(dict.fromkeys((*node.ids, *member.ids)))
    return replace(node, ids=ids, voters=_distinct([*node.voters, *member.voters]))


def _distinct(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(filter(None, names)))
