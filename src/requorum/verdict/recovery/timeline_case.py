"""Collect the candidates of one timeline from every provider, and apply the loss rules to them."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.base.messages.phrases import format_count
from requorum.survey.evidence.model import Survey
from requorum.survey.evidence.revision_bumps import may_include_bump
from requorum.verdict.cluster.origin import find_origin
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason, text_of
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.baseline import LossBaseline, compute_baseline
from requorum.verdict.loss.incarnations import other_incarnation_dbs
from requorum.verdict.loss.proof_gaps import server_log_high_water
from requorum.verdict.model import SNAPSHOT, Finding, Source
from requorum.verdict.recovery import backup_timelines, loss_rules, members, ranking, replays, stores
from requorum.verdict.recovery.candidates import Candidate, loss_order, to_source, without_repeats
from requorum.verdict.recovery.loss_rules import LossFacts, adjust
from requorum.verdict.recovery.snapshots import SnapshotResults, evaluate_snapshots

MAX_EARLY_FORK_INDEX = 32
"""Timelines that diverge at or before this raft index are assumed to share little more than their bootstrap entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TimelineCase:
    """A timeline that could be recovered, with its newest known state, its findings and its candidates, best first.

    ``sources`` are the candidates as they would be listed if this timeline were the only evidence. They serve to
    choose a timeline, and to find what the operator must be asked.
    """

    cluster: ClusterView
    baseline: LossBaseline
    candidates: tuple[Candidate, ...]
    sources: tuple[Source, ...]
    findings: tuple[Finding, ...]
    ranking_facts: ranking.Facts

    @property
    def loss(self) -> tuple[bool, int, bool, bool]:
        """A sort key for the number of writes that recovering this timeline would lose. Lower is better."""
        return loss_order(self.sources[0].loss) if self.sources else (True, 1 << 62, True, True)

    @property
    def contains_all_writes(self) -> bool:
        """Whether this timeline contains every write found on the other timelines."""
        return not any(divergent.writes for divergent in self.baseline.other_timelines)


def evaluate_timeline(survey: Survey, cluster: ClusterView, keep_source: str = "") -> TimelineCase:
    """Return a timeline with its candidates and their losses.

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
    counted = adjust([*on_disks, *outside, *rejected], loss_rules.BEFORE_RANKING, facts)
    counted = [candidate.ranked_by_current_loss() for candidate in counted]
    ranking_facts = _ranking_facts(survey, cluster, baseline, counted)
    ranked = without_repeats(ranking.order(counted, ranking_facts))

    facts = replace(facts, no_bound=baseline.unbounded)
    if ranking_facts.rival_snapshots:
        facts = replace(facts, no_bound=Reason("ambiguous", "the snapshots may be from different timelines"))
    if missed := stores.missed(survey, findings):
        facts = replace(facts, missed_backup=stores.doubt(missed))
    elif wiped := _backups_of_wiped_cluster(survey, baseline, ranked):
        text = f"the disks have no writes, but {wiped[0].id} has; the cluster may have been wiped"
        facts = replace(facts, missed_backup=Reason("snapshot-ahead", text))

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
    return TimelineCase(
        cluster=cluster,
        baseline=baseline,
        candidates=final,
        sources=sources,
        findings=findings,
        ranking_facts=ranking_facts,
    )


def _ranking_facts(
    survey: Survey, cluster: ClusterView, baseline: LossBaseline, counted: Sequence[Candidate]
) -> ranking.Facts:
    facts = ranking.Facts(
        disk_revision=baseline.state.revision,
        contradicted=cluster.db_checks.contradicted,
        wiped=bool(_backups_of_wiped_cluster(survey, baseline, counted)),
    )
    # Snapshots that contradict each other matter only if one of them would be chosen.
    best = ranking.best(counted, facts)
    trusted = {candidate.base_name for candidate in counted if not candidate.last_resort}
    if best and backup_timelines.find_rivals(survey, cluster, best.base_name, trusted):
        return replace(facts, rival_snapshots=True, abandoned=backup_timelines.likely_abandoned(survey))
    return facts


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
            count = f"at most {divergent.writes}" if divergent.writes else "no"
            text = (
                f"diverged from {cluster.head.name if cluster.head else 'the other members'} at entry "
                f"{divergent.fork} (possibly after --force-new-cluster or a re-bootstrap) and has {count} "
                "divergent writes"
            )
            subject = " and ".join(divergent.names)
            findings.append(Finding(code="divergent-timeline", level="danger", subject=subject, text=text))
    return findings
