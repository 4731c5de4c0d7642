"""Print a saved plan for the operator who approves it."""

from requorum.base.messages.long_lists import grouped_warnings
from requorum.base.messages.reasons import reasons_of
from requorum.cli.render import recovery as render_recovery
from requorum.cli.terminal import console
from requorum.features.fleet.reports import PlanSummary
from requorum.plans import discarded
from requorum.plans.model import Plan
from requorum.runs.engine import runbook


def print_plan(plan: Plan, summary: PlanSummary, *, commands: bool, err: bool) -> None:
    """Print the phases, or with ``commands`` the runbook. The risks come last, so that they stay on the screen."""
    screen = console.console(err=err)
    screen.print(
        f"plan {plan.run} for the etcd cluster {plan.cluster} (version {plan.etcd_version}), made at {plan.made}:"
    )
    if commands:
        console.print_lines(*runbook.as_text(runbook.with_commands(plan)).split("\n"), "", err=err)
    else:
        console.print_lines(*render_recovery.phase_lines(plan), *runbook.hook_lines(plan), "", err=err)
    warnings = grouped_warnings(reasons_of(plan))
    for label, text in (
        *(("evidence", line) for line in plan.proof),
        ("digest", summary.digest),
        ("verdict", summary.verdict),
        ("summary", plan.summary),
        *(("note", note) for note in render_recovery.plan_notes(plan)),
        *(("warning", warning) for warning in warnings),
        *(("danger", danger) for danger in plan.dangers or ()),
        ("unproven", "" if any(plan.unproven in warning for warning in warnings) else plan.unproven),
        ("loss", summary.loss),
        ("writes", f"the recovery {discarded.describe_plan(plan)}" if plan.lost_writes else ""),
    ):
        if text:
            screen.item(f"{label + ':':9} ", console.styled((text, "bold" if label in ("loss", "danger") else "")))
    screen.print()
