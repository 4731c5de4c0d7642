"""Decide whether a member that is not serving has data that the live cluster lacks.

A running quorum can lack acknowledged writes if its disks were wiped, restored or reverted to an older state. A stopped
member may have the only copy of those writes. This check therefore runs for the verdict, and again before a procedure
sets that member's data aside.

Uncommitted entries are ignored, because a crashed leader normally leaves some at the end of its WAL.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.messages.phrases import format_count
from requorum.survey.evidence.majority import matches_others, max_unique_writes, writes_after
from requorum.survey.evidence.model import DbEvidence, LiveEvidence, LogEvidence, MemberEvidence, Survey, Unknown
from requorum.survey.evidence.ranges import count, within
from requorum.survey.evidence.revision_bumps import format_max_writes
from requorum.survey.evidence.timelines import cluster_restore_revision, find_fork_point, known_commit, wals_overlap
from requorum.verdict.cluster.cluster_id import EACH_SIDE
from requorum.verdict.cluster.db_checks import check_index_beyond_wals, describe_failed_check, describe_separate_restore
from requorum.verdict.cluster.wal_checks import is_running

MAX_IN_FLIGHT = 16
"""The largest revision difference between two members that is attributed to client writes during the survey."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskAhead:
    """Evidence that a member's disk is, or may be, ahead of the live cluster.

    - ``text``: a complete message that names the member.
    - ``detail``: the reason alone, worded to follow "keep NAME's disk: ".
    - ``db_untrusted``: the only evidence is a db that may be wrong. The disk is kept, but this is no false quorum.
    """

    code: Literal["disk ahead", "disk may be ahead", "forced"]
    text: str
    detail: str
    db_untrusted: bool = False


@dataclass(frozen=True, slots=True)
class _LiveCluster:
    """The members that report a leader, and their statuses."""

    members: Sequence[MemberEvidence]
    statuses: Sequence[LiveEvidence]

    @property
    def names(self) -> str:
        return ", ".join(member.name for member in self.members)

    @property
    def revision(self) -> int:
        return max(status.revision for status in self.statuses)

    @property
    def commit(self) -> int:
        return max(status.raft_index for status in self.statuses)

    @property
    def wals(self) -> list[LogEvidence]:
        return [member.known_log for member in self.members if member.known_log]

    @property
    def was_rebuilt(self) -> bool:
        """Whether requorum created this cluster. A member that joined later has no record of that."""
        clusters = {status.cluster_id for status in self.statuses} - {0}
        runs = [run for member in self.members if member.known_around for run in member.known_around.runs]
        return any(run.rebuilt_cluster_id in clusters for run in runs)

    @property
    def recorded_restore(self) -> int:
        """The revision from which requorum rebuilt this cluster, or 0 unless every serving member recorded the rebuild."""
        clusters = {status.cluster_id for status in self.statuses} - {0}
        runs_by_member = [member.known_around.runs if member.known_around else () for member in self.members]
        return min(
            max((run.source_revision for run in runs if run.rebuilt_cluster_id in clusters), default=0)
            for runs in runs_by_member
        )

    @property
    def restored_at(self) -> int:
        """The revision at which this cluster was restored.

        If requorum has no record of the restore, this is a lower bound derived from the members' data. Compaction can
        make that bound less precise.
        """
        return max(self.recorded_restore, cluster_restore_revision(self.members))

    @property
    def ids(self) -> set[int]:
        """The IDs in the live cluster's member list. Empty if the list could not be fetched."""
        return {peer.id for status in self.statuses for peer in status.members}


