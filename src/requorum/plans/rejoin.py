"""Describe how a host without etcd becomes a member of the serving cluster again.

This module states facts and chooses no step. The installer is recognized by the layout of a serving member. A wrong
guess only prints the wrong command: requorum itself runs no installer other than kubeadm.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import Suggestion, on_host, suggest
from requorum.base.shell.shellwords import quote
from requorum.plans import names
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Peer, Survey, traits_of

KUBEADM = "kubeadm"
_RUNTIMES = {"containerd", "crio", "cri-dockerd"}
_NEW_HOST, _NEW_ADDRESS = "HOST", "ADDRESS"


class InventoryHost(Protocol):
    """The part of an inventory's host that is needed here. Procedures may not import the inventory package."""

    @property
    def member(self) -> str:
        """The member name, if the inventory specifies it."""


class InventoryFile(Protocol):
    """The part of an ``Inventory`` that is needed here."""

    @property
    def path(self) -> object:
        """The inventory's path."""

    @property
    def hosts(self) -> Sequence[InventoryHost]:
        """The etcd and control plane hosts."""

    @property
    def others(self) -> Mapping[str, object]:
        """The other etcd clusters on the same hosts, by name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejoin:
    """The facts about bringing one host back.

    - ``installer``: its display name, or empty if it is unknown.
    - ``blank``: whether the host is one of :func:`blank_hosts`.
    - ``member``: the name of the host's old member while the serving cluster lists it. A member that never started
      has no name, and is given by its ID.
    - ``remove_first``: whether ``member replace`` must remove that member before the host can be set up.
      ``member join`` itself removes one that has never voted.
    - ``waits_for``: the other members that are listed but not serving. etcd adds no member until they are back or
      removed.
    - ``can_join``: whether ``member join`` can set the host up, once the old member is removed.
    - ``steps``: how to set the host up, once the old member is removed if it must be.
    """

    installer: str
    blank: bool
    member: str
    remove_first: bool
    can_join: bool
    steps: Hint
    waits_for: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Case:
    """A host to set up, and the serving member that is its ``model``.

    - ``host_evidence``: None if the host was not surveyed.
    - ``ansible``: the path of the Ansible inventory, or empty if requorum was not given one.
    """

    host: str
    address: str
    host_evidence: HostEvidence | None
    model: MemberEvidence
    model_host: HostEvidence
    ansible: str
    other_clusters: tuple[str, ...]

    @property
    def is_new(self) -> bool:
        """Whether the host is a placeholder for one that the installer does not know yet."""
        return self.host == _NEW_HOST

    @property
    def files(self) -> tuple[str, ...]:
        """The model's configuration files."""
        return self.model.known_deployment.files if self.model.known_deployment else ()

    @property
    def image(self) -> str:
        """The model's container image, if any."""
        return self.model.known_deployment.image if self.model.known_deployment else ""

    @property
    def bin_dir(self) -> str:
        """The directory of the model's etcd binary, if it is on the host."""
        return self.model.known_deployment.programs_in if self.model.known_deployment else ""


@dataclass(frozen=True, slots=True)
class _Installer:
    """``adds_member`` means that the installer adds the member itself, which etcd refuses while the old one is listed."""

    name: str
    matches: Callable[[_Case], bool]
    steps: Callable[[_Case], Hint]
    adds_member: bool = True


def rejoin_for(survey: Survey, host: str, inventory: InventoryFile | None = None) -> Rejoin:
    """Return the facts about bringing ``host`` back. Without a serving member, only ``blank`` can be known."""
    blank = host in blank_hosts(survey)
    case = _case_for(survey, host, inventory)
    if case is None:
        steps = Hint("recover the cluster first: a host can only join a cluster that is serving")
        return Rejoin(installer="", blank=blank, member="", remove_first=False, can_join=False, steps=steps)
    installer, old = _installer_of(case), old_member(survey, host)
    waits_for = () if case.is_new else _not_serving(survey, case.model, old)
    first = f"first bring back or remove {join_names(waits_for)}; after that, " if waits_for else ""
    can_join = blank and installer.name == KUBEADM and not (waits_for or missing_programs(case.host_evidence))
    return Rejoin(
        installer=installer.name,
        blank=blank,
        member=(old.name or f"{old.id:x}") if old else "",
        remove_first=old is not None and installer.adds_member and not (can_join and is_leftover(old)),
        can_join=can_join,
        steps=Hint(first, installer.steps(case)),
        waits_for=waits_for,
    )


def new_host_steps(survey: Survey, inventory: InventoryFile | None = None) -> Hint:
    """Return how to add a host that is not known yet. It is called HOST."""
    rejoin = rejoin_for(survey, _NEW_HOST, inventory)
    if rejoin.installer:
        return rejoin.steps
    command = suggest("member", "replace", _NEW_HOST).with_blank(_NEW_HOST)
    return Hint("install etcd on it without starting it, add it to the inventory, and run ", command)


