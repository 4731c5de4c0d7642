"""Confirm a new or resumed restore, and report its result."""

from dataclasses import replace

from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint
from requorum.base.messages.long_lists import grouped_warnings
from requorum.base.messages.reasons import reasons_of
from requorum.operations.operator import Operator
from requorum.plans import outage, restore
from requorum.plans.model import Plan, Restore, stored_trees
from requorum.reports.runs import RestoreResult
from requorum.runs.engine import hints
from requorum.runs.history.data_extent import Location
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import fence, set_aside
from requorum.runs.steps.restore import build_snapshot
from requorum.runs.support.context import Context


def confirm(plan: Plan, operator: Operator, *notes: str) -> None:
    """State what a restore stops and discards, and ask for the cluster's name. Raises Refused without it."""
    warnings = [f"warning: {warning}" for warning in grouped_warnings(reasons_of(plan))]
    operator.gate("\n".join([outage.announcement(plan), *warnings, "", restore.statement(plan), *notes]), plan.cluster)


def reconfirm(context: Context, operator: Operator) -> None:
    """If a resumed restore has yet to stop a serving member, verify the snapshot and ask the operator again."""
    plan, journal = context.plan, context.journal
    fenced = all(fence.STEP.result_in(journal, member.name) for member in context.members)
    if plan.restore is None or not plan.restore.serving or fenced:
        return
    if plan.restore.snapshot:
        _require_same_snapshot(context, plan.restore)
    try:
        confirm(plan, operator, "The count is from before the interruption. Any write since then is discarded too.")
    except Refused as err:
        err.changed, err.hint = hints.describe_changes(journal), hints.hint(journal)
        raise


def _require_same_snapshot(context: Context, agreed: Restore) -> None:
    journal = context.journal
    if not build_snapshot.is_verified_snapshot(context, agreed):
        raise Refused(
            f"{agreed.snapshot} is missing or has changed since it was verified",
            code="plan-outdated",
            changed=hints.describe_changes(journal),
            hint=Hint("put the snapshot at that path and ", hints.hint(journal)),
        )


def result(journal: Journal) -> RestoreResult | None:
    """Return the result of a finished restore, or None for any other run."""
    plan = journal.plan
    if plan.restore is None:
        return None
    locations = tuple(
        Location(host=member.host, path=path)
        for member in plan.members
        if (moved := set_aside.STEP.result_in(journal, member.name)) and moved.files
        for path, _ in stored_trees(member, plan.run, "old")
    )
    at, built = plan.restore.at, build_snapshot.STEP.result_in(journal, plan.source_on)
    if at and at.index and built:  # the plan may have had only an upper bound
        at = replace(at, revision=built.revision, reaches=built.revision)
    return RestoreResult(
        snapshot=plan.restore.snapshot,
        discarded=plan.restore.discarded,
        set_aside=locations,
        at=at,
        other_hosts=plan.restore.other_hosts,
    )
