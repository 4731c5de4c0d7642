"""The inventory: which hosts there are, what each is for, and how etcd is deployed there.

    schema: requorum/Inventory/v1
    cluster: demo                     # default: the name of the folder that the file is in
    tools: /opt/etcd                  # where etcd, etcdctl and etcdutl lie; default: the PATH
    snapshots: [backups/monday.db]    # files to recover from when the disks do not suffice
    clusters:                         # other etcds on the same hosts, each a cluster of its own: --cluster events
      events: {unit: etcd-events.service}
    after_recovery:                   # commands to run after recover and startup
      - {command: [kubectl, apply, -k, clusters/demo], timeout: 5m}
    hosts:
      node1: {roles: [etcd, control-plane], address: 192.168.0.150, user: admin}    # over ssh; etcd is a systemd unit
      cp1: {address: 192.168.0.160, etcd: {deployment: static-pod}}                 # etcd is a static pod (kubeadm)
      m1: {etcd: {deployment: process, config: m1/etcd.yaml}}                       # a plain process on this machine

It names hosts and roles only: member names, URLs, directories and certificates come from each member's own
configuration. Paths are relative to the file's folder.
"""

import datetime
import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum import input_files
from requorum.deployments.values import NAMED, Named
from requorum.errors import UsageError
from requorum.hosts.location import location
from requorum.hosts.ssh.address import HERE, Address
from requorum.inventory import hooks, limits, own_yaml
from requorum.inventory.fields import Field, Invalid, WrongType
from requorum.inventory.yaml_tree import Node

