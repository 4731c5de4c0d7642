"""Derive a verdict from a survey."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.messages.hint import Hint
from requorum.survey.evidence.member_state import describe_not_examined, is_examined, state_of
from requorum.survey.evidence.model import Survey, Unknown
from requorum.verdict import model, source_list, start_checks
from requorum.verdict.cause import find_cause
from requorum.verdict.checks import backup_search, empty_data, failed_start, hidden_data, leftovers, packing
from requorum.verdict.checks import start as start_findings
from requorum.verdict.checks.live_cluster import (
    LiveState,
    check_live_cluster,
    describe_conflict,
    describe_down_members,
    startable_members,
)
from requorum.verdict.checks.members import has_only_unread_wal, is_inaccessible, is_not_located, member_findings
from requorum.verdict.checks.refusals import find_refusals
from requorum.verdict.cluster.origin import find_origin
from requorum.verdict.cluster.view import ClusterView, cluster_views
from requorum.verdict.cluster.wal_checks import original_of_cut_wal
from requorum.verdict.codes import Doubt, NoStartCode, Reason, text_of
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import (
    cluster_name,
    describe_serving,
    describe_source,
    explain_quorum_proof,
    explain_source,
    explain_start,
    loss_text,
    start_summary,
)
from requorum.verdict.loss.cross_check import cross_check_start
from requorum.verdict.loss.quorum_proof import build_quorum_proof, start_loss
from requorum.verdict.loss.torn_tail import drop_torn_tails
from requorum.verdict.model import Finding, QuorumProof, Source, StartAsIs, Verdict
from requorum.verdict.recovery import excluded_disks, salvages, stores
from requorum.verdict.recovery.candidates import Candidate
from requorum.verdict.recovery.situation import Situation
from requorum.verdict.recovery.start_as_is import start_as_is
from requorum.verdict.recovery.timeline_case import TimelineCase, evaluate_timeline
from requorum.verdict.rules import Clusters, Facts, ReadState, Rule, TimelineState, rule_for
from requorum.verdict.timeline_choice import choose_timeline, manual_choice_reason

_ONLY_UNCOUNTED_DISKS = "every disk that has data was excluded from the recovery (the findings explain why)"
_TIMELINES_DIVERGE = "the WALs have diverged, and each timeline has writes that the others lack"
_WITHOUT_PROOF = ("snapshot", "stored backup", "moved", "unmounted", "restored over", "no db", "salvage", "empty")
"""If ``Facts.histories`` has one of these values, the verdict omits the proof that the WALs contain every write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Observed:
    """The inputs to the verdict's rule table, together with the messages that explain them to the operator."""

    clusters: Reason[Clusters] | None
    live: LiveState
    tie: str
    histories: Reason[TimelineState]
    start: StartAsIs | None
    no_start: Reason[NoStartCode] | None
    candidates: Sequence[Candidate]
    sources: tuple[Source, ...]
    first_source_by: str
    disagreement: str
    unread: Reason[ReadState] | None
    hazards: tuple[str, ...] = ()

    @property
    def facts(self) -> Facts:
        """The inputs to the rule table, without their explanations."""
        at_risk = self.hazards and (self.live.alive, self.live.conflict) == ("all", "none")
        # With no disk read and no source, the unread disks are the first problem, and there is nothing to act on.
        nothing_read = self.live.alive == "unknown" and self.unread is not None and not (self.sources or self.start)
        return Facts(
            clusters=self.clusters.code if self.clusters else "one",
            alive="none" if nothing_read else self.live.alive,
            conflict="hazard" if at_risk else self.live.conflict,
            data="tie" if self.tie else "same",
            histories=self.histories.code,
            start="can" if self.start else "cannot",
            sources="some" if self.sources else "none",
            audit="disagrees" if self.disagreement else "agrees",
            read=self.unread.code if self.unread else "all",
        )


