"""Identify disks by their files and members by their IDs, so that each is counted once.

Copied data dirs, cloned machines, restores with identical IDs and a disk listed twice would otherwise look like
independent members that agree.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from requorum.etcd.versions import parse
from requorum.survey.evidence.model import MemberEvidence, Peer, Survey
from requorum.verdict.model import Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class Identities:
    """Duplicate disks, duplicate member IDs and changed peer URLs. Members are identified by name.

    - ``same_disk``: maps a member to the other member whose files it uses.
    - ``copies``: members whose disk has another member's ID, each with an explanation. They must never be started.
    - ``extra_copies``: the copies that the quorum proof ignores, because it uses at most one disk per member ID.
    - ``moved``: maps a member to its registered peer URLs, if they differ from the configured ones.
    """

    same_disk: dict[str, str]
    copies: dict[str, str]
    extra_copies: frozenset[str]
    moved: dict[str, tuple[str, ...]]
    findings: tuple[Finding, ...]


def member_id(member: MemberEvidence) -> int:
    """Return the member's ID from its WAL, or else look it up in its db by peer URL or name. Return 0 if it is unknown."""
    if member.known_log and member.known_log.member_id:
        return member.known_log.member_id
    if member.readable_db:
        urls = set(member.known_config.peer_urls) if member.known_config else set()
        for peer in member.readable_db.peers:
            if urls & set(peer.peer_urls) or (member.known_config and peer.name == member.name):
                return peer.id
    return 0


def identify_members(survey: Survey) -> Identities:
    """Find the shared disks, copied disks and changed peer URLs in a survey."""
    findings: list[Finding] = []
    same_disk = _find_shared_disks(survey.members, findings)
    distinct = [member for member in survey.members if member.name not in same_disk]
    peers = recorded_peers(distinct)
    copies, extra_copies = _find_copies(distinct, peers, findings)
    moved = {
        member.name: peers[member_id(member)].peer_urls
        for member in distinct
        if member.known_config
        and member.name not in copies
        and member_id(member) in peers
        and peers[member_id(member)].peer_urls
        and member.known_config.peer_urls
        and not {*member.known_config.peer_urls, *member.still_at} & set(peers[member_id(member)].peer_urls)
    }
    for name, urls in moved.items():
        text = f"the configured peer URL differs from the one registered in the cluster ({', '.join(urls)})"
        findings.append(Finding(code="peer-url-changed", level="warning", subject=name, text=text))
    return Identities(
        same_disk=same_disk, copies=copies, extra_copies=extra_copies, moved=moved, findings=tuple(findings)
    )


def recorded_peers(members: Iterable[MemberEvidence]) -> dict[int, Peer]:
    """Return every peer listed in the WALs and dbs by ID, with its most frequently recorded name and peer URLs."""
    variants: dict[int, Counter[Peer]] = defaultdict(Counter)
    for member in members:
        if member.known_log:
            for peer in member.known_log.peers:
                variants[peer.id][_normalize_peer(peer)] += 1
        if member.readable_db and not member.readable_db.faults:
            for peer in member.readable_db.peers:
                variants[peer.id][_normalize_peer(peer)] += 1
    return {peer_id: votes.most_common(1)[0][0] for peer_id, votes in variants.items()}


def _normalize_peer(peer: Peer) -> Peer:
    return Peer(id=peer.id, name=peer.name, peer_urls=tuple(sorted(peer.peer_urls)))


def _find_shared_disks(members: Sequence[MemberEvidence], findings: list[Finding]) -> dict[str, str]:
    """Find the members that use another member's files, and append a finding for each.

    Return a map from each such member's name to the name of the files' owner. The owner is the member whose ID is
    stored in the files.
    """
    same_disk: dict[str, str] = {}
    file_owners: dict[str, MemberEvidence] = {}
    peers = recorded_peers(members)
    for member in sorted(members, key=lambda member: not _owns_disk(member, peers)):
        other = next((file_owners[file] for file in member.disk if file in file_owners), None)
        if other:
            same_disk[member.name] = other.name
            text = f"this member uses the same files as {other.name}, so the two have only one copy of the data"
            if other.name == member.name:
                text = (
                    f"hosts {other.host} and {member.host} refer to the same member; correct one of them in the "
                    "inventory"
                )
            findings.append(Finding(code="same-disk", level="danger", subject=member.name, text=text))
        for file in member.disk:
            file_owners.setdefault(file, member)
    return same_disk


