"""Start saving a snapshot in the background, after a recovery is verified or before a member is replaced.

etcd streams a snapshot from a single read transaction, so its contents are fixed from the start. Other services can
therefore restart while it is being written.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.runtime.polling import wait_until
from requorum.base.shell.shellwords import BACKGROUND, Line, line
from requorum.hosts.parallel import Task
from requorum.hosts.system import files, waiting
from requorum.plans.model import Plan
from requorum.runs.support.context import Context, save_snapshot
from requorum.runs.support.manual_commands import etcdctl_argv, work_path
from requorum.runs.support.step_type import StepType
from requorum.survey.member.endpoint import Denied

FIRST_BYTE_SECONDS = 60.0
UNWRITABLE_MESSAGES = ("no space left on device", "read-only file system", "disk quota exceeded")
"""The disk errors that do not fail a recovery if they occur while its final snapshot is being saved.

Any other snapshot error may mean that the cluster is unhealthy.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotStarted:
    """The path to which the background snapshot is being written."""

    path: str


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    return (
        line(
            *etcdctl_argv((plan.speaker,)),
            "snapshot",
            "save",
            work_path(plan, plan.speaker, snapshot_name(plan)),
            BACKGROUND,
        ),
    )


def snapshot_name(plan: Plan) -> str:
    """Return the file name of the run's snapshot, which is taken before a replacement or after a recovery."""
    return "before.db" if plan.kind == "replace member" else "proven.db"


def do(context: Context, _: None) -> SnapshotStarted:
    """Start saving a snapshot to the work directory of a running member, and return once data begins to arrive."""
    path, host = snapshot_path(context), context.host(context.plan.speaker)
    is_first_attempt = context.fresh and not context.snapshot_tasks
    if not is_first_attempt and host.call(files.check_exists, path):
        return SnapshotStarted(path=str(path))
    task = Task(lambda: save_snapshot(context, context.plan.speaker, path))
    context.snapshot_tasks.append(task)
    if not wait_until(lambda: task.wait(0) or _has_data(context, path), FIRST_BYTE_SECONDS, 0):
        reasons = [reason for member in context.plan.started if (reason := context.down_reason(member.config))]
        message = f"{context.plan.speaker.name} sent no snapshot data within {FIRST_BYTE_SECONDS:.0f} s"
        raise RequorumError("; ".join([message, *reasons]))
    if task.wait(0):
        finish_saving(context, task.result)
    return SnapshotStarted(path=str(path))


def finish_saving(context: Context, result: Callable[[], None]) -> str:
    """Call ``result`` to finish saving the snapshot, and return an empty string on success.

    A recovery can continue if access is denied or the disk is full or read-only, so these errors are returned as text.
    Other errors are raised. A member replacement needs the snapshot before it changes anything, so it raises every
    error.
    """
    try:
        result()
    except RequorumError as err:
        harmless = isinstance(err, Denied) or any(phrase in err.message.lower() for phrase in UNWRITABLE_MESSAGES)
        if context.plan.kind == "replace member" or not harmless:
            raise
        return err.message
    return ""


def _has_data(context: Context, path: Path) -> bool:
    paths = [path.with_name(f"{path.name}.part"), path]
    return context.host(context.plan.speaker).call(waiting.wait_for_data, paths, waiting.TURN_SECONDS)


def snapshot_path(context: Context) -> Path:
    return context.work_dir(context.plan.speaker) / snapshot_name(context.plan)


STEP = StepType(
    kind="save snapshot",
    description="starts saving a point-in-time snapshot on the host of a running member",
    runbook_lines=runbook_lines,
    do=do,
    result=SnapshotStarted,
)
