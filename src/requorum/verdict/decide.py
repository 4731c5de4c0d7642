"""From a survey to a verdict."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.evidence.model import (
    Survey,
    Unknown,
)
from requorum.verdict import model
from requorum.verdict.checks import leftovers
from requorum.verdict.checks.live_cluster import LiveState, in_its_place, living, startable
from requorum.verdict.checks.members import member_findings, not_seen
from requorum.verdict.checks.refusals import refusals
from requorum.verdict.cluster.view import ClusterView, cluster_views
from requorum.verdict.codes import NoStartCode, Reason, text_of
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import (
    cluster_name,
    loss_text,
    read_proof,
    source_proof,
    start_proof,
    start_summary,
    who_leads,
)
from requorum.verdict.loss.cross_check import audit_source, audit_start, missed
from requorum.verdict.loss.quorum_proof import basis
from requorum.verdict.loss.torn_tail import taken_off
from requorum.verdict.model import Finding, QuorumProof, Source, StartAsIs, Verdict
from requorum.verdict.recovery.start_as_is import start_as_is
from requorum.verdict.rules import Clusters, Facts, Histories, Read, Rule, rule_for
from requorum.verdict.timeline_choice import (
    Case,
    all_sources,
    case_of,
    chosen,
    nothing_left,
    open_question,
    uncounted_sources,
)

_STRAYS = (
    "the only disks that hold data do not count as this cluster's (the findings say why): only you can tell whether to go on "
    "from one of them"
)
_DIVERGE = "the logs tell several histories under one name, and each holds what the others lack: only you can tell which to keep"
_WITHOUT_PROOF = ("snapshot", "moved", "no db")
"""Open questions that the WALs' proof says nothing about."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Observed:
    """The facts for the rule table. Each one that can make a verdict undecided comes with its explanation."""

    clusters: Reason[Clusters] | None
    alive: LiveState
    tie: str
    histories: Reason[Histories]
    start: StartAsIs | None
    no_start: Reason[NoStartCode] | None
    sources: tuple[Source, ...]
    disagreement: str
    unread: Reason[Read] | None

    @property
    def facts(self) -> Facts:
        """The same without the explanations."""
        return Facts(
            clusters=self.clusters.code if self.clusters else "one",
            alive=self.alive.alive,
            conflict=self.alive.conflict,
            data="tie" if self.tie else "same",
            histories=self.histories.code,
            start="can" if self.start else "cannot",
            sources="some" if self.sources else "none",
            audit="disagrees" if self.disagreement else "agrees",
            read=self.unread.code if self.unread else "all",
        )


def decide(survey: Survey) -> Verdict:
    """The verdict on a survey, by the table of rules. Pure: the same survey gives the same verdict."""
    clusters = cluster_views(survey)
    torn: tuple[Finding, ...] = ()
    if len(clusters) == 1:
        survey, torn = taken_off(survey, clusters[0])
        clusters = cluster_views(survey) if torn else clusters
    cases = [case_of(survey, electorate) for electorate in clusters]
    case, choice = chosen(survey, cases)
    cluster = case.cluster
    seen = _observe(survey, case, cases, choice)
    rule = rule_for(seen.facts)
    found = basis(case.newest, cluster)
    if found is not None and not found.unproven and (ahead := _ahead_of_disks(case)):
        found = replace(found, unproven=ahead.text, unproven_code=ahead.code)
    from_source = seen.sources and rule.outcome in (model.REBUILD, model.UNDECIDED)
    set_aside = rolled_back.not_in(survey, seen.sources[0] if from_source else None)
    summary, proof = _told(rule, seen, survey, cluster, found, rolled_back.exception(set_aside))
    refusal, rebuild = refusals(survey, cluster, rule.outcome)
    audited = seen.disagreement and rule.outcome == model.UNDECIDED
    return Verdict(
        kind=rule.outcome,
        cluster=cluster_name(survey.cluster, cluster.cluster_id),
        cluster_id=cluster.cluster_id,
        probable=not survey.verified,
        summary=summary,
        proof=proof,
        findings=(
            *cluster.findings,
            *torn,
            *case.findings,
            *seen.alive.findings,
            *member_findings(survey, cluster),
        ),
        start=seen.start if rule.outcome == model.START_AS_IS else None,
        sources=_as_audited(survey, cluster, cases, seen) if audited else seen.sources,
        unsurveyed=cluster.unsurveyed,
        refusal=refusal.text,
        refusal_hint=refusal.hint,
        refusal_code=refusal.code,
        rebuild_refusal=rebuild.text,
        rebuild_hint=rebuild.hint,
        rebuild_refusal_code=rebuild.code,
        basis=found,
        differences=cluster.differences,
        tie=cluster.tie,
        rule=rule.letter,
        rule_code=rule.code,
        no_start_code=seen.no_start.code if seen.no_start and rule.outcome == model.REBUILD else "",
        startable=startable(seen.alive, survey, cluster) if rule.outcome == model.REPLACE_MEMBERS else (),
        rolled_back_writes=set_aside,
    )


