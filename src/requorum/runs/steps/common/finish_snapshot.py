"""Wait for the background snapshot to finish."""

from dataclasses import dataclass
from functools import partial

from requorum.base.shell.shellwords import Line, comment
from requorum.hosts.system import files
from requorum.plans.model import Plan
from requorum.runs.steps.common import begin_snapshot
from requorum.runs.support.context import Context, save_snapshot
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedSnapshot:
    """A snapshot file on a host. ``size`` is in bytes. ``failed`` is the error message if the snapshot was not saved."""

    host: str
    path: str
    size: int
    failed: str = ""


def runbook_lines(_: Plan, __: None) -> tuple[Line, ...]:
    return (comment("wait for the snapshot command to exit with status 0"),)


def do(context: Context, _: None) -> SavedSnapshot:
    """Wait for the background snapshot. If an earlier process started it and the file is missing, save a new one."""
    path, host = begin_snapshot.snapshot_path(context), context.host(context.plan.speaker)
    failed = ""
    if context.snapshot_tasks:
        failed = begin_snapshot.finish_saving(context, context.snapshot_tasks.pop().result)
    elif not host.call(files.check_exists, path):
        failed = begin_snapshot.finish_saving(context, partial(save_snapshot, context, context.plan.speaker, path))
    size = 0 if failed else host.call(files.read_size, str(path))
    return SavedSnapshot(host=context.plan.speaker.host, path=str(path), size=size, failed=failed)


STEP = StepType(
    kind="finish snapshot",
    description="waits for the background snapshot to finish",
    runbook_lines=runbook_lines,
    do=do,
    result=SavedSnapshot,
)
