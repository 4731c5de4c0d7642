"""Find reasons why the survey may have missed acknowledged writes.

A write is acknowledged only after a majority of voters have it in their WALs. If the survey reads at least half of the
voters' WALs, one of them must therefore contain the write. This guarantee does not hold if too few WALs were read, or
if other evidence shows that a disk has lost data.
"""

from collections.abc import Sequence
from typing import Literal

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.leftovers import CUT_OFF_LOG
from requorum.survey.evidence.model import Fork, MemberEvidence, ReplayResult, VoterSet
from requorum.survey.evidence.timelines import find_fork_point
from requorum.verdict.cluster import force_new_cluster, shutdown_record
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import (
    format_needed,
    is_running,
    majority,
    may_have_reached,
    read_quorum,
    was_read_to_end,
)
from requorum.verdict.codes import Doubt, Reason


def find_proof_gap(cluster: ClusterView, forks: Sequence[Fork]) -> Doubt | None:
    """Return why the voters' WALs may not contain every acknowledged write, or None if they provably do."""
    if not cluster.voters:
        return Reason("no-voter-set", "no WAL shows which members are voters")
    pre_fork_sets = _pre_fork_voter_sets(cluster, forks)
    initial_ids = force_new_cluster.initial_member_ids((*cluster.counted, *cluster.rivals))
    for voter_set in (*cluster.active_voter_sets, *pre_fork_sets):
        read_ids = cluster.fully_read_voters(voter_set.voters) | _removed_voters_read(cluster, voter_set)
        if voter_set in pre_fork_sets:  # writes on other timelines are part of the loss, so their WALs count as read
            read_ids |= force_new_cluster.voters_with_complete_wals(cluster.rivals, voter_set.voters, initial_ids)
        if not read_ids and len(voter_set.voters) == 1:
            return Reason("too-few-wals", "the only voter's WAL cannot show every write that was acknowledged")
        if len(read_ids) < read_quorum(len(voter_set.voters)):
            return Reason(
                "too-few-wals",
                f"{len(read_ids)} of {len(voter_set.voters)} voters' WALs were read to the end, but "
                f"{format_needed(read_quorum(len(voter_set.voters)))} to rule out additional writes on the "
                "other voters",
            )
    return (
        _check_committed_entries(cluster, forks)
        or _check_applied_entries(cluster)
        or check_replays([member.known_tail for member in cluster.counted])
    )


def check_replays(replays: Sequence[ReplayResult | None]) -> Doubt | None:
    """Report a deletion whose outcome in a replay may differ from the one that its client saw."""
    for replay in replays:
        if replay and replay.unchecked_deletion:
            return Reason(
                "deletion-unchecked",
                f"a replay may change the outcome of the deletion in entry {replay.unchecked_deletion}: its sender "
                "may lack permission, which etcd before 3.5.36 does not always check during a NOSPACE alarm",
            )
    return None


def _check_applied_entries(cluster: ClusterView) -> Doubt | None:
    """Report an applied entry that is now missing from this timeline, or is in fewer than a quorum of WALs.

    A quorum once stored every applied entry, so some disks must have been wiped or reverted to an older state. A db is
    skipped if its own WAL reaches its applied index.
    """
    head_wal = cluster.head_wal
    if head_wal is None:
        return None
    for holder in cluster.counted:
        db = holder.sound_db
        if db is None or (holder.known_log and holder.known_log.last_index >= db.applied_index):
            continue
        checks = cluster.db_checks
        if holder.name in (*checks.rejected, *checks.altered, *cluster.diverged):
            continue  # any other db is trusted as a source, even if it must not be started
        next_term_index = (
            min((entries.first for entries in head_wal.runs if entries.term > db.term), default=0) if db.term else 0
        )
        if 0 < next_term_index <= db.applied_index and holder.name not in checks.unstartable:
            return Reason(
                "committed-on-other-timeline",
                f"entries were committed on two timelines, so more writes may have been lost: {holder.name}'s "
                f"db is at entry {db.applied_index} in term {db.term}, but the most up-to-date WAL has a later "
                f"term starting at entry {next_term_index}",
            )
        lacking = {
            member_id(member): member.name
            for member in cluster.counted
            if member_id(member) in cluster.voters
            and member.known_log
            and member.known_log.last_index < db.applied_index
            and not may_have_reached(member, db.applied_index)
        }
        if len(cluster.voters) - len(lacking) < majority(len(cluster.voters)):
            return Reason(
                "applied-beyond-wals",
                f"some disks have lost data: {holder.name}'s db has applied entry {db.applied_index}, so a "
                "quorum once had that entry; the entry is now missing from the WAL on "
                f"{join_names(sorted(lacking.values()))}",
            )
    return None


