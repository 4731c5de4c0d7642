"""Write the initial-cluster settings to a member's configuration and lift its fence, so that etcd can start."""

from dataclasses import dataclass, field

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import Line, comment
from requorum.deployments import kinds, units
from requorum.hosts.system import files
from requorum.plans import configuration
from requorum.plans.model import Plan, PlanMember
from requorum.runs.support import edits, joining_etcd, joining_wal, leftover_fences, member_api
from requorum.runs.support.context import Context, member_directories, require_stopped, set_aside_new_data
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Configured:
    """The settings that were written to the member's configuration, by name."""

    settings: dict[str, str] = field(default_factory=dict)


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    changes, temporary = (
        configuration.permanent_settings(plan, member),
        configuration.first_start_settings(plan, member),
    )
    lines = kinds.manual_commands_for(member.deployment).lift_fence(
        member.deployment, plan.run, changes, temporary, member.config
    )
    if not _needs_joining_wal(plan, member):
        return lines
    flags = f"--initial-cluster={plan.initial_cluster} --initial-cluster-state=existing"
    flags += f" --initial-advertise-peer-urls={','.join(member.config.peer_urls)}"
    return *lines, comment(f"run etcd or a copy of its container with {flags} until it has joined, then stop it")


def _needs_joining_wal(plan: Plan, member: PlanMember) -> bool:
    return plan.kind == "replace member" and member.deployment.traits.fixed_settings


def _prepare_join(context: Context, member: PlanMember) -> None:
    """Give a new member the files with which it needs no initial-cluster settings."""
    host, scratch = context.host(member), context.work_dir(member) / "joining"
    if not host.call(files.check_exists, scratch):  # otherwise, an earlier attempt's etcd may be running
        require_stopped(context, member)
    if all(joining_etcd.advertises_itself(other.config) for other in member_api.kept_members(context)):
        _write_joining_wal(context, member)
        return
    argv = joining_etcd.command(context.binaries_of(member).etcd, member.config, context.plan.initial_cluster)
    joining_etcd.join(host, argv, member.config, member.deployment.user, scratch, context.check_interrupt)


def _write_joining_wal(context: Context, member: PlanMember) -> None:
    header = member_api.run_etcdctl(context, member_api.kept_members(context), "member", "list")["header"]
    if (learner := member_api.find_new_member(context)) is None:
        raise RequorumError(f"{member.name} was added, but is no longer in the member list")
    data_dir, wal_dir = member_directories(member)
    host, user = context.host(member), member.deployment.user
    joining_wal.write(host, data_dir, wal_dir, user, member_id=learner.id, cluster_id=int(header["cluster_id"]))


def do(context: Context, member: PlanMember) -> Configured:
    """Write the settings that the member needs to start, and lift its fence. The original configuration is preserved."""
    driver, host = kinds.driver_for(member.deployment), context.host(member)
    changes = configuration.permanent_settings(context.plan, member)
    skipped = units.uneditable(host, member.deployment, changes)  # etcd ignores these once it has a WAL
    if driver.fenced_by(host, member.deployment):
        if _needs_joining_wal(context.plan, member) or (skipped and member.role == "replace"):
            _prepare_join(context, member)
        require_stopped(context, member)
    if member.role == "replace" and member.deployment.supervised:  # its host may have missed the end of an earlier run
        layouts = [(other.host, other.place) for other in context.members]
        is_finished = leftover_fences.finished_on(context.connections, layouts)
        leftover_fences.release(host, lambda run: run in context.plan.earlier_runs or is_finished(run))
    temporary = configuration.first_start_settings(context.plan, member)
    edits.lift_fence(context, member, changes, temporary)
    return Configured(settings={name: value for name, value in changes.items() if name not in skipped})


def undo(context: Context, member: PlanMember) -> None:
    """Fence the member again and stop its etcd, which may have started once this step lifted the fence.

    In a member replacement, also set aside the files that the new etcd wrote. A rebuild does that when it undoes the
    install step, but a replacement has no install step.
    """
    driver, host = kinds.driver_for(member.deployment), context.host(member)
    edits.preserve(context, member)
    driver.fence(host, member.deployment, context.plan.run)
    driver.clear_temporary_settings(host, member.deployment)
    driver.stop(host, member.deployment, member_directories(member))
    if member.role == "replace":
        set_aside_new_data(context, member)


STEP = StepType(
    kind="configure",
    description="writes the initial-cluster settings that a member needs, and lifts its fence",
    runbook_lines=runbook_lines,
    do=do,
    result=Configured,
    undo=undo,
    undo_title="fence and stop the started members",
    moves_data=True,
    undo_sequential=True,
    pipelined=True,
)
