"""Pick the favorites that six criteria of ``ranking.py`` look up. Each has a function with the criterion's name.

A favorite's merit shows only beside other candidates, so no sort key can express it. These functions read the results of
the ranking's first round: ``case.candidates`` and ``case.sources`` are a timeline's own, best first.

=====================  =============================================================================================
Criterion              What it takes from an earlier order
=====================  =============================================================================================
fuller-salvage         The intact candidate that is first once the other five favorites are known
before-unused-restore  The timeline's order, only between replays that reach the same revision
unconfirmed-replay     The timeline's first source, and its order between replays that are equally plausible
later-disk             The timeline's first candidate, and the order of the excluded disks
later-backup           The timeline's first candidate, and its order between backups with the same revision
longest-branch         The first source of every timeline
=====================  =============================================================================================
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.survey.evidence import identity
from requorum.survey.evidence.backup_order import was_restored_since
from requorum.survey.evidence.model import Survey
from requorum.verdict.cluster.cluster_id import split_from
from requorum.verdict.model import Source
from requorum.verdict.recovery import excluded_disks, ranking, replays, salvages
from requorum.verdict.recovery.candidates import Candidate, to_source
from requorum.verdict.recovery.situation import Situation
from requorum.verdict.recovery.timeline_case import MAX_EARLY_FORK_INDEX, TimelineCase


def final_facts(situation: Situation, intact: Sequence[Candidate], salvaged: Sequence[Candidate]) -> ranking.Facts:
    """Return the facts for the ranking's second round: the chosen timeline's, the whole cluster's and the favorites."""
    survey, case = situation.survey, situation.case
    facts = replace(
        case.ranking_facts,
        several_timelines=situation.lists_all_timelines,
        applied_twice={member.name for member in survey.members if member.readable_db and member.readable_db.reapplied},
        split_off=split_from(survey, case.cluster.cluster_id),
    )

    # None of these five is proven to be right. Each may come first only because the operator has to confirm it.
    if situation.asks_data and (replay := before_unused_restore(survey, case)):
        facts = replace(facts, before_unused_restore=replay.id)
    if situation.asks_data and not situation.can_start:
        facts = replace(facts, unconfirmed_replay=unconfirmed_replay(survey, case))
    if situation.asks:
        facts = replace(facts, later_disk=later_disk(survey, case, situation.excluded, intact))
    if situation.asks_data:
        facts = replace(facts, later_backup=later_backup(survey, case))
    if situation.branches_diverge and not situation.ambiguous:
        facts = replace(facts, longest_branch=longest_branch(situation.cases))

    # This one comes last, because the others decide which intact candidate a salvage must beat.
    if salvaged and (best := ranking.best(intact, facts)):
        facts = replace(facts, fuller_salvage=fuller_salvage(salvaged, best))
    return facts


def fuller_salvage(salvaged: Sequence[Candidate], best: Candidate) -> set[str]:
    """Return the IDs of the salvages that are expected to keep more than ``best``, the first intact candidate."""
    return {salvage.id for salvage in salvaged if _keeps_more(salvage, best)}


def _keeps_more(salvage: Candidate, best: Candidate) -> bool:
    if salvage.count.unknown_code == "snapshot-superseded":
        return False
    if not salvages.may_add_writes(to_source(salvage), to_source(best)):
        return False
    # A member's db is of the WAL's timeline. If ``best`` may be of another one, its higher revision does not count.
    if salvage.member and best.loss.unknown_code in ("snapshot-other-incarnation", "replay-unconfirmed"):
        if salvage.end.to_index == best.end.to_index and salvage.revision < best.revision:
            return True  # a lower revision at the same entry refutes the replay of ``best``
        if not salvage.last_resort and salvage.end.to_index >= best.end.to_index:
            return True
    return salvage.kept_revisions > best.revision


def before_unused_restore(survey: Survey, case: TimelineCase) -> Source | None:
    """Return the replay of a WAL that a manual restore replaced, if the restored members have no write of their own.

    The question to the operator and the correction of the losses are about the same replay, so they call this too.
    """
    counted = case.cluster.counted
    wals = [member.known_log for member in counted if member.known_log]
    if not (wals and all(wal.unused_since_restore for wal in wals)):
        return None
    runs = tuple(f"{run.path}/" for member in survey.members if member.known_around for run in member.known_around.runs)
    by_hand = {copy.name for copy in survey.wal_copies if not copy.path.startswith(runs)}
    restored = max((member.readable_db.revision for member in counted if member.readable_db), default=0)
    by_id = replays.replays_by_id(survey)
    ahead = []
    for source in case.sources:
        if source.last_resort or source.id not in by_id:
            continue
        merged, _ = by_id[source.id]
        if merged.follows in by_hand and source.revision > restored > 0:
            ahead.append(source)
    return max(ahead, key=lambda source: source.revision, default=None)