def ahead_of_live(survey: Survey, member: MemberEvidence, *, estimate: bool = True) -> DiskAhead | None:
    """Return evidence that ``member``'s disk is ahead of the live cluster, or None if there is none.

    If ``estimate`` is true, also report a disk with writes after the revision at which the live cluster was restored.
    After ``requorum cleanup``, only a lower bound on that revision is known, so false alarms are possible.

    A db that failed a check is ignored if only its revision is ahead. So is a db without a WAL that is ahead only in
    its index, and whose records match the live cluster's. Any other doubtful db shows only that the disk may be ahead,
    even one that passed its checks but reached a higher revision from the same entries.
    """
    running = _live_cluster(survey, member)
    if running is None:
        return None
    ahead = _compare(survey, member, running, estimate=estimate)
    db, failure = member.readable_db, describe_failed_check(member, survey.members)
    if ahead is None or db is None:
        return ahead
    wrong_index = _describe_wrong_index(survey, member, db)
    if wrong_index and matches_others(member, db.revision, survey.untied):
        return None
    doubt = failure or wrong_index or _describe_different_result(survey, member, db, running)
    if not doubt:
        return ahead
    ignored = Unknown(code="invalid", unknown=doubt)
    if from_wal := _compare(
        replace(survey, untied=()), replace(member, db=ignored, tail=ignored), running, estimate=estimate
    ):
        return from_wal
    if failure and not _is_corroborated(survey, member, db, running):
        return None
    detail = (
        f"the db is at revision {db.revision} (entry {db.applied_index}) and the live cluster at {running.revision} "
        f"(entry {running.commit}); the db may have writes that the cluster lacks, but cannot prove it: {doubt}"
    )
    return replace(_possibly_ahead(member, "disk may be ahead", detail), db_untrusted=True)


def describe_ignored_db(survey: Survey, member: MemberEvidence) -> str:
    """Return why a db that seems to be ahead of the live cluster was ignored, or an empty string if it was not."""
    running, db = _live_cluster(survey, member), member.readable_db
    if not (running and db and _compare(survey, member, running, estimate=True)) or ahead_of_live(survey, member):
        return ""
    failure = describe_failed_check(member, survey.members) or _describe_wrong_index(survey, member, db)
    return (
        f"the db (entry {db.applied_index}, revision {db.revision}) seems to be ahead of the live cluster, but that "
        f"proves nothing: {failure}; a replacement keeps the db until cleanup"
    )


def _describe_wrong_index(survey: Survey, member: MemberEvidence, db: DbEvidence) -> str:
    """Return a message if a db without a WAL is ahead in its index only, and has no record that the others lack."""
    if member.known_log or max_unique_writes(member, survey.untied):
        return ""
    return check_index_beyond_wals(member, db, survey.members)


def _describe_different_result(survey: Survey, member: MemberEvidence, db: DbEvidence, running: _LiveCluster) -> str:
    """Return a message if the live cluster applied every entry that the db did, so that it cannot have lost one."""
    same_entries = (
        not _is_from_other_cluster(member, running)
        and not max_unique_writes(member, survey.untied)
        and not _fork_points(survey, member, running)
        and _in_running_wal(member, db.applied_index, running)
        and db.applied_index <= running.commit
    )
    return "both applied the same entries, with different results" if same_entries else ""


def _is_corroborated(survey: Survey, member: MemberEvidence, db: DbEvidence, running: _LiveCluster) -> bool:
    """Return whether anything besides its revision suggests that a failed db is ahead."""
    ids = {peer.id for peer in db.peers}
    # A snapshot that was restored on this member alone adds nothing if the cluster's own entries wrote all its records.
    only_repeats = db.reapplied is not None and db.reapplied.explained
    return (
        db.applied_index > running.commit
        or _is_from_other_cluster(member, running)
        or bool(ids and running.ids and not ids & running.ids)
        or (bool(describe_separate_restore(member.log, running.wals)) and not only_repeats)
        or any(index <= db.applied_index for index in _fork_points(survey, member, running))
        or (db.revision == db.last_revision and max_unique_writes(member, survey.untied) > 0)
    )


def _fork_points(survey: Survey, member: MemberEvidence, running: _LiveCluster) -> list[int]:
    return [index for other in running.members if (index := find_fork_point(member, other, survey.forks))]


def _live_cluster(survey: Survey, member: MemberEvidence) -> _LiveCluster | None:
    """Return the serving members, or None if there are none or ``member`` is one of them."""
    serving = [(peer, peer.known_live) for peer in survey.members if peer.known_live and peer.known_live.leader]
    if not serving or any(peer.name == member.name for peer, _ in serving):
        return None
    return _LiveCluster([peer for peer, _ in serving], [status for _, status in serving])


