"""Map each step kind to its implementation. A step's module is imported when a plan first needs it."""

import importlib
from typing import Any

from requorum.base import interfaces
from requorum.plans.model import Step, StepKind
from requorum.runs.state.journal import Journal
from requorum.runs.support.step_type import StepType

_MODULES: dict[StepKind, str] = {
    "lock": "runs.steps.common.lock",
    "pin images": "runs.steps.common.pin_images",
    "stop services": "runs.steps.common.stop_services",
    "fence": "runs.steps.common.fence",
    "put back keys": "runs.steps.common.put_back_keys",
    "change address": "runs.steps.repair.change_address",
    "renew certificates": "runs.steps.repair.renew_certificates",
    "repair files": "runs.steps.repair.repair_files",
    "bring tools": "runs.steps.common.copy_binaries",
    "look again": "runs.steps.common.resurvey",
    "copy aside": "runs.steps.restore.copy_aside",
    "build source": "runs.steps.restore.build_snapshot",
    "restore beside": "runs.steps.restore.stage",
    "ship": "runs.steps.restore.distribute",
    "compare dbs": "runs.steps.restore.compare_dbs",
    "drop leased keys": "runs.steps.restore.drop_leased_keys",
    "preflight": "runs.steps.common.preflight",
    "the operator's word": "runs.steps.common.confirm",
    "set aside": "runs.steps.common.set_aside",
    "move in": "runs.steps.restore.install",
    "remove member": "runs.steps.replace.remove_member",
    "add learner": "runs.steps.replace.add_learner",
    "configure": "runs.steps.common.configure",
    "start": "runs.steps.common.start",
    "wait for a leader": "runs.steps.common.wait_for_leader",
    "update peer urls": "runs.steps.repair.update_peer_urls",
    "promote": "runs.steps.replace.promote",
    "prove": "runs.steps.common.verify",
    "save snapshot": "runs.steps.common.begin_snapshot",
    "start services": "runs.steps.common.start_services",
    "finish snapshot": "runs.steps.common.finish_snapshot",
    "join anew": "runs.steps.replace.rejoin",
    "update cluster": "runs.steps.repair.update_cluster",
    "hand back": "runs.steps.hand_back",
    "unpin images": "runs.steps.common.unpin_images",
    "unlock": "runs.steps.common.unlock",
}


class _Types(dict[StepKind, StepType[Any, Any]]):
    def __missing__(self, kind: StepKind) -> StepType[Any, Any]:
        module = _MODULES.get(kind) or interfaces.power.STEPS[kind]
        self[kind] = importlib.import_module(f"requorum.{module}").STEP
        return self[kind]


TYPES = _Types()
"""The implementation of each kind. Iterating gives only those that have been used."""


def type_of(step: Step) -> StepType[Any, Any]:
    """Return the implementation of a step."""
    return TYPES[step.kind]


def data_moved(journal: Journal) -> bool:
    """Return whether the run has started a step that moves a member's data or lets etcd write to it."""
    return any(
        step.id in journal.begun and type_of(step).moves_data for phase in journal.plan.phases for step in phase.steps
    )
