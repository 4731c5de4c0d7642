"""The inventory: a cluster's hosts, their roles, and how etcd is deployed on each.

    schema: requorum/Inventory/v1
    cluster: demo                     # default: the name of the file's directory
    tools: /opt/etcd                  # the directory of etcd and etcdctl; default: search the PATH
    snapshots: [backups/monday.db]    # backups to recover from if the disks are not enough
    clusters:                         # other etcd clusters on the same hosts; select one with --cluster events
      events: {unit: etcd-events.service}
    after_recovery:                   # commands to run after recover and startup
      - {command: [kubectl, apply, -k, clusters/demo], timeout: 5m}
    backups: {stores: [s3://backups/etcd], every: 6h, keep: {daily: 7}}
    hosts:
      node1: {roles: [etcd, control-plane], address: 192.168.0.150, user: admin}    # over ssh; etcd is a systemd unit
      cp1: {address: 192.168.0.160, etcd: {deployment: static-pod}}                 # etcd is a static pod (kubeadm)
      m1: {etcd: {deployment: process, config: m1/etcd.yaml}}                       # a plain process on this machine
      etcd-0: {statefulset: milvus/etcd}                                            # a pod, through kubectl
      etcd: {container: milvus-etcd}                                                # a container of Docker or Podman

Member names, URLs, directories and certificates are read from each member's own configuration, not from the inventory.
Paths are relative to the directory of the inventory file.
"""

import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.base.errors import Refused, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.user_input import input_files, times_and_names
from requorum.deployments.values import SPEC_TYPES, AnySpec
from requorum.deployments.workload.values import WorkloadSpec
from requorum.hosts.location import parse_location
from requorum.hosts.ssh.address import HERE, Address
from requorum.inventory import backup_section, hooks, limits, workloads, yaml_tree
from requorum.inventory.backups import BackupSettings
from requorum.inventory.fields import Field, Invalid, WrongType
from requorum.inventory.yaml_tree import Node

SCHEMA = "requorum/Inventory/v1"
BACKUPS_ONLY = "backups_only"
WORKER = "worker"
ROLES = ("etcd", "control-plane", WORKER)
_ACCEPTED_EXAMPLE = "write each entry as NAME: {date: 2026-12-01, reason: WHY}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """A host in the inventory.

    - ``etcd``: how etcd is deployed on the host.
    - ``member``: the etcd member name, if the inventory specifies it.
    - ``assumed``: the roles are a guess, because the host came from ``--hosts``. Such a host is not treated as a member
      if it has an API server and no etcd.
    """

    name: str
    roles: tuple[str, ...]
    etcd: AnySpec
    address: Address = HERE
    member: str = ""
    assumed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepted:
    """A ``requorum check`` warning that the operator has accepted, with the date (YYYY-MM-DD) and their reason."""

    name: str
    date: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory:
    """The hosts and settings of one cluster.

    - ``tools``: the directory to search first for etcd binaries.
    - ``others``: the deployment of each other etcd cluster on the same hosts, by name.
    - ``workers``: the hosts with only the worker role. They take part only in shutdown and startup.
    - ``main``: the main cluster's inventory, or None if this is the main cluster.
    - ``backups_only``: the file omits some of the cluster's hosts, so only the backup commands may use it.
    """

    path: Path
    cluster: str
    hosts: tuple[Host, ...]
    tools: Path | None
    snapshots: tuple[str, ...]
    notes: tuple[str, ...] = ()
    others: Mapping[str, AnySpec] = field(default_factory=dict)
    accepted: tuple[Accepted, ...] = ()
    workers: tuple[Host, ...] = ()
    main: "Inventory | None" = None
    after_recovery: hooks.AfterRecovery = field(default_factory=hooks.AfterRecovery)
    backups: BackupSettings = field(default_factory=BackupSettings)
    backups_only: bool = False

    @property
    def directory(self) -> Path:
        """The directory that contains the inventory file."""
        return self.path.parent

    @property
    def cluster_option(self) -> str:
        """The ``--cluster`` value that selects this cluster, or an empty string for the main cluster."""
        return self.cluster.removeprefix(f"{self.main.cluster}-") if self.main else ""

    @property
    def has_workloads(self) -> bool:
        """Whether any member runs in a StatefulSet or a container of its own."""
        return any(host.address.workload for host in self.hosts)

    def require_hosts(self, command: str, instead: str | Hint) -> None:
        """Raise Refused if ``command`` cannot work, because a member has no host of its own."""
        if self.has_workloads:
            text = f"{command} does not apply to etcd in a StatefulSet or container"
            raise Refused(text, code="not-applicable", changed="nothing was changed", hint=instead)

    @property
    def backup_name(self) -> str:
        """The name of this cluster's directory in a backup store."""
        return f"{self.main.backup_name}-{self.cluster_option}" if self.main else self.backups.name or self.cluster


