"""Provide the candidates from disks that no timeline counts: removed members, copies and accidental clusters."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.survey.evidence import identity
from requorum.survey.evidence.model import DbEvidence, Survey
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.recovery import members, ranking
from requorum.verdict.recovery.candidates import Candidate
from requorum.verdict.recovery.timeline_case import TimelineCase


def candidates(survey: Survey, cases: Sequence[TimelineCase]) -> list[Candidate]:
    """Return the intact dbs that no timeline uses, as last resorts, best first. A timeline without candidates uses none."""
    counted = {member.name for case in cases if case.candidates for member in case.cluster.counted}
    counted -= _outvoted_but_ahead(cases)
    doubt: Doubt = Reason("not-counted", "the disk cannot be trusted to contain this cluster's data")
    found: list[Candidate] = []
    for member in survey.members:
        if member.sound_db and member.name not in counted:
            found += (replace(candidate, excluded=True) for candidate in members.last_resorts(member, doubt))
    return ranking.order(found, ranking.Facts())


def _outvoted_but_ahead(cases: Sequence[TimelineCase]) -> set[str]:
    """Return the members that provide no candidate, because restored members outvote their later data."""
    providers = {candidate.db_member for case in cases for candidate in case.candidates}
    return {
        member.name
        for case in cases
        for member in case.cluster.counted
        if member.name not in providers and member.sound_db and has_more_than_restore(member.sound_db, case)
    }


def has_more_than_restore(db: DbEvidence, case: TimelineCase) -> bool:
    """Return whether a db is from before the restore of the best candidate's member, and has more writes than it."""
    best = case.candidates[0] if case.candidates else None
    if best is None or best.base is None:
        return False
    restored = {member.name for member in case.cluster.counted if member.known_log and member.known_log.restored_at}
    if best.member not in restored or db.reapplied or (db.known_footing and db.known_footing.kind == "altered"):
        return False
    # A restore starts the raft index again, so an earlier db is far ahead by its index. A bump is not a write.
    return db.consistent_index > best.end.to_index and db.revision - db.bumped > best.revision - best.base.db.bumped


def append(listed: Sequence[Candidate], excluded: Sequence[Candidate]) -> list[Candidate]:
    """Append the dbs of excluded disks to ``listed``, skipping any that are already listed."""
    names = {candidate.db_member for candidate in listed}
    return [*listed, *(candidate for candidate in excluded if candidate.member not in names)]


def ahead_of(case: TimelineCase, excluded: Sequence[Candidate]) -> list[Candidate]:
    """Return this cluster's excluded dbs that have a higher revision than the best candidate.

    The best candidate must have no writes of its own: it is a backup, or its cluster has made none since a restore.
    """
    best = case.candidates[0] if case.candidates else None
    if best is None or best.base is None or best.pieces:
        return []
    if best.member and any(
        member.known_log is None or member.known_log.possible_writes for member in case.cluster.counted
    ):
        return []
    ours = identity.of_db(best.base.db)
    higher = [other for other in excluded if other.revision > best.revision]
    return [other for other in higher if other.base and ours.same_cluster(identity.of_db(other.base.db))]
