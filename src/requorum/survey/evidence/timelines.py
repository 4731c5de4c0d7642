"""Group WALs into timelines and find their fork points.

Two logs of one raft group that have an entry with the same index and term are identical up to that entry. After it,
they can differ only by a deposed leader's uncommitted entries from an earlier term.

Any other difference means two timelines under one cluster ID. The causes are a start with ``--force-new-cluster``, a
re-bootstrapped cluster, or a quorum of disks that lost acknowledged entries.
"""

from collections.abc import Sequence

from requorum.survey.evidence.model import DbEvidence, Fork, IndexRange, LogEvidence, MemberEvidence, TermRange
from requorum.survey.evidence.ranges import count, union, within

_WEEK_SECONDS = 7 * 24 * 3600

TOKEN_PREFIX = "requorum-"  # noqa: S105
"""The beginning of the cluster token that a rebuild gives its members. The run ID follows."""
DRILL_SUFFIX = "-drill"
"""The end of a drill's cluster token. It marks the members after the run's journal is gone."""


def is_drill_token(token: str) -> bool:
    """Return whether a drill gave the members this cluster token."""
    return token.startswith(TOKEN_PREFIX) and token.endswith(DRILL_SUFFIX)


def known_commit(member: MemberEvidence) -> int:
    """Return the last index that the member's disk proves to be committed.

    The evidence is the WAL's checksummed commit index, or db records that match the WAL's entries.
    """
    wal, db = member.known_log, member.sound_db
    if wal is None:
        return 0
    commit = min(wal.commit, wal.end_index)
    if db and db.known_footing:
        if db.known_footing.kind in ("records", "start"):
            commit = max(commit, min(db.consistent_index, wal.last_index), db.known_footing.index)
        elif db.known_footing.kind == "beyond":
            commit = max(commit, wal.last_index + db.known_footing.extra)
        elif db.known_footing.kind in ("moved", "unclear"):
            commit = max(commit, db.known_footing.index)
    return commit


def member_restore_revision(member: MemberEvidence, bootstrap_entries: int = 0) -> int:
    """Return a lower bound on the revision of the snapshot that the member was restored from, or 0 if none is known.

    The bound is the db's revision minus the maximum number of writes since the restore. If the WAL is unavailable,
    every applied entry after the first ``bootstrap_entries`` is assumed to be a write.
    """
    wal, db = member.known_log, member.readable_db
    if wal is None and db and db.sound and db.consistent_index:
        max_writes = max(
            db.consistent_index - bootstrap_entries, db.applied_index - bootstrap_entries, 0
        )  # the consistent index may be wrong
        revision = db.last_revision - db.bumped
        return max(revision - max_writes, 1) if revision > max_writes + 1 else 0
    if wal is None or db is None or not wal.restored_at:
        return 0
    first, last = wal.restored_at + 1, db.applied_index
    unclassified = max(min(last, wal.classified_above) - first + 1, 0)
    written = unclassified + count(within(wal.possible_writes, first + unclassified, last))
    return max(db.last_revision - db.bumped - written, db.restored_revision)


def cluster_restore_revision(members: Sequence[MemberEvidence]) -> int:
    """Return a lower bound on the cluster's revision when it was restored, or 0 if there is no sign of a restore."""
    return max((member_restore_revision(member, count_bootstrap_entries(members)) for member in members), default=0)


def highest_revision(member: MemberEvidence) -> int:
    """Return an upper bound on the revision that the member would reach by applying its whole WAL."""
    index, revision = 0, 1
    if db := member.sound_db:
        index, revision = db.applied_index, db.revision
        if member.known_tail:
            index, revision = member.known_tail.to_index, max(revision, member.known_tail.revision)
    return revision + (max_writes_from(member.known_log, index + 1) if member.known_log else 0)


def max_writes_from(wal: LogEvidence, first: int) -> int:
    """Return the number of WAL entries from index ``first`` on that may be writes, including unreadable entries."""
    end = wal.end_index
    unclassified = IndexRange(first=first, last=min(end, wal.classified_above))
    return count(union(within(wal.possible_writes, first, end), within(wal.unreadable, first, end), [unclassified]))


