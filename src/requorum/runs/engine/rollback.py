"""Roll back a run by undoing its started steps in reverse order. Each completed undo is journaled.

An unreachable host or an unwritable disk does not block the rollback of the other hosts. That host's steps stay pending
until the rollback is rerun.
"""

import threading
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from requorum.base.errors import Locked, Refused, RequorumError, StoppedMidway, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import wait_until
from requorum.deployments import kinds
from requorum.hosts.parallel import parallel_map
from requorum.plans.model import Plan, PlanMember, Step, StepKind, host_of, target_of
from requorum.runs.engine import execute, hints, registry, strays
from requorum.runs.history import data_extent
from requorum.runs.state import journal as journals
from requorum.runs.state import lock
from requorum.runs.state.journal import Journal
from requorum.runs.support import live_guard, member_api, mirrors, stored_sources
from requorum.runs.support.context import Context, is_running
from requorum.runs.support.step_type import StepType, nothing_to_undo
from requorum.survey.member import shutdown_record

CLUSTER = "the cluster"
_POD_START_SECONDS = 15.0


def require_reversible(context: Context) -> None:
    """Raise an error if the run was already rolled back or has made an irreversible membership change."""
    journal, plan = context.journal, context.plan
    if journal.state == journals.ROLLED_BACK:
        raise UsageError(f"run {plan.run} has already been rolled back")
    if plan.lost and journal.state == journals.FINISHED:
        raise Refused(
            f"{plan.lost} was removed from the cluster, and etcd cannot undo a member removal",
            code="irreversible",
            hint=Hint("run ", suggest("on-call"), " with the new host to add a member"),
        )
    if journal.state == journals.FINISHED:
        # A stop hook that was harmless without a leader could now delete the old data together with the new.
        for member in _available_members(journal, skipped_hosts(journal)):
            if member.role != "keep" and (refusal := kinds.stop_refusal(context.host(member), member.deployment)):
                raise refusal
    # A promotion can take effect after the rollback has started. The new member is then removed even though it is a
    # voter.
    if plan.adds_member and journal.state != journals.ROLLING_BACK and _is_promoted(context):
        finish = (
            ""
            if journal.state == journals.FINISHED
            else Hint(hints.hint_after_promotion(journal, [*journal.absent]), "; ")
        )
        raise Refused(
            f"the replacement of {plan.replaced.name} cannot be rolled back: the new member is already a voter",
            code="irreversible",
            hint=Hint(
                finish,
                "the set-aside data is kept until you run ",
                suggest("cleanup", plan.run).when("after the run has finished"),
            ),
        )


def roll_back(context: Context, progress: execute.Progress) -> tuple[int, dict[str, str]]:
    """Undo every started step, last phase first.

    Return the number of steps undone, and the hosts that still need to be rolled back, with the reasons.
    """
    journal, plan = context.journal, context.plan
    require_reversible(context)
    skipped = skipped_hosts(journal)
    inherited = [member.name for member in _available_members(journal, skipped) if _lock(context, member, skipped)]
    journal.write(journals.ROLLING_BACK)
    mirrors.remove(plan)
    undone = _undo_pending(context, progress, skipped)
    if not strays.on_hosts(journal, skipped) and (held_members := strays.members_on_hold(journal)):
        _release_holds(context, held_members, skipped)
        undone += _undo_pending(context, progress, skipped)
    for member in _available_members(journal, skipped):
        _unlock(context, member, skipped, inherited=member.name in inherited)
    stored_sources.release(context)  # even a partial rollback rules out a resume
    if not skipped:
        journal.write(journals.ROLLED_BACK)
    elif len(pending_members(journal)) == len(plan.members):
        raise StoppedMidway(
            f"no member could be fully rolled back: {'; '.join(f'{host}: {reason}' for host, reason in skipped.items())}",
            changed=hints.describe_changes(journal),
            hint=hints.hint(journal),
        )
    return undone, skipped


def runs_again(context: Context, member: PlanMember) -> bool | None:
    """Return whether a member that was rolled back is running, or None if its host cannot tell."""
    try:
        deployment = member.deployment
        was_started = deployment.traits.handed_back and deployment.wanted
        if was_started and not kinds.driver_for(deployment).fenced_by(context.host(member), deployment):
            return bool(wait_until(lambda: is_running(context, member), _POD_START_SECONDS, 0.5))
        return is_running(context, member)
    except data_extent.READ_ERRORS:
        return None


