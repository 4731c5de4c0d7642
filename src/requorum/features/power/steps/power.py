"""Shared code for shutdown and startup steps: results, time limits, and stopping services."""

import contextlib
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import HasWarnings, Reason, add_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts
from requorum.base.shell.shellwords import Line
from requorum.deployments import kinds
from requorum.deployments.controlplane import components
from requorum.deployments.controlplane import manual_commands as service_commands
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import commands, processes
from requorum.plans.model import Plan, PlanHost, PlanMember
from requorum.runs.kubernetes.kubectl import Kubectl
from requorum.runs.state.journal import Journal
from requorum.runs.state.lock import unblock_clients
from requorum.runs.support.context import Context, member_directories
from requorum.runs.support.manual_commands import stop_pod
from requorum.runs.verify import prove
from requorum.runs.verify.kubernetes import kubectl_for

T = TypeVar("T")
RESERVED_SECONDS = 30.0
"""Seconds of a shutdown's time limit that are reserved for stopping Kubernetes and etcd."""
RESTART_SECONDS = 2.0
"""How long to watch a stopped etcd in case an undetected supervisor restarts it.

runit and supervisord restart a process after one second.
"""
GRACE_SECONDS = 5.0
"""Seconds that an API server gets to exit before it is killed.

A graceful exit waits a minute for watchers to disconnect. Killing the server is safe, because it is stateless and has
already stopped accepting requests.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome(HasWarnings):
    """The result of a shutdown or startup step.

    - ``done``: the items that the step acted on.
    - ``left``: the items that it left unchanged.
    - ``warnings``: problems that make the run exit with code 3.
    """

    done: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


def outcomes(journal: Journal) -> list[Outcome]:
    """Return the outcomes of all completed steps, in plan order."""
    steps = (step for phase in journal.plan.phases for step in phase.steps)
    return [outcome for step in steps if (outcome := journal.result(step.kind, step.who, Outcome))]


def spare_seconds(context: Context) -> float:
    """Return the seconds available for optional steps, or infinity if there is no time limit."""
    return context.deadline - time.monotonic() - RESERVED_SECONDS


def run_optional(context: Context, omitted: Reason, action: Callable[[], Outcome], share: float = 1.0) -> Outcome:
    """Run an optional shutdown action with a time limit.

    - ``omitted``: the warning to report if no time is left, or if the action fails during a forced shutdown
    - ``share``: the time limit, as a fraction of the time left for optional steps
    """
    try:
        if (seconds := share * spare_seconds(context)) < 1:
            return add_warnings(Outcome(), replace(omitted, text=omitted.advice + ": not enough time was left"))
        return call_with_timeout(action, seconds)
    except (RequorumError, OSError) as err:
        if not context.plan.power.force or context.interrupted():
            raise
        if isinstance(err, TimeoutError):
            parallel_map(lambda member: _terminate_subprocesses(context.host(member)), context.members)
        return add_warnings(Outcome(), replace(omitted, text=omitted.advice + f": {err}"))


def _terminate_subprocesses(host: Connection) -> None:
    with contextlib.suppress(RequorumError, OSError):
        host.call(commands.kill_all)


def poll(context: Context, probe: Callable[[], T], seconds: float, accept: Callable[[T], object] = lambda _: True) -> T:
    """Call ``probe`` until ``accept`` is true for its result, and return that result.

    For up to ``seconds``, ``probe`` is also retried if it raises RequorumError. At the timeout, it is called once more,
    and its result or error is passed to the caller.
    """
    for remaining in attempts(seconds, min(1.0, seconds / 20)):
        if not remaining:
            break
        context.check_interrupt()
        with contextlib.suppress(RequorumError):
            if accept(result := probe()):
                return result
    context.check_interrupt()
    return probe()


def kubectl(context: Context) -> Kubectl | None:
    """Return a kubectl client for the cluster, or None if it has no Kubernetes.

    Kubernetes may still be starting, so this may wait. Raises RequorumError if it cannot be reached.
    """
    plan = context.plan
    hosts = [context.connections[host.name] for host in plan.hosts if host.name not in context.journal.left_out]
    expected = plan.power.cordoned or any(host.pods or host.services for host in plan.hosts)
    may_wait = math.isinf(context.deadline) and expected
    seconds = 6 * prove.CALL_SECONDS if may_wait else 0
    return poll(context, lambda: kubectl_for(context.client_of(plan.speaker), plan.power.kubeconfig, hosts), seconds)


def stop_components(connection: Connection, host: PlanHost, names: Sequence[str]) -> Outcome:
    """Stop the named Kubernetes components until the next boot.

    For static pods, kubelet is stopped first, because it would restart them.
    """
    stopped = components.stop(connection, host.components, names, GRACE_SECONDS)
    return Outcome(done=tuple(map(components.name_of, stopped)))


def stop_commands(host: PlanHost, names: Sequence[str]) -> tuple[Line, ...]:
    """Return the runbook commands that stop the named Kubernetes components on a host."""
    services, pods = host.running(names)
    kubelets = components.kubelets_in(host.services) if pods else []
    return (*service_commands.apply("stop", [*kubelets, *services]), *map(stop_pod, pods))


def stop_member(host: Connection, plan: Plan, member: PlanMember) -> None:
    """Stop a member's etcd. With ``--hold``, fence it first unless it is already fenced."""
    driver = kinds.driver_for(member.deployment)
    if plan.power.hold and not driver.fenced_by(host, member.deployment):
        driver.fence(host, member.deployment, plan.run)
    driver.stop(host, member.deployment, member_directories(member))
    unblock_clients(host, member)


def require_no_restart(host: Connection, plan: Plan, member: PlanMember, deadline: float) -> None:
    """Raise RequorumError if a stopped member is running again.

    If etcd is unfenced and has no known supervisor, wait briefly before checking. This gives any undetected supervisor
    time to restart etcd.
    """
    if not member.deployment.supervised and not plan.power.hold:
        time.sleep(max(min(RESTART_SECONDS, (deadline - time.monotonic()) / 2), 0))
    if host.call(processes.find_holders, member_directories(member)):
        raise restarted_error([member.name])


def restarted_error(names: Sequence[str]) -> RequorumError:
    """Return the error for members that are running again after being stopped."""
    return RequorumError(
        f"etcd restarted unexpectedly on {', '.join(names)}",
        hint=Hint("if a supervisor is restarting etcd, run ", suggest("shutdown", "--hold", "--force"), " to fence it"),
    )
