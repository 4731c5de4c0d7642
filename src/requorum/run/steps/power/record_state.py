"""After etcd has stopped, read every disk in full and save its state in the shutdown record."""

from pathlib import Path

from requorum.evidence.model import Survey
from requorum.evidence.shutdown_record import PowerOff
from requorum.hosts.connection import LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.procedures import shutdown
from requorum.procedures.model import Plan
from requorum.reasons import Reason, reasons_of
from requorum.run.state import journal as journals
from requorum.run.steps.common import resurvey
from requorum.run.steps.power import back_up, cordon, quiesce
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line
from requorum.survey.member import shutdown_record
from requorum.verdict.cluster.shutdown_record import disk_of
from requorum.verdict.cluster.wal_checks import runs_now
from requorum.verdict.decide import decide

ELSEWHERE = Path("/var/lib/requorum")
"""The directory for the shutdown record on hosts that have no etcd member."""
_UNRELATED_TO_DATA = ("rollout-in-progress", "nodes-not-in-inventory", "worker-unreachable")


def by_hand(_: Plan, __: None) -> tuple[Line, ...]:
    return (
        line(
            "requorum",
            "survey",
            "--verify",
            note="all WALs must end at the same entry, and the verdict must be: start as is",
        ),
    )


def do(context: Context, _: None) -> PowerOff:
    """Write the shutdown record to the hosts and this machine. Raise RequorumError if any member has restarted."""
    plan = context.plan
    survey = resurvey.survey_again(plan, context.connections, context.programs)
    resurvey.gate_silent(survey)
    if running := [member.name for member in survey.members if runs_now(member)]:
        raise power.restarted(running)
    parallel_map(
        lambda member: power.gate_restart(context.host(member), plan, member, context.deadline), context.members
    )
    record = shutdown.in_place_of(plan.power.certificate, _certificate(context, survey), survey)
    shutdown_record.write(LocalConnection(), context.journal.folder / shutdown_record.NAME, record)
    parallel_map(
        lambda member: shutdown_record.keep(context.host(member), member.place, member.config, record), context.members
    )
    non_member_hosts = {host.name for host in plan.hosts if host.pods or host.services} - {
        member.host for member in plan.members
    }
    for name in non_member_hosts - context.journal.left_out.keys():
        shutdown_record.write(context.connections[name], ELSEWHERE / f"{plan.cluster}-{shutdown_record.NAME}", record)
    if record.snapshots and not record.doubts and all(map(_allows_pruning, reasons_of(plan))):
        parallel_map(lambda member: back_up.prune(context, member), context.members)
    return record


def _allows_pruning(warning: Reason) -> bool:
    """Return whether old snapshots may be pruned despite a warning, because it does not affect the new snapshot.

    Some clusters get such a warning at every shutdown.
    """
    return warning.code in _UNRELATED_TO_DATA or (warning.code, warning.subject) == ("upgrade-in-progress", "kubelet")


def _certificate(context: Context, survey: Survey) -> PowerOff:
    plan, journal = context.plan, context.journal
    disks = tuple(disk for member in survey.members if (disk := disk_of(member)))
    term, index = max(((disk.term, disk.index) for disk in disks), default=(0, 0))
    quiesced, nodes = quiesce.STEP.of(journal) or quiesce.Settled(), cordon.STEP.of(journal) or power.Outcome()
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
        hash=quiesced.hash,
        hash_revision=quiesced.revision,
        compacted=quiesced.compacted,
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
    does="reads every disk in full and saves the shutdown record on every host and on this machine",
    by_hand=by_hand,
    do=do,
    result=PowerOff,
    again="always",
)
