"""Print the plan and the outcome of a recovery, restore or member replacement."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from requorum.base import errors
from requorum.base.messages.long_lists import grouped_warnings
from requorum.base.messages.phrases import format_count, format_duration, join_names
from requorum.base.messages.reasons import Reason, reasons_of
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import operand
from requorum.cli import options
from requorum.cli.render import common as render
from requorum.cli.render import guided
from requorum.cli.render.contents import describe_kept
from requorum.cli.render.verdict import print_cause, print_outcome, print_verdict
from requorum.cli.terminal import console, current_call, shown
from requorum.plans import discarded, key_files, leased_keys, outage, purposes, repairs, restore
from requorum.plans.losses import suffix
from requorum.plans.model import Plan
from requorum.plans.recover import ONE_HOST_AT_A_TIME, QUOTA_NOTE
from requorum.reports.plan import PlanReport
from requorum.reports.runs import DrillResult, Recovery
from requorum.runs.engine import runbook
from requorum.runs.steps.common import confirm
from requorum.runs.support import mirrors
from requorum.survey.datafiles import workspace
from requorum.verdict.explain.summary import summarize
from requorum.verdict.explain.text import format_since
from requorum.verdict.model import UNDECIDED

_UNPROVEN = "the loss is not proven, so more writes may be lost than reported"
_COVERED_BY_THE_GUIDE = ("loss-unproven", "source-chosen-undecided", "member-removed-only", "member-not-serving")
_LEFT_TO_DO = ("repair-incomplete", "kubeconfigs-outdated")
"""The warnings with a step for after the run. The guide repeats them then, because the plan has scrolled off."""
_REPLACEMENT_PROMPT_ROWS = 6
"""The usual height of the text with which a member replacement asks for confirmation."""


def print_plan(proposal: PlanReport, *, wide: bool = False, explain: bool = False, commands: bool = False) -> None:
    """Print the survey, the verdict and the plan. With ``commands``, print the plan as a full runbook."""
    if proposal.plan.switches:
        from requorum.cli.render import power as render_power  # a recovery does not load that feature

        render_power.print_plan(proposal.plan, commands=commands)
        return
    if proposal.plan.restore:
        _print_restore_plan(proposal, wide=wide, explain=explain, commands=commands)
        return
    screen, plan = console.console(), proposal.plan
    chosen_source = plan.source if plan.named else None
    if shown.is_guided():
        _print_guided_plan(screen, proposal)
        return
    detailed = explain or wide or commands
    brief = screen.is_terminal and not detailed
    question_rows = _rows_to_question(screen, proposal) if brief else 0
    scrolls_off = print_verdict(
        proposal.survey,
        replace(proposal.verdict, refusal="", refusal_hint=proposal.verdict.advice)
        if chosen_source
        else proposal.verdict,  # the choice has overcome it
        wide=wide,
        explain=detailed,
        excluded_rules=not commands,
        named=chosen_source,
        one_screen=brief,
        question_rows=question_rows,
        explain_option="-o wide" if plan.kind == "replace member" else "--explain",
    )
    if plan.adds_member and proposal.verdict.kind == UNDECIDED:
        serving = join_names([member.name for member in plan.members if member.role == "keep"])
        screen.print(
            f"note: the verdict is about a recovery. This replacement keeps the data that is served by {serving}, and "
            f"sets any data of {plan.replaced.name} aside."
        )
    if brief:
        _print_brief_run(screen, proposal)
        if scrolls_off:
            _repeat_outcome(screen, proposal)
        return
    screen.print()
    if commands:
        screen.print(f"plan {plan.run} for {plan.cluster} (etcd {plan.etcd_version}):")
        screen.print(*runbook.as_text(plan).split("\n"), sep="\n", soft_wrap=True)
    else:
        _print_run(screen, plan, phases=detailed or plan.kind == "replace member")
    _print_notes(screen, plan)
    _print_kept(screen, proposal)
    for warning in grouped_warnings(reasons_of(plan)):
        screen.print(f"warning: {warning}")
    if commands and plan.kind != "replace member":  # the runbook has pushed the verdict off the screen
        screen.print()
        print_outcome(screen, proposal.verdict, summarize(proposal.survey, proposal.verdict, chosen_source))
    _print_lost_writes(screen, plan)


def _print_guided_plan(screen: console.Screen, proposal: PlanReport) -> None:
    """Print only what the plan adds to the guide's screen, including anything that its own survey sees differently."""
    plan = proposal.plan
    if plan.kind == "replace member":  # its quick survey shows less than the guide's did
        guided.print_dangers(screen, proposal.verdict.findings)
    else:
        verdict = replace(
            proposal.verdict,
            cause=guided.cause_for_command(proposal.verdict.cause),
            refusal_hint=proposal.verdict.advice,
        )
        overview = guided.Overview(survey=proposal.survey, verdict=verdict)
        kept = describe_kept(proposal.kept) if proposal.kept else ""
        guided.print_overview(screen, replace(overview, named=plan.source if plan.named else None, kept=kept))
    for line in runbook.hook_lines(plan):
        screen.print(line, soft_wrap=True)
    _print_notes(screen, plan)
    _print_new_warnings(screen, reasons_of(plan))


