"""Provide salvaged dbs as candidates, and decide whether the operator must choose one."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.messages.phrases import format_count
from requorum.survey.evidence import source_ids
from requorum.survey.evidence.bases import Base, Holder, list_damaged
from requorum.survey.evidence.model import DbEvidence, MemberEvidence, SalvagedDb, Survey, known
from requorum.verdict.cluster.origin import find_origin
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Reason
from requorum.verdict.explain.salvage import warnings
from requorum.verdict.loss.baseline import LossBaseline, StoreState, compute_loss
from requorum.verdict.loss.cross_check import cross_check_source
from requorum.verdict.loss.incarnations import other_incarnation_dbs
from requorum.verdict.loss.proof_gaps import server_log_high_water
from requorum.verdict.model import Loss, Source, Verdict
from requorum.verdict.recovery import candidates, ranking
from requorum.verdict.recovery.candidates import Candidate, to_source
from requorum.verdict.recovery.snapshots import is_foreign
from requorum.verdict.rules import ReadState, TimelineState

_UNPROVEN = "the db was salvaged from a damaged file, and no checksum covers its values"
_INCOMPLETE = "the db was salvaged, and may be incomplete"
_NO_BOUND = "the db was salvaged, and nothing shows how many writes followed it"


def worth_salvaging(survey: Survey, verdict: Verdict, source_id: str) -> list[Holder]:
    """Return the damaged dbs that may improve on ``verdict``, and the one that ``source_id`` names."""
    if any(member.known_live and member.known_live.leader for member in survey.members):
        return []
    wanted = [holder for holder in list_damaged(survey) if not _is_covered(holder, verdict.source)]
    if verdict.start or any(source.loss.proven_none for source in verdict.sources):
        wanted = []
    elif any(source.loss.at_most == 0 for source in verdict.sources):
        wanted = [holder for holder in wanted if _hides_its_end(holder, verdict.sources[0])]
    holders: list[Holder] = [*survey.members, *survey.snapshots]
    return [holder for holder in holders if holder in wanted or holder.name == source_ids.salvaged_name(source_id)]


def _hides_its_end(holder: Holder, best: Source) -> bool:
    """Return whether a member's WAL is too short or damaged to show that its db has nothing after ``best``."""
    if not isinstance(holder, MemberEvidence):
        return False
    return holder.known_log is None or (bool(holder.known_log.faults) and holder.known_log.last[1] <= best.to_index)


def _is_covered(holder: Holder, best: Source | None) -> bool:
    db = holder.readable_db
    if db is None or best is None or best.last_resort:
        return False
    return 0 < db.consistent_index <= best.to_index and db.revision <= best.revision


def salvaged_dbs(
    survey: Survey, cluster: ClusterView, baseline: LossBaseline | None, intact: Sequence[Candidate]
) -> list[Candidate]:
    """Return the candidates from salvaged dbs, best first. ``baseline`` is None if no loss can be counted."""
    if not survey.salvaged:
        return []
    reached = max([_served_revision(survey, cluster), *(candidate.revision for candidate in intact)])
    offered = []
    for salvaged in survey.salvaged:
        on_member = any(member.name == salvaged.name for member in survey.members)
        if (db := known(salvaged.db)) and (on_member or not is_foreign(db, survey, cluster)):
            candidate = _candidate(salvaged, db, survey)
            if baseline and not candidate.last_resort and candidate.revision >= reached:
                candidate = _with_bound(candidate, salvaged, db, survey, cluster, baseline)
            offered.append(candidate)
    reached = max([reached, survey.stores.highest_revision, *(candidate.revision for candidate in offered)])
    return ranking.order((replace(candidate, reached=reached) for candidate in offered), ranking.Facts())


def reach_served_revision(survey: Survey, cluster: ClusterView, sources: Sequence[Source]) -> bool:
    """Return whether the best source is a salvage that reaches every revision that the cluster is known to have served."""
    return any(
        best.salvage and best.revision_exact and best.revision >= _served_revision(survey, cluster)
        for best in sources[:1]
    )


def _served_revision(survey: Survey, cluster: ClusterView) -> int:
    return max(survey.seen_revision, server_log_high_water(cluster, "revision")[0])


def without_guesses(intact: Sequence[Candidate], salvaged: Sequence[Candidate]) -> list[Candidate]:
    """Drop the replays onto a guessed snapshot that reach no further than a complete salvage of a member's db."""
    end = max((item.end.to_index for item in salvaged if item.member and not item.last_resort), default=-1)
    return [candidate for candidate in intact if not (candidate.guessed and candidate.end.to_index <= end)]


def may_add_writes(source: Source, best: Source) -> bool:
    """Return whether the salvage ``source`` may have writes that the intact source ``best`` lacks."""
    if best.loss.at_most == 0:
        return False
    unrelated = best.last_resort or best.loss.unknown_code == "snapshot-other-incarnation"
    later = not best.revision_exact and source.to_index > best.to_index
    return source.revision > best.revision or later or bool(source.member and unrelated)


