"""Which inventory is meant: requorum's own file, Ansible's, or plain host names."""

import difflib
import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from requorum.deployments.staticpod.values import NamedPod
from requorum.deployments.systemd.values import NamedUnit
from requorum.errors import UsageError
from requorum.hosts.ssh.address import Address
from requorum.inventory import ansible_hooks, detect, hooks, owners
from requorum.inventory import inventory as own
from requorum.inventory.ansible import inventory as ansible
from requorum.inventory.ansible import settings
from requorum.inventory.fields import CONTROL, Field, Invalid
from requorum.inventory.inventory import Host, Inventory
from requorum.inventory.kubespray import DERIVED_GROUPS, KubesprayHost, kubespray_hosts
from requorum.shellwords import quote

DEFAULTS = ("requorum.yaml", "inventory.yaml")
_BOTH = ("etcd", "control-plane")
_EVENTS = "events"
_TYPED = ("ansible_user", "ansible_private_key_file")
_ACCEPTED = "requorum_accepted"


def open_inventory(
    path: Path | None, hosts: str = "", *, user: str = "", key: str = "", cluster: str = ""
) -> Inventory:
    """The hosts that were named, the inventory that was, or the one that lies here. ``user`` and ``key`` are for hosts of which
    it does not say them, as with Ansible. ``cluster``: another than the main one that runs on these hosts."""
    if hosts and path is None:
        found = _plain(hosts, user, key)
    else:
        found = _open(path, {name: word for name, word in zip(_TYPED, (user, key), strict=True) if word})
        found = _only(found, hosts) if hosts else found
        # Not resolved: Ansible reads the group_vars beside a symbolic link, not those beside its target.
        named = str(path.absolute() if path else found.path)
        origin = hooks.Origin(path=named, user=user, key=key and os.path.abspath(os.path.expanduser(key)))
        found = replace(found, after_recovery=replace(found.after_recovery, origin=origin))
    if cluster:
        return found if cluster == found.cluster else own.of_another(found, cluster)
    beside = tuple(
        f"these hosts run another cluster, {name}, which is not looked at now: --cluster {quote(name)}"
        for name in found.others
    )
    return replace(found, notes=(*found.notes, *beside))


def host_names(path: Path | None) -> list[str]:
    """The hosts of an inventory by its files alone: Ansible, whose plugins may call anybody, is not asked."""
    path = _named(path)
    if tree := detect.own_tree(path):
        return [host.name for host in own.from_tree(tree, path).hosts]
    return [host.name for host in kubespray_hosts(ansible.load(path, use_ansible=False))]


def _named(path: Path | None) -> Path:
    if path is None:
        path = next((Path(name) for name in DEFAULTS if Path(name).is_file()), None)
        if path is not None:
            owners.must_be_own(path)
    if path is None:
        raise UsageError(
            "no inventory was named",
            hint="name one with -i FILE or hosts with --hosts A,B,C, or give data dirs: requorum survey DIR…",
        )
    if not os.path.lexists(path) and os.access(path.parent, os.X_OK):
        raise UsageError(f"{path}: No such file or directory", hint="name the inventory with -i FILE")
    return path


def _open(path: Path | None, typed: Mapping[str, str]) -> Inventory:
    path = _named(path)
    tree = detect.own_tree(path)
    if tree is None:
        return _of_ansible(path, typed)
    found = own.from_tree(tree, path)
    login = [typed.get(name, "") for name in _TYPED]
    hosts, workers = (tuple(_with(host, *login) for host in some) for some in (found.hosts, found.workers))
    return replace(found, hosts=hosts, workers=workers)


def _with(host: Host, user: str, key: str) -> Host:
    if host.address.local or not (user or key):
        return host
    return replace(host, address=replace(host.address, user=host.address.user or user, key=host.address.key or key))


