"""Stop the followers at once, then the leader: nobody is elected on the way, so all logs end at the same entry.

A leader that still takes a follower for connected tries for 15 s to hand over to it. So it is stopped once it has
missed them all.
"""

from requorum.deployments import kinds
from requorum.deployments.systemd.manual_commands import systemctl
from requorum.evidence.model import Unknown
from requorum.hosts.parallel import parallel_map
from requorum.procedures.model import Plan, PlanMember
from requorum.reasons import Reason, add_warnings
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment, line
from requorum.survey.member import health

ALONE_SECONDS = 2.0


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    def stop(member: PlanMember) -> tuple[Line, ...]:
        where = f"on {member.host}"
        if plan.power.hold:
            return (comment(where), *kinds.by_hand(member.deployment).fence(member.deployment, plan.run))
        if member.deployment.units and not member.pod_image:
            return (line(*systemctl("stop", *member.deployment.units), note=where),)
        return (line("fuser", "-k", "-TERM", f"{member.place.snap_dir}/db", note=where),)

    commands = (command for member in plan.started for command in stop(member))
    return (comment("the followers; a second later the leader"), *commands)


def do(context: Context, _: None) -> power.Outcome:
    """Returns the members in the order in which they were stopped."""

    def stop(member: PlanMember) -> None:
        power.stop_member(context.host(member), context.plan, member)

    def is_leader(member: PlanMember) -> bool | Unknown:
        if not power.runs(context, member):
            return False
        return health.is_leader(context.host(member), member.config, lambda: context.asked_of(member).tools)

    def is_alone(member: PlanMember) -> bool:
        measured = health.measure(context.host(member), member.config)
        return not isinstance(measured, Unknown) and not measured.has_peers  # without metrics, wait the full time

    roles = [*zip(context.members, parallel_map(is_leader, context.members), strict=True)]
    leaders = [member for member, role in roles if role is True]
    unknown = [(member, role) for member, role in roles if isinstance(role, Unknown) and not leaders]
    last = leaders or [member for member, _ in unknown]
    followers = [member for member in context.members if member not in last]
    parallel_map(stop, followers)
    if followers:
        power.until(context, lambda: all(map(is_alone, last)), ALONE_SECONDS, bool)
    parallel_map(stop, last)
    outcome = power.Outcome(done=tuple(member.name for member in (*followers, *last)))
    if len(unknown) < 2:
        return outcome
    reasons = "; ".join(f"{member.name}: {role.unknown}" for member, role in unknown)
    text = f"the leader could not be identified, so it may not have been stopped last: {reasons}"
    return add_warnings(outcome, Reason(code="leader-unknown", text=text))


STEP = StepType(
    kind="stop etcd",
    does="stops the followers, then the leader; behind a fence where the cluster is held",
    by_hand=by_hand,
    do=do,
    result=power.Outcome,
    again="always",
)
