"""Stop Kubernetes and etcd on all hosts at once if a shutdown runs out of time or fails while on battery power.

No locks are checked and no journals are written on the hosts, because a hung host would delay the others. This is safe
because the run was about to stop the same processes anyway.
"""

import contextlib
import time
from collections.abc import Callable
from functools import partial

from requorum.base.errors import RequorumError
from requorum.features.power.plans.shutdown import API_SERVERS, CONTROLLERS, KUBELETS
from requorum.features.power.steps import power
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import processes
from requorum.plans.model import Plan, PlanHost, PlanMember
from requorum.runs.steps.common import stop_services
from requorum.runs.support.context import member_directories


def stop_everything(plan: Plan, connections: Connections, seconds: float) -> dict[str, str]:
    """Stop Kubernetes and etcd within ``seconds``. Return the hosts where this may have failed, with the reasons."""
    deadline = time.monotonic() + seconds

    def stop(host: PlanHost) -> str:
        connection = connections[host.name]
        stop_kubernetes = partial(power.stop_components, connection, host, (*CONTROLLERS, *API_SERVERS, *KUBELETS))
        members = [member for member in plan.members if member.host == host.name]
        actions: list[tuple[str, Callable[[], object]]] = [
            *(
                ("etcd may still be running", partial(_stop_etcd, connection, plan, member, seconds / 4))
                for member in members
            ),
            ("Kubernetes may still be running", stop_kubernetes),
            *(
                ("etcd may still be running", partial(power.require_no_restart, connection, plan, member, deadline))
                for member in members
            ),
        ]
        if plan.power.hold and (host.services or host.pods):
            actions.append(("Kubernetes is not fenced", partial(stop_services.fence, connection, host, plan.run)))
        with contextlib.suppress(RequorumError, OSError):
            call_with_timeout(stop_kubernetes, seconds / 4)
        for consequence, action in actions:
            try:
                call_with_timeout(action, deadline - time.monotonic())
            except (RequorumError, OSError) as err:
                return f"{consequence}: {err}"
        return ""

    return {
        host.name: reason for host, reason in zip(plan.hosts, parallel_map(stop, plan.hosts), strict=True) if reason
    }


def _stop_etcd(host: Connection, plan: Plan, member: PlanMember, seconds: float) -> None:
    """Stop a member's etcd, and signal the process directly if a normal stop takes longer than ``seconds``.

    A normal stop can stall because systemd waits for a hung unit, or because a leader waits for stopped followers.
    Killing etcd is safer than leaving it running until the power fails, because only a power cut can tear a write.
    """
    try:
        call_with_timeout(lambda: power.stop_member(host, plan, member), seconds)
    except TimeoutError:
        host.call(processes.stop_holders, member_directories(member), min(seconds / 2, processes.STOP_SECONDS / 2))