def blank_hosts(survey: Survey) -> list[str]:
    """Return the etcd hosts that answer, but on which etcd is not installed.

    With ``--hosts``, the survey assumes that a host with an API server and no etcd is not meant to be a member. But if
    etcd runs as a static pod beside each API server, such a host is what a failed ``kubeadm join`` leaves.
    An interrupted ``member join`` can also leave an etcd that has never voted. That host must be joined again too.
    """
    surveyed = {member.host: member for member in survey.members}
    stacked = any(_is_stacked(member, _host_evidence(survey, member.host)) for member in survey.members)
    blank = [member.host for member in survey.members if member.absent]
    for host in survey.hosts:
        dropped = stacked and "etcd" in host.roles and bool(host.pods) and host.name not in surveyed
        half_joined = "unfinished-join" in host.installed and _has_never_voted(survey, host)
        if dropped or half_joined:
            blank.append(host.name)
    return list(dict.fromkeys(blank))


def _has_never_voted(survey: Survey, host: HostEvidence) -> bool:
    """Return whether the serving cluster lists a learner or a member that never started at the host's address."""
    listed = [peer for member in serving_members(survey) if member.known_live for peer in member.known_live.members]
    own = [peer for peer in listed if names.addresses_of(peer.peer_urls).intersection(host.addresses)]
    return bool(own) and all(map(is_leftover, own))


def is_leftover(peer: Peer) -> bool:
    """Return whether a member has never voted, so that removing it cannot lose a write."""
    return peer.learner or not peer.name


def serving_members(survey: Survey) -> list[MemberEvidence]:
    """Return the voters that respond and have a leader."""
    return [
        member
        for member in survey.members
        if member.known_live and member.known_live.leader and not member.known_live.learner
    ]


def old_member(survey: Survey, host: str) -> Peer | None:
    """Return the entry of the serving cluster's member list that belongs to ``host``, if there is one.

    A silent host reveals neither its addresses nor its member's name. If it is the only etcd host without a member,
    and exactly one member has no host, they are taken to belong together. A removal names the member, and checks that
    its peer URL does not answer.
    """
    others = [member.known_live for member in serving_members(survey) if member.known_live and member.host != host]
    listed = next((status.members for status in others if status.members), ())
    taken = {status.member_id for status in others}
    down = [peer for peer in listed if peer.id not in taken]
    ids = {node.host: set(node.ids) for node in names.from_survey(survey).nodes if node.host}
    if own := [peer for peer in down if peer.id in ids.get(host, ())]:
        return own[0]
    if (evidence := _host_evidence(survey, host)) and evidence.addresses:
        return None
    hostless = [peer for peer in down if not any(peer.id in known for known in ids.values())]
    return hostless[0] if len(hostless) == 1 and _memberless_hosts(survey, listed, ids) == {host} else None


def _memberless_hosts(survey: Survey, listed: Sequence[Peer], ids: Mapping[str, set[int]]) -> set[str]:
    """Return the blank and silent hosts that match no ``listed`` member. ``ids`` has each host's known member IDs."""
    listed_ids = {peer.id for peer in listed}
    unread = {*blank_hosts(survey), *(off.name for off in survey.powered_off)}
    unread.update(member.host for member in survey.members if not member.reachable)
    return {name for name in unread if listed_ids.isdisjoint(ids.get(name, ()))}


def host_of(survey: Survey, member: str) -> str:
    """Return the host of the member with this name or ID, or an empty string if it is unknown."""
    nodes = [node for node in names.from_survey(survey).nodes if node.host]
    for node in nodes:
        if node.member == member:
            return node.host
    for node in nodes:
        if (old := old_member(survey, node.host)) and member in (old.name, f"{old.id:x}"):
            return node.host
    return ""


def missing_programs(host: HostEvidence | None) -> list[str]:
    """Return what ``kubeadm join`` needs, but was not found on a host."""
    installed = set(host.installed if host else ())
    missing = [program for program in ("kubeadm", "kubelet") if program not in installed]
    if not installed & _RUNTIMES:
        missing.append("a container runtime")
    return missing


def _not_serving(survey: Survey, model: MemberEvidence, old: Peer | None) -> tuple[str, ...]:
    """Return the members in the list of ``model``, other than ``old``, that are not serving voters."""
    accounted = {member.known_live.member_id for member in serving_members(survey) if member.known_live}
    if old:
        accounted.add(old.id)
    listed = model.known_live.members if model.known_live else ()
    return tuple(peer.name or f"{peer.id:x}" for peer in listed if peer.id not in accounted)


def _host_evidence(survey: Survey, host: str) -> HostEvidence | None:
    return next((evidence for evidence in survey.hosts if evidence.name == host), None)


