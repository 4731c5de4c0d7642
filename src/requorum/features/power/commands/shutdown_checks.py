"""Checks that run before a shutdown, in addition to the survey."""

import contextlib
import datetime
import time
from collections.abc import Sequence

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.features.power import nodes
from requorum.features.power.commands import workers
from requorum.features.power.plans import shutdown as procedure
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import net
from requorum.inventory import inventory as inventories
from requorum.inventory.inventory import Host
from requorum.operations import check
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.plans.model import PowerSettings
from requorum.runs.kubernetes import objects
from requorum.runs.verify.kubernetes import kubectl_for
from requorum.survey.evidence.member_state import is_manageable
from requorum.survey.evidence.model import Survey
from requorum.survey.member.reading import survey_member
from requorum.survey.member.tls import kubernetes_certificates
from requorum.verdict.checks.certificates import default_expiry_cutoff, expiry_warnings
from requorum.verdict.cluster import wal_checks


def unsurveyed_running_members(world: ClusterAccess, survey: Survey) -> tuple[str, ...]:
    """Return the members that could not be surveyed but still respond at their peer URLs."""
    surveyed = [member for member in survey.members if is_manageable(member)]
    peers = {peer for member in surveyed if member.readable_db for peer in member.readable_db.peers}
    probes = [
        (peer.name, url)
        for peer in peers
        for url in peer.peer_urls
        if peer.name not in {"", *(member.name for member in surveyed)}
    ]
    with contextlib.suppress(RequorumError):
        responses = parallel_map(
            lambda pair: world.connections[surveyed[0].host].call(net.probe_port, pair[1], 1.0), probes
        )
        return tuple(sorted({name for (name, _), responded in zip(probes, responses, strict=True) if responded}))
    return tuple(sorted({name for name, _ in probes}))  # the probe failed, so any of them may be running


def other_clusters(world: ClusterAccess, survey: Survey, seconds: float) -> dict[str, list[str]]:
    """Find the other etcd clusters that are running on these hosts, and return their hosts by cluster name.

    A member that cannot be checked within ``seconds`` is assumed to be running.
    """
    reached = {host.name for host in survey.hosts if not host.unreachable}

    def is_running(host: Host) -> bool:
        if host.name not in reached or "etcd" not in host.roles:
            return False
        connection = world.connections[host.name]
        try:
            return wal_checks.is_running(
                call_with_timeout(lambda: survey_member(host, connection, world.programs, in_full=False), seconds)
            )
        except (RequorumError, OSError):
            return True

    return {
        name: names
        for name, other in inventories.other_clusters(world.inventory).items()
        if (
            names := [
                host.name for host, up in zip(other.hosts, parallel_map(is_running, other.hosts), strict=True) if up
            ]
        )
    }


def check_workers(at: HostSelection, wanted: PowerSettings, back_by: datetime.date | None) -> list[Reason]:
    """Return the reasons not to shut down the workers: unreachable hosts, and certificates that expire by ``back_by``.

    kubelet cannot renew an expired certificate. Nothing is checked unless ``wanted.poweroff`` or ``back_by`` is set.
    """
    if not wanted.workers or not (wanted.poweroff or back_by):
        return []
    addresses = {host.name: host.address for host in wanted.workers}
    results = workers.query(addresses, lambda host: kubernetes_certificates(host) if back_by else (), at)
    objections = [
        Reason(
            code="worker-unreachable",
            subject=name,
            text=f"worker {name} is unreachable: {workers.describe_error(name, result)}",
        )
        for name, result in results.items()
        if isinstance(result, Exception)
    ]
    if back_by:
        certificates = {name: result for name, result in results.items() if not isinstance(result, Exception)}
        objections += expiry_warnings(certificates, _end_of_day(back_by))
    return objections


def _end_of_day(day: datetime.date) -> float:
    return datetime.datetime.combine(day, datetime.time.max, datetime.UTC).timestamp()


def check_cluster(
    world: ClusterAccess, survey: Survey, wanted: PowerSettings, back_by: datetime.date | None
) -> tuple[list[Reason], list[Reason], bool]:
    """Return the reasons to refuse a shutdown, the warnings, and whether the Kubernetes API is available.

    ``wanted`` holds the shutdown options, and ``back_by`` is the planned restart date, if any.
    """
    verification, fault, _, differ = check.compare_members(world, survey)
    objections = [Reason(code="members-differ" if differ else "members-not-compared", text=fault)] if fault else []
    if verification and verification.alarms:
        objections.append(
            Reason(
                code="alarm-active",
                text=f"etcd has active alarms ({', '.join(verification.alarms)}); run `requorum maintain` first",
            )
        )
    warnings = [*procedure.pending_changes(survey)]
    certificates = check.certificates_by_host(world, survey)
    if back_by:
        objections += expiry_warnings(certificates, _end_of_day(back_by))
    else:
        warnings += expiry_warnings(certificates, default_expiry_cutoff(time.time()))
    kubectl = None
    try:
        connections = [world.connections[host.name] for host in survey.hosts if not host.unreachable]
        kubectl = (
            kubectl_for(check.serving_clients(world, survey)[0], wanted.kubeconfig, connections)
            if verification
            else None
        )
        if kubectl:
            all_nodes, rollouts = parallel_map(lambda query: query(kubectl), (nodes.list_nodes, nodes.rollouts))
            warnings += objects.in_progress_warnings(all_nodes, rollouts)
            warnings += _unlisted_node_warnings(world, [node.name for node in all_nodes]) if wanted.poweroff else ()
        elif verification and (wanted.drain or wanted.kubeconfig):
            objections.append(
                Reason(
                    code="no-kubernetes",
                    text="--drain and --kubeconfig require Kubernetes, but this etcd has no Kubernetes data "
                    "under /registry",
                )
            )
    except RequorumError as err:
        text = "the nodes cannot be cordoned: " + err.with_advice
        objections.append(Reason(code="nodes-not-cordoned", text=text))
        return objections, warnings, False
    return objections, warnings, kubectl is not None


def _unlisted_node_warnings(access: ClusterAccess, names: Sequence[str]) -> list[Reason]:
    known = {host.name.lower().partition(".")[0] for host in (*access.inventory.hosts, *access.inventory.workers)}
    others = objects.abbreviate_names([name for name in names if name.partition(".")[0] not in known])
    text = (
        "these Kubernetes nodes might stay powered on, because their names do not match any host in the inventory: "
        f"{others}"
    )
    return [Reason(code="nodes-not-in-inventory", text=text)] if others else []
