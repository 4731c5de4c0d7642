"""Choose which damaged members will rejoin the cluster with an empty data dir.

They rejoin after the other members have started with their existing data.
"""

from requorum.evidence.model import DiskLayout, Survey
from requorum.verdict.cluster.identity import recorded_peers
from requorum.verdict.model import StartAsIs


def voter_ids(survey: Survey, start: StartAsIs) -> dict[str, int]:
    """Map each damaged member that can rejoin automatically to its member ID.

    A member qualifies if disk damage is the only reason not to start it, and etcd can start afresh in its directories.
    Removed, cloned and diverged members are left for the operator to inspect.
    """
    wals = [member.wal for member in survey.members if member.name in start.first and member.wal]
    voters = {voter for wal in wals for voter in (wal.voter_sets[-1].voters if wal.voter_sets else ())}
    id_by_url = {
        url: peer.id for peer in recorded_peers(survey.members).values() if peer.id in voters for url in peer.peer_urls
    }
    damaged = {left.member for left in start.left_behind if left.damaged}
    id_by_name = {
        member.name: next((id_by_url[url] for url in member.known_config.peer_urls if url in id_by_url), 0)
        for member in survey.members
        if member.name in damaged and member.known_config and _can_start_empty(member.layout)
    }
    return {name: voter_id for name, voter_id in id_by_name.items() if voter_id}


def _can_start_empty(layout: DiskLayout | None) -> bool:
    return layout is not None and not layout.obstacle and not layout.wal_fixed
