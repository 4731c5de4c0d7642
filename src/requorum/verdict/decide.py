"""From a survey to a verdict."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.survey.evidence import (
    DbEvidence,
    LiveEvidence,
    MemberEvidence,
    Survey,
    Unknown,
)
from requorum.verdict import around, hazards, values, versions
from requorum.verdict.audit import audit_source, audit_start, missed
from requorum.verdict.basis import basis
from requorum.verdict.codes import Refusal
from requorum.verdict.findings import member_findings, not_seen
from requorum.verdict.living import IN_FLIGHT, Living, in_its_place, living
from requorum.verdict.membership import Electorate, electorates
from requorum.verdict.newest import Newest, newest_of
from requorum.verdict.otherlives import of_another_life
from requorum.verdict.rules import Facts, rule_for
from requorum.verdict.sources import counting, last_resort, loss_order, ranked
from requorum.verdict.startasis import start_as_is
from requorum.verdict.tornend import taken_off
from requorum.verdict.unproven import supported
from requorum.verdict.values import Basis, Finding, Loss, Source, StartAsIs, Verdict
from requorum.verdict.words import (
    cluster_name,
    loss_text,
    read_proof,
    source_proof,
    start_proof,
    start_summary,
    who_leads,
)

_HOLDS_MORE = ("snapshot-ahead", "revision-ahead")
"""What is found where something else holds more than the disks of this cluster: they are not started as if they were all."""
PARTED_EARLY = 32
"""Entries: histories that parted so early have hardly more than their bootstrap in common."""
_STRAYS = (
    "the only disks that hold data do not count as this cluster's (the findings say why): only you can tell whether to go on "
    "from one of them"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Case:
    """The cluster along one of the histories that its logs tell, and what can be made of it."""

    cluster: Electorate
    newest: Newest
    sources: tuple[Source, ...]
    findings: tuple[Finding, ...]

    @property
    def loss(self) -> tuple[bool, int, bool, bool]:
        """What its best source loses, for comparing."""
        return loss_order(self.sources[0].loss) if self.sources else (True, 1 << 62, True, True)

    @property
    def nothing_aside(self) -> bool:
        """Whether no other history holds a write that this one lacks."""
        return not any(aside.writes for aside in self.newest.aside)


def decide(survey: Survey) -> Verdict:
    """The verdict on a survey, by the table of rules. Pure: the same survey gives the same verdict."""
    clusters = electorates(survey)
    torn: tuple[Finding, ...] = ()
    if len(clusters) == 1:
        survey, torn = taken_off(survey, clusters[0])
        clusters = electorates(survey) if torn else clusters
    cases = [_case(survey, electorate) for electorate in clusters]
    case, histories = _chosen(survey, cases)
    cluster = case.cluster
    alive = _beside(living(survey, cluster), survey, case)
    start, why_not_start = start_as_is(survey, cluster, case.newest)
    ahead = [finding for finding in case.findings if finding.code in _HOLDS_MORE]
    if start is not None and ahead:
        start, why_not_start = None, f"{ahead[0].subject}: {ahead[0].text}"
    asked = _another_life(survey, case)
    lives = _two_lives(survey, case)
    altered = _altered_ahead(case) if start is None else ""
    bare = _nothing_left(case, cases)
    if asked or lives or altered or bare or around.moved_away(survey):
        histories = "open"
    strays = () if alive.led else _strays(survey, cases)
    several = (bool(cluster.ambiguous) and not cluster.tie) or (
        bool(strays) and not any(other.sources for other in cases)
    )
    undecided = several or bool(cluster.tie) or histories == "open"
    sources = _all_sources(cases, cluster.ambiguous or bare) if undecided and len(cases) > 1 else case.sources or strays
    if (several or cluster.tie) and len(cases) == 1 and cluster.ambiguous:
        sources = _all_sources(cases, cluster.ambiguous)
    if histories == "open" or several:
        listed = {source.member for source in sources if source.db}
        sources += tuple(source for source in strays if source.member not in listed)
    doubt = audit_start(survey, start) if start else audit_source(survey, sources[0]) if sources else ""
    rule = rule_for(
        Facts(
            clusters="several" if several else "one",
            alive=alive.alive,
            conflict=alive.conflict,
            data="tie" if cluster.tie else "same",
            histories=histories,
            start="can" if start is not None else "cannot",
            sources="some" if sources else "none",
            audit="disagrees" if doubt else "agrees",
            read="not all" if _unread(survey) or around.hidden(survey) else "all",
        )
    )
    if doubt and rule.outcome == values.UNDECIDED:
        listed = {source.member for source in sources if source.db}
        more = missed(survey, sources[0]) if sources else 0
        sources = (
            *(_as_audited(source, more, doubt) for source in sources),
            *(source for source in strays if source.member not in listed),
        )
    found = basis(case.newest, cluster)
    if found is not None and ahead and not found.unproven:
        found = replace(found, unproven=f"{ahead[0].subject}: {ahead[0].text}")
    if rule.outcome != values.START_AS_IS:
        start = None
    refusal, rebuild = _refusals(survey, cluster, rule.outcome)
    summary, proof = _told(rule.letter, survey, case, cases, alive, start, sources, why_not_start, found, doubt)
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
            *_living_findings(alive),
            *member_findings(survey, cluster),
        ),
        start=start,
        sources=sources,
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
    )


def _case(survey: Survey, cluster: Electorate) -> _Case:
    together = counting(survey, cluster)
    newest = newest_of(cluster, together, survey.forks, survey.members, survey.compared, survey.untied)
    sources, findings = ranked(survey, cluster, together, newest)
    aside = tuple(
        Finding(
            code="divergent-timeline",
            level="danger",
            subject=" and ".join(aside.names),
            text=f"{aside.what} than {cluster.head.name if cluster.head else 'the others'} from entry {aside.fork} on, "
            f"with at most {aside.writes} writes in it (a member started with --force-new-cluster? a cluster made anew?)",
        )
        for aside in newest.aside
        if set(aside.names) & {rival.name for rival in cluster.rivals}
    )
    return _Case(cluster=cluster, newest=newest, sources=sources, findings=(*findings, *aside))


def _chosen(survey: Survey, cases: Sequence[_Case]) -> tuple[_Case, Literal["one", "decided", "open"]]:
    """The history to go on with, and whether there was anything to choose.

    One that loses nothing that another holds is chosen; else one that a majority of those holds who voted before the
    histories parted, if they parted late (a member was forced to be a cluster of its own) or it also loses least (a majority
    that was made anew parted at the very beginning). Anything else is the operator's to decide.
    """
    ids = {case.cluster.cluster_id for case in cases}
    if len(cases) == 1 or len(ids) > 1:
        return cases[0], "one"
    best = min(cases, key=lambda case: (not case.nothing_aside, case.loss))
    if best.nothing_aside:
        return best, "decided"
    least = min(case.loss for case in cases)
    for case in cases:
        if not supported(case.cluster, survey.forks):
            continue
        early = any(aside.fork <= PARTED_EARLY for aside in case.newest.aside)
        if case.loss[:2] <= least[:2] or (not early and not case.newest.unproven):
            return case, "decided"
    return best, "open"


def _beside(alive: Living, survey: Survey, case: _Case) -> Living:
    """What lives, held against snapshots and dbs that lie about: one that is ahead of it means that it went back in time."""
    if alive.alive == "none" or alive.conflict != "none":
        return alive
    served = max(member.live.revision for member in alive.led if isinstance(member.live, LiveEvidence))
    for finding in case.findings:
        revision = next(
            (
                snapshot.db.revision
                for snapshot in survey.snapshots
                if snapshot.path == finding.subject and isinstance(snapshot.db, DbEvidence)
            ),
            0,
        )
        if finding.code == "snapshot-ahead" and revision > served + IN_FLIGHT:
            names = " and ".join(member.name for member in alive.led)
            text = (
                f"{finding.subject} holds revision {revision}, and {names}, which serve, come to {served} only (if they were "
                f"restored from something older on purpose, move that file away)"
            )
            return replace(alive, conflict="false quorum", text=text)
    return alive


def _another_life(survey: Survey, case: _Case) -> str:
    """A snapshot that was given although it is, or may be, of another life of this cluster, and ahead of its disks, with the
    reason: they may have been made anew by mistake. Empty for none."""
    given = {snapshot.name for snapshot in survey.snapshots if not snapshot.found}
    reached = case.newest.point.revision
    ahead = [one for one in case.sources if one.last_resort and one.id in given and one.revision > reached]
    where = " is ahead of these disks" if reached else ""
    return f"{ahead[0].id}{where}: {ahead[0].loss.why[0]}" if ahead else ""


def _nothing_left(case: _Case, cases: Sequence[_Case]) -> str:
    """That the history which goes furthest cannot be rebuilt, although another one of these disks can; empty where it can."""
    if case.sources or not any(other.sources for other in cases):
        return ""
    who = case.cluster.head.name if case.cluster.head else "that"
    return f"the history that {who} tells goes furthest, and no db is left to rebuild it from"


def _all_sources(cases: Sequence[_Case], why: str) -> tuple[Source, ...]:
    """The sources of every history or cluster, each once, none of them called the right one."""
    out: dict[str, Source] = {}
    for case in cases:
        for source in case.sources:
            loss = source.loss
            if why:
                loss = Loss(at_most=-1, exact=False, why=(why,), unproven=why)
            out.setdefault(source.id, replace(source, loss=loss))
    return tuple(sorted(out.values(), key=lambda source: (loss_order(source.loss), -source.revision, source.id)))


def _two_lives(survey: Survey, case: _Case) -> tuple[str, ...]:
    """Members whose dbs are of another life than the logs, where nothing proves that the logs hold all that was acknowledged:
    each of the two holds what the other lacks. A quick reading cannot tell that from a damaged record. Where a disk was restored
    alone, the others' logs prove nothing of it."""
    if case.cluster.claims.alone:
        return tuple(case.cluster.claims.alone)
    if case.cluster.alone:
        return case.cluster.alone
    lives = of_another_life(case.cluster, case.newest)
    others = [
        source for source in case.sources if not source.last_resort and not (source.db and source.member in lives)
    ]
    return tuple(lives) if survey.verified and others and not any(source.loss.known for source in others) else ()


