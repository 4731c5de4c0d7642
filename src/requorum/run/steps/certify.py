"""Now that etcd has stopped: read every disk in full, and write down what it holds."""

from pathlib import Path

import anyio.from_thread

from requorum.hosts.connection import Here
from requorum.hosts.everywhere import at_once
from requorum.procedures import shutdown
from requorum.procedures.values import Plan
from requorum.reasons import Reason, reasons_of
from requorum.run import journal as journals
from requorum.run import power
from requorum.run.context import Context
from requorum.run.steps import back_up, cordon, look_again, settle
from requorum.run.steptype import StepType
from requorum.shellwords import Line, line
from requorum.survey import poweroff
from requorum.survey.evidence import Survey
from requorum.survey.poweroff_values import PowerOff
from requorum.verdict.decide import decide
from requorum.verdict.poweroff import disk_of
from requorum.verdict.witnesses import runs_now

ELSEWHERE = Path("/var/lib/requorum")
"""Where a host without a member keeps its copy."""
_UNRELATED_TO_DATA = ("rollout-in-progress", "nodes-not-in-inventory", "worker-unreachable")


def by_hand(_: Plan, __: None) -> tuple[Line, ...]:
    return (line("requorum", "survey", "--verify", note="all logs end at one entry, and the verdict is: start as is"),)


def do(context: Context, _: None) -> PowerOff:
    """Raises RequorumError where an etcd runs again."""
    plan = context.plan
    survey = anyio.from_thread.run(look_again.survey_again, plan, context.connections, context.programs)
    look_again.gate_silent(survey)
    if running := [member.name for member in survey.members if runs_now(member)]:
        raise power.restarted(running)
    at_once(lambda member: power.gate_restart(context.host(member), plan, member, context.deadline), context.members)
    made = shutdown.in_place_of(plan.power.certificate, _certificate(context, survey), survey)
    poweroff.write(Here(), context.journal.folder / poweroff.NAME, made)
    at_once(lambda member: poweroff.keep(context.host(member), member.place, member.config, made), context.members)
    others = {host.name for host in plan.hosts if host.pods or host.services} - {member.host for member in plan.members}
    for name in others - context.journal.left_out.keys():
        poweroff.write(context.connections[name], ELSEWHERE / f"{plan.cluster}-{poweroff.NAME}", made)
    if made.snapshots and not made.doubts and all(map(_allows_pruning, reasons_of(plan))):
        at_once(lambda member: back_up.prune(context, member), context.members)
    return made


def _allows_pruning(warning: Reason) -> bool:
    """Return whether a warning casts no doubt on the new snapshot. Some clusters get such a warning at every shutdown."""
    return warning.code in _UNRELATED_TO_DATA or (warning.code, warning.subject) == ("upgrade-in-progress", "kubelet")


def _certificate(context: Context, survey: Survey) -> PowerOff:
    plan, journal = context.plan, context.journal
    disks = tuple(disk for member in survey.members if (disk := disk_of(member)))
    term, index = max(((disk.term, disk.index) for disk in disks), default=(0, 0))
    settled, nodes = settle.STEP.of(journal) or settle.Settled(), cordon.STEP.of(journal) or power.Outcome()
    return PowerOff(
        cluster=plan.cluster,
        cluster_id=plan.cluster_id,
        run=plan.run,
        serial=plan.power.serial,
        at=survey.at,
        by=journals.operator_here(),
        term=term,
        index=index,
        revision=max((disk.revision for disk in disks), default=0),
        hash=settled.hash,
        hash_revision=settled.revision,
        compacted=settled.compacted,
        disks=disks,
        cordoned=nodes.done,
        cordoned_before=nodes.left,
        stopped=shutdown.stopped_by(plan),
        snapshots=(back_up.STEP.of(journal) or power.Outcome()).done,
        held=plan.power.hold or all(member.deployment.fenced_by for member in plan.members),
        doubts=tuple(shutdown.doubts(survey, decide(survey))),
    )


STEP = StepType(
    kind="certify",
    does="reads every disk in full, and keeps the power-off certificate on every host and on this machine",
    by_hand=by_hand,
    do=do,
    result=PowerOff,
    again="always",
)
