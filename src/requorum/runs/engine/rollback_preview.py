"""List the actions that a rollback would take on each host, without changing anything."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from requorum.deployments import kinds
from requorum.plans.model import Plan, PlanHost, PlanMember, Step, dir_pairs, host_of, images_of
from requorum.runs.engine import registry, rollback, strays
from requorum.runs.history import data_extent
from requorum.runs.steps.common.stop_services import fences_of, inherited_fences
from requorum.runs.support import edits
from requorum.runs.support.context import Context

Verb = Literal["stop", "move", "restore", "start", "remove", "unpin", "unlock", "undo", "keep"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """One action of a rollback.

    - ``host``: the affected host, or empty for a cluster-wide action.
    - ``action``, ``what``: the verb and its object, such as "stop" and "etcd".
    - ``source``, ``target``: the old and new paths, if the action moves or restores files.
    """

    host: str
    action: Verb
    what: str
    source: str = ""
    target: str = ""


def actions(context: Context) -> tuple[Action, ...]:
    """Return the actions that a rollback would take on the reachable hosts, in order."""
    journal, plan = context.journal, context.plan
    steps = [step for _, phase_steps in rollback.pending_steps(plan, journal) for step in phase_steps]
    all_actions = [
        *(action for step in steps for action in _step_actions(context, step)),
        *_release_actions(context),
        *(Action(host=member.host, action="unlock", what=member.name) for member in rollback.pending_members(journal)),
    ]
    return tuple(action for action in all_actions if action.host not in journal.absent)


def _release_actions(context: Context) -> Iterator[Action]:
    """Yield the actions that lift the fences left by an earlier, partial rollback."""
    journal = context.journal
    for member in () if strays.on_hosts(journal, journal.absent) else strays.members_on_hold(journal):
        with contextlib.suppress(*data_extent.READ_ERRORS):
            if member.host not in journal.absent and strays.is_held(context, member):
                yield from _unfence_actions(context, member)


def _step_actions(context: Context, step: Step) -> Iterator[Action]:
    plan = context.plan
    host = plan.host(host_of(plan, step))
    if step.kind in ("start services", "stop services"):
        yield from _service_actions(plan, host, start=step.kind == "stop services")
    elif step.kind == "pin images":
        if not strays.on_hosts(context.journal, context.journal.absent):
            yield Action(host=host.name, action="unpin", what=", ".join(images_of(plan, host)))
    elif step.kind == "add learner":
        yield Action(host="", action="remove", what=f"the new member {plan.replaced.name}")
    elif step.kind == "fence":
        yield from _edit_actions(context, plan.member(step.member))
        yield from _unfence_actions(context, plan.member(step.member))
    elif step.kind in ("configure", "move in", "set aside", "copy aside", "join anew"):
        yield from _data_actions(context, step, plan.member(step.member))
    else:
        yield Action(host=host.name, action="undo", what=registry.type_of(step).undo_title)


def _edit_actions(context: Context, member: PlanMember) -> Iterator[Action]:
    found = [edit for edit in context.journal.edits if edit.host == member.host]
    with contextlib.suppress(*data_extent.READ_ERRORS):
        found += edits.find(context, member) if member.host not in context.journal.absent else []
    for edit in {edit.copy: edit for edit in found}.values():
        fate = "the edit stays in place" if edit.in_place else "the edit is undone, at least in part"
        what = f"a copy of a file that was edited during the run ({fate})"
        yield Action(host=member.host, action="keep", what=what, source=edit.path, target=edit.copy)


def _service_actions(plan: Plan, host: PlanHost, *, start: bool) -> Iterator[Action]:
    restored = inherited_fences(plan) if start else frozenset()
    fenced = [pod.program for pod in host.pods if restored.intersection(fences_of(pod))]
    fenced += [service.unit for service in host.services if restored.intersection(fences_of(service))]
    if fenced:
        yield Action(host=host.name, action="restore", what=f"the earlier fence on {', '.join(fenced)}")
    units = [service.unit for service in host.services if service.wanted or not start]
    if names := ", ".join(name for name in (*(pod.program for pod in host.pods), *units) if name not in fenced):
        yield Action(host=host.name, action="start" if start else "stop", what=names)


def _data_actions(context: Context, step: Step, member: PlanMember) -> Iterator[Action]:
    if step.kind == "copy aside" and not any(
        other.kind == "configure" and other.member == member.name for other in context.begun_steps()
    ):
        return  # etcd never ran on these files, so they stay in place
    if step.kind in ("configure", "join anew"):
        yield Action(host=member.host, action="stop", what="etcd")
    if step.kind in ("move in", "copy aside", "join anew") or (step.kind == "configure" and member.role == "replace"):
        for part in dir_pairs(member, context.plan.run, data_extent.ROLLED_BACK):
            label = "the current WAL" if part.is_wal else "the current db"
            yield Action(host=member.host, action="move", what=label, source=part.directory, target=part.kept)
    if step.kind in ("set aside", "copy aside", "join anew"):
        for part in dir_pairs(member, context.plan.run, "copy" if step.kind == "copy aside" else "old"):
            label = "the old WAL" if part.is_wal else "the old db"
            yield Action(host=member.host, action="restore", what=label, source=part.kept, target=part.directory)


def _unfence_actions(context: Context, member: PlanMember) -> Iterator[Action]:
    removed = any(step.kind == "remove member" for step in context.begun_steps())
    if (
        member.deployment.fenced_by
        or strays.on_hosts(context.journal, context.journal.absent)
        or (removed and kinds.driver_for(member.deployment).STARTS_WHEN_UNFENCED)
    ):
        yield Action(host=member.host, action="restore", what="etcd's configuration (etcd stays fenced)")
        return
    yield Action(host=member.host, action="restore", what="etcd's configuration")
    if member.was_running and not removed:
        yield Action(host=member.host, action="start", what="etcd")
