"""Roll back a run to restore the cluster's previous state, or preview the rollback."""

import contextlib
import itertools
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import Locked, Refused, RequorumError, UsageError
from requorum.base.runtime.state import state_directory
from requorum.base.shell import shellwords
from requorum.deployments import kinds
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.etcd import datadir
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files, net
from requorum.operations import hosts, recover
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from requorum.operations.support import after_run
from requorum.plans.losses import LostWrites, suffix
from requorum.plans.model import PlanMember, stored_trees, work_dir_of
from requorum.reports.runs import IncompleteHost, LeftFenced, Refusal, Rollback, RollbackPreview
from requorum.runs.engine import hints, rollback_preview, staging, strays, superseded
from requorum.runs.engine import rollback as rollback_run
from requorum.runs.history import data_extent, run_order, writes
from requorum.runs.history.data_extent import DataExtent
from requorum.runs.history.writes import Count
from requorum.runs.state import journal as journals
from requorum.runs.state import lock
from requorum.runs.state.journal import Journal
from requorum.runs.support import member_api
from requorum.runs.support.context import Context
from requorum.survey.readers import leftovers
from requorum.verdict.checks.leftovers import displaced_refusal

__all__ = ["dry_run", "finish_fenced", "roll_back", "writes_since"]


def roll_back(
    run: str,
    at: HostSelection,
    operator: Operator,
    *,
    discard_writes: int = 0,
    take_over: bool = False,
    without: Sequence[str] = (),
) -> Rollback:
    """Stop everything that a run started, set its data aside, and restore the old data and configuration.

    Each host is rolled back independently. The report lists any unfinished hosts; call this again to finish them.

    - ``discard_writes``: the maximum number of writes since the recovery that an unattended rollback may set aside
    - ``take_over``: take over an existing lock; set this only if its holder is known to be dead
    - ``without``: hosts to skip

    Raises Refused if the run was superseded, ``discard_writes`` is exceeded, etcd has deleted or moved files open, or
    the operator declines. Raises Locked if a lock cannot be taken, and UsageError if the run was already rolled back or
    is a shutdown or startup.
    """
    with recover.open_run(run, at, without) as journal, recover.translate_errors(journal):
        recover.require_recovery_run(journal)
        context = _context(journal, at, take_over=take_over)
        current = data_extent.read_current(context)
        _check_preconditions(context, current)
        first_revision = writes.first_revision(context)
        expected = _count_affected_writes(context, first_revision, current)
        name = data_extent.current_name(context.plan, current)
        unasked = operator.yes and 0 <= expected.writes <= discard_writes
        lost = None if unasked else writes.describe(context, first_revision, current, expected)
        operator.gate(_prompt(journal, name, expected, lost), name, also=(context.plan.cluster,))
        if operator.yes:
            _check_write_limit(journal, expected, discard_writes, lost)
        if expected.writes:
            _record_write_count(journal, expected, here_only=True)
        report = _execute(context, operator, first_revision)
        plan = journal.plan
        if journal.agreed.is_drill:  # the stores are the original's
            return report
        inventory = after_run.inventory_for(plan, at) if plan.source else None
        after_run.record_rollback(journal, inventory, at)
    if plan.restore and plan.restore.serving and report.running and not report.left:
        if inventory is None:
            after_run.suggest(plan, at)
        elif after_run.is_due(plan, inventory):
            after_run.back_up(plan, inventory, at)
    return report


def finish_fenced(run: str, at: HostSelection, operator: Operator) -> bool:
    """Finish a partial rollback, leaving etcd fenced on the hosts that this call rolls back.

    This does not prompt, so the caller must get the operator's confirmation first.

    Return False without changing anything if a later run has superseded this one. Raises UsageError if the run is not
    being rolled back.
    """
    with recover.open_run(run, at) as journal, recover.translate_errors(journal):
        if journal.state != journals.ROLLING_BACK:
            raise UsageError(f"run {run} is not being rolled back", hint=hints.hint(journal))
        context = replace(_context(journal, at, take_over=False), hold_fence=f"{MANUAL_FENCE_PREFIX}{run}")
        try:
            _check_preconditions(context, data_extent.read_current(context))
        except Refused as err:
            if err.code != "run-superseded":
                raise
            return False
        _execute(context, operator, writes.first_revision(context))
        return True


