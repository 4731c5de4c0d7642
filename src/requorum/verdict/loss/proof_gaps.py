"""Why there may be acknowledged writes that no surveyed disk shows. Each was in the logs of a majority of voters, so it is in
one of those that were read, once they are half of them; what else the disks tell may refute that each kept what it had.
"""

from collections.abc import Sequence
from typing import Literal

from requorum.evidence.leftovers import CUT_OFF_LOG
from requorum.evidence.model import DbEvidence, Fork, LogEvidence, MemberEvidence, VoterSet
from requorum.evidence.timelines import fork_of
from requorum.verdict.cluster import force_new_cluster, shutdown_record
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import enough, majority, may_have_reached, needed, read_to_end, runs_now
from requorum.verdict.codes import Doubt, Reason


def unproven(cluster: ClusterView, forks: Sequence[Fork]) -> Doubt | None:
    """Why there may be acknowledged writes that no surveyed disk shows; None when there cannot be."""
    if not cluster.voters:
        return Reason("no-voter-set", "no log tells who votes")
    before = _before_forks(cluster, forks)
    founders = force_new_cluster.founders_of((*cluster.counted, *cluster.rivals))
    for voter_set in (*cluster.standing, *before):
        read = cluster.read(voter_set.voters) | _removed_since(cluster, voter_set)
        if voter_set in before:  # what other histories hold is counted, wherever it leads
            read |= force_new_cluster.tell_all(cluster.rivals, voter_set.voters, founders)
        if len(read) < enough(len(voter_set.voters)):
            return Reason(
                "too-few-wals",
                f"{len(read)} of {len(voter_set.voters)} voters' logs were read to their end, "
                f"{needed(enough(len(voter_set.voters)))}: what only the others hold cannot be known",
            )
    return _committed_elsewhere(cluster, forks) or _applied_elsewhere(cluster)


def _applied_elsewhere(cluster: ClusterView) -> Doubt | None:
    """That a db which is ahead of its own log, or has none, has applied what the history that is followed does not have, or what
    too few of its voters' logs go on to: it was committed, and disks went back in time, or were emptied."""
    head = cluster.head.wal if cluster.head is not None and cluster.head.wal else None
    if head is None:
        return None
    for holder in cluster.counted:
        db, own = holder.db, holder.log
        if not isinstance(db, DbEvidence) or not db.sound:
            continue
        if isinstance(own, LogEvidence) and own.last_index >= db.applied_index:
            continue
        if holder.name in cluster.db_checks.contradicted or holder.name in cluster.diverged:
            continue
        later = min((run.first for run in head.runs if run.term > db.term), default=0) if db.term else 0
        if later and later <= db.applied_index:
            return Reason(
                "committed-on-other-timeline",
                f"{holder.name}'s db is at entry {db.applied_index} of term {db.term}, and the highest log is of a later term "
                f"from entry {later} on: both were committed, and what else was lost nobody knows",
            )
        short = {
            member_id(member): member.name
            for member in cluster.counted
            if member_id(member) in cluster.voters
            and member.wal
            and member.wal.last_index < db.applied_index
            and not may_have_reached(member, db.applied_index)
        }
        if len(cluster.voters) - len(short) < majority(len(cluster.voters)):
            return Reason(
                "applied-beyond-wals",
                f"{holder.name}'s db is at entry {db.applied_index}, so a majority held it, but the logs of "
                f"{' and '.join(sorted(short.values()))} end before it: disks went back in time, or were emptied",
            )
    return None


def _removed_since(cluster: ClusterView, voter_set: VoterSet) -> set[int]:
    """Voters of a set that were removed later, and whose logs hold this history up to their removal and beyond no end of it:
    what they held is known."""
    head = cluster.head.wal if cluster.head is not None and cluster.head.wal else None
    out = set()
    for member in cluster.gone:
        number = member_id(member)
        if head is None or number not in voter_set.voters or member.wal is None:
            continue
        gone = next(
            (later.index for later in head.voter_sets if later.index > voter_set.index and number not in later.voters),
            0,
        )
        if gone and gone <= member.wal.last_index <= head.last_index and read_to_end(member):
            out.add(number)
    return out


