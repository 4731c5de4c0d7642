"""Carry a plan out: phase by phase, the steps of a phase at the same time, each journaled before and after.

A phase ends at a barrier: when one of its steps fails, the others are let finish, and nothing of the next phase begins.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Protocol, TypeVar

import msgspec

from requorum.errors import Locked, Refused, RequorumError, StoppedMidway, Unreachable
from requorum.hosts.parallel import in_background, parallel_map
from requorum.hosts.rpc.client import Lost
from requorum.hosts.system import commands, files, net
from requorum.procedures import configuration
from requorum.procedures.model import Phase, PlanMember, Step, host_of, target_of
from requorum.proof.prove import Proof
from requorum.run.engine import hints as engine_hints
from requorum.run.engine import registry, runbook, staging
from requorum.run.state import journal as journals
from requorum.run.state import lock
from requorum.run.state.journal import Journal
from requorum.run.steps.common import start, stop_services, verify
from requorum.run.support.context import Context

LOOKS = 3
"""So many times a step is looked at again whose connection dropped: its outcome is unknown until then."""
INTERRUPT_SECONDS = 0.2
MAX_PARALLEL_STEPS = 40


T = TypeVar("T")


class Progress(Protocol):
    """Who is told how a run goes on."""

    def phase(self, number: int, of: int, title: str) -> None:
        """A phase begins."""

    def step(self, step: Step, state: str, detail: str) -> None:
        """A step began, is done, or failed."""


def execute(context: Context, progress: Progress, until: str = "") -> Proof | None:
    """Run all steps that are not done yet, or those up to the kind ``until``; returns the proof, if that is one of them. Raises
    one RequorumError at the first barrier not passed."""
    journal, number = context.journal, 0
    context = replace(context, data_moved=registry.data_moved(journal))
    while number < len(context.plan.phases):  # the last look may put others in the place of those behind it
        phase = context.plan.phases[number]
        number += 1
        steps = [step for step in phase.steps if _wanted(step, context)]
        if not steps:
            continue
        if context.interrupted():
            raise interruption(journal)
        progress.phase(number, len(context.plan.phases), phase.title)
        with _interruptible(context):
            failures = _keep_stopped(context, phase) or _phase(context, steps, progress)
        if failures and context.interrupted():
            raise interruption(journal)
        if failures:
            raise _stopped(context, phase, failures)
        if phase.steps[0].kind == "lock":
            journal.reserve()
            for host, why in context.leaving.items():
                journal.write(journals.LEFT_OUT, host=host, why=why)
        if phase.steps[0].kind == until:
            return None
    journal.write(journals.FINISHED)
    return verify.STEP.of(journal)


@contextlib.contextmanager
def _interruptible(context: Context) -> Iterator[None]:
    """While the block runs, answer an interrupt by ending the programs that the run waits for, here and on the hosts.

    This is safe because every step can be killed at any point and repeated.
    """
    finished = threading.Event()

    def watch() -> None:
        while not finished.wait(INTERRUPT_SECONDS):
            # After the deadline, the running programs belong to the emergency stop.
            if context.interrupted() and time.monotonic() < context.deadline:
                parallel_map(partial(_end_programs, context), context.members)

    with in_background(watch) as watcher:
        try:
            yield
        finally:
            finished.set()
    watcher.result()


def _end_programs(context: Context, member: PlanMember) -> None:
    with contextlib.suppress(RequorumError, OSError):
        context.host(member).call(commands.end_all)


def interruption(journal: Journal) -> StoppedMidway:
    """What a Ctrl-C comes to."""
    return StoppedMidway("interrupted", changed=engine_hints.changed(journal), hint=engine_hints.hint(journal))


def _wanted(step: Step, context: Context) -> bool:
    """Whether a step is to be done: it is not yet, or it is done again in a run that is resumed."""
    again = registry.of(step).again
    if host_of(context.plan, step) in context.journal.left_out:
        return False
    if step.kind == "look again" and staging.outlives_builder(context.journal, context.journal.left_out):
        return False
    return (
        step.id not in context.journal.done
        or staging.is_stale(context.journal, step)
        or again == "always"
        or (again == "until data is moved" and not context.data_moved)
    )


def _phase(context: Context, steps: list[Step], progress: Progress) -> list[tuple[Step, Exception]]:
    """Run the steps of one phase, wait for all that began, and return the failures in the order of their occurrence."""
    failures: list[tuple[Step, Exception]] = []
    journal_lock, progress_lock = threading.Lock(), threading.Lock()

    def report(step: Step, state: str, detail: str) -> None:
        with progress_lock:
            progress.step(step, state, detail)

    def run(step: Step) -> None:
        kind, target = registry.of(step), target_of(context.plan, step)
        report(step, "begins", kind.waits)
        try:
            _again(context, partial(_check_locks, context, step))
            with journal_lock:
                _write(context, journals.BEGIN, step)
            result = msgspec.to_builtins(_again(context, partial(kind.do, context, target)))
            with journal_lock:
                _write(context, journals.DONE, step, result=result)
        except (RequorumError, OSError) as err:
            failures.append((step, err))
            # The disk may be full or the host gone. The journal then still shows that the step began.
            with contextlib.suppress(OSError, RequorumError), journal_lock:
                code = err.code if isinstance(err, RequorumError) else RequorumError.default_code
                _write(context, journals.FAILED, step, why=str(err), code=code)
            report(step, "failed", str(err))
            return
        report(step, "done", "")

    kind = registry.of(steps[0])
    spacing = start.APART if kind.spaced and configuration.apart(context.plan) else 0

    def run_spaced(position: int) -> None:
        time.sleep(position * spacing)
        run(steps[position])

    if kind.asks:  # only on the main thread does Ctrl-C reach a prompt
        for step in steps:
            run(step)
    elif kind.in_turn:
        for step in steps:
            parallel_map(run, [step])  # in a thread, so that Ctrl-C cannot cut a journal write short
            if failures:
                break
    else:
        parallel_map(run_spaced, range(len(steps)), limit=MAX_PARALLEL_STEPS)
    return failures


def _keep_stopped(context: Context, phase: Phase) -> list[tuple[Step, Exception]]:
    """While data is moved nothing may write to etcd: what was stopped for that is looked at again, because a person or a tool may
    have brought it back. From the first start on kubelet may run. Returns the steps that would not do so again, and why."""
    begun = context.begun()
    if not registry.of(phase.steps[0]).moves_data or any(step.kind == "start" for step in begun):
        return []

    def fault(step: Step) -> Exception | None:
        try:
            _again(context, partial(stop_services.keep_stopped, context, context.plan.host(step.host)))
        except (RequorumError, OSError) as err:
            return err
        return None

    stopped = [step for step in begun if step.kind == "stop services" and step.host not in context.journal.left_out]
    return [(step, err) for step, err in zip(stopped, parallel_map(fault, stopped), strict=True) if err]


def _check_locks(context: Context, step: Step) -> None:
    """Refuse to act once somebody else has taken over what the step acts on."""
    if registry.of(step).unlocked:
        return
    members = [context.plan.member(step.member)] if step.member else context.members
    parallel_map(lambda member: lock.check(context.host(member), member, context.plan.run), members)


def _again(context: Context, act: Callable[[], T]) -> T:
    """Act on a host. Where the connection drops, nobody knows how far it came: every step looks at the disk and does what
    is left (and a line that stands twice in a journal says nothing new), so it is called again, once the host answers and
    what was under way there has ended."""
    for look in range(1, LOOKS + 1):
        try:
            return act()
        except Lost:
            if look == LOOKS or context.interrupted():
                raise
            time.sleep(look)
    raise AssertionError


def _write(context: Context, event: str, step: Step, **more: Any) -> None:
    _again(context, partial(context.journal.write, event, step.id, step.member, here_only=step.kind == "lock", **more))


def _stopped(context: Context, phase: Phase, failures: list[tuple[Step, Exception]]) -> RequorumError:
    """One error for a phase that did not pass: what happened where, what is and is not changed, how to go on."""
    journal, first = context.journal, failures[0][1]
    sick, explained = (
        engine_hints.sick_hosts(journal.plan, failures),
        isinstance(first, (Refused, StoppedMidway, Locked)),
    )
    silent = {} if explained else _silent_hosts(context, sick)
    gone = [*sick, *silent]
    if phase.steps[0].kind == "lock":
        _release_own(context)
        if not engine_hints.has_changed(journal) or isinstance(first, Locked):
            return _not_locked(context, *failures[0], gone, silent)
    if isinstance(first, (Refused, StoppedMidway, Locked)):
        return first
    what = "; ".join(
        f"{step.who or 'the cluster'}: {text_of(err).removeprefix(f'{step.who}: ')}" for step, err in failures
    )
    what = "; ".join([what, *silent.values()])
    hints = dict.fromkeys(err.hint for _, err in failures if isinstance(err, RequorumError) and err.hint)
    return StoppedMidway(
        f"stopped in '{phase.title}': {what}",
        changed=f"{engine_hints.changed(journal)}\nWhat is left, by hand: {_rest(journal)}",
        hint="; ".join(
            [*hints, engine_hints.hint(journal, gone, engine_hints.unwritable_hosts(journal.plan, failures))]
        ),
    )


def _silent_hosts(context: Context, known: Sequence[str]) -> dict[str, str]:
    """Return the other hosts that do not answer, and why. A step can fail because of a host that it never called."""

    def why(name: str) -> str:
        try:
            context.connections[name].call(net.clock)
        except Unreachable as err:
            return err.message
        except (RequorumError, OSError):
            pass  # it answers, which is all that is asked here
        return ""

    if context.plan.power.force:
        return {}  # a forced shutdown has no time for this
    hosts = dict.fromkeys([*(member.host for member in context.members), *(host.name for host in context.plan.hosts)])
    names = [name for name in hosts if name not in known and name not in context.journal.left_out]
    return {name: reason for name, reason in zip(names, parallel_map(why, names), strict=True) if reason}


def _rest(journal: Journal) -> str:
    """The path of a file with the steps that are left; the steps themselves where no file can be written."""
    path, text = journal.folder / "runbook.txt", "\n".join(runbook.rest_as_text(journal.plan, tuple(journal.done)))
    shown = "".join(char if char.isprintable() or char == "\n" else "\ufffd" for char in text)  # cat would obey a host
    try:
        files.write_durably(path, f"{shown}\n".encode())
    except OSError:
        return f"\n{text}"
    return f"{path} (resume --runbook prints it)"


def _not_locked(context: Context, step: Step, err: Exception, gone: list[str], silent: dict[str, str]) -> RequorumError:
    """Why a run that has changed nothing yet cannot begin, or go on."""
    if isinstance(err, Unreachable):
        way_out = (
            engine_hints.hint_unbegun(context.plan, gone) if context.fresh else engine_hints.hint(context.journal, gone)
        )
        hint = "; ".join(part for part in (err.hint, way_out) if part)
        return Unreachable(
            "; ".join([err.message, *silent.values()]), changed=err.changed or "nothing was changed", hint=hint
        )
    if isinstance(err, RequorumError):
        return err
    writable = "its folder must be writable by this user, and have room"
    host = [host_of(context.plan, step)]
    way_out = "" if context.fresh else f"; {engine_hints.hint(context.journal, host, host)}"
    return RequorumError(
        f"{step.who} could not be locked: {text_of(err)}", changed="nothing was changed", hint=f"{writable}{way_out}"
    )


def text_of(err: Exception) -> str:
    if isinstance(err, RequorumError):
        return err.message
    if isinstance(err, OSError):
        return f"{err.filename or ''}: {err.strerror or err}".lstrip(": ")
    return str(err)


def _release_own(context: Context) -> None:
    """Give back the locks of a run that could not lock all its members."""
    if context.fresh and context.journal.begun <= {step.id for step in context.plan.phases[0].steps}:
        for member in context.plan.members:
            with contextlib.suppress(RequorumError, OSError):
                lock.release(context.host(member), member, context.plan.run)
                context.host(member).call(files.remove_made, context.work(member))
        files.remove_made(context.journal.folder)  # nothing was done: there is nothing to resume
