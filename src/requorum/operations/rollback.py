"""Put everything back as it was before a run, or show what that would do."""

import contextlib
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum import shellwords
from requorum.deployments import kinds
from requorum.deployments.values import BY_HAND
from requorum.errors import Locked, Refused, RequorumError, UsageError
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files, net
from requorum.operations import hosts, recover
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from requorum.procedures.model import PlanMember, trees_of, work_of
from requorum.reports.runs import PartLeft, Refusal, Rollback, RollbackPreview
from requorum.run.engine import hints, rollback_preview, strays, superseded
from requorum.run.engine import rollback as rollback_run
from requorum.run.history import data_extent, run_order, writes
from requorum.run.history.data_extent import Holding
from requorum.run.history.writes import Count
from requorum.run.state import journal as journals
from requorum.run.state import lock
from requorum.run.state.journal import Journal
from requorum.run.support import member_api
from requorum.run.support.context import Context
from requorum.state import state_folder


def roll_back(
    run: str,
    at: HostSelection,
    operator: Operator,
    *,
    discard_writes: int = 0,
    take_over: bool = False,
    without: Sequence[str] = (),
) -> Rollback:
    """Stop what the run started, set its data aside too, and put the old data and configuration back; on each host by itself, but
    for those to be done ``without``. What cannot be done now is in the report, and is done when this is called again.

    ``discard_writes``: the maximum number of writes since the recovery that may go out of service when nobody is asked.
    """
    with recover.opened(run, at, without) as journal, recover.by_state(journal):
        recover.gate_recovery(journal)
        context = _context(journal, at, take_over=take_over)
        current = data_extent.current(context)
        _gate(context, current)
        first = writes.first_revision(context)
        expected = _going_out_of_service(context, first, current)
        name = data_extent.current_name(context.plan, current)
        operator.gate(_question(run, name, expected), name, also=(context.plan.cluster,))
        if operator.yes:
            _gate_writes(journal, expected, discard_writes)
        if expected.writes:
            _record(journal, expected, here_only=True)
        return _carry_out(context, operator, first)


def finish_fenced(run: str, at: HostSelection, operator: Operator) -> bool:
    """Finish a rollback that has begun, but leave etcd fenced where it is rolled back now. The caller asks the operator.

    Returns False, and changes nothing, if a later run has superseded the rest.
    """
    with recover.opened(run, at) as journal, recover.by_state(journal):
        if journal.state != journals.ROLLING_BACK:
            raise UsageError(f"no rollback of run {run} is under way", hint=hints.hint(journal))
        context = replace(_context(journal, at, take_over=False), holder=f"{BY_HAND}{run}")
        try:
            _gate(context, data_extent.current(context))
        except Refused as err:
            if err.code != "run-superseded":
                raise
            return False
        _carry_out(context, operator, writes.first_revision(context))
        return True


def _carry_out(context: Context, operator: Operator, first: int) -> Rollback:
    with operator.watch() as watch:
        context = replace(context, interrupted=watch.interrupted)
        undone, left = rollback_run.roll_back(context, watch)
    return _report(context, first, undone, left)


def dry_run(
    run: str,
    at: HostSelection,
    *,
    discard_writes: int | None = None,
    take_over: bool = False,
    without: Sequence[str] = (),
) -> RollbackPreview:
    """Return what :func:`roll_back` would do, or why it would refuse. Changes nothing and takes no lock.

    ``discard_writes`` is the limit of an unattended rollback, or None if the operator would be asked.
    """
    with _borrowed(run), recover.opened(run, at, without) as journal:
        recover.gate_recovery(journal)
        context = _context(journal, at, take_over=take_over)
        current = data_extent.current(context)
        report = RollbackPreview(run=run, cluster=data_extent.current_name(context.plan, current))
        try:
            _gate(context, current)
            expected = _going_out_of_service(context, writes.first_revision(context), current)
            report = replace(
                report,
                actions=rollback_preview.actions(context),
                set_aside_writes=expected.writes,
                writes_exact=expected.exact,
                left=_parts_left(rollback_run.skipped_hosts(journal)),
                removed=_removed(context),
            )
            if discard_writes is not None:
                _gate_writes(journal, expected, discard_writes)
        except (Refused, Locked, UsageError) as err:
            return replace(report, refusal=Refusal.of(err))
        return report


