"""Which cluster the surveyed disks are about, where they are of several: that of most of them, unless it is one that somebody
made by mistake, or another disk holds more.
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
from requorum.verdict.codes import Reason
from requorum.verdict.model import Finding
from requorum.verdict.rules import Clusters

Ambiguity = Reason[Clusters]


def cluster_of(member: MemberEvidence) -> int:
    return member.wal.cluster_id if member.wal else 0


def chosen_cluster(
    survey: Survey, members: Sequence[MemberEvidence], findings: list[Finding]
) -> tuple[int, Ambiguity | None, tuple[int, ...]]:
    """The id of the cluster that these disks are about; why it cannot be told when it cannot, and then the other ids."""
    logs = {member.name: member.wal for member in members if member.wal}
    # Copies of one disk, and restores without flags, share one member id: they are one disk more, however many there are.
    groups = Counter(cluster for cluster, _ in {(log.cluster_id, log.member_id) for log in logs.values()} if cluster)
    if not groups:
        return 0, None, ()
    expected = max(len(survey.members), *(_configured(member) for member in survey.members))
    alone = {
        cluster
        for cluster in groups
        if groups[cluster] == 1
        and expected > 1
        and all(_lonely(log) for log in logs.values() if log.cluster_id == cluster)
    }
    real = {cluster: size for cluster, size in groups.items() if cluster not in alone} or dict(groups)
    best = max(real.values())
    most = sorted(cluster for cluster, size in real.items() if size == best)
    leading = [cluster for cluster in most if not _never_ran(cluster, logs.values())] or most
    for name, log in logs.items():
        if log.cluster_id == leading[0] or not log.cluster_id:
            continue
        what = "an impostor: a new cluster of its own" if log.cluster_id in alone else "another cluster"
        text = f"not counted: its log belongs to {what} (id {log.cluster_id:x}, not {leading[0]:x})"
        findings.append(Finding(code="other-cluster", level="danger", subject=name, text=text))
    if len(leading) > 1:
        ids = " and ".join(f"{cluster_id:x}" for cluster_id in leading)
        why = f"the disks belong to different clusters ({ids}), and none has more of them"
        return leading[0], Reason("equal", why), tuple(leading[1:])
    if more := _holds_more(survey, members, leading[0]):
        whose = f"of {cluster_of(more):x}" if cluster_of(more) else "which has no log and names other members"
        why = (
            f"the disks belong to different clusters: most are of {leading[0]:x}, and {more.name}'s, {whose}, holds "
            f"revision {highest_revision(more)}, more than any of them: was a backup restored, or a cluster made anew?"
        )
        return leading[0], Reason("minority ahead", why), (cluster_of(more),) if cluster_of(more) else ()
    if leading[0] in alone and expected > 1:
        text = f"it is a cluster of one, although {expected} members are expected: an impostor that started empty?"
        findings.append(
            Finding(
                code="lone-member",
                level="danger",
                subject=next(n for n, log in logs.items() if log.cluster_id == leading[0]),
                text=text,
            )
        )
        why = f"the only log left belongs to a cluster of one (id {leading[0]:x}), {expected} are expected"
        return leading[0], Reason("lone member", why), ()
    return leading[0], None, ()


def _never_ran(cluster: int, logs: Iterable[LogEvidence]) -> bool:
    """Whether a cluster is one that was restored from a snapshot, and has not been started since: nobody wrote to it."""
    return all(log.restored_at and log.last_index <= log.restored_at for log in logs if log.cluster_id == cluster)


def _holds_more(survey: Survey, members: Sequence[MemberEvidence], chosen: int) -> MemberEvidence | None:
    """The disk of another cluster of these members that may hold more than all of the chosen one's, if there is one. What serves
    was chosen before: where it came from a restore, somebody wanted that."""
    served = any(member.status and member.status.leader for member in members if cluster_of(member) == chosen)
    if served:
        return None
    own = {member.name for member in members if cluster_of(member) == chosen}
    ids = {peer.id for member in members if member.name in own for peer in _recorded(member)}
    sure = [_sure(member) for member in members if member.name in own]
    highest = max(
        [*sure, *(merged.tail.revision for merged in survey.merged if merged.follows in own and not merged.tail.doubts)]
    )
    found = [
        member
        for member in members
        if (cluster_of(member) != chosen if cluster_of(member) else _names_others(member, ids))
        and highest_revision(member) > highest
        and (_restored(member) or of_these(member, members, chosen))
    ]
    return max(found, key=highest_revision, default=None)


def of_these(member: MemberEvidence, members: Sequence[MemberEvidence], chosen: int) -> bool:
    """Whether a disk records members that have the URLs or names of the chosen cluster's: one of the two may have been changed
    since."""
    urls = {url for one in members for url in _peer_urls(one, chosen)}
    names = {peer.name for one in members if cluster_of(one) == chosen for peer in _recorded(one)} - {""}
    return any(peer.name in names or set(peer.peer_urls) & urls for peer in _recorded(member))


def _names_others(member: MemberEvidence, ids: Collection[int]) -> bool:
    """Whether a db without a log names members, and none of them is one of these."""
    named = {peer.id for peer in member.readable_db.peers} if member.readable_db and member.readable_db.sound else set()
    return bool(named and ids) and not named & set(ids)


def _recorded(member: MemberEvidence) -> tuple[Peer, ...]:
    """The members that a disk names."""
    named = member.wal.peers if member.wal else ()
    return (*named, *(member.readable_db.peers if member.readable_db else ()))


def _restored(member: MemberEvidence) -> bool:
    """Whether a disk was restored from a snapshot: it lies where these members' do, whatever URLs it was given or not."""
    return member.wal is not None and bool(member.wal.restored_at)


def _peer_urls(member: MemberEvidence, cluster: int) -> set[str]:
    """The peer URLs of a cluster, by a member's configuration, and by its db where its disk is of that cluster."""
    urls = set(member.known_config.peer_urls) if member.known_config else set()
    if cluster_of(member) == cluster and member.readable_db:
        urls |= {url for peer in member.readable_db.peers for url in peer.peer_urls}
    return urls


def _sure(member: MemberEvidence) -> int:
    """The revision that a member's disk comes to by its db, and by its log where nothing is in doubt."""
    if member.readable_db is None or not member.readable_db.sound:
        return 0
    sure = member.replay is not None and not member.replay.doubts
    return max(member.readable_db.revision, member.replay.revision if member.replay and sure else 0)


def _configured(member: MemberEvidence) -> int:
    if member.known_config and member.known_config.initial_cluster:
        return len(member.known_config.initial_cluster.split(","))
    return 1


def _lonely(log: LogEvidence) -> bool:
    """Whether a log's own member has always been alone: no learner's, and of nobody who ever had company."""
    return bool(log.voter_sets) and all(
        len(voter_set.voters) == 1 and not voter_set.learners and log.member_id in voter_set.voters
        for voter_set in log.voter_sets
    )