def _print_new_warnings(screen: console.Screen, reasons: Iterable[Reason]) -> None:
    """Print warnings. In the guide, omit those that were printed before, or that its screen and its next offer cover."""
    if shown.is_guided():
        reasons = [it for it in reasons if it.code not in _COVERED_BY_THE_GUIDE and shown.is_new(it.key, it.text)]
        _print_left_out(screen, [it for it in reasons if it.code == "member-dropped"])
        reasons = [it for it in reasons if it.code != "member-dropped"]
    for warning in grouped_warnings(reasons):
        screen.print(f"warning: {warning}")


def _print_left_out(screen: console.Screen, dropped: Sequence[Reason]) -> None:
    """Warn of the members that a rebuild leaves out. The guide has asked about each, and later offers its return."""
    if dropped:
        caution = ONE_HOST_AT_A_TIME if dropped[0].text.endswith(ONE_HOST_AT_A_TIME) else ""
        screen.print(f"warning: {format_count(len(dropped), 'member')} will be left out until replaced{caution}")


def _print_run(screen: console.Screen, plan: Plan, *, phases: bool) -> None:
    screen.print(f"run {plan.run} for {plan.cluster} (etcd {plan.etcd_version})")
    screen.print(f"  to see every command, run `{_preview_command(plan)}`")
    for line in phase_lines(plan) if phases else ():
        screen.print(line)
    for line in runbook.hook_lines(plan):
        screen.print(line, soft_wrap=True)


def _preview_command(plan: Plan) -> str:
    powered_off = shellwords.repeated("--powered-off", plan.powered_off)
    if plan.kind == "replace member":
        again = current_call.again("--dry-run")
        if again[:2] == ("member", "replace"):  # with --with, the plan names only the new member
            return shellwords.requorum(*again)
        return shellwords.requorum("member", "replace", plan.lost or plan.replaced.name, *powered_off, "--dry-run")
    source_args = options.source_args(
        snapshots=plan.snapshots if plan.named else (), source=plan.source.id if plan.named and plan.source else ""
    )
    drop = ["--drop-leased-keys"] if plan.drop_leased_keys else []
    excluded = [reason.subject for reason in reasons_of(plan) if reason.code == "member-excluded"]
    absent = (*powered_off, *shellwords.repeated("--without", excluded))
    return shellwords.requorum("plan", *source_args, *absent, *plan.repairs.args, *drop)


def _print_brief_run(screen: console.Screen, proposal: PlanReport) -> None:
    """Print the run with all its notes and warnings, but do not repeat why the loss is unproven."""
    plan = proposal.plan
    headline = summarize(proposal.survey, proposal.verdict, plan.source if plan.named else None)
    _print_run(screen, plan, phases=False)
    _print_notes(screen, plan)
    warnings = []
    for warning in reasons_of(plan):
        repeated = warning.code == "loss-unproven" and plan.unproven == headline.reason
        warnings.append(replace(warning, text=_UNPROVEN) if repeated else warning)
    for text in grouped_warnings(warnings):
        screen.print(f"warning: {text}")
    _print_kept(screen, proposal)
    _print_lost_writes(screen, plan)