def _execute(context: Context, operator: Operator, first_revision: int) -> Rollback:
    with operator.watch() as watch:
        context = replace(context, interrupted=watch.interrupted, tell=operator.tell)
        undone, skipped = rollback_run.roll_back(context, watch)
    return _report(context, first_revision, undone, skipped)


def dry_run(
    run: str,
    at: HostSelection,
    *,
    discard_writes: int | None = None,
    take_over: bool = False,
    without: Sequence[str] = (),
) -> RollbackPreview:
    """Preview :func:`roll_back`, including any refusal, without changing anything or taking a lock.

    ``discard_writes`` is the maximum number of writes that an unattended rollback may revert. Pass None to preview an
    interactive rollback.
    """
    with _discard_if_fetched(run), recover.open_run(run, at, without) as journal:
        recover.require_recovery_run(journal)
        context = _context(journal, at, take_over=take_over)
        current = data_extent.read_current(context)
        report = RollbackPreview(run=run, cluster=data_extent.current_name(context.plan, current))
        try:
            _check_preconditions(context, current)
            first_revision = writes.first_revision(context)
            expected = _count_affected_writes(context, first_revision, current)
            report = replace(
                report,
                actions=rollback_preview.actions(context),
                set_aside_writes=expected.writes,
                writes_exact=expected.exact,
                lost_writes=writes.describe(context, first_revision, current, expected),
                left=_incomplete_hosts(rollback_run.skipped_hosts(journal)),
                removed=_removed_member(context),
            )
            if discard_writes is not None:
                _check_write_limit(journal, expected, discard_writes, report.lost_writes)
        except (Refused, Locked, UsageError) as err:
            return replace(report, refusal=Refusal.of(err))
        return report


def writes_since(context: Context) -> int:
    """Return the number of writes that the cluster has accepted since the recovery, or -1 if it is unknown."""
    return writes.count_in_service(context, writes.first_revision(context), data_extent.read_current(context)).writes


@contextlib.contextmanager
def _discard_if_fetched(run: str) -> Iterator[None]:
    """On exit, delete the local copy of a run if it was fetched from the hosts inside the ``with`` block.

    The copy is kept if another command is using it.
    """
    directory = state_directory() / "runs" / run
    fetched = journals.is_run_name(run) and not directory.exists()
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            if fetched and not (directory / "journal.jsonl").stat().st_size:
                shutil.rmtree(directory)


def _context(journal: Journal, selection: HostSelection, *, take_over: bool) -> Context:
    assert journal.connections is not None
    return Context(
        journal=journal,
        connections=journal.connections,
        local_binaries=hosts.binaries_for_plan(journal.plan, selection),
        ask=lambda _: True,
        take_over=take_over,
    )


def _check_preconditions(context: Context, current: Sequence[DataExtent]) -> None:
    """Run the rollback safety checks that the operator's confirmation cannot override."""
    journal, run = context.journal, context.plan.run
    if journal.state == journals.ROLLED_BACK:
        raise UsageError(f"run {run} has already been rolled back", hint=hints.hint(journal))
    supersession = superseded.by_run(context, run_order.later_runs(journal))
    if supersession is None:
        _check_locks(context)  # first, because an unfinished later run would also explain a different cluster ID
        supersession = superseded.by_data(context, current)
    if supersession is not None:
        raise superseded.refusal(run, supersession)
    _require_journal(context)
    if any(step.kind == "add learner" for step in context.begun_steps()):
        member_api.require_root(context)
    rollback_run.require_reversible(context)
    _require_files_in_place(context)
    for member in data_extent.reachable_members(context):
        if member.role != "keep" and (refusal := kinds.takeover_refusal(context.host(member), member.deployment)):
            refusal.changed = "nothing was changed"
            raise refusal


