"""Select the hosts for an operation, connect to them, and find the etcd binaries on this machine."""

import contextlib
import os
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.base.errors import RequorumError, Unreachable, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.long_lists import abridged
from requorum.base.runtime.polling import attempts
from requorum.base.shell.shellwords import quote
from requorum.hosts.connection import Connections
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.location import parse_location
from requorum.hosts.parallel import parallel_map
from requorum.hosts.ssh import client, known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import capabilities, net
from requorum.hosts.system.commands import PATH
from requorum.inventory import file_names, find, kit_inventory
from requorum.inventory.inventory import BACKUPS_ONLY, Inventory
from requorum.inventory.workloads import WorkloadSelection
from requorum.operations import recovery_stores
from requorum.operations.credentials import EtcdAuth, resolve
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.datafiles.unpacking.names import without_suffix

if TYPE_CHECKING:  # deferred, so that connecting to the hosts can start sooner
    from requorum.plans.model import Plan

__all__ = [
    "ALL",
    "RETRY_SECONDS",
    "ClusterAccess",
    "HostSelection",
    "absolute_snapshots",
    "binaries_for_plan",
    "connect",
    "connect_to_plan_hosts",
    "find_binaries",
    "open_cluster",
    "open_clusters",
    "select_clusters",
    "unavailable_hosts",
    "unreachable_among",
]