def _compare(survey: Survey, member: MemberEvidence, running: _LiveCluster, *, estimate: bool) -> DiskAhead | None:
    """Compare the disk with the live cluster, taking its db at face value."""
    diverged = _check_divergence(survey, member, running)
    if _is_from_other_cluster(member, running):
        writes_since_restore = _count_writes_since_restore(member, running) if estimate else 0
        if diverged:
            return _check_divergence(survey, member, running, writes_since_restore)
        return _check_other_cluster(member, running, writes_since_restore)
    if diverged and not any(wals_overlap(member, other, survey.forks) for other in running.members):
        return diverged  # the fork point is in WAL files that were purged
    forks = _fork_points(survey, member, running)
    if _has_only_forced_removals(member, min(forks, default=running.commit + 1)):
        return diverged or _check_revision(member, running)
    ahead = _check_commit(member, running, forks) or _check_revision(member, running)
    if ahead and is_running(member) and member.known_live is None and not forks:
        caveat = (
            "this member's etcd is running but not responding, and may have received writes after the other "
            "members were queried"
        )
        ahead = diverged or _possibly_ahead(
            member, "disk may be ahead", f"{ahead.detail}; {caveat}; stop that etcd and rerun the survey"
        )
    return (
        _check_forced_fork(member, running, forks)
        or ahead
        or diverged
        or _check_weak_evidence(member, running, forks)
        or _check_membership(member, running)
    )


def _is_from_other_cluster(member: MemberEvidence, running: _LiveCluster) -> bool:
    """Return whether the disk belongs to a cluster other than the live one.

    Compare the cluster ID in the WAL or, if there is no WAL, the member IDs in the db. A WAL that has lost its cluster
    ID counts as the live cluster's, unless requorum has rebuilt that. A rebuild numbers its entries from 1, so any old
    .snap file would seem to be ahead. A disk without any ID is then an old one if the rebuild left its member out.
    """
    if member.known_log and (member.known_log.cluster_id or not running.was_rebuilt):
        return member.known_log.cluster_id not in {0, *(status.cluster_id for status in running.statuses)}
    db_member_ids = {peer.id for peer in member.readable_db.peers} if member.readable_db else set()
    if db_member_ids:
        return bool(running.ids) and not db_member_ids & running.ids
    own = member.known_config.peer_urls if member.known_log and member.known_config else ()
    listed = {url for status in running.statuses for peer in status.members for url in peer.peer_urls}
    return bool(own and listed) and listed.isdisjoint(own)


def _check_divergence(
    survey: Survey, member: MemberEvidence, running: _LiveCluster, writes_since_restore: int = 0
) -> DiskAhead | None:
    """Detect a disk that seems to be behind the live cluster but has writes that the cluster lacks.

    This can happen if the cluster was reverted to older data and then kept running.
    """
    writes = max_unique_writes(member, survey.untied)
    if not writes:
        return None
    writes = max(writes, writes_since_restore)
    detail = (
        f"has {format_max_writes(writes)} that the live cluster ({running.names}) lacks; the cluster was "
        "reverted or restored to an older state and continued from there"
    )
    return DiskAhead(code="disk ahead", text=f"{member.name}'s disk {detail}", detail=f"the disk {detail}")


def _count_writes_since_restore(member: MemberEvidence, running: _LiveCluster) -> int:
    """Return an upper bound on the number of writes that the member's disk has beyond the restore point.

    The restore point is the revision at which the live cluster was restored. Return 0 if none of those writes is
    committed.
    """
    restore_revision, db = running.restored_at, member.sound_db
    if not (restore_revision and member.known_log and db):
        return 0
    return writes_after(member, restore_revision) if _committed_revision(member, db) > restore_revision else 0


def _committed_revision(member: MemberEvidence, db: DbEvidence) -> int:
    """Return the revision that the db would reach after applying the writes known to be committed.

    If the WAL replay did not count those writes exactly, return the db's current revision.
    """
    if member.known_tail is None or member.known_tail.doubts:
        return db.revision
    return db.revision + count(within(member.known_tail.writes, 0, known_commit(member)))


def _check_other_cluster(member: MemberEvidence, running: _LiveCluster, writes_since_restore: int) -> DiskAhead | None:
    """Check whether a disk from another cluster may be ahead of the live one.

    Revisions are compared because the raft indexes of two clusters are unrelated. The disk is not reported if the live
    cluster was rebuilt from it.
    """
    revision = _exact_revision(member)
    if writes_since_restore:
        return _possibly_ahead(
            member,
            "disk may be ahead",
            (
                f"the disk may have {format_max_writes(writes_since_restore)} that the live cluster lacks; the "
                f"live cluster was restored at revision {running.restored_at}"
            )
            + ("" if running.recorded_restore else " or later (the exact revision is unknown)"),
        )
    if revision <= running.revision:
        return None
    id_note = f" (ID {member.known_log.cluster_id:x})" if member.known_log and member.known_log.cluster_id else ""
    return _possibly_ahead(
        member,
        "disk may be ahead",
        f"the disk belongs to another cluster{id_note}, so the histories differ, and {EACH_SIDE}. The live cluster "
        "may have been restored from older data or bootstrapped separately",
    )