def skipped_hosts(journal: Journal) -> dict[str, str]:
    """Return the unavailable hosts that still have steps to undo, with the reason why each is unavailable."""
    pending_hosts = {host_of(journal.plan, step) for _, steps in pending_steps(journal.plan, journal) for step in steps}
    pending_hosts |= {member.host for member in (*pending_members(journal), *strays.members_on_hold(journal))}
    return {host: reason for host, reason in journal.absent.items() if host in pending_hosts}


def _undo_pending(context: Context, progress: execute.Progress, skipped: dict[str, str]) -> int:
    """Undo the pending steps, and return how many were undone.

    Hosts in ``skipped`` are ignored, and hosts that fail are added to it.
    """
    journal, plan, undone = context.journal, context.plan, 0
    for step_type, steps in pending_steps(plan, journal):
        undoable = [step for step in steps if host_of(plan, step) not in skipped]
        if step_type.kind == "pin images":  # kubelet must not delete the image of a pod that stays fenced
            held_hosts = {member.host for member in strays.members_on_hold(journal)}
            undoable = [step for step in undoable if step.host not in held_hosts]
        if not undoable:
            continue
        if step_type.kind == "fence":
            _require_strays_stopped(context, skipped)
            if strays.on_hosts(journal, skipped):
                strays.begin_hold(journal)
                context = replace(context, hold_fence=strays.fence_name(journal))
        if context.interrupted():
            raise execute.interrupted_error(journal)
        progress.phase(0, 0, step_type.undo_title)
        failures = _undo_all(context, step_type, undoable, progress)
        for step, err in failures:
            _skip_host(skipped, host_of(plan, step) or CLUSTER, err)
        undone += len(undoable) - len(failures)
    return undone


def _release_holds(context: Context, held_members: list[PlanMember], skipped: dict[str, str]) -> None:
    for member in held_members:
        try:
            if member.host not in skipped:
                strays.release(context, member, locked=member in pending_members(context.journal))
        except (RequorumError, OSError) as err:
            _skip_host(skipped, member.host, err)


def _skip_host(skipped: dict[str, str], host: str, err: Exception) -> None:
    skipped[host] = _error_with_hint(err).removeprefix(f"{host}: ")


def _error_with_hint(err: Exception) -> str:
    hint = err.advice.text if isinstance(err, RequorumError) else ""
    return execute.error_text(err) + (f" ({hint})" if hint else "")


def pending_members(journal: Journal) -> tuple[PlanMember, ...]:
    """Return the members that have not been fully rolled back."""
    return tuple(member for member in journal.plan.members if _lock_step_id(journal, member) not in journal.undone)


def _lock_step_id(journal: Journal, member: PlanMember) -> str:
    """Return the ID of the step that locked a member. A rollback undoes this step last."""
    steps = (step for phase in journal.plan.phases for step in phase.steps)
    return next(
        (step.id for step in steps if step.kind == "lock" and step.member == member.name), f"lock/{member.name}"
    )


def _available_members(journal: Journal, skipped: dict[str, str]) -> list[PlanMember]:
    return [member for member in pending_members(journal) if member.host not in skipped]


def _lock(context: Context, member: PlanMember, skipped: dict[str, str]) -> bool:
    """Lock a member for the rollback, and return whether its disk was found to be unwritable.

    On an unwritable disk, the rollback relies on the run's existing lock file.
    """
    host, inherited = context.host(member), False
    try:
        try:
            lock.acquire(host, member, context.plan.run, context.epoch, take_over=context.take_over, command="rollback")
        except OSError as err:
            if err.errno not in hints.UNWRITABLE_ERRNOS:
                raise
            inherited = True
        lock.claim_host(host, member)
    except Locked:
        raise
    except (RequorumError, OSError) as err:
        skipped[member.host] = execute.error_text(err)
    return inherited


def _unlock(context: Context, member: PlanMember, skipped: dict[str, str], *, inherited: bool) -> None:
    try:
        shutdown_record.reopen(context.host(member), member.place, member.config, context.plan.run)
        lock.release(context.host(member), member, context.plan.run, inherited=inherited)
        context.journal.write(journals.UNDONE, _lock_step_id(context.journal, member), member.name)
    except (RequorumError, OSError) as err:
        skipped[member.host] = execute.error_text(err)


