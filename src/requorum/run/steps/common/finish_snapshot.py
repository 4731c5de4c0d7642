"""Wait for the background snapshot to finish."""

from dataclasses import dataclass
from functools import partial

from requorum.hosts.system import files
from requorum.procedures.model import Plan
from requorum.run.steps.common import begin_snapshot
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment


@dataclass(frozen=True, slots=True, kw_only=True)
class Saved:
    """A snapshot file on a host. ``size`` is in bytes. ``failed`` is the error message if the snapshot was not saved."""

    host: str
    path: str
    size: int
    failed: str = ""


def by_hand(_: Plan, __: None) -> tuple[Line, ...]:
    return (comment("wait for the snapshot command to exit with status 0"),)


def do(context: Context, _: None) -> Saved:
    """Wait for the background snapshot. If an earlier process started it and the file is missing, save a new one."""
    path, host = begin_snapshot.path_of(context), context.host(context.plan.speaker)
    failed = ""
    if context.saving:
        failed = begin_snapshot.ended(context, context.saving.pop().result)
    elif not host.call(files.there, path):
        failed = begin_snapshot.ended(context, partial(begin_snapshot.save, context, path))
    size = 0 if failed else host.call(files.size_of, str(path))
    return Saved(host=context.plan.speaker.host, path=str(path), size=size, failed=failed)


STEP = StepType(
    kind="finish snapshot",
    does="waits for the background snapshot to finish",
    by_hand=by_hand,
    do=do,
    result=Saved,
)