def _altered_ahead(case: _Case) -> str:
    """What is lost, in words, if nothing is built on a db in which some record was altered, although it goes further than all
    that can be rebuilt without it: one wrong value against many lost ones."""
    best = next((source for source in case.sources if source.loss.known), None)
    for source in case.sources:
        why = case.cluster.claims.altered.get(source.member, "") if source.db and source.last_resort else ""
        if why and best is not None and best.loss.at_most > 0 and source.revision > best.revision:
            return (
                f"{source.member}'s db: {why}, and leads to revision {source.revision}; what can be rebuilt without it ends at "
                f"{best.revision} ({best.id})"
            )
    return ""


def _as_audited(source: Source, more: int, doubt: str) -> Source:
    """A source with the writes that only the second computation of the loss has found, and not called proven."""
    if not source.loss.known:
        return source
    loss = replace(source.loss, unproven=source.loss.unproven or doubt)
    if more:
        why = f"computed a second time: {more} writes more, which other disks hold"
        loss = replace(loss, at_most=loss.at_most + more, exact=False, why=(*loss.why, why))
    return replace(source, loss=loss)


def _strays(survey: Survey, cases: Sequence[_Case]) -> tuple[Source, ...]:
    """The dbs of disks that do not count, for when it is the operator's to decide: a removed member's, an impostor's, a copy's.
    Where there is no source at all, every db that can be read."""
    counted = {member.name for case in cases if case.sources for member in case.cluster.counted}
    why = "its disk does not count as one of this cluster's"
    sources = [
        last_resort(member, why)
        for member in survey.members
        if isinstance(member.db, DbEvidence) and member.db.sound and member.name not in counted
    ]
    return tuple(sorted(sources, key=lambda source: (-source.revision, source.id)))


