"""Collect the candidates from every provider, apply the loss rules, and put the sources in order.

:func:`rank_timeline` ranks the candidates of one timeline. The functions after it extend that list with other timelines,
excluded disks and salvaged dbs. :func:`to_sources` ends the pipeline, and nothing changes a source afterward.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.evidence import identity
from requorum.evidence.backup_order import was_restored_since
from requorum.evidence.model import Survey
from requorum.evidence.revision_bumps import may_include_bump
from requorum.messages.phrases import format_count
from requorum.verdict.cluster.origin import find_origin
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason, text_of
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.baseline import LossBaseline, compute_baseline
from requorum.verdict.loss.cross_check import count_missed_writes
from requorum.verdict.loss.incarnations import other_incarnation_dbs
from requorum.verdict.loss.proof_gaps import server_log_high_water
from requorum.verdict.model import BARE_DB, MERGED_LOG, OWN_LOG, SNAPSHOT, Finding, Source
from requorum.verdict.recovery import backup_timelines, loss_rules, members, replays, salvages, stores
from requorum.verdict.recovery.candidates import Candidate, loss_order, to_source
from requorum.verdict.recovery.loss_rules import LossFacts, adjust
from requorum.verdict.recovery.snapshots import SnapshotResults, evaluate_snapshots

_KIND_ORDER = {OWN_LOG: 0, MERGED_LOG: 1, BARE_DB: 2, SNAPSHOT: 3}


@dataclass(frozen=True, slots=True, kw_only=True)
class TimelineCase:
    """A timeline that could be recovered, with its newest known state, its findings and its candidates, best first.

    ``sources`` are the candidates as they would be listed if this timeline were the only evidence.
    """

    cluster: ClusterView
    baseline: LossBaseline
    candidates: tuple[Candidate, ...]
    sources: tuple[Source, ...]
    findings: tuple[Finding, ...]

    @property
    def loss(self) -> tuple[bool, int, bool, bool]:
        """A sort key for the number of writes that recovering this timeline would lose. Lower is better."""
        return loss_order(self.sources[0].loss) if self.sources else (True, 1 << 62, True, True)

    @property
    def contains_all_writes(self) -> bool:
        """Whether this timeline contains every write found on the other timelines."""
        return not any(divergent.writes for divergent in self.baseline.other_timelines)


def rank_timeline(survey: Survey, cluster: ClusterView, keep_source: str = "") -> TimelineCase:
    """Rank the candidates of one timeline, smallest loss first.

    A merged WAL is listed only if it loses less than every member's own files, or if its ID is ``keep_source``.
    """
    baseline = compute_baseline(survey, cluster, replays.trusted_merges(survey, cluster))
    on_disks = _disk_candidates(survey, cluster, baseline, keep_source)
    snapshots = evaluate_snapshots(survey, baseline, cluster)
    unproven = replays.unproven_replays(survey, cluster, baseline, [*on_disks, *snapshots.candidates])
    outside = [*snapshots.candidates, *(members.distrust_if_altered(candidate, cluster) for candidate in unproven)]
    outside += replays.assumed_restores(survey, cluster, baseline, snapshots.candidates)
    rejected = members.rejected_dbs(survey, cluster, baseline)

    facts = _facts(survey, cluster, baseline, snapshots, outside)
    findings = (*snapshots.findings, *_findings(cluster, baseline, facts))
    ranked = adjust([*on_disks, *outside, *rejected], loss_rules.BEFORE_RANKING, facts)
    ranked = _without_repeats(sorted(ranked, key=lambda candidate: _rank(candidate, cluster, baseline)))

    missed = stores.missed(survey, findings)
    facts = replace(facts, no_bound=baseline.unbounded, missed_backup=stores.doubt(missed) if missed else None)
    if wiped := _backups_of_wiped_cluster(survey, baseline, ranked):
        text = f"the disks have no writes, but {wiped[0].id} has; the cluster may have been wiped"
        facts = replace(facts, missed_backup=facts.missed_backup or Reason("snapshot-ahead", text))
        ranked.sort(key=lambda candidate: candidate.revision <= 1)
    if backup_timelines.describe_choice(survey, cluster, [to_source(candidate) for candidate in ranked]):
        facts = replace(facts, no_bound=Reason("ambiguous", "the snapshots may be from different timelines"))
        abandoned = backup_timelines.likely_abandoned(survey)
        ranked.sort(key=lambda candidate: (candidate.last_resort, candidate.base_name in abandoned))
    saved = [candidate.revision for candidate in snapshots.candidates if candidate.has_checksum]
    reached = max(
        facts.disk_revision, facts.served_revision, facts.top_revision, survey.stores.highest_revision, *saved
    )
    since = find_origin(cluster)
    final = tuple(
        replace(
            candidate,
            reached=max(reached, candidate.reached),
            since=since,
            kept_until=stores.kept_until(survey, candidate),
        )
        for candidate in adjust(ranked, loss_rules.AFTER_RANKING, facts)
    )
    sources = tuple(map(to_source, final))
    return TimelineCase(cluster=cluster, baseline=baseline, candidates=final, sources=sources, findings=findings)


def _backups_of_wiped_cluster(survey: Survey, baseline: LossBaseline, ranked: Sequence[Candidate]) -> list[Candidate]:
    """Return the distrusted backups with writes, if the disks have none. An empty store cannot rule them out."""
    if baseline.state.revision != 1 or baseline.state.doubts:
        return []
    backups = [candidate for candidate in ranked if candidate.kind == SNAPSHOT and candidate.revision > 1]
    if not all(candidate.last_resort for candidate in backups):
        return []  # the rules for a snapshot that is ahead of the disks count the loss
    return [item for item in backups if item.base and not rolled_back.records_of(survey, item.base.db.path)]


def _disk_candidates(survey: Survey, cluster: ClusterView, baseline: LossBaseline, keep_source: str) -> list[Candidate]:
    """Return the candidates that the baseline was computed from: the members' files and the trusted merged WALs."""
    own = [candidate for member in cluster.counted for candidate in members.own_files(member, cluster, baseline)]
    found = [members.distrust_if_altered(candidate, cluster) for candidate in own]
    smallest_loss = min((loss_order(candidate.count) for candidate in found), default=None)
    for merged in replays.trusted_merges(survey, cluster):
        candidate = members.distrust_if_altered(replays.replay(merged, survey, cluster, baseline), cluster)
        if smallest_loss is None or loss_order(candidate.count) < smallest_loss or candidate.id == keep_source:
            found.append(candidate)
    if not found and baseline.wal is not None:
        # A removed member's db is usable as a fallback, because all of its records match the cluster's WAL.
        for member in cluster.verified_former_members:
            found += members.own_files(member, cluster, baseline)
    return found


