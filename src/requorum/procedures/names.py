"""Resolve a name that the operator typed: a host, a member name or a member ID in hex. Pure.

Every option and argument that takes such a name goes through :class:`Names`. A voter whose disk was not read is tied to a host
only on evidence, because the operator's word that this host is off then vouches for that voter.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from requorum.error_codes import ErrorCode
from requorum.errors import UsageError
from requorum.evidence.model import MemberEvidence, Peer, Survey
from requorum.procedures.model import Plan, PlanMember
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import cluster_views


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A host, a member, or a host together with its member.

    ``host`` is empty for a member that the inventory has no host for. ``members`` are its member names, the current one first.
    It has several ``ids`` while disks still list the member that it replaced. ``voters`` are the entries of
    ``Verdict.unsurveyed`` that mean it. ``answers``: its host was reached.
    """

    host: str = ""
    members: tuple[str, ...] = ()
    ids: tuple[int, ...] = ()
    peer_urls: tuple[str, ...] = ()
    voters: tuple[str, ...] = ()
    answers: bool = False

    @property
    def names(self) -> tuple[str, ...]:
        """Every name that it can be called by."""
        return _distinct([self.host, *self.members, *(f"{number:x}" for number in self.ids)])

    @property
    def member(self) -> str:
        """The name by which the cluster lists it: its member name, else its ID. A host without a member gives its own name."""
        return next(iter(self.members), f"{self.ids[0]:x}" if self.ids else self.host)

    def is_called(self, name: str) -> bool:
        """Return whether ``name`` is one of its names. An ID may have capitals, ``0x``, or zeros that pad it to 16 digits."""
        digits = name.lower().removeprefix("0x")
        padded = {f"{number:016x}" for number in self.ids} | {f"{number:x}" for number in self.ids}
        return name in self.names or digits in padded

    def __str__(self) -> str:
        first, *others = self.names
        return f"{first} ({', '.join(others)})" if others else first


@dataclass(frozen=True, slots=True)
class Names:
    """The hosts and members of one cluster. In the methods, ``option`` and ``code`` go into the UsageError that they raise.

    If one machine's host name is another's member name, the kind that is asked for wins. Printed commands rely on that.
    """

    nodes: tuple[Node, ...]

    def knows(self, name: str) -> bool:
        """Return whether any host or member is called ``name``."""
        return any(node.is_called(name) for node in self.nodes)

    def find(self, name: str, option: str, code: ErrorCode = "usage") -> Node:
        """Return the host that is called ``name``, or else the one node that is."""
        return next((node for node in self.nodes if name and node.host == name), None) or self._only(name, option, code)

    def host(self, name: str, option: str, code: ErrorCode = "usage") -> str:
        """Return the host that ``name`` means."""
        node = self.find(name, option, code)
        if not node.host:
            raise UsageError(f"{option} {name}: this member has no host in the inventory", code=code, hint=self._known)
        return node.host

    def member(self, name: str, option: str, code: ErrorCode = "not-a-member") -> str:
        """Return the member name that ``name`` means."""
        if any(node.members[:1] == (name,) for node in self.nodes):
            return name
        member = self._only(name, option, code).member
        twins = [node.host for node in self.nodes if node.answers and node.member == member]
        if len(twins) > 1:  # plans go by member name, and might act on the other host
            raise UsageError(
                f"{option} {name} is ambiguous: {' and '.join(twins)} are both configured as the member {member}",
                hint=f"correct the inventory, or the name in etcd's configuration on one of them; {self._known}",
            )
        return member

    def label(self, voter: str) -> str:
        """Return the name to print for an entry of ``Verdict.unsurveyed``: an ID only if there is no lasting name."""
        nodes = [node for node in self.nodes if voter in node.voters]
        if len(nodes) != 1 or voter in nodes[0].members:
            return voter
        return nodes[0].names[0]

    def _only(self, name: str, option: str, code: ErrorCode) -> Node:
        found = [node for node in self.nodes if node.is_called(name)]
        if not found:
            raise UsageError(f"{option} {name}: no host or member has this name", code=code, hint=self._known)
        if len(found) > 1:
            choices = " or ".join(node.names[0] for node in found)
            raise UsageError(
                f"{option} {name} is ambiguous: it can mean {choices}", hint=f"name the host; {self._known}"
            )
        return found[0]

    @property
    def _known(self) -> str:
        return f"known: {', '.join(map(str, self.nodes))}"