def writes_since(context: Context) -> int:
    """Return how many writes the run's members have accepted, or -1 if none of them shows it."""
    return writes.in_service(context, writes.first_revision(context), data_extent.current(context)).writes


@contextlib.contextmanager
def _borrowed(run: str) -> Iterator[None]:
    """Forget a plan that was only fetched from the hosts to be read, unless another command has begun to use it."""
    folder = state_folder() / "runs" / run
    fetched = journals.is_run_name(run) and not folder.exists()
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            if fetched and not (folder / "journal.jsonl").stat().st_size:
                shutil.rmtree(folder)


def _context(journal: Journal, at: HostSelection, *, take_over: bool) -> Context:
    assert journal.connections is not None
    return Context(
        journal=journal,
        connections=journal.connections,
        programs=hosts.programs_of_plan(journal.plan, at),
        ask=lambda _: True,
        take_over=take_over,
    )


def _gate(context: Context, current: Sequence[Holding]) -> None:
    """Raise whatever refuses the rollback, whoever confirms it."""
    journal, run = context.journal, context.plan.run
    if journal.state == journals.ROLLED_BACK:
        raise UsageError(f"run {run} was rolled back already", hint=hints.hint(journal))
    found = superseded.by_run(context, run_order.later_runs(journal))
    if found is None:
        _gate_locks(context)  # a later run that has not finished explains other cluster ids, too
        found = superseded.by_data(context, current)
    if found is not None:
        raise superseded.refusal(run, found)
    _gate_lost_journal(context)
    if any(step.kind == "add learner" for step in context.begun()):
        member_api.require_root(context)
    rollback_run.gate(context)


def _gate_locks(context: Context) -> None:
    for member in rollback_run.open_members(context.journal):
        try:
            if member.host not in context.journal.absent:
                host, run = context.host(member), context.plan.run
                lock.gate_take(host, member, run, take_over=context.take_over, command="rollback")
        except Locked:
            raise
        except data_extent.UNREADABLE:
            continue  # the rollback skips this host, and reports why


def _gate_lost_journal(context: Context) -> None:
    """A journal that says nothing, although the disks show that the run did something, is not believed."""
    journal, run = context.journal, context.plan.run
    if journal.begun:
        return
    for member in data_extent.reachable(context):
        work = Path(work_of(member, run))
        host = context.host(member)
        fenced = kinds.of(member.deployment).fenced_by(host, member.deployment) == run
        kept = [tree for name in ("old", "copy") for tree, _ in trees_of(member, run, name)]
        if fenced or any(host.call(files.there, Path(tree)) for tree in kept):
            raise UsageError(
                f"the journal of run {run} is lost, here and on {member.name}: what it did cannot be told",
                hint=f"the old data of {member.name} is in {work}; put it back by hand",
            )


def _going_out_of_service(context: Context, first: int, current: Sequence[Holding]) -> Count:
    """A rollback that is being continued may have moved the data already, and then its own record counts."""
    journal = context.journal
    if journal.state != journals.ROLLING_BACK:
        return writes.in_service(context, first, current)
    pending = rollback_run.open_members(journal)
    counted = writes.in_service(context, first, [held for held in current if held.member in pending])
    return counted if counted.writes > journal.discarded else Count(writes=journal.discarded)


def _question(run: str, cluster: str, expected: Count) -> str:
    text = f"Rolling back run {run} of {cluster}: what it started is stopped and set aside, the old data returns."
    return f"{text}\nThis takes {expected} since the recovery out of service." if expected.writes else text