SCHEMA = "requorum/Inventory/v1"
WORKER = "worker"
ROLES = ("etcd", "control-plane", WORKER)
_ACCEPTED_EXAMPLE = "write each entry as NAME: {date: 2026-12-01, reason: WHY}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """One host, its roles, how it is reached, and how etcd is deployed there; ``member`` where the inventory names it.

    ``assumed``: nobody said what the host is for; one that has an API server and no etcd is no member.
    """

    name: str
    roles: tuple[str, ...]
    etcd: Named
    address: Address = HERE
    member: str = ""
    assumed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepted:
    """A warning of ``requorum check`` that the operator has decided to live with, on a ``date`` (ISO) and for a ``reason``."""

    name: str
    date: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory:
    """The hosts of one cluster. ``tools`` is where to look for etcd's programs first, ``others`` how the etcds of other clusters
    are deployed on the same hosts, by what each is called. ``workers`` have no other role: they are only switched off and on.
    ``main`` is the inventory of the main cluster, where this is that of another."""

    path: Path
    cluster: str
    hosts: tuple[Host, ...]
    tools: Path | None
    snapshots: tuple[str, ...]
    notes: tuple[str, ...] = ()
    others: Mapping[str, Named] = field(default_factory=dict)
    accepted: tuple[Accepted, ...] = ()
    workers: tuple[Host, ...] = ()
    main: "Inventory | None" = None
    after_recovery: hooks.AfterRecovery = field(default_factory=hooks.AfterRecovery)

    @property
    def folder(self) -> Path:
        """The folder that the file is in."""
        return self.path.parent

    @property
    def called(self) -> str:
        """What ``--cluster`` calls it; empty for the main one."""
        return self.cluster.removeprefix(f"{self.main.cluster}-") if self.main else ""


def of_another(inventory: Inventory, name: str) -> Inventory:
    """The same hosts, as those of another cluster that the inventory names; raises UsageError where it names none like that."""
    if name not in inventory.others:
        known = ", ".join(inventory.others)
        raise UsageError(
            f"{inventory.path}: it names no cluster {name!r} beside {inventory.cluster}",
            hint=f"known: {known}"
            if known
            else "a requorum.yaml may have more than one: clusters: {events: {unit: etcd-events.service}}",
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


def neighbours(inventory: Inventory) -> dict[str, Inventory]:
    """The other clusters on the same hosts, by what ``--cluster`` calls them."""
    main = inventory.main or inventory
    every = {main.cluster: main} | {name: of_another(main, name) for name in main.others}
    return {name: one for name, one in every.items() if one.cluster != inventory.cluster}


def load(path: Path) -> Inventory:
    """Read an inventory file; raises UsageError that names the line and the key."""
    with input_files.parsing(path):
        return from_tree(own_yaml.parse(input_files.decode(input_files.read(path))), path)


def from_tree(tree: Node | None, path: Path) -> Inventory:
    """Validate the parsed content of ``path``; raises UsageError that names the line and the key."""

    def located(err: Invalid) -> str:
        return f"{path}, line {own_yaml.line_of(tree, err.keys)}: {err}"

    try:
        with input_files.parsing(path):
            top = Field(own_yaml.value_of(tree))
            inventory = _inventory(top, path.resolve())
    except Invalid as err:
        raise UsageError(located(err), hint=err.hint) from err
    try:
        return replace(inventory, accepted=accepted_in(top["accepted"]))
    except WrongType as err:
        raise UsageError(located(err), hint=_ACCEPTED_EXAMPLE) from err
    except Invalid as err:
        return replace(inventory, notes=(none_accepted(located(err)),))


def accepted_in(accepted: Field) -> tuple[Accepted, ...]:
    """Return the warnings that an inventory accepts; raises Invalid."""
    found = []
    for name, entry in accepted.named().items():
        written, reason = entry["date"].text(), entry["reason"].text()
        entry.allow("date", "reason")
        try:
            date = datetime.date.fromisoformat(written)
        except ValueError as err:
            raise entry["date"].invalid("needs a date in the form YYYY-MM-DD") from err
        if not reason:
            raise entry.invalid("needs a reason")
        found.append(Accepted(name=name, date=str(date), reason=reason))
    return tuple(found)


def none_accepted(problem: str) -> str:
    """Return the note for a mistake in the accepted warnings that need not block a recovery."""
    return f"no warning is accepted: {problem}; {_ACCEPTED_EXAMPLE}"


def _inventory(top: Field, path: Path) -> Inventory:
    top.allow("schema", "cluster", "clusters", "tools", "snapshots", "hosts", "accepted", hooks.KEY)
    if top["schema"].unset:
        raise top.invalid(f"missing schema: add 'schema: {SCHEMA}' as the first line")
    top["schema"].choice([SCHEMA])
    entries, directory = top["hosts"].named(), path.parent
    if not entries:
        raise top["hosts"].invalid("must name at least one host")
    limits.HOSTS.check(len(entries))
    cluster, others = top["cluster"].text() or directory.name, top["clusters"].named()
    for name, entry in [(cluster, top["cluster"]), *others.items()]:
        if not re.sub("[-_.]", "", name).isalnum():
            raise entry.invalid(f"the cluster's name {name[:80]!r} has characters other than letters, digits and -_.")
    hosts = [_host(name, entry, directory) for name, entry in entries.items()]
    roles = {host.name: host.roles for host in hosts}
    return Inventory(
        path=path,
        cluster=cluster,
        hosts=tuple(host for host in hosts if host.roles != (WORKER,)),
        workers=tuple(host for host in hosts if host.roles == (WORKER,)),
        tools=None if top["tools"].unset else _path(top["tools"], directory),
        snapshots=tuple(_snapshot(entry, roles, directory) for entry in top["snapshots"].entries()),
        others={name: _deployment(entry, directory) for name, entry in others.items()},
        after_recovery=hooks.parse(top[hooks.KEY], path, roles, cluster, others),
    )


def _path(entry: Field, directory: Path) -> Path:
    if entry.unset:
        raise entry.wrong_type("a path")
    return directory / os.path.expanduser(entry.name())


def _snapshot(entry: Field, hosts: Collection[str], directory: Path) -> str:
    """Return a local path, or ``HOST:PATH``."""
    place = location(entry.name(), hosts)
    return str(place if place.host and place.whole else _path(entry, directory))


def _host(name: str, entry: Field, directory: Path) -> Host:
    entry.allow("roles", "etcd", "address", "user", "port", "key", "ssh_args", "python", "local")
    roles = tuple(dict.fromkeys(role.choice(ROLES) for role in entry["roles"].entries())) or ("etcd",)
    etcd, address = _deployment(entry["etcd"], directory), _address(name, entry)
    over_ssh = any((entry["address"].value, address.user, address.port, address.key, address.ssh_args))
    if not etcd.supervised and not over_ssh and (address.local or entry["local"].unset):
        address = HERE
    elif address.host.startswith("-"):
        raise entry["address"].invalid(f"{address.host!r} is not an address")
    return Host(name=name, roles=roles, etcd=etcd, address=address)


def _deployment(entry: Field, directory: Path) -> Named:
    named = NAMED[entry["deployment"].choice(NAMED, "systemd")]
    entry.allow("deployment", *named.keys)
    try:
        return named.read({key: entry[key].name() for key in named.keys}, directory)
    except ValueError as err:
        raise entry[named.keys[0]].invalid(str(err)) from err  # only the first key has further rules
    except RuntimeError as err:
        raise entry.invalid("a path starts with ~ and the name of an unknown user") from err


def _address(name: str, entry: Field) -> Address:
    port = entry["port"].integer()
    if not 0 <= port < 1 << 16:
        raise entry["port"].invalid("must be from 1 to 65535")
    return Address(
        host=entry["address"].name() or name,
        local=entry["local"].boolean(),
        user=entry["user"].name(),
        port=port,
        key=entry["key"].name(),
        ssh_args=tuple(word.argument() for word in entry["ssh_args"].entries()),
        python=entry["python"].name(),
    )
