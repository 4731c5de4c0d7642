"""The operator's word: everything is known now, nothing has been moved yet."""

from dataclasses import dataclass

from requorum.errors import StoppedMidway
from requorum.evidence.revision_bumps import at_most
from requorum.procedures.model import Plan
from requorum.procedures.recover import FULL
from requorum.run.steps.common import pin_images
from requorum.run.steps.restore.build_snapshot import built as built_in
from requorum.run.steps.restore.stage import audit_of
from requorum.run.support import mirrors
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import loss_text


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmed:
    """The name of the cluster that was confirmed."""

    confirmed: str


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    return (comment(f"type {plan.cluster}"),)


def do(context: Context, _: None) -> Confirmed:
    """Ask; a no leaves everything as it is, fenced and prepared."""
    warned = "".join(f"{warning.text}.\n" for warning in pin_images.warnings(context.journal))
    if not context.ask(warned + text(context)):
        raise StoppedMidway(
            "not confirmed",
            code="not-confirmed",
            changed="etcd is fenced, and everything is prepared; no member's data was changed",
            hint=f"requorum resume {context.plan.run} asks again, requorum rollback {context.plan.run} lifts the fences",
        )
    return Confirmed(confirmed=context.plan.cluster)


def text(context: Context) -> str:
    """What will happen now, and what will be lost."""
    plan = context.plan
    if plan.lost:
        return (
            f"A snapshot is saved. {plan.lost} is removed from the cluster for good, so that kubeadm can join a host in its "
            f"place; quorum holds throughout. Its disk was not read, and is not touched."
        )
    if plan.kind == "replace member":
        return (
            f"Everything is checked, and a snapshot is saved. {plan.replaced.name} ({plan.replaced.why}) is removed, its "
            f"data set aside (kept until cleanup), and it joins again empty: no write is lost, quorum holds throughout."
        )
    names = ", ".join(member.name for member in plan.started)
    less = _less(context) + (f"{FULL[0].upper()}{FULL[1:]}.\n" if plan.full else "") + _copies(plan)
    exception = rolled_back.exception(plan.rolled_back_writes)
    if plan.kind == "start as is":
        loss = f"no write is lost{exception}"
        if plan.loss_at_most < 0:
            loss = f"what is lost cannot be known{exception}: {plan.unproven}"
        elif plan.unproven:
            loss = (
                f"no write is lost that the disks still show{exception}; "
                f"that there were no others is not proven: {plan.unproven}"
            )
        elif plan.loss_at_most:
            loss = f"what another cluster took in the meantime is lost, {at_most(plan.loss_at_most)}{exception}"
        return f"{less}Everything is checked. Start {names} on their own disks (copies are kept): {loss}."
    built, audit = built_in(context), audit_of(context.journal)
    changed = f"; its db file was last changed {context.source.modified}" if context.source.modified else ""
    same = f"; it holds every record of {', '.join(audit.agree)}'s db up to there" if audit.agree else ""
    others = "".join(f"\nNot so: {difference}." for difference in audit.differ)
    raised = (
        f" The revision goes on behind {built.revision + plan.bump}, so that no client is given one twice."
        if plan.bump
        else ""
    )
    return (
        f"{less}Everything is checked: {context.source.id} came to revision {built.revision} in a real etcd"
        f"{same}{changed}.{others}\n"
        f"Now the data of {names} is set aside (kept until cleanup) and replaced: "
        f"{loss_text(context.source.loss)}{exception}.{raised}"
    )


def _copies(plan: Plan) -> str:
    if not plan.without_python:
        return ""
    built = " and built the source" if mirrors.builds_here(plan) else ""
    return (
        f"No usable Python on {', '.join(plan.without_python)}: this machine has read their data{built}. Its copies in "
        f"{mirrors.directory(plan)} are removed.\n"
    )


def _less(context: Context) -> str:
    """What the fenced disks, read again, promise less than what the operator has seen before."""
    decided = context.journal.decision
    if decided is None or not decided.weaker:
        return ""
    lines = "\n".join(f"  - {sentence}" for sentence in decided.weaker)
    return f"The disks were read again, and promise less than the plan that you have seen:\n{lines}\n"


STEP = StepType(
    kind="the operator's word",
    does="asks for the operator's word: everything is known now, and nothing has been moved yet",
    by_hand=by_hand,
    do=do,
    result=Confirmed,
    asks=True,
)