def _is_stacked(member: MemberEvidence, host: HostEvidence | None) -> bool:
    return bool(traits_of(member.known_deployment).manifest and host and host.pods)


def _case_for(survey: Survey, host: str, inventory: InventoryFile | None) -> _Case | None:
    models = [member for member in serving_members(survey) if member.host != host]
    if not models:
        return None
    # A member whose API server is missing says less about the installer.
    model = max(models, key=lambda member: _is_stacked(member, _host_evidence(survey, member.host)))
    evidence, old = _host_evidence(survey, host), old_member(survey, host)
    addresses = sorted(names.addresses_of(old.peer_urls)) if old else []
    if evidence:
        addresses.append(evidence.address.host)
    return _Case(
        host=host,
        address=next(iter(addresses), _NEW_ADDRESS),
        host_evidence=evidence if evidence and not evidence.unreachable else None,
        model=model,
        model_host=_host_evidence(survey, model.host) or HostEvidence(name=model.host, roles=()),
        ansible=_ansible_path(inventory),
        other_clusters=tuple(inventory.others) if inventory else (),
    )


def _ansible_path(inventory: InventoryFile | None) -> str:
    """Return the inventory's path if it is Ansible's. Only that kind gives the members a name by default."""
    if inventory is None or not any(host.member for host in inventory.hosts):
        return ""
    path = str(inventory.path)
    return "" if path.endswith("/requorum.yaml") else path


def _installer_of(case: _Case) -> _Installer:
    return next(installer for installer in _INSTALLERS if installer.matches(case))


def _command(text: str, *, host: str = "", blank: str = "", can_lose_data: bool = False) -> Suggestion:
    """Return an installer's command. ``blank`` is a placeholder in it that the operator must fill in."""
    command = on_host(host, text, purpose="set up the host as a member", can_lose_data=can_lose_data)
    unknown = [word for word in (blank, _NEW_HOST, _NEW_ADDRESS) if word and word in text.split()]
    return command.when(f"after you have filled in {' and '.join(unknown)}", "choice") if unknown else command


def _own_command(case: _Case, *args: str) -> Suggestion:
    return suggest(*args, case.host).with_blank(_NEW_HOST)


def _kubeadm_steps(case: _Case) -> Hint:
    join = Hint("run ", _own_command(case, "member", "join"))
    missing = missing_programs(case.host_evidence)
    if not missing:
        return join
    return Hint(
        f"on {case.host}, install {join_names(missing)} in the same versions as on {case.model.host}; then ", join
    )


def _kubespray_steps(case: _Case) -> Hint:
    """Follow Kubespray's docs/operations/nodes.md. It takes the CA and the join token from the first host of a group."""
    quoted = quote(case.ansible or "INVENTORY")
    playbook = f"ansible-playbook -i {quoted} -b cluster.yml --limit=etcd,kube_control_plane"
    steps = Hint(f"in Kubespray's inventory, list {case.host} last in its groups; ")
    if not case.is_new:
        for cluster in case.other_clusters:
            steps += Hint("run ", suggest("member", "replace", case.host, "--cluster", cluster), "; ")
    command = _command(f"{playbook} -e ignore_assert_errors=yes", blank="INVENTORY")
    return Hint(steps, "then, in Kubespray's directory, run ", command)


def _kubeasz_steps(case: _Case) -> Hint:
    """Follow kubeasz's ezctl, which refuses to add an address that its inventory already has."""
    match = re.search(r"/clusters/([^/]+)/hosts$", case.ansible)
    arguments = f"{quote(match[1] if match else 'CLUSTER')} {quote(case.address)}"
    steps = Hint("run ", _command(f"ezctl add-etcd {arguments}", blank="CLUSTER"))
    groups = "[etcd]"
    if case.model_host.has_api_server:
        steps += Hint(" and ", _command(f"ezctl add-master {arguments}", blank="CLUSTER"))
        groups = "[etcd] and [kube_master]"
    old = "the lost host" if case.is_new else case.address
    return Hint(f"on kubeasz's deploy host, delete {old} from {groups} in the cluster's hosts file; then ", steps)


def _kubekey_steps(case: _Case) -> Hint:
    command = _command("./kk add nodes -f CONFIG", blank="CONFIG")
    return Hint(f"in KubeKey's configuration file CONFIG, list {case.host} last in its groups; then run ", command)


def _sealos_steps(case: _Case) -> Hint:
    """sealos adds only an address that its Clusterfile lacks. ``sealos delete`` resets the host."""
    add = _command(f"sealos add --masters {quote(case.address)}")
    if case.is_new:
        return Hint("on the host that ran sealos, run ", add)
    delete = _command(f"sealos delete --masters {quote(case.address)}", can_lose_data=True)
    return Hint("on the host that ran sealos, run ", delete, ", then ", add)