RETRY_SECONDS = 2.0
ALL = "all"
"""The cluster name that selects every cluster in an inventory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSelection:
    """The hosts to operate on, and the settings for connecting to them.

    - ``inventory_path``: the inventory to load
    - ``hosts``: comma-separated hosts, to use instead of an inventory or to select from it
    - ``user``, ``key``: the ssh user and private key, if the inventory sets none
    - ``cluster``: the name of a cluster in the inventory; empty for the main cluster
    - ``etcd_dir``: a directory of etcd binaries on this machine
    - ``wait``: maximum seconds to wait for hosts that do not respond yet
    - ``typed``: whether ``inventory_path`` came from the command line rather than an environment variable
    - ``password``: returns the sudo password; called when the connections are opened
    - ``accept``: shows unknown host keys and returns whether to trust them; None disables the prompt
    - ``tell``: receives progress messages and warnings
    - ``etcd_auth``: the credentials to use if etcd has authentication enabled
    - ``identities``: the age identity files that decrypt backups
    - ``stores``: the URLs of backup stores to read, besides those in the inventory
    - ``ignored_checks``: the names of the start checks whose failure must not refuse a run
    - ``for_backups``: whether to accept an inventory that is marked ``backups_only``
    - ``mention_others``: whether to suggest ``--cluster`` for the inventory's other clusters
    - ``workload``: a StatefulSet or containers to use instead of an inventory; ``hosts`` are then the engine's
    - ``kit``: a recovery kit. It supplies the backup settings, a key in ``identities``, and the hosts if none are named.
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
    identities: tuple[Path, ...] = ()
    stores: tuple[str, ...] = ()
    ignored_checks: tuple[str, ...] = ()
    for_backups: bool = False
    mention_others: bool = True
    workload: WorkloadSelection = field(default_factory=WorkloadSelection)
    kit: Path | None = None

    def __post_init__(self) -> None:
        if self.kit and self.kit not in self.identities:
            object.__setattr__(self, "identities", (*self.identities, self.kit))

    @property
    def given(self) -> bool:
        """Whether an inventory, a list of hosts, a workload or a kit was specified."""
        return bool(self.inventory_path) or self.names_members

    @property
    def names_members(self) -> bool:
        """Whether hosts, a workload or a kit were named, so that no inventory file is needed."""
        return bool(self.hosts or self.workload.given or self.kit)

    @property
    def only_kit(self) -> bool:
        """Whether a kit was named, but no hosts for it."""
        return bool(self.kit) and not (self.hosts or self.workload.given or (self.inventory_path and self.typed))

    def inventory(self) -> Inventory:
        """Load the selected inventory. If both ``hosts`` and an explicit inventory are given, keep only those hosts."""
        if self.kit:
            return self._with_kit(self.kit)
        inventory = self._discover() if self.workload.given else self._load()
        if inventory.backups_only and not self.for_backups:
            raise UsageError(
                f"{inventory.path} is only for backups: it omits the cluster's other hosts, so a recovery with it "
                "could start a second cluster beside them",
                changed="nothing was changed",
                hint="rerun the command with the cluster's full inventory, as `-i FILE`. If that is lost, copy this "
                "file, add every other etcd and control-plane host under `hosts` (with `address` in place of "
                f"`local`), and then delete `{BACKUPS_ONLY}` from the copy",
            )
        with contextlib.suppress(RuntimeError):  # an account without a home directory has no default store
            return file_names.for_reading(inventory, recovery_stores.default_store().url)
        return inventory

    def _with_kit(self, kit: Path) -> Inventory:
        plain = replace(self, kit=None, cluster="", mention_others=False)
        own = kit_inventory.open_kit(kit, self.user, self.key)
        if self.only_kit and not (self.inventory_path or any(map(os.path.isfile, find.DEFAULT_FILES))):
            hosts = tuple(replace(host, address=self.overridden(host.address)) for host in own.hosts)
            return find.choose_cluster(replace(own, hosts=hosts), self.cluster, mention_others=self.mention_others)
        inventory = plain.inventory()
        if self.only_kit and not (kit_inventory.is_kit_of(kit, inventory) or inventory.hosts == own.hosts):
            raise UsageError(
                f"it is unclear which hosts to use: the kit is for {own.backup_name}, but the default inventory "
                f"{inventory.path} does not have that cluster's backup settings",
                hint=f"for the inventory's hosts, add `-i {quote(str(inventory.path))}`; for the kit's hosts, run the "
                "command in another directory, without REQUORUM_INVENTORY and ANSIBLE_INVENTORY",
            )
        if any(host.assumed for host in inventory.hosts):  # `--hosts` names no cluster
            inventory = replace(inventory, cluster=own.cluster, others=own.others)
        inventory = kit_inventory.with_kit(inventory, kit)
        return find.choose_cluster(inventory, self.cluster, mention_others=self.mention_others)

    def _load(self) -> Inventory:
        path = self.inventory_path if self.typed or not self.hosts else None
        inventory = find.open_inventory(
            path, self.hosts, user=self.user, key=self.key, cluster=self.cluster, mention_others=self.mention_others
        )
        hosts = tuple(replace(host, address=self.overridden(host.address)) for host in inventory.hosts)
        return replace(inventory, hosts=hosts)

    def _discover(self) -> Inventory:
        from requorum.operations import workloads  # most clusters do not need this

        if self.inventory_path and self.typed:
            raise UsageError("-i cannot be combined with --statefulset, --compose or --container", hint="omit one")
        found = workloads.discover(self.workload, self.hosts, user=self.user, key=self.key, password=self.password)
        if self.cluster not in ("", found.cluster):
            raise UsageError(f"cluster {self.cluster!r} is not defined; this cluster is {found.cluster}")
        return found

    def overridden(self, address: Address) -> Address:
        """Return an address with the kubectl options and the helper image that the operator gave."""
        return replace(address, workload=self.workload.override(address.workload)) if address.workload else address


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterAccess:
    """A cluster's inventory and the connections to its hosts.

    - ``programs``: the etcd binaries on this machine, or None if they are not needed
    - ``where``: the host selection that was used to open the cluster
    """

    inventory: Inventory
    connections: Connections
    programs: Binaries | None
    where: HostSelection = HostSelection()


@contextlib.contextmanager
def open_cluster(at: HostSelection, powered_off: Sequence[str] = ()) -> Iterator[ClusterAccess]:
    """Load the inventory selected by ``at``, and yield access to its hosts. Connections are established on first use.

    Hosts and members in ``powered_off`` are not waited for. Raises UsageError if the inventory is invalid.
    """
    inventory = at.inventory()
    for note, names in _group_notes(inventory.notes).items():
        at.tell(f"note: {abridged(names) + ': ' if names else ''}{note}")
    plain = any(host.etcd.needs_local_binaries for host in inventory.hosts)
    _require_linux_binaries(at, plain=plain)
    local_binaries = find_binaries(at.etcd_dir, inventory) if plain or at.etcd_dir else None
    addresses = {host.name: host.address for host in inventory.hosts}
    off = [*powered_off, *(host.name for host in inventory.hosts if host.member in powered_off)]
    with connect(addresses, at, off) as connections:
        yield ClusterAccess(inventory=inventory, connections=connections, programs=local_binaries, where=at)


