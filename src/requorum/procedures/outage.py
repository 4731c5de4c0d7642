"""What a recovery stops, and for about how long. Pure."""

from collections.abc import Sequence

from requorum.procedures.values import Plan, PlanMember
from requorum.verdict.brief import duration

FIXED_SECONDS, POD_SECONDS, BYTES_A_SECOND = 15, 30, 25e6
"""Rounded up from ``./dev bench lab``: what every recovery takes, what kubelet adds, and how fast it gets through the data."""


def seconds(members: Sequence[PlanMember]) -> int:
    """An estimate of a recovery's time, without the operator's own."""
    data = max((member.place.used for member in members), default=0)
    return round(FIXED_SECONDS + POD_SECONDS * any(member.pod_image for member in members) + data / BYTES_A_SECOND)


def announcement(plan: Plan) -> str:
    """What the operator is told before anything is stopped, in lines."""
    hosts: dict[str, list[str]] = {}
    for name in dict.fromkeys([*(member.host for member in plan.members), *(host.name for host in plan.hosts)]):
        host = plan.host(name)
        stopped = [*(pod.program for pod in host.pods), *(one.unit.removesuffix(".service") for one in host.services)]
        stopped += ["etcd"] if any(member.host == name for member in plan.members) else []
        if stopped:
            hosts.setdefault(", ".join(stopped), []).append(name)
    return "\n".join(
        [
            f"To recover {plan.cluster}, this is stopped and kept from starting:",
            *(f"  on {', '.join(names)}: {what}" for what, names in hosts.items()),
            f"That takes about {duration(seconds(plan.members))}, plus the time that you take to answer.",
            "No data is moved yet: you are asked again before that.",
        ]
    )
