"""Build a restore from a serving cluster's own history, and check after the fence that the staged data still applies.

Invariants:

1. A running member's db is read only through etcd's snapshot call, and its WAL only up to a revision that was served.
2. The re-survey counts the discarded writes from the fenced disks, but the plan keeps naming the data that was staged.
3. Staged data is never built again after the fence. If it no longer applies, the run stops before any data moves.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from requorum.errors import Refused, RequorumError, Unreachable
from requorum.etcdfiles.mvcc import dbfile
from requorum.hosts.system import files
from requorum.messages.hint import Hint
from requorum.messages.suggestion import suggest
from requorum.procedures.model import Plan, dir_pairs, stages_early, suppliers_of
from requorum.run.support.context import Context, save_snapshot
from requorum.verdict.model import Source

SNAPSHOT = "served.db"
NOTHING_STOPPED = "nothing was stopped, and no member's data was changed"
_NEXT = "after the previous command"


def reads_serving_db(plan: Plan) -> bool:
    """Return whether a plan starts from the db of a member that is still running."""
    return stages_early(plan) and bool(plan.source and plan.source.member and plan.source.db)


def start_over(plan: Plan, *, fenced: bool = False) -> Hint:
    """Return the way to a new restore. With ``fenced``, it reads every disk in full before it chooses its data."""
    fence = Hint(", stop the cluster with ", suggest("fence").when(_NEXT)) if fenced else ""
    return Hint("run ", suggest("rollback", plan.run), fence, ", and then run ", plan.fresh_start.when(_NEXT))


@contextlib.contextmanager
def unchanging_db(context: Context) -> Iterator[str]:
    """Yield the path of the source's db, or of a temporary snapshot if etcd is running on that db.

    Raises Refused if there is no snapshot with the plan's revision.
    """
    plan, source = context.plan, context.source
    if not reads_serving_db(plan):
        yield source.db
        return
    member = plan.member(source.member)
    host, path = context.host(member), context.work_dir(member) / SNAPSHOT
    try:
        _save_with_revision(context, path)
        yield str(path)
    finally:
        host.call(files.remove_created, path)


def _save_with_revision(context: Context, path: Path) -> None:
    plan, revision, member = context.plan, context.source.revision, context.plan.member(context.source.member)
    try:
        save_snapshot(context, member, path)
    except Unreachable:
        raise
    except RequorumError as err:
        resume = suggest("resume", plan.run).blocked()
        hint = Hint("fix the problem and run ", resume, ". Otherwise, ", start_over(plan, fenced=True))
        raise Refused(err.message, code="plan-outdated", changed=NOTHING_STOPPED, hint=hint) from err
    facts = context.host(member).call(dbfile.read_facts, str(path))
    if not facts.compact_revision <= revision <= facts.revision:
        raise Refused(
            f"{member.name}'s db no longer has revision {revision}: its history now goes from revision "
            f"{max(facts.compact_revision, 1)} to {facts.revision}",
            code="revision-out-of-reach",
            changed=NOTHING_STOPPED,
            hint=start_over(plan) + ", which also searches the WALs and the backups",
        )


def staged_source(plan: Plan) -> Source | None:
    """Return the staged db as a source, if it came from a member's db. That one may have been compacted since."""
    if not (plan.source and reads_serving_db(plan)):
        return None
    member = plan.started[0]  # every member has the same bytes
    return replace(plan.source, member="", host=member.host, db=f"{dir_pairs(member, plan.run, 'new')[1].kept}/db")


def require_same_data(staged: Plan, current: Plan) -> None:
    """Raise RequorumError unless ``current``, which was planned from the fenced disks, confirms the ``staged`` data."""
    before, after = staged.source, current.source
    assert before is not None
    assert after is not None
    same = _base_and_result(before) == _base_and_result(after)
    if suppliers_of(before):
        # Only a route through the members' WALs shows that those continue the base. Any member may supply an entry.
        same = same and bool(suppliers_of(after)) and before.from_index == after.from_index
    if not same or (staged.bump, staged.token) != (current.bump, current.token):
        raise RequorumError("its source no longer gives the data that was staged before the fence")


def _base_and_result(source: Source) -> tuple[object, ...]:
    return source.host if source.db else "", source.db, source.restore_bump, source.revision


def with_staged_source(staged: Plan, current: Plan) -> Plan:
    """Return ``current`` with the route that the staged data took, and with its own count of the loss."""
    if not (stages_early(staged) and staged.source and staged.restore and current.source and current.restore):
        return current
    source, restore = replace(staged.source, loss=current.source.loss), replace(current.restore, at=staged.restore.at)
    return replace(current, source=source, restore=restore)
