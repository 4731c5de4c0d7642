"""Count and describe the writes that a restore discards, and find the highest revision that clients may have seen.

The verdict counts against the disks of a stopped cluster, and only for its own sources. A restore can also replace a
serving cluster, whose files are changing, or go back to a revision that is not a source. So this module counts from the
last shared revision to the cluster's latest. It takes any loss beyond that from the verdict.
"""

from collections.abc import Iterator
from dataclasses import replace

from requorum.base.messages.phrases import format_count
from requorum.plans.losses import suffix
from requorum.plans.model import Plan
from requorum.survey.evidence import revision_bumps
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.verdict import model
from requorum.verdict.codes import Reason, RuleCode
from requorum.verdict.decide import decide
from requorum.verdict.loss.cross_check import count_missed_writes
from requorum.verdict.model import Loss, Source, Verdict

MAX_PLAUSIBLE_REVISION = 1 << 52
"""Revisions above this one are taken to be the result of damage."""
_ONE_LIVE_HISTORY: tuple[RuleCode, ...] = ("healthy", "live-at-risk", "quorum-running", "snapshot-ahead-of-live")


def serving_revision(survey: Survey) -> int:
    """Return the highest revision that a member with a leader reports, or 0 if there is none."""
    statuses = [member.known_live for member in survey.members if member.known_live and member.known_live.leader]
    return max((status.revision for status in statuses), default=0)


def is_clear(survey: Survey, verdict: Verdict) -> bool:
    """Return whether it is known which data is the cluster's latest."""
    if live := {
        member.known_live.cluster_id for member in survey.members if member.known_live and member.known_live.leader
    }:
        return len(live) == 1 and verdict.rule_code in _ONE_LIVE_HISTORY and bool(serving_revision(survey))
    return verdict.kind != model.UNDECIDED


def judge_disks(survey: Survey) -> Verdict:
    """Return the verdict on the members' disks alone, for a cluster that served from them until it was fenced."""
    return decide(replace(survey, snapshots=(), snapshot_timelines=(), fits=(), seen_revision=0), was_serving=True)


def count(survey: Survey, verdict: Verdict, snapshot: Source, lineage: Lineage, *, rewound: bool = False) -> Loss:
    """Count the cluster's writes that ``snapshot`` lacks. A serving cluster is counted up to its surveyed revision.

    Set ``rewound`` if it stands for a chosen revision, whose loss the verdict does not have.
    """
    unclear = Loss.unknown(Reason("ambiguous", "it is unclear which data is the cluster's latest"))
    if not is_clear(survey, verdict):
        return unclear
    if serving_revision(survey):
        return _count_up_to(serving_revision(survey), survey, verdict, snapshot, lineage)
    complete = _complete_source(verdict)
    if complete and lineage.shared:
        loss = _count_up_to(complete.revision, survey, verdict, snapshot, lineage)
        loss = replace(loss, exact=loss.exact and complete.revision_exact)
    elif rewound:
        if (best := verdict.source) is None:
            return unclear
        if best.loss.unknown_code == "no-disk" and best.revision < snapshot.revision:  # the WAL archive goes further
            text = f"no disk is left to show what was written after revision {snapshot.revision}"
            return Loss.unknown(Reason("no-disk", text))
        later = _count_up_to(best.revision, survey, verdict, snapshot, lineage)
        exact = best.loss.exact and best.revision_exact and later.exact and best.revision >= snapshot.revision
        loss = replace(best.loss, at_most=best.loss.at_most + later.at_most, exact=exact, why=best.loss.why + later.why)
        loss = loss if best.loss.known else best.loss
    else:
        loss = next((source.loss for source in verdict.sources if source.id == snapshot.id), unclear)
        unshared = snapshot.revision - max(lineage.shared, 1)
        # The verdict may have compared only revision numbers.
        if unshared > 0 and any(member.sound_db for member in survey.members):
            loss = loss.widened(unshared, _describe_lineage(lineage))
    return _cross_check(loss, survey, verdict, snapshot)


