"""Check that the responding members form one cluster: they have distinct IDs, list each other and share a leader.

Comparing data is not enough. Three nodes restored from one snapshot without per-member flags form three single-member
clusters with identical IDs, revisions and hashes.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Protocol

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.base.shell.shellwords import quote
from requorum.deployments.config import MemberConfig
from requorum.survey.evidence.model import Peer

MemberLists = Sequence[tuple[Peer, ...] | None]
"""Each member's view of the cluster membership, or None for a member that could not be queried."""


class QueriedMember(Protocol):
    """The attributes of a member that the membership checks need."""

    @property
    def name(self) -> str:
        """The member's name."""

    @property
    def config(self) -> MemberConfig:
        """The member's etcd configuration."""


def check_ids(members: Sequence[QueriedMember], statuses: Sequence[Mapping[str, Any]]) -> None:
    """Raise RequorumError unless the members report the same cluster ID and distinct member IDs."""
    clusters = {f"{int(status['header']['cluster_id']):x}" for status in statuses}
    if len(clusters) > 1:
        raise RequorumError(f"the members formed different clusters: {', '.join(sorted(clusters))}")
    ids = [int(status["header"]["member_id"]) for status in statuses]
    duplicates = [member_id for member_id, count in Counter(ids).items() if count > 1]
    if duplicates:
        names = ", ".join(
            member.name for member, member_id in zip(members, ids, strict=True) if member_id == duplicates[0]
        )
        raise RequorumError(
            f"{names} report the same member ID ({duplicates[0]:x}), so they do not form one cluster",
            hint="writes are not replicated between these members: either they are separate clusters, or a "
            "data dir was copied. Stop all but one of these members, and do not wipe any disk",
        )


def check_membership(
    members: Sequence[QueriedMember], statuses: Sequence[Mapping[str, Any]], member_lists: MemberLists
) -> None:
    """Raise RequorumError unless the members' IDs, member lists and leader show that they form one cluster."""
    check_ids(members, statuses)
    ids = [int(status["header"]["member_id"]) for status in statuses]
    for member, listed in zip(members, member_lists, strict=True):
        missing = [] if listed is None else _unlisted_names(members, ids, listed)
        if missing:
            raise RequorumError(
                f"the members do not form one cluster: {member.name}'s member list lacks {', '.join(missing)}",
                hint="writes are not replicated between these members; do not wipe any disk",
            )
    leaders = {int(status.get("leader", 0)) for status in statuses}
    listed_ids = {peer.id for listed in member_lists for peer in listed or ()}
    if len(leaders) > 1 or 0 in leaders or (listed_ids and not leaders <= listed_ids):
        raise RequorumError(
            "the members do not agree on a leader: "
            + ", ".join(
                f"{member.name} {int(status.get('leader', 0)):x}"
                for member, status in zip(members, statuses, strict=True)
            )
        )


def _unlisted_names(members: Sequence[QueriedMember], ids: Sequence[int], listed: Sequence[Peer]) -> list[str]:
    listed_ids = {peer.id for peer in listed}
    return [member.name for member, member_id in zip(members, ids, strict=True) if member_id not in listed_ids]


def not_serving_warning(
    statuses: Sequence[Mapping[str, Any]], member_lists: MemberLists, joining_later: Collection[int] = ()
) -> tuple[Reason, ...]:
    """Return a warning that lists the cluster members missing from ``statuses``.

    Members whose IDs are in ``joining_later`` are ignored.
    """
    ids = {int(status["header"]["member_id"]) for status in statuses}
    missing = sorted(
        {
            peer.name or f"{peer.id:x}"
            for listed in member_lists
            for peer in listed or ()
            if peer.id not in ids | {*joining_later}
        }
    )
    return (
        (Reason(code="member-not-serving", text=f"members that are not serving: {', '.join(missing)}"),)
        if missing
        else ()
    )


def peer_url_warnings(
    members: Sequence[QueriedMember], statuses: Sequence[Mapping[str, Any]], member_lists: MemberLists
) -> tuple[Reason, ...]:
    """Return a warning for each member whose configured peer URLs differ from those in the member list.

    The other members keep dialing the outdated URLs, so the member receives messages only on connections that it opens
    itself. The outdated URLs are stored on disk, so they also affect a later restart or restore.
    """
    listed = next((peers for peers in member_lists if peers), ())
    peers = {peer.id: peer for peer in listed}
    warnings = []
    for member, status in zip(members, statuses, strict=True):
        member_id = int(status["header"]["member_id"])
        peer, configured = peers.get(member_id), member.config.peer_urls
        if peer is None or not configured or _normalize(peer.peer_urls) == _normalize(configured):
            continue
        warnings.append(
            Reason(
                code="peer-url-changed",
                subject=member.name,
                text=f"the cluster lists {member.name} with peer URL {', '.join(peer.peer_urls)}, but the "
                f"member is configured with {', '.join(configured)}; run "
                f"`etcdctl member update {member_id:x} --peer-urls={quote(','.join(configured))}` to "
                "update the member list",
            )
        )
    return tuple(warnings)


def _normalize(urls: Sequence[str]) -> set[str]:
    return {url.rstrip("/").lower() for url in urls}
