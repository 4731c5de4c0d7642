"""Cordon and uncordon many nodes concurrently."""

import json
import math
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from requorum.hosts.parallel import parallel_map, process_limit
from requorum.hosts.system import commands
from requorum.kubernetes import nodes
from requorum.kubernetes.kubectl import Kubectl
from requorum.kubernetes.objects import MANAGER, Object

PROCESSES = 8
"""The number of parallel kubectl processes.

It is below sshd's default limit of ten sessions per connection, because each process needs its own session on a host
without Python.
"""
MIN_BATCH = 20
MAX_BATCH = 250
"""The maximum number of nodes per kubectl call.

A batch is passed as one argument, which Linux limits to 128 KiB. A full batch with the longest node names takes 80 kB.
"""
ATTEMPTS = 3
_OWNER = {
    "manager": MANAGER,
    "operation": "Update",
    "apiVersion": "v1",
    "fieldsType": "FieldsV1",
    "fieldsV1": {"f:spec": {"f:unschedulable": {}}},
}


def set_cordoned(
    kubectl: Kubectl, targets: Sequence[Object], *, cordon: bool, before_batch: Callable[[], object] = str
) -> None:
    """Cordon or uncordon nodes, with control-plane nodes last. Raises RequorumError on failure.

    Rejected patches are retried, and nodes that were deleted in the meantime are skipped. ``before_batch`` is called
    before each batch and can raise to stop the work.
    """
    stopped = threading.Event()
    rejections: list[commands.ProgramError] = []

    def send(batch: tuple[list[str], str]) -> None:
        try:
            if not stopped.is_set():
                before_batch()
                kubectl.patch_nodes(*batch)
        except commands.ExitedNonZero as err:
            rejections.append(err)
        except BaseException:
            stopped.set()  # every further batch would wait for the same timeout
            raise

    with kubectl.translate_errors():
        for _ in range(ATTEMPTS):
            rejections.clear()
            for control_plane in (False, True):
                group = [node for node in targets if node.control_plane == control_plane]
                parallel_map(send, _batches(group, cordon=cordon), limit=process_limit(PROCESSES))
            if not rejections:
                return
            names = {node.name for node in targets}
            targets = [
                node for node in nodes.list_nodes(kubectl) if node.name in names and node.spec.unschedulable != cordon
            ]
        if targets:
            raise rejections[0]


def _batches(targets: Sequence[Object], *, cordon: bool) -> Iterator[tuple[list[str], str]]:
    """Yield ``(node names, patch)`` for each batch of nodes.

    The batch size is chosen to spread the work evenly over the kubectl processes.
    """
    rounds = max(math.ceil(len(targets) / (PROCESSES * MAX_BATCH)), 1)
    size = max(math.ceil(len(targets) / (PROCESSES * rounds)), MIN_BATCH)
    for tracked in (True, False):
        patch: dict[str, Any] = {"spec": {"unschedulable": cordon}}
        if cordon and not tracked:
            # The API server records no owner on an object without managedFields, unless the request supplies one.
            patch["metadata"] = {"managedFields": [_OWNER]}
        names = [node.name for node in targets if bool(node.metadata.managed_fields) == tracked]
        for start in range(0, len(names), size):
            yield names[start : start + size], json.dumps(patch)
