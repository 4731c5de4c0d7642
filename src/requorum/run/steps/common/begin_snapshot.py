"""As soon as the proof has passed: a snapshot of what was proven.

What it holds is settled when it begins: etcd sends what one read transaction sees. So the rest may come back while it is
still being written.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from requorum.errors import RequorumError
from requorum.etcdfiles import datadir
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import seconds_for
from requorum.procedures.model import Plan
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import below, ctl
from requorum.run.support.step_type import StepType
from requorum.shellwords import BACKGROUND, Line, line
from requorum.survey.member.endpoint import Denied

BEGIN_SECONDS = 60.0
NO_ROOM = ("no space left on device", "read-only file system", "disk quota exceeded")
"""Of what a proven cluster does without its snapshot: everything else may say that it is not well any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Begun:
    """Where the snapshot will be, where there is room for one."""

    path: str


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    return (line(*ctl((plan.speaker,)), "snapshot", "save", below(plan, plan.speaker, name_of(plan)), BACKGROUND),)


def name_of(plan: Plan) -> str:
    """The file of the snapshot that a run takes: of what it proved, or before it changed anything."""
    return "before.db" if plan.kind == "replace member" else "proven.db"


def do(context: Context, _: None) -> Begun:
    """Begin it, on the host of a member that runs, in this run's folder there; returns once bytes arrive."""
    path, host = path_of(context), context.host(context.plan.speaker)
    if host.call(files.there, path):
        return Begun(path=str(path))
    pool = ThreadPoolExecutor(max_workers=1)
    saving = pool.submit(save, context, path)
    pool.shutdown(wait=False)
    context.saving.append(saving)
    deadline = time.monotonic() + BEGIN_SECONDS
    while not saving.done() and not _begun(context, path):
        if time.monotonic() > deadline:
            why = [reason for member in context.plan.started if (reason := context.dead(member.config))]
            raise RequorumError(
                f"{context.plan.speaker.name} has sent nothing of a snapshot in {BEGIN_SECONDS:.0f} s"
                + "".join(f"; {reason}" for reason in why)
            )
        time.sleep(0.02)
    if saving.done():
        ended(context, saving.result)
    return Begun(path=str(path))


def ended(context: Context, result: Callable[[], None]) -> str:
    """Why space or access is lacking for a snapshot: the recovery does not hang on it. Empty where it was saved; raises
    RequorumError where anything else is wrong, or where it was to be saved before anything is changed."""
    try:
        result()
    except RequorumError as err:
        harmless = isinstance(err, Denied) or any(words in err.message.lower() for words in NO_ROOM)
        if context.plan.kind == "replace member" or not harmless:
            raise
        return err.message
    return ""


def _begun(context: Context, path: Path) -> bool:
    host = context.host(context.plan.speaker)
    return host.call(files.size_if_there, path.with_name(f"{path.name}.part")) > 0 or host.call(files.there, path)


def path_of(context: Context) -> Path:
    return context.work(context.plan.speaker) / name_of(context.plan)


def save(context: Context, path: Path) -> None:
    """etcdctl writes ``PATH.part``, fsyncs it and renames it."""
    member = context.plan.speaker
    host = context.host(member)
    limit = seconds_for(host.call(files.size_of, datadir.layout_of(member.place.data_dir).db))
    try:
        context.asked_of(member).text(["snapshot", "save", str(path)], limit)
    except commands.ProgramError as err:
        raise RequorumError(f"{member.name}: a snapshot could not be saved: {err}") from err


STEP = StepType(
    kind="save snapshot",
    does="begins to save a snapshot on the host of a member that runs; what it holds is settled then",
    by_hand=by_hand,
    do=do,
    result=Begun,
)
