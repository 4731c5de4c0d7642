"""Stop all followers in parallel, then the leader. This avoids an election, so all WALs end at the same entry.

A leader that still considers a follower connected spends 15 s trying to transfer leadership to that follower. The
leader is therefore stopped only after it has noticed that all followers are gone.
"""

from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.shell.shellwords import Line, comment, line
from requorum.deployments import kinds
from requorum.deployments.systemd.manual_commands import systemctl
from requorum.features.power.steps import power
from requorum.hosts.parallel import parallel_map
from requorum.plans.model import Plan, PlanMember
from requorum.runs.support.context import Context, is_running
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.model import Unknown
from requorum.survey.member import health

DISCONNECT_SECONDS = 2.0


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    def stop(member: PlanMember) -> tuple[Line, ...]:
        host_note = f"on {member.host}"
        if plan.power.hold:
            return (
                comment(host_note),
                *kinds.manual_commands_for(member.deployment).fence(member.deployment, plan.run),
            )
        if member.deployment.units and not member.pod_image:
            return (line(*systemctl("stop", *member.deployment.units), note=host_note),)
        traits = member.deployment.traits
        if traits.container:  # its engine would restart it after a signal
            return (line(traits.engine, "stop", traits.container, note=host_note),)
        return (line("fuser", "-k", "-TERM", f"{member.place.snap_dir}/db", note=host_note),)

    commands = (command for member in plan.started for command in stop(member))
    return (comment("stop the followers first, then the leader one second later"), *commands)


def do(context: Context, _: None) -> power.Outcome:
    """Stop all members. The result lists them in the order in which they were stopped."""

    def stop(member: PlanMember) -> None:
        power.stop_member(context.host(member), context.plan, member)

    def is_leader(member: PlanMember) -> bool | Unknown:
        if not is_running(context, member):
            return False
        return health.is_leader(context.host(member), member.config, lambda: context.client_of(member).binaries)

    def is_alone(member: PlanMember) -> bool:
        metrics = health.read_metrics(context.host(member), member.config)
        return not isinstance(metrics, Unknown) and not metrics.has_peers  # without metrics, wait the full time

    roles = [*zip(context.members, parallel_map(is_leader, context.members), strict=True)]
    leaders = [member for member, role in roles if role is True]
    unknown = [(member, role) for member, role in roles if isinstance(role, Unknown) and not leaders]
    last = leaders or [member for member, _ in unknown]
    followers = [member for member in context.members if member not in last]
    parallel_map(stop, followers)
    if followers:
        power.poll(context, lambda: all(map(is_alone, last)), DISCONNECT_SECONDS, bool)
    parallel_map(stop, last)
    outcome = power.Outcome(done=tuple(member.name for member in (*followers, *last)))
    if len(unknown) < 2:
        return outcome
    reasons = "; ".join(f"{member.name}: {role.unknown}" for member, role in unknown)
    text = f"the leader could not be identified, so it may not have been stopped last: {reasons}"
    return add_warnings(outcome, Reason(code="leader-unknown", text=text))


STEP = StepType(
    kind="stop etcd",
    description="stops the followers, then the leader, and fences them if --hold was given",
    runbook_lines=runbook_lines,
    do=do,
    result=power.Outcome,
    repeat="always",
)
