"""Map each step kind to its implementation."""

from typing import Any

from requorum.features.power.steps import (
    back_up,
    cordon,
    drain,
    quiesce,
    record_state,
    start_etcd,
    stop_apiservers,
    stop_controllers,
    stop_etcd,
    stop_kubelets,
    uncordon,
    verify_startup,
    wait_for_workloads,
)
from requorum.plans.model import Step, StepKind
from requorum.runs.state.journal import Journal
from requorum.runs.steps import hand_back
from requorum.runs.steps.common import (
    begin_snapshot,
    configure,
    confirm,
    copy_binaries,
    fence,
    finish_snapshot,
    lock,
    pin_images,
    preflight,
    put_back_keys,
    resurvey,
    set_aside,
    start,
    start_services,
    stop_services,
    unlock,
    unpin_images,
    verify,
    wait_for_leader,
)
from requorum.runs.steps.repair import (
    change_address,
    renew_certificates,
    repair_files,
    update_cluster,
    update_peer_urls,
)
from requorum.runs.steps.replace import add_learner, promote, rejoin, remove_member
from requorum.runs.steps.restore import (
    build_snapshot,
    compare_dbs,
    copy_aside,
    distribute,
    drop_leased_keys,
    install,
    stage,
)
from requorum.runs.support.step_type import StepType

_ALL: tuple[StepType[Any, Any], ...] = (
    lock.STEP,
    pin_images.STEP,
    stop_services.STEP,
    fence.STEP,
    put_back_keys.STEP,
    change_address.STEP,
    renew_certificates.STEP,
    repair_files.STEP,
    copy_binaries.STEP,
    resurvey.STEP,
    copy_aside.STEP,
    build_snapshot.STEP,
    stage.STEP,
    distribute.STEP,
    compare_dbs.STEP,
    drop_leased_keys.STEP,
    preflight.STEP,
    confirm.STEP,
    set_aside.STEP,
    install.STEP,
    remove_member.STEP,
    add_learner.STEP,
    configure.STEP,
    start.STEP,
    wait_for_leader.STEP,
    update_peer_urls.STEP,
    promote.STEP,
    verify.STEP,
    begin_snapshot.STEP,
    start_services.STEP,
    finish_snapshot.STEP,
    rejoin.STEP,
    update_cluster.STEP,
    hand_back.STEP,
    unpin_images.STEP,
    unlock.STEP,
    back_up.STEP,
    cordon.STEP,
    drain.STEP,
    stop_controllers.STEP,
    stop_apiservers.STEP,
    stop_kubelets.STEP,
    quiesce.STEP,
    stop_etcd.STEP,
    record_state.STEP,
    start_etcd.STEP,
    verify_startup.STEP,
    uncordon.STEP,
    wait_for_workloads.STEP,
)
TYPES: dict[StepKind, StepType[Any, Any]] = {step_type.kind: step_type for step_type in _ALL}


def type_of(step: Step) -> StepType[Any, Any]:
    """Return the implementation of a step."""
    return TYPES[step.kind]


def data_moved(journal: Journal) -> bool:
    """Return whether the run has started a step that moves a member's data or lets etcd write to it."""
    return any(
        step.id in journal.begun and type_of(step).moves_data for phase in journal.plan.phases for step in phase.steps
    )
