"""Locate and open the inventory: a ``requorum.yaml``, an Ansible inventory, or the host names in ``--hosts``."""

import difflib
import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.messages.long_lists import abridged
from requorum.base.shell.shellwords import quote
from requorum.base.user_input import input_files
from requorum.base.user_input.input_files import Malformed
from requorum.deployments.staticpod.values import StaticPodSpec
from requorum.deployments.systemd.values import UnitSpec
from requorum.hosts.ssh.address import Address
from requorum.inventory import ansible_backups, ansible_hooks, backup_section, hooks, kit_file, owners, yaml_tree
from requorum.inventory import inventory as native
from requorum.inventory.ansible import files, settings
from requorum.inventory.ansible import inventory as ansible
from requorum.inventory.fields import CONTROL_CHARS, Field, Invalid
from requorum.inventory.inventory import Host, Inventory
from requorum.inventory.kubespray import DERIVED_GROUPS, KubesprayHost, kubespray_hosts
from requorum.inventory.yaml_tree import ListNode, MapNode, Node, ScalarNode

_NATIVE_LINE = re.compile(
    r"""^(?:\{\s*)?["']?(?:schema|hosts|cluster)["']?[ \t]*:(?!\d)|^[ \t]*["']?schema["']?[ \t]*:[ \t"']*requorum""",
    re.MULTILINE,
)
_GROUP_KEYS = {"hosts", "children", "vars"}
DEFAULT_FILES = ("requorum.yaml", "inventory.yaml")
_DEFAULT_ROLES = ("etcd", "control-plane")
_EVENTS = "events"
_LOGIN_VARIABLES = ("ansible_user", "ansible_private_key_file")
_ACCEPTED_VARIABLE = "requorum_accepted"


def open_inventory(
    path: Path | None, hosts: str = "", *, user: str = "", key: str = "", cluster: str = "", mention_others: bool = True
) -> Inventory:
    """Open the inventory at ``path``, or the default inventory in the current directory.

    - ``hosts``: comma-separated names of the hosts to use. If given without ``path``, no inventory file is read.
    - ``user``: the ssh user for hosts that do not set their own.
    - ``key``: the ssh private key for hosts that do not set their own.
    - ``cluster``: the etcd cluster to select if the hosts run several. The default is the main cluster.
    - ``mention_others``: whether to add a note about each cluster that this default leaves out.
    """
    if hosts and path is None:
        inventory = _from_host_names(hosts, user, key)
    else:
        inventory = _open(
            path, {name: value for name, value in zip(_LOGIN_VARIABLES, (user, key), strict=True) if value}
        )
        inventory = _select_hosts(inventory, hosts) if hosts else inventory
        # Do not resolve the path: Ansible reads the group_vars next to a symbolic link, not next to its target.
        origin_path = str(path.absolute() if path else inventory.path)
        origin = hooks.Origin(path=origin_path, user=user, key=key and os.path.abspath(os.path.expanduser(key)))
        inventory = replace(inventory, after_recovery=replace(inventory.after_recovery, origin=origin))
    return choose_cluster(inventory, cluster, mention_others=mention_others)


def choose_cluster(inventory: Inventory, cluster: str, *, mention_others: bool) -> Inventory:
    """Return the cluster with this name, or else the main one, with a note about the others if ``mention_others``."""
    if cluster:
        return inventory if cluster == inventory.cluster else native.select_cluster(inventory, cluster)
    cluster_notes = tuple(
        (
            f"these hosts also run the etcd cluster {name}, which is not selected; use `--cluster {quote(name)}` to "
            "select it"
        )
        for name in inventory.others
        if mention_others
    )
    return replace(inventory, notes=(*inventory.notes, *cluster_notes))


def host_names(path: Path | None) -> list[str]:
    """Return an inventory's host names without running Ansible, whose plugins might access the network."""
    path = _locate(path)
    if tree := parse_if_native(path):
        return [host.name for host in native.from_tree(tree, path).hosts]
    return [host.name for host in kubespray_hosts(ansible.load(path, use_ansible=False))]


