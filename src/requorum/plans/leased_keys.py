"""Decide when a plan can return a leased key to a former holder, and say so.

Clients keep locks, elections and registrations in such keys. A client that finds its old lock again acts as the holder,
without the checks that it would make in an election.
"""

import re
from dataclasses import replace

from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import Reason, reasons_of
from requorum.base.messages.suggestion import suggest
from requorum.plans import discarded, outlines
from requorum.plans.choices import Choices
from requorum.plans.losses import LeasedKeys
from requorum.plans.model import Plan
from requorum.survey.evidence.model import Survey
from requorum.verdict.model import SNAPSHOT, UNDECIDED, Source, Verdict

MAX_NAMED = 10
CANNOT_DROP = "cannot drop leased keys from members that start on their existing data"
_CHANGES = {"changes-holder": "changes its holder", "returns": "returns", "unknown": "last holder unknown"}
KEY_LIST = re.compile(rf"(a former holder: |any client can connect: ).* \((?:{'|'.join(_CHANGES.values())})\)")
"""Matches the key names in this module's messages, which an evidence archive removes."""
_RISK = "A client that gets an old lock back acts on it at once, so a stale database replica can become the primary"
_STOP = "stop the clients that use these keys, standbys first"
_START = "start the client that was active last, and the others once it has its lock"


def goes_back(plan: Plan) -> bool:
    """Return whether clients may have seen a later state than the one that the plan keeps."""
    if plan.restore:  # it may discard nothing and still revive locks, as on a cluster that was bootstrapped again
        return True
    return plan.loss_at_most != 0 or bool(plan.unproven)


def with_drop(plan: Plan) -> Plan:
    """Record ``--drop-leased-keys`` in a new plan. It also applies if the plan becomes a rebuild after fencing."""
    plan = replace(plan, drop_leased_keys=True)
    return outlines.with_phases(plan, outlines.outline_for(plan)) if plan.source else plan


def kept_source(plan: Plan, verdict: Verdict) -> Source | None:
    """Return the data that the plan keeps. Members that start as is get that of the most up-to-date WAL."""
    return plan.source or next((source for source in verdict.sources if source.member in plan.highest), None)


def latest_source(survey: Survey, verdict: Verdict, agreed: Plan | None) -> Source | None:
    """Return the source with the last state that a stopped cluster served, or None if no source is known to have it."""
    before = agreed.restore if agreed else None
    if before and before.counted_to and before.discarded.known:
        # The run itself stopped the cluster, so the disks have its last state, even if a backup is ahead of them.
        best = discarded.judge_disks(survey).source
        if best and best.loss.at_most == 0 and best.revision >= before.counted_to:
            return best
    if verdict.kind == UNDECIDED:
        return None
    # A snapshot alone cannot show what the clients did after it.
    return next((source for source in verdict.sources if source.loss.proven_none and source.kind != SNAPSHOT), None)


def require_droppable(plan: Plan, verdict: Verdict, choices: Choices) -> None:
    """Raise Refused if :func:`cannot_drop` applies to a new plan."""
    source = kept_source(plan, verdict)
    if source and cannot_drop(plan):
        raise Refused(
            CANNOT_DROP,
            code="drop-needs-rebuild",
            changed="nothing was changed",
            hint=Hint("run ", suggest("recover", *replace(choices, source=source.id).args), " to rebuild them instead"),
        )


def start_over(plan: Plan, source: str = "") -> Hint:
    """Say how to drop the keys once a run has begun. A resumed run would keep them."""
    command = replace(plan, drop_leased_keys=True).fresh_start
    if source := source or (plan.source.id if plan.source and plan.named and not plan.restore else ""):
        command = command.with_options("--source", source)
    return Hint(
        f"to drop the leased keys, {_STOP}, run ",
        suggest("rollback", plan.run),
        ", and then ",
        command.when("after the previous command"),
    )


def cannot_drop(plan: Plan) -> bool:
    """Return whether the operator asked to drop keys that members would keep, because they start as is."""
    return plan.drop_leased_keys and not plan.source and bool(warnings(plan))


def describe(found: LeasedKeys) -> str:
    """Name the affected keys, as in "/lock (returns), and 3 more"."""
    names = [f"{item.key} ({_CHANGES[item.change]})" for item in found.keys[:MAX_NAMED]]
    if found.affected > len(names):
        names.append(f"and {found.affected - len(names):,} more")
    return ", ".join(names)


def _drops(plan: Plan) -> bool:
    return plan.drop_leased_keys and plan.source is not None


def warnings(plan: Plan) -> list[Reason]:
    """Return the warning about the leased keys that the plan would revive, if there are any."""
    found = plan.leased_keys
    if not found or not found.affected or _drops(plan):
        return []
    command = "restore" if plan.restore else "recover"
    text = (
        f"{format_count(found.affected, 'leased key')} may go back to a former holder: {describe(found)}. {_RISK}. "
        f"Before you continue, {_STOP}, and add `--drop-leased-keys` to the {command} command. "
        f"Afterward, {_START}"
    )
    return [Reason(code="leased-keys-revived", text=text)]


def final_warnings(plan: Plan) -> list[Reason]:
    """Return all warnings of a finished run's plan, without the advice for which it is now too late."""
    reasons = [reason for reason in reasons_of(plan) if reason.code != "leased-keys-revived"]
    if plan.leased_keys and warnings(plan):
        text = (
            f"{format_count(plan.leased_keys.affected, 'leased key')} may have gone back to a former holder: "
            f"{describe(plan.leased_keys)}. {_RISK}. Check now which clients are active, and stop any with stale data"
        )
        reasons.append(Reason(code="leased-keys-revived", text=text))
    return reasons


def notes(plan: Plan) -> list[str]:
    """Say which leased keys the run drops, or that they could not be checked."""
    found = plan.leased_keys
    if found and not found.read:
        if _drops(plan):
            return ["the leased keys could not be listed; any that may go back to a former holder will be dropped"]
        return ["the leased keys could not be listed, so locks of clients other than Kubernetes may return unnoticed"]
    if found and found.affected and _drops(plan):
        text = (
            f"{format_count(found.affected, 'leased key')} will be dropped before any client can connect: "
            f"{describe(found)}. Before you continue, {_STOP}. Afterward, {_START}"
        )
        return [text]
    if plan.drop_leased_keys and not warnings(plan):
        return ["no leased key needs to be dropped so far"]
    return []


def prompt_lines(plan: Plan) -> list[str]:
    """Return what the operator must know about leased keys before confirming."""
    return [*(f"warning: {reason.text}" for reason in warnings(plan)), *(f"note: {note}" for note in notes(plan))]


def regressions(approved: Plan, current: Plan) -> tuple[str, ...]:
    """Report the keys that changed hands after the operator approved a plan that was known to revive none."""
    before, after = approved.leased_keys, current.leased_keys
    if not (before and before.read and after) or warnings(approved) or not warnings(current):
        return ()
    if all(item.change == "unknown" for item in after.keys):  # no change was seen, so a warning is enough
        return ()
    return (f"without `--drop-leased-keys`, leased keys would now go back to a former holder: {describe(after)}",)