def _gate_writes(journal: Journal, expected: Count, allowed: int) -> None:
    if journal.state == journals.ROLLING_BACK:
        return  # the operator agreed when the rollback began
    if expected.writes > allowed or (expected.writes == writes.UNKNOWN and not allowed):
        raise Refused(
            f"a rollback would take {expected} since the recovery out of service",
            code="writes-since-recovery",
            changed="nothing was changed",
            hint=f"if that is meant: --discard-writes {max(expected.writes, 1)} (they stay in the set-aside data)",
        )


def _record(journal: Journal, counted: Count, *, here_only: bool = False) -> None:
    with contextlib.suppress(RequorumError):  # only for the record: no rollback depends on it
        journal.write(journals.DISCARDING, here_only=here_only, writes=counted.writes)


def _report(context: Context, first: int, undone: int, left: dict[str, str]) -> Rollback:
    """Count again in the data that was set aside: clients may have written since the question."""
    journal = context.journal
    members = [member for member in data_extent.reachable(context) if member.host not in left]
    served = writes.may_have_served(context)
    aside = data_extent.kept(context, data_extent.ROLLED_BACK, members) if served else []
    counted = writes.set_aside(context, first, aside)
    if left and journal.discarded > max(counted.writes, 0):  # the newest data is on a host that was skipped
        counted = Count(writes=journal.discarded, exact=False)
    if counted.writes or journal.discarded:
        _record(journal, counted)
    running = parallel_map(partial(_is_running, context), members)
    held = [member for member in members if left and _is_held(context, member)]
    return Rollback(
        run=context.plan.run,
        undone=undone,
        set_aside_writes=max(counted.writes, 0),
        writes_exact=counted.exact,
        left=_parts_left(left),
        removed=_removed(context),
        set_aside=data_extent.locations(context, (data_extent.ROLLED_BACK,), members) if served else (),
        bring_back=f"requorum rollback {context.plan.run} --undo" if counted.writes else "",
        running=tuple(member.name for member, runs in zip(members, running, strict=True) if runs),
        stopped=tuple(member.name for member, runs in zip(members, running, strict=True) if runs is False),
        fenced_by_hand=tuple(member.name for member in members if _has_manual_fence(context, member)),
        restart_clients=served and context.plan.auth_enabled,
        held=tuple(member.name for member in held),
        go_on=_recovery_without(journal, left) if 2 * len(held) > len(context.plan.members) else "",
    )


def _has_manual_fence(context: Context, member: PlanMember) -> bool:
    """Return whether a member has the fence that ``requorum fence`` had set before the run."""
    before = member.deployment.fenced_by
    if not before.startswith(BY_HAND):
        return False
    try:
        return kinds.of(member.deployment).fenced_by(context.host(member), member.deployment) == before
    except data_extent.UNREADABLE:
        return False


def _is_held(context: Context, member: PlanMember) -> bool:
    try:
        return strays.is_held(context, member)
    except data_extent.UNREADABLE:
        return False


def _recovery_without(journal: Journal, left: dict[str, str]) -> str:
    """Return the command that recovers the cluster without these hosts."""
    words = ["requorum", "recover"]
    for member in journal.plan.members:
        if member.host in left:
            words += ["--powered-off" if _is_silent(journal, member) else "--without", member.host]
    return shellwords.join(words)


def _is_silent(journal: Journal, member: PlanMember) -> bool:
    host = journal.host_of(member)
    try:
        return host is None or not host.call(net.clock)
    except (RequorumError, OSError):
        return True


def _is_running(context: Context, member: PlanMember) -> bool | None:
    try:
        return data_extent.is_running(context, member)
    except data_extent.UNREADABLE:
        return None


def _parts_left(hosts_left: dict[str, str]) -> tuple[PartLeft, ...]:
    return tuple(PartLeft(host=host, why=why) for host, why in hosts_left.items())


def _removed(context: Context) -> str:
    """The member that a run has begun to remove: etcd takes none back."""
    plan = context.plan
    steps = [step.id for phase in plan.phases for step in phase.steps if step.kind == "remove member"]
    return plan.lost or plan.replaced.name if any(step in context.journal.begun for step in steps) else ""