def _locate(path: Path | None) -> Path:
    if path is None:
        path = next((Path(name) for name in DEFAULT_FILES if Path(name).is_file()), None)
        if path is not None:
            owners.require_trusted(path)
    if path is None:
        raise UsageError(
            "no inventory was specified",
            hint=(
                "use `-i FILE`, `--hosts A,B,C`, `--statefulset NAMESPACE/NAME` or `--compose FILE`; "
                "without hosts, you can still survey copied "
                "data dirs with `requorum survey DIR…`"
            ),
        )
    if not os.path.lexists(path) and os.access(path.parent, os.X_OK):
        raise UsageError(f"{path}: No such file or directory", hint="specify the inventory with `-i FILE`")
    return path


def _open(path: Path | None, login_vars: Mapping[str, str]) -> Inventory:
    path = _locate(path)
    tree = parse_if_native(path)
    if tree is None:
        return _from_ansible(path, login_vars)
    inventory = native.from_tree(tree, path)
    login = [login_vars.get(name, "") for name in _LOGIN_VARIABLES]
    hosts, workers = (
        tuple(_with_login(host, *login) for host in group) for group in (inventory.hosts, inventory.workers)
    )
    return replace(inventory, hosts=hosts, workers=workers)


def _with_login(host: Host, user: str, key: str) -> Host:
    if host.address.local or not (user or key):
        return host
    return replace(host, address=replace(host.address, user=host.address.user or user, key=host.address.key or key))


def _from_ansible(path: Path, login_vars: Mapping[str, str]) -> Inventory:
    """Convert an Ansible inventory to an Inventory. The cluster is named after the inventory's directory."""
    parsed = ansible.load_with_groups(path, DERIVED_GROUPS)
    ansible_settings = settings.load(os.environ, Path.cwd())
    hosts = kubespray_hosts(parsed, {**ansible_settings.ways, **login_vars})
    if not any("etcd" in host.roles for host in hosts):
        closest = difflib.get_close_matches("etcd", {group for host in parsed.hosts for group in host.groups}, n=1)
        raise UsageError(
            f"{path}: no host is in the 'etcd' group"
            + (f" (is {closest[0]!r} a misspelling of 'etcd'?)" if closest else ""),
            hint="list the members in an 'etcd' group, as Kubespray does, or use `--hosts A,B,C` instead of "
            "the inventory",
        )
    directory = path.resolve() if path.is_dir() else path.resolve().parent
    name = "".join(char if char.isalnum() or char in "-_." else "-" for char in directory.name) or "etcd"
    notes = [f"{host.name}: {note}" for host in hosts for note in host.notes]
    notes += [ansible_settings.note] if ansible_settings.note else []
    others = (
        {_EVENTS: UnitSpec(unit="etcd-events.service")}
        if any(host.etcd_events_cluster_enabled for host in hosts)
        else {}
    )
    raw_accepted = next(filter(None, (host.variables.get(_ACCEPTED_VARIABLE) for host in parsed.hosts)), None)
    try:
        accepted = native.parse_accepted(Field(raw_accepted, (_ACCEPTED_VARIABLE,)))
    except Invalid as err:
        accepted = ()
        notes.append(native.invalid_accepted_note(f"{path}: {err}"))
    workers = kubespray_hosts(parsed, {**ansible_settings.ways, **login_vars}, workers=True)
    roles = {host.name: host.roles for host in (*hosts, *workers)}
    try:
        for host in (*hosts, *workers):
            _check_names(host)
        declared = Field(ansible_hooks.read_variable(parsed), (hooks.ANSIBLE_VARIABLE,))
        after_recovery = hooks.parse(declared, path, roles, name, others)
    except Invalid as err:
        raise UsageError(f"{path}: {err}", hint=err.hint) from err
    backups = ansible_backups.read(parsed, directory)
    return Inventory(
        path=path.resolve(),
        cluster=name,
        hosts=tuple(_host(host) for host in hosts),
        tools=None,
        snapshots=(),
        notes=tuple(dict.fromkeys((*parsed.notes, *notes, *backup_section.notes(backups)))),
        accepted=accepted,
        others=others,
        workers=tuple(map(_host, workers)),
        after_recovery=after_recovery,
        backups=backups,
    )