def select_clusters(at: HostSelection) -> list[HostSelection]:
    """Expand ``at`` into one selection per cluster, main cluster first. Only :data:`ALL` selects more than one."""
    if at.cluster != ALL:
        return [at]
    main = replace(at, cluster="").inventory()
    return [replace(at, cluster=name) for name in (main.cluster, *main.others)]


@contextlib.contextmanager
def open_clusters(at: HostSelection, powered_off: Sequence[str] = ()) -> Iterator[list[ClusterAccess]]:
    """Open every cluster that ``at`` selects, and yield them as a list with the main cluster first."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(open_cluster(selection, powered_off)) for selection in select_clusters(at)]


@contextlib.contextmanager
def connect_to_plan_hosts(plan: "Plan", at: HostSelection, without: Sequence[str] = ()) -> Iterator[Connections]:
    """Yield connections to a plan's hosts. Hosts in ``without`` are not waited for.

    If ``at`` specifies an inventory, its addresses override those stored in the plan.
    """
    addresses = {host.name: host.address for host in plan.hosts}
    addresses.update({member.host: plan.host(member.host).address for member in plan.members})
    addresses = {name: at.overridden(address) for name, address in addresses.items()}
    if at.only_kit:
        _require_kit_has_hosts(plan, at)
    if at.given:
        current = {host.name: host.address for host in at.inventory().hosts}
        addresses.update({name: address for name, address in current.items() if name in addresses})
    with connect(addresses, at, without) as connections:
        if plan.stores:
            configured = (*(at.inventory().backups.stores if at.given else ()), *plan.stores.stores)
            files_of(connections).stores(recovery_stores.known(configured, at.stores))
            files_of(connections).trust(at.inventory().backups.signing if at.given else None)
            # The store may have changed since the plan was made.
            named = {reason.subject for reason in plan.warning_reasons if reason.code == "backup-unsigned"}
            files_of(connections).allowed_unsigned = named
        yield connections


def _require_kit_has_hosts(plan: "Plan", at: HostSelection) -> None:
    """Raise UsageError if a run is on other hosts than the kit's. A drill's hosts may have the original's names."""
    listed = {host.name: host for host in at.inventory().hosts}
    for member in plan.members:
        host = listed.get(member.host)
        same_address = host is not None and host.address.host == plan.host(member.host).address.host
        if not (host and same_address and (host.etcd.supervised or host.etcd == member.deployment.named)):
            raise UsageError(
                f"run {plan.run} is on other hosts than those in the kit",
                changed="nothing was changed",
                hint="add the `-i FILE` or `--hosts A,B,C` with which the run was started",
            )


def unavailable_hosts(connections: Connections, without: Sequence[str] = ()) -> dict[str, str]:
    """Return the hosts that are unreachable or listed in ``without``, each mapped to the reason."""

    def absence_reason(name: str) -> str:
        if name in without:
            return "excluded with --without"
        try:
            connections[name].call(net.read_clock)
        except RequorumError as err:
            return err.message.removeprefix(f"{name}: ") + (f" ({err.advice.text})" if err.advice else "")
        return ""

    names = connections.names()
    return {name: reason for name, reason in zip(names, parallel_map(absence_reason, names), strict=True) if reason}


def unreachable_hint(access: ClusterAccess, name: str, reason: str) -> Hint:
    """Return what to do about a host that a survey could not reach."""
    host = next(host for host in access.inventory.hosts if host.name == name)
    if not host.etcd.in_helper:
        return Hint(client.error_hint(host.address, reason))
    try:
        access.connections[name].call(net.read_clock)  # the connection remembers why its helper failed
    except RequorumError as err:
        return err.advice
    return Hint("rerun the command")


def unreachable_among(connections: Connections, names: Collection[str]) -> dict[str, str]:
    """Return those of the named hosts that are unreachable, each mapped to the reason. No other host is contacted."""
    others = [name for name in connections.names() if name not in names]
    return {name: reason for name, reason in unavailable_hosts(connections, others).items() if name in names}


def binaries_for_plan(plan: "Plan", at: HostSelection) -> Binaries | None:
    """Return the local etcd binaries to use for a plan, or None if it needs none.

    ``at.etcd_dir`` overrides the directory stored in the plan.
    """
    plain = any(member.deployment.named.needs_local_binaries for member in plan.members)
    _require_linux_binaries(at, plain=plain)
    if at.etcd_dir:
        return binaries.find([str(at.etcd_dir)])
    if plain and plan.tools:
        return binaries.find([plan.tools])
    return None


