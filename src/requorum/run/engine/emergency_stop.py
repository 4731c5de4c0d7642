"""When a shutdown's time runs out, or a step fails with the battery draining: each host stops what it has, and
waits for no other.

No lock is checked and no journal written on the hosts, for one that hangs would hold up the rest. That is safe because it only
stops what the run was about to stop.
"""

import contextlib
import time
from collections.abc import Callable
from functools import partial

from requorum.errors import RequorumError
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import processes
from requorum.procedures.model import Plan, PlanHost, PlanMember
from requorum.procedures.shutdown import API_SERVERS, CONTROLLERS, KUBELETS
from requorum.run.steps.common import stop_services
from requorum.run.support import power
from requorum.run.support.context import folders_of


def stop_everything(plan: Plan, connections: Connections, seconds: float) -> dict[str, str]:
    """Returns the hosts on which something may still run after so many seconds, and why."""
    deadline = time.monotonic() + seconds

    def stop(host: PlanHost) -> str:
        connection = connections[host.name]
        writers = partial(power.stop_programs, connection, host, (*CONTROLLERS, *API_SERVERS, *KUBELETS))
        members = [one for one in plan.members if one.host == host.name]
        acts: list[tuple[str, Callable[[], object]]] = [
            *(("etcd may still run", partial(_stop_etcd, connection, plan, one, seconds / 4)) for one in members),
            ("Kubernetes may still run", writers),
            *(("etcd may still run", partial(power.gate_restart, connection, plan, one, deadline)) for one in members),
        ]
        if plan.power.hold and (host.services or host.pods):
            acts.append(("Kubernetes is not fenced", partial(stop_services.fence, connection, host, plan.run)))
        with contextlib.suppress(RequorumError, OSError):
            call_with_timeout(writers, seconds / 4)
        for what, act in acts:
            try:
                call_with_timeout(act, deadline - time.monotonic())
            except (RequorumError, OSError) as err:
                return f"{what}: {err}"
        return ""

    return {host.name: why for host, why in zip(plan.hosts, parallel_map(stop, plan.hosts), strict=True) if why}


def _stop_etcd(host: Connection, plan: Plan, member: PlanMember, seconds: float) -> None:
    """systemd lets etcd's stop wait for a unit that hangs, and a leader waits for followers that are gone. Even a SIGKILL tears
    nothing while the kernel lives on; a power cut may."""
    try:
        call_with_timeout(lambda: power.stop_member(host, plan, member), seconds)
    except TimeoutError:
        host.call(processes.stop_holders, folders_of(member), min(seconds / 2, processes.STOP_SECONDS / 2))
