"""Extract each host's roles, connection settings and etcd deployment from Kubespray's or a similar inventory."""

import functools
import re
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import TypeVar

from requorum.inventory.ansible.templates import evaluate, failure, resolve
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory, Vaulted
from requorum.inventory.inventory import WORKER

T = TypeVar("T")
ETCD, CONTROL_PLANE = "etcd", "control-plane"
ROLE_OF_GROUP = {
    "etcd": ETCD,
    "kube_control_plane": CONTROL_PLANE,
    "kube-master": CONTROL_PLANE,
    "kube_master": CONTROL_PLANE,
}
WORKER_GROUPS = ("kube_node", "kube-node", "calico_rr", "calico-rr")
_OTHER_GROUPS = {
    ETCD: re.compile(r"(k8s[-_]|kube[-_])?etcd(s|[-_]?(cluster|nodes?|servers?|hosts|members))?"),
    CONTROL_PLANE: re.compile(r"(k8s[-_]|kube[-_])?(master|control[-_]?plane)s?|k8s[-_]controllers?"),
    WORKER: re.compile(r"(k8s[-_]|kube[-_])?(node|worker)s?"),
}
"""The names that other installers give to the group of each role."""
DERIVED_GROUPS = {
    "kube_control_plane": ("kube-master",),
    "kube_node": ("kube-node",),
    "calico_rr": ("calico-rr",),
    "no_floating": ("no-floating",),
    "k8s_cluster": ("k8s-cluster", "kube_control_plane", "kube-master", *WORKER_GROUPS),
}
"""The groups that Kubespray populates at run time (roles/dynamic_groups). Their variables also apply to the hosts."""
SECRET_VARIABLES = {
    *(f"ansible_{use}{word}" for use in ("", "ssh_", "become_", "sudo_", "su_") for word in ("pass", "password")),
    *(f"ansible_{use}{word}" for use in ("", "ssh_") for word in ("private_key", "private_key_passphrase")),
}
SSH_ARGUMENTS = ("ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args")
BASTION = "bastion"
PROXY_OPTION = re.compile(r"-[JF]|(-o)?\s*(?i:Proxy(Jump|Command))\b")
"""A pattern for the ssh options that can specify a jump host or proxy: -J, -F, ProxyJump and ProxyCommand."""
NO_DEFAULTS: Mapping[str, str] = {}
TRUE = ("true", "yes", "on", "1", "y", "t")


@dataclass(frozen=True, slots=True, kw_only=True)
class KubesprayHost:
    """A host in a Kubespray inventory. Unset strings are empty, and an unset ``port`` is 0.

    - ``become``: the value of ``ansible_become``. Most Kubespray users leave it unset and pass ``-b`` to Ansible.
    - ``ssh_arguments``: extra ssh arguments, in the order in which Ansible passes them.
    - ``bastion``: the jump host that Kubespray connects through.
    - ``notes``: messages about ignored variables, such as passwords and templates that only Ansible can evaluate.
    """

    name: str
    roles: tuple[str, ...]
    etcd_member_name: str
    address: str
    port: int
    user: str
    connection: str
    become: bool
    become_method: str
    become_user: str
    private_key_file: str
    ssh_arguments: tuple[str, ...]
    python: str
    etcd_deployment_type: str
    etcd_data_dir: str
    etcd_config_dir: str
    etcd_events_cluster_enabled: bool
    bin_dir: str
    notes: tuple[str, ...]
    bastion: "KubesprayHost | None" = None


def kubespray_hosts(
    inventory: AnsibleInventory, defaults: Mapping[str, str] = NO_DEFAULTS, *, workers: bool = False
) -> tuple[KubesprayHost, ...]:
    """Return the etcd and control-plane hosts, sorted by name. With ``workers``, return the other nodes instead.

    ``defaults`` supplies the connection variables that a host does not set.
    """
    bastion = next(
        (_host(host, (), defaults) for host in inventory.hosts if BASTION in (host.name, *host.groups)), None
    )
    role_of_group = _role_of_group({group for host in inventory.hosts for group in host.groups})
    hosts = [
        _host(host, roles, defaults)
        for host in inventory.hosts
        if (roles := _roles(host, role_of_group)) and (roles == (WORKER,)) == workers
    ]
    return tuple(_with_bastion(bastion, host) if bastion is not None else host for host in hosts)


def _with_bastion(bastion: KubesprayHost, host: KubesprayHost) -> KubesprayHost:
    """Return ``host`` configured to connect through the bastion.

    The host is returned unchanged if it is the bastion itself, is local, or has its own proxy options.
    """
    if host.name == bastion.name or host.connection == "local" or any(map(PROXY_OPTION.match, host.ssh_arguments)):
        return host
    key = bastion.private_key_file or host.private_key_file
    return replace(host, bastion=replace(bastion, user=bastion.user or host.user, private_key_file=key))


