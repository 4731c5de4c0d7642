"""Stop the followers at once, then the leader: nobody is elected on the way, so all logs end at the same entry.

A leader that still takes a follower for connected tries for 15 s to hand over to it. So it is stopped once it has
missed them all.
"""

import contextlib
import re

from requorum.deployments import kinds
from requorum.errors import RequorumError
from requorum.hosts import net
from requorum.hosts.everywhere import at_once
from requorum.procedures.values import Plan, PlanMember
from requorum.proof import prove
from requorum.run import power
from requorum.run.context import Context
from requorum.run.steptype import StepType

ALONE_SECONDS = 2.0
_LEADS = re.compile(r"^etcd_server_is_leader 1$", re.MULTILINE)
_PEER = re.compile(r"^etcd_network_active_peers\{.*\} [1-9]", re.MULTILINE)


def by_hand(plan: Plan, _: None) -> tuple[str, ...]:
    def stop(member: PlanMember) -> str:
        if plan.power.hold:
            return "; ".join(
                line.partition("  #")[0] for line in kinds.by_hand(member.deployment).fence(member.deployment, plan.run)
            )
        own = [unit for unit in member.deployment.units if not member.pod_image]
        return f"systemctl stop {' '.join(own)}" if own else f"fuser -k -TERM {member.place.snap_dir}/db"

    return ("# the followers; a second later the leader", *(f"{stop(one)}  # on {one.host}" for one in plan.started))


def do(context: Context, _: None) -> power.Outcome:
    """Returns the members in the order in which they were stopped."""

    def measures(member: PlanMember, line: re.Pattern[str]) -> bool:
        config = member.config
        return bool(
            line.search(context.host(member).call(net.metrics, config.endpoint, config.ca, config.cert, config.key))
        )

    def stop(member: PlanMember) -> None:
        power.stop_member(context.host(member), context.plan, member)

    def is_leader(member: PlanMember) -> bool:
        with contextlib.suppress(RequorumError):
            if context.host(member).bare and power.runs(context, member):
                return prove.row_of(context.asked_of(member)).leader
        return measures(member, _LEADS)

    leads = at_once(is_leader, context.members)
    leaders = [member for member, leading in zip(context.members, leads, strict=True) if leading]
    followers = [member for member in context.members if member not in leaders]
    at_once(stop, followers)
    power.until(context, lambda: not any(measures(member, _PEER) for member in leaders), ALONE_SECONDS, bool)
    at_once(stop, leaders)
    return power.Outcome(done=tuple(member.name for member in (*followers, *leaders)))


STEP = StepType(
    kind="stop etcd",
    does="stops the followers, then the leader; behind a fence where the cluster is held",
    by_hand=by_hand,
    do=do,
    result=power.Outcome,
    again="always",
)
