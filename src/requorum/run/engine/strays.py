"""Keep the members of a partly rolled back start as is from meeting a stray: one that the rollback could not fence again.

A stray starts when its host boots, with the newer log and the same cluster id. The members that were rolled back have forgotten
their votes, so they would elect a leader for the same term again, and write other entries at the same indexes. Raft compares
logs by term and index only: the stray would join, and serve other data than they do without any error.

So they are held: their data and configuration are back and their locks are released, but etcd stays fenced. The hold ends when
the rollback reaches the stray, or when a recovery rebuilds the others with a new cluster id.
"""

from collections.abc import Collection

from requorum.deployments import kinds
from requorum.deployments.run_names import HELD
from requorum.procedures.model import PlanMember
from requorum.run.history import run_order
from requorum.run.state import journal as journals
from requorum.run.state import lock
from requorum.run.state.journal import Journal
from requorum.run.steps.common import fence
from requorum.run.support.context import Context

HOLD = "hold"
"""The journal's id of the hold. It begins for the whole cluster, and is undone for each member."""
_UNFENCING = ("configure", "join anew")


def among(journal: Journal, hosts: Collection[str]) -> list[PlanMember]:
    """Return the members on these hosts that a start as is may have unfenced, and that its rollback has not fenced again."""
    members = journal.plan.members if journal.plan.kind == "start as is" else ()
    return [member for member in members if member.host in hosts and _may_be_unfenced(journal, member)]


def _may_be_unfenced(journal: Journal, member: PlanMember) -> bool:
    """Only a member's own host and the machine that led the run record its steps. If the host is absent, go by how far the
    others came."""
    numbered = [(number, step) for number, phase in enumerate(journal.plan.phases) for step in phase.steps]
    own = [(number, step) for number, step in numbered if step.member == member.name]
    if any(step.kind == "fence" and step.id in journal.undone for _, step in own):
        return False  # its rollback got past everything that could have started it
    reached = max((number for number, step in numbered if step.id in journal.begun), default=0)
    recorded = any(step.kind == "fence" and step.id in journal.begun for _, step in own)
    if member.host not in journal.absent or (recorded and member.host in journal.left_out):
        reached = -1
    elif not recorded:
        reached += 1  # it may have been the only one to begin the next phase
    return any(
        step.kind in _UNFENCING and step.id not in journal.undone and (step.id in journal.begun or number <= reached)
        for number, step in own
    )


def fence_name(journal: Journal) -> str:
    """Return the name of the fence that holds the members."""
    return f"{journal.plan.run}{HELD}"


def begin_hold(journal: Journal) -> None:
    """Record the hold, before the first member comes under its fence."""
    if HOLD not in journal.begun:
        journal.write(journals.BEGIN, HOLD)


def to_release(journal: Journal) -> list[PlanMember]:
    """Return the members that may still be held. After a later recovery there are none: they could form a second cluster."""
    if HOLD not in journal.begun or run_order.later_runs(journal):
        return []
    return [member for member in journal.plan.members if _release_id(member) not in journal.undone]


def is_held(context: Context, member: PlanMember) -> bool:
    """Return whether a member is under this run's hold now."""
    fenced_by = kinds.of(member.deployment).fenced_by(context.host(member), member.deployment)
    return fenced_by == fence_name(context.journal)


def release(context: Context, member: PlanMember, *, locked: bool) -> None:
    """End a member's hold, and start its etcd if that ran before the run. ``locked``: the rollback holds its lock anyway."""
    host, run = context.host(member), context.plan.run
    if is_held(context, member) or lock.read(host, member).get("run") == run:
        lock.take(host, member, run, context.epoch, take_over=context.take_over, command="rollback")
        if is_held(context, member):
            fence.put_back(context, member, fence_name(context.journal))
        if not locked:
            lock.release(host, member, run)
    context.journal.write(journals.UNDONE, _release_id(member), member.name)


def _release_id(member: PlanMember) -> str:
    return f"{HOLD}/{member.name}"
