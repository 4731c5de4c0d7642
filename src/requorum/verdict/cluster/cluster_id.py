"""Choose the cluster to recover when the surveyed disks have different cluster IDs.

The cluster with the most disks is chosen, unless it appears to have been bootstrapped by accident or another cluster's
disk may have writes that it lacks.

Invariant: the revisions of two clusters count different histories. A higher one is a reason to ask the operator, but no
message calls it newer.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.model import LogEvidence, MemberEvidence, Peer, Survey
from requorum.survey.evidence.timelines import TOKEN_PREFIX, highest_revision, member_restore_revision
from requorum.verdict.codes import Reason
from requorum.verdict.model import Finding
from requorum.verdict.rules import Clusters

Ambiguity = Reason[Clusters]
EACH_SIDE = "each side may have writes that the other lacks"


def cluster_id_of(member: MemberEvidence) -> int:
    return member.known_log.cluster_id if member.known_log else 0


def choose_cluster(
    survey: Survey, members: Sequence[MemberEvidence], findings: list[Finding]
) -> tuple[int, Ambiguity | None, tuple[int, ...]]:
    """Choose which cluster to recover, and append a finding to ``findings`` for each disk of another cluster.

    Return ``(cluster ID, ambiguity, competing cluster IDs)``. ``ambiguity`` explains why the choice is uncertain, or is
    None. There are competing IDs only if the choice is uncertain. The cluster ID is 0 if no WAL records one.
    """
    wals = {member.name: member.known_log for member in members if member.known_log}
    disk_counts = _count_disks(wals.values())
    if not disk_counts:
        return 0, None, ()
    expected = max(len(survey.members), *map(_configured_size, survey.members))
    lone_clusters = _find_lone_clusters(disk_counts, wals.values(), expected)
    chosen, *tied = _leading_clusters(disk_counts, lone_clusters, wals.values())
    findings.extend(_other_cluster_findings(wals, chosen, lone_clusters))

    if tied:
        # Members that were restored separately can tie, while a smaller cluster has the newest data.
        ahead = _member_ahead_of_tie(survey, members, [chosen, *tied])
        smaller = [cluster_id_of(ahead)] if ahead and cluster_id_of(ahead) else []
        return chosen, _tie_ambiguity([chosen, *tied], ahead), (*tied, *smaller)
    # If most members were restored from an older backup or re-bootstrapped, the minority has the newest data.
    if ahead := _minority_member_ahead(survey, members, chosen):
        ambiguity = _minority_ambiguity(ahead, chosen)
        if rival := cluster_id_of(ahead):
            return chosen, ambiguity, (rival,)
        return chosen, ambiguity, ()
    # The only WAL left may be that of a wiped member, which has none of the real cluster's data.
    if chosen in lone_clusters and not any(_was_rebuilt_as(member, chosen) for member in members):
        findings.append(_lone_member_finding(wals, chosen, expected))
        return chosen, _lone_member_ambiguity(chosen, expected), ()
    return chosen, None, ()


def _count_disks(wals: Iterable[LogEvidence]) -> Counter[int]:
    """Return the number of disks for each known cluster ID."""
    # Copies of one disk share a member ID, as do restores without flags. Together they count as one disk.
    disks = {(wal.cluster_id, wal.member_id) for wal in wals if wal.cluster_id}
    return Counter(cluster for cluster, _ in disks)


def _find_lone_clusters(disk_counts: Mapping[int, int], wals: Collection[LogEvidence], expected: int) -> set[int]:
    """Return the IDs of the clusters that only ever had one member, although more members are ``expected``."""
    if expected <= 1:
        return set()
    with_one_disk = {cluster for cluster, count in disk_counts.items() if count == 1}
    return with_one_disk - {wal.cluster_id for wal in wals if not _was_always_alone(wal)}


def _leading_clusters(
    disk_counts: Mapping[int, int], lone_clusters: set[int], wals: Collection[LogEvidence]
) -> list[int]:
    """Return the sorted IDs of the best clusters to recover. There is at least one, and several are a tie."""
    # A wiped member can bootstrap a one-member cluster, which must not tie with the real cluster's last disk.
    candidates = set(disk_counts) - lone_clusters
    if not candidates:
        candidates = lone_clusters
    max_disks = max(disk_counts[cluster] for cluster in candidates)
    largest = sorted(cluster for cluster in candidates if disk_counts[cluster] == max_disks)
    # A restore that was never started has no writes of its own, so it does not tie with a cluster that ran.
    started = [cluster for cluster in largest if not _never_ran(cluster, wals)]
    return started or largest


def _other_cluster_findings(
    wals: Mapping[str, LogEvidence], chosen: int, lone_clusters: Collection[int]
) -> list[Finding]:
    findings: list[Finding] = []
    for name, wal in wals.items():
        if wal.cluster_id in (0, chosen):
            continue
        description = "a new one-member cluster" if wal.cluster_id in lone_clusters else "another cluster"
        text = f"disk excluded: its WAL belongs to {description} (cluster ID {wal.cluster_id:x}, expected {chosen:x})"
        findings.append(Finding(code="other-cluster", level="danger", subject=name, text=text))
    return findings


def _member_ahead_of_tie(
    survey: Survey, members: Sequence[MemberEvidence], tied: Sequence[int]
) -> MemberEvidence | None:
    """Return a member that belongs to none of the ``tied`` clusters and may have newer data than one, or None."""
    outside = [member for member in members if cluster_id_of(member) not in tied]
    for cluster in tied:
        own = [member for member in members if cluster_id_of(member) == cluster]
        if ahead := _minority_member_ahead(survey, [*own, *outside], cluster):
            return ahead
    return None


def _tie_ambiguity(clusters: Sequence[int], ahead: MemberEvidence | None) -> Ambiguity:
    ids = join_names(f"{cluster:x}" for cluster in clusters)
    text = f"the disks belong to different clusters, and clusters {ids} are tied for the most disks"
    if ahead:
        text += f"; {ahead.name}'s disk may have writes that they lack"
    return Reason("equal", text)


def _minority_ambiguity(ahead: MemberEvidence, chosen: int) -> Ambiguity:
    origin = "db lists different members"
    if cluster := cluster_id_of(ahead):
        origin = f"{'was restored as' if _was_restored(ahead) else 'belongs to'} cluster {cluster:x}"
    return Reason(
        "minority ahead",
        f"the histories differ: most disks belong to cluster {chosen:x}, but {ahead.name}'s {origin}; {EACH_SIDE}",
    )


def _lone_member_finding(wals: Mapping[str, LogEvidence], chosen: int, expected: int) -> Finding:
    subject = next(name for name, wal in wals.items() if wal.cluster_id == chosen)
    text = (
        f"the disk belongs to a one-member cluster, but {expected} members are expected; the member may have "
        "bootstrapped a new cluster from an empty data dir"
    )
    return Finding(code="lone-member", level="danger", subject=subject, text=text)


def _lone_member_ambiguity(chosen: int, expected: int) -> Ambiguity:
    return Reason(
        "lone member",
        f"the remaining WAL data belongs to a one-member cluster (ID {chosen:x}), but {expected} members are expected",
    )


def _never_ran(cluster: int, wals: Iterable[LogEvidence]) -> bool:
    """Return whether the cluster was restored from a snapshot and never started, so that it has no new writes."""
    return all(wal.restored_at and wal.last_index <= wal.restored_at for wal in wals if wal.cluster_id == cluster)


def _minority_member_ahead(survey: Survey, members: Sequence[MemberEvidence], chosen: int) -> MemberEvidence | None:
    """Return a member whose disk is from another cluster and must not be given up for ``chosen`` unasked, or None.

    A disk is considered only if it was restored from a snapshot or lists a member of ``chosen``. It qualifies by a
    higher revision or, whatever its revision, by the writes that it took on its own after a restore.
    """
    chosen_members = [member for member in members if cluster_id_of(member) == chosen]
    if any(member.known_live and member.known_live.leader for member in chosen_members):
        return None  # if a serving cluster came from a restore, assume that the restore was intentional
    reached = _certain_cluster_revision(survey, chosen_members)
    ahead: list[MemberEvidence] = []
    for member in members:
        if not _is_from_other_cluster(member, chosen, chosen_members):
            continue
        if highest_revision(member) <= reached and not has_split_off(member):
            continue
        if _was_restored(member) or shares_members(member, members, chosen):
            ahead.append(member)
    return max(ahead, key=highest_revision, default=None)


def has_split_off(member: MemberEvidence) -> bool:
    """Return whether a member was restored as a cluster of one, and may have accepted writes since."""
    wal = member.known_log
    return wal is not None and bool(wal.restored_at) and _was_always_alone(wal) and not wal.unused_since_restore


def split_from(survey: Survey, cluster_id: int) -> set[str]:
    """Return the members that split off from a cluster by restoring a revision that this cluster has reached.

    If the cluster is below that revision, it was probably wiped, and the restore may be the only data.
    """
    own = [member for member in survey.members if cluster_id_of(member) == cluster_id]
    reached = max(map(highest_revision, own), default=0)
    others = [member for member in survey.members if member not in own and has_split_off(member)]
    return {member.name for member in others if member_restore_revision(member) <= reached}


def _certain_cluster_revision(survey: Survey, members: Sequence[MemberEvidence]) -> int:
    """Return the highest revision confirmed by the dbs of ``members``, or by an exact replay of their WALs."""
    names = {member.name for member in members}
    revisions = [_certain_revision(member) for member in members]
    for merged in survey.merged:
        if merged.follows in names and not merged.tail.doubts:
            revisions.append(merged.tail.revision)
    return max(revisions)


def _is_from_other_cluster(member: MemberEvidence, chosen: int, chosen_members: Sequence[MemberEvidence]) -> bool:
    if cluster := cluster_id_of(member):
        return cluster != chosen
    # Only the WAL records the cluster ID, so a disk that lost its WAL is judged by the members in its db.
    ids = {peer.id for other in chosen_members for peer in _peers_on_disk(other)}
    return _lists_only_other_members(member, ids)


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
    wal_peers = member.known_log.peers if member.known_log else ()
    return (*wal_peers, *(member.readable_db.peers if member.readable_db else ()))


def _was_restored(member: MemberEvidence) -> bool:
    return member.known_log is not None and bool(member.known_log.restored_at)


def _was_rebuilt_as(member: MemberEvidence, cluster: int) -> bool:
    """Return whether a recovery created ``cluster`` with this member.

    The run's record says so until it is cleaned up. Where the run could edit the settings, the member's ID also derives
    from the run's token. A member that was wiped later bootstraps with the same IDs, so its WAL must not begin empty.
    """
    config, wal = member.known_config, member.known_log
    if wal is None or wal.cluster_id != cluster or wal.restored_at == 0:
        return False
    if member.known_around and any(run.rebuilt_cluster_id == cluster for run in member.known_around.runs):
        return True
    return config is not None and config.token.startswith(TOKEN_PREFIX) and wal.member_id == config.founder_id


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
    db, replay = member.sound_db, member.known_tail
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