def _removed_voters_read(cluster: ClusterView, voter_set: VoterSet) -> set[int]:
    """Return the IDs of the voters in ``voter_set`` that have since been removed but whose WALs are complete.

    Such a WAL was read to the end, includes the member's removal, and does not extend past the most up-to-date WAL.
    """
    head_wal = cluster.head_wal
    voter_ids = set()
    for member in cluster.former_members:
        voter_id = member_id(member)
        if head_wal is None or voter_id not in voter_set.voters or member.known_log is None:
            continue
        removed_at = next(
            (
                later.index
                for later in head_wal.voter_sets
                if later.index > voter_set.index and voter_id not in later.voters
            ),
            0,
        )
        if removed_at and removed_at <= member.known_log.last_index <= head_wal.last_index and was_read_to_end(member):
            voter_ids.add(voter_id)
    return voter_ids


def _check_committed_entries(cluster: ClusterView, forks: Sequence[Fork]) -> Doubt | None:
    """Report an entry that was committed, but that too few voters still have.

    Some voters that acknowledged the entry must have been wiped or moved to another timeline, so they have lost an
    unknown amount of data. A member started with ``--force-new-cluster`` is not reported, because that flag explains
    why its last entries are gone.
    """
    members = (*cluster.counted, *cluster.rivals)
    for holder in members:
        if holder.known_log is None:
            continue
        commit = holder.known_log.commit
        others = [
            member for member in members if member is not holder and _lacks_committed_entry(member, holder, forks)
        ]
        if not any((member in cluster.rivals) != (holder in cluster.rivals) for member in others):
            continue  # wal_checks handles lagging members and deposed leaders within one timeline
        sets = [
            *holder.known_log.voter_sets[:1],
            *(voter_set for voter_set in holder.known_log.voter_sets if voter_set.index <= commit),
        ]
        voters = sets[-1].voters if sets else ()
        lacking = {
            member_id(member): member.name
            for member in others
            if member_id(member) in voters
            and member.known_log
            and not force_new_cluster.find_forced_removals(member.known_log)[0]
        }
        if voters and len(voters) - len(lacking) < majority(len(voters)):
            return Reason(
                "committed-on-other-timeline",
                f"some disks lost an unknown amount of data: {holder.name} records entry {commit} as committed, "
                "but too few voters still have that entry, because the WAL on "
                f"{join_names(sorted(lacking.values()))} now follows a different timeline",
            )
    return None