def _facts(
    survey: Survey,
    cluster: ClusterView,
    baseline: LossBaseline,
    snapshots: SnapshotResults,
    outside: Sequence[Candidate],
) -> LossFacts:
    """Collect the evidence that the disks lack writes. ``outside`` are the candidates that the baseline leaves out."""
    top_revision, lacking = _top_revision(outside), snapshots.lacking
    if snapshots.ahead:  # a WAL copy may continue the snapshot
        lacking += top_revision - _top_revision(snapshots.candidates)
    served_revision = max(survey.seen_revision, server_log_high_water(cluster, "revision")[0])
    complete = [candidate.revision for candidate in outside if candidate.revision_exact and not candidate.count.at_most]
    revision_ahead = snapshot_ahead = unconfirmed = None
    if served_revision > max([baseline.reached_revision + snapshots.ahead, *complete]):
        revision_ahead = _describe_revision_ahead(survey, cluster, baseline, served_revision)
    elif snapshots.ahead:
        snapshot_ahead = _describe_snapshot_ahead(snapshots.ahead, baseline)
    if snapshots.unconfirmed > lacking:
        unconfirmed = _describe_unconfirmed(snapshots.unconfirmed)
    return LossFacts(
        disk_revision=baseline.state.revision,
        outside=frozenset(candidate.id for candidate in outside),
        revision_ahead=revision_ahead,
        served_revision=served_revision,
        shortfall=served_revision - baseline.reached_revision,
        snapshot_ahead=snapshot_ahead,
        top_revision=top_revision,
        lacking=lacking,
        leftover_writes=max((leftover.writes for leftover in baseline.leftover_dirs), default=0),
        snapshot_unconfirmed=unconfirmed,
        unconfirmed=snapshots.unconfirmed - lacking,
        ahead_of_repair=baseline.ahead_of_repair[1],
        repair_revision=baseline.ahead_of_repair[0],
        other_incarnations=other_incarnation_dbs(cluster, baseline),
    )


def _top_revision(candidates: Sequence[Candidate]) -> int:
    return max((candidate.revision for candidate in candidates if not candidate.last_resort), default=0)