def recount(survey: Survey, snapshot: Source, lineage: Lineage, served: int) -> Loss | None:
    """Count from the disks alone, for a cluster that served the revision ``served`` until the restore fenced it.

    Such disks hold the data that is discarded, even if a backup is ahead of them. Return None if they are incomplete.
    """
    verdict = judge_disks(survey)
    complete = _complete_source(verdict)
    if verdict.kind == model.UNDECIDED or complete is None or complete.revision < served:
        return None
    loss = _count_up_to(complete.revision, survey, verdict, snapshot, lineage)
    return _cross_check(replace(loss, exact=loss.exact and complete.revision_exact), survey, verdict, snapshot)


def _complete_source(verdict: Verdict) -> Source | None:
    return next((source for source in verdict.sources if source.member and source.loss.proven_none), None)


def _cross_check(loss: Loss, survey: Survey, verdict: Verdict, snapshot: Source) -> Loss:
    missed = count_missed_writes(survey, replace(snapshot, loss=loss), verdict.cluster_id) if loss.known else 0
    return loss.widened(missed, "an independent count gives a higher bound") if missed > 0 else loss


def _count_up_to(revision: int, survey: Survey, verdict: Verdict, snapshot: Source, lineage: Lineage) -> Loss:
    shared = max(lineage.shared, 1)  # an empty store is at revision 1
    rebuild = revision_bumps.cluster_rebuild_records(survey.members, verdict.cluster_id)
    writes = revision_bumps.writes_between(shared, revision, rebuild)
    why = [_describe_lineage(lineage)] if shared < min(snapshot.revision, revision) else []
    compacted = any(member.readable_db and member.readable_db.compact_revision > shared for member in survey.members)
    if not why and ((compacted and not lineage.unbroken) or writes != max(revision - shared, 0)):
        why.append("the history since the snapshot was compacted, and a revision bump may have skipped part of it")
    return Loss(at_most=writes, exact=not why, why=tuple(why), unproven="")


def _describe_lineage(lineage: Lineage) -> str:
    if not lineage.shared:
        return "the snapshot could not be compared with the cluster's data, so every write is counted"
    return f"the snapshot and the cluster are known to share their history only up to revision {lineage.shared}"


def describe(loss: Loss) -> str:
    """Return a phrase such as "3 writes" or "at most 3 writes"."""
    if not loss.known:
        return "an unknown number of writes"
    text = format_count(loss.at_most, "write") if loss.exact else revision_bumps.format_max_writes(loss.at_most)
    return f"{text} as far as the disks show" if loss.unproven else text


def describe_plan(plan: Plan) -> str:
    """Return a phrase such as "discards 2 writes: 1 Event, Secret shop/tls" for a recovery."""
    loss = (
        plan.source.loss
        if plan.source
        else Loss(at_most=plan.loss_at_most, exact=False, why=(), unproven=plan.unproven)
    )
    return f"discards {describe(loss)}{suffix(plan.lost_writes)}"


def highest_revision(survey: Survey, run: str) -> int:
    """Return the highest revision of which the survey found any trace, on any timeline. Ignore the files of ``run``."""
    revisions = [revision for member in survey.members for revision in _revisions_of(member)]
    revisions += [
        snapshot.readable_db.revision
        for snapshot in survey.snapshots
        if snapshot.readable_db and f"/{run}/" not in snapshot.path
    ]
    revisions.append(survey.stores.highest_revision)
    return max([survey.seen_revision, *(revision for revision in revisions if revision <= MAX_PLAUSIBLE_REVISION)])


def _revisions_of(member: MemberEvidence) -> Iterator[int]:
    yield from (part.revision for part in (member.known_live, member.readable_db, member.known_tail) if part)
    yield from member.known_log.compactions if member.known_log else ()
    if leftovers := member.known_around:
        yield leftovers.written.revision
        yield from (directory.revision for directory in leftovers.folders)
        yield from (run.least_revision + max(run.discarded, 0) for run in leftovers.runs)
