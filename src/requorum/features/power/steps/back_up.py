"""Before a shutdown, save a snapshot from a healthy voter, verify it, and copy it to every member's host."""

from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.shell.shellwords import Line, line, quote
from requorum.features.power.plans.shutdown import SNAPSHOTS_KEPT
from requorum.features.power.steps import power
from requorum.features.power.steps.power import Outcome
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember
from requorum.runs.state.formats import SHUTDOWN_SNAPSHOT
from requorum.runs.support import sending
from requorum.runs.support.context import Context, save_snapshot
from requorum.runs.support.manual_commands import etcdctl_argv, work_path
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import prove
from requorum.survey.evidence.model import SHUTDOWN
from requorum.survey.readers import data_dir


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    path = work_path(plan, plan.speaker, SHUTDOWN_SNAPSHOT)
    return (
        line(*etcdctl_argv((plan.speaker,)), "snapshot", "save", path),
        line("sha256sum", path, note="then copy the snapshot to every host, and compare the checksums"),
    )


def do(context: Context, _: None) -> Outcome:
    """Save and distribute the snapshot. The result lists each copy as ``HOST:PATH``."""
    return power.run_optional(
        context,
        Reason(code="snapshot-not-saved", text="no snapshot was saved to the hosts"),
        lambda: _save_and_distribute(context),
        share=0.6,
    )


def _save_and_distribute(context: Context) -> Outcome:
    owner = context.plan.speaker
    host, path = context.host(owner), context.work_dir(owner) / SHUTDOWN_SNAPSHOT
    prove.wait_healthy(context.client_of(owner), context.down_reason)
    save_snapshot(context, context.plan.speaker, path)
    db = host.call(data_dir.read_snapshot, str(path), owner.host, in_full=True).sound_db
    if db is None:
        raise RequorumError(
            f"the snapshot from {owner.name} is damaged", hint=f"run `requorum inspect {quote(path)}` for details"
        )
    copies = [(member, str(context.work_dir(member) / SHUTDOWN_SNAPSHOT)) for member in context.members]
    sending.send(
        context, owner, str(path), [copy for copy in copies if copy[0] != owner], host.call(files.compute_sha256, path)
    )
    result = Outcome(
        done=tuple(f"{member.host}:{copy}" for member, copy in copies),
    )
    if db.known_checked:
        return result
    text = f"the snapshot on {owner.host} was not fully verified"
    return add_warnings(result, Reason(code="snapshot-not-verified", subject=owner.host, text=text))


def prune(context: Context, member: PlanMember) -> None:
    """Delete the snapshots of older shutdowns from a member's host, so that nightly shutdowns do not fill its disk."""
    host, work = context.host(member), Path(member.place.work)
    runs = [name for name in host.call(files.list_dir, work) if name.endswith(SHUTDOWN) and name != context.plan.run]
    earlier = [path for run in runs if host.call(files.check_exists, path := work / run / SHUTDOWN_SNAPSHOT)]
    for path in earlier[: 1 - SNAPSHOTS_KEPT]:
        host.call(files.remove_created, path)


STEP = StepType(
    kind="back up",
    description="saves a snapshot, verifies it, and copies it to every member's host",
    runbook_lines=runbook_lines,
    do=do,
    result=Outcome,
)
