"""Decide which candidates a verdict lists, and correct their losses once ``recovery/ranking.py`` has ordered them."""

from collections.abc import Sequence

from requorum.survey.evidence.model import Survey
from requorum.verdict.checks import empty_data
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.loss.baseline import LossBaseline
from requorum.verdict.loss.cross_check import count_missed_writes, cross_check_source
from requorum.verdict.model import Source
from requorum.verdict.recovery import excluded_disks, loss_rules, ranking, relative_criteria, salvages, stores
from requorum.verdict.recovery.candidates import Candidate, to_source, without_repeats
from requorum.verdict.recovery.loss_rules import LossFacts, adjust
from requorum.verdict.recovery.situation import Situation
from requorum.verdict.recovery.timeline_case import TimelineCase
from requorum.verdict.timeline_choice import describe_missing_db, describe_stray_wal


def list_candidates(situation: Situation) -> tuple[list[Candidate], str]:
    """Return the candidates in their final order, and the criterion that put the first above the second."""
    intact = _intact_candidates(situation)
    salvaged = salvages.salvaged_dbs(situation.survey, situation.case.cluster, _salvage_baseline(situation), intact)
    intact = salvages.without_guesses(intact, salvaged)
    intact = adjust(intact, [loss_rules.salvage_ahead], LossFacts(salvages=salvaged))

    facts = relative_criteria.final_facts(situation, intact, salvaged)
    ordered = ranking.order([*intact, *salvaged], facts)
    corrected = _with_empty_disks(situation, _with_writes_before_restore(situation, ordered))
    return corrected, ranking.deciding(ordered, facts)


def _with_empty_disks(situation: Situation, ordered: list[Candidate]) -> list[Candidate]:
    """Withdraw the bounds that were counted on disks without data. The order stays."""
    wiped = None
    if empty_data.are_empty(situation.case.cluster.counted) and not situation.was_serving:
        wiped = empty_data.doubt(situation.survey, has_backup=not all(candidate.is_empty for candidate in ordered))
    return adjust(ordered, [loss_rules.empty_disks], LossFacts(wiped=wiped))


def _with_writes_before_restore(situation: Situation, ordered: list[Candidate]) -> list[Candidate]:
    """Correct the losses for an old WAL that survived a manual restore. The order stays."""
    survey, case = situation.survey, situation.case
    if replay := relative_criteria.before_unused_restore(survey, case):
        facts = LossFacts(disk_revision=case.baseline.state.revision, dropped_revision=replay.revision)
        return adjust(ordered, [loss_rules.dropped_by_restore], facts)
    if text := describe_stray_wal(survey, case):
        return adjust(ordered, [loss_rules.stray_wal], LossFacts(stray_wal=Reason("data-before-restore", text)))
    return ordered


def _intact_candidates(situation: Situation) -> list[Candidate]:
    if situation.lists_all_timelines:
        intact = _of_all_timelines(situation)
    else:
        intact = [*situation.case.candidates] or [*situation.excluded]
    if situation.rival_serves:
        doubt: Doubt = Reason("ambiguous", "a cluster with another history is serving, and may take more writes")
        intact = adjust(intact, [loss_rules.no_bound], LossFacts(no_bound=doubt))
    return excluded_disks.append(intact, situation.excluded) if situation.asks else intact


def _of_all_timelines(situation: Situation) -> list[Candidate]:
    found = without_repeats(candidate for case in situation.cases for candidate in case.candidates)
    if ambiguity := situation.ambiguous or describe_missing_db(situation.case, situation.cases):
        found = adjust(found, [loss_rules.ambiguous], LossFacts(ambiguous=Reason("ambiguous", ambiguity)))
    # A count whose bound was withdrawn still orders its own timeline, but cannot be compared with another's.
    return [candidate.ranked_by_current_loss() for candidate in found]


def of_divergent_timelines(survey: Survey, case: TimelineCase, cases: Sequence[TimelineCase]) -> list[Candidate]:
    """Return the best candidate of each other timeline that has writes which ``case`` lacks.

    A majority's timeline is recommended, but clients may have used a forced member for days.
    """
    writers = {name for divergent in case.baseline.other_timelines if divergent.writes for name in divergent.names}
    listed = {candidate.id for candidate in case.candidates}
    found = []
    for other in cases:
        if other is not case and other.cluster.head and other.cluster.head.name in writers:
            best = [it for it in other.candidates if it.member in writers and it.id not in listed][:1]
            if disagreement := cross_check(survey, other.cluster, best):
                best = with_disagreement(survey, other.cluster, best, disagreement)
            found += best
    return found


def _salvage_baseline(situation: Situation) -> LossBaseline | None:
    """Return the state to count a salvage's loss against, or None if the disks may not show the latest one."""
    case = situation.case
    if situation.asks_cluster or situation.ambiguous or len(situation.cases) > 1:
        return None
    if stores.missed(situation.survey, case.findings):
        return None
    if any(finding.code == "snapshot-unconfirmed" for finding in case.findings):
        return None
    return case.baseline


def _to_recount(ordered: Sequence[Candidate]) -> Source | None:
    """Return the first source that states a loss. A salvage states one only if the cross-check has already agreed."""
    for candidate in ordered:
        if candidate.loss.known and not candidate.salvage:
            return to_source(candidate)
    return None


def cross_check(survey: Survey, cluster: ClusterView, ordered: Sequence[Candidate]) -> str:
    """Count the first stated loss again, by another method. Describe a disagreement, or return an empty string."""
    source = _to_recount(ordered)
    return cross_check_source(survey, source, cluster.cluster_id) if source else ""


def with_disagreement(
    survey: Survey, cluster: ClusterView, ordered: Sequence[Candidate], disagreement: str
) -> list[Candidate]:
    """Correct every known loss by the writes that only the cross-check found. The order stays."""
    source = _to_recount(ordered)
    facts = LossFacts(
        disagreement=Reason("cross-check-disagrees", disagreement),
        missed_writes=count_missed_writes(survey, source, cluster.cluster_id) if source else 0,
    )
    return adjust(ordered, [loss_rules.cross_check_disagrees], facts)


def to_sources(ordered: Sequence[Candidate], only_set_aside: Doubt | None = None) -> tuple[Source, ...]:
    """Return the final sources. ``only_set_aside`` is given if the surveyed data dirs are not the cluster's last."""
    facts = LossFacts(only_set_aside=only_set_aside)
    return tuple(map(to_source, adjust(ordered, [loss_rules.only_set_aside], facts)))
