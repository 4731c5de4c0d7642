"""Predict the survey that follows a repair, so that the recovery is planned for the hosts as they will be."""

from dataclasses import replace

from requorum.plans.repairs import VALIDITY_SECONDS
from requorum.survey.evidence.kubeadm import KUBELET, HostRepair, Repair, addresses_in, substitute
from requorum.survey.evidence.member_state import state_of
from requorum.survey.evidence.model import (
    Certificate,
    HostEvidence,
    MemberEvidence,
    Survey,
    Unknown,
    with_node_address,
)

_NEED_ETCD = ("api server", "endpoint", "component down", "node", "runtime down", "kubelet down")
"""The faults that say nothing once a run has stopped everything."""
_TO_BE_STOPPED = Unknown(code="not-running", unknown="etcd is stopped for the repair")


def predict(survey: Survey, repair: Repair) -> Survey:
    """Return the survey as it will be once etcd is fenced and ``repair`` is made."""
    if not repair:
        return survey
    clock = max((member.clock for member in survey.members), default=0.0)
    hosts = (_host(host, repair, clock) for host in survey.hosts)
    return replace(survey, hosts=tuple(hosts), members=tuple(_member(member, repair) for member in survey.members))


def _host(host: HostEvidence, repair: Repair, clock: float) -> HostEvidence:
    own, node = repair.on(host.name), host.node
    if node:
        cleared = {*_NEED_ETCD, *(["kubelet certificate"] if KUBELET in own.renewals else [])}
        node = replace(node, faults=tuple(it for it in node.faults if it not in own.faults and it.kind not in cleared))
    return replace(host, certificates=_certificates(host.certificates, own, clock), node=node)


def _without_exits(member: MemberEvidence) -> MemberEvidence:
    """Forget the exits that a damaged file explains. A daemon's own obstacle stays."""
    if (node := member.kubelet) is None:
        return member
    kubelet, runtime = (it if it and it.obstacle else None for it in (node.kubelet, node.runtime))
    return replace(member, ending=None, kubelet=replace(node, kubelet=kubelet, runtime=runtime))


def _certificates(certificates: tuple[Certificate, ...], repair: HostRepair, clock: float) -> tuple[Certificate, ...]:
    names = {_file_name(repair.setup.files_of(item.name)[0]): item.names for item in repair.reissues}
    signed = {*names, *(_file_name(path) for name in repair.renewals for path in repair.setup.files_of(name))}
    return tuple(
        replace(item, not_after=clock + VALIDITY_SECONDS, names=names.get(_file_name(item.path), item.names), fault="")
        if _file_name(item.path) in signed
        else item
        for item in certificates
    )


def _file_name(path: str) -> str:
    """Return what identifies one of kubeadm's files. Under Kubespray, each has two paths, in pki and in ssl."""
    return path.replace("/etc/kubernetes/ssl/", "/etc/kubernetes/pki/")


def _member(member: MemberEvidence, repair: Repair) -> MemberEvidence:
    if repair.serving and member.reachable and state_of(member).state != "down":
        member = replace(member, live=_TO_BE_STOPPED)
    own, moves = repair.on(member.host), repair.new_addresses
    member = _without_exits(member) if own.faults else member
    start = replace(
        member.start,
        missing_addresses=tuple(address for address in member.start.missing_addresses if address not in moves),
        peers=tuple(probe for probe in member.start.peers if moves.keys().isdisjoint(addresses_in(probe.url))),
    )
    member = replace(member, start=start, certificates=_certificates(member.certificates, own, member.clock))
    config, deployment = member.known_config, member.known_deployment
    if config is None or deployment is None or not deployment.traits.manifest:
        return member
    edited = {old: moves[old] for edit in own.edits if edit.path == deployment.traits.manifest for old in edit.old}
    config = replace(
        config,
        endpoint=substitute(config.endpoint, edited),
        initial_cluster=substitute(config.initial_cluster, edited),
        peer_urls=tuple(substitute(url, edited) for url in config.peer_urls),
        listen_peer_urls=tuple(substitute(url, edited) for url in config.listen_peer_urls),
        listen_urls=tuple(substitute(url, edited) for url in config.listen_urls),
    )
    moved = {move.old: move.new for move in repair.moves if move.host == member.host}
    deployment = with_node_address(deployment, lambda address: substitute(address, moved))
    return replace(member, config=config, deployment=deployment)


def with_states_of(surveyed: Survey, predicted: Survey) -> Survey:
    """Return the predicted survey with each member's actual state, so that a report does not call a serving one stopped."""
    pairs = zip(predicted.members, surveyed.members, strict=True)
    return replace(predicted, members=tuple(replace(member, live=actual.live) for member, actual in pairs))