def _check_names(host: KubesprayHost) -> None:
    """Raise Invalid if a host's name, member name or connection settings contain control characters."""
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
    etcd = StaticPodSpec() if host.etcd_deployment_type == "kubeadm" else UnitSpec()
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


def _from_host_names(hosts: str, user: str, key: str) -> Inventory:
    names = [name.strip() for name in hosts.split(",") if name.strip()]
    if not names or any(name.startswith("-") for name in names):
        raise UsageError(f"--hosts {quote(hosts)} is not a valid list of hosts")
    if any(map(CONTROL_CHARS.search, names)):
        raise UsageError(f"--hosts {quote(hosts)} contains a control character", hint="separate the hosts with commas")
    entries = []
    for name in names:
        host_user, _, host = name.rpartition("@")
        local = host in ("localhost", "127.0.0.1")
        address = Address(host=host, user=host_user or user, key=key, local=local)
        entries.append(Host(name=host, roles=_DEFAULT_ROLES, etcd=UnitSpec(), address=address, assumed=True))
    return Inventory(path=Path.cwd() / "--hosts", cluster="etcd", hosts=tuple(entries), tools=None, snapshots=())


def _select_hosts(inventory: Inventory, hosts: str) -> Inventory:
    names = {name.strip() for name in hosts.split(",") if name.strip()}
    known = [host.name for host in (*inventory.hosts, *inventory.workers)]
    if unknown := sorted(names.difference(known)):
        raise UsageError(f"hosts not found in {inventory.path}: {', '.join(unknown)}", hint=f"it has {abridged(known)}")
    selected, workers = (
        tuple(host for host in group if host.name in names) for group in (inventory.hosts, inventory.workers)
    )
    return replace(inventory, hosts=selected, workers=workers)


def parse_if_native(path: Path) -> Node | None:
    """Return the YAML tree of a file that looks like a ``requorum.yaml``, even an invalid one.

    Return None for an Ansible inventory. Raises UsageError if the file is empty or cannot be read or parsed.
    """
    if path.is_dir() or files.is_dynamic_inventory(path):
        return None
    raw = input_files.read(path)
    text = raw.decode(input_files.encoding_of(raw), "replace").removeprefix("\ufeff")
    if not text.strip():
        raise UsageError(f"{path}: the file is empty", hint="specify another inventory with `-i FILE`")
    if kit_file.looks_like_kit(raw):  # a parser's error could quote its keys
        raise UsageError(f"{path} is a recovery kit, not an inventory", hint=f"pass it with `--kit {quote(str(path))}`")
    likely = _NATIVE_LINE.search(text)
    if not likely and not ("schema" in text and "requorum" in text):
        return None
    with input_files.parsing(path):
        try:
            tree = yaml_tree.parse_native(input_files.decode(raw))
        except Malformed:
            if likely:
                raise
            return None
    return tree if _is_native(_entries(tree)) else None


def _is_native(root: dict[str, Node]) -> bool:
    """Return whether the top-level entries are those of a ``requorum.yaml``.

    The values are checked too, because ``schema``, ``cluster`` and ``hosts`` are also valid Ansible group names.
    """
    schema = root.get("schema")
    if isinstance(schema, ListNode) or (isinstance(schema, ScalarNode) and schema.text.startswith("requorum")):
        return True
    if "plugin" in root or any(_entries(body).keys() & _GROUP_KEYS for body in root.values()):
        return False
    return bool(root.keys() & {"schema", "cluster", "hosts"})


def _entries(node: Node | None) -> dict[str, Node]:
    pairs = node.pairs if isinstance(node, MapNode) else []
    return {key.text: value for key, value in pairs if isinstance(key, ScalarNode)}
