"""Ask the operator to confirm, after all checks and before any data is moved."""

from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError, StoppedMidway
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line, comment
from requorum.hosts.system import commands, member_files
from requorum.plans import discarded, leased_keys, restore
from requorum.plans.model import Plan, PlanMember
from requorum.plans.recover import QUOTA_NOTE
from requorum.runs.steps.common import pin_images
from requorum.runs.steps.restore.build_snapshot import built_snapshot as built_in
from requorum.runs.steps.restore.stage import audit_of
from requorum.runs.support import mirrors
from requorum.runs.support.context import Context, parts
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.revision_bumps import format_max_writes
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import describe_source, format_since, loss_text


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmed:
    """The cluster name with which the operator confirmed the run."""

    confirmed: str


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    return (comment(f"confirm by typing the cluster name: {plan.cluster}"),)


def do(context: Context, _: None) -> Confirmed:
    """Ask for confirmation. If the operator declines, stop the run and leave the fences and staged data in place."""
    warnings = "".join(f"{warning.text}.\n" for warning in pin_images.warnings(context.journal))
    if (warnings or not _already_confirmed(context)) and not context.ask(warnings + prompt_text(context)):
        if context.plan.lost:
            state, undo = f"{context.plan.lost} is still a member", "cancel the removal"
        elif context.plan.adds_member:
            state, undo = f"etcd is fenced on {context.plan.replaced.name}", "lift the fence"
        else:
            state, undo = "etcd is fenced and all preparation is complete", "lift the fences"
        raise StoppedMidway(
            "the operation was not confirmed",
            code="not-confirmed",
            changed=f"{state}; no member's data was changed",
            hint=Hint(
                Hint(leased_keys.start_over(context.plan), "; otherwise ")
                if leased_keys.warnings(context.plan)
                else "",
                "run ",
                suggest("resume", context.plan.run),
                " to be asked again, or ",
                suggest("rollback", context.plan.run),
                f" to {undo}",
            ),
        )
    return Confirmed(confirmed=context.plan.cluster)


def _already_confirmed(context: Context) -> bool:
    """Return whether the operator has just confirmed this restore. Asking again would only prolong the outage."""
    agreed, decision = context.journal.agreed.restore, context.journal.decision
    if not (context.fresh and agreed and decision and decision.restore):
        return False
    if leased_keys.warnings(context.plan) and not leased_keys.warnings(context.journal.agreed):
        return False
    return not decision.weaker and (decision.restore.discarded.known or not agreed.discarded.known)


def prompt_text(context: Context) -> str:
    """Return the confirmation prompt, which says what will happen and what will be lost."""
    plan = context.plan
    if plan.lost:
        return (
            f"A snapshot has been saved. {plan.lost} will be permanently removed from the cluster, which "
            "keeps quorum. The member's disk was not read and will not be changed."
        )
    if plan.kind == "replace member":
        return (
            f"All checks are complete, and a snapshot has been saved. {plan.replaced.name} "
            f"({plan.replaced.why}) will be removed from the cluster and will rejoin with an empty data dir. "
            "Any old data will be set aside and kept until cleanup. No write will be lost, and the cluster "
            "will keep quorum throughout."
        )
    names = ", ".join(member.name for member in plan.started)
    preamble = (
        _regressions_note(context)
        + (f"{QUOTA_NOTE[0].upper()}{QUOTA_NOTE[1:]}.\n" if plan.full else "")
        + _local_copies_note(plan)
        + "".join(f"{line}\n" for line in leased_keys.prompt_lines(plan))
    )
    if plan.restore:
        return f"{preamble}All checks are complete.\n{restore.statement(plan)}"
    preamble += f"The recovery {discarded.describe_plan(plan)}.\n" if plan.lost_writes else ""
    exception = rolled_back.format_caveat(plan.rolled_back_writes)
    if plan.kind == "start as is":
        loss = f"no write is lost{format_since(plan.since)}{exception}"
        if plan.loss_at_most < 0:
            loss = f"the number of lost writes cannot be determined{exception}: {plan.unproven}"
        elif plan.unproven:
            loss = (
                f"every write that is still on the disks is kept{exception}; other writes may have been lost: "
                f"{plan.unproven}"
            )
        elif plan.loss_at_most:
            loss = (
                "another cluster accepted writes in the meantime, and they will be lost: "
                f"{format_max_writes(plan.loss_at_most)}{exception}"
            )
        return (
            f"{preamble}All checks are complete. {names} will be started on the existing data (copies of the WALs "
            f"and dbs are kept): {loss}."
        )
    built, audit = built_in(context), audit_of(context.journal)
    modified = (
        f" The recovery source's db file was last modified {context.source.modified}."
        if context.source.modified
        else ""
    )
    agreement = (
        (
            " Up to that revision, the recovery source contains every key-value record in the db of "
            f"{', '.join(audit.agree)}."
        )
        if audit.agree
        else ""
    )
    mismatches = "".join(f"\nMismatch: {difference}." for difference in audit.differ)
    bump_note = (
        (
            f" The revision will be bumped to {built.revision + plan.bump}, so that clients never see a revision "
            "number reused."
        )
        if plan.bump
        else ""
    )
    if _is_as_shown(context):
        return (
            f"{preamble}All checks are complete, and the loss is as shown above. The source reached revision "
            f"{built.revision} in a temporary etcd.{mismatches}\n{_describe_swap(context)}{bump_note}"
        )
    return (
        f"{preamble}All checks are complete. The recovery source ({describe_source(context.source)}) reached "
        f"revision {built.revision} in a temporary etcd.{agreement}{modified}{mismatches}\n"
        f"{_describe_swap(context)} Expected result: {loss_text(context.source.loss)}{exception}.{bump_note}"
    )


