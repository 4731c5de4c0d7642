"""Which members join anew, in the run that starts the others as they are. Pure."""

from requorum.evidence.model import DiskLayout, Survey, Unknown
from requorum.verdict.cluster.identity import recorded
from requorum.verdict.model import StartAsIs


def ids(survey: Survey, start: StartAsIs) -> dict[str, int]:
    """The members that are left behind for their damaged disks alone, with the ids under which the cluster lets them vote. Who
    was removed, copied, or holds something else than the others is for the operator to look at, and so is a disk that an etcd
    which begins empty could not take as it is."""
    logs = [member.wal for member in survey.members if member.name in start.first and member.wal]
    voters = {voter for log in logs for voter in (log.voter_sets[-1].voters if log.voter_sets else ())}
    known = {url: peer.id for peer in recorded(survey.members).values() if peer.id in voters for url in peer.peer_urls}
    damaged = {left.member for left in start.left_behind if left.damaged}
    found = {
        member.name: next((known[url] for url in member.known_config.peer_urls if url in known), 0)
        for member in survey.members
        if member.name in damaged and member.known_config and _can_begin_empty(member.place)
    }
    return {name: number for name, number in found.items() if number}


def _can_begin_empty(place: DiskLayout | Unknown) -> bool:
    return isinstance(place, DiskLayout) and not place.obstacle and not place.wal_fixed