def _committed_elsewhere(cluster: ClusterView, forks: Sequence[Fork]) -> Doubt | None:
    """That of two histories one was committed by voters whose logs tell the other now, or that were emptied: then disks went back
    in time, and what they had held besides nobody knows. None where it was committed without them. One that was forced to be
    alone shows itself that it threw its end away."""
    every = (*cluster.counted, *cluster.rivals)
    for knows in every:
        if knows.wal is None:
            continue
        commit = knows.wal.commit
        others = [member for member in every if member is not knows and _lacks(member, knows, forks)]
        if not any((member in cluster.rivals) != (knows in cluster.rivals) for member in others):
            continue  # whoever lags in the history that is followed, or led it once, is looked at elsewhere
        sets = [*knows.wal.voter_sets[:1], *(one for one in knows.wal.voter_sets if one.index <= commit)]
        voters = sets[-1].voters if sets else ()
        without = {
            member_id(member): member.name
            for member in others
            if member_id(member) in voters and member.wal and not force_new_cluster.forced(member.wal)[0]
        }
        if voters and len(voters) - len(without) < majority(len(voters)):
            return Reason(
                "committed-on-other-timeline",
                f"{knows.name} knows entry {commit} to be committed, so a majority held it, but "
                f"{' and '.join(sorted(without.values()))} hold another history now: disks went back in time, or were emptied, "
                f"and what else was on them nobody knows",
            )
    return None