def _of_ansible(path: Path, typed: Mapping[str, str]) -> Inventory:
    """The etcd and control-plane hosts of an Ansible inventory; its folder's name is the cluster's."""
    read = ansible.load_with_groups(path, DERIVED_GROUPS)
    configured = settings.load(os.environ, Path.cwd())
    hosts = kubespray_hosts(read, {**configured.ways, **typed})
    if not any("etcd" in host.roles for host in hosts):
        near = difflib.get_close_matches("etcd", {group for host in read.hosts for group in host.groups}, n=1)
        raise UsageError(
            f"{path}: no host is in the group etcd" + (f" (is {near[0]!r} meant to be it?)" if near else ""),
            hint="Kubespray's inventories have that group; otherwise name the hosts: --hosts A,B,C",
        )
    folder = path.resolve() if path.is_dir() else path.resolve().parent
    name = "".join(char if char.isalnum() or char in "-_." else "-" for char in folder.name) or "etcd"
    notes = [f"{host.name}: {note}" for host in hosts for note in host.notes]
    notes += [configured.note] if configured.note else []
    others = (
        {_EVENTS: NamedUnit(unit="etcd-events.service")}
        if any(host.etcd_events_cluster_enabled for host in hosts)
        else {}
    )
    written = next(filter(None, (host.variables.get(_ACCEPTED) for host in read.hosts)), None)
    try:
        accepted = own.accepted_in(Field(written, (_ACCEPTED,)))
    except Invalid as err:
        accepted = ()
        notes.append(own.none_accepted(f"{path}: {err}"))
    workers = kubespray_hosts(read, {**configured.ways, **typed}, workers=True)
    roles = {host.name: host.roles for host in (*hosts, *workers)}
    try:
        for host in (*hosts, *workers):
            _check_names(host)
        declared = Field(ansible_hooks.declared(read), (hooks.ANSIBLE_VARIABLE,))
        after_recovery = hooks.parse(declared, path, roles, name, others)
    except Invalid as err:
        raise UsageError(f"{path}: {err}", hint=err.hint) from err
    return Inventory(
        path=path.resolve(),
        cluster=name,
        hosts=tuple(_host(host) for host in hosts),
        tools=None,
        snapshots=(),
        notes=tuple(dict.fromkeys((*read.notes, *notes))),
        accepted=accepted,
        others=others,
        workers=tuple(map(_host, workers)),
        after_recovery=after_recovery,
    )


def _check_names(host: KubesprayHost) -> None:
    """Raise Invalid for a name that cannot be printed or passed to ssh."""
    names = {
        "inventory_hostname": host.name,
        "etcd_member_name": host.etcd_member_name,
        "ansible_host": host.address,
        "ansible_user": host.user,
        "ansible_private_key_file": host.private_key_file,
        "ansible_python_interpreter": host.python.strip(),
    }
    for variable, name in names.items():
        Field(name, (host.name, variable)).name()
    for word in host.ssh_arguments:
        Field(word, (host.name, "ssh arguments")).argument()
    if host.bastion:
        _check_names(host.bastion)


def _host(host: KubesprayHost) -> Host:
    etcd = NamedPod() if host.etcd_deployment_type == "kubeadm" else NamedUnit()
    return Host(name=host.name, roles=host.roles, etcd=etcd, address=_address(host), member=host.etcd_member_name)


def _address(host: KubesprayHost) -> Address:
    return Address(
        host=host.address,
        local=host.connection == "local",
        user=host.user,
        port=host.port,
        key=host.private_key_file,
        ssh_args=host.ssh_arguments,
        python=host.python,
        via=_address(host.bastion) if host.bastion else None,
    )


def _plain(hosts: str, user: str, key: str) -> Inventory:
    names = [name.strip() for name in hosts.split(",") if name.strip()]
    if not names or any(name.startswith("-") for name in names):
        raise UsageError(f"--hosts {quote(hosts)} names no host")
    if any(map(CONTROL.search, names)):
        raise UsageError(f"--hosts {quote(hosts)} contains a control character", hint="separate the hosts with commas")
    found = []
    for name in names:
        own_user, _, host = name.rpartition("@")
        local = host in ("localhost", "127.0.0.1")
        address = Address(host=host, user=own_user or user, key=key, local=local)
        found.append(Host(name=host, roles=_BOTH, etcd=NamedUnit(), address=address, assumed=True))
    return Inventory(path=Path.cwd() / "--hosts", cluster="etcd", hosts=tuple(found), tools=None, snapshots=())


def _only(inventory: Inventory, hosts: str) -> Inventory:
    wanted = {name.strip() for name in hosts.split(",") if name.strip()}
    unknown = wanted - {host.name for host in (*inventory.hosts, *inventory.workers)}
    if unknown:
        raise UsageError(f"{', '.join(sorted(unknown))}: not in {inventory.path}")
    kept, workers = (
        tuple(host for host in some if host.name in wanted) for some in (inventory.hosts, inventory.workers)
    )
    return replace(inventory, hosts=kept, workers=workers)
