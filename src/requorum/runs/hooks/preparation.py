"""Prepare to run hooks: check that they can run, and build the variables that describe the run to them.

The API servers must be ready or, without Kubernetes, etcd must respond.
"""

import re
from dataclasses import dataclass

from requorum.base import interfaces
from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import reasons_of
from requorum.base.messages.warning_codes import WarningCode
from requorum.deployments.controlplane import components, readiness
from requorum.deployments.controlplane.programs import API_SERVER
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import net
from requorum.plans.model import PlanHost
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import verify

PREFIX = "REQUORUM_HOOK_"
MARKER = f"{PREFIX}RUN"
"""The environment variable that identifies processes started by a hook."""
_UNSAFE = re.compile(r"[^A-Za-z0-9._:/+@-]")
_MAX_LENGTH = 200
_UNCOUNTED: tuple[WarningCode, ...] = (
    "loss-unproven",
    "divergent-writes-lost",
    "seen-revision-lost",
    "v2-keys-dropped",
)
"""Warning codes indicating that the number of lost writes may exceed the plan's ``loss_at_most``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Readiness:
    """Whether the cluster is ready for hooks to run.

    ``obstacle`` says why it is not ready, and is empty if it is. ``ready`` lists the hosts whose API server is ready.
    """

    obstacle: str = ""
    ready: tuple[str, ...] = ()


def probe(journal: Journal, connections: Connections, *, need_all: bool) -> Readiness:
    """Check once whether the cluster is ready for hooks. One ready API server is enough unless ``need_all`` is set.

    Hosts that are unreachable or whose member remains fenced are always ignored, because they stay down until they are
    replaced.
    """
    plan = journal.plan
    reachable = set(connections.names()) - journal.absent.keys()
    servers = [host for host in plan.hosts if _servers(host)]
    if not servers:
        members = [member for member in plan.started if member.host in reachable]
        listening = parallel_map(
            lambda member: _is_listening(connections[member.host], member.config.endpoint), members
        )
        return Readiness(obstacle="" if any(listening) else "no etcd member is responding")
    probed = [host for host in servers if host.name in reachable]
    reasons = parallel_map(lambda host: _not_ready_reason(connections[host.name], host), probed)
    faults = {host.name: reason for host, reason in zip(probed, reasons, strict=True) if reason}
    ready = tuple(host.name for host in probed if host.name not in faults)
    down = {member.host for member in plan.members if member not in plan.started and not member.rejoins}
    blocking = [name for name in faults if not ready or (need_all and name not in down)]
    if blocking:
        return Readiness(
            obstacle="; ".join(f"the API server on {name} is not ready: {faults[name]}" for name in blocking)
        )
    return Readiness(obstacle="" if ready else "no API server host is reachable", ready=ready)


def _servers(host: PlanHost) -> list[components.Component]:
    return [it for it in host.components if it.program == API_SERVER and components.is_wanted(it)]


def _is_listening(connection: Connection, url: str) -> bool:
    try:
        return connection.call(net.probe_port, url)
    except (RequorumError, OSError):
        return False


def _not_ready_reason(connection: Connection, host: PlanHost) -> str:
    try:
        return readiness.diagnose(connection, _servers(host)[0])
    except (RequorumError, OSError) as err:
        return str(err)


def environment(journal: Journal, hook: str) -> dict[str, str]:
    """Return the environment variables for a hook, with empty strings for unknown values.

    All values are sanitized, because some come from the hosts.

    Variables named ``REQUORUM_<COMMAND>_<OPTION>`` set CLI options, and a hook may call requorum. No command is named
    ``hook``, so the prefix ``REQUORUM_HOOK_`` cannot set an option by accident.
    """
    plan = journal.plan
    startup_check = interfaces.power.VERIFY_STARTUP.result_in(journal) if plan.switches else None
    proof = startup_check.proof if startup_check else verify.STEP.result_in(journal)
    loss, lost_max = _loss(journal)
    facts = {
        "NAME": hook,
        "RUN": plan.run,
        "KIND": plan.kind.replace(" ", "-"),
        "CLUSTER": plan.cluster.rpartition("-")[0],
        "CLUSTER_ID": proof.cluster_id if proof else "",
        "REVISION": proof.revision if proof else "",
        "BUMP": plan.bump,
        "SOURCE": plan.source.id if plan.source else "",
        "LOSS": loss,
        "LOST_MAX": lost_max,
    }
    return {PREFIX + name: _UNSAFE.sub("_", str(value))[:_MAX_LENGTH] for name, value in facts.items()}


def _loss(journal: Journal) -> tuple[str, str]:
    """Return the values of the LOSS and LOST_MAX hook variables.

    LOST_MAX is the proven maximum number of lost writes, or empty if no maximum is proven.
    """
    plan = journal.plan
    if plan.switches:
        return "", ""  # a startup computes no loss, and may follow a recovery that had one
    # A rollback's count can be an estimate, so it is not added to a proven bound.
    uncounted = plan.rolled_back_writes or any(reason.code in _UNCOUNTED for reason in reasons_of(plan))
    if uncounted or plan.loss_at_most < 0 or plan.unproven or (plan.source and plan.source.loss.unproven):
        return "unknown", ""
    return "bounded" if plan.loss_at_most else "none", str(plan.loss_at_most)
