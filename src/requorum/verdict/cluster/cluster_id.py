"""Choose the cluster to recover when the surveyed disks have different cluster IDs.

The cluster with the most disks is chosen, unless it appears to have been bootstrapped by accident or another cluster's
disk may have newer data.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from requorum.evidence.model import (
    LogEvidence,
    MemberEvidence,
    Peer,
    Survey,
)
from requorum.evidence.timelines import highest_revision
from requorum.messages.phrases import join_names
from requorum.verdict.codes import Reason
from requorum.verdict.model import Finding
from requorum.verdict.rules import Clusters

Ambiguity = Reason[Clusters]


def cluster_id_of(member: MemberEvidence) -> int:
    return member.wal.cluster_id if member.wal else 0


def choose_cluster(
    survey: Survey, members: Sequence[MemberEvidence], findings: list[Finding]
) -> tuple[int, Ambiguity | None, tuple[int, ...]]:
    """Choose which cluster to recover, and append a finding to ``findings`` for each disk of another cluster.

    Return ``(cluster ID, ambiguity, competing cluster IDs)``. ``ambiguity`` explains why the choice is uncertain, or is
    None.
    """
    wals = {member.name: member.wal for member in members if member.wal}
    # Copies of one disk share a member ID, as do restores without flags. Together they count as one disk.
    disk_counts = Counter(
        cluster for cluster, _ in {(wal.cluster_id, wal.member_id) for wal in wals.values()} if cluster
    )
    if not disk_counts:
        return 0, None, ()
    expected = max(len(survey.members), *(_configured_size(member) for member in survey.members))
    lone_clusters = {
        cluster
        for cluster in disk_counts
        if disk_counts[cluster] == 1
        and expected > 1
        and all(_was_always_alone(wal) for wal in wals.values() if wal.cluster_id == cluster)
    }
    candidates = {cluster: size for cluster, size in disk_counts.items() if cluster not in lone_clusters} or dict(
        disk_counts
    )
    max_disks = max(candidates.values())
    largest = sorted(cluster for cluster, size in candidates.items() if size == max_disks)
    leading = [cluster for cluster in largest if not _never_ran(cluster, wals.values())] or largest
    for name, wal in wals.items():
        if wal.cluster_id == leading[0] or not wal.cluster_id:
            continue
        description = "a new one-member cluster" if wal.cluster_id in lone_clusters else "another cluster"
        text = (
            f"disk excluded: its WAL belongs to {description} (cluster ID {wal.cluster_id:x}, expected {leading[0]:x})"
        )
        findings.append(Finding(code="other-cluster", level="danger", subject=name, text=text))
    if len(leading) > 1:
        ids = join_names(f"{cluster_id:x}" for cluster_id in leading)
        reason = f"the disks belong to different clusters, and clusters {ids} are tied for the most disks"
        return leading[0], Reason("equal", reason), tuple(leading[1:])
    if ahead := _minority_member_ahead(survey, members, leading[0]):
        origin = (
            f"cluster {cluster_id_of(ahead):x}"
            if cluster_id_of(ahead)
            else "which has no WAL and lists different members"
        )
        reason = (
            f"the disks belong to different clusters: most belong to cluster {leading[0]:x}, but {ahead.name}'s "
            f"disk ({origin}) may have newer data, up to revision {highest_revision(ahead)}; check whether a "
            "backup was restored or the cluster was re-bootstrapped"
        )
        return leading[0], Reason("minority ahead", reason), (cluster_id_of(ahead),) if cluster_id_of(ahead) else ()
    if leading[0] in lone_clusters and expected > 1:
        text = (
            f"the disk belongs to a one-member cluster, but {expected} members are expected; the member may have "
            "bootstrapped a new cluster from an empty data dir"
        )
        findings.append(
            Finding(
                code="lone-member",
                level="danger",
                subject=next(n for n, wal in wals.items() if wal.cluster_id == leading[0]),
                text=text,
            )
        )
        reason = (
            f"the remaining WAL data belongs to a one-member cluster (ID {leading[0]:x}), but {expected} members "
            "are expected"
        )
        return leading[0], Reason("lone member", reason), ()
    return leading[0], None, ()


def _never_ran(cluster: int, wals: Iterable[LogEvidence]) -> bool:
    """Return whether the cluster was restored from a snapshot and never started, so that it has no new writes."""
    return all(wal.restored_at and wal.last_index <= wal.restored_at for wal in wals if wal.cluster_id == cluster)


def _minority_member_ahead(survey: Survey, members: Sequence[MemberEvidence], chosen: int) -> MemberEvidence | None:
    """Return a member whose disk is from another cluster and may have newer data than cluster ``chosen``, or None.

    A disk is considered only if it was restored from a snapshot or lists a member of ``chosen``.
    """
    has_leader = any(member.status and member.status.leader for member in members if cluster_id_of(member) == chosen)
    if has_leader:
        return None  # if a serving cluster came from a restore, assume that the restore was intentional
    names = {member.name for member in members if cluster_id_of(member) == chosen}
    ids = {peer.id for member in members if member.name in names for peer in _peers_on_disk(member)}
    revisions = [_certain_revision(member) for member in members if member.name in names]
    highest = max(
        [
            *revisions,
            *(merged.tail.revision for merged in survey.merged if merged.follows in names and not merged.tail.doubts),
        ]
    )
    ahead = [
        member
        for member in members
        if (cluster_id_of(member) != chosen if cluster_id_of(member) else _lists_only_other_members(member, ids))
        and highest_revision(member) > highest
        and (_was_restored(member) or shares_members(member, members, chosen))
    ]
    return max(ahead, key=highest_revision, default=None)


def shares_members(member: MemberEvidence, members: Sequence[MemberEvidence], chosen: int) -> bool:
    """Return whether the member's disk lists a peer with the name or peer URL of a member of cluster ``chosen``.

    Either match is enough, because names and URLs can change.
    """
    urls = {url for other in members for url in _peer_urls(other, chosen)}
    names = {peer.name for other in members if cluster_id_of(other) == chosen for peer in _peers_on_disk(other)} - {""}
    return any(peer.name in names or set(peer.peer_urls) & urls for peer in _peers_on_disk(member))


def _lists_only_other_members(member: MemberEvidence, ids: Collection[int]) -> bool:
    """Return whether the db's member list and ``ids`` are both non-empty and have no member ID in common."""
    peer_ids = {peer.id for peer in member.sound_db.peers} if member.sound_db else set()
    return bool(peer_ids and ids) and not peer_ids & set(ids)


