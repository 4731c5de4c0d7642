"""What the steps of a shutdown and of a startup have in common: their result, their time, and how things are stopped."""

import contextlib
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from requorum.deployments import controlplane, kinds, kubelet, probes
from requorum.deployments.systemd.manual_commands import systemctl
from requorum.errors import RequorumError
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import commands, processes, systemd
from requorum.kubernetes.kubectl import Kubectl
from requorum.procedures.model import Plan, PlanHost, PlanMember
from requorum.procedures.shutdown import API_SERVERS
from requorum.proof import prove
from requorum.proof.kubernetes import kubectl_for
from requorum.reasons import Reason, add_warnings
from requorum.run.state.journal import Journal
from requorum.run.support.context import Context, folders_of
from requorum.run.support.manual_commands import stop_pod
from requorum.shellwords import Line, line
from requorum.survey.member.status import port_of

T = TypeVar("T")
MUST_SECONDS = 30.0
"""Of a time limit, so much is kept for stopping the writers and etcd."""
RESTART_SECONDS = 2.0
"""So long a plain process is watched after its end: runit and supervisord start it again after one second."""
GRACE_SECONDS = 5.0
"""An API server waits a minute for its watchers to leave. It keeps no state, and takes no new request meanwhile."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """What a step has ``done`` something to, and what it has ``left`` as it was. ``warnings`` make the run end with exit 3."""

    done: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


def outcomes(journal: Journal) -> list[Outcome]:
    """What each step that is done has to say, in their order."""
    steps = (step for phase in journal.plan.phases for step in phase.steps)
    return [outcome for step in steps if (outcome := journal.result(step.kind, step.who, Outcome))]


def spare(context: Context) -> float:
    """The seconds that are left for what is merely nice; infinite without a limit."""
    return context.deadline - time.monotonic() - MUST_SECONDS


def optional(context: Context, omitted: Reason, act: Callable[[], Outcome], share: float = 1.0) -> Outcome:
    """Do what a forced shutdown can do without, in a ``share`` of the spare time; ``omitted`` says what it means if not."""
    try:
        if (seconds := share * spare(context)) < 1:
            return add_warnings(Outcome(), replace(omitted, text=f"{omitted.text}: there was no time"))
        return call_with_timeout(act, seconds)
    except (RequorumError, OSError) as err:
        if not context.plan.power.force or context.interrupted():
            raise
        if isinstance(err, TimeoutError):
            parallel_map(lambda member: _end_programs(context.host(member)), context.members)
        return add_warnings(Outcome(), replace(omitted, text=f"{omitted.text}: {err}"))


def _end_programs(host: Connection) -> None:
    with contextlib.suppress(RequorumError, OSError):
        host.call(commands.end_all)


def until(context: Context, look: Callable[[], T], seconds: float, good: Callable[[T], object] = lambda _: True) -> T:
    """Look until what is seen is ``good``. After so many seconds: what was seen last, or the RequorumError of the last look."""
    deadline = time.monotonic() + seconds
    while True:
        context.go_on()
        late = time.monotonic() > deadline
        with contextlib.suppress(*(() if late else (RequorumError,))):
            if good(seen := look()) or late:
                return seen
        time.sleep(min(1.0, seconds / 20))


def kubectl(context: Context) -> Kubectl | None:
    """The way to the cluster's Kubernetes, which may just be starting; None where it has none. Raises RequorumError."""
    plan = context.plan
    hosts = [context.connections[host.name] for host in plan.hosts if host.name not in context.journal.left_out]
    expected = plan.power.cordoned or any(host.pods or host.services for host in plan.hosts)
    patient = math.isinf(context.deadline) and expected
    seconds = 6 * prove.CALL_SECONDS if patient else 0
    return until(context, lambda: kubectl_for(context.asked_of(plan.speaker), plan.power.kubeconfig, hosts), seconds)


def runs(context: Context, member: PlanMember) -> bool:
    """Whether a process is on a member's files."""
    return bool(context.host(member).call(processes.holders_of, folders_of(member)))


def stop_programs(connection: Connection, host: PlanHost, names: Sequence[str]) -> Outcome:
    """Stop some programs of Kubernetes until the next boot. Where they are static pods kubelet goes first: it
    would restart them."""
    services, pods = host.running(names)
    if pods:
        probes.cancel_timer(connection)
        connection.call(systemd.stop, kubelet.UNIT)
        controlplane.stop(connection, pods, names, GRACE_SECONDS)
    parallel_map(lambda service: _stop_unit(connection, service.unit), services)
    return Outcome(done=(*(pod.program for pod in pods), *(service.unit for service in services)))


def _stop_unit(connection: Connection, unit: str) -> None:
    try:
        grace = GRACE_SECONDS if unit.removesuffix(".service") in API_SERVERS else math.inf
        call_with_timeout(lambda: connection.call(systemd.stop, unit), grace)
    except TimeoutError:
        machine.output(connection, "systemctl", "kill", "--signal=KILL", unit)
        connection.call(systemd.stop, unit)


def stop_by_hand(host: PlanHost, names: Sequence[str]) -> tuple[Line, ...]:
    """The same, as a person would type it."""
    services, pods = host.running(names)
    stopped = [kubelet.UNIT] * bool(pods) + [service.unit for service in services]
    return (line(*systemctl("stop", *stopped)), *map(stop_pod, pods))


def stop_member(host: Connection, plan: Plan, member: PlanMember) -> None:
    """Stop a member's etcd; behind a fence where the cluster is held, unless it has somebody else's."""
    kind = kinds.of(member.deployment)
    if plan.power.hold and not kind.fenced_by(host, member.deployment):
        kind.fence(host, member.deployment, plan.run)
    kind.stop(host, member.deployment, folders_of(member))
    let_in(host, member)


def gate_restart(host: Connection, plan: Plan, member: PlanMember, deadline: float) -> None:
    """Raise RequorumError where a member does not stay stopped. Who has started a plain process is not known."""
    if not member.deployment.supervised and not plan.power.hold:
        time.sleep(max(min(RESTART_SECONDS, (deadline - time.monotonic()) / 2), 0))
    if host.call(processes.holders_of, folders_of(member)):
        raise restarted([member.name])


def restarted(names: Sequence[str]) -> RequorumError:
    """The error for members that were stopped, and run."""
    return RequorumError(
        f"something has started the etcd of {', '.join(names)} again",
        hint="where a supervisor does that: requorum shutdown --hold --force fences it",
    )


def let_in(host: Connection, member: PlanMember) -> None:
    """Let clients reach a member's port again, if a shutdown has shut them out."""
    if member.deployment.supervised:
        machine.let_in(host, port_of(member.config.endpoint))