def wiped_after_restore(members: Sequence[MemberEvidence]) -> set[str]:
    """Return the names of the members that were bootstrapped empty, and that a restored cluster ran without.

    Their WALs match the start of the cluster's, but their dbs lack the restored data. The result is empty if any member
    that began empty may have been part of the quorum.
    """
    wals = {member.name: member.known_log for member in members if member.known_log}
    commit = max((wal.commit for wal in wals.values() if wal.restored_at and wal.commit > wal.restored_at), default=0)
    empty = {name for name, wal in wals.items() if wal.restored_at == 0}
    unused = {
        member.name
        for member in members
        if member.known_log and member.known_log.blank and member.known_log.last_index < commit
        if member.readable_db is None or member.readable_db.revision < 2
    }
    return empty if empty <= unused else set()


def count_bootstrap_entries(members: Sequence[MemberEvidence]) -> int:
    """Return the number of bootstrap entries in the members' WALs, or 0 if no WAL has any.

    etcd writes one such entry for each initial member when it creates a cluster.
    """
    return max((len(member.known_log.founders) for member in members if member.known_log), default=0)


def wals_overlap(member: MemberEvidence, other: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Return whether two members' WALs have an entry with the same index and term before any known fork point.

    If so, they also share all earlier entries.
    """
    if member.known_log is None or other.known_log is None:
        return False
    before_fork = (find_fork_point(member, other, forks) or 1 << 62) - 1
    return member.known_log.cluster_id == other.known_log.cluster_id and any(
        own_entries.term == other_entries.term
        and max(own_entries.first, other_entries.first) <= min(own_entries.last, other_entries.last, before_fork)
        for own_entries in member.known_log.runs
        for other_entries in other.known_log.runs
    )


def find_fork_point(member: MemberEvidence, other: MemberEvidence, forks: Sequence[Fork]) -> int:
    """Return the first index at which two members' WALs are known to differ in term or contents, or 0."""
    if member.known_log is None or other.known_log is None:
        return 0
    indexes = [_first_term_mismatch(_known_terms(member, member.known_log), _known_terms(other, other.known_log))]
    for fork in forks:
        own_groups = [position for position, group in enumerate(fork.groups) if member.name in group]
        other_groups = [position for position, group in enumerate(fork.groups) if other.name in group]
        if own_groups and other_groups and own_groups != other_groups:
            indexes.append(fork.index)
    return min((index for index in indexes if index), default=0)


def shared_applied_index(
    member: MemberEvidence,
    db: DbEvidence,
    other: MemberEvidence,
    wal: LogEvidence,
    single_cluster: bool,
    forks: Sequence[Fork],
) -> int:
    """Return the index up to which the WAL of ``other`` is certain to match the entries that ``member`` applied.

    Entries match if ``other`` has committed them, or if both members have the same term at that index or a later one.
    Return 0 if the members belong to different clusters or timelines. A member without a WAL has no cluster ID, so it
    is assumed to be in the same cluster only if ``single_cluster`` is set.
    """
    if member.known_log:
        if member.known_log.cluster_id != wal.cluster_id or find_fork_point(other, member, forks):
            return 0
        shared_ends = [
            min(own_entries.last, other_entries.last)
            for own_entries in member.known_log.runs
            for other_entries in wal.runs
            if own_entries.term == other_entries.term
            and max(own_entries.first, other_entries.first) <= min(own_entries.last, other_entries.last)
        ]
        return max([known_commit(other), *shared_ends])
    if not single_cluster:
        return 0
    term = wal.term_at(db.consistent_index)
    return max(known_commit(other), db.consistent_index if term and term == db.term else 0)


def _known_terms(member: MemberEvidence, wal: LogEvidence) -> tuple[TermRange, ...]:
    """Return the term ranges of ``wal``, including the db's last applied entry if the WAL has lost it.

    That entry is added only if the db's records match the rest of the WAL.
    """
    db = member.sound_db
    if db is None or not db.term or db.known_footing is None:
        return wal.runs
    index = db.applied_index
    in_wal = any(entries.first <= index <= entries.last for entries in wal.runs)
    if (
        db.known_footing.kind not in ("records", "beyond")
        or in_wal
        or index <= max((entries.last for entries in wal.runs if entries.term > db.term), default=0)
    ):
        return wal.runs
    return tuple(
        sorted((*wal.runs, TermRange(first=index, last=index, term=db.term)), key=lambda entries: entries.first)
    )


def _first_term_mismatch(term_ranges: Sequence[TermRange], other: Sequence[TermRange]) -> int:
    """Return the first index at which two WALs must have different terms, or 0.

    A mismatch can be detected even if one WAL lacks the entry. Terms never decrease, so the missing entry's term cannot
    exceed that of any later entry in the same WAL.
    """
    indexes = []
    for own_entries in term_ranges:
        for other_entries in other:
            first = max(own_entries.first, other_entries.first)
            if first <= min(own_entries.last, other_entries.last) and own_entries.term != other_entries.term:
                indexes.append(first)
            elif own_entries.term < other_entries.term and own_entries.first > other_entries.first:
                indexes.append(other_entries.first)
            elif own_entries.term > other_entries.term and own_entries.first < other_entries.first:
                indexes.append(own_entries.first)
    return min(indexes, default=0)


def share_term_after_fork(member: MemberEvidence, other: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Return whether the same term appears in both members' WALs, at or after the entry where they diverge.

    If so, that term had two leaders, which raft does not allow. A member must have voted twice after its disk was wiped
    or reverted to an older state.
    """
    fork = find_fork_point(member, other, forks)
    if not fork:
        return False
    assert member.known_log
    assert other.known_log
    own_terms, other_terms = (
        {entries.term for entries in wal.runs if entries.last >= fork} for wal in (member.known_log, other.known_log)
    )
    return bool(own_terms & other_terms)


def is_superseded(member: MemberEvidence, by: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Return whether the WALs of ``member`` and ``by`` differ only because ``member`` has obsolete, uncommitted
    entries.

    A deposed leader leaves such entries. The WAL of ``by`` must be more up to date, and ``member`` must have no entry
    at or after the fork point that is known to be committed.
    """
    # Compare the last entries, not the terms at the fork point: a leader can be deposed before it replicates anything.
    fork = find_fork_point(member, by, forks)
    return (
        bool(fork)
        and _last_entry(member) < _last_entry(by)
        and not share_term_after_fork(member, by, forks)
        and known_commit(member) < fork
    )


def is_on_timeline(member: MemberEvidence, head: MemberEvidence, forks: Sequence[Fork]) -> bool:
    """Return whether the member's WAL agrees with that of ``head``, ignoring a deposed leader's uncommitted entries."""
    return member is head or not find_fork_point(member, head, forks) or is_superseded(member, head, forks)


def timeline_heads(members: Sequence[MemberEvidence], forks: Sequence[Fork]) -> tuple[MemberEvidence, ...]:
    """Return the head of each timeline: the member with that timeline's most up-to-date WAL.

    The heads are sorted from most to least up to date.
    """
    with_wals = [member for member in members if member.known_log]
    with_wals.sort(key=lambda member: (_last_entry(member), known_commit(member)), reverse=True)
    head_members: list[MemberEvidence] = []
    for member in with_wals:
        if not any(is_on_timeline(member, head, forks) for head in head_members):
            head_members.append(member)
    return tuple(head_members)


def _last_entry(member: MemberEvidence) -> tuple[int, int]:
    assert member.known_log
    return member.known_log.last


def is_restored_backup(member: MemberEvidence) -> bool:
    """Return whether a member has no entries since its restore, and another member's WAL wrote its latest records.

    Its db is then a base for that WAL, whichever cluster ID the restore gave it.
    """
    db, wal = member.sound_db, member.known_log
    if db is None or wal is None or db.known_footing is None:
        return False
    return (
        db.known_footing.kind == "moved" and wal.restored_at == wal.last_index == db.consistent_index < db.applied_index
    )


def was_just_bootstrapped(members: Sequence[MemberEvidence]) -> bool:
    """Return whether the members' WALs begin with a bootstrap, and their data dirs are less than a week old.

    etcd bootstraps itself with its old IDs if its data dirs are lost, and an API server writes to it at once. A
    reinstallation looks the same, so a cluster that has been in use for longer is taken to be the intended one.
    """
    ages = [
        member.clock - member.known_around.created
        for member in members
        if member.known_log and member.clock and member.known_around and member.known_around.created
    ]
    bootstrapped = any(member.known_log and member.known_log.restored_at == 0 for member in members)
    return bootstrapped and bool(ages) and max(ages) < _WEEK_SECONDS
