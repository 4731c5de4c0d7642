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

from requorum.base.errors import Refused, RequorumError, Unreachable
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import suggest
from requorum.etcd.mvcc import dbfile
from requorum.hosts.system import files
from requorum.plans.model import Plan, dir_pairs, stages_early, suppliers_of
from requorum.runs.support.context import Context, save_snapshot
from requorum.survey.member.endpoint import Denied
from requorum.verdict.model import Source

SNAPSHOT = "served.db"
NOTHING_STOPPED = "nothing was stopped, and no member's data was changed"
_NEXT = "after the previous command"


def reads_serving_db(plan: Plan) -> bool:
    """Return whether a plan starts from the db of a member that is still running."""
    return stages_early(plan) and bool(plan.source and plan.source.member and plan.source.db)


def start_over(plan: Plan) -> Hint:
    """Return the way to a new restore."""
    return Hint("run ", suggest("rollback", plan.run), ", and then ", plan.fresh_start.when(_NEXT))


def start_again(plan: Plan) -> Hint:
    """Return the way to end the outage of a restore that has stopped a serving cluster, and has moved no data."""
    return Hint("run ", suggest("rollback", plan.run), " to start the cluster again on its own data")


def _or_fence() -> Hint:
    """A stopped cluster's disks are read in full before the data is chosen, and need no snapshot call."""
    fence = suggest("fence").when("if the new restore fails in the same way")
    return Hint("; if that fails in the same way, stop the cluster first with ", fence)


def after_fence(plan: Plan, otherwise: str | Hint = "") -> Hint:
    """Return what to do if the fenced disks do not confirm the staged data. ``otherwise`` is a second choice."""
    again = Hint(start_again(plan), ", and then ", plan.fresh_start.when(_NEXT), _or_fence())
    return join_hints([again, otherwise, staged_note(plan)], ". ")


def staged_note(plan: Plan) -> str:
    """Say where the staged db is. It may be the revision's last copy."""
    return f"Until a cleanup, the staged db stays in {plan.started[0].host}:{_staged_db(plan)}"


def _staged_db(plan: Plan) -> str:
    return f"{dir_pairs(plan.started[0], plan.run, 'new')[1].kept}/db"  # every member has the same bytes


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
        hint = Hint(
            err.advice or "fix the problem", "; then run ", resume, ". Otherwise, ", start_over(plan), _or_fence()
        )
        code = err.code if isinstance(err, Denied) else "plan-outdated"
        raise Refused(err.message, code=code, changed=NOTHING_STOPPED, hint=hint) from err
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
    """Return the staged db as a source, if it came from members' files. etcd may have compacted or purged those."""
    if not (plan.source and stages_early(plan) and suppliers_of(plan.source)):
        return None
    return replace(plan.source, member="", host=plan.started[0].host, db=_staged_db(plan), pieces=(), to_index=0)


def with_saved_db(agreed: Plan, current: Plan) -> Plan:
    """Return ``current`` with the member whose db was staged as its source, even if that member is lost by now."""
    if not (reads_serving_db(agreed) and agreed.source and current.source):
        return current
    return replace(current, source=replace(agreed.source, loss=current.source.loss))
