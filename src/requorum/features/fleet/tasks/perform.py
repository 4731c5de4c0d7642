"""Run one task in this process, and record its result. Both engines run their tasks through this module."""

import contextlib
import importlib
import os
import traceback
from collections.abc import Callable
from dataclasses import replace

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.reports import ClusterResult, Operation
from requorum.operations.hosts import HostSelection

_Runner = Callable[[Task, Records, HostSelection, Callable[[str], None], Callable[[], bool]], ClusterResult]
_LATE_IMPORTS: dict[Operation, tuple[str, ...]] = {
    "check": ("survey.member.tls",),
    "survey": ("survey.member.tls", "features.backups.reading.stored"),
    "backup": tuple(
        f"features.backups.commands.{name}" for name in ("encryption_keys", "host_files", "prune", "trial_restore")
    ),
}
"""The modules that each operation imports only while it runs."""


def preload(operation: Operation) -> None:
    """Import an operation's modules, so that forked workers share them. No thread is started."""
    _runner(operation)
    for module in _LATE_IMPORTS.get(operation, ()):
        importlib.import_module(f"requorum.{module}")


def perform(
    task: Task, records: Records, where: HostSelection, working: Callable[[str], None], interrupted: Callable[[], bool]
) -> ClusterResult:
    """Run a task, unless its batch has already completed it. Errors are returned as results.

    ``where`` holds the connection options. The task runs even if its result cannot be saved.
    """
    running = results.of_task(task, "running", errors.DONE, f"the {task.operation} task is running")
    with contextlib.suppress(RequorumError):  # a lasting failure is reported with the final result
        stored = results.load(records, task.operation, task.cluster.name)
        if stored and results.completes(stored, task.batch) and _same_plan(stored, task):
            return stored
        results.store(records, running)
    where = replace(
        where,
        inventory_path=task.cluster.inventory,
        cluster=task.cluster.select,
        hosts="",
        typed=True,
        wait=task.wait,
        accept=None,
        tell=working,
        mention_others=False,
    )
    try:
        _require_inventory(task)
        result = _runner(task.operation)(task, records, where, working, interrupted)
    except RequorumError as err:
        result = results.from_error(task, err)
    except OSError as err:
        result = results.crashed(task, str(err))
    except Exception as err:
        result = _bug(task, err)
    return results.try_to_store(records, replace(result, started=running.started))


def _require_inventory(task: Task) -> None:
    """Raise UsageError if the inventory is missing. The usual hint names an option that fleet commands lack."""
    if not os.path.exists(task.cluster.inventory):
        hint = f"put the file back, or correct the `inventory` of {task.cluster.name} in the fleet file"
        raise errors.UsageError(f"{task.cluster.inventory}: No such file or directory", hint=hint)


def _runner(operation: Operation) -> _Runner:
    run: _Runner = importlib.import_module(f"requorum.features.fleet.tasks.{operation}").run
    return run


def _same_plan(result: ClusterResult, task: Task) -> bool:
    return not (result.approval and task.approval) or result.approval.digest == task.approval.digest


def _bug(task: Task, err: Exception) -> ClusterResult:
    """Put the traceback in the result, because a bug report file would be deleted with its pod."""
    result = results.crashed(task, f"this is a bug in requorum: {traceback.format_exception_only(err)[-1].strip()}")
    frames = traceback.extract_tb(err.__traceback__)[-results.MAX_DETAILS :]
    details = tuple(f"{frame.filename}:{frame.lineno} in {frame.name}" for frame in frames)
    return replace(result, code="bug", exit_code=errors.BUG, details=details)