def _owns_disk(member: MemberEvidence, peers: dict[int, Peer]) -> bool:
    """Return whether the member ID in the WAL belongs to this member.

    It does if the member list's entry for that ID includes one of this member's configured peer URLs.
    """
    peer = peers.get(member.known_log.member_id) if member.known_log else None
    return (
        member.known_config is not None
        and peer is not None
        and bool({*member.known_config.peer_urls} & {*peer.peer_urls})
    )


def _find_copies(
    members: Sequence[MemberEvidence], peers: dict[int, Peer], findings: list[Finding]
) -> tuple[dict[str, str], frozenset[str]]:
    """Find the disks that have another member's ID, and append a finding for each.

    Return an explanation for each affected member, and the names of the members to ignore when counting a quorum. If
    several disks share an ID, only the member that the ID belongs to is counted. If that member is unknown, the one
    with the most up-to-date WAL is counted.
    """
    holders: dict[tuple[int, int], list[MemberEvidence]] = defaultdict(list)
    for member in members:
        if member.known_log and member.known_log.member_id:
            holders[member.known_log.cluster_id, member.known_log.member_id].append(member)
    owners = _find_owners(members, holders, peers)
    copies: dict[str, str] = {}
    extra_copies: set[str] = set()
    for (cluster_id, peer_id), group in holders.items():
        owner = owners[cluster_id, peer_id]
        names = ", ".join(member.name for member in group)
        for member in group:
            if member.known_config and owner and member.name != owner:
                copies[member.name] = f"the disk is a copy or clone of {owner}'s disk (member ID {peer_id:x})"
                extra_copies.add(member.name)
            elif len(group) > 1 and member.name != owner:
                copies[member.name] = f"the disks of {names} have the same member ID ({peer_id:x})"
        if not owner:
            representative = max(group, key=lambda member: member.known_log.last if member.known_log else (0, 0))
            extra_copies |= {member.name for member in group if member is not representative}
        elif any(member.name == owner for member in group):
            extra_copies |= {member.name for member in group if member.name != owner}
    for name, reason in copies.items():
        findings.append(
            Finding(
                code="copied-disk",
                level="danger",
                subject=name,
                text=f"{reason}; etcd sees these disks as the same member, so never start more than one of them",
            )
        )
    return copies, frozenset(extra_copies)


def _find_owners(
    members: Sequence[MemberEvidence], holders: dict[tuple[int, int], list[MemberEvidence]], peers: dict[int, Peer]
) -> dict[tuple[int, int], str]:
    """Map each (cluster ID, member ID) of ``holders`` to the member that it belongs to, or to an empty string.

    An ID belongs to the member that is configured with its peer URL.
    """
    url_owners = {
        url: member.name for member in members if member.known_config for url in member.known_config.peer_urls
    }
    # When hosts have exchanged their addresses, each disk still has the ID that is registered under its member's name.
    self_named = {
        member.name: peer_id
        for (_, peer_id), group in holders.items()
        for member in group
        if len(group) == 1 and peer_id in peers and peers[peer_id].name == member.name
    }
    owners = {}
    for (cluster_id, peer_id), group in holders.items():
        urls = peers[peer_id].peer_urls if peer_id in peers else ()
        owner = next((url_owners[url] for url in urls if url in url_owners), "")
        if owner in self_named and self_named.get(group[0].name) == peer_id:
            owner = group[0].name
        owners[cluster_id, peer_id] = owner
    return owners


def stale_members(member: MemberEvidence) -> list[Peer]:
    """Return the members that a running etcd lists, but that neither its WAL nor its db has in raft's configuration.

    From 3.6 on, etcd reads its member list from the db, where earlier releases left removed members behind.
    """
    status, db, wal = member.known_live, member.readable_db, member.known_log
    if not (status and db and wal and wal.voter_sets) or parse(status.version) < (3, 6):
        return []
    if not db.configuration[0] and (wal.unreadable or wal.last_index < db.consistent_index):
        return []  # a db from etcd 3.4 has no configuration, and this WAL may lack a change
    last = wal.voter_sets[-1]
    in_raft = {*last.voters, *last.learners, *db.configuration[0], *db.configuration[1]}
    in_db = {peer.id for peer in db.peers}  # a member that was added after the disk was read is in neither
    return [peer for peer in status.members if peer.id in in_db - in_raft]


def listed_members(member: MemberEvidence) -> tuple[Peer, ...]:
    """Return the member list of a running etcd, without its stale members."""
    stale = stale_members(member)
    return tuple(peer for peer in member.known_live.members if peer not in stale) if member.known_live else ()