def _unread(survey: Survey) -> list[str]:
    """What could not be read, and why: no disk is called empty that nobody could look at."""
    return [
        f"{member.name}'s db: {member.db.unknown}"
        for member in survey.members
        if isinstance(member.db, Unknown) and not_seen(survey, member)
    ]


def _told(
    letter: str,
    survey: Survey,
    case: _Case,
    cases: Sequence[_Case],
    alive: Living,
    start: StartAsIs | None,
    sources: Sequence[Source],
    why_not_start: str,
    found: Basis | None,
    doubt: str,
) -> tuple[str, tuple[str, ...]]:
    """The verdict in words, and the proof, for each row of the table."""
    cluster = case.cluster
    led = [member.name for member in alive.led]
    if letter in ("A", "G"):
        return cluster.ambiguous or _STRAYS, ()
    if letter in ("B", "C"):
        what = "a false quorum" if letter == "B" else "not healthy"
        return f"{what}: {alive.text}; {alive.way}", ()
    if letter == "D":
        all_of_them = (
            f"all {len(alive.led)} members serve and have" if len(alive.led) > 1 else "the only member serves and has"
        )
        return f"{all_of_them} a leader", ()
    if letter == "E":
        return in_its_place(alive, survey, cluster), ()
    if letter == "F":
        return (
            f"{who_leads(led)}, and what lives is not stopped by itself: requorum fence, if it must be",
            (),
        )
    if letter == "H" and (asked := _another_life(survey, case)):
        return f"{asked}: only you can tell which to keep", ()
    if letter == "H" and cluster.claims.alone:
        name, why = next(iter(cluster.claims.alone.items()))
        return f"{name}: {why}: only you can tell which to keep", read_proof(found)
    if letter == "H" and (lives := _two_lives(survey, case)):
        return (
            f"{' and '.join(lives)}: the db is of another life than the logs, and each may hold what the other lacks: only "
            f"you can tell which to keep"
        ), read_proof(found)
    if letter == "H" and (altered := _altered_ahead(case)):
        return f"{altered}: only you can tell which to keep", read_proof(found)
    if letter == "H" and (moved := around.moved_away(survey)):
        return moved, ()
    if letter == "H" and (bare := _nothing_left(case, cases)):
        return f"{bare}; what others hold may lack what it holds: only you can tell which to keep", ()
    if letter == "H":
        return (
            "the logs tell several histories under one name, and each holds what the others lack: "
            "only you can tell which to keep"
        ), read_proof(found)
    if letter in ("M", "N"):
        return f"the loss was computed twice, and the two do not agree: {doubt}; only you can tell what to keep", ()
    if start is not None:
        aside = [
            around.renamed(member)
            for member in survey.members
            if member.name in start.members and around.renamed(member)
        ]
        first = f"; first rename {', '.join(aside)} to member" if aside else ""
        return start_summary(start, found) + first, (*read_proof(found), *start_proof(start, found))
    if letter == "K":
        return around.NOTHING, ()
    if letter == "L":
        unread = f"nothing that was read can be used, but not everything could be read: {'; '.join(_unread(survey))}"
        return unread if _unread(survey) else around.hidden(survey), ()
    best = sources[0]
    return f"rebuild from {best.id}: {loss_text(best.loss)}", (
        f"not started as is: {why_not_start}",
        *read_proof(found),
        *source_proof(best),
    )


