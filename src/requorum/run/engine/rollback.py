"""Take a run back: the steps that began, in reverse; each undo is journaled when it is done.

A host that cannot be reached, or whose disk cannot be written to, keeps no other from being taken back: its part stays listed,
and is done when the rollback is typed again.
"""

import threading
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from requorum.errors import Locked, Refused, RequorumError, StoppedMidway, UsageError
from requorum.hosts.parallel import parallel_map
from requorum.procedures.model import Plan, PlanMember, Step, StepKind, host_of, target_of
from requorum.run.engine import execute, hints, registry, strays
from requorum.run.state import journal as journals
from requorum.run.state import lock
from requorum.run.state.journal import Journal
from requorum.run.support import live_guard, member_api, mirrors
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType, nothing_to_undo
from requorum.survey.member import shutdown_record

CLUSTER = "the cluster"


def gate(context: Context) -> None:
    """Raise if the run is rolled back already, or has made a membership change that cannot be undone. Changes nothing."""
    journal, plan = context.journal, context.plan
    if journal.state == journals.ROLLED_BACK:
        raise UsageError(f"run {plan.run} was rolled back already")
    if plan.lost and journal.state == journals.FINISHED:
        raise Refused(
            f"{plan.lost} was removed, and etcd takes no member back",
            code="irreversible",
            hint="kubeadm join adds a new one",
        )
    # A promotion may take effect late, when a part was taken back already: then the new member is removed although it votes.
    if plan.adds_member and journal.state != journals.ROLLING_BACK and _votes(context):
        finish = "" if journal.state == journals.FINISHED else f"{hints.hint_votes(journal, [*journal.absent])}; "
        raise Refused(
            f"{plan.replaced.name} was replaced and votes: there is nothing to go back to",
            code="irreversible",
            hint=f"{finish}what was set aside is kept until requorum cleanup {plan.run}",
        )


def roll_back(context: Context, progress: execute.Progress) -> tuple[int, dict[str, str]]:
    """Take back every step that began, the last phase first. Returns how many were undone, and what is left: the hosts, each with
    the reason."""
    journal, plan = context.journal, context.plan
    gate(context)
    left = skipped_hosts(journal)
    inherited = [member.name for member in _there(journal, left) if _lock(context, member, left)]
    journal.write(journals.ROLLING_BACK)
    mirrors.remove(plan)
    undone = _undo_pending(context, progress, left)
    if not strays.among(journal, left) and (held := strays.to_release(journal)):
        _release(context, held, left)
        undone += _undo_pending(context, progress, left)
    for member in _there(journal, left):
        _unlock(context, member, left, inherited=member.name in inherited)
    if not left:
        journal.write(journals.ROLLED_BACK)
    elif len(open_members(journal)) == len(plan.members):
        raise StoppedMidway(
            f"nothing could be taken back to the end: {'; '.join(f'{host}: {why}' for host, why in left.items())}",
            changed=hints.changed(journal),
            hint=hints.hint(journal),
        )
    return undone, left


def skipped_hosts(journal: Journal) -> dict[str, str]:
    """Return the absent hosts on which something is left to undo, each with the reason."""
    owed = {host_of(journal.plan, step) for _, steps in pending(journal.plan, journal) for step in steps}
    owed |= {member.host for member in (*open_members(journal), *strays.to_release(journal))}
    return {host: why for host, why in journal.absent.items() if host in owed}


def _undo_pending(context: Context, progress: execute.Progress, left: dict[str, str]) -> int:
    """Undo what is pending on the hosts that are not ``left``, and add those that fail. Returns how many steps were undone."""
    journal, plan, undone = context.journal, context.plan, 0
    for kind, steps in pending(plan, journal):
        possible = [step for step in steps if host_of(plan, step) not in left]
        if kind.kind == "pin images":  # kubelet must not delete the image of a pod that stays fenced
            held = {member.host for member in strays.to_release(journal)}
            possible = [step for step in possible if step.host not in held]
        if not possible:
            continue
        if kind.kind == "fence":
            _gate_living(context, left)
            if strays.among(journal, left):
                strays.begin_hold(journal)
                context = replace(context, holder=strays.fence_name(journal))
        if context.interrupted():
            raise execute.interruption(journal)
        progress.phase(0, 0, kind.undoing)
        failures = _undo_all(context, kind, possible, progress)
        for step, err in failures:
            _leave(left, host_of(plan, step) or CLUSTER, err)
        undone += len(possible) - len(failures)
    return undone


def _release(context: Context, held: list[PlanMember], left: dict[str, str]) -> None:
    for member in held:
        try:
            if member.host not in left:
                strays.release(context, member, locked=member in open_members(context.journal))
        except (RequorumError, OSError) as err:
            _leave(left, member.host, err)


def _leave(left: dict[str, str], host: str, err: Exception) -> None:
    left[host] = _reason(err).removeprefix(f"{host}: ")


def _reason(err: Exception) -> str:
    hint = err.hint if isinstance(err, RequorumError) else ""
    return execute.text_of(err) + (f" ({hint})" if hint else "")


def open_members(journal: Journal) -> tuple[PlanMember, ...]:
    """The members whose part is not taken back to its end."""
    return tuple(member for member in journal.plan.members if _lock_of(journal, member) not in journal.undone)


def _lock_of(journal: Journal, member: PlanMember) -> str:
    """The id of the step that locked a member: it is the last to be taken back."""
    steps = (step for phase in journal.plan.phases for step in phase.steps)
    return next(
        (step.id for step in steps if step.kind == "lock" and step.member == member.name), f"lock/{member.name}"
    )


