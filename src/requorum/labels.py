"""Display labels for values stored in plans, journals and JSON reports.

The stored values cannot change, because saved runs and scripts depend on them. Source IDs and warning names have no
labels, because operators copy them into commands and inventories.
"""

from collections.abc import Mapping

STEP_KINDS = {
    "lock": "lock the member",
    "pin images": "pin container images",
    "bring tools": "copy etcd binaries",
    "stop services": "stop Kubernetes services",
    "fence": "fence etcd",
    "look again": "re-survey the disks",
    "copy aside": "back up the db and WAL",
    "build source": "build the snapshot",
    "restore beside": "stage the restored data",
    "ship": "distribute the restored db",
    "preflight": "run preflight checks",
    "the operator's word": "ask for confirmation",
    "set aside": "set the old data aside",
    "move in": "install the restored data",
    "configure": "configure etcd",
    "start": "start etcd",
    "wait for a leader": "wait for a leader",
    "prove": "verify the cluster",
    "save snapshot": "start saving a snapshot",
    "finish snapshot": "finish saving the snapshot",
    "start services": "start Kubernetes services",
    "join anew": "rejoin the cluster",
    "remove member": "remove the member",
    "add learner": "add a learner",
    "promote": "promote the learner",
    "unpin images": "unpin container images",
    "unlock": "unlock the member",
    "back up": "save a snapshot",
    "cordon": "cordon the nodes",
    "drain": "drain the nodes",
    "stop controllers": "stop the controller manager and scheduler",
    "stop apiservers": "stop the API server",
    "stop kubelets": "stop kubelet",
    "settle": "wait for the members to converge",
    "stop etcd": "stop etcd",
    "certify": "write the shutdown record",
    "switch on": "start etcd",
    "prove return": "verify the cluster after startup",
    "uncordon": "uncordon the nodes",
    "wait for workloads": "wait for workloads",
}
MEMBER_ROLES = {
    "restore": "restore from the source",
    "start": "start as is",
    "leave fenced": "leave fenced",
    "keep": "keep running",
    "replace": "replace",
    "left out": "skip",
}
RUN_STATES = {"not begun": "not started", "stopped or running": "unfinished"}
READINESS_CHECKS = {"programs": "binaries", "room": "free space", "users": "authentication"}
HOST_FACTS = {"log in": "login", "programs": "binaries"}
LOSS_SCENARIOS = {
    "as it stands": "in the current state",
    "in a power cut": "after a power failure",
    "with every disk gone": "if all disks fail",
}
WAL_ENDS = {
    "torn": "torn write",
    "cut": "truncated inside a record",
    "short": "truncated after a complete record",
    "broken": "damaged",
}


def label(table: Mapping[str, str], value: str) -> str:
    """Return the label for a stored value, or the value itself if ``table`` has none."""
    return table.get(value, value)


def step_label(step_id: str) -> str:
    """Return the label for a step ID such as ``12-join-anew/etcd3``, or the ID itself if its kind is unknown."""
    phase, _, target = step_id.partition("/")
    text = STEP_KINDS.get(phase.partition("-")[2].replace("-", " "))
    if text is None:
        return step_id
    return f"{text} ({target})" if target else text
