"""What a shutdown asks before it stops anything, beyond the survey."""

import contextlib
import datetime
import time
from collections.abc import Sequence

from requorum.errors import RequorumError
from requorum.evidence.model import Survey
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system import net
from requorum.inventory.inventory import Host, neighbours
from requorum.kubernetes import nodes, objects
from requorum.operations import check, workers
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.procedures import shutdown as procedure
from requorum.procedures.model import Power
from requorum.proof.kubernetes import kubectl_for
from requorum.reasons import Reason
from requorum.survey import gather
from requorum.survey.member.tls import of_kubernetes
from requorum.verdict.cluster.wal_checks import runs_now


def answering_unseen(world: ClusterAccess, survey: Survey) -> tuple[str, ...]:
    """The members whose hosts were not reached, and that answer their peers."""
    seen = [member for member in survey.members if procedure.understood(member)]
    peers = {peer for member in seen if member.readable_db for peer in member.readable_db.peers}
    tried = [
        (peer.name, url)
        for peer in peers
        for url in peer.peer_urls
        if peer.name not in {"", *(one.name for one in seen)}
    ]
    with contextlib.suppress(RequorumError):
        answers = parallel_map(lambda pair: world.connections[seen[0].host].call(net.answers, pair[1], 1.0), tried)
        return tuple(sorted({name for (name, _), answered in zip(tried, answers, strict=True) if answered}))
    return tuple(sorted({name for name, _ in tried}))  # the probe failed, so any of them may be running


def other_clusters(world: ClusterAccess, survey: Survey, seconds: float) -> dict[str, list[str]]:
    """The other clusters that run on these hosts, each with its hosts; one that does not tell in time counts."""
    reached = {host.name for host in survey.hosts if not host.unreachable}

    def runs(host: Host) -> bool:
        if host.name not in reached or "etcd" not in host.roles:
            return False
        way = world.connections[host.name]
        try:
            return runs_now(
                call_with_timeout(lambda: gather.survey_member(host, way, world.programs, in_full=False), seconds)
            )
        except (RequorumError, OSError):
            return True

    return {
        name: names
        for name, other in neighbours(world.inventory).items()
        if (names := [host.name for host, up in zip(other.hosts, parallel_map(runs, other.hosts), strict=True) if up])
    }


def of_workers(at: HostSelection, wanted: Power, back_by: datetime.date | None) -> list[str]:
    """Return the text of :func:`check_workers`."""
    return [reason.text for reason in check_workers(at, wanted, back_by)]


def check_workers(at: HostSelection, wanted: Power, back_by: datetime.date | None) -> list[Reason]:
    """What speaks against it there, if they are to go off or a day is named: a kubelet cannot renew a certificate
    that has ended."""
    if not wanted.workers or not (wanted.poweroff or back_by):
        return []
    addresses = {host.name: host.address for host in wanted.workers}
    results = workers.ask(addresses, lambda host: of_kubernetes(host) if back_by else (), at)
    against = [
        Reason(
            code="worker-unreachable",
            subject=name,
            text=f"the worker {name} cannot be reached: {workers.describe(name, result)}",
        )
        for name, result in results.items()
        if isinstance(result, Exception)
    ]
    if back_by:
        certificates = {name: result for name, result in results.items() if not isinstance(result, Exception)}
        against += procedure.expiring(certificates, _end_of(back_by))
    return against


def _end_of(day: datetime.date) -> float:
    return datetime.datetime.combine(day, datetime.time.max, datetime.UTC).timestamp()


def of_cluster(
    world: ClusterAccess, survey: Survey, wanted: Power, back_by: datetime.date | None
) -> tuple[list[str], list[str], bool]:
    """Return the result of :func:`check_cluster` as text."""
    against, pointed_out, kubernetes = check_cluster(world, survey, wanted, back_by)
    return [reason.text for reason in against], [reason.text for reason in pointed_out], kubernetes


def check_cluster(
    world: ClusterAccess, survey: Survey, wanted: Power, back_by: datetime.date | None
) -> tuple[list[Reason], list[Reason], bool]:
    """What speaks against a shutdown, what is only pointed out, and whether Kubernetes can be told."""
    proof, fault, _, differ = check.comparison(world, survey)
    against = [Reason(code="members-differ" if differ else "members-not-compared", text=fault)] if fault else []
    if proof and proof.alarms:
        against.append(Reason(code="alarm-active", text=f"alarm {', '.join(proof.alarms)}: requorum maintain"))
    pointed_out = [*procedure.under_way(survey)]
    certificates = check.certificates_of(world, survey)
    if back_by:
        against += procedure.expiring(certificates, _end_of(back_by))
    else:
        pointed_out += procedure.expiring(certificates, procedure.soon(time.time()))
    kubectl = None
    try:
        ways = [world.connections[host.name] for host in survey.hosts if not host.unreachable]
        kubectl = kubectl_for(check.serving(world, survey)[0], wanted.kubeconfig, ways) if proof else None
        if kubectl:
            every, rolling = parallel_map(lambda listed: listed(kubectl), (nodes.listed, nodes.rollouts))
            pointed_out += objects.under_way(every, rolling)
            pointed_out += _unnamed(world, [node.name for node in every]) if wanted.poweroff else ()
        elif proof and (wanted.drain or wanted.kubeconfig):
            against.append(
                Reason(
                    code="no-kubernetes",
                    text="--drain and --kubeconfig are for Kubernetes, and this etcd holds none under /registry",
                )
            )
    except RequorumError as err:
        text = f"no node is cordoned: {err.message}" + (f" ({err.hint})" if err.hint else "")
        against.append(Reason(code="nodes-not-cordoned", text=text))
        return against, pointed_out, False
    return against, pointed_out, kubectl is not None


def _unnamed(world: ClusterAccess, names: Sequence[str]) -> list[Reason]:
    known = {host.name.lower().partition(".")[0] for host in (*world.inventory.hosts, *world.inventory.workers)}
    others = objects.some([name for name in names if name.partition(".")[0] not in known])
    return (
        [
            Reason(
                code="nodes-not-in-inventory",
                text=f"only the inventory's hosts are switched off, and none of them is called {others}",
            )
        ]
        if others
        else []
    )
