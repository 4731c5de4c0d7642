"""Which hosts an operation is about, the ways to them, and etcd's programs on this machine."""

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.abridge import abridged
from requorum.errors import RequorumError, Unreachable, UsageError
from requorum.etcd import binaries
from requorum.etcd.binaries import Binaries
from requorum.hosts.connection import Connections
from requorum.hosts.location import location
from requorum.hosts.parallel import parallel_map
from requorum.hosts.ssh import known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import capabilities, net
from requorum.hosts.system.commands import PATH
from requorum.inventory import find
from requorum.inventory.inventory import Inventory
from requorum.operations.credentials import EtcdAuth, resolve

if TYPE_CHECKING:  # hosts are opened before the rest is loaded
    from requorum.procedures.model import Plan

WAIT_STEP = 2.0
ALL = "all"
"""The name that stands for all clusters of an inventory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSelection:
    """Which hosts, how they are reached, and where etcd's programs lie.

    ``typed``: the inventory was named on the command line, not by a variable. ``wait`` is how long hosts that do not answer yet
    are waited for, in seconds. ``password`` is asked for once, when the hosts are opened: sudo's on the hosts. ``user`` and
    ``key`` are ssh's where the inventory has none. ``cluster`` is another than the inventory's main one. ``accept`` is asked
    whether host keys that nobody has recorded are the right ones; nobody is asked where it is None. ``tell`` is given notes on
    the way. ``etcd_auth`` supplies the credentials for an etcd with authentication enabled.
    """

    inventory_path: Path | None = None
    hosts: str = ""
    user: str = ""
    key: str = ""
    cluster: str = ""
    etcd_dir: Path | None = None
    wait: float = 0.0
    typed: bool = True
    password: Callable[[], str] = str
    accept: Callable[[str], bool] | None = None
    tell: Callable[[str], object] = str
    etcd_auth: EtcdAuth = field(default_factory=EtcdAuth)

    @property
    def given(self) -> bool:
        """Whether hosts were named, on the command line or by a variable."""
        return bool(self.inventory_path or self.hosts)

    def inventory(self) -> Inventory:
        """The inventory that was named; of one that was typed together with hosts, only those hosts."""
        named = self.inventory_path if self.typed or not self.hosts else None
        return find.open_inventory(named, self.hosts, user=self.user, key=self.key, cluster=self.cluster)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterAccess:
    """The hosts of an inventory, and the ways to them; ``programs`` are etcd's on this machine, where needed."""

    inventory: Inventory
    connections: Connections
    programs: Binaries | None
    where: HostSelection = HostSelection()


@contextlib.contextmanager
def opened(at: HostSelection, powered_off: Sequence[str] = ()) -> Iterator[ClusterAccess]:
    """Open the hosts that were named; they are connected to when they are first asked something."""
    inventory = at.inventory()
    for note, names in _grouped(inventory.notes).items():
        at.tell(f"note: {abridged(names) + ': ' if names else ''}{note}")
    plain = any(not host.etcd.supervised for host in inventory.hosts)
    _require_linux_binaries(at, plain=plain)
    programs = find_programs(at.etcd_dir, inventory) if plain or at.etcd_dir else None
    addresses = {host.name: host.address for host in inventory.hosts}
    off = [*powered_off, *(host.name for host in inventory.hosts if host.member in powered_off)]
    with connected(addresses, at, off) as connections:
        yield ClusterAccess(inventory=inventory, connections=connections, programs=programs, where=at)


def each_cluster(at: HostSelection) -> list[HostSelection]:
    """The cluster that was named; for :data:`ALL` each of the inventory's, the main one first."""
    if at.cluster != ALL:
        return [at]
    main = replace(at, cluster="").inventory()
    return [replace(at, cluster=name) for name in (main.cluster, *main.others)]