def decide(
    survey: Survey, *, keep_source: str = "", only_set_aside: Doubt | None = None, was_serving: bool = False
) -> Verdict:
    """Return the verdict for a survey. The result depends only on the arguments.

    - ``keep_source``: the ID of an approved source. It stays listed even if a simpler source is now just as good.
    - ``only_set_aside``: why the cluster may have run after the surveyed data dirs were last used.
    - ``was_serving``: whether the disks are known to hold what the cluster last served. Empty ones are then complete.
    """
    mount_findings = hidden_data.findings(survey)
    survey = hidden_data.without_bare_disks(survey)
    survey, views, torn_tails = _without_torn_tails(survey)

    # Choose a timeline, and find what can be done with it.
    cases = [evaluate_timeline(survey, view, keep_source) for view in views]
    case, choice = choose_timeline(survey, cases)
    cluster = case.cluster
    observed = _observe(survey, case, cases, choice, was_serving=was_serving)
    if salvages.reach_served_revision(survey, cluster, observed.sources):
        case = replace(case, findings=tuple(finding for finding in case.findings if finding.code != "revision-ahead"))
    findings = _all_findings(survey, case, observed, mount_findings, torn_tails)
    observed = replace(observed, hazards=model.hazards_among(findings))

    # One rule matches. The rest explains its outcome, and adds what that outcome needs.
    rule = rule_for(observed.facts)
    quorum_proof = _quorum_proof(survey, case)
    set_aside = rolled_back.writes_missing_from(survey, _proposed_source(rule, observed))
    summary, proof = _explain_rule(rule, observed, survey, cluster, quorum_proof, rolled_back.format_caveat(set_aside))
    refusal, rebuild_refusal = find_refusals(survey, cluster, _recovery_outcome(rule))
    candidates = _after_cross_check(survey, cluster, cases, rule, observed)

    start = None
    no_start_code: NoStartCode = ""
    divergent: list[Candidate] = []
    startable: tuple[str, ...] = ()
    if rule.outcome == model.START_AS_IS:
        start = observed.start
        if start and not refusal.text:
            refusal = failed_start.refusal(survey, start.members, observed.sources) or refusal
    elif rule.outcome == model.REBUILD:
        divergent = source_list.of_divergent_timelines(survey, case, cases)
        if observed.no_start:
            no_start_code = observed.no_start.code
    elif rule.outcome == model.REPLACE_MEMBERS:
        startable = startable_members(observed.live, survey, cluster)

    return Verdict(
        kind=rule.outcome,
        cluster=cluster_name(survey.cluster, cluster.cluster_id),
        cluster_id=cluster.cluster_id,
        probable=not survey.verified,
        summary=summary,
        proof=proof,
        findings=findings,
        start=start,
        sources=source_list.to_sources([*candidates, *divergent], only_set_aside),
        unsurveyed=cluster.unsurveyed,
        refusal=refusal.text,
        refusal_hint=refusal.hint,
        refusal_code=refusal.code,
        rebuild_refusal=rebuild_refusal.text,
        rebuild_hint=Hint(rebuild_refusal.hint).text,
        rebuild_refusal_code=rebuild_refusal.code,
        basis=quorum_proof,
        differences=cluster.differences,
        tie=cluster.tie,
        rule=rule.letter,
        rule_code=rule.code,
        no_start_code=no_start_code,
        startable=startable,
        outliers=observed.live.outliers if rule.letter == "C" else (),
        rolled_back_writes=set_aside,
        since=find_origin(cluster),
        member_states=tuple(map(state_of, survey.members)),
        cause=find_cause(survey, findings),
        first_source_by=observed.first_source_by,
        divergent_sources=tuple(candidate.id for candidate in divergent),
    )


def _without_torn_tails(survey: Survey) -> tuple[Survey, Sequence[ClusterView], tuple[Finding, ...]]:
    """Return the survey without the torn ends of its WALs, its cluster views, and the findings on those ends.

    If the disks allow several views, nothing is dropped.
    """
    views = cluster_views(survey)
    if len(views) != 1:
        return survey, views, ()
    survey, torn_tails = drop_torn_tails(survey, views[0])
    if torn_tails:
        views = cluster_views(survey)
    return survey, views, torn_tails


def _all_findings(
    survey: Survey,
    case: TimelineCase,
    observed: _Observed,
    mount_findings: Sequence[Finding],
    torn_tails: Sequence[Finding],
) -> tuple[Finding, ...]:
    """Return the verdict's findings. The last two arguments are about what was taken out of ``survey``."""
    findings = (
        *mount_findings,
        *case.cluster.findings,
        *torn_tails,
        *case.findings,
        *observed.live.findings,
        *empty_data.findings(survey),
        *member_findings(survey, case.cluster),
        *start_findings.findings(survey),
        *packing.findings(survey),
        *stores.findings(survey, case.findings),
        *_search_findings(survey, observed),
    )
    findings = _without_symptoms_of_a_cut_wal(survey, observed.live, findings)
    findings = start_checks.with_overrides(findings, survey.ignored_checks)
    return start_checks.with_preparations(findings, survey.members)