def _candidate(salvaged: SalvagedDb, db: DbEvidence, survey: Survey) -> Candidate:
    member = next((member.name for member in survey.members if member.name == salvaged.name), "")
    base = Base(name=salvaged.name, member=member, host=salvaged.host, db=db, wal_dir="", data_origin="member-disk")
    for snapshot in survey.snapshots:
        if snapshot.name == salvaged.name:
            base = replace(base, data_origin=snapshot.data_origin)
    source_id = source_ids.of_salvage(
        salvaged.name, auth_disabled=bool(salvaged.summary and salvaged.summary.auth_disabled)
    )
    incomplete = next(warnings(salvaged.summary), None) is not None
    count = Loss.unknown(Reason("db-salvaged", _INCOMPLETE if incomplete else _NO_BOUND))
    if salvaged.superseded_by:
        text = f"the snapshot appears to predate a restore, and {salvaged.superseded_by} to follow it"
        count = Loss.unknown(Reason("snapshot-superseded", text))
    candidate = candidates.bare(base, source_id, count, salvaged.fit.index if salvaged.fit else db.consistent_index)
    if salvaged.merged:
        candidate = replace(candidate, end=salvaged.merged.tail, pieces=salvaged.merged.pieces)
    return replace(
        candidate, has_checksum=True, last_resort=incomplete or bool(salvaged.superseded_by), salvage=salvaged.summary
    )


def _with_bound(
    candidate: Candidate,
    salvaged: SalvagedDb,
    db: DbEvidence,
    survey: Survey,
    cluster: ClusterView,
    baseline: LossBaseline,
) -> Candidate:
    """Count the loss of a complete salvage, provided that it fits the cluster's WAL and the cross-check agrees."""
    fit, end = salvaged.fit, candidate.end
    if fit is None or all(member.name != fit.follows for member in cluster.counted):
        return candidate
    if baseline.unbounded or baseline.ahead_of_repair[1] or other_incarnation_dbs(cluster, baseline):
        return candidate
    if any(other.revision > end.revision for item in survey.salvaged if (other := known(item.db))):
        return candidate
    state = StoreState(index=end.to_index, revision=end.revision, doubts=end.doubts, min_revision=db.revision)
    count = compute_loss(state, end.to_index, baseline).doubted(Reason("db-salvaged", _UNPROVEN))
    bounded = replace(candidate, count=count, since=find_origin(cluster))
    disagreement = cross_check_source(replace(survey, fits=(fit,)), to_source(bounded), cluster.cluster_id)
    return candidate if disagreement else bounded


def question(survey: Survey, sources: Sequence[Source], unread: str) -> Reason[TimelineState] | None:
    """Return why the operator must decide for or against a salvage. ``unread`` describes other data that may exist."""
    if not sources or sources[0].loss.at_most == 0:
        return None
    best = next((source for source in sources if not source.salvage), None)
    for source in sources:
        if source.salvage and (best is None or may_add_writes(source, best)):
            lacks = f"it loses at most {format_count(source.loss.at_most, 'write')}"
            if not source.loss.known:
                lacks = next((warning.text for warning in warnings(source.salvage)), source.loss.why[0])
            other = f"apart from it, {unread}" if unread else "no intact source was found"
            other = f"the best alternative ({best.id}) ends at revision {best.revision}" if best else other
            return Reason(
                "salvage",
                f"a salvage of {_label(source.base, survey)} finds {format_count(source.salvage.live_keys, 'key')} and "
                f"reaches revision {source.revision}, but {lacks}; "
                f"{other}",
            )
    if best and (failures := _describe_failures(survey)) and not _has_every_known_write(best, survey):
        return Reason("salvage", f"a damaged db may have writes that {best.id} lacks: {failures}")
    return None


def _has_every_known_write(best: Source, survey: Survey) -> bool:
    """Return whether a source reaches the end of the members' WALs, and no damaged db is seen to be ahead of it."""
    ends = [member.known_log.last[1] for member in survey.members if member.known_log]
    ahead = any(db.revision > best.revision for holder in list_damaged(survey) if (db := holder.readable_db))
    return bool(ends) and best.to_index >= max(ends) and not ahead


def unread_reason(survey: Survey) -> Reason[ReadState] | None:
    """Report the damaged dbs whose salvage failed or was not tried, and that may therefore still have data."""
    if failures := _describe_failures(survey):
        return Reason("not salvaged", f"no intact data was found, and {failures}")
    if not survey.verified and (damaged := list_damaged(survey)):
        names = ", ".join(_label(holder.name, survey) for holder in damaged)
        return Reason(
            "not salvaged", f"no intact data was found; run `requorum survey --verify` to try to salvage {names}"
        )
    return None


def _describe_failures(survey: Survey) -> str:
    return "; ".join(
        f"the salvage of {_label(salvaged.name, survey)} failed: {salvaged.failure}"
        for salvaged in survey.salvaged
        if salvaged.failure
    )


def _label(name: str, survey: Survey) -> str:
    return f"{name}'s db" if any(member.name == name for member in survey.members) else name