def of_plan(plan: Plan) -> Names:
    """Return the hosts and members that take part in a run."""
    return of_plans([plan], {})


def of_plans(plans: Sequence[Plan], inventory: Mapping[str, str]) -> Names:
    """Return the hosts and members of runs, with their IDs from before each run and after a rebuild.

    ``inventory`` adds hosts, each with its member name or an empty string.
    """
    nodes = {host.name: Node(host=host.name) for plan in plans for host in plan.hosts}
    nodes |= {host: Node(host=host, members=_distinct([member])) for host, member in inventory.items()}
    for plan in plans:
        for member in (*plan.members, *plan.only_read):
            rebuilt = replace(member.config, token=plan.token).founder_id if plan.token else 0
            planned = Node(members=(member.name,), ids=tuple(filter(None, (member.member_id, rebuilt))))
            nodes[member.host] = _joined(nodes.get(member.host, Node(host=member.host)), planned, read=False)
    return Names(tuple(nodes.values()))


def of_survey(survey: Survey) -> Names:
    """Return the hosts of a survey, those that it left out as powered off, and the members that their disks list."""
    nodes = _hosts(survey)
    read = [member for member in survey.members if member.known_config]
    unread = _unread_hosts(survey, read)
    histories = cluster_views(survey)
    unsurveyed = {voter for history in histories for voter in history.unsurveyed}
    records = peers_of(survey.members)
    ids = {
        number
        for history in histories
        for voters in history.voter_sets
        for number in (*voters.voters, *voters.learners)
    }
    voters = [_listed(number, records, read, unsurveyed) for number in sorted(ids or {peer.id for peer in records})]
    homeless: list[Node] = []
    # Those with a host first: they give it the member name by which a predecessor or a successor is tied to it.
    for voter in sorted(voters, key=lambda voter: not _host_of(voter, nodes, read, unread)):
        if host := _host_of(voter, nodes, read, unread):
            nodes[host] = _joined(nodes[host], voter, read=host not in unread)
        elif twin := next((node for node in homeless if _overlap(node, voter)), None):
            homeless[homeless.index(twin)] = _joined(twin, voter, read=False)
        else:
            homeless.append(voter)
    return Names((*nodes.values(), *homeless))


def voters_at(survey: Survey, members: Sequence[PlanMember]) -> list[str]:
    """Return the entries of ``Verdict.unsurveyed`` that have the peer URL of one of a plan's members."""
    urls = {url for member in members for url in member.config.peer_urls}
    nodes = of_survey(survey).nodes if urls else ()
    return [voter for node in nodes if urls & set(node.peer_urls) for voter in node.voters]


def peers_of(members: Iterable[MemberEvidence]) -> list[Peer]:
    """Return every record of a member that these members have: live answers first, then dbs, then logs."""
    members = list(members)
    return [
        *(peer for member in members if member.status for peer in member.status.members),
        *(peer for member in members if member.readable_db for peer in member.readable_db.peers),
        *(peer for member in members if member.wal for peer in member.wal.peers),
    ]


def addresses_of(urls: Iterable[str]) -> set[str]:
    """Return the host part of each URL that can be parsed."""
    found = set()
    for url in urls:
        try:
            found.add(urlsplit(url).hostname or "")
        except ValueError:
            continue
    return found - {""}


def _hosts(survey: Survey) -> dict[str, Node]:
    """Return each host with what it says about itself, or else what the inventory says about it."""
    nodes = {host.name: Node(host=host.name, answers=not host.unreachable) for host in survey.hosts}
    for member in survey.members:
        configured = member.known_config is not None
        served = member.status.member_id if member.status else 0
        nodes[member.host] = Node(
            host=member.host,
            members=(member.name,) if configured or member.name != member.host else (),
            ids=tuple(number for number in dict.fromkeys((served, member_id(member))) if number),
            peer_urls=member.known_config.peer_urls if member.known_config else (),
            answers=member.reachable,
        )
    for off in survey.powered_off:
        nodes[off.name] = Node(host=off.name, members=_distinct([off.member]))
    return nodes