def _repeat_outcome(screen: console.Screen, proposal: PlanReport) -> None:
    """Repeat the cause, the remedy and the loss. The plan's warnings are never cut, and may push them off the screen."""
    plan = proposal.plan
    headline = summarize(proposal.survey, proposal.verdict, plan.source if plan.named else None)
    if proposal.verdict.cause:
        print_cause(screen, proposal.verdict.cause)
    if headline.loss:
        screen.print(f"summary: {headline.description}")
        screen.print(console.styled("loss: ", (headline.loss.removesuffix(f": {headline.reason}"), "bold")))


def _rows_to_question(screen: console.Screen, proposal: PlanReport) -> int:
    """Return the number of rows between the verdict and the line on which the operator first answers."""
    plan = proposal.plan
    rows = screen.count_rows(lambda: _print_brief_run(screen, proposal))
    lines = list(proposal.notes)
    if plan.kind == "replace member":  # it asks only after its first phases, which take a row each
        rows += _REPLACEMENT_PROMPT_ROWS
        for phase in plan.phases:
            lines.append(phase.title)
            if any(step.kind == confirm.STEP.kind for step in phase.steps):
                break
    else:
        lines += ["", *outage.announcement(plan).split("\n")]
    return rows + screen.count_rows(lambda: screen.print(*lines, sep="\n"))


def _print_lost_writes(screen: console.Screen, plan: Plan) -> None:
    if plan.lost_writes:
        screen.print(f"the recovery {discarded.describe_plan(plan)}", soft_wrap=True)


def _print_kept(screen: console.Screen, proposal: PlanReport) -> None:
    if proposal.kept:
        screen.print(console.styled("keeps: ", (describe_kept(proposal.kept), "bold")))


def _print_restore_plan(proposal: PlanReport, *, wide: bool, explain: bool, commands: bool) -> None:
    """Print the plan of a restore. The verdict describes a recovery instead, so it is shown only on request."""
    screen, plan = console.console(), proposal.plan
    if wide or explain:
        screen.print("the cluster's state, and what a recovery would do instead of this restore:")
        print_verdict(proposal.survey, proposal.verdict, wide=wide)
        screen.print()
    screen.print(f"{'plan' if commands else 'run'} {plan.run} for {plan.cluster} (etcd {plan.etcd_version})")
    if commands:
        console.print_lines(restore.statement(plan).partition("\n")[0])
    for line in runbook.as_text(plan).split("\n") if commands else runbook.hook_lines(plan):
        console.print_lines(line)
    _print_notes(screen, plan)
    _print_kept(screen, proposal)
    if commands:  # otherwise the prompt shows the rest
        for warning in grouped_warnings(reasons_of(plan)):
            screen.print(f"warning: {warning}")
        screen.print("", *restore.statement(plan).split("\n"), "This was a dry run; nothing was changed.", sep="\n")


def phase_lines(plan: Plan) -> Iterator[str]:
    """Yield a numbered line for each phase, with the members or hosts that it acts on."""
    for number, phase in enumerate(plan.phases, 1):
        targets = ", ".join(step.who for step in phase.steps if step.who)
        yield f"{number:2}. {phase.title}" + (f" ({targets})" if targets else "")


def plan_notes(plan: Plan) -> list[str]:
    """Return the notes about a full db, the copies that the run makes, its key files, repairs and leased keys."""
    notes = (QUOTA_NOTE if plan.full else "", mirrors.note(plan), *key_files.notes(plan), *repairs.notes(plan))
    return [note for note in (*notes, *leased_keys.notes(plan)) if note]


def _print_notes(screen: console.Screen, plan: Plan) -> None:
    for note in (it for it in plan_notes(plan) if shown.is_new(workspace.topic_of(it))):
        screen.print(f"note: {note}", soft_wrap=True)


def report_recovery(report: Recovery, output: str) -> int:
    """Print a recovery report in the ``output`` format, and return the exit code."""
    if options.is_machine_readable(output):
        steps = current_call.complete(report.remaining)
        render.print_data(replace(report, next=steps), output, [report.run])
    else:
        _print_recovery(report, wide=output == "wide")
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE


