"""Offer to end the outage of a restore that has stopped a serving cluster, and cannot continue."""

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from requorum.base.errors import Refused, RequorumError, StoppedMidway
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import suggest
from requorum.hosts import interrupts
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import parallel_map
from requorum.operations.operator import Operator
from requorum.plans.model import stages_early
from requorum.runs.engine import hints, registry, rollback, staging
from requorum.runs.state.journal import Journal
from requorum.runs.support import staged_early
from requorum.runs.support.context import Context

QUESTION = "Start the cluster again now?"


@contextlib.contextmanager
def on_failure(journal: Journal, programs: Binaries | None, operator: Operator, *, take_over: bool) -> Iterator[None]:
    """If the block leaves a cluster stopped on its own data, offer the rollback. The error is raised either way."""
    try:
        yield
    except (Refused, StoppedMidway) as err:
        if not _is_stopped_in_vain(journal) or interrupts.received():
            raise
        if operator.attended and not operator.yes and operator.offer(_situation(journal, err), QUESTION):
            assert journal.connections is not None
            context = Context(
                journal=journal,
                connections=journal.connections,
                local_binaries=programs,
                ask=lambda _: True,
                take_over=take_over,
                tell=operator.tell,
            )
            raise _roll_back(context, operator, err) from err
        if isinstance(err, Refused):
            _lead_with_rollback(journal, err)
        raise


def _is_stopped_in_vain(journal: Journal) -> bool:
    serving = journal.plan.restore and journal.plan.restore.serving
    return bool(serving) and not journal.state and staging.has_stopped(journal) and not registry.data_moved(journal)


def _situation(journal: Journal, err: RequorumError) -> str:
    return (
        f"The run has stopped: {err.message}.\n"
        f"No data has moved. Rolling back run {journal.plan.run} starts etcd and the stopped services on the "
        "cluster's own data. Otherwise they stay stopped, and you can resume the run or roll it back later."
    )


def _lead_with_rollback(journal: Journal, err: Refused) -> None:
    command = suggest("rollback", journal.plan.run)
    if err.advice.commands[:1] != (command,):
        err.hint = join_hints([staged_early.start_again(journal.plan), err.advice], ". Otherwise, ")
    err.leading = (command,)


def _roll_back(context: Context, operator: Operator, cause: RequorumError) -> RequorumError:
    """Roll back the run on this process's connections, which hold its locks. Return ``cause`` for the new state."""
    journal, plan = context.journal, context.plan
    with operator.watch() as watch:
        _, skipped = rollback.roll_back(replace(context, interrupted=watch.interrupted), watch)
    members = [member for member in context.members if member.host not in skipped]
    states = parallel_map(partial(rollback.runs_again, context), members)
    running = [member.name for member, is_running in zip(members, states, strict=True) if is_running]
    state = f"etcd is running again on {', '.join(running)}" if running else "etcd is not running yet"
    if skipped:
        problems = "; ".join(f"{host}: {reason}" for host, reason in skipped.items())
        changed = f"no member's data was changed, and {state}; the rollback is incomplete ({problems})"
        return StoppedMidway(cause.message, changed=changed, hint=hints.hint(journal))
    check = Hint("run ", suggest("check"), " to see whether every member serves; ") if not all(states) else ""
    hint = Hint(check, "run ", plan.fresh_start, " to plan the restore again, or ", suggest("cleanup", plan.run))
    hint = join_hints(
        [hint + " to delete this run's files", staged_early.staged_note(plan) if stages_early(plan) else ""], ". "
    )
    changed = f"the run was rolled back: no member's data was changed, and {state}"
    if isinstance(cause, Refused) or cause.code == "not-confirmed":
        return Refused(cause.message, code=cause.code, changed=changed, hint=hint)
    return RequorumError(cause.message, changed=changed, hint=hint)
