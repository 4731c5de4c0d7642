"""Choose one of a cluster's timelines, or explain why the operator must choose."""

from collections.abc import Sequence
from typing import Literal

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.leftovers import STRAY_WAL
from requorum.survey.evidence.model import MemberEvidence, SnapshotEvidence, Survey
from requorum.survey.evidence.timelines import was_just_bootstrapped
from requorum.verdict.checks import leftovers
from requorum.verdict.codes import Reason
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.incarnations import other_incarnation_dbs
from requorum.verdict.loss.proof_gaps import has_pre_fork_majority
from requorum.verdict.recovery import backup_timelines, relative_criteria, replays
from requorum.verdict.recovery.timeline_case import MAX_EARLY_FORK_INDEX, TimelineCase
from requorum.verdict.rules import TimelineState


def choose_timeline(
    survey: Survey, cases: Sequence[TimelineCase]
) -> tuple[TimelineCase, Literal["one", "decided", "open"]]:
    """Return the best timeline to recover, and the status of that choice.

    The status is "one" if there is no alternative, "decided" if one of several was chosen, or "open" if the operator
    must choose.

    A timeline that contains the writes of all others is always chosen. Otherwise, a timeline needs a majority of the
    voters from before the fork, and must meet one of these conditions:

    - It loses the fewest writes.
    - Its number of lost writes is proven, and the fork is after ``MAX_EARLY_FORK_INDEX``. A late fork suggests that a
      minority ran ``--force-new-cluster``, whereas an early one may mean that the majority was re-bootstrapped.
    """
    ids = {case.cluster.cluster_id for case in cases}
    if len(cases) == 1 or len(ids) > 1:
        return cases[0], "one"
    best = min(cases, key=lambda case: (not case.contains_all_writes, case.loss))
    if best.contains_all_writes:
        return best, "decided"
    smallest_loss = min(case.loss for case in cases)
    comparable = not any(case.cluster.db_checks.index_in_doubt for case in cases)
    for case in cases:
        if not has_pre_fork_majority(case.cluster, survey.forks):
            continue
        forked_early = any(divergent.fork <= MAX_EARLY_FORK_INDEX for divergent in case.baseline.other_timelines)
        if (comparable and case.loss[:2] <= smallest_loss[:2]) or (not forked_early and not case.baseline.unproven):
            return case, "decided"
    return best, "open"


def manual_choice_reason(
    survey: Survey, case: TimelineCase, cases: Sequence[TimelineCase], *, can_start: bool
) -> Reason[TimelineState] | None:
    """Return the first reason why the operator must choose which data to keep. Diverging WALs are not checked here."""
    if snapshot := _describe_untrusted_snapshot(survey, case):
        return Reason("snapshot", snapshot)
    for name, reason in case.cluster.db_checks.restored_alone.items():
        return Reason("restored alone", f"{name}: {reason}")
    if names := case.cluster.with_unique_writes or _other_incarnation_members(survey, case):
        text = (
            f"{join_names(names)}: the db and the WALs are from different incarnations of the cluster, and each "
            "may have writes that the other lacks"
        )
        return Reason("lagging diverged" if case.cluster.with_unique_writes else "other incarnation", text)
    if case.baseline.state.revision == 1 and not case.contains_all_writes:
        holders = join_names(name for other in case.baseline.other_timelines if other.writes for name in other.names)
        text = f"{holders}: the disk may have writes from another timeline, and the other disks have none"
        return Reason("lagging diverged", text)
    if not can_start and (altered := _describe_altered_db(case)):
        return Reason("altered db", altered)
    if moved := leftovers.describe_moved_data(survey):
        return Reason("moved", moved)
    if replay := relative_criteria.before_unused_restore(survey, case):
        text = f"the members were restored and have no writes since, but {replay.id} reaches revision {replay.revision}"
        return Reason("restored over", text)
    if stray := describe_stray_wal(survey, case):
        return Reason("unconfirmed replay", stray)
    if not can_start and (candidates := backup_timelines.describe_choice(survey, case.cluster, case.sources)):
        return Reason("snapshots diverge", candidates)
    if not can_start and (question := _ask_about_replay(survey, case)):
        return question
    if missing_db := describe_missing_db(case, cases):
        return Reason("no db", f"{missing_db}, and the other timelines may lack its writes")
    return None


def describe_stray_wal(survey: Survey, case: TimelineCase) -> str:
    """Describe WAL files that an operator fetched to continue a restored db, or return an empty string."""
    names = {member.name for member in survey.members}
    for member in survey.members:
        for path in _fetched_wal_files(member, survey):
            copies = {
                copy.name: copy for copy in survey.wal_copies if copy.path == path and copy.host in ("", member.host)
            }
            if any(not copy.wal.possible_writes or names.intersection(copy.agrees_with) for copy in copies.values()):
                continue  # it has no writes, or they are of the members' timeline and have been counted
            users = [source for source in case.sources if any(piece.member in copies for piece in source.pieces)]
            remedy = "to replay it, pass the snapshot that it follows with `--snapshot FILE`"
            if not copies:
                remedy = (
                    "it was not read; copy those files to a directory on this machine, and pass that to `--snapshot`"
                )
            elif users:
                remedy = f"a replay onto {users[0].base or 'an empty store'} reaches revision {users[0].revision}"
            return f"{member.name}: {path} is not part of the member's WAL, and may have later writes; {remedy}"
    return ""