def _is_as_shown(context: Context) -> bool:
    """Return whether the operator has just read the source and the loss, and the re-survey has changed neither."""
    agreed, decision = context.journal.agreed, context.journal.decision
    if not (context.brief and context.fresh and agreed.source) or (decision and decision.weaker):
        return False
    before, after = agreed.source.loss, context.source.loss
    same_loss = (before.at_most, bool(before.unproven)) == (after.at_most, bool(after.unproven))
    return agreed.source.id == context.source.id and same_loss


def _describe_swap(context: Context) -> str:
    """Say which members of a rebuild have data to set aside, and which have none."""
    empty = [member.name for member in context.plan.started if _is_empty(context, member)]
    others = [member.name for member in context.plan.started if member.name not in empty]
    sentences: list[str] = []
    if others:
        sentences.append(f"The data of {', '.join(others)} will now be set aside (kept until cleanup) and replaced.")
    if empty:
        verb = "has" if len(empty) == 1 else "have"
        sentences.append(f"{', '.join(empty)} {verb} no data to set aside, and will get the recovered data.")
    return " ".join(sentences)


def _is_empty(context: Context, member: PlanMember) -> bool:
    """Return whether the member is known to have none of etcd's files."""
    if member.place.used:
        return False
    # The plan predates the fence, so etcd may have created files since.
    try:
        return not any(
            context.host(member).call(member_files.list_sizes, Path(part.directory), wal=part.is_wal)
            for part in parts(context, member, "old")
        )
    except (RequorumError, commands.ProgramError, OSError):
        return False  # the step that moves the files reports the failure


def _local_copies_note(plan: Plan) -> str:
    if not plan.without_python:
        return ""
    built = " and built the recovery snapshot" if mirrors.builds_locally(plan) else ""
    return (
        f"No usable Python was found on {', '.join(plan.without_python)}, so requorum read the data{built} on "
        f"this machine. The local copies in {mirrors.directory(plan)} have been removed.\n"
    )


def _regressions_note(context: Context) -> str:
    """Describe how the re-survey's result is worse than the original plan, or return an empty string."""
    decision = context.journal.decision
    if decision is None or not decision.weaker:
        return ""
    lines = "\n".join(f"  - {sentence}" for sentence in decision.weaker)
    return (
        "The disks were read again after fencing. The expected outcome is now worse than in the plan you were "
        f"shown:\n{lines}\n"
    )


STEP = StepType(
    kind="the operator's word",
    description="asks the operator to confirm, after all checks and before any data is moved",
    runbook_lines=runbook_lines,
    do=do,
    result=Confirmed,
    interactive=True,
)
