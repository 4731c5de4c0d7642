"""What a recovery stops, and for about how long. Pure."""

from collections.abc import Sequence

from requorum.procedures.model import Plan, PlanMember
from requorum.verdict.explain.summary import duration

FIXED_SECONDS, POD_SECONDS, BYTES_A_SECOND = 15, 30, 25e6
"""Rounded up from ``./dev bench lab``: what every recovery takes, what kubelet adds, and how fast it gets through the data."""


def seconds(members: Sequence[PlanMember]) -> int:
    """An estimate of a recovery's time, without the operator's own."""
    data = max((member.place.used for member in members), default=0)
    return round(FIXED_SECONDS + POD_SECONDS * any(member.pod_image for member in members) + data / BYTES_A_SECOND)


def announcement(plan: Plan) -> str:
    """What the operator is told before anything is stopped or fenced, in lines."""
    to_stop: dict[str, list[str]] = {}
    to_fence: dict[str, list[str]] = {}
    for name in dict.fromkeys([*(member.host for member in plan.members), *(host.name for host in plan.hosts)]):
        programs = _programs(plan, name)
        for hosts, wanted in ((to_stop, True), (to_fence, False)):
            if some := [program for program, may_run in programs.items() if may_run == wanted]:
                hosts.setdefault(", ".join(some), []).append(name)
    lines = []
    if to_stop:
        lines += [f"To recover {plan.cluster}, this is stopped if it runs, and kept from starting:", *_by_host(to_stop)]
    if to_fence:
        first = "This is" if to_stop else f"To recover {plan.cluster}, nothing has to be stopped. This is"
        lines += [f"{first} down already, and is kept from starting:", *_by_host(to_fence)]
    return "\n".join(
        [
            *lines,
            f"That takes about {duration(seconds(plan.members))}, plus the time that you take to answer.",
            "No data is moved yet: you are asked again before that.",
        ]
    )


def _programs(plan: Plan, name: str) -> dict[str, bool]:
    """Return what a recovery fences on a host, and whether each may be running. Pods outlive their kubelet."""
    host = plan.host(name)
    programs = {pod.program: not pod.fenced_by for pod in host.pods}
    programs |= {
        unit.unit.removesuffix(".service"): unit.active not in ("inactive", "failed") for unit in host.services
    }
    if members := [member for member in plan.members if member.host == name]:
        programs["etcd"] = not all(member.stopped for member in members)
    return programs


def _by_host(hosts: dict[str, list[str]]) -> list[str]:
    return [f"  on {', '.join(names)}: {programs}" for programs, names in hosts.items()]
