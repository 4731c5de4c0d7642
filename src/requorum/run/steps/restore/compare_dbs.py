"""Compare a db that was staged before the fence with the members' dbs, now that those no longer change."""

from requorum.errors import Refused, RequorumError
from requorum.etcdfiles.mvcc import users
from requorum.procedures.model import Plan
from requorum.run.steps.restore import build_snapshot, stage
from requorum.run.support import mirrors, staged_early
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shell.shellwords import Line, comment
from requorum.workbench import audit
from requorum.workbench.audit import Audit


def runbook_lines(_plan: Plan, _: None) -> tuple[Line, ...]:
    return (comment("compare the records of the staged db with each member's db; etcd has no tool for this step"),)


def do(context: Context, _: None) -> Audit:
    """Return the result of the comparison. The operator chose the data, so a difference is normally a warning.

    Raises Refused if it disproves the plan: that its revision is in the cluster's history, or that the users stay.
    """
    plan = context.plan
    staged = stage.STEP.result_in(context.journal, plan.source_on)
    if staged is None or staged.snapshot is None:
        raise RequorumError(f"the journal has no record of the data restored on {plan.source_on}")
    # Every member has the same bytes by now. The build host may be lost, but otherwise has them in its cache.
    member = min(plan.started, key=lambda member: (member.host in plan.without_python, member.name != plan.source_on))
    path = str(stage.restored_db(context, member))
    host = mirrors.reader(context, member.host, files=[path])
    restored = audit.Db(name="source", host=host, path=path, before_restore=staged.snapshot)
    member_dbs = build_snapshot.reference_dbs(context)
    if plan.restore and plan.restore.at and plan.restore.at.users == "current" and member_dbs:
        ours, *theirs = (db.host.call(users.read_revision, db.path) for db in (restored, *member_dbs))
        if ours != max(theirs):
            raise _outdated(plan, "etcd's users or roles have changed since the data was staged")
    audited = audit.audit(restored, member_dbs)
    restore = plan.restore
    if audited.differ and restore and restore.at and restore.lineage.shared >= restore.at.revision:
        raise _outdated(plan, f"the staged data differs from the members' own history: {'; '.join(audited.differ)}")
    return audited


def _outdated(plan: Plan, text: str) -> Refused:
    changed = f"etcd is fenced on {', '.join(member.name for member in plan.members)}; no member's data was changed"
    return Refused(text, code="plan-outdated", changed=changed, hint=staged_early.after_fence(plan))


STEP = StepType(
    kind="compare dbs",
    description="compares a db that was staged before the fence with the dbs of the fenced members",
    runbook_lines=runbook_lines,
    do=do,
    result=Audit,
)