def _print_recovery(report: Recovery, *, wide: bool) -> None:
    screen = console.console()
    if shown.is_guided():  # the guide has named the source, and ends with a check of its own
        _print_new_warnings(screen, (it for it in reasons_of(report) if it.code not in _LEFT_TO_DO))
        for warning in grouped_warnings(it for it in reasons_of(report) if it.code in _LEFT_TO_DO):
            screen.print(f"warning: {warning}")
    else:
        _print_verified_result(screen, report, wide=wide)
    replaced = report.verdict == "replace member"
    if report.snapshot is not None:
        description = "from before the replacement" if replaced else "of the recovered cluster"
        snapshot = report.snapshot
        screen.print(
            f"a snapshot {description} is on {snapshot.host}: {snapshot.path} ({render.format_size(snapshot.size)})",
            soft_wrap=True,
        )
    if keys := report.keys_put_back:
        hosts = join_names(dict.fromkeys(file.host for file in keys))
        console.print_lines(
            f"put back {format_count(len(keys), 'certificate or key', 'certificates and keys')} on {hosts}"
        )
    if report.leased_keys_dropped:
        console.print_lines(f"dropped {format_count(report.leased_keys_dropped, 'leased key')}")
    elif report.leased_keys and not report.leased_keys.read:
        console.print_lines(
            "note: the leased keys could not be listed; check the locks of clients other than Kubernetes"
        )
    if report.lost_writes and not report.restore:
        console.print_lines(f"discarded writes: {report.lost_writes.text}")
    if restored := report.restore:
        target = f"revision {restored.at.revision}" if restored.at else restored.snapshot
        writes = discarded.describe(restored.discarded) + suffix(report.lost_writes)
        if restored.discarded.known or not report.drill:
            console.print_lines(f"restored {target}, and discarded {writes}")
        if restored.other_hosts and restored.discarded.known and not report.drill:
            console.print_lines(f"note: {purposes.NOT_COUNTED}")
        elif restored.discarded.at_most == 0:
            console.print_lines(f"note: {restore.COUNT_SCOPE}")
        if restored.set_aside:
            console.print_lines(
                "the data from before the restore is in:", *(f"  {path}" for path in restored.set_aside)
            )
    lines = _closing_lines(report)
    lines += [
        f"  run `requorum member replace {operand(fenced.member)}` to return {fenced.member} to the cluster"
        for fenced in (() if shown.is_guided() else report.left_fenced)
    ]
    screen.print(*lines, sep="\n", soft_wrap=True)
    if report.drill:
        _print_drill(screen, report.drill)


def _print_drill(screen: console.Screen, drill: DrillResult) -> None:
    if drill.stopped:
        screen.print(f"{join_names(drill.stopped)} stay stopped; `requorum fence --lift` would start them")
    kept = f" ({describe_kept(drill.kept)})" if drill.kept else ""
    result = f"the drill restored revision {drill.revision}{kept} in {format_duration(drill.seconds)}"
    screen.print(console.styled((result, "bold")))


def _print_verified_result(screen: console.Screen, report: Recovery, *, wide: bool) -> None:
    render.print_verification(report.proof, wide=wide)
    if report.verdict == "rebuild" and not report.restore:  # with --yes, no plan was shown
        screen.print(f'rebuilt from the source "{report.source}"')
    verified = reasons_of(report.proof)
    _print_new_warnings(screen, (reason for reason in reasons_of(report) if reason not in verified))
    if report.since:
        screen.print(f"note: the check for lost writes covers only writes{format_since(report.since)}")


def _closing_lines(report: Recovery) -> list[str]:
    """Return what the run has left on disk, with the commands that restore or delete it."""
    restored, replaced = report.restore, report.verdict == "replace member"
    if report.no_old_data:
        # A powered-off member, or one that was replaced on another host, may still have data.
        subject = "the new member" if replaced else "the rebuilt members"
        return [
            f"run {report.run} is done; {subject} had no data to set aside",
            f"  run `requorum cleanup {report.run}` to delete the run's files",
        ]
    retained = "snapshot" if report.removed else "old data"
    lines = [f"run {report.run} is done; the {retained} is still on disk:"]
    if not replaced:
        lines.append(f"  run `requorum rollback {report.run}` to restore the old data")
    if restored and restored.discarded.at_most:
        lines.append(
            f"  run `requorum cleanup {report.run} --delete-newer-data` to delete the old data permanently, "
            "including the discarded writes"
        )
    else:
        lines.append(f"  run `requorum cleanup {report.run}` to delete the {retained} permanently")
    return lines