def _unread_hosts(survey: Survey, read: Sequence[MemberEvidence]) -> dict[str, set[str]]:
    """Return the hosts whose etcd configuration was not read, each with the addresses that lead to no other host."""
    addresses = {host.name: {host.name.lower(), host.address.host.lower()} for host in survey.hosts}
    addresses |= {off.name: {off.name.lower(), off.address.lower()} for off in survey.powered_off}
    for member in survey.members:
        own = addresses_of(member.known_config.peer_urls) if member.known_config else set()
        addresses[member.host] = addresses.get(member.host, {member.host.lower()}) | own
    users = Counter(address for own in addresses.values() for address in own)
    return {
        host: {address for address in own if users[address] == 1}
        for host, own in addresses.items()
        if all(member.host != host for member in read)
    }


def _listed(number: int, records: Sequence[Peer], read: Sequence[MemberEvidence], unsurveyed: set[str]) -> Node:
    """Return what the cluster's records say about one member ID."""
    own = [peer for peer in records if peer.id == number]
    urls = next((peer.peer_urls for peer in own if peer.peer_urls), ())
    names = _distinct(peer.name for peer in own)
    voters = tuple(name for name in (*names, f"{number:x}") if name in unsurveyed)
    return Node(members=names or _configured_name(urls, records, read), ids=(number,), peer_urls=urls, voters=voters)


def _configured_name(urls: Sequence[str], records: Sequence[Peer], read: Sequence[MemberEvidence]) -> tuple[str, ...]:
    """Return the name that ``initial-cluster`` gives these peer URLs, unless that is contradicted.

    ``member add`` records no name, so the disks may know a member that was replaced only by its ID and peer URLs.
    """
    entries = [
        entry.partition("=")
        for member in read
        if member.known_config
        for entry in member.known_config.initial_cluster.split(",")
    ]
    names = {name for name, _, url in entries if url in urls}
    elsewhere = {peer.name for peer in records if not set(peer.peer_urls) & set(urls)} | {
        member.name for member in read
    }
    return tuple(names) if len(names) == 1 and not names & elsewhere else ()


def _host_of(voter: Node, nodes: dict[str, Node], read: Sequence[MemberEvidence], unread: dict[str, set[str]]) -> str:
    """Return a member's host by the strongest evidence there is; empty if there is none, or it fits several hosts."""
    surveyed = [nodes[member.host] for member in read]
    for hosts in (
        [node.host for node in surveyed if set(node.ids) & set(voter.ids) and _overlap(node, voter)],
        [node.host for node in surveyed if set(node.peer_urls) & set(voter.peer_urls)],
        [host for host, addresses in unread.items() if addresses & addresses_of(voter.peer_urls)],
        [node.host for node in surveyed if node.members[0] in voter.members],
        [host for host in unread if set(nodes[host].members) & set(voter.members)],
        [host for host in unread if host in voter.members],
        [node.host for node in nodes.values() if set(node.ids) & set(voter.ids)],  # last: disks get copied and swapped
    ):
        if hosts:
            return hosts[0] if len(hosts) == 1 else ""
    return ""


def _overlap(first: Node, second: Node) -> bool:
    return bool(set(first.peer_urls) & set(second.peer_urls) or set(first.members) & set(second.members))


def _joined(node: Node, voter: Node, *, read: bool) -> Node:
    """Add a listed member to a node. A configuration that was ``read`` gives the node its only member name."""
    return replace(
        node,
        members=node.members if read else _distinct([*voter.members, *node.members]),
        ids=tuple(dict.fromkeys((*node.ids, *voter.ids))),
        peer_urls=node.peer_urls if read else _distinct([*node.peer_urls, *voter.peer_urls]),
        voters=_distinct([*node.voters, *voter.voters]),
    )


def _distinct(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(filter(None, names)))