def select_cluster(inventory: Inventory, name: str) -> Inventory:
    """Return the inventory of another cluster on the same hosts. Raises UsageError if ``name`` is not defined."""
    if name not in inventory.others:
        known = ", ".join(inventory.others)
        raise UsageError(
            f"{inventory.path}: cluster {name!r} is not defined; the main cluster is {inventory.cluster}",
            hint=f"other clusters in the inventory: {known}"
            if known
            else (
                "define additional clusters in requorum.yaml, for example "
                "`clusters: {events: {unit: etcd-events.service}}`"
            ),
        )
    etcd = inventory.others[name]
    return replace(
        inventory,
        cluster=f"{inventory.cluster}-{name}",
        hosts=tuple(
            replace(host, etcd=etcd, member=host.member and f"{host.member}-{name}") for host in inventory.hosts
        ),
        snapshots=(),
        others={},
        main=inventory,
        after_recovery=replace(inventory.after_recovery, origin=replace(inventory.after_recovery.origin, cluster=name)),
    )


def other_clusters(inventory: Inventory) -> dict[str, Inventory]:
    """Return the inventories of the other clusters on the same hosts, keyed by their ``--cluster`` value."""
    main = inventory.main or inventory
    clusters = {main.cluster: main} | {name: select_cluster(main, name) for name in main.others}
    return {name: other for name, other in clusters.items() if other.cluster != inventory.cluster}


def load(path: Path) -> Inventory:
    """Read a ``requorum.yaml`` file. Raises UsageError with the line and key of an invalid value."""
    with input_files.parsing(path):
        return from_tree(yaml_tree.parse_native(input_files.decode(input_files.read(path))), path)


def from_tree(tree: Node | None, path: Path) -> Inventory:
    """Build an Inventory from the YAML tree of ``path``. Raises UsageError with the line and key of an invalid value."""

    def located(err: Invalid) -> str:
        return f"{path}, line {yaml_tree.line_of(tree, err.keys)}: {err}"

    try:
        with input_files.parsing(path):
            root = Field(yaml_tree.value_of(tree))
            inventory = _inventory(root, path.resolve())
    except Invalid as err:
        raise UsageError(located(err), hint=err.hint) from err
    backups, errors = backup_section.parse(root[backup_section.KEY], inventory.directory)
    for error in errors:
        if isinstance(error, WrongType):
            raise UsageError(located(error), hint=error.hint)
    if errors:
        backups = backup_section.with_problem(backups, located(errors[0]), errors[0].hint)
    if root[backup_section.KEY].value:
        backups = replace(backups, name=backups.name or root["cluster"].text())
    inventory = replace(inventory, backups=backups, notes=backup_section.notes(backups))
    try:
        return replace(inventory, accepted=parse_accepted(root["accepted"]))
    except WrongType as err:
        raise UsageError(located(err), hint=_ACCEPTED_EXAMPLE) from err
    except Invalid as err:
        return replace(inventory, notes=(*inventory.notes, invalid_accepted_note(located(err))))


def parse_accepted(accepted: Field) -> tuple[Accepted, ...]:
    """Parse the inventory's accepted warnings. Raises Invalid if an entry is malformed."""
    warnings = []
    for name, entry in accepted.named_entries().items():
        raw_date, reason = entry["date"].text(), entry["reason"].text()
        entry.allow("date", "reason")
        try:
            date = times_and_names.parse_date(raw_date)
        except ValueError as err:
            raise entry["date"].invalid("expected a date in the form YYYY-MM-DD") from err
        if not reason:
            raise entry.invalid("an accepted warning must have a `reason`")
        warnings.append(Accepted(name=name, date=str(date), reason=reason))
    return tuple(warnings)


def invalid_accepted_note(problem: str) -> str:
    """Return a note saying that the inventory's list of accepted warnings is invalid and is ignored.

    The problem is not raised as an error, because it must not block a recovery.
    """
    return f"the list of accepted warnings is ignored: {problem}; {_ACCEPTED_EXAMPLE}"