def _exact_revision(member: MemberEvidence) -> int:
    """Return the revision after WAL replay if it is known exactly, or else the db's revision."""
    replayed = member.known_tail.revision if member.known_tail and not member.known_tail.doubts else 0
    return max(member.readable_db.revision if member.readable_db else 0, replayed)


def _check_forced_fork(member: MemberEvidence, running: _LiveCluster, forks: Sequence[int]) -> DiskAhead | None:
    """Check whether the live cluster may have been started with ``--force-new-cluster``.

    This is suspected if the stopped member's WAL has diverged and lists more voters than the live cluster has members.
    """
    wal, live_size = member.known_log, max(len(status.members) for status in running.statuses)
    if not (forks and wal and wal.voter_sets and len(wal.voter_sets[-1].voters) > live_size > 0):
        return None
    if any(_shrank_by_vote(live_wal, wal.voter_sets[-1].voters) for live_wal in running.wals):
        return None
    text = (
        f"the live {len(running.ids)}-member cluster ({running.names}) may have been started with "
        f"--force-new-cluster: {member.name}'s WAL lists more members and diverges at entry {min(forks)}. That "
        f"WAL has at most {format_count(_max_writes_from(member, min(forks)), 'write')} from that entry on"
    )
    return DiskAhead(code="forced", text=text, detail=text)


def _shrank_by_vote(wal: LogEvidence, voters: Sequence[int]) -> bool:
    """Return whether a WAL has never had a single voter since it had ``voters``. ``--force-new-cluster`` leaves one."""
    since = list(itertools.dropwhile(lambda voter_set: {*voter_set.voters} != {*voters}, wal.voter_sets))
    return len(since) > 1 and all(len(voter_set.voters) > 1 for voter_set in since)


def _check_commit(member: MemberEvidence, running: _LiveCluster, forks: Sequence[int]) -> DiskAhead | None:
    """Detect committed entries on the disk that the live cluster lacks or has overwritten."""
    committed = known_commit(member)
    reached = max([running.commit, *(wal.last_index for wal in running.wals)])
    first = min([*forks, reached + 1])
    if committed < first:
        return None
    entries = f"entries {first} to {committed}" if committed > first else f"entry {committed}"
    return DiskAhead(
        code="disk ahead",
        text=f"{member.name} is ahead of the live cluster ({running.names}): the cluster has lost committed "
        f"{entries} (at most {format_count(_max_writes_from(member, first), 'write')})",
        detail=f"the disk records entry {committed} as committed, but the live cluster lacks entry {first}",
    )


def _has_only_forced_removals(member: MemberEvidence, first: int) -> bool:
    """Return whether the entries from ``first`` on have no write, and leave the member alone without a new term.

    ``--force-new-cluster`` appends such entries and marks them as committed by itself. Without an election afterward,
    the member has served no client.
    """
    wal = member.known_log
    if wal is None or not wal.voter_sets or not wal.runs or _max_writes_from(member, first):
        return False
    last = wal.voter_sets[-1]
    return last.index >= first > wal.runs[-1].first and {*last.voters} <= {wal.member_id}


def _check_revision(member: MemberEvidence, running: _LiveCluster) -> DiskAhead | None:
    """Detect a sound db that is more than ``MAX_IN_FLIGHT`` revisions ahead of the live cluster."""
    db = member.sound_db
    if db is None or db.revision <= running.revision + MAX_IN_FLIGHT:
        return None
    if running.ids and not running.ids & {peer.id for peer in db.peers}:
        return None
    return DiskAhead(
        code="disk ahead",
        text=f"{member.name} is ahead of the live cluster ({running.names}): its db is at revision "
        f"{db.revision}, but the cluster is at {running.revision} and has lost the later writes",
        detail=_describe_higher_index(db.applied_index, running)
        if db.applied_index > running.commit
        else _describe_higher_revision(db.revision, running),
    )


def _describe_higher_index(index: int, running: _LiveCluster) -> str:
    return f"the disk records entry {index} as committed, but the live cluster's commit index is only {running.commit}"