def _require_linux_binaries(selection: HostSelection, *, plain: bool) -> None:
    """On macOS, reject the settings that need local Linux etcd binaries."""
    if plain:
        capabilities.require_linux("an inventory whose etcd members run as local processes")
    if selection.etcd_dir:
        capabilities.require_linux(
            "--etcd-dir", "install the binaries on a host, or run this command on a Linux machine"
        )


def find_binaries(named: Path | None, of: Inventory | None) -> Binaries:
    """Find the etcd binaries on this machine.

    ``named`` is the directory to search. It defaults to the tools directory of the inventory passed as ``of``. If
    neither is set, PATH is searched.
    """
    directory = named or (of.tools if of else None)
    return binaries.find([str(directory)] if directory else os.environ.get("PATH", PATH).split(":"))


def absolute_snapshots(named: Sequence[str], hosts: Sequence[str]) -> tuple[str, ...]:
    """Convert the snapshot locations in ``named`` (``PATH`` or ``HOST:PATH``) to absolute form. Globs are not expanded.

    Raises UsageError if a local file is missing, a remote path is relative, or a host is not in ``hosts``.
    """
    from requorum.survey.readers import backups  # imported late, so that connecting to the hosts can start sooner

    paths = []
    for snapshot in (parse_location(os.path.expanduser(text), hosts) for text in named):
        if snapshot.data_origin == "stored-backup" and not os.path.exists(snapshot.path):
            paths.append(snapshot.path)
            continue
        if snapshot.host and not snapshot.is_absolute:
            raise UsageError(f"{snapshot}: a path on a remote host must be absolute")
        if not snapshot.host and not any(map(os.path.exists, (snapshot.path, without_suffix(snapshot.path)))):
            host, colon, path = snapshot.path.partition(":")
            if colon and path.startswith("/") and "/" not in host:
                store = f"for a backup store on another host, rerun the command with `--store {quote(str(snapshot))}`"
                raise UsageError(f"{snapshot}: unknown host {host}", hint=f"known hosts: {', '.join(hosts)}; {store}")
            if not backups.is_glob(snapshot.path):
                hint = f"for a file on a host, use HOST:/PATH (known hosts: {', '.join(hosts)})" if hosts else ""
                raise UsageError(f"{snapshot}: no such file on this machine", hint=hint)
        paths.append(str(snapshot) if snapshot.host else str(Path(snapshot.path).absolute()))
    return tuple(paths)


def _group_notes(notes: Sequence[str]) -> dict[str, list[str]]:
    """Group ``HOST: MESSAGE`` strings by message, so that a message shared by several hosts is printed only once."""
    groups: dict[str, list[str]] = {}
    for note in notes:
        name, colon, text = note.partition(": ")
        groups.setdefault(text if colon and " " not in name else note, []).extend(
            [name] if colon and " " not in name else []
        )
    return groups


@contextlib.contextmanager
def connect(
    addresses: Mapping[str, Address], where: HostSelection, powered_off: Sequence[str] = ()
) -> Iterator[Connections]:
    """Yield connections to ``addresses``, using the settings and credentials in ``where``.

    Wait up to ``where.wait`` seconds for the hosts to respond, except those in ``powered_off``.
    """
    files = DataFiles(where.identities)
    with Connections(dict(addresses), where.password(), where.tell) as connections:
        files.attach(connections)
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
            known_hosts.confirm_new_keys(
                {name: address for name, address in addresses.items() if name not in powered_off}, where.accept
            )
        if where.wait:
            _wait_for_hosts(connections, [name for name in addresses if name not in powered_off], where)
        yield connections


def _wait_for_hosts(connections: Connections, names: Sequence[str], selection: HostSelection) -> None:
    deadline = time.monotonic() + selection.wait
    for name in names:
        for attempt, _ in enumerate(attempts(deadline - time.monotonic(), RETRY_SECONDS)):
            try:
                connections[name].call(net.read_clock)
                break
            except Unreachable as err:  # the survey reports hosts that stay unreachable
                if attempt == 0 and time.monotonic() <= deadline:
                    selection.tell(f"waiting for {name}: {err.message}")