def _observe(survey: Survey, case: Case, cases: Sequence[Case], choice: Histories) -> _Observed:
    """Work out every fact of the rule table for the chosen timeline."""
    cluster = case.cluster
    alive = living(survey, cluster, _snapshots_ahead(case))
    start, no_start = start_as_is(survey, cluster, case.newest)
    if start is not None and (ahead := _ahead_of_disks(case)):
        start, no_start = None, ahead
    question = open_question(survey, case, cases, can_start=start is not None)
    if question is None and choice == "open":
        question = Reason("open", _DIVERGE)
    strays = () if alive.led else uncounted_sources(survey, cases)
    clusters = cluster.ambiguous
    if clusters is None and not cluster.tie and strays and not any(other.sources for other in cases):
        clusters = Reason("uncounted", _STRAYS)
    tie = cluster.tie and f"the members' data differs, and none has a majority: {cluster.tie}"
    ambiguous = text_of(cluster.ambiguous) or tie
    if ambiguous or ((clusters or question) and len(cases) > 1):
        sources = all_sources(cases, ambiguous or nothing_left(case, cases))
    else:
        sources = case.sources or strays
    if clusters or question:
        sources = _with_strays(sources, strays)
    if start is not None:
        disagreement = audit_start(survey, start)
    else:
        disagreement = audit_source(survey, sources[0], cluster.cluster_id) if sources else ""
    return _Observed(
        clusters=clusters,
        alive=alive,
        tie=tie,
        histories=question or Reason(choice, ""),
        start=start,
        no_start=no_start,
        sources=sources,
        disagreement=disagreement,
        unread=_unread(survey) or leftovers.hidden(survey),
    )


def _ahead_of_disks(case: Case) -> Reason[Literal["snapshot-ahead", "revision-ahead", "snapshot-unconfirmed"]] | None:
    """Return the first finding that a snapshot or a served revision shows writes that the disks lack, or may lack."""
    for finding in case.findings:
        if finding.code == "snapshot-ahead" or finding.code == "revision-ahead":
            return Reason(finding.code, f"{finding.subject}: {finding.text}")
    for finding in case.findings:
        if finding.code == "snapshot-unconfirmed":
            return Reason(finding.code, f"{finding.subject}: {finding.text}")
    return None


def _snapshots_ahead(case: Case) -> list[Source]:
    """Return the snapshots of this timeline at the paths where one is ahead of every disk."""
    paths = {finding.subject for finding in case.findings if finding.code == "snapshot-ahead"}
    return [one for one in case.sources if one.kind == model.SNAPSHOT and one.db in paths and not one.last_resort]


def _with_strays(sources: tuple[Source, ...], strays: Sequence[Source]) -> tuple[Source, ...]:
    """Append the dbs that do not count, unless a source already uses them."""
    listed = {source.member for source in sources if source.db}
    return (*sources, *(source for source in strays if source.member not in listed))


def _as_audited(survey: Survey, cluster: ClusterView, cases: Sequence[Case], seen: _Observed) -> tuple[Source, ...]:
    """Return the sources marked as unproven, with the writes that only the second loss computation found."""
    more = missed(survey, seen.sources[0], cluster.cluster_id) if seen.sources else 0
    out = []
    for source in seen.sources:
        loss = source.loss
        if loss.known:
            loss = loss.doubted(Reason("cross-check-disagrees", seen.disagreement))
        if loss.known and more:
            why = f"computed a second time: {more} writes more, which other disks hold"
            loss = replace(loss, at_most=loss.at_most + more, exact=False, why=(*loss.why, why))
        out.append(replace(source, loss=loss))
    return _with_strays(tuple(out), () if seen.alive.led else uncounted_sources(survey, cases))


def _unread(survey: Survey) -> Reason[Read] | None:
    """Return which dbs could not be read: a disk that nobody could look at is not empty."""
    unread = [
        f"{member.name}'s db: {member.db.unknown}"
        for member in survey.members
        if isinstance(member.db, Unknown) and not_seen(survey, member)
    ]
    text = f"nothing that was read can be used, but not everything could be read: {'; '.join(unread)}"
    return Reason("not disks", text) if unread else None


def _told(
    rule: Rule, seen: _Observed, survey: Survey, cluster: ClusterView, found: QuorumProof | None, exception: str
) -> tuple[str, tuple[str, ...]]:
    """Return the summary and the proof for the row that decided. ``exception`` is appended to a statement of loss."""
    if rule.letter == "H":
        return seen.histories.text, () if seen.histories.code in _WITHOUT_PROOF else read_proof(found)
    if rule.outcome == model.START_AS_IS and (start := seen.start):
        aside = [
            name for member in survey.members if member.name in start.members and (name := leftovers.renamed(member))
        ]
        first = f"; first rename {', '.join(aside)} to member" if aside else ""
        return start_summary(start, found, exception) + first, (*read_proof(found), *start_proof(start, found))
    if rule.outcome == model.REBUILD:
        best = seen.sources[0]
        proof = (f"not started as is: {seen.no_start}", *read_proof(found), *source_proof(best, exception))
        return f"rebuild from {best.id}: {loss_text(best.loss)}{exception}", proof
    if rule.outcome == model.REPLACE_MEMBERS:
        return in_its_place(seen.alive, survey, cluster), ()
    alive, led = seen.alive, [member.name for member in seen.alive.led]
    maybe = "possibly " if alive.conflict == "disk may be ahead" else ""
    twice = (
        f"the loss was computed twice, and the two do not agree: {seen.disagreement}; only you can tell what to keep"
    )
    return {
        "A": text_of(seen.clusters),
        "B": f"{maybe}a false quorum: {alive.text}; {alive.way}",
        "C": f"not healthy: {alive.text}; {alive.way}",
        "D": f"all {len(led)} members serve and have a leader"
        if len(led) > 1
        else "the only member serves and has a leader",
        "F": f"{who_leads(led)}, and what lives is not stopped by itself: requorum fence, if it must be",
        "G": seen.tie,
        "K": leftovers.NOTHING,
        "L": text_of(seen.unread),
        "M": twice,
        "N": twice,
    }[rule.letter], ()