def _describe_revision_ahead(survey: Survey, cluster: ClusterView, baseline: LossBaseline, served: int) -> Doubt:
    logged, origin = server_log_high_water(cluster, "revision")
    shortfall, verb = served - baseline.reached_revision, "may be up to" if baseline.maybe_denied else "is"
    attribution = f" according to {origin}" if logged > survey.seen_revision else ""
    gap = f"the usable data on the disks {verb} {format_count(shortfall, 'revision')} behind"
    if may_include_bump(shortfall):  # the difference says nothing about the number of writes
        gap = "no usable data on the disks reaches that revision"
    return Reason("revision-ahead", f"the cluster previously reached revision {served}{attribution}, but {gap}")


def _describe_snapshot_ahead(ahead: int, baseline: LossBaseline) -> Doubt:
    revisions = format_count(ahead, "revision")
    text = f"a snapshot is {revisions} ahead of every disk, which means that the disks have reverted to an older state"
    if baseline.maybe_denied:
        text = f"a snapshot has a higher raft index than every disk, and is ahead by up to {revisions}"
    return Reason("snapshot-ahead", text)


def _describe_unconfirmed(writes: int) -> Doubt:
    return Reason(
        "snapshot-unconfirmed",
        f"a snapshot has {format_count(writes, 'write')} not found in any db; that data may also be "
        "missing from the WALs because a disk was wiped or reverted",
    )


def _findings(cluster: ClusterView, baseline: LossBaseline, facts: LossFacts) -> list[Finding]:
    """Report the evidence that the disks lack writes, and the members that diverge from this timeline."""
    findings = []
    if baseline.wal is not None and server_log_high_water(cluster, "index")[0] > baseline.last_index:
        text = text_of(baseline.unproven)
        findings.append(Finding(code="commit-ahead", level="danger", subject="cluster", text=text))
    if doubt := facts.revision_ahead:
        findings.append(Finding(code="revision-ahead", level="danger", subject="cluster", text=doubt.text))
    if doubt := facts.ahead_of_repair:
        findings.append(Finding(code="db-ahead-of-repair", level="danger", subject="cluster", text=doubt.text))
    rivals = {rival.name for rival in cluster.rivals}
    for divergent in baseline.other_timelines:
        if rivals.intersection(divergent.names):
            text = (
                f"diverged from {cluster.head.name if cluster.head else 'the other members'} at entry "
                f"{divergent.fork} (possibly after --force-new-cluster or a re-bootstrap) and has at most "
                f"{divergent.writes} divergent writes"
            )
            subject = " and ".join(divergent.names)
            findings.append(Finding(code="divergent-timeline", level="danger", subject=subject, text=text))
    return findings


def _rank(candidate: Candidate, cluster: ClusterView, baseline: LossBaseline) -> tuple[object, ...]:
    """Return the sort key of a candidate within its timeline. Lower is better.

    Candidates with an unknown loss are ordered by revision, except that untrusted snapshots come last, because they may
    be from another timeline. If two end at the same entry, the one whose db passed the consistency checks is preferred.
    """
    loss, end = candidate.loss, candidate.end
    from_snapshot = candidate.base is not None and not candidate.member
    # A backup that continues the newest known state can have the same bound as that state, but it has more writes.
    uses_backup = from_snapshot or any(wal_slice.from_copy for wal_slice in candidate.pieces)
    continues = uses_backup and loss.at_most > 0 and end.revision > baseline.state.revision
    return (
        *loss_order(loss),
        candidate.last_resort and not candidate.member,
        loss.unknown_code == "snapshot-superseded",
        -end.revision if continues or not loss.known else 0,
        candidate.last_resort,
        _KIND_ORDER[candidate.kind],
        -end.revision if candidate.kind == SNAPSHOT else 0,
        -end.to_term,
        -end.to_index,
        candidate.member in cluster.db_checks.contradicted,
        -end.from_index if from_snapshot else 0,
        candidate.id,
    )


def _without_repeats(candidates: Sequence[Candidate]) -> list[Candidate]:
    """Keep the first candidate with each ID. One base can be planned for several WALs, and for several timelines."""
    first: dict[str, Candidate] = {}
    for candidate in candidates:
        first.setdefault(candidate.id, candidate)
    return list(first.values())


def across_timelines(cases: Sequence[TimelineCase], ambiguity: str) -> list[Candidate]:
    """Return the candidates of all timelines and clusters, best first.

    A non-empty ``ambiguity`` explains why lost writes cannot be counted.
    """
    merged = _without_repeats([candidate for case in cases for candidate in case.candidates])
    facts = LossFacts(ambiguous=Reason("ambiguous", ambiguity) if ambiguity else None)
    return sorted(
        adjust(merged, [loss_rules.ambiguous], facts),
        key=lambda candidate: (loss_order(candidate.loss), candidate.last_resort, -candidate.revision, candidate.id),
    )