def _living_findings(alive: Living) -> list[Finding]:
    if alive.conflict == "none":
        return []
    return [
        Finding(
            code="false-quorum" if alive.conflict == "false quorum" else "live-data-differs",
            level="danger",
            subject="cluster",
            text=alive.text,
        )
    ]


def _refusal(cluster: Electorate) -> str:
    """Why nothing may be rebuilt or started by requorum, whatever the sources."""
    with_users = [
        member.name
        for member in cluster.counted
        if isinstance(member.db, DbEvidence)
        and member.db.auth_enabled
        and member.name not in cluster.claims.contradicted
    ]
    if with_users:
        return (
            f"users and roles are in force in this etcd ({', '.join(with_users)}): requorum cannot prove a recovery "
            f"without a root password, and does not ask for one"
        )
    return ""


def _refusals(survey: Survey, cluster: Electorate, kind: str) -> tuple[Refusal, Refusal]:
    """Why nothing may be done and what to change, then the same for a rebuild alone; what lives is left alone anyway."""
    if kind in (values.HEALTHY, values.REPLACE_MEMBERS):
        return Refusal(), Refusal()
    told = [member for member in cluster.counted if member.name not in cluster.claims.contradicted]
    rebuild = _wrong_version(survey, told, as_is=False)
    programs = _wrong_version(survey, told, as_is=True) if kind == values.START_AS_IS else rebuild
    if with_users := _refusal(cluster):
        names = ", ".join(member.name for member in cluster.counted)
        hint = "requorum rebuild DIR -o FILE makes a snapshot of a data dir, which etcdutl snapshot restore takes on each host"
        if kind == values.START_AS_IS:
            hint = f"nothing has to be rebuilt: start the etcd of {names} yourself, all at once"
        return Refusal(code="auth-enabled", text=with_users, hint=hint), rebuild
    if always := around.refusal(survey):
        refusal = Refusal(code="open-files-displaced", text=always)
        return refusal, refusal
    return hazards.coded_refusal(survey, survey.members) or programs, rebuild


def _wrong_version(survey: Survey, members: Sequence[MemberEvidence], *, as_is: bool) -> Refusal:
    text, hint = versions.refusal(survey, members, as_is=as_is)
    return Refusal(code="version-mismatch", text=text, hint=hint) if text else Refusal()