def _role_of_group(groups: set[str]) -> dict[str, str]:
    """Return the role of each group that has one. Other installers' names count only where Kubespray's are absent."""
    known = ROLE_OF_GROUP | dict.fromkeys(WORKER_GROUPS, WORKER)
    roles = {group: known[group] for group in groups if group in known}
    others = {role: [*filter(pattern.fullmatch, groups)] for role, pattern in _OTHER_GROUPS.items()}
    if ETCD not in roles.values() and len(others[ETCD]) == 1:  # two such groups may be two clusters
        roles[others[ETCD][0]] = ETCD
    is_database = "replica" in groups or "postgres_cluster" in groups  # Autobase's `master` is PostgreSQL's primary
    if CONTROL_PLANE not in roles.values() and others[CONTROL_PLANE] and not is_database:
        roles |= dict.fromkeys(others[CONTROL_PLANE], CONTROL_PLANE) | dict.fromkeys(others[WORKER], WORKER)
    return roles


def _roles(host: AnsibleHost, role_of_group: Mapping[str, str]) -> tuple[str, ...]:
    roles = {role_of_group[group] for group in host.groups if group in role_of_group}
    return tuple(role for role in (ETCD, CONTROL_PLANE) if role in roles) or (WORKER,) * (WORKER in roles)


@dataclass(slots=True)
class _VariableReader:
    """A reader for one host's variables that records a note for each value it cannot use."""

    host: AnsibleHost
    defaults: Mapping[str, str]
    notes: list[str] = field(default_factory=list)

    def text(self, *names: str) -> str:
        """Return the value of the last variable in ``names`` that is set.

        List legacy aliases last, because Ansible gives them precedence.
        """
        result = self.defaults.get(names[0], "")
        for name in names:
            value = self.host.variables.get(name)
            if value is None:
                continue
            text = resolve(value, self.host)
            if text is not None:
                result = text
            elif isinstance(value, Vaulted):
                self.notes.append(f"{name} is encrypted with ansible-vault")
            else:
                self.notes.append(f"{name} is ignored because {failure(value, self.host)}")
        return result

    def read(self, convert: Callable[[str], T], default: T, *names: str) -> T:
        """Return a variable's value converted with ``convert``, or ``default`` if it is unset or invalid."""
        text = self.text(*names)
        try:
            return convert(text) if text else default
        except ValueError:
            self.notes.append(f"{names[0]} is ignored because its value is invalid: {text[:80]!r}")
            return default

    def boolean(self, name: str) -> bool:
        """Return whether a variable is set to one of Ansible's spellings of true, such as ``yes``."""
        return self.text(name).strip().lower() in TRUE

    def condition(self, name: str) -> bool:
        """Return the truth value of a variable that Kubespray uses as a condition without the ``bool`` filter.

        A string such as "false" is read as false. It also produces a note for the operator, because Ansible 2.17 treats
        such a string as true and 2.19 rejects it.
        """
        raw = self.host.variables.get(name)
        value = evaluate(raw, self.host)
        if value is None and raw is not None:
            self.notes.append(
                f"{name} is assumed to be false, because its value is encrypted or is a template that requorum "
                "cannot evaluate"
            )
        if not value or value == "False":
            return False
        if isinstance(value, str) and value.lower() not in TRUE:
            self.notes.append(
                f"{name} is the string {value[:80]!r}; requorum treats this value as false, but Kubespray may "
                "have treated it as true; set the variable to True or False to match what is deployed on the "
                "hosts"
            )
            return False
        return True


def _host(host: AnsibleHost, roles: tuple[str, ...], defaults: Mapping[str, str]) -> KubesprayHost:
    variables = _VariableReader(host, defaults)
    no_arguments: tuple[str, ...] = ()
    arguments = [variables.read(_split_arguments, no_arguments, name) for name in SSH_ARGUMENTS]
    kubeadm = variables.boolean("etcd_kubeadm_enabled")  # used by Kubespray before 2.19
    result = KubesprayHost(
        name=host.name,
        roles=roles,
        etcd_member_name=variables.text("etcd_member_name"),
        address=variables.text("ansible_host", "ansible_ssh_host") or host.name,
        port=variables.read(_port, 0, "ansible_port", "ansible_ssh_port"),
        user=variables.text("ansible_user", "ansible_ssh_user"),
        connection=re.sub(r"^ansible\.(builtin|legacy)\.", "", variables.text("ansible_connection")) or "ssh",
        become=variables.boolean("ansible_become"),
        become_method=variables.text("ansible_become_method"),
        become_user=variables.text("ansible_become_user"),
        private_key_file=variables.text("ansible_private_key_file", "ansible_ssh_private_key_file"),
        ssh_arguments=tuple(word for words in arguments for word in words),
        python=variables.text("ansible_python_interpreter"),
        etcd_deployment_type=variables.text("etcd_deployment_type") or ("kubeadm" if kubeadm else ""),
        etcd_data_dir=variables.text("etcd_data_dir"),
        etcd_config_dir=variables.text("etcd_config_dir"),
        etcd_events_cluster_enabled=variables.condition("etcd_events_cluster_enabled"),
        bin_dir=variables.text("bin_dir"),
        notes=(),
    )
    secrets = [
        f"{name} is set, but requorum does not use it" for name in sorted(host.variables.keys() & SECRET_VARIABLES)
    ]
    return replace(result, notes=tuple(dict.fromkeys((*variables.notes, *secrets))))


@functools.lru_cache(maxsize=64)
def _split_arguments(text: str) -> tuple[str, ...]:
    return tuple(shlex.split(text))


def _port(text: str) -> int:
    port = float(text)  # Ansible accepts 22.0
    if not port.is_integer() or not 0 < port < 1 << 16:
        raise ValueError(text)
    return int(port)