def uncounted_dbs(survey: Survey, cases: Sequence[TimelineCase]) -> list[Candidate]:
    """Return the intact dbs that no timeline uses. If no timeline has a candidate, that is every intact db."""
    counted = {member.name for case in cases if case.candidates for member in case.cluster.counted}
    return members.uncounted_dbs(survey, counted)


def with_uncounted(candidates: Sequence[Candidate], uncounted: Sequence[Candidate]) -> list[Candidate]:
    """Append the dbs of excluded disks to ``candidates``, skipping any that are already listed."""
    listed = {candidate.db_member for candidate in candidates}
    return [*candidates, *(candidate for candidate in uncounted if candidate.member not in listed)]


def uncounted_ahead(case: TimelineCase, uncounted: Sequence[Candidate]) -> list[Candidate]:
    """Return this cluster's excluded dbs that have a higher revision than the best candidate.

    The best candidate must have no writes of its own: it is a backup, or its cluster has made none since a restore.
    """
    best = case.candidates[0] if case.candidates else None
    if best is None or best.base is None or best.pieces:
        return []
    if best.member and any(member.wal is None or member.wal.possible_writes for member in case.cluster.counted):
        return []
    ours = identity.of_db(best.base.db)
    higher = [other for other in uncounted if other.revision > best.revision]
    return [other for other in higher if other.base and ours.same_cluster(identity.of_db(other.base.db))]


def last_successor(survey: Survey, case: TimelineCase, ahead: Sequence[Candidate]) -> str:
    """Follow the best candidate through those of ``ahead`` that may continue it, or that a later restore created.

    Return the ID of the last one, or an empty string.
    """
    if not ahead:
        return ""
    last = case.candidates[0]
    for other in reversed(ahead):
        if other.base and last.base and other.revision > last.revision:
            continues = not _records_differ(survey, other.base.name, last.base.name)
            last = other if continues or was_restored_since(other.base.db, last.base.db) else last
    return last.id if last in ahead else ""


def _records_differ(survey: Survey, one: str, other: str) -> bool:
    return any(
        comparison.of_records and len({item.value for item in comparison.stands if item.member in (one, other)}) > 1
        for comparison in survey.compared
    )


def inflated_last(survey: Survey, candidates: Sequence[Candidate]) -> list[Candidate]:
    """Move the dbs that applied entries twice to the end. Unknown losses are ranked by revision, which that inflates."""
    inflated = {member.name for member in survey.members if member.readable_db and member.readable_db.reapplied}
    return sorted(candidates, key=lambda candidate: candidate.db_member in inflated)


def most_complete_first(candidates: Sequence[Candidate], source_id: str) -> list[Candidate]:
    """Move the candidate ``source_id`` to the front. Use this only if the operator must choose, because it is unproven."""
    return sorted(candidates, key=lambda candidate: candidate.id != source_id)


def with_salvages(
    survey: Survey, cluster: ClusterView, baseline: LossBaseline | None, intact: Sequence[Candidate]
) -> list[Candidate]:
    """Rank the salvaged dbs among the ``intact`` candidates. ``baseline`` is None if no loss can be counted."""
    offered = salvages.salvaged_dbs(survey, cluster, baseline, intact)
    intact = adjust(salvages.without_guesses(intact, offered), [loss_rules.salvage_ahead], LossFacts(salvages=offered))
    ahead = [salvage for salvage in offered if not intact or salvages.outranks(salvage, intact[0])]
    return [*ahead, *intact, *(salvage for salvage in offered if salvage not in ahead)]


def with_cross_check(
    survey: Survey, cluster: ClusterView, candidates: Sequence[Candidate], disagreement: str
) -> list[Candidate]:
    """Correct every known loss after the independent count found that the best intact candidate loses more."""
    checked = next((candidate for candidate in candidates if not candidate.salvage), None)
    facts = LossFacts(
        disagreement=Reason("cross-check-disagrees", disagreement),
        missed_writes=count_missed_writes(survey, to_source(checked), cluster.cluster_id) if checked else 0,
    )
    return adjust(candidates, [loss_rules.cross_check_disagrees], facts)


def to_sources(candidates: Sequence[Candidate], only_set_aside: Doubt | None = None) -> tuple[Source, ...]:
    """Return the final sources. ``only_set_aside`` is given if the surveyed data dirs are not the cluster's last."""
    facts = LossFacts(only_set_aside=only_set_aside)
    return tuple(map(to_source, adjust(candidates, [loss_rules.only_set_aside], facts)))
