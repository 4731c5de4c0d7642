"""Undo a rollback by recovering from the data that it set aside, including writes that exist only in the WAL.

A snapshot is built from the set-aside db and WAL on the host that stores them, and an ordinary recovery starts from
that snapshot. The undo is therefore verified, journaled and reversible like any other run, and never modifies the
set-aside data.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import NoSource, Refused, RequorumError, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.messages.suggestion import suggest
from requorum.operations import recover
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from requorum.operations.support import run_hosts
from requorum.plans.choices import Choices
from requorum.plans.obstacles import Obstructed
from requorum.reports.runs import Recovery
from requorum.runs.engine import hints, newer_data
from requorum.runs.history import data_extent, run_order, writes
from requorum.runs.history.data_extent import DataExtent, Location
from requorum.runs.state import journal as journals
from requorum.runs.support.context import Context
from requorum.runs.workbench import build
from requorum.survey.evidence import source_ids
from requorum.verdict.explain.text import describe_serving

UNCHANGED = "nothing was changed"


def recover_set_aside(
    run: str, at: HostSelection, operator: Operator, choices: Choices, *, again: Sequence[str] = ()
) -> Recovery:
    """Recover from the data set aside by the rollback of ``run``. The report warns if writes may be missing.

    ``again`` has the command-line options that select these hosts, to append to suggested commands.

    Raises UsageError if the run was not rolled back, NoSource if no set-aside db is usable, and Refused if the cluster
    is serving or the data was already restored. Errors from the recovery itself propagate.
    """
    operator.gate_presence()
    at = run_hosts.selection_for_run(run, at)
    with recover.open_run(run, at, choices.powered_off) as journal:
        recover.require_recovery_run(journal)
        if journal.state not in (journals.ROLLED_BACK, journals.ROLLING_BACK):
            raise UsageError(f"run {run} was not rolled back, so there is nothing to undo", hint=hints.hint(journal))
        context = run_hosts.make_context(journal, at)
        set_aside = _read_set_aside(context)
        best = max((data for data in set_aside if data.db), key=_completeness)
        _require_undoable(context, best, again)
        gap = _describe_gap(context, best, set_aside)
        if gap:
            at.tell(f"warning: {gap}")
        snapshot = _build_snapshot(context, best, at)
    with run_hosts.open_plan_cluster(journal.plan, at, choices.powered_off) as access:
        source, repairs = source_ids.of_snapshot(snapshot.path), journal.plan.repairs
        choices = replace(choices, snapshots=(str(snapshot),), source=source)
        try:
            report = recover.recover_as_chosen(access, operator, choices)
        except Obstructed:  # the rollback has also undone the run's repairs, unless the operator has made them since
            if not repairs:
                raise
            moves = tuple(dict.fromkeys(f"{move.host}={move.new}" for move in repairs.moves))
            renews = any(host.renewals for host in repairs.hosts)
            choices = replace(choices, renew_certificates=renews, change_address=moves)
            report = recover.recover_as_chosen(access, operator, choices)
    return add_warnings(report, Reason(code="set-aside-data-incomplete", text=gap)) if gap else report


def _read_set_aside(context: Context) -> list[DataExtent]:
    """Return each member's set-aside data. Raises NoSource unless at least one member has an intact db."""
    run, members = context.plan.run, data_extent.reachable_members(context)
    set_aside = (
        data_extent.read_kept(context, data_extent.ROLLED_BACK, members, verify=True)
        if writes.may_have_served(context)
        else []
    )
    if not any(data.db for data in set_aside):
        unread = "".join(f"; {host} was not read: {reason}" for host, reason in context.journal.absent.items())
        raise NoSource(
            f"cannot bring back the writes between run {run} and its rollback: the data that the rollback set "
            f"aside has no usable db{unread}",
            changed=UNCHANGED,
            hint="run `requorum survey` to list the available recovery sources",
        )
    # A WAL can only be replayed on a host with Python.
    return [replace(data, replay=None) if not context.host(data.member).has_python else data for data in set_aside]


