"""Keep rolled-back members fenced while a member that missed the rollback (a stray) could still start.

This applies to runs that start members on their existing data. A stray starts when its host boots, with a newer WAL and
the same cluster ID. The rolled-back members' WALs lack the votes cast during the run, so they would elect another
leader for the same term and write different entries at the same indexes. Raft compares logs only by term and index, so
the stray would join and silently serve different data.

The rolled-back members are therefore put on hold: their data and configuration are restored and their locks are
released, but etcd stays fenced. The hold ends when the stray is rolled back, or when a recovery rebuilds the others
with a new cluster ID.
"""

from collections.abc import Collection

from requorum.deployments import kinds
from requorum.deployments.run_names import HELD
from requorum.plans.model import PlanMember
from requorum.runs.history import run_order
from requorum.runs.state import journal as journals
from requorum.runs.state import lock
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import fence
from requorum.runs.support.context import Context

HOLD = "hold"
"""The step ID that a partial rollback writes to the journal when it keeps the rolled-back members fenced."""
_UNFENCING = ("configure", "join anew")


def on_hosts(journal: Journal, hosts: Collection[str]) -> list[PlanMember]:
    """Return the members on ``hosts`` that the run may have left unfenced.

    The list is empty unless the run starts the members on their existing data.
    """
    members = journal.plan.members if journal.plan.kind == "start as is" else ()
    return [member for member in members if member.host in hosts and _may_be_unfenced(journal, member)]


def _may_be_unfenced(journal: Journal, member: PlanMember) -> bool:
    """Return whether the run may have left a member unfenced.

    A member's steps are recorded only on its own host and on the machine that executed the run. If the host is
    unavailable, the member's progress is inferred from that of the other members.
    """
    numbered = [(number, step) for number, phase in enumerate(journal.plan.phases) for step in phase.steps]
    member_steps = [(number, step) for number, step in numbered if step.member == member.name]
    if any(step.kind == "fence" and step.id in journal.undone for _, step in member_steps):
        return False  # every step that could have started the member has been undone
    reached = max((number for number, step in numbered if step.id in journal.begun), default=0)
    recorded = any(step.kind == "fence" and step.id in journal.begun for _, step in member_steps)
    if member.host not in journal.absent or (recorded and member.host in journal.left_out):
        reached = -1
    elif not recorded:
        reached += 1  # the member may have been the only one to start the next phase
    return any(
        step.kind in _UNFENCING and step.id not in journal.undone and (step.id in journal.begun or number <= reached)
        for number, step in member_steps
    )


def fence_name(journal: Journal) -> str:
    """Return the name of the fence that keeps rolled-back members stopped during a partial rollback."""
    return f"{journal.plan.run}{HELD}"


def begin_hold(journal: Journal) -> None:
    """Record in the journal that rolled-back members will stay fenced. Call this before restoring their configuration."""
    if HOLD not in journal.begun:
        journal.write(journals.BEGIN, HOLD)


def members_on_hold(journal: Journal) -> list[PlanMember]:
    """Return the members to unfence when a partial rollback is completed.

    The partial rollback may have left these members fenced. The list is empty if another recovery has finished since
    this run, because unfencing them could then create a second cluster.
    """
    if HOLD not in journal.begun or run_order.later_runs(journal):
        return []
    return [member for member in journal.plan.members if _release_id(member) not in journal.undone]


def is_held(context: Context, member: PlanMember) -> bool:
    """Return whether a member is currently kept fenced by this run's partial rollback."""
    fenced_by = kinds.driver_for(member.deployment).fenced_by(context.host(member), member.deployment)
    return fenced_by == fence_name(context.journal)


def release(context: Context, member: PlanMember, *, locked: bool) -> None:
    """Lift the fence that a partial rollback left on a member, and start etcd if it was running before the run.

    If ``locked`` is true, the rollback already holds the member's lock and keeps it.
    """
    host, run = context.host(member), context.plan.run
    if is_held(context, member) or lock.read(host, member).get("run") == run:
        lock.acquire(host, member, run, context.epoch, take_over=context.take_over, command="rollback")
        if is_held(context, member):
            fence.restore_config(context, member, fence_name(context.journal))
        if not locked:
            lock.release(host, member, run)
    context.journal.write(journals.UNDONE, _release_id(member), member.name)


def _release_id(member: PlanMember) -> str:
    return f"{HOLD}/{member.name}"
