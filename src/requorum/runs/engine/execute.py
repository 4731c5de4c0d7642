"""Execute a plan phase by phase, writing to the journal before and after each step.

The steps of a phase normally run in parallel. If one fails, the others finish, and the next phase does not start.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Protocol, TypeVar

import msgspec

from requorum.base.errors import Locked, Refused, RequorumError, StoppedMidway, Unreachable
from requorum.base.messages.hint import Hint, join_hints
from requorum.hosts import batching
from requorum.hosts.parallel import Task, in_background, parallel_map
from requorum.hosts.rpc.client import ConnectionLost
from requorum.hosts.system import commands, files, net
from requorum.plans import configuration
from requorum.plans.model import Phase, PlanMember, Step, host_of, target_of
from requorum.runs.engine import corrections, outage_check, registry, runbook, staging
from requorum.runs.engine import hints as engine_hints
from requorum.runs.state import journal as journals
from requorum.runs.state import lock
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import fence, start, stop_services, verify
from requorum.runs.support import stored_sources
from requorum.runs.support.context import Context
from requorum.runs.verify.prove import Proof

MAX_ATTEMPTS = 3
"""Maximum number of attempts at an action if the connection keeps dropping."""
INTERRUPT_POLL_SECONDS = 0.2
MAX_PARALLEL_STEPS = 40


T = TypeVar("T")


class Progress(Protocol):
    """A receiver of progress events from a run."""

    def phase(self, number: int, of: int, title: str) -> None:
        """Report the start of a phase."""

    def step(self, step: Step, state: str, detail: str) -> None:
        """Report that a step has started, finished, failed or been undone."""


def execute(context: Context, progress: Progress, until: str = "") -> Proof | None:
    """Run the remaining steps, and return the cluster verification result, if there is one.

    If ``until`` names a step kind, stop after the phase with steps of that kind and return None. If a phase fails, its
    failures are raised as a single RequorumError.
    """
    try:
        return _execute(context, progress, until)
    except RequorumError:
        context.journal.copies.flush()  # a resume from another machine must find the steps that were done
        raise


def _execute(context: Context, progress: Progress, until: str) -> Proof | None:
    journal, number, held = context.journal, 0, set[str]()
    context = replace(context, data_moved=registry.data_moved(journal))
    while number < len(context.plan.phases):  # the re-survey may replace the phases after it
        phase = context.plan.phases[number]
        number += 1
        steps = [step for step in phase.steps if _should_run(step, context)]
        if not steps:
            continue
        if context.interrupted():
            raise interrupted_error(journal)
        if outage_check.is_due(journal, steps[0]):
            _check_before_outage(context, phase, progress)
        progress.phase(number, len(context.plan.phases), phase.title)
        with _interruptible(context):
            with in_background(partial(_find_held_locks, context, steps)) as held_locks:
                failures = _keep_stopped(context, phase)
            failures = failures or _run_phase(context, steps, progress, held_locks.result())
        if failures and context.interrupted():
            raise interrupted_error(journal)
        if failures:
            raise _phase_error(context, phase, failures)
        if phase.steps[0].kind == "lock":
            journal.reserve()
            for host, reason in context.newly_left_out.items():
                journal.write(journals.LEFT_OUT, host=host, why=reason)
            if not (context.fresh or context.plan.switches):
                _retry_on_disconnect(context, partial(corrections.adopt, context))
        if not context.data_moved and (needed := stored_sources.backups_of(context.plan)) != held:
            stored_sources.hold(context)  # once the run has its locks, and if the re-survey changes its source
            held = needed
        if phase.steps[0].kind == until:
            journal.copies.flush()
            return None
    stored_sources.release(context)
    journal.write(journals.FINISHED)
    return verify.STEP.result_in(journal)


@contextlib.contextmanager
def _interruptible(context: Context) -> Iterator[None]:
    """While the block runs, handle an interrupt by terminating the run's local and remote subprocesses.

    This is safe because every step can be killed at any point and repeated.
    """
    finished = threading.Event()

    def watch() -> None:
        while not finished.wait(INTERRUPT_POLL_SECONDS):
            # After the deadline, any subprocesses belong to the emergency stop.
            if context.interrupted() and time.monotonic() < context.deadline:
                parallel_map(partial(_terminate_subprocesses, context), context.members)

    watcher = Task(watch, daemon=True)
    try:
        yield
    finally:
        finished.set()
    watcher.result()


def _terminate_subprocesses(context: Context, member: PlanMember) -> None:
    with contextlib.suppress(RequorumError, OSError):
        context.host(member).call(commands.kill_all)


def interrupted_error(journal: Journal) -> StoppedMidway:
    """Return the error for a run that was interrupted with Ctrl-C."""
    return StoppedMidway("interrupted", changed=engine_hints.describe_changes(journal), hint=engine_hints.hint(journal))


def _should_run(step: Step, context: Context) -> bool:
    """Return whether a step must run, either because it has not completed or because a resume repeats it."""
    repeat = registry.type_of(step).repeat
    if host_of(context.plan, step) in context.journal.left_out:
        return False
    if step.kind == "look again" and staging.source_is_final(context.journal):
        return False
    return (
        step.id not in context.journal.done
        or (step.kind == "fence" and fence.was_removed(context, context.plan.member(step.member)))
        or staging.is_stale(context.journal, step)
        or repeat == "always"
        or (repeat == "until data is moved" and not context.data_moved)
    )


def _run_phase(
    context: Context, steps: list[Step], progress: Progress, checked: Collection[str]
) -> list[tuple[Step, Exception]]:
    """Run the steps of one phase, wait for all started steps, and return the failures in the order they occurred.

    The locks of the members in ``checked`` were found intact a moment ago.
    """
    failures: list[tuple[Step, Exception]] = []
    progress_lock = threading.Lock()
    aborted = threading.Event()

    def report(step: Step, state: str, detail: str) -> None:
        with progress_lock:
            progress.step(step, state, detail)

    def run(step: Step) -> None:
        report(step, "begins", registry.type_of(step).wait_note)
        try:
            action = _begin(context, step, checked)
            if aborted.is_set():
                return
            result = msgspec.to_builtins(_retry_on_disconnect(context, action))
            _write(context, journals.DONE, step, wait=False, result=result)
        except (RequorumError, OSError) as err:
            failures.append((step, err))
            # The disk may be full or the host unreachable. The journal still shows that the step started.
            with contextlib.suppress(OSError, RequorumError):
                code = err.code if isinstance(err, RequorumError) else RequorumError.default_code
                _write(context, journals.FAILED, step, why=str(err), code=code)
            # An interrupt kills the step's programs, and the resulting error would blame the host.
            report(step, "failed", "interrupted" if context.interrupted() else str(err))
            return
        report(step, "done", "")

    step_type = registry.type_of(steps[0])
    spacing = start.STAGGER_SECONDS if step_type.staggered and configuration.needs_staggered_start(context.plan) else 0

    # A leader that is stopped together with its followers wastes time on transferring its leadership to them.
    sequential = step_type.sequential or (step_type.kind == "fence" and context.plan.stops_live_cluster)

    def run_spaced(position: int) -> None:
        if not aborted.wait(position * spacing):
            run(steps[position])

    try:
        if step_type.interactive:  # Ctrl-C reaches a prompt only on the main thread
            for step in steps:
                run(step)
        elif sequential:
            for step in steps:
                parallel_map(run, [step], abandon=True)  # in a thread, so that Ctrl-C cannot tear a journal write
                if failures:
                    break
        else:
            parallel_map(run_spaced, range(len(steps)), limit=MAX_PARALLEL_STEPS, abandon=True)
    finally:
        aborted.set()  # after a second Ctrl-C, no waiting step may start
    return failures


def _check_before_outage(context: Context, phase: Phase, progress: Progress) -> None:
    """Raise RequorumError if ``phase`` must not stop the cluster. The check is no step, so that older plans get it too."""
    progress.phase(0, 0, outage_check.TITLE)
    failures: list[tuple[Step, Exception]] = []
    with _interruptible(context):
        try:
            _retry_on_disconnect(context, partial(outage_check.require_ready, context))
        except (RequorumError, OSError) as err:
            failures.append((replace(phase.steps[0], member="", host=""), err))
    if context.interrupted():
        raise interrupted_error(context.journal)
    if failures:
        raise _phase_error(context, replace(phase, title=outage_check.TITLE), failures)


def _keep_stopped(context: Context, phase: Phase) -> list[tuple[Step, Exception]]:
    """Before a phase that moves data, stop any Kubernetes services that were restarted and could write to etcd.

    Return a ``(step, error)`` pair for each host whose services could not be stopped. Once a member has been started,
    kubelet is allowed to run, so nothing is stopped.
    """
    begun_steps = context.begun_steps()
    if not registry.type_of(phase.steps[0]).moves_data or any(step.kind == "start" for step in begun_steps):
        return []

    def stop_again(step: Step) -> Exception | None:
        try:
            _retry_on_disconnect(context, partial(stop_services.keep_stopped, context, context.plan.host(step.host)))
        except (RequorumError, OSError) as err:
            return err
        return None

    stopped = [
        step for step in begun_steps if step.kind == "stop services" and step.host not in context.journal.left_out
    ]
    return [(step, err) for step, err in zip(stopped, parallel_map(stop_again, stopped), strict=True) if err]


def _find_held_locks(context: Context, steps: Sequence[Step]) -> set[str]:
    """Before a phase that moves data, return the members whose locks this process still holds."""

    def is_held(member: PlanMember) -> bool:
        try:
            if not batching.has_agent(context.host(member)):
                return False
            lock.check(context.host(member), member, context.plan.run)
        except (RequorumError, OSError):
            return False  # the member's step checks again, and reports it
        return True

    if not registry.type_of(steps[0]).moves_data:
        return set()
    members = [context.plan.member(step.member) for step in steps if step.member]
    return {member.name for member, held in zip(members, parallel_map(is_held, members), strict=True) if held}


def _begin(context: Context, step: Step, checked: Collection[str]) -> Callable[[], object]:
    """Check the locks, journal that a step begins, and return the function that performs it.

    The host of a pipelined step checks its lock and writes its line in the request that has the step. The line of a step
    that moves data changes what a resume checks. So it is written only after a check, and to the local journal first.
    """
    step_type, target = registry.type_of(step), target_of(context.plan, step)
    held, perform = _locks_for(context, step), partial(step_type.do, context, target)
    is_pipelined = step_type.pipelined and isinstance(target, PlanMember) and batching.has_agent(context.host(target))
    if held and step_type.moves_data and not (is_pipelined and step.member in checked):
        _retry_on_disconnect(context, partial(parallel_map, held.check, held.members))
    if not is_pipelined:
        _write(context, journals.BEGIN, step, held=None if step_type.moves_data else held)
        return perform
    member = context.plan.member(step.member)
    begin_on_host = context.journal.begin_with_step(step.id, member, held)

    def begin_and_perform() -> object:
        begin_on_host()
        return perform()

    return partial(batching.pipelined, context.host(member), begin_and_perform)


def _locks_for(context: Context, step: Step) -> journals.HeldLocks | None:
    """Return the locks of the members that a step affects. Another process may have taken one over."""
    if registry.type_of(step).unlocked:
        return None
    run = context.plan.run
    return journals.HeldLocks(
        members=[context.plan.member(step.member)] if step.member else context.members,
        path_of=lock.path_of,
        holder={name: value for name, value in lock.holder_record(run, 0).items() if name != "epoch"},
        check=lambda member: lock.check(context.host(member), member, run),
    )


def _retry_on_disconnect(context: Context, action: Callable[[], T]) -> T:
    """Call ``action``, and retry if the connection to a host drops.

    A dropped connection leaves the outcome unknown. Retrying is safe because every step inspects the disk and does only
    the remaining work, and duplicate journal lines are harmless. Before retrying, wait until the host responds and has
    finished executing the previous call.
    """
    for attempt in range(1, MAX_ATTEMPTS + 1):
        try:
            return action()
        except ConnectionLost:
            if attempt == MAX_ATTEMPTS or context.interrupted():
                raise
            time.sleep(attempt)
    raise AssertionError


def _write(context: Context, event: str, step: Step, **fields: Any) -> None:
    _retry_on_disconnect(
        context, partial(context.journal.write, event, step.id, step.member, local_only=step.kind == "lock", **fields)
    )


def _phase_error(context: Context, phase: Phase, failures: list[tuple[Step, Exception]]) -> RequorumError:
    """Combine the failures of a phase into one error that says what failed, what changed and how to continue."""
    journal, first_error = context.journal, failures[0][1]
    failed_hosts, explained = (
        engine_hints.hosts_at_fault(journal.plan, failures),
        isinstance(first_error, (Refused, StoppedMidway, Locked)),
    )
    unreachable = {} if explained else _unreachable_hosts(context, failed_hosts)
    unavailable = [*failed_hosts, *unreachable]
    if phase.steps[0].kind == "lock":
        _discard_new_run(context)
        if not engine_hints.has_changed(journal) or isinstance(first_error, Locked):
            return _lock_error(context, *failures[0], unavailable, unreachable)
    if isinstance(first_error, (Refused, StoppedMidway, Locked)):
        return first_error
    details = "; ".join(
        f"{step.who or 'the cluster'}: {error_text(err).removeprefix(f'{step.who}: ')}" for step, err in failures
    )
    details = "; ".join([details, *unreachable.values()])
    hints = dict.fromkeys(err.advice for _, err in failures if isinstance(err, RequorumError) and err.advice)
    return StoppedMidway(
        f"the run stopped at '{phase.title}': {details}",
        changed=f"{engine_hints.describe_changes(journal)}\nRunbook for the remaining steps: {_save_remaining_runbook(journal)}",
        hint=join_hints(
            [*hints, engine_hints.hint(journal, unavailable, engine_hints.unwritable_hosts(journal.plan, failures))]
        ),
    )


def _unreachable_hosts(context: Context, known: Sequence[str]) -> dict[str, str]:
    """Probe the hosts that are not in ``known``, and return the connection error of each unreachable one."""

    def probe(name: str) -> str:
        try:
            context.connections[name].call(net.read_clock)
        except Unreachable as err:
            return err.message
        except (RequorumError, OSError):
            pass  # the host responded, so it is reachable
        return ""

    if context.plan.power.force:
        return {}  # a forced shutdown has no time for this
    hosts = dict.fromkeys([*(member.host for member in context.members), *(host.name for host in context.plan.hosts)])
    names = [name for name in hosts if name not in known and name not in context.journal.left_out]
    return {name: reason for name, reason in zip(names, parallel_map(probe, names), strict=True) if reason}


def _save_remaining_runbook(journal: Journal) -> str:
    """Save the remaining steps as a runbook, and return its location for display.

    If the file cannot be written, return the runbook's text instead.
    """
    path, text = (
        journal.directory / "runbook.txt",
        "\n".join(runbook.remaining_lines(journal.plan, tuple(journal.done))),
    )
    # Hosts supply some of the text, and `cat` would pass their escape sequences to the terminal.
    sanitized = "".join(char if char.isprintable() or char == "\n" else "\ufffd" for char in text)
    try:
        files.write_durably(path, f"{sanitized}\n".encode())
    except OSError:
        return f"\n{text}"
    return f"{path} (also printed by `resume --runbook`)"


def _lock_error(
    context: Context, step: Step, err: Exception, unavailable: list[str], unreachable: dict[str, str]
) -> RequorumError:
    """Return the error for a run that could not lock its members."""
    if isinstance(err, Unreachable):
        next_step: str | Hint = (
            engine_hints.hint_before_changes(context.plan, unavailable)
            if context.fresh
            else engine_hints.hint(context.journal, unavailable)
        )
        hint = join_hints([err.advice, next_step])
        return Unreachable(
            "; ".join([err.message, *unreachable.values()]), changed=err.changed or "nothing was changed", hint=hint
        )
    if isinstance(err, RequorumError):
        return err
    writable = "make sure that the member's work directory is writable by this user and has free space"
    host = [host_of(context.plan, step)]
    next_step = "" if context.fresh else Hint("; ", engine_hints.hint(context.journal, host, host))
    return RequorumError(
        f"{step.who} could not be locked: {error_text(err)}",
        changed="nothing was changed",
        hint=writable + next_step,
    )


def error_text(err: Exception) -> str:
    if isinstance(err, RequorumError):
        return err.message
    if isinstance(err, OSError):
        return f"{err.filename or ''}: {err.strerror or err}".lstrip(": ")
    return str(err)


def _discard_new_run(context: Context) -> None:
    """Release the locks and remove the directories of a new run that could not lock all its members."""
    if context.fresh and context.journal.begun <= {step.id for step in context.plan.phases[0].steps}:
        for member in context.plan.members:
            with contextlib.suppress(RequorumError, OSError):
                lock.release(context.host(member), member, context.plan.run)
                context.host(member).call(files.remove_created, context.work_dir(member))
        files.remove_created(context.journal.directory)  # nothing was done, so there is nothing to resume