def _require_files_in_place(context: Context) -> None:
    """Raise Refused if writes since the recovery may be in deleted or moved files, which cannot be set aside."""
    if not writes.may_have_served(context):
        return
    pending = rollback_run.pending_members(context.journal)
    members = [member for member in data_extent.reachable_members(context) if member in pending]
    displaced = parallel_map(partial(_has_displaced_files, context), members)
    if names := [member.name for member in itertools.compress(members, displaced)]:
        raise Refused(
            displaced_refusal(names),
            code="open-files-displaced",
            changed="nothing was changed",
            hint="rerun the command after etcd has stopped on those members",
        )


def _has_displaced_files(context: Context, member: PlanMember) -> bool:
    host, layout = context.host(member), datadir.layout_of(member.place.data_dir, member.place.wal_dir)
    try:
        return host.has_python and host.call(leftovers.has_displaced_files, layout)
    except data_extent.READ_ERRORS:
        return False  # a failed host must not block the rollback of the others


def _check_locks(context: Context) -> None:
    for member in rollback_run.pending_members(context.journal):
        try:
            if member.host not in context.journal.absent:
                host, run = context.host(member), context.plan.run
                lock.require_acquirable(host, member, run, take_over=context.take_over, command="rollback")
        except Locked:
            raise
        except data_extent.READ_ERRORS:
            continue  # the rollback skips this host, and reports why


def _require_journal(context: Context) -> None:
    """Raise UsageError if the journal records no steps although the disks show that the run made changes."""
    journal, run = context.journal, context.plan.run
    if journal.begun:
        return
    for member in data_extent.reachable_members(context):
        work_dir = Path(work_dir_of(member, run))
        host = context.host(member)
        fenced = kinds.driver_for(member.deployment).fenced_by(host, member.deployment) == run
        kept = [tree for name in ("old", "copy") for tree, _ in stored_trees(member, run, name)]
        if fenced or any(host.call(files.check_exists, Path(tree)) for tree in kept):
            raise UsageError(
                f"cannot determine what run {run} changed: its journal is missing from both this machine and "
                f"{member.name}",
                hint=f"restore {member.name}'s old data manually from {work_dir}",
            )


def _count_affected_writes(context: Context, first_revision: int, current: Sequence[DataExtent]) -> Count:
    """Count the writes made since the recovery that the rollback will revert.

    An interrupted rollback may already have set some data aside, which would make a new count too low. The count that
    the interrupted rollback recorded in the journal is therefore used as a minimum.
    """
    journal = context.journal
    if journal.state != journals.ROLLING_BACK:
        return writes.count_in_service(context, first_revision, current)
    pending = rollback_run.pending_members(journal)
    count = writes.count_in_service(context, first_revision, [data for data in current if data.member in pending])
    return count if count.writes > journal.discarded else Count(writes=journal.discarded)


def _prompt(journal: Journal, cluster: str, expected: Count, lost: LostWrites | None) -> str:
    run = journal.plan.run
    if staging.is_before_outage(journal):
        return f"Rolling back run {run} on cluster {cluster} releases its locks. It stops nothing and changes no data."
    if journal.plan.adds_member:
        return (
            f"Rolling back run {run} on cluster {cluster} restores the previous data and configuration of "
            f"{journal.plan.replaced.name}. If the run has removed that member, it stays removed and must still be replaced."
        )
    text = (
        f"Rolling back run {run} on cluster {cluster} will stop the services that the run started, set the "
        "recovered data aside, and restore the data from before the run."
    )
    reverted = f"\nThe rollback will revert {expected} made since the recovery{suffix(lost)}."
    return text + reverted if expected.writes else text


def _check_write_limit(journal: Journal, expected: Count, allowed: int, lost: LostWrites | None) -> None:
    if journal.state == journals.ROLLING_BACK:
        return  # the operator agreed when the rollback began
    if expected.writes > allowed or (expected.writes == writes.UNKNOWN and not allowed):
        raise Refused(
            f"a rollback would revert {expected} made since the recovery{suffix(lost)}",
            code="writes-since-recovery",
            changed="nothing was changed",
            hint=f"add `--discard-writes {max(expected.writes, 1)}` to roll back anyway (the writes are kept in "
            "the set-aside data)",
        )