def _describe_higher_revision(revision: int, running: _LiveCluster) -> str:
    return f"the db is at revision {revision}, but the live cluster is only at {running.revision}"


def _check_weak_evidence(member: MemberEvidence, running: _LiveCluster, forks: Sequence[int]) -> DiskAhead | None:
    """Check whether a stopped member's disk shows a higher index or revision than the live cluster has.

    Values from damaged files count too. A running member is skipped, because it may have received writes after the
    other members were queried.
    """
    if is_running(member):
        return None
    wal, db = member.known_log, member.readable_db
    committed = max(wal.commit if wal else 0, db.applied_index if db else 0)
    if forks and min(forks) <= committed:
        detail = (
            f"the disk records entry {min(forks)} as committed, but the live cluster has a different entry at that "
            "index"
        )
        return _possibly_ahead(member, "disk may be ahead", detail)
    pending = not forks and _in_running_wal(member, committed, running)
    if committed > running.commit and not pending:
        return _possibly_ahead(member, "disk may be ahead", _describe_higher_index(committed, running))
    applied = max(status.applied_index or status.raft_index for status in running.statuses)
    unapplied = max(db.applied_index - applied, 0) if db and pending else 0
    revision = db.revision if db else 0
    if wal and not wal.cluster_id:  # a WAL without a cluster ID may belong to another cluster
        revision = _exact_revision(member)
    if revision > running.revision + unapplied:
        return _possibly_ahead(member, "disk may be ahead", _describe_higher_revision(revision, running))
    return None


def _in_running_wal(member: MemberEvidence, index: int, running: _LiveCluster) -> bool:
    """Return whether entry ``index`` has the same term in the member's WAL and the live cluster's most up-to-date WAL.

    Followers learn of a commit after the leader does. Just after a leader crashes, its followers may therefore report a
    lower commit index, even though they have every entry that it committed.
    """
    newest = max(running.wals, key=lambda wal: wal.last, default=None)
    if newest is None or member.known_log is None:
        return False
    terms = [
        [entries.term for entries in wal.runs if entries.first <= index <= entries.last]
        for wal in (member.known_log, newest)
    ]
    return bool(terms[0]) and terms[0] == terms[1]


def _check_membership(member: MemberEvidence, running: _LiveCluster) -> DiskAhead | None:
    """Check whether the live cluster may have split off from this member's cluster.

    A split is suspected if both of these are true:

    - This member is a voter according to its WAL, but is not in the live cluster.
    - At most half of the voters listed in that WAL are in the live cluster.
    """
    wal, live_ids = member.known_log, running.ids
    if is_running(member) or wal is None or not live_ids or not wal.voter_sets:
        return None
    voters = wal.voter_sets[-1].voters
    if wal.member_id in live_ids or wal.member_id not in voters or 2 * len(live_ids & set(voters)) > len(voters):
        return None
    return _possibly_ahead(
        member,
        "forced",
        f"this member's WAL lists {len(voters)} voters, but the live cluster has {len(live_ids)} "
        f"{'member' if len(live_ids) == 1 else 'members'} and does not include this one. The live cluster may "
        "have been started with --force-new-cluster or restored separately. Before changing anything, compare "
        "the data dirs with `requorum survey DATA-DIR…`",
    )


def _possibly_ahead(member: MemberEvidence, code: Literal["disk may be ahead", "forced"], detail: str) -> DiskAhead:
    return DiskAhead(code=code, text=f"keep {member.name}'s disk: {detail}", detail=detail)


def _max_writes_from(member: MemberEvidence, first: int) -> int:
    """Return an upper bound on the number of writes in the member's WAL, starting at index ``first``."""
    wal = member.known_log
    if wal is None:
        return 0
    unclassified = max(wal.classified_above - first + 1, 0)
    return count(within(wal.possible_writes, first, wal.last_index)) + unclassified


def reason_to_keep_disk(survey: Survey, member: MemberEvidence) -> str:
    """Return why the member's disk must be kept, or an empty string if it is not ahead of the live cluster."""
    # A member that was powered off during a rebuild boots with etcd running, so its db cannot be compared. An estimated
    # restore revision is too weak a reason to block its replacement, which sets the data aside and deletes nothing.
    ahead = ahead_of_live(survey, member, estimate=not is_running(member))
    return f"keep {member.name}'s disk: {ahead.detail}" if ahead else ""
