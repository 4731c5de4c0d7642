"""Find the ways in which a new plan is worse than the plan that the operator approved.

If there are any, an interactive run asks for confirmation again, and an unattended run stops with a refusal.
"""

from collections import Counter
from dataclasses import replace

from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import reasons_of, with_warnings
from requorum.base.messages.warning_codes import WarningCode
from requorum.plans import discarded, leased_keys, purposes
from requorum.plans.model import Plan, stages_early
from requorum.survey.evidence.lineage import Lineage
from requorum.verdict.explain.rolled_back import format_writes
from requorum.verdict.explain.text import format_since, loss_text
from requorum.verdict.model import BARE_DB, OWN_LOG, Finding

_RANK = {"start as is": 0, "rebuild": 1}
_COMPARED_ELSEWHERE: tuple[WarningCode, ...] = (
    "loss-unproven",
    "member-stays-fenced",
    "store-not-read",
    "backup-skipped",
    "objects-unsigned",
    "wal-archive-gap",
    "backup-other-cluster",
    "restart-loop",
    "leased-keys-revived",
)
"""Warning codes to ignore when comparing two plans, because other comparisons already report the same problems."""


def find_regressions(approved: Plan, current: Plan) -> tuple[str, ...]:
    """Return one sentence for each way in which the ``current`` plan is worse than the ``approved`` plan."""
    if approved.restore and current.restore:
        # The state of the disks that a restore replaces matters only for the number of discarded writes.
        return (
            *(_compare_users if approved.restore.at else _compare_source)(approved, current),
            *_compare_loss(approved, current),
            *_compare_lineage(approved.restore.lineage, current.restore.lineage),
            *_compare_staged(approved, current.restore.lineage),
            *filter(None, [purposes.later_writes(approved, current.restore.other_revision)]),
            *_compare_members(approved, current),
            *leased_keys.regressions(approved, current),
        )
    if approved.named and approved.source and approved.source.salvage and approved.without_python:
        current = _without_expected_damage(current)
    return (
        *_compare_kind(approved, current),
        *_compare_source(approved, current),
        *_compare_loss(approved, current),
        *_compare_rolled_back(approved, current),
        *_compare_proof(approved, current),
        *_compare_bump(approved, current),
        *_compare_members(approved, current),
        *leased_keys.regressions(approved, current),
        *_new_warnings(approved, current),
        *_new_dangers(approved, current),
    )


def _without_expected_damage(plan: Plan) -> Plan:
    """Drop the news that dbs are damaged. A host without Python shows that only after fencing, but a salvage read them."""
    expected = ("db-damaged", "snapshot-damaged", "must-not-start")
    dangers = tuple(danger for danger in plan.danger_findings if danger.code not in expected)
    return with_warnings(
        replace(plan, danger_findings=dangers),
        [reason for reason in reasons_of(plan) if reason.code != "source-chosen-undecided"],
    )


def _compare_users(approved: Plan, current: Plan) -> tuple[str, ...]:
    """Compare two routes to a revision. Both give the same keys, so only the users can differ."""
    before, after = (plan.restore and plan.restore.at and plan.restore.at.users for plan in (approved, current))
    if after == "db" and approved.restore and approved.restore.serving:
        after = "current"  # etcd saved its db when the fence stopped it
    if before == after or not (approved.auth_enabled or current.auth_enabled):
        return ()
    return ("etcd's users and roles would now come from a different point in the cluster's history",)


def _compare_lineage(approved: Lineage, current: Lineage) -> tuple[str, ...]:
    if not current.diverged or current.shared >= approved.shared:
        return ()
    return (f"the snapshot differs from the cluster's data after revision {current.shared}, so more is discarded",)


def _compare_staged(approved: Plan, current: Lineage) -> tuple[str, ...]:
    before = approved.restore
    if not (stages_early(approved) and before and before.at and not before.at.index):
        return ()
    if current.shared or not before.lineage.shared:
        return ()
    return ("the staged data can no longer be compared with the cluster's, which may have been replaced since",)


def _compare_kind(approved: Plan, current: Plan) -> tuple[str, ...]:
    if _RANK.get(current.kind, 2) <= _RANK.get(approved.kind, 2):
        return ()
    return (f"the plan changed from {approved.kind!r} to {current.kind!r}: {current.summary}",)