def _inventory(root: Field, path: Path) -> Inventory:
    sections = "hosts", "accepted", hooks.KEY, backup_section.KEY
    if isinstance(root.value, dict) and "archive" in root.value:
        raise root["archive"].invalid("this is a backup setting", f"move it under `{backup_section.KEY}`")
    root.allow("schema", "cluster", "clusters", "tools", "snapshots", *sections, BACKUPS_ONLY)
    if root["schema"].unset:
        raise root.invalid(f"missing schema: add 'schema: {SCHEMA}' as the first line")
    root["schema"].choice([SCHEMA])
    entries, directory = root["hosts"].named_entries(), path.parent
    if not entries:
        raise root["hosts"].invalid("at least one host is required")
    limits.HOSTS.check(len(entries))
    cluster, others = root["cluster"].text() or directory.name, root["clusters"].named_entries()
    for name, entry in [(cluster, root["cluster"]), *others.items()]:
        if not re.sub("[-_.]", "", name).isalnum():
            raise entry.invalid(
                f"cluster name {name[:80]!r} must consist of letters, digits, hyphens, underscores and periods"
            )
    hosts = [_host(name, entry, directory) for name, entry in entries.items()]
    roles = {host.name: host.roles for host in hosts}
    return Inventory(
        path=path,
        cluster=cluster,
        hosts=tuple(host for host in hosts if host.roles != (WORKER,)),
        workers=tuple(host for host in hosts if host.roles == (WORKER,)),
        tools=None if root["tools"].unset else _path(root["tools"], directory),
        snapshots=tuple(_snapshot(entry, roles, directory) for entry in root["snapshots"].entries()),
        others={name: _deployment(entry, directory) for name, entry in others.items()},
        after_recovery=hooks.parse(root[hooks.KEY], path, roles, cluster, others),
        backups_only=root[BACKUPS_ONLY].boolean(),
    )


def _path(entry: Field, directory: Path) -> Path:
    if entry.unset:
        raise entry.wrong_type("a path")
    return directory / os.path.expanduser(entry.name())


def _snapshot(entry: Field, hosts: Collection[str], directory: Path) -> str:
    """Return the location of a snapshot file, directory or glob, either as a local path or as ``HOST:PATH``."""
    snapshot = parse_location(entry.name(), hosts)
    return str(snapshot if snapshot.host and snapshot.is_absolute else _path(entry, directory))


def _host(name: str, entry: Field, directory: Path) -> Host:
    entry.allow(
        "roles", "etcd", "address", "user", "port", "key", "ssh_args", "python", "local", "member", *workloads.KEYS
    )
    roles = tuple(dict.fromkeys(role.choice(ROLES) for role in entry["roles"].entries())) or ("etcd",)
    etcd, address = _deployment(entry["etcd"], directory), _address(name, entry)
    over_ssh = any((entry["address"].value, address.user, address.port, address.key, address.ssh_args))
    if target := workloads.parse(name, entry, directory, over_ssh=over_ssh):
        etcd, address = (
            WorkloadSpec(),
            replace(address, host=target.location if target.statefulset else address.host, workload=target),
        )
    elif not etcd.supervised and not over_ssh and (address.local or entry["local"].unset):
        address = HERE
    if address.host.startswith("-"):
        raise entry["address"].invalid(f"{address.host!r} is not a valid address")
    return Host(name=name, roles=roles, etcd=etcd, address=address, member=entry["member"].name())


def _deployment(entry: Field, directory: Path) -> AnySpec:
    spec = SPEC_TYPES[entry["deployment"].choice(SPEC_TYPES, "systemd")]
    entry.allow("deployment", *spec.keys)
    try:
        return spec.from_inventory({key: entry[key].name() for key in spec.keys}, directory)
    except ValueError as err:
        raise entry[spec.keys[0]].invalid(str(err)) from err  # only the first key has further rules
    except RuntimeError as err:
        raise entry.invalid("cannot expand ~USER in a path: the user does not exist") from err


def _address(name: str, entry: Field) -> Address:
    port = entry["port"].integer()
    if not 0 <= port < 1 << 16:
        raise entry["port"].invalid("the port must be between 1 and 65535")
    return Address(
        host=entry["address"].name() or name,
        local=entry["local"].boolean(),
        user=entry["user"].name(),
        port=port,
        key=entry["key"].name(),
        ssh_args=tuple(word.argument() for word in entry["ssh_args"].entries()),
        python=entry["python"].name(),
    )
