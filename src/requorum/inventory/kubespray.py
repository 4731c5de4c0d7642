"""What a Kubespray inventory says of the hosts of etcd and of the control plane: how to reach them, how etcd runs there."""

import functools
import re
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import TypeVar

from requorum.inventory.ansible.templates import evaluate, resolve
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
WORKERS = ("kube_node", "kube-node", "calico_rr", "calico-rr")
DERIVED_GROUPS = {
    "kube_control_plane": ("kube-master",),
    "kube_node": ("kube-node",),
    "calico_rr": ("calico-rr",),
    "no_floating": ("no-floating",),
    "k8s_cluster": ("k8s-cluster", "kube_control_plane", "kube-master", *WORKERS),
}
"""Kubespray fills these groups at run time (roles/dynamic_groups), so their variables apply to the hosts too."""
SECRETS = {
    *(f"ansible_{use}{word}" for use in ("", "ssh_", "become_", "sudo_", "su_") for word in ("pass", "password")),
    *(f"ansible_{use}{word}" for use in ("", "ssh_") for word in ("private_key", "private_key_passphrase")),
}
SSH_ARGUMENTS = ("ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args")
BASTION = "bastion"
OWN_WAY = re.compile(r"-[JF]|(-o)?\s*(?i:Proxy(Jump|Command))\b")
"""A word of ssh's arguments that says how to get there."""
NO_WAYS: Mapping[str, str] = {}
TRUE = ("true", "yes", "on", "1", "y", "t")


@dataclass(frozen=True, slots=True, kw_only=True)
class KubesprayHost:
    """One host. Strings are empty, and ``port`` is 0, where the inventory says nothing.

    ``become`` is what the inventory says; Kubespray's operators mostly say it on the command line (``-b``).
    ``ssh_arguments`` are those for ssh itself, in the order in which Ansible passes them. ``bastion``: the host that Kubespray
    goes through. Passwords are not kept: ``notes`` says which are set, and which values only Ansible could work out.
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
    inventory: AnsibleInventory, ways: Mapping[str, str] = NO_WAYS, *, workers: bool = False
) -> tuple[KubesprayHost, ...]:
    """The hosts of etcd and of the control plane, sorted by name. ``ways``: the variables that say how a host is reached, where
    it has none of its own. ``workers``: the nodes that are neither, instead."""
    bastion = next((_host(host, (), ways) for host in inventory.hosts if BASTION in (host.name, *host.groups)), None)
    hosts = [
        _host(host, roles, ways)
        for host in inventory.hosts
        if (roles := _roles(host)) and (roles == (WORKER,)) == workers
    ]
    return tuple(_behind(bastion, host) if bastion is not None else host for host in hosts)


def _behind(bastion: KubesprayHost, host: KubesprayHost) -> KubesprayHost:
    """A host that is reached through the bastion, unless it is that one, or its arguments say another way."""
    if host.name == bastion.name or host.connection == "local" or any(map(OWN_WAY.match, host.ssh_arguments)):
        return host
    key = bastion.private_key_file or host.private_key_file
    return replace(host, bastion=replace(bastion, user=bastion.user or host.user, private_key_file=key))


def _roles(host: AnsibleHost) -> tuple[str, ...]:
    roles = {ROLE_OF_GROUP[group] for group in host.groups if group in ROLE_OF_GROUP}
    return tuple(role for role in (ETCD, CONTROL_PLANE) if role in roles) or (WORKER,) * any(
        group in WORKERS for group in host.groups
    )


@dataclass(slots=True)
class _Asked:
    """A host's variables as they are asked for, and what could not be answered."""

    host: AnsibleHost
    ways: Mapping[str, str]
    notes: list[str] = field(default_factory=list)

    def text(self, *names: str) -> str:
        """The last of some variables that is set: of two names for one thing, Ansible lets the older one win."""
        found = self.ways.get(names[0], "")
        for name in names:
            value = self.host.variables.get(name)
            if value is None:
                continue
            text = resolve(value, self.host)
            if text is not None:
                found = text
            elif isinstance(value, Vaulted):
                self.notes.append(f"{name} is encrypted with ansible-vault")
            else:
                self.notes.append(f"{name} is set to what only Ansible can work out")
        return found

    def read(self, read: Callable[[str], T], otherwise: T, *names: str) -> T:
        """A variable in another form, or ``otherwise`` where it is not set or has not that form."""
        text = self.text(*names)
        try:
            return read(text) if text else otherwise
        except ValueError:
            self.notes.append(f"{names[0]} cannot be used as it is: {text[:80]!r}")
            return otherwise

    def true(self, name: str) -> bool:
        """Return a boolean that Ansible converts from words such as ``yes``."""
        return self.text(name).strip().lower() in TRUE

    def condition(self, name: str) -> bool:
        """Return a variable that Kubespray tests without ``| bool``.

        What Kubespray makes of a string such as "false" depends on Ansible's version: 2.17 treats it as true, and 2.19 rejects
        it. Such a string counts as false here, with a note.
        """
        written = self.host.variables.get(name)
        value = evaluate(written, self.host)
        if value is None and written is not None:
            self.notes.append(f"{name} is encrypted or a complex template; requorum assumes that it is false")
        if not value or value == "False":
            return False
        if isinstance(value, str) and value.lower() not in TRUE:
            self.notes.append(
                f"{name} is the string {value[:80]!r}. requorum reads it as false, but Kubespray may have read it as true; "
                "check the hosts, then write True or False"
            )
            return False
        return True


def _host(host: AnsibleHost, roles: tuple[str, ...], ways: Mapping[str, str]) -> KubesprayHost:
    asked = _Asked(host, ways)
    nothing: tuple[str, ...] = ()
    arguments = [asked.read(_words, nothing, name) for name in SSH_ARGUMENTS]
    kubeadm = asked.true("etcd_kubeadm_enabled")  # how Kubespray wrote it before 2.19
    made = KubesprayHost(
        name=host.name,
        roles=roles,
        etcd_member_name=asked.text("etcd_member_name"),
        address=asked.text("ansible_host", "ansible_ssh_host") or host.name,
        port=asked.read(_port, 0, "ansible_port", "ansible_ssh_port"),
        user=asked.text("ansible_user", "ansible_ssh_user"),
        connection=re.sub(r"^ansible\.(builtin|legacy)\.", "", asked.text("ansible_connection")) or "ssh",
        become=asked.true("ansible_become"),
        become_method=asked.text("ansible_become_method"),
        become_user=asked.text("ansible_become_user"),
        private_key_file=asked.text("ansible_private_key_file", "ansible_ssh_private_key_file"),
        ssh_arguments=tuple(word for some in arguments for word in some),
        python=asked.text("ansible_python_interpreter"),
        etcd_deployment_type=asked.text("etcd_deployment_type") or ("kubeadm" if kubeadm else ""),
        etcd_data_dir=asked.text("etcd_data_dir"),
        etcd_config_dir=asked.text("etcd_config_dir"),
        etcd_events_cluster_enabled=asked.condition("etcd_events_cluster_enabled"),
        bin_dir=asked.text("bin_dir"),
        notes=(),
    )
    secrets = [f"{name} is set; it is not used" for name in sorted(host.variables.keys() & SECRETS)]
    return replace(made, notes=tuple(dict.fromkeys((*asked.notes, *secrets))))


@functools.lru_cache(maxsize=64)
def _words(text: str) -> tuple[str, ...]:
    return tuple(shlex.split(text))


def _port(text: str) -> int:
    port = float(text)  # Ansible accepts 22.0
    if not port.is_integer() or not 0 < port < 1 << 16:
        raise ValueError(text)
    return int(port)
