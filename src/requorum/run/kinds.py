"""Every kind of step, by its name."""

from typing import Any

from requorum.procedures.values import Step, StepKind
from requorum.run.journal import Journal
from requorum.run.steps import (
    add_learner,
    back_up,
    bring_tools,
    build_source,
    certify,
    configure,
    confirm,
    copy_aside,
    cordon,
    drain,
    fence,
    finish_snapshot,
    join_anew,
    lock,
    look_again,
    move_in,
    pin_images,
    preflight,
    promote,
    prove,
    prove_return,
    remove_member,
    restore_beside,
    save_snapshot,
    set_aside,
    settle,
    ship,
    start,
    start_services,
    stop_apiservers,
    stop_controllers,
    stop_etcd,
    stop_kubelets,
    stop_services,
    switch_on,
    uncordon,
    unlock,
    unpin_images,
    wait_for_leader,
    wait_for_workloads,
)
from requorum.run.steptype import StepType

_ALL: tuple[StepType[Any, Any], ...] = (
    lock.STEP,
    pin_images.STEP,
    stop_services.STEP,
    fence.STEP,
    bring_tools.STEP,
    look_again.STEP,
    copy_aside.STEP,
    build_source.STEP,
    restore_beside.STEP,
    ship.STEP,
    preflight.STEP,
    confirm.STEP,
    set_aside.STEP,
    move_in.STEP,
    remove_member.STEP,
    add_learner.STEP,
    configure.STEP,
    start.STEP,
    wait_for_leader.STEP,
    promote.STEP,
    prove.STEP,
    save_snapshot.STEP,
    start_services.STEP,
    finish_snapshot.STEP,
    join_anew.STEP,
    unpin_images.STEP,
    unlock.STEP,
    back_up.STEP,
    cordon.STEP,
    drain.STEP,
    stop_controllers.STEP,
    stop_apiservers.STEP,
    stop_kubelets.STEP,
    settle.STEP,
    stop_etcd.STEP,
    certify.STEP,
    switch_on.STEP,
    prove_return.STEP,
    uncordon.STEP,
    wait_for_workloads.STEP,
)
TYPES: dict[StepKind, StepType[Any, Any]] = {step_type.kind: step_type for step_type in _ALL}


def of(step: Step) -> StepType[Any, Any]:
    """The kind that a step is of."""
    return TYPES[step.kind]


def data_moved(journal: Journal) -> bool:
    """Whether a step has begun that moves a member's data, or lets its etcd write to it."""
    return any(
        step.id in journal.begun and of(step).moves_data for phase in journal.plan.phases for step in phase.steps
    )