def _recovery_outcome(rule: Rule) -> model.Outcome:
    """Return a rule's outcome as far as a recovery is concerned. A serving cluster needs none, even if it is at risk."""
    if rule.code == "live-at-risk":
        return model.HEALTHY
    return rule.outcome


def _proposed_source(rule: Rule, observed: _Observed) -> Source | None:
    """Return the source that the verdict recommends or offers first, or None if it calls for no rebuild."""
    if observed.sources and _recovery_outcome(rule) in (model.REBUILD, model.UNDECIDED):
        return observed.sources[0]
    return None


def _after_cross_check(
    survey: Survey, cluster: ClusterView, cases: Sequence[TimelineCase], rule: Rule, observed: _Observed
) -> Sequence[Candidate]:
    """Return the candidates, corrected and completed if the two counts disagree and the operator must choose."""
    if not observed.disagreement or _recovery_outcome(rule) != model.UNDECIDED:
        return observed.candidates
    candidates = source_list.with_disagreement(survey, cluster, observed.candidates, observed.disagreement)
    if observed.live.serving:
        return candidates
    # The missed writes may be on an excluded disk.
    return excluded_disks.append(candidates, excluded_disks.candidates(survey, cases))


def _without_symptoms_of_a_cut_wal(survey: Survey, live: LiveState, findings: Sequence[Finding]) -> tuple[Finding, ...]:
    """Drop the findings that blame a db for the entries that etcd cut from its WAL. The cause names that damage."""
    names = {member.name for member in survey.members if original_of_cut_wal(member)}
    symptoms = {"db-contradicted", "wal-recreated"}
    if len(survey.members) == 1 and live.conflict == "db contradicts wal":
        symptoms.add("db-ahead-of-wal")  # the finding about the live cluster says the same
    return tuple(finding for finding in findings if not (finding.subject in names and finding.code in symptoms))


def _search_findings(survey: Survey, observed: _Observed) -> list[Finding]:
    """Describe the search for backups, if another backup could improve the outcome."""
    only_empty = observed.histories.code == "empty"
    if observed.live.serving or (observed.start and not only_empty):
        return []
    if only_empty or not observed.sources:
        return [*backup_search.skipped_findings(survey), *backup_search.places_findings(survey)]
    return [] if observed.sources[0].loss.proven_none else backup_search.skipped_findings(survey)


def _quorum_proof(survey: Survey, case: TimelineCase) -> QuorumProof | None:
    """Return the proof that the WALs have every acknowledged write, weakened by any evidence that they do not."""
    proof = build_quorum_proof(case.baseline, case.cluster)
    if proof is None:
        return None
    proof = replace(proof, empty=empty_data.are_empty(case.cluster.counted))
    if not proof.unproven and (ahead := _ahead_of_disks(case)):
        proof = replace(proof, unproven=ahead.text, unproven_code=ahead.code)
    if not proof.apart and (missed := stores.missed(survey, case.findings)):
        doubt = stores.doubt(missed)
        proof = replace(proof, apart=doubt.text, apart_code=doubt.code, unproven=doubt.text, unproven_code=doubt.code)
    return proof


