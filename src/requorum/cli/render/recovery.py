"""What a run will do, and how it ended, for people."""

from requorum import errors
from requorum.cli import next_command, options
from requorum.cli.render import common as render
from requorum.cli.render import power as render_power
from requorum.cli.terminal import console
from requorum.procedures.recover import FULL
from requorum.reasons import reasons_of
from requorum.reports.plan import Planned
from requorum.reports.runs import Recovery
from requorum.run.engine import runbook
from requorum.run.support import mirrors
from requorum.shellwords import operand


def planned(found: Planned, *, wide: bool = False, explain: bool = False, commands: bool = False) -> None:
    """What was seen and decided, and what will be done: phase by phase, or with every command, as a runbook."""
    if found.plan.switches:
        render_power.plan(found.plan, commands=commands)
        return
    named = found.plan.source if found.plan.named else None
    render.survey_and_verdict(found.survey, found.verdict, wide=wide, explain=explain or wide or commands, named=named)
    out, plan = console.console(), found.plan
    out.print()
    if commands:
        out.print(f"plan {plan.run} for {plan.cluster} (etcd {plan.etcd_version}):")
        out.print(*runbook.as_text(plan).split("\n"), sep="\n", soft_wrap=True)
    else:
        how = (
            next_command.typed("member", "replace", plan.lost or plan.replaced.name, "--dry-run")
            if plan.kind == "replace member"
            else next_command.typed(
                "plan",
                *options.sources_again(
                    snapshots=plan.snapshots if plan.named else (),
                    source=plan.source.id if plan.named and plan.source else "",
                ),
            )
        )
        out.print(f"plan {plan.run} for {plan.cluster} (etcd {plan.etcd_version}); `{how}` prints every command")
        for number, phase in enumerate(plan.phases if explain or wide or plan.kind == "replace member" else (), 1):
            who = ", ".join(step.who for step in phase.steps if step.who)
            out.print(f"{number:2}. {phase.title}" + (f" ({who})" if who else ""))
        for line in runbook.hook_lines(plan):
            console.say(line)
    if plan.full:
        out.print(f"note: {FULL}")
    if plan.without_python:
        out.print(f"note: {mirrors.note(plan)}", soft_wrap=True)
    for warning in plan.warnings:
        out.print(f"warning: {warning}")


def recovery(done: Recovery, output: str) -> int:
    """How a run ended, in the way that was asked for; returns its exit code."""
    if options.for_programs(output):
        render.data(done, output, [done.run])
    else:
        _recovery(done, wide=output == "wide")
    return errors.DONE_WITH_WARNINGS if done.warnings else errors.DONE


def _recovery(done: Recovery, *, wide: bool) -> None:
    out = console.console()
    render.proof(done.proof, wide=wide)
    shown = reasons_of(done.proof)
    for reason in reasons_of(done):
        if reason not in shown:
            out.print(f"warning: {reason.text}")
    replaced = done.verdict == "replace member"
    if done.snapshot is not None:
        when = "from before" if replaced else "of this state"
        saved = done.snapshot
        out.print(f"a snapshot {when} is on {saved.host}: {saved.path} ({render.size(saved.size)})", soft_wrap=True)
    lines = [f"run {done.run} is done; the {'snapshot' if done.removed else 'old data'} is kept:"]
    if not replaced:
        lines.append(f"  requorum rollback {done.run}   puts it back")
    lines.append(f"  requorum cleanup {done.run}    removes it for good")
    lines += [
        f"  requorum member replace {operand(left.member)}   gives the cluster its member {left.member} again"
        for left in done.left_fenced
    ]
    out.print(*lines, sep="\n", soft_wrap=True)