def _there(journal: Journal, left: dict[str, str]) -> list[PlanMember]:
    return [member for member in open_members(journal) if member.host not in left]


def _lock(context: Context, member: PlanMember, left: dict[str, str]) -> bool:
    """Take a member's lock. The right to take a run back needs no write on the disk that may be what is sick: returns whether
    the lock stayed as a process had left it that is gone."""
    host, inherited = context.host(member), False
    try:
        try:
            lock.take(host, member, context.plan.run, context.epoch, take_over=context.take_over, command="rollback")
        except OSError as err:
            if err.errno not in hints.UNWRITABLE:
                raise
            inherited = True
        lock.act_alone(host, member)
    except Locked:
        raise
    except (RequorumError, OSError) as err:
        left[member.host] = execute.text_of(err)
    return inherited


def _unlock(context: Context, member: PlanMember, left: dict[str, str], *, inherited: bool) -> None:
    try:
        shutdown_record.reopen(context.host(member), member.place, member.config, context.plan.run)
        lock.release(context.host(member), member, context.plan.run, inherited=inherited)
        context.journal.write(journals.UNDONE, _lock_of(context.journal, member), member.name)
    except (RequorumError, OSError) as err:
        left[member.host] = execute.text_of(err)


def _gate_living(context: Context, left: dict[str, str]) -> None:
    """Raise StoppedMidway where a member that was started as it was may run on, and the others are about to be: each of them has
    forgotten votes that it gave, and two leaders of one term would write two histories."""
    plan, journal = context.plan, context.journal
    if plan.kind != "start as is":
        return
    begun = {step.member for step in context.begun() if step.kind in ("configure", "start")}
    sick = [member for member in plan.members if member.host in left and member.name in begun]
    if url := live_guard.answering(context, sick):
        raise StoppedMidway(
            f"{url} answers, and is a member that could not be taken back ({'; '.join(left.values())})",
            changed="the old data of the others is back; they stay fenced",
            hint=f"stop that etcd, or power its host off; then: requorum rollback {journal.plan.run}",
        )


def _votes(context: Context) -> bool:
    """Whether the new member votes already; where the journal does not know how a promotion ended, the others are asked."""
    steps = [step for step in context.steps() if step.kind == "promote"]
    if any(step.id in context.journal.done for step in steps):
        return True
    return any(step.id in context.journal.begun for step in steps) and member_api.votes(context)


def pending(plan: Plan, journal: Journal) -> Iterator[tuple[StepType[Any, Any], list[Step]]]:
    """What is left to be undone, phase by phase, the last one first."""
    for phase in reversed(plan.phases):
        kind = registry.of(phase.steps[0])
        steps = [step for step in phase.steps if _begun(plan, journal, step) and not _undone(plan, journal, step)]
        if steps and kind.undo is not nothing_to_undo:
            yield kind, steps


def _begun(plan: Plan, journal: Journal, step: Step) -> bool:
    after = registry.of(step).undone_after
    return step.id in journal.begun or (after is not None and _counterpart(plan, step, after) in journal.begun)


def _undone(plan: Plan, journal: Journal, step: Step) -> bool:
    """Whether a step was taken back already, also by a version that had other names for that."""
    before = [f"{title}: {_counterpart(plan, step, kind)}" for title, kind in _BEFORE.get(step.kind, ())]
    if step.kind == "configure" and plan.kind == "replace member":
        before.append(f"set the new data aside: {step.id}")
    return step.id in journal.undone or (bool(before) and all(step_id in journal.undone for step_id in before))


def _counterpart(plan: Plan, step: Step, kind: StepKind) -> str:
    """The id of another kind's step of the same member or host; empty for none."""
    every = (other for phase in plan.phases for other in phase.steps)
    return (
        step.id
        if kind == step.kind
        else next((other.id for other in every if other.kind == kind and other.who == step.who), "")
    )


_BEFORE: dict[StepKind, tuple[tuple[str, StepKind], ...]] = {
    "start services": (("stop what writes to etcd", "stop services"),),
    "configure": (("fence again, and stop what was started", "configure"),),
    "copy aside": (("put the copies back", "configure"),),
    "move in": (("set the restored data aside", "move in"),),
    "set aside": (("put the old data back", "set aside"),),
    "add learner": (("remove the learner", "add learner"),),
    "fence": (("put the configuration back", "fence"),),
    "stop services": (("bring the rest back", "stop services"),),
}
"""What a rollback wrote down before adr 21: a title, and the step that it went by."""


def _undo_all(
    context: Context, kind: StepType[Any, Any], steps: list[Step], progress: execute.Progress
) -> list[tuple[Step, Exception]]:
    """Undo some steps at the same time, or one after the other; all are let finish."""
    failures: list[tuple[Step, Exception]] = []
    progress_lock = threading.Lock()

    def report(step: Step, state: str, detail: str = "") -> None:
        with progress_lock:
            progress.step(step, state, detail)

    def undo(step: Step) -> None:
        try:
            report(step, "begins")
            kind.undo(context, target_of(context.plan, step))
            context.journal.write(journals.UNDONE, step.id, step.member)
        except (RequorumError, OSError) as err:
            failures.append((step, err))
            report(step, "failed", str(err))
            return
        report(step, "undone")

    parallel_map(undo, steps, limit=1 if kind.undone_in_turn else execute.MAX_PARALLEL_STEPS)
    return failures