def _require_strays_stopped(context: Context, skipped: dict[str, str]) -> None:
    """Raise StoppedMidway if a member that could not be rolled back still responds.

    This applies only to runs that started the members on their existing data. Restoring the old WALs makes the other
    members forget the votes that they cast during the run. If restarted, those members could elect a second leader for
    the same term, and the cluster's data would diverge.
    """
    plan, journal = context.plan, context.journal
    if plan.kind != "start as is":
        return
    started = {step.member for step in context.begun_steps() if step.kind in ("configure", "start")}
    not_rolled_back = [member for member in plan.members if member.host in skipped and member.name in started]
    if url := live_guard.responding_url(context, not_rolled_back):
        raise StoppedMidway(
            f"a member that could not be rolled back is still responding at {url} ({'; '.join(skipped.values())})",
            changed="the other members were reverted to their original data and remain fenced",
            hint=Hint(
                "stop that member's etcd or power off its host, then run ",
                suggest("rollback", journal.plan.run).blocked(),
            ),
        )


def _is_promoted(context: Context) -> bool:
    """Return whether the new member is a voter. Query the cluster if the journal lacks the promotion's outcome."""
    steps = [step for step in context.steps() if step.kind == "promote"]
    if any(step.id in context.journal.done for step in steps):
        return True
    return any(step.id in context.journal.begun for step in steps) and member_api.is_promoted(context)


def pending_steps(plan: Plan, journal: Journal) -> Iterator[tuple[StepType[Any, Any], list[Step]]]:
    """Yield the step type and the steps still to be undone for each phase, last phase first."""
    for phase in reversed(plan.phases):
        step_type = registry.type_of(phase.steps[0])
        steps = [
            step for step in phase.steps if _has_begun(plan, journal, step) and not _is_undone(plan, journal, step)
        ]
        if steps and step_type.undo is not nothing_to_undo:
            yield step_type, steps


def _has_begun(plan: Plan, journal: Journal, step: Step) -> bool:
    after = registry.type_of(step).undone_after
    return step.id in journal.begun or (after is not None and _counterpart(plan, step, after) in journal.begun)


def _is_undone(plan: Plan, journal: Journal, step: Step) -> bool:
    """Return whether a step has been undone, also recognizing the journal IDs that older versions wrote."""
    legacy_ids = [
        f"{title}: {_counterpart(plan, step, kind)}" for title, kind in _LEGACY_UNDO_TITLES.get(step.kind, ())
    ]
    if step.kind == "configure" and plan.kind == "replace member":
        legacy_ids.append(f"set the new data aside: {step.id}")
    return step.id in journal.undone or (bool(legacy_ids) and all(step_id in journal.undone for step_id in legacy_ids))


def _counterpart(plan: Plan, step: Step, kind: StepKind) -> str:
    """Return the ID of the ``kind`` step for the same member or host as ``step``, or an empty string."""
    steps = (other for phase in plan.phases for other in phase.steps)
    return (
        step.id
        if kind == step.kind
        else next((other.id for other in steps if other.kind == kind and other.who == step.who), "")
    )


_LEGACY_UNDO_TITLES: dict[StepKind, tuple[tuple[str, StepKind], ...]] = {
    "start services": (("stop what writes to etcd", "stop services"),),
    "configure": (("fence again, and stop what was started", "configure"),),
    "copy aside": (("put the copies back", "configure"),),
    "move in": (("set the restored data aside", "move in"),),
    "set aside": (("put the old data back", "set aside"),),
    "add learner": (("remove the learner", "add learner"),),
    "fence": (("put the configuration back", "fence"),),
    "stop services": (("bring the rest back", "stop services"),),
}
"""The titles and step kinds under which older versions journaled each undo. These are stored data: do not reword them."""


def _undo_all(
    context: Context, step_type: StepType[Any, Any], steps: list[Step], progress: execute.Progress
) -> list[tuple[Step, Exception]]:
    """Undo the steps of one phase, and return the failures. A failure does not cancel the other steps."""
    failures: list[tuple[Step, Exception]] = []
    progress_lock = threading.Lock()

    def report(step: Step, state: str, detail: str = "") -> None:
        with progress_lock:
            progress.step(step, state, detail)

    def undo(step: Step) -> None:
        try:
            report(step, "begins")
            step_type.undo(context, target_of(context.plan, step))
            context.journal.write(journals.UNDONE, step.id, step.member)
        except (RequorumError, OSError) as err:
            failures.append((step, err))
            report(step, "failed", str(err))
            return
        report(step, "undone")

    parallel_map(undo, steps, limit=1 if step_type.undo_sequential else execute.MAX_PARALLEL_STEPS, abandon=True)
    return failures