def _peers_on_disk(member: MemberEvidence) -> tuple[Peer, ...]:
    wal_peers = member.wal.peers if member.wal else ()
    return (*wal_peers, *(member.readable_db.peers if member.readable_db else ()))


def _was_restored(member: MemberEvidence) -> bool:
    return member.wal is not None and bool(member.wal.restored_at)


def _peer_urls(member: MemberEvidence, cluster: int) -> set[str]:
    """Return the member's configured peer URLs.

    If the member's disk belongs to ``cluster``, also include the peer URLs of every member listed in its db.
    """
    urls = set(member.known_config.peer_urls) if member.known_config else set()
    if cluster_id_of(member) == cluster and member.readable_db:
        urls |= {url for peer in member.readable_db.peers for url in peer.peer_urls}
    return urls


def _certain_revision(member: MemberEvidence) -> int:
    """Return the highest revision confirmed by the member's db or by an exact replay of its WAL.

    Return 0 if the member has no intact db.
    """
    db, replay = member.sound_db, member.replay
    if db is None:
        return 0
    return max(db.revision, replay.revision if replay and not replay.doubts else 0)


def _configured_size(member: MemberEvidence) -> int:
    if member.known_config and member.known_config.initial_cluster:
        return len(member.known_config.initial_cluster.split(","))
    return 1


def _was_always_alone(wal: LogEvidence) -> bool:
    """Return whether the member that wrote this WAL was the cluster's only member throughout the WAL."""
    return bool(wal.voter_sets) and all(
        len(voter_set.voters) == 1 and not voter_set.learners and wal.member_id in voter_set.voters
        for voter_set in wal.voter_sets
    )