def unconfirmed_replay(survey: Survey, case: TimelineCase) -> str:
    """Return the ID of an unconfirmed replay that may add writes and that no evidence speaks against, or ""."""
    by_id = replays.replays_by_id(survey)
    for source in replays.find_open_replays(survey, case.sources, "replay-unconfirmed"):
        _, fit = by_id[source.id]
        if fit and not fit.contested:
            return source.id
    for source in replays.find_open_replays(survey, case.sources, "snapshot-other-incarnation"):
        merged, _ = by_id[source.id]
        if replays.outlasts_members(merged, survey):
            return source.id
    return ""


def later_disk(survey: Survey, case: TimelineCase, excluded: Sequence[Candidate], listed: Sequence[Candidate]) -> str:
    """Return the ID of an excluded or outvoted db that appears to have later data than the timeline, or ""."""
    return _last_successor(survey, case, excluded) or _left_out_of_restore(survey, case, listed)


def _last_successor(survey: Survey, case: TimelineCase, excluded: Sequence[Candidate]) -> str:
    """Follow the best candidate through the excluded dbs that may continue it, or that a later restore created.

    Return the ID of the last one, or an empty string.
    """
    ahead = excluded_disks.ahead_of(case, excluded)
    if not ahead:
        return ""
    last = case.candidates[0]
    for other in reversed(ahead):
        if other.base and last.base and other.revision > last.revision:
            continues = not _records_differ(survey, other.base.name, last.base.name)
            if continues or was_restored_since(other.base.db, last.base.db):
                last = other
    return last.id if last in ahead else ""


def _records_differ(survey: Survey, one: str, other: str) -> bool:
    return any(
        comparison.of_records and len({item.value for item in comparison.stands if item.member in (one, other)}) > 1
        for comparison in survey.compared
    )


def _left_out_of_restore(survey: Survey, case: TimelineCase, listed: Sequence[Candidate]) -> str:
    """Return the ID of the candidate with the most writes that a restore of the other members dropped, or ""."""
    ours = identity.of_members(survey.members, case.cluster.counted)
    earlier = []
    for candidate in listed:
        if candidate.base is None or not candidate.db_member:
            continue
        db = candidate.base.db
        if excluded_disks.has_more_than_restore(db, case) and not ours.differs_from(identity.of_db(db)):
            earlier.append(candidate)
    if not earlier:
        return ""
    return min(earlier, key=lambda candidate: (-candidate.revision, candidate.id)).id


def later_backup(survey: Survey, case: TimelineCase) -> str:
    """Return the ID of a distrusted backup that appears to continue the best source, if the disks have no writes."""
    if case.baseline.state.revision != 1 or not case.candidates:
        return ""
    best = case.candidates[0]
    same_timeline = next((line.snapshots for line in survey.snapshot_timelines if best.base_name in line.snapshots), ())
    later = [
        candidate
        for candidate in case.candidates
        if candidate.base_name in same_timeline
        and candidate.revision > best.revision
        and candidate.ranked_loss.unknown_code == "snapshot-other-incarnation"
    ]
    return max(later, key=lambda candidate: candidate.revision).id if later else ""


def longest_branch(cases: Sequence[TimelineCase]) -> str:
    """Return the ID of the source with the most writes since a fork, or "" if the revisions cannot be compared.

    A loss is an upper bound, which counts entries that wrote nothing. After a shared history, revisions are exact.
    """
    forks = [divergent.fork for case in cases for divergent in case.baseline.other_timelines]
    best = [case.sources[0] for case in cases if case.sources]
    comparable = all(source.revision_exact and source.loss.known and not source.last_resort for source in best)
    if not (best and comparable and min(forks, default=0) > MAX_EARLY_FORK_INDEX):
        return ""
    highest = max(best, key=lambda source: source.revision)
    return highest.id if sum(source.revision == highest.revision for source in best) == 1 else ""
