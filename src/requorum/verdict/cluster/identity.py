"""Who is who: a disk is its files, a member is its id, and each counts once.

A copied data dir, a cloned machine, restores with one set of ids, one disk that was named twice: all of them look like
members that agree.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from requorum.evidence.model import MemberEvidence, Peer, Survey
from requorum.verdict.model import Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class Identities:
    """``twice`` are members whose disk is another one's as well, with whose; ``copies`` are those that hold the id of
    another member, and must never start, with the reason; ``spare`` are those of them that do not speak for their member
    either; ``moved`` are those that the cluster knows under other peer URLs
    than their configuration has, with the URLs that it knows."""

    twice: dict[str, str]
    copies: dict[str, str]
    spare: frozenset[str]
    moved: dict[str, tuple[str, ...]]
    findings: tuple[Finding, ...]


def member_id(member: MemberEvidence) -> int:
    """A member's id: from its log; else from the db, by its own peer URL or name; 0 when nothing tells."""
    if member.wal and member.wal.member_id:
        return member.wal.member_id
    if member.readable_db:
        urls = set(member.known_config.peer_urls) if member.known_config else set()
        for peer in member.readable_db.peers:
            if urls & set(peer.peer_urls) or (member.known_config and peer.name == member.name):
                return peer.id
    return 0


def identities(survey: Survey) -> Identities:
    """Tell the members of a survey apart."""
    findings: list[Finding] = []
    twice = _twice(survey.members, findings)
    left = [member for member in survey.members if member.name not in twice]
    known = recorded(left)
    copies, spare = _copies(left, known, findings)
    moved = {
        member.name: known[member_id(member)].peer_urls
        for member in left
        if member.known_config
        and member.name not in copies
        and member_id(member) in known
        and known[member_id(member)].peer_urls
        and member.known_config.peer_urls
        and not {*member.known_config.peer_urls, *member.still_at} & set(known[member_id(member)].peer_urls)
    }
    for name, urls in moved.items():
        text = f"the cluster knows it at {', '.join(urls)}, its configuration says another peer URL"
        findings.append(Finding(code="peer-url-changed", level="warning", subject=name, text=text))
    return Identities(twice=twice, copies=copies, spare=spare, moved=moved, findings=tuple(findings))


def recorded(members: Iterable[MemberEvidence]) -> dict[int, Peer]:
    """Every member that logs and dbs name, as most of them have it; what a living member answers goes before."""
    told: dict[int, Counter[Peer]] = defaultdict(Counter)
    for member in members:
        if member.wal:
            for peer in member.wal.peers:
                told[peer.id][_plain(peer)] += 1
        if member.readable_db and not member.readable_db.faults:
            for peer in member.readable_db.peers:
                told[peer.id][_plain(peer)] += 1
    return {number: votes.most_common(1)[0][0] for number, votes in told.items()}


def _plain(peer: Peer) -> Peer:
    return Peer(id=peer.id, name=peer.name, peer_urls=tuple(sorted(peer.peer_urls)))


def _twice(members: Sequence[MemberEvidence], findings: list[Finding]) -> dict[str, str]:
    """Members whose files are another's: of those that share a disk it is the one's that its id is of; by name, that one's."""
    out: dict[str, str] = {}
    seen: dict[str, MemberEvidence] = {}
    known = recorded(members)
    for member in sorted(members, key=lambda member: not _at_home(member, known)):
        other = next((seen[file] for file in member.disk if file in seen), None)
        if other:
            out[member.name] = other.name
            text = f"the same files as {other.name}'s: one disk, which counts once"
            if other.name == member.name:
                text = f"the hosts {other.host} and {member.host} are the same member: correct one of them in the inventory"
            findings.append(Finding(code="same-disk", level="danger", subject=member.name, text=text))
        for file in member.disk:
            seen.setdefault(file, member)
    return out


def _at_home(member: MemberEvidence, known: dict[int, Peer]) -> bool:
    """Whether a member is configured with a peer URL that the cluster knows for the id on its disk."""
    own = known.get(member.wal.member_id) if member.wal else None
    return (
        member.known_config is not None
        and own is not None
        and bool({*member.known_config.peer_urls} & {*own.peer_urls})
    )


def _copies(
    members: Sequence[MemberEvidence], known: dict[int, Peer], findings: list[Finding]
) -> tuple[dict[str, str], frozenset[str]]:
    """Members whose disk has the id of another member, and those of them that do not speak for it: where nothing tells whose
    the id is, the one with the highest log does."""
    holders: dict[tuple[int, int], list[MemberEvidence]] = defaultdict(list)
    for member in members:
        if member.wal and member.wal.member_id:
            holders[member.wal.cluster_id, member.wal.member_id].append(member)
    homes = {url: member.name for member in members if member.known_config for url in member.known_config.peer_urls}
    out: dict[str, str] = {}
    spare: set[str] = set()
    for (_, number), group in holders.items():
        urls = known[number].peer_urls if number in known else ()
        home = next((homes[url] for url in urls if url in homes), "")
        names = ", ".join(member.name for member in group)
        for member in group:
            if member.known_config and home and member.name != home:
                out[member.name] = f"its disk is {home}'s (member id {number:x}): copied, or cloned"
                spare.add(member.name)
            elif len(group) > 1 and member.name != home:
                out[member.name] = f"{names} have the disk of one member (id {number:x})"
        if not home:
            speaks = max(group, key=lambda member: member.wal.last if member.wal else (0, 0))
            spare |= {member.name for member in group if member is not speaks}
        elif any(member.name == home for member in group):
            spare |= {member.name for member in group if member.name != home}
    for name, why in out.items():
        findings.append(
            Finding(
                code="copied-disk",
                level="danger",
                subject=name,
                text=f"{why}; it counts once, and must never start twice",
            )
        )
    return out, frozenset(spare)