def _observe(
    survey: Survey, case: TimelineCase, cases: Sequence[TimelineCase], choice: TimelineState, *, was_serving: bool
) -> _Observed:
    """Compute the inputs to the rule table for the chosen timeline."""
    cluster = case.cluster
    live = check_live_cluster(survey, cluster, _snapshots_ahead(case))
    start, no_start = _safe_start(survey, case)
    excluded = [] if live.serving else excluded_disks.candidates(survey, cases)

    # What must the operator decide? That determines which sources are listed.
    clusters = _cluster_question(case, cases, excluded)
    tie = cluster.tie and f"the members' data differs, and no majority of them agrees: {cluster.tie}"
    question = _data_question(survey, case, cases, choice, can_start=start is not None)
    situation = Situation(
        survey=survey,
        case=case,
        cases=cases,
        excluded=excluded,
        ambiguous=text_of(cluster.ambiguous) or tie,
        asks_cluster=clusters is not None,
        asks_data=question is not None,
        branches_diverge=choice == "open",
        can_start=start is not None,
        was_serving=was_serving,
        rival_serves=live.conflict in ("two clusters", "other cluster"),
    )
    candidates, first_source_by = source_list.list_candidates(situation)
    sources = source_list.to_sources(candidates)

    # The order is final. Count the loss of what would be done a second time.
    unread = _unread_data(survey)
    if start is not None:
        disagreement = cross_check_start(survey, start)
    else:
        disagreement = source_list.cross_check(survey, cluster, candidates)
        # A volume that is not mounted may hold newer data than every source, so that question comes before any other.
        question = hidden_data.question(survey, sources) or question
        if question is None and not disagreement:
            question = salvages.question(survey, sources, text_of(unread))
    unread = unread or salvages.unread_reason(survey) or backup_search.unread_reason(survey)
    if question is None and live.alive == "none" and not was_serving:
        loss_of_start = start_loss(_quorum_proof(survey, case)) if start else None
        if empty_data.needs_consent(survey, sources, loss_of_start):
            candidates, first_source_by = source_list.list_candidates(replace(situation, asks_data=True))
            sources = source_list.to_sources(candidates)
            question = empty_data.question(survey, sources, all_read=not (unread or cluster.unsurveyed))
            if all(source.loss.empty for source in sources):
                clusters, tie = None, ""  # it does not matter which of the empty disks are the cluster
    return _Observed(
        clusters=clusters,
        live=live,
        tie=tie,
        histories=question or Reason(choice, ""),
        start=start,
        no_start=no_start,
        candidates=candidates,
        sources=sources,
        first_source_by=first_source_by,
        disagreement=disagreement,
        unread=unread,
    )


def _safe_start(survey: Survey, case: TimelineCase) -> tuple[StartAsIs | None, Reason[NoStartCode] | None]:
    """Return how the members can start on their own files without losing a write, or else why they cannot."""
    start, no_start = start_as_is(survey, case.cluster, case.baseline)
    if start is None:
        return None, no_start
    # Disks that were reverted together, as by VM snapshots, look intact. Only evidence from elsewhere shows the loss.
    if ahead := _ahead_of_disks(case):
        return None, ahead
    if (missed := survey.stores.missed) and missed.archive_is_ahead:
        return None, Reason("snapshot-ahead", stores.describe(missed))
    return start, no_start


def _cluster_question(
    case: TimelineCase, cases: Sequence[TimelineCase], excluded: Sequence[Candidate]
) -> Reason[Clusters] | None:
    """Return why the operator must say which disks are the cluster, or None."""
    if case.cluster.ambiguous:
        return case.cluster.ambiguous
    if case.cluster.tie or not excluded:
        return None
    sources = [source for other in cases for source in other.sources]
    if excluded_disks.ahead_of(case, excluded):
        # An old backup must not win unasked just because the disks with later data were excluded.
        sources = [source for source in sources if source.member]
    return None if sources else Reason("uncounted", _ONLY_UNCOUNTED_DISKS)


def _data_question(
    survey: Survey, case: TimelineCase, cases: Sequence[TimelineCase], choice: TimelineState, *, can_start: bool
) -> Reason[TimelineState] | None:
    """Return the first reason why the operator must choose which data to keep, or None."""
    if question := manual_choice_reason(survey, case, cases, can_start=can_start):
        return question
    if text := stores.question(survey, case.findings, case.sources):
        return Reason("stored backup", text)
    if choice == "open":
        return Reason("open", _TIMELINES_DIVERGE)
    return None


def _unread_data(survey: Survey) -> Reason[ReadState] | None:
    """Return the first place that could not be read. It may hold the newest data, so nothing may be called gone."""
    return (
        _unread_files(survey)
        or leftovers.unread_data_reason(survey)
        or packing.unread_reason(survey)
        or stores.unread_reason(survey)
        or failed_start.unread_reason(survey)
    )


def _ahead_of_disks(
    case: TimelineCase,
) -> Reason[Literal["snapshot-ahead", "revision-ahead", "snapshot-unconfirmed"]] | None:
    """Return evidence that the disks may be missing writes, or None if there is none.

    The evidence is either a snapshot or a revision that the cluster is known to have reached.
    """
    for finding in case.findings:
        if finding.code == "snapshot-ahead" or finding.code == "revision-ahead":
            prefix = "" if finding.subject == "cluster" else f"{finding.subject}: "
            return Reason(finding.code, prefix + finding.text)
    for finding in case.findings:
        if finding.code == "snapshot-unconfirmed":
            return Reason(finding.code, f"{finding.subject}: {finding.text}")
    return None