def _record_write_count(journal: Journal, count: Count, *, here_only: bool = False) -> None:
    with contextlib.suppress(RequorumError):  # informational: the rollback does not depend on this record
        journal.write(journals.DISCARDING, local_only=here_only, writes=count.writes)


def _report(context: Context, first_revision: int, undone: int, skipped: dict[str, str]) -> Rollback:
    """Build the rollback report. Reverted writes are recounted, since clients may have written after the confirmation."""
    journal = context.journal
    members = [member for member in data_extent.reachable_members(context) if member.host not in skipped]
    served = writes.may_have_served(context)
    set_aside = data_extent.read_kept(context, data_extent.ROLLED_BACK, members) if served else []
    count = writes.count_set_aside(context, first_revision, set_aside)
    if skipped and journal.discarded > max(count.writes, 0):  # the newest data is on a host that was skipped
        count = Count(writes=journal.discarded, exact=False)
    if count.writes or journal.discarded:
        _record_write_count(journal, count)
    running = parallel_map(partial(rollback_run.runs_again, context), members)
    still_fenced = [member for member in members if skipped and _stays_fenced(context, member)]
    return Rollback(
        run=context.plan.run,
        undone=undone,
        set_aside_writes=max(count.writes, 0),
        writes_exact=count.exact,
        lost_writes=writes.describe(context, first_revision, set_aside, count),
        left=_incomplete_hosts(skipped),
        removed=_removed_member(context),
        set_aside=data_extent.locations(context, (data_extent.ROLLED_BACK,), members) if served else (),
        bring_back=f"requorum rollback {context.plan.run} --undo" if count.writes else "",
        running=tuple(member.name for member, up in zip(members, running, strict=True) if up),
        stopped=tuple(member.name for member, up in zip(members, running, strict=True) if up is False),
        fenced_by_hand=tuple(member.name for member in members if _has_manual_fence(context, member)),
        left_fenced=tuple(
            LeftFenced(member=member.name, why=why) for member in members if (why := _start_hazard(context, member))
        ),
        restart_clients=served and context.plan.auth_enabled,
        restart_watchers=served and bool(context.plan.bump or count.writes),
        edits=tuple(journal.edits),
        held=tuple(member.name for member in still_fenced),
        go_on=_recover_command(journal, skipped) if 2 * len(still_fenced) > len(context.plan.members) else "",
    )


def _has_manual_fence(context: Context, member: PlanMember) -> bool:
    """Return whether a member has the same manual fence that it had before the run."""
    before = member.deployment.fenced_by
    if not before.startswith(MANUAL_FENCE_PREFIX):
        return False
    try:
        return kinds.driver_for(member.deployment).fenced_by(context.host(member), member.deployment) == before
    except data_extent.READ_ERRORS:
        return False


def _start_hazard(context: Context, member: PlanMember) -> str:
    try:
        return kinds.start_hazard(context.host(member), member.deployment)
    except data_extent.READ_ERRORS:
        return ""


def _stays_fenced(context: Context, member: PlanMember) -> bool:
    try:
        return strays.is_held(context, member)
    except data_extent.READ_ERRORS:
        return False


def _recover_command(journal: Journal, skipped: dict[str, str]) -> str:
    """Return the command that recovers the cluster without the hosts that the rollback skipped."""
    words = ["requorum", "recover"]
    for member in journal.plan.members:
        if member.host in skipped:
            words += ["--powered-off" if _is_unreachable(journal, member) else "--without", member.host]
    return shellwords.join(words)


def _is_unreachable(journal: Journal, member: PlanMember) -> bool:
    host = journal.connection_to(member)
    try:
        return host is None or not host.call(net.read_clock)
    except (RequorumError, OSError):
        return True


def _incomplete_hosts(skipped: dict[str, str]) -> tuple[IncompleteHost, ...]:
    return tuple(IncompleteHost(host=host, why=reason) for host, reason in skipped.items())


def _removed_member(context: Context) -> str:
    """Return the name of the member that the run removed or began to remove, or an empty string if there is none."""
    plan = context.plan
    steps = [step.id for phase in plan.phases for step in phase.steps if step.kind == "remove member"]
    return plan.lost or plan.replaced.name if any(step in context.journal.begun for step in steps) else ""