def _compare_source(approved: Plan, current: Plan) -> tuple[str, ...]:
    before, after = approved.source, current.source
    if before is None or after is None:
        return ()
    if before.member in {member.name for member in approved.members if member.role == "left out"}:
        return ()  # The source was lost with its host. The new source's loss is compared separately.
    # A running etcd saves its db when the fence stops it, which can leave nothing in its WAL to replay.
    was_saved = (before.kind, after.kind) == (OWN_LOG, BARE_DB) and before.member == after.member and not after.salvage
    if after.id != before.id and not was_saved:
        loses_less = current.loss_at_most >= 0 and (
            current.loss_at_most < approved.loss_at_most or approved.loss_at_most < 0
        )
        return () if loses_less else (f"the recovery source changed from {before.id} to {after.id}",)
    if after.db != before.db:
        return (f"recovery source {after.id} now uses the file {after.db} instead of {before.db}",)
    changes = []
    if before.salvage and after.salvage and after.salvage.records < before.salvage.records:
        changes.append(f"the salvage now finds {after.salvage.records} records instead of {before.salvage.records}")
    if before.salvage and after.salvage and after.salvage.affected_keys > before.salvage.affected_keys:
        changes.append(f"the salvage now leaves more keys in doubt: {after.salvage.affected_keys}")
    if after.to_index < before.to_index:
        changes.append(f"recovery source {after.id} now ends at entry {after.to_index} instead of {before.to_index}")
    if before.revision_exact and after.revision < before.revision:  # an inexact revision is only a bound
        changes.append(f"recovery source {after.id} now ends at revision {after.revision} instead of {before.revision}")
    if before.revision_exact and not after.revision_exact:
        changes.append(f"the exact revision of recovery source {after.id} is no longer known")
    return tuple(changes)


def _compare_loss(approved: Plan, current: Plan) -> tuple[str, ...]:
    known = current.loss_at_most >= 0
    if approved.loss_at_most < 0 or (known and current.loss_at_most <= approved.loss_at_most):
        return ()
    if approved.restore and current.restore:
        now, agreed = discarded.describe(current.restore.discarded), discarded.describe(approved.restore.discarded)
        return (f"the restore now discards {now}, but you approved {agreed}",)
    bound = f"at most {format_count(current.loss_at_most, 'write')} lost" if known else "the loss is unknown"
    loss = loss_text(current.source.loss) if current.source else bound
    before = loss_text(approved.source.loss) if approved.source else f"no write lost{format_since(approved.since)}"
    return (f"more writes may be lost than you approved (now: {loss}; approved: {before})",)


def _compare_rolled_back(approved: Plan, current: Plan) -> tuple[str, ...]:
    known = {set_aside.run for set_aside in approved.rolled_back_writes}
    return tuple(
        (
            f"the recovered cluster will not contain {format_writes(set_aside.writes)} set aside by the "
            f"rollback of run {set_aside.run}"
        )
        for set_aside in current.rolled_back_writes
        if set_aside.run not in known
    )


def _compare_proof(approved: Plan, current: Plan) -> tuple[str, ...]:
    before = approved.unproven or (approved.source.loss.unproven if approved.source else "")
    return (
        ()
        if before or not current.unproven
        else (f"the reported loss is no longer proven, so more writes may be lost: {current.unproven}",)
    )


def _compare_bump(approved: Plan, current: Plan) -> tuple[str, ...]:
    if approved.bump or not current.bump:
        return ()
    return (f"the revision must now be bumped by {current.bump}, so that clients never see a revision reused",)


def _compare_members(approved: Plan, current: Plan) -> tuple[str, ...]:
    started = {member.name for member in approved.started}
    changes = [
        f"{member.name} would now stay fenced" + (f": {member.why}" if member.why else "")
        for member in current.members
        if member.role == "leave fenced" and member.name in started
    ]
    names = {member.name for member in current.members}
    return (
        *changes,
        *(f"{name} would no longer be a member of the recovered cluster" for name in sorted(started - names)),
    )


def _new_warnings(approved: Plan, current: Plan) -> tuple[str, ...]:
    """Return the warnings that are in the ``current`` plan but not in the ``approved`` plan.

    Warnings are matched by code and subject, never by text. A warning without a code is always treated as new.
    """
    before, after = (Counter(reason.key for reason in reasons_of(plan)) for plan in (approved, current))
    return tuple(
        reason.text
        for reason in reasons_of(current)
        if reason.code not in _COMPARED_ELSEWHERE
        and (reason.code == "unspecified" or after[reason.key] > before[reason.key])
    )


def _new_dangers(approved: Plan, current: Plan) -> tuple[str, ...]:
    """Return the danger-level findings that are in the ``current`` plan but not in the ``approved`` plan.

    Members that stay fenced in both plans are ignored. The result is empty if ``approved`` was saved by requorum 0.1.0,
    which did not record these findings.
    """
    if approved.dangers is None:
        return ()
    before, after = (Counter(map(_danger_key, plan.danger_findings)) for plan in (approved, current))
    fenced = {member.name for member in approved.members if member.role == "leave fenced"}
    unused = {member.name for member in current.members if member.role == "leave fenced"} & fenced
    return tuple(
        f"danger: {danger.subject}: {danger.text}"
        for danger in current.danger_findings
        if danger.subject not in unused
        and not _speaks_for_the_source(danger, current)
        and (not danger.code or after[_danger_key(danger)] > before[_danger_key(danger)])
    )


def _speaks_for_the_source(danger: Finding, plan: Plan) -> bool:
    """Return whether a finding says that the plan's own snapshot is ahead of the disks that it replaces."""
    return danger.code == "snapshot-ahead" and plan.source is not None and danger.subject == plan.source.db


def _danger_key(danger: Finding) -> tuple[str, str, str]:
    """Return a key that identifies a finding regardless of its text."""
    # All hazardous settings share one code, so only the name tells them apart.
    return danger.code, danger.subject, danger.name if danger.code == "hazardous-setting" else ""