@contextlib.contextmanager
def opened_each(at: HostSelection, powered_off: Sequence[str] = ()) -> Iterator[list[ClusterAccess]]:
    """Open the hosts for :func:`each_cluster`."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(opened(one, powered_off)) for one in each_cluster(at)]


@contextlib.contextmanager
def of_plan(plan: "Plan", at: HostSelection, without: Sequence[str] = ()) -> Iterator[Connections]:
    """Connections to the hosts of a plan: as its inventory says now, where one is named, else as it was planned. Nobody waits for
    those that are to be done without."""
    addresses = {host.name: host.address for host in plan.hosts}
    addresses.update({member.host: plan.host(member.host).address for member in plan.members})
    if at.given:
        named = {host.name: host.address for host in at.inventory().hosts}
        addresses.update({name: address for name, address in named.items() if name in addresses})
    with connected(addresses, at, without) as connections:
        yield connections


def absent(connections: Connections, without: Sequence[str] = ()) -> dict[str, str]:
    """The hosts that do not answer, and those that are to be done without; each with the reason."""

    def why(name: str) -> str:
        if name in without:
            return "left out (--without)"
        try:
            connections[name].call(net.clock)
        except RequorumError as err:
            return err.message.removeprefix(f"{name}: ") + (f" ({err.hint})" if err.hint else "")
        return ""

    names = connections.names()
    return {name: reason for name, reason in zip(names, parallel_map(why, names), strict=True) if reason}


def programs_of_plan(plan: "Plan", at: HostSelection) -> Binaries | None:
    """etcd's programs on this machine that replace those of a plan, where they were named."""
    plain = any(not member.deployment.supervised for member in plan.members)
    _require_linux_binaries(at, plain=plain)
    if at.etcd_dir:
        return binaries.find([str(at.etcd_dir)])
    if plain and plan.tools:
        return binaries.find([plan.tools])
    return None


def _require_linux_binaries(at: HostSelection, *, plain: bool) -> None:
    """Refuse on macOS what needs etcd binaries that run both on this machine and on the hosts."""
    if plain:
        capabilities.require_linux("an inventory of plain etcd processes")
    if at.etcd_dir:
        capabilities.require_linux(
            "--etcd-dir", "install the binaries on a host, or run this command on a Linux machine"
        )


def find_programs(named: Path | None, of: Inventory | None) -> Binaries:
    """etcd's programs: the folder that was named, else the inventory's, else the PATH."""
    folder = named or (of.tools if of else None)
    return binaries.find([str(folder)] if folder else os.environ.get("PATH", PATH).split(":"))


def absolute_snapshots(named: Sequence[str], hosts: Sequence[str]) -> tuple[str, ...]:
    """Snapshot files with their whole paths; raises UsageError for one that is not there."""
    out = []
    for place in (location(text, hosts) for text in named):
        if place.host and not place.whole:
            raise UsageError(f"{place}: give the whole path of a file on a host")
        if not place.host and not Path(place.path).exists():
            host, colon, path = place.path.partition(":")
            if colon and path.startswith("/") and "/" not in host:
                raise UsageError(f"{place}: no host is called {host}", hint=f"known: {', '.join(hosts)}")
            raise UsageError(f"{place}: there is no such file")
        out.append(str(place) if place.host else str(Path(place.path).absolute()))
    return tuple(out)


def _grouped(notes: Sequence[str]) -> dict[str, list[str]]:
    """What an inventory's reading passed over, each said once with the hosts that it goes for."""
    groups: dict[str, list[str]] = {}
    for note in notes:
        name, colon, text = note.partition(": ")
        groups.setdefault(text if colon and " " not in name else note, []).extend(
            [name] if colon and " " not in name else []
        )
    return groups


@contextlib.contextmanager
def connected(
    addresses: Mapping[str, Address], where: HostSelection, powered_off: Sequence[str] = ()
) -> Iterator[Connections]:
    """Connections to some hosts; those that do not answer yet are waited for, where that is wanted."""
    with Connections(dict(addresses), where.password(), where.tell) as connections:
        try:
            credentials = resolve(where.etcd_auth, os.environ)
        except UsageError as err:
            if not where.etcd_auth.optional:
                raise
            where.tell(f"warning: continuing without etcd credentials: {err.message}")
            credentials = None
        for name in addresses:
            connections[name].credentials = credentials
        if where.accept is not None:
            known_hosts.record(
                {name: each for name, each in addresses.items() if name not in powered_off}, where.accept
            )
        if where.wait:
            _wait(connections, [name for name in addresses if name not in powered_off], where)
        yield connections


def _wait(connections: Connections, names: Sequence[str], where: HostSelection) -> None:
    deadline = time.monotonic() + where.wait
    for name in names:
        said = False
        while True:
            try:
                connections[name].call(net.clock)
                break
            except Unreachable as err:
                if time.monotonic() > deadline:
                    break  # the survey says so
                if not said:
                    where.tell(f"waiting for {name}: {err.message}")
                said = True
                time.sleep(WAIT_STEP)