def _snapshots_ahead(case: TimelineCase) -> list[Source]:
    """Return the trusted snapshots that are ahead of every disk."""
    paths = {finding.subject for finding in case.findings if finding.code == "snapshot-ahead"}
    return [
        source
        for source in case.sources
        if source.kind == model.SNAPSHOT and source.db in paths and not source.last_resort
    ]


def _unread_files(survey: Survey) -> Reason[ReadState] | None:
    """Report the files that could not be accessed and so may still contain data. Return None if there are none."""
    unread = [
        f"{member.name}'s db: {member.db.unknown}"
        for member in survey.members
        if isinstance(member.db, Unknown) and (is_inaccessible(survey, member) or is_not_located(member))
    ]
    for member in filter(has_only_unread_wal, survey.members):
        if isinstance(member.log, Unknown) and member.log.code == "denied":  # as for a db, an I/O error is damage
            unread.append(f"{member.name}'s WAL: {member.log.unknown}")
    text = f"no usable data was found, but some files could not be read: {'; '.join(unread)}"
    return Reason("not disks", text) if unread else None


def _explain_rule(
    rule: Rule,
    observed: _Observed,
    survey: Survey,
    cluster: ClusterView,
    quorum_proof: QuorumProof | None,
    loss_caveat: str,
) -> tuple[str, tuple[str, ...]]:
    """Return the verdict's summary and the lines that justify it.

    ``loss_caveat`` is appended wherever the text states how many writes would be lost.
    """
    if rule.letter == "H":
        return observed.histories.text, () if observed.histories.code in _WITHOUT_PROOF else explain_quorum_proof(
            quorum_proof
        )
    if rule.outcome == model.START_AS_IS and (start := observed.start):
        renamed_dirs = [
            name
            for member in survey.members
            if member.name in start.members and (name := leftovers.renamed_member_dir(member))
        ]
        rename_hint = f"; first rename {', '.join(renamed_dirs)} to 'member'" if renamed_dirs else ""
        loss = replace(start_loss(quorum_proof), since=find_origin(cluster))
        return start_summary(start, loss, loss_caveat) + rename_hint, (
            *explain_quorum_proof(quorum_proof),
            *explain_start(start, quorum_proof),
        )
    if rule.outcome == model.REBUILD:
        best = observed.sources[0]
        proof = (
            f"cannot start as is: {observed.no_start}",
            *explain_quorum_proof(quorum_proof),
            *explain_source(best, loss_caveat),
        )
        return f"rebuild from {describe_source(best)}: {loss_text(best.loss)}{loss_caveat}", proof
    if rule.outcome == model.REPLACE_MEMBERS:
        return describe_down_members(observed.live, survey, cluster), ()
    if rule.code == "members-not-examined":
        return f"the cluster may be serving: {describe_not_examined(survey)}", ()
    live, serving = observed.live, [member.name for member in observed.live.serving]
    disagreement = f"two independent counts of lost writes disagree: {observed.disagreement}"
    all_serving = f"all {len(serving)} members are serving" if len(serving) > 1 else "the only member is serving"
    unlisted = f"; not surveyed: {', '.join(cluster.unsurveyed)}" if cluster.unsurveyed else ""
    if unlisted and len(serving) > 1:
        all_serving = f"all {len(serving)} listed members are serving"
    if rule.code == "live-at-risk":
        return f"{all_serving}, but there is a problem: {observed.hazards[0]}", ()
    if rule.code == "leader-without-quorum" and not all(map(is_examined, survey.members)):
        return f"{describe_serving(serving)}; {describe_not_examined(survey)}", ()
    trust = "may be missing data" if live.conflict == "disk may be ahead" else "cannot be trusted"
    return {
        "A": text_of(observed.clusters),
        "B": f"the live cluster {trust}: {describe_conflict(live, survey)}",
        "C": f"not healthy: {describe_conflict(live, survey)}",
        "D": f"{all_serving} and {'have' if len(serving) > 1 else 'has'} a leader{unlisted}",
        "F": f"{describe_serving(serving)}, but too few members responded to confirm a quorum",
        "G": observed.tie,
        "K": leftovers.NO_USABLE_DATA,
        "L": text_of(observed.unread),
        "M": disagreement,
        "N": disagreement,
    }[rule.letter], ()