def _lacks(member: MemberEvidence, knows: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Whether a log has not got what another knows to be committed."""
    if member.wal is None or knows.wal is None:
        return False
    if 0 < fork_of(member, knows, forks) <= knows.wal.commit:
        return True
    return member.wal.last_index < knows.wal.commit and not may_have_reached(member, knows.wal.commit)


def _before_forks(cluster: ClusterView, forks: Sequence[Fork]) -> tuple[VoterSet, ...]:
    """Who voted where other histories leave this one: a history that has made its own voters proves nothing by them."""
    if cluster.head is None or cluster.head.wal is None:
        return ()
    out = []
    for rival in cluster.rivals:
        index = fork_of(rival, cluster.head, forks)
        before = [voter_set for voter_set in cluster.head.wal.voter_sets if voter_set.index < index]
        out += before[-1:]
    return tuple(out)


def supported(cluster: ClusterView, forks: Sequence[Fork]) -> bool:
    """Whether a majority of those who voted before other histories left this one holds it."""
    bases = _before_forks(cluster, forks)
    return bool(bases) and all(
        len(cluster.read(voter_set.voters)) >= majority(len(voter_set.voters)) for voter_set in bases
    )


def before_its_commit(cluster: ClusterView, reached: int) -> Doubt | None:
    """That a log ends, with nothing broken there, before an entry which its own member knew to be committed, and no disk has:
    what came behind that entry nobody knows. ``reached``: the last entry that is known from elsewhere."""
    with_logs = [member for member in cluster.counted if member.wal]
    ends = [max([log.last_index, *(run.last for run in log.unreadable)]) for log in map(_log, with_logs)]
    for member in with_logs:
        commit = _log(member).commit
        if commit > max([reached, *ends]) and not any(may_have_reached(other, commit) for other in with_logs):
            return Reason(
                "commit-beyond-wals",
                f"{member.name} knew entry {commit} to be committed, and every log ends before it: they were cut, or put back, "
                f"and nobody knows what came after",
            )
    return None


def _log(member: MemberEvidence) -> LogEvidence:
    assert member.wal
    return member.wal


def behind_a_cut(cluster: ClusterView, told: int) -> tuple[int, Doubt | None]:
    """What a db holds that nothing else tells (``told``: the revision that all else comes to), because etcd's own repair has cut
    off the end of its log: to what is left of that it looks altered."""
    held = [
        (member.readable_db.last_revision, member.name)
        for member in cluster.counted
        if member.readable_db
        and member.name in cluster.db_checks.altered
        and member.leftovers
        and any(file.kind == CUT_OFF_LOG for file in member.leftovers.files)
    ]
    revision, name = max(held, default=(0, ""))
    if revision <= told:
        return 0, None
    return revision, (
        Reason(
            "db-ahead-of-repair",
            f"etcd has cut off the end of {name}'s log, and its db goes on to revision {revision}: what else was in that end, "
            f"nobody knows",
        )
    )


def removed_member_ahead(cluster: ClusterView, reach: int) -> Doubt | None:
    """Find a removed member whose db is beyond ``reach``, the highest revision that the cluster's own disks lead to.

    A member that leaves in the ordinary way is never ahead, so it was forced out, or it ran on other data.
    """
    for member in cluster.gone:
        if member.readable_db and member.readable_db.sound and member.readable_db.last_revision > reach:
            return Reason(
                "removed-member-ahead",
                f"{member.name} was removed from the cluster, but its db is at revision {member.readable_db.last_revision} "
                f"and the remaining members reach only {reach}",
            )
    return None


def beyond_the_logs(cluster: ClusterView, last: int, reach: int) -> Doubt | None:
    """That a db without a log goes further than all that is followed, by its index (beyond entry ``last``) and by its revision
    (beyond ``reach``), and holds other records: it was put there, and served since."""
    for member in cluster.counted:
        db = member.db
        if member.wal or not isinstance(db, DbEvidence) or not db.sound:
            continue
        if member.name in cluster.diverged and db.consistent_index > last and db.revision > reach:
            return Reason(
                "db-beyond-wals",
                f"{member.name}'s db holds other records, and goes on to entry {db.consistent_index} and revision {db.revision}, "
                f"where all others end before: what was acknowledged there, no log tells",
            )
    return None


def before_a_restore(cluster: ClusterView, members: Sequence[MemberEvidence], reach: int) -> Doubt | None:
    """Whether data from before a restore lies beside these disks, and may hold more than they do. A restore makes new ids, so
    its entries cannot be compared with these logs; that it is of the same members their peer URLs tell."""
    if not any(member.wal and member.wal.restored_at for member in cluster.counted):
        return None
    urls = {
        url
        for member in cluster.counted
        for part in (member.db, member.wal)
        if isinstance(part, DbEvidence | LogEvidence)
        for peer in part.peers
        for url in peer.peer_urls
    }
    # A restore without flags records localhost. The configurations still have the members' URLs; without any, the port tells.
    ports = {url.rpartition(":")[2] for url in urls if url.startswith("http://localhost:")}
    urls |= {url for member in members if member.known_config for url in member.known_config.peer_urls}
    found = [
        (folder.revision + max(folder.last_index - folder.consistent_index, 0), member.name, folder.path)
        for member in members
        if member.leftovers
        for folder in member.leftovers.folders
        if folder.cluster_id not in (0, cluster.cluster_id) and not folder.note
        if any(url in urls or url.rpartition(":")[2] in ports for url in folder.urls)
    ]
    revision, name, path = max(found, default=(0, "", ""))
    if revision <= reach:
        return None
    return Reason(
        "data-before-restore",
        f"{name}'s {path} holds data of these members from before they were restored, perhaps up to revision {revision}, and "
        f"their disks end at {reach}",
    )


def own_words(cluster: ClusterView, what: Literal["index", "revision"]) -> tuple[int, str]:
    """How far the members that count had come, by what their etcds wrote in their own logs since they were started last, and
    whose words those are; 0 where none says anything. One that runs has gone on since its files were read; one that was made
    anew in its first term has not been started since, and one that wrote under another id was another member then (a recovery
    that was rolled back). A power-off certificate in force counts as their word."""
    found = [
        (getattr(member.leftovers.written, what), f"{member.name}'s etcd ({member.leftovers.written.where})")
        for member in cluster.counted
        if member.leftovers
        and member.wal
        and member.wal.last_term > 1
        and member.leftovers.written.member_id == member.wal.member_id
        and member.name not in cluster.db_checks.forced  # a cluster of one commits by itself
        and not runs_now(member)
    ]
    certificate = shutdown_record.in_force(cluster.counted)
    if certificate and certificate.cluster_id == cluster.cluster_id and not any(map(runs_now, cluster.counted)):
        reached = [disk.commit if what == "index" else disk.revision for disk in certificate.disks]
        found.append((max(reached, default=0), f"the power-off certificate of {shutdown_record.when(certificate)}"))
    return max(found, default=(0, ""))
