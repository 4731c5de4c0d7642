"""After etcd has stopped, read every disk in full and save its state in the shutdown record."""

from pathlib import Path

from requorum.base.messages.reasons import Reason, reasons_of
from requorum.base.shell.shellwords import Line, line
from requorum.features.power.plans import shutdown
from requorum.features.power.steps import back_up, cordon, power, quiesce
from requorum.hosts.connection import LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.plans.model import Plan
from requorum.plans.outage import services_stopped_by
from requorum.runs.state import journal as journals
from requorum.runs.steps.common import resurvey
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.model import Survey
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.member import shutdown_record
from requorum.verdict.cluster.shutdown_record import disk_state
from requorum.verdict.cluster.wal_checks import is_running
from requorum.verdict.decide import decide

NON_MEMBER_DIRECTORY = Path("/var/lib/requorum")
"""The directory for the shutdown record on hosts that have no etcd member."""
_UNRELATED_TO_DATA = ("rollout-in-progress", "nodes-not-in-inventory", "worker-unreachable")


def runbook_lines(_: Plan, __: None) -> tuple[Line, ...]:
    return (
        line(
            "requorum",
            "survey",
            "--verify",
            note="check that all WALs end at the same entry and that the verdict is 'start as is'",
        ),
    )


def do(context: Context, _: None) -> ShutdownRecord:
    """Write the shutdown record to the hosts and this machine. Raises RequorumError if any member has restarted."""
    plan = context.plan
    survey = resurvey.survey_again(plan, context.connections, context.local_binaries)
    resurvey.require_reachable(survey)
    if running := [member.name for member in survey.members if is_running(member)]:
        raise power.restarted_error(running)
    parallel_map(
        lambda member: power.require_no_restart(context.host(member), plan, member, context.deadline), context.members
    )
    record = shutdown.merge_records(plan.power.certificate, _build_record(context, survey), survey)
    shutdown_record.write(LocalConnection(), context.journal.directory / shutdown_record.FILE_NAME, record)
    parallel_map(
        lambda member: shutdown_record.save(context.host(member), member.place, member.config, record), context.members
    )
    non_member_hosts = {host.name for host in plan.hosts if host.pods or host.services} - {
        member.host for member in plan.members
    }
    for name in non_member_hosts - context.journal.left_out.keys():
        shutdown_record.write(
            context.connections[name], NON_MEMBER_DIRECTORY / f"{plan.cluster}-{shutdown_record.FILE_NAME}", record
        )
    if record.snapshots and not record.doubts and all(map(_allows_pruning, reasons_of(plan))):
        parallel_map(lambda member: back_up.prune(context, member), context.members)
    return record


def _allows_pruning(warning: Reason) -> bool:
    """Return whether older snapshots may be deleted despite this shutdown warning.

    Deletion is allowed only if the warning is unrelated to etcd's data.
    """
    return warning.code in _UNRELATED_TO_DATA or (warning.code, warning.subject) == ("upgrade-in-progress", "kubelet")


def _build_record(context: Context, survey: Survey) -> ShutdownRecord:
    plan, journal = context.plan, context.journal
    disks = tuple(disk for member in survey.members if (disk := disk_state(member)))
    term, index = max(((disk.term, disk.index) for disk in disks), default=(0, 0))
    quiesced, nodes = (
        quiesce.STEP.result_in(journal) or quiesce.Quiesced(),
        cordon.STEP.result_in(journal) or power.Outcome(),
    )
    return ShutdownRecord(
        cluster=plan.cluster,
        cluster_id=plan.cluster_id,
        run=plan.run,
        serial=plan.power.serial,
        at=survey.at,
        by=journals.current_operator(),
        term=term,
        index=index,
        revision=max((disk.revision for disk in disks), default=0),
        hash=quiesced.hash,
        hash_revision=quiesced.revision,
        compacted=quiesced.compacted,
        disks=disks,
        cordoned=nodes.done,
        cordoned_before=nodes.left,
        stopped=services_stopped_by(plan),
        snapshots=(back_up.STEP.result_in(journal) or power.Outcome()).done,
        held=plan.power.hold or all(member.deployment.fenced_by for member in plan.members),
        doubts=tuple(shutdown.record_caveats(survey, decide(survey))),
    )


STEP = StepType(
    kind="certify",
    description="reads every disk in full and saves the shutdown record on every host and on this machine",
    runbook_lines=runbook_lines,
    do=do,
    result=ShutdownRecord,
    repeat="always",
)
