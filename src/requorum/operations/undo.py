"""Undo a rollback: recover the cluster from the data that the rollback set aside, including writes that are only in its WAL.

The data is replayed into a snapshot on its own host, and an ordinary recovery starts from that. So the undo is verified,
journaled and reversible like any other run, and the set-aside data is only read.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum import shellwords
from requorum.errors import NoSource, Refused, RequorumError, UsageError
from requorum.operations import recover, run_hosts
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from requorum.reasons import Reason, add_warnings
from requorum.reports.runs import Recovery
from requorum.run.engine import hints, newer_data
from requorum.run.history import data_extent, run_order, writes
from requorum.run.history.data_extent import Holding, Location
from requorum.run.state import journal as journals
from requorum.run.support.context import Context
from requorum.verdict.explain.text import who_leads
from requorum.workbench import build

UNCHANGED = "nothing was changed"


def undo_rollback(
    run: str, at: HostSelection, operator: Operator, *, powered_off: Sequence[str] = (), again: Sequence[str] = ()
) -> Recovery:
    """Recover from what the rollback of ``run`` set aside. The report warns if that may not include every write.

    ``powered_off`` are hosts that are certainly off. ``again`` are the options that name the same hosts, for hints.
    """
    operator.gate_presence()
    at = run_hosts.for_run(run, at)
    with recover.opened(run, at, powered_off) as journal:
        recover.gate_recovery(journal)
        if journal.state not in (journals.ROLLED_BACK, journals.ROLLING_BACK):
            raise UsageError(f"run {run} was not rolled back, so there is nothing to undo", hint=hints.hint(journal))
        context = run_hosts.context_of(journal, at)
        aside = _set_aside(context)
        best = max((held for held in aside if held.db), key=_completeness)
        _gate_cluster(context, best, again)
        gap = _gap(context, best, aside)
        if gap:
            at.tell(f"warning: {gap}")
        snapshot = _snapshot(context, best, at)
    with run_hosts.world_of(journal.plan, at, powered_off) as world:
        source = f"snapshot {snapshot.path}"
        done = recover.recover(world, operator, snapshots=[str(snapshot)], source=source, powered_off=powered_off)
    return add_warnings(done, Reason(code="set-aside-data-incomplete", text=gap)) if gap else done


def _set_aside(context: Context) -> list[Holding]:
    """Return the members' set-aside data; at least one has a sound db."""
    run, members = context.plan.run, data_extent.reachable(context)
    aside = (
        data_extent.kept(context, data_extent.ROLLED_BACK, members, verify=True)
        if writes.may_have_served(context)
        else []
    )
    if not any(held.db for held in aside):
        silent = "".join(f"; {host} was not read: {why}" for host, why in context.journal.absent.items())
        raise NoSource(
            f"the rollback of run {run} has set aside no usable db that clients could have written to{silent}",
            changed=UNCHANGED,
            hint="requorum survey shows what the cluster can be recovered from",
        )
    # A WAL can only be replayed on a host with Python.
    return [replace(held, tail=None) if not context.host(held.member).has_python else held for held in aside]


def _completeness(held: Holding) -> tuple[int, int, bool]:
    """Order by how far db and WAL can be replayed. All members' data is of one cluster, so raft's order applies."""
    assert held.db is not None
    if held.tail is not None:
        return held.tail.to_term, held.tail.to_index, _is_complete(held)
    return held.db.term, held.db.applied_index, _is_complete(held)


def _is_complete(held: Holding) -> bool:
    """Return whether the snapshot of this data would have every write in its WAL."""
    return held.whole and held.db is not None and (held.tail is not None or held.revision == held.db.revision)


def _gap(context: Context, best: Holding, aside: Sequence[Holding]) -> str:
    """Return which acknowledged writes the snapshot may lack, or an empty string if provably none.

    An acknowledged entry is in a majority of the WALs, so it is in any WAL that is as up-to-date as a majority.
    """
    assert best.db is not None
    name, last = best.member.name, best.tail.to_index if best.tail else best.db.applied_index
    if best.log is None or not _is_complete(best):
        return f"{name}'s set-aside WAL cannot be replayed after entry {last}; later writes are not brought back"
    covered = sum(bool(held.log and held.log.end_is_read and held.log.last <= best.log.last) for held in aside)
    if covered < writes.quorum(context.plan):
        return f"too few of the other set-aside WALs are known to end by {name}'s entry {last}; later writes may be missing"
    return ""


def _gate_cluster(context: Context, best: Holding, again: Sequence[str]) -> None:
    run, current = context.plan.run, data_extent.current(context)
    if by := newer_data.brought_back_by(run, best.revision, current, run_order.later_runs(context.journal)):
        raise Refused(
            f"run {by} has already brought back the data that the rollback of run {run} set aside",
            code="run-superseded",
            changed=UNCHANGED,
            hint=f"requorum cleanup {run} deletes the set-aside copy",
        )
    if serving := [held.member.name for held in current if held.serving]:
        raise Refused(
            f"{who_leads(serving)}; an undo would set aside every write that the cluster has accepted since the rollback",
            code="cluster-live",
            changed=UNCHANGED,
            hint=f"if that is meant, stop the cluster with {shellwords.requorum('fence', *again)}; then rerun this command",
        )


def _snapshot(context: Context, best: Holding, at: HostSelection) -> Location:
    """Return a snapshot of the data. It is the db itself if there are no entries to replay."""
    assert best.db is not None
    member, tail = best.member, best.tail
    db = Location(host=member.host, path=best.db.path)
    if tail is None or best.log is None or tail.to_index == tail.from_index:
        return db
    at.tell(f"replaying entries {tail.from_index + 1} to {tail.to_index} of the set-aside WAL on {member.host}")
    part = build.Part(wal_dir=best.log.wal_dir, first=tail.from_index + 1, last=tail.to_index)
    recipe = build.Recipe(
        db=db.path, parts=(part,), revision=tail.revision, exact=not tail.doubts, saved_snapshot=False
    )
    work = context.work(member)
    try:
        context.host(member).call(build.build, recipe, work / run_order.REPLAYED, work / "bench", context.tools(member))
    except (RequorumError, OSError) as err:
        db_only = shellwords.requorum("recover", "--snapshot", str(db), "--source", f"snapshot {db.path}")
        raise RequorumError(
            f"the set-aside WAL on {member.host} could not be replayed: {err}",
            changed=UNCHANGED,
            hint=f"fix that and rerun this command; or, without the entries after {tail.from_index}: {db_only}",
        ) from err
    return Location(host=member.host, path=str(work / run_order.REPLAYED))