def _fetched_wal_files(member: MemberEvidence, survey: Survey) -> list[str]:
    """Return the stray WAL files that may have been meant for this recovery."""
    wal, files = member.known_log, member.known_around.files if member.known_around else ()
    strays = [file.path for file in files if file.kind == STRAY_WAL]
    if wal is None:
        return (
            []
            if any(other.known_log and not other.known_log.unused_since_restore for other in survey.members)
            else strays
        )
    if not wal.restored_at:
        return []  # the member's own WAL has its history, so another WAL is another cluster's
    # etcd cannot start with such a file in its WAL directory. Anywhere else, it may have been lying there for years.
    blocking = [fault.path for fault in wal.faults if (fault.kind, fault.offset) == ("identity", 0)][:1]
    return (strays or blocking) if blocking or wal.unused_since_restore else []


def _describe_untrusted_snapshot(survey: Survey, case: TimelineCase) -> str:
    """Describe a supplied snapshot that is ahead of the disks but cannot be trusted, or return an empty string.

    Such a snapshot may still be the right source, because the disks may have been re-bootstrapped by mistake.
    A snapshot that the survey found counts too, if the disks have no writes at all or were just bootstrapped over it.
    """
    reached = case.baseline.state.revision
    supplied = {
        snapshot.name
        for snapshot in survey.snapshots
        if not snapshot.found or reached == 1 or _was_bootstrapped_over(snapshot, survey, case)
    }
    trusted = reached or max((source.revision for source in case.sources if not source.last_resort), default=0)
    ahead = [
        source
        for source in case.sources
        if source.last_resort and source.id in supplied and source.revision > trusted
        if source.loss.unknown_code != "snapshot-superseded"
    ]
    comparison = " has a higher revision than the disks" if reached else ""
    return f"{ahead[0].id}{comparison}: {ahead[0].loss.why[0]}" if ahead else ""


def _was_bootstrapped_over(snapshot: SnapshotEvidence, survey: Survey, case: TimelineCase) -> bool:
    """Return whether a snapshot from a host has the member IDs of a cluster that was just bootstrapped.

    Stored backups have their own rule, and the data that a rollback set aside was given up on purpose.
    """
    db = snapshot.sound_db
    if db is None or snapshot.data_origin == "stored-backup" or rolled_back.records_of(survey, snapshot.path):
        return False
    return was_just_bootstrapped(case.cluster.counted) and any(peer.id in case.cluster.voters for peer in db.peers)


def _ask_about_replay(survey: Survey, case: TimelineCase) -> Reason[TimelineState] | None:
    """Describe a replay that may save writes, but may also mix two timelines or follow an abandoned one."""
    forced = replays.forced_bases(survey, case.cluster)
    for source in case.sources:
        if source.pieces and source.base in forced and not case.sources[0].loss.proven_none:
            text = f"{source.id} reaches revision {source.revision}, but {replays.describe_forced_base(source.base)}"
            return Reason("unconfirmed replay", text)
    for source in replays.find_open_replays(survey, case.sources, "replay-unconfirmed"):
        risk = (
            "the cluster was restored from another snapshot"
            if source.since_restore
            else "a restore came between the two"
        )
        return Reason(
            "unconfirmed replay",
            f"replaying the WAL onto {source.base} would reach revision {source.revision}; it would corrupt "
            f"the data if {risk}; that cannot be ruled out: {source.loss.why[0]}",
        )
    for source in replays.find_open_replays(survey, case.sources, "snapshot-other-incarnation"):
        return Reason(
            "snapshots diverge",
            f"{source.id} may have writes that the other sources lack: {source.loss.why[0]}",
        )
    return None


def describe_missing_db(case: TimelineCase, cases: Sequence[TimelineCase]) -> str:
    """Return a message if the timeline in ``case`` has no rebuild source but another timeline has one.

    Otherwise, return an empty string.
    """
    if case.sources or not any(other.sources for other in cases):
        return ""
    holder = f" (on {case.cluster.head.name})" if case.cluster.head else ""
    return f"the most up-to-date timeline{holder} has no db left to rebuild from"


def _other_incarnation_members(survey: Survey, case: TimelineCase) -> tuple[str, ...]:
    """Return the members whose dbs may not share the WALs' history, because of a restore or re-bootstrap.

    The result is empty if the cluster can be rebuilt without these dbs and the loss has a known upper bound. It is also
    empty for a quick survey, which cannot distinguish such a db from a damaged one.
    """
    other_incarnations = other_incarnation_dbs(case.cluster, case.baseline)
    others = [
        source
        for source in case.sources
        if not source.last_resort and not (source.db and source.member in other_incarnations)
    ]
    return (
        tuple(other_incarnations)
        if survey.verified and others and not any(source.loss.known for source in others)
        else ()
    )


def _describe_altered_db(case: TimelineCase) -> str:
    """Return a message if some newer writes can be recovered only from a corrupt db, or else an empty string.

    The db contradicts the WAL. The operator must either accept that or lose the newer writes.
    """
    best = next((source for source in case.sources if source.loss.known), None)
    if best is None and case.sources and case.sources[0].last_resort:
        backups = [source for source in case.sources if source.saved_snapshot]
        best = min(backups, key=lambda source: source.last_resort, default=None)
    checks = case.cluster.db_checks
    inflated = {member.name for member in case.cluster.counted if member.readable_db and member.readable_db.reapplied}
    reasons = {name: reason for name, reason in checks.rejected.items() if name not in inflated} | {**checks.altered}
    for source in case.sources:
        reason = reasons.get(source.member, "") if source.db and source.last_resort else ""
        if reason and best is not None and best.loss.at_most != 0 and source.revision > best.revision:
            return (
                f"{source.member}: {reason}; this db reaches revision {source.revision}, but the best "
                f"alternative ({best.id}) ends at revision {best.revision}"
            )
    return ""
