"""Evaluate the cluster along each of its timelines, and choose one or say why the operator must."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.evidence.model import (
    Survey,
)
from requorum.verdict.checks import leftovers
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.loss.baseline import LossBaseline, newest_of
from requorum.verdict.loss.incarnations import of_another_life
from requorum.verdict.loss.proof_gaps import supported
from requorum.verdict.model import Finding, Loss, Source
from requorum.verdict.recovery.sources import counting, last_resort, loss_order, ranked
from requorum.verdict.rules import Histories

PARTED_EARLY = 32
"""Entries: histories that parted so early have hardly more than their bootstrap in common."""
_YOU_CHOOSE = "only you can tell which to keep"


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """The cluster along one of the histories that its logs tell, and what can be made of it."""

    cluster: ClusterView
    newest: LossBaseline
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


def case_of(survey: Survey, cluster: ClusterView) -> Case:
    together = counting(survey, cluster)
    newest = newest_of(survey, cluster, together)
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
    return Case(cluster=cluster, newest=newest, sources=sources, findings=(*findings, *aside))


def chosen(survey: Survey, cases: Sequence[Case]) -> tuple[Case, Literal["one", "decided", "open"]]:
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


def open_question(survey: Survey, case: Case, cases: Sequence[Case], *, can_start: bool) -> Reason[Histories] | None:
    """Return the first reason, other than diverging WALs, why the operator must choose the data to keep."""
    if snapshot := _another_life(survey, case):
        return Reason("snapshot", f"{snapshot}: {_YOU_CHOOSE}")
    for name, why in case.cluster.db_checks.alone.items():
        return Reason("restored alone", f"{name}: {why}: {_YOU_CHOOSE}")
    if names := case.cluster.alone or _two_lives(survey, case):
        text = (
            f"{' and '.join(names)}: the db is of another life than the logs, and each may hold what the other lacks: "
            f"{_YOU_CHOOSE}"
        )
        return Reason("lagging diverged" if case.cluster.alone else "other incarnation", text)
    if not can_start and (altered := _altered_ahead(case)):
        return Reason("altered db", f"{altered}: {_YOU_CHOOSE}")
    if moved := leftovers.moved_away(survey):
        return Reason("moved", moved)
    if bare := nothing_left(case, cases):
        return Reason("no db", f"{bare}; what others hold may lack what it holds: {_YOU_CHOOSE}")
    return None


def _another_life(survey: Survey, case: Case) -> str:
    """A snapshot that was given although it is, or may be, of another life of this cluster, and ahead of its disks, with the
    reason: they may have been made anew by mistake. Empty for none."""
    given = {snapshot.name for snapshot in survey.snapshots if not snapshot.found}
    reached = case.newest.point.revision
    ahead = [one for one in case.sources if one.last_resort and one.id in given and one.revision > reached]
    where = " is ahead of these disks" if reached else ""
    return f"{ahead[0].id}{where}: {ahead[0].loss.why[0]}" if ahead else ""


def nothing_left(case: Case, cases: Sequence[Case]) -> str:
    """That the history which goes furthest cannot be rebuilt, although another one of these disks can; empty where it can."""
    if case.sources or not any(other.sources for other in cases):
        return ""
    who = case.cluster.head.name if case.cluster.head else "that"
    return f"the history that {who} tells goes furthest, and no db is left to rebuild it from"


def all_sources(cases: Sequence[Case], why: str) -> tuple[Source, ...]:
    """The sources of every history or cluster, each once, none of them called the right one."""
    out: dict[str, Source] = {}
    for case in cases:
        for source in case.sources:
            loss = source.loss
            if why:
                loss = Loss.unknown(Reason("ambiguous", why))
            out.setdefault(source.id, replace(source, loss=loss))
    return tuple(sorted(out.values(), key=lambda source: (loss_order(source.loss), -source.revision, source.id)))


def _two_lives(survey: Survey, case: Case) -> tuple[str, ...]:
    """Members whose dbs are of another life than the logs, where nothing proves that the logs hold all that was acknowledged:
    each of the two holds what the other lacks. A quick reading cannot tell that from a damaged record."""
    lives = of_another_life(case.cluster, case.newest)
    others = [
        source for source in case.sources if not source.last_resort and not (source.db and source.member in lives)
    ]
    return tuple(lives) if survey.verified and others and not any(source.loss.known for source in others) else ()


def _altered_ahead(case: Case) -> str:
    """What is lost, in words, if nothing is built on a db in which some record was altered, although it goes further than all
    that can be rebuilt without it: one wrong value against many lost ones."""
    best = next((source for source in case.sources if source.loss.known), None)
    for source in case.sources:
        why = case.cluster.db_checks.altered.get(source.member, "") if source.db and source.last_resort else ""
        if why and best is not None and best.loss.at_most > 0 and source.revision > best.revision:
            return (
                f"{source.member}'s db: {why}, and leads to revision {source.revision}; what can be rebuilt without it ends at "
                f"{best.revision} ({best.id})"
            )
    return ""


def uncounted_sources(survey: Survey, cases: Sequence[Case]) -> tuple[Source, ...]:
    """The dbs of disks that do not count, for when it is the operator's to decide: a removed member's, an impostor's, a copy's.
    Where there is no source at all, every db that can be read."""
    counted = {member.name for case in cases if case.sources for member in case.cluster.counted}
    why: Doubt = Reason("not-counted", "its disk does not count as one of this cluster's")
    sources = [
        last_resort(member, why)
        for member in survey.members
        if member.readable_db and member.readable_db.sound and member.name not in counted
    ]
    return tuple(sorted(sources, key=lambda source: (-source.revision, source.id)))