def _etcdadm_steps(case: _Case) -> Hint:
    config = case.model.known_config
    peer = min(names.addresses_of(config.peer_urls if config else ()), default=case.model.host)
    url = f"https://[{peer}]:2379" if ":" in peer else f"https://{peer}:2379"
    return Hint(
        f"copy etcdadm, /etc/etcd/pki/ca.crt and /etc/etcd/pki/ca.key from {case.model.host} to {case.host}; "
        f"then on {case.host}, run ",
        _command(f"etcdadm join {quote(url)}", host=case.host),
    )


def _rke_steps(case: _Case) -> Hint:
    """RKE adds and removes members by comparing cluster.yml with its state file."""
    up = _command("rke up")
    old = "the lost host" if case.is_new else case.host
    return Hint(f"delete {old} from RKE's cluster.yml and run ", up, f"; then add {case.host} and run ", up, " again")


def _kolla_steps(case: _Case) -> Hint:
    quoted = quote(case.ansible or "INVENTORY")
    prepare = _command(f"kolla-ansible bootstrap-servers -i {quoted} --limit {quote(case.host)}", blank="INVENTORY")
    deploy = _command(f"kolla-ansible deploy -i {quoted} --tags etcd", blank="INVENTORY")
    return Hint(f"with {case.host} in kolla-ansible's inventory, run ", prepare, ", then ", deploy)


def _pigsty_steps(case: _Case) -> Hint:
    node, etcd = (_command(f"bin/{script} {quote(case.address)}") for script in ("node-add", "etcd-add"))
    return Hint(f"with {case.address} in pigsty.yml, run ", node, " in Pigsty's directory, then ", etcd)


def _copy_steps(case: _Case) -> Hint:
    """List what to reproduce from the model. An etcd that is started before its member is added would not join."""
    config, deployment = case.model.known_config, case.model.known_deployment
    parts = [*(deployment.units if deployment else ()), *case.files]
    if case.image:
        parts.append(f"the image {case.image}")
    elif case.bin_dir:
        parts.append(f"etcd and etcdctl in {case.bin_dir}")
    tls_files = dict.fromkeys(filter(None, (config.ca, *config.certificates, *config.private_keys) if config else ()))
    text = (
        f"on {case.host}, reproduce {case.model.host}'s {join_names(parts) or 'etcd'}, with its own name and addresses"
    )
    if tls_files:
        text += f"; give it its own {join_names(tls_files)}, from the same CA"
    return Hint(f"{text}; do not copy the data dir or start etcd; then run ", _own_command(case, "member", "replace"))


def _is_kubeadm(case: _Case) -> bool:
    return _is_stacked(case.model, case.model_host)


def _has_kubespray_layout(case: _Case) -> bool:
    """Return whether etcd has Kubespray's files. KubeKey uses the same ones."""
    config = case.model.known_config
    return "/etc/etcd.env" in case.files and config is not None and config.ca.startswith("/etc/ssl/etcd/ssl/")


def _is_kubekey(case: _Case) -> bool:
    return "kubekey" in case.model_host.installed and (_has_kubespray_layout(case) or _is_kubeadm(case))


def _is_kubespray(case: _Case) -> bool:
    return _has_kubespray_layout(case) or (_is_kubeadm(case) and "kubespray" in case.model_host.installed)


def _is_pigsty(case: _Case) -> bool:
    return (
        "/etc/etcd/etcd.conf" in case.files
        and case.model.data_dir == "/data/etcd"
        and re.fullmatch(r"etcd-\d+", case.model.name) is not None
    )


_INSTALLERS = (
    _Installer("KubeKey", _is_kubekey, _kubekey_steps),
    _Installer("Kubespray", _is_kubespray, _kubespray_steps),
    _Installer("sealos", lambda case: _is_kubeadm(case) and "sealos" in case.model_host.installed, _sealos_steps),
    _Installer(KUBEADM, _is_kubeadm, _kubeadm_steps),
    _Installer("kubeasz", lambda case: case.bin_dir == "/opt/kube/bin", _kubeasz_steps),
    _Installer(
        "etcdadm", lambda case: case.bin_dir == "/opt/bin" and "/etc/etcd/etcd.env" in case.files, _etcdadm_steps
    ),
    _Installer(
        "RKE1", lambda case: bool(re.search("rancher/.*coreos-etcd", case.image)), _rke_steps, adds_member=False
    ),
    _Installer("kolla-ansible", lambda case: "kolla" in case.image, _kolla_steps),
    _Installer("Pigsty", _is_pigsty, _pigsty_steps),
    _Installer("", lambda _: True, _copy_steps, adds_member=False),
)
"""The first match wins. The installers that build on kubeadm come before it."""
