"""Provide the candidates that start from a member's db: alone, or with the member's own WAL."""

from dataclasses import replace

from requorum.survey.evidence.bases import Base, is_damaged, list_bases
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import original_of_cut_wal
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.loss.baseline import (
    LossBaseline,
    StoreState,
    compute_loss,
    entries_after,
    last_matching_index,
    state_after,
)
from requorum.verdict.loss.incarnations import describe_term_mismatch
from requorum.verdict.model import Loss
from requorum.verdict.recovery import candidates, replays
from requorum.verdict.recovery.candidates import Candidate


def own_files(member: MemberEvidence, cluster: ClusterView, baseline: LossBaseline) -> list[Candidate]:
    """Return the candidates that a member provides on its own: its db with WAL replay, and its db alone."""
    db = member.sound_db
    if db is None or member.name in cluster.diverged:
        return []
    count = compute_loss(
        StoreState(index=db.applied_index, revision=db.revision, doubts=()), db.applied_index, baseline
    )
    if reason := describe_term_mismatch(member, baseline):
        count = Loss.unknown(Reason("db-other-incarnation", reason))
    elif member.name in cluster.db_checks.forced and cluster.db_checks.unbounded:
        count = Loss.unknown(cluster.db_checks.unbounded)
    db_only = replace(_db_only(member, count), entries_after=entries_after(db.applied_index, baseline, cluster))
    replay = member.known_tail
    if replay is None or replay.to_index <= replay.from_index:
        return [db_only]
    shared = last_matching_index(member, baseline.wal, replay.to_index)
    count = compute_loss(state_after(replay, db, shared), shared, baseline)
    if shared < replay.to_index:
        why = f"the member's WAL diverges from the most up-to-date WAL after entry {shared}"
        count = replace(count, why=(*count.why, why))
    return [replace(_with_own_wal(db_only, member), count=count), db_only]


def distrust_if_altered(candidate: Candidate, cluster: ClusterView) -> Candidate:
    """Make a candidate a last resort if a record or the index in its db does not match the WAL.

    Replayed transaction conditions may evaluate differently on such a db, so the result cannot be predicted.
    """
    member = candidate.db_member
    if not (reason := cluster.db_checks.altered.get(member, "")):
        return candidate
    doubt: Doubt = Reason("db-contradicted" if member in cluster.db_checks.index_in_doubt else "db-altered", reason)
    count = replace(Loss.unknown(doubt), why=(f"{member}: {reason}",))
    return candidates.as_last_resort(candidates.unpredictable(candidate, reason), count)


def rejected_dbs(survey: Survey, cluster: ClusterView, baseline: LossBaseline) -> list[Candidate]:
    """Return the last resorts that start from a db that failed a consistency check.

    A db that fails only because etcd cut its WAL short is not at fault, and is no last resort.
    """
    counted = {member.name for member in cluster.counted}
    found = []
    for member in cluster.counted:
        if member.name not in cluster.db_checks.rejected or not member.readable_db:
            continue
        if member.readable_db.faults and is_damaged(member):
            continue  # etcd cannot open it, so only a salvage can use it
        if original_of_cut_wal(member):
            text = "etcd cut its damaged WAL short, and the original is not read while etcd runs"
            found.append(_db_only(member, Loss.unknown(Reason("db-ahead-of-repair", text))))
            continue
        text = f"the db failed a consistency check: {cluster.db_checks.rejected[member.name]}"
        own = last_resorts(member, Reason("db-contradicted", text))
        found += own
        ran = member.known_log is not None and member.known_log.last_index > (member.known_log.restored_at or 0)
        if not ran or not _matches_wal(member):
            continue
        for merged in survey.merged:
            if merged.base == member.name and merged.follows in counted and merged.tail.revision > own[0].revision:
                found.append(candidates.as_last_resort(replays.replay(merged, survey, cluster, baseline), own[0].count))
    return found


def last_resorts(member: MemberEvidence, doubt: Doubt) -> list[Candidate]:
    """Return a member's untrusted db as a last resort with an unknown loss, also with its own WAL if the two match."""
    db_only = replace(_db_only(member, Loss.unknown(doubt)), last_resort=True)
    alignment = member.readable_db.known_footing if member.readable_db else None
    if alignment and alignment.kind == "altered":
        text = f"{doubt.text}; the db's data does not match the WAL entries ({alignment.why})"
        return [replace(candidates.unpredictable(db_only, text), count=Loss.unknown(replace(doubt, text=text)))]
    if member.known_tail and member.known_tail.writes and _matches_wal(member):
        return [_with_own_wal(db_only, member), db_only]
    return [db_only]


def _matches_wal(member: MemberEvidence) -> bool:
    """Return whether the member's WAL shows at which entry the data in its db ends."""
    db, wal = member.sound_db, member.known_log
    if db is None or wal is None or db.known_footing is None or db.reapplied:
        return False
    if db.known_footing.kind == "start":
        return any(peer.id == wal.member_id for peer in db.peers)
    return db.known_footing.kind in ("records", "moved", "beyond")


def _base(member: MemberEvidence) -> Base:
    (base,) = list_bases([member])
    return base


def _db_only(member: MemberEvidence, count: Loss) -> Candidate:
    base = _base(member)
    return candidates.bare(base, f"{member.name}: bare db", count, base.db.applied_index)


def _with_own_wal(db_only: Candidate, member: MemberEvidence) -> Candidate:
    assert member.known_tail
    base = replace(_base(member), wal_dir=member.known_log.wal_dir if member.known_log else member.wal_dir)
    return replace(db_only, id=f"{member.name}: db + own log", base=base, end=member.known_tail)