def _completeness(data: DataExtent) -> tuple[int, int, bool]:
    """Return a sort key that ranks set-aside data by the term and index of its last recoverable raft entry."""
    assert data.db is not None
    if data.replay is not None:
        return data.replay.to_term, data.replay.to_index, _is_complete(data)
    return data.db.term, data.db.applied_index, _is_complete(data)


def _is_complete(data: DataExtent) -> bool:
    """Return whether a snapshot built from ``data`` would include every write in ``data.wal``."""
    return data.complete and data.db is not None and (data.replay is not None or data.revision == data.db.revision)


def _describe_gap(context: Context, best: DataExtent, set_aside: Sequence[DataExtent]) -> str:
    """Describe the acknowledged writes that a snapshot of ``best`` may lack, or return an empty string if none."""
    assert best.db is not None
    name, last = best.member.name, best.replay.to_index if best.replay else best.db.applied_index
    if best.wal is None or not _is_complete(best):
        return f"{name}'s set-aside WAL cannot be replayed past entry {last}, so any later writes are not restored"
    covered = sum(bool(data.wal and data.wal.end_is_read and data.wal.last <= best.wal.last) for data in set_aside)
    # Raft guarantees that a log has every committed entry if it is at least as up to date as a majority of the logs.
    if covered < writes.quorum(context.plan):
        return (
            f"writes after entry {last} may be missing: requorum cannot confirm that {name}'s set-aside WAL is "
            "at least as up to date as those of a majority of the members"
        )
    return ""


def _require_undoable(context: Context, best: DataExtent, options: Sequence[str]) -> None:
    run, current = context.plan.run, data_extent.read_current(context)
    if restoring_run := newer_data.restored_by(run, best.revision, current, run_order.later_runs(context.journal)):
        raise Refused(
            f"the rollback of run {run} was already undone: run {restoring_run} restored the set-aside data",
            code="run-superseded",
            changed=UNCHANGED,
            hint=Hint("run ", suggest("cleanup", run), " to delete the set-aside copy"),
        )
    if serving := [data.member.name for data in current if data.serving]:
        raise Refused(
            f"{describe_serving(serving)}; undoing the rollback would set aside every write that the cluster "
            "has accepted since the rollback",
            code="cluster-live",
            changed=UNCHANGED,
            hint=Hint(
                "to undo the rollback anyway, stop the cluster with ",
                suggest("fence", *options).when("to abandon the live cluster"),
                ", then rerun this command",
            ),
        )


def _build_snapshot(context: Context, best: DataExtent, selection: HostSelection) -> Location:
    """Build a snapshot from set-aside data and return its location. If there is nothing to replay, use the db itself."""
    assert best.db is not None
    member, replay = best.member, best.replay
    db = Location(host=member.host, path=best.db.path)
    if replay is None or best.wal is None or replay.to_index == replay.from_index:
        return db
    selection.tell(
        f"replaying entries {replay.from_index + 1} to {replay.to_index} of the WAL that was set aside on {member.host}"
    )
    part = build.WalPart(wal_dir=best.wal.wal_dir, first=replay.from_index + 1, last=replay.to_index)
    recipe = build.Recipe(
        db=db.path, parts=(part,), revision=replay.revision, exact=not replay.doubts, saved_snapshot=False
    )
    work_dir = context.work_dir(member)
    try:
        context.host(member).call(
            build.build, recipe, work_dir / run_order.REPLAYED_SNAPSHOT, work_dir / "bench", context.binaries_of(member)
        )
    except (RequorumError, OSError) as err:
        db_only = suggest("recover", "--snapshot", str(db), "--source", source_ids.of_snapshot(db.path))
        raise RequorumError(
            f"the set-aside WAL on {member.host} could not be replayed: {err}",
            changed=UNCHANGED,
            hint=Hint(
                "fix the problem and rerun this command, or run ",
                db_only,
                f" to recover without the entries after {replay.from_index}",
            ),
        ) from err
    return Location(host=member.host, path=str(work_dir / run_order.REPLAYED_SNAPSHOT))