def _lacks_committed_entry(member: MemberEvidence, holder: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Return whether the WAL of ``member`` lacks an entry that ``holder`` records as committed."""
    if member.known_log is None or holder.known_log is None:
        return False
    if 0 < find_fork_point(member, holder, forks) <= holder.known_log.commit:
        return True
    return member.known_log.last_index < holder.known_log.commit and not may_have_reached(
        member, holder.known_log.commit
    )


def _pre_fork_voter_sets(cluster: ClusterView, forks: Sequence[Fork]) -> tuple[VoterSet, ...]:
    """Return the voter set that was in effect just before each point at which the WALs diverged.

    Later voter sets belong to only one timeline, so they prove nothing about the other timelines.
    """
    if cluster.head is None or cluster.head.known_log is None:
        return ()
    pre_fork_sets = []
    for rival in cluster.rivals:
        index = find_fork_point(rival, cluster.head, forks)
        before = [voter_set for voter_set in cluster.head.known_log.voter_sets if voter_set.index < index]
        pre_fork_sets += before[-1:]
    return tuple(pre_fork_sets)


def has_pre_fork_majority(cluster: ClusterView, forks: Sequence[Fork]) -> bool:
    """Return whether a majority of the voters from before the WALs diverged have a fully read WAL in ``cluster``.

    This must hold for each voter set that applied at that point. Return False if no such set is known.
    """
    pre_fork_sets = _pre_fork_voter_sets(cluster, forks)
    return bool(pre_fork_sets) and all(
        len(cluster.fully_read_voters(voter_set.voters)) >= majority(len(voter_set.voters))
        for voter_set in pre_fork_sets
    )


def check_commit_beyond_wals(cluster: ClusterView, reached: int) -> Doubt | None:
    """Report a commit index that is past the end of every WAL.

    Nothing is reported if the entry could be in the unreadable end of a WAL, or if the index is at most ``reached``.
    ``reached`` is the last index for which data is known to exist.
    """
    wals = [(member, member.known_log) for member in cluster.counted if member.known_log]
    end = max([reached, *(wal.end_index for _, wal in wals)])
    for member, wal in wals:
        commit = wal.commit
        if commit > end and not any(may_have_reached(other, commit) for other in cluster.counted):
            return Reason(
                "commit-beyond-wals",
                f"the WALs lost their last entries, so the latest writes are unknown: {member.name} records "
                f"entry {commit} as committed, but every WAL ends before that entry",
            )
    return None


def check_db_ahead_of_repair(cluster: ClusterView, trusted_revision: int) -> tuple[int, Doubt | None]:
    """Find a db that still has writes that etcd's automatic WAL repair discarded.

    Return the db's revision and an explanation, or (0, None) if no such db has a revision above ``trusted_revision``.
    ``trusted_revision`` is the highest revision found in all other evidence.
    """
    candidates = [
        (member.readable_db.last_revision, member.name)
        for member in cluster.counted
        if member.readable_db
        # Its newest records match no remaining WAL entry, or damage has prevented that check.
        and (member.name in cluster.db_checks.altered or not member.sound_db)
        and member.known_around
        and any(file.kind == CUT_OFF_LOG for file in member.known_around.files)
    ]
    revision, name = max(candidates, default=(0, ""))
    if revision <= trusted_revision:
        return 0, None
    return revision, Reason(
        "db-ahead-of-repair",
        f"etcd truncated {name}'s WAL, and that member's db has newer data (up to revision {revision}); the "
        "truncated entries may have included writes that the db lacks",
    )


def check_removed_member_ahead(cluster: ClusterView, max_revision: int) -> Doubt | None:
    """Report a removed member whose db is ahead of ``max_revision``, the highest revision of the remaining members.

    A normal removal cannot cause this. The member was either removed by force or running with different data.
    """
    for member in cluster.former_members:
        if (db := member.sound_db) and db.last_revision > max_revision:
            return Reason(
                "removed-member-ahead",
                f"{member.name} was removed from the cluster, but its db is at revision {db.last_revision} "
                f"and the remaining members reach only {max_revision}",
            )
    return None


def check_db_beyond_wals(cluster: ClusterView, last: int, max_revision: int) -> Doubt | None:
    """Report a member without a WAL if its db has diverged and is ahead of the rest of the cluster.

    The db is ahead if its consistent index exceeds ``last`` and its revision exceeds ``max_revision``. This happens if
    the member served clients from a db that was copied from elsewhere.
    """
    for member in cluster.counted:
        db = member.sound_db
        if member.known_log or db is None:
            continue
        if member.name in cluster.diverged and db.consistent_index > last and db.revision > max_revision:
            return Reason(
                "db-beyond-wals",
                f"{member.name}'s db has diverged from the other members and is ahead of them all (entry "
                f"{db.consistent_index}, revision {db.revision}); no WAL shows which writes {member.name} "
                "acknowledged",
            )
    return None


def check_data_before_restore(
    cluster: ClusterView, members: Sequence[MemberEvidence], max_revision: int
) -> Doubt | None:
    """Report a leftover directory that predates a restore and may contain revisions above ``max_revision``.

    A restore assigns new IDs and restarts the raft log, so IDs and indexes cannot be compared. This check uses peer
    URLs and revisions instead.
    """
    if not any(member.known_log and member.known_log.restored_at for member in cluster.counted):
        return None
    urls = {
        url
        for member in cluster.counted
        for part in (member.readable_db, member.known_log)
        if part
        for peer in part.peers
        for url in peer.peer_urls
    }
    # A restore without flags records localhost as the peer URL, so also match by port and by the configured URLs.
    ports = {url.rpartition(":")[2] for url in urls if url.startswith("http://localhost:")}
    urls |= {url for member in members if member.known_config for url in member.known_config.peer_urls}
    candidates = [
        (directory.revision + max(directory.last_index - directory.consistent_index, 0), member.name, directory.path)
        for member in members
        if member.known_around
        for directory in member.known_around.folders
        if directory.cluster_id not in (0, cluster.cluster_id) and not directory.note
        if any(url in urls or url.rpartition(":")[2] in ports for url in directory.urls)
    ]
    revision, name, path = max(candidates, default=(0, "", ""))
    if revision <= max_revision:
        return None
    return Reason(
        "data-before-restore",
        f"{path} on {name} contains this cluster's data from before a restore; that data may reach revision "
        f"{revision}, but the data dirs end at revision {max_revision}",
    )


def server_log_high_water(cluster: ClusterView, field: Literal["index", "revision"]) -> tuple[int, str]:
    """Return the highest commit index or revision in the server logs and the active shutdown record, and its origin.

    Return 0 if none is recorded. Only lines logged since etcd last started are used. A member's server log is skipped
    if:

    - the member is running, so it has advanced since its files were read;
    - its WAL is still in term 1, so it was re-created and has not been started since;
    - the log has a different member ID, as it does after a recovery was rolled back.
    """
    marks = [
        (
            getattr(member.known_around.written, field),
            f"{member.name}'s server log ({member.known_around.written.where})",
        )
        for member in cluster.counted
        if member.known_around
        and member.known_log
        and member.known_log.last_term > 1
        and member.known_around.written.member_id == member.known_log.member_id
        and member.name not in cluster.db_checks.forced  # a one-member cluster commits without the others
        and not is_running(member)
    ]
    record = shutdown_record.active_record(cluster.counted)
    if record and record.cluster_id == cluster.cluster_id and not any(map(is_running, cluster.counted)):
        reached = [disk.commit if field == "index" else disk.revision for disk in record.disks]
        marks.append((max(reached, default=0), f"the shutdown record of {shutdown_record.format_time(record)}"))
    return max(marks, default=(0, ""))
