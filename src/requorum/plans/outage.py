"""Describe which services a recovery stops, and estimate for how long."""

from collections.abc import Sequence

from requorum.base.messages.phrases import format_duration
from requorum.plans.model import Plan, PlanMember

FIXED_SECONDS, POD_SECONDS, BYTES_PER_SECOND = 15, 30, 25e6
"""Conservative inputs for estimating a recovery's duration, based on measurements with ``./dev bench lab``."""


def estimate_seconds(members: Sequence[PlanMember]) -> int:
    """Estimate the duration of a recovery in seconds, excluding time spent at prompts."""
    data_bytes = max((member.place.used for member in members), default=0)
    return round(
        FIXED_SECONDS + POD_SECONDS * any(member.pod_image for member in members) + data_bytes / BYTES_PER_SECOND
    )


def announcement(plan: Plan) -> str:
    """Return the notice that the operator confirms before anything is stopped or fenced."""
    to_stop: dict[str, list[str]] = {}
    to_fence: dict[str, list[str]] = {}
    for name in dict.fromkeys([*(member.host for member in plan.members), *(host.name for host in plan.hosts)]):
        services = _services_to_fence(plan, name)
        for hosts, running in ((to_stop, True), (to_fence, False)):
            if matching := [program for program, may_run in services.items() if may_run == running]:
                hosts.setdefault(", ".join(matching), []).append(name)
    lines = []
    verb = "restore" if plan.restore else "recover"
    if to_stop:
        lines.append(f"To {verb} {plan.cluster}, these services will be stopped and kept down:")
        lines += [*_format_by_host(to_stop), *(f"{line} (already down)" for line in _format_by_host(to_fence))]
    elif to_fence:
        lines.append(f"To {verb} {plan.cluster}, these stopped services will be kept down:")
        lines += _format_by_host(to_fence)
    started = [member for member in plan.members if member.role != "left out"]
    if claims := [claim for member in started if (claim := member.deployment.traits.missing_claim)]:
        lines.append(f"New, empty volumes will be created for {', '.join(claims)}. A rollback keeps them.")
    if serving := plan.repairs.serving:
        lines.append(f"etcd may be serving on {', '.join(serving)}. Its clients have an outage until the run ends.")
    duration = format_duration(estimate_seconds(plan.members))
    if plan.restore:
        lines.append(f"The restore takes about {duration}.")
    else:
        lines.append(f"The recovery takes about {duration}, and asks again before any data is moved.")
    return "\n".join(lines)


def _services_to_fence(plan: Plan, name: str) -> dict[str, bool]:
    """For each service that a recovery fences on a host, return whether the service may be running.

    An unfenced static pod is assumed to be running even if kubelet is stopped, because stopping kubelet does not stop
    its pods.
    """
    host = plan.host(name)
    services = {pod.program: not pod.fenced_by for pod in host.pods}
    services |= {
        unit.unit.removesuffix(".service"): unit.active not in ("inactive", "failed") for unit in host.services
    }
    if members := [member for member in plan.members if member.host == name]:
        services["etcd"] = not all(member.stopped for member in members)
    return services


def _format_by_host(hosts: dict[str, list[str]]) -> list[str]:
    return [f"  on {', '.join(names)}: {services}" for services, names in hosts.items()]


def services_stopped_by(plan: Plan) -> tuple[str, ...]:
    """Return the static pods and units, other than etcd, that the plan stops, each as ``HOST: NAME``."""
    return tuple(
        f"{host.name}: {name}"
        for host in plan.hosts
        for name in (
            *(pod.program for pod in host.pods),
            *(service.unit for service in host.services if service.wanted),
        )
    )
