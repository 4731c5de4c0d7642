"""Compare a db that was staged before the fence with the members' dbs, now that those no longer change."""

from collections.abc import Sequence

from requorum.base.errors import Refused, RequorumError
from requorum.base.shell.shellwords import Line, comment
from requorum.etcd.mvcc import users
from requorum.plans.model import Plan
from requorum.runs.steps.restore import build_snapshot, stage
from requorum.runs.support import mirrors, staged_early
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.runs.workbench import audit
from requorum.runs.workbench.audit import Audit


def runbook_lines(_plan: Plan, _: None) -> tuple[Line, ...]:
    return (comment("compare the records of the staged db with each member's db; etcd has no tool for this step"),)


def do(context: Context, _: None) -> Audit:
    """Return the result of the comparison. The operator chose the data, so a difference is normally a warning.

    Raises Refused if it disproves the plan: that its revision is in the cluster's history, or that the users stay.
    """
    plan, restored, member_dbs = context.plan, staged_db(context), build_snapshot.reference_dbs(context)
    try:
        require_same_users(plan, restored, member_dbs)
        return require_same_history(plan, restored, member_dbs)
    except Refused as err:
        names = ", ".join(member.name for member in plan.members)
        err.changed, err.hint = (
            f"etcd is fenced on {names}; no member's data was changed",
            staged_early.after_fence(plan),
        )
        raise


def staged_db(context: Context) -> audit.Db:
    """Return the db that the run has staged. Raises RequorumError if the journal has no record of it."""
    plan = context.plan
    staged = stage.STEP.result_in(context.journal, plan.source_on)
    if staged is None or staged.snapshot is None:
        raise RequorumError(f"the journal has no record of the data restored on {plan.source_on}")
    # Every member has the same bytes by now. The build host may be lost, but otherwise has them in its cache.
    member = min(plan.started, key=lambda member: (member.host in plan.without_python, member.name != plan.source_on))
    path = str(stage.restored_db(context, member))
    host = mirrors.reader(context, member.host, files=[path])
    return audit.Db(name="source", host=host, path=path, before_restore=staged.snapshot)


def keeps_users(plan: Plan) -> bool:
    """Return whether a restore has promised that etcd's users and roles stay as they are."""
    return bool(plan.restore and plan.restore.at and plan.restore.at.users == "current")


def is_own_history(plan: Plan) -> bool:
    """Return whether a restore goes to a revision that the plan found in the members' own history."""
    return bool(plan.restore and plan.restore.at and plan.restore.lineage.shared >= plan.restore.at.revision)


def require_same_users(plan: Plan, restored: audit.Db, member_dbs: Sequence[audit.Db]) -> None:
    """Raise Refused if the plan keeps the users, and the members have other ones than ``restored``."""
    if keeps_users(plan) and member_dbs:
        ours, *theirs = (db.host.call(users.read_revision, db.path) for db in (restored, *member_dbs))
        if ours != max(theirs):
            raise Refused("etcd's users or roles have changed since the data was staged", code="plan-outdated")


def require_same_history(plan: Plan, restored: audit.Db, member_dbs: Sequence[audit.Db]) -> Audit:
    """Compare the records of dbs that no longer change. Raises Refused if the plan rules out a difference."""
    audited = audit.audit(restored, member_dbs)
    if audited.differ and is_own_history(plan):
        text = f"the staged data differs from the members' own history: {'; '.join(audited.differ)}"
        raise Refused(text, code="plan-outdated")
    return audited


STEP = StepType(
    kind="compare dbs",
    description="compares a db that was staged before the fence with the dbs of the fenced members",
    runbook_lines=runbook_lines,
    do=do,
    result=Audit,
)
