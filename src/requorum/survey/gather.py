"""The survey: every host, member and snapshot read at once, none of them changed."""

import dataclasses
import datetime
import os
import secrets
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from requorum.deployments import controlplane, kinds, kubelet, name_resolution
from requorum.deployments.config import MemberConfig
from requorum.deployments.values import Deployment
from requorum.errors import RequorumError, Unreachable, UsageError
from requorum.etcd import versions
from requorum.etcd.binaries import Binaries
from requorum.etcdfiles import datadir
from requorum.etcdfiles.faults import EtcdFileError
from requorum.evidence import majority
from requorum.evidence.codes import HOLDS_NOTHING
from requorum.evidence.model import (
    Certificate,
    Comparison,
    ControlPod,
    Fork,
    HostEvidence,
    LiveEvidence,
    LogEvidence,
    MemberEvidence,
    MergedLog,
    Service,
    SnapshotEvidence,
    Survey,
    Unknown,
)
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.location import location
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import net, systemd
from requorum.inventory.inventory import Host, Inventory
from requorum.shellwords import quote
from requorum.survey.compare import db_ahead_of_wal, dbs, disjoint_wals, merge, restores, wals
from requorum.survey.member import binaries as member_binaries
from requorum.survey.member import leftovers, shell_fallback, shutdown_record, status
from requorum.survey.member.endpoint import Endpoint
from requorum.survey.readers import causes, data_dir, disk_layout

MAX_PARALLEL_READS = 40

shell_fallback.register()

SERVICES = ("kube-apiserver.service", "kube-controller-manager.service", "kube-scheduler.service", "kubelet.service")
"""What is stopped before etcd, in this order, and comes back in reverse."""


KEY = secrets.token_bytes(32)
"""What log entries are hashed under, drawn anew by each process: no client can choose values whose hashes collide."""


def survey_hosts(
    inventory: Inventory,
    connections: Connections,
    binaries: Binaries | None = None,
    *,
    in_full: bool,
    snapshots: Sequence[str | Path] = (),
    powered_off: Sequence[str] = (),
    readers: Connections | None = None,
) -> Survey:
    """Survey the hosts of an inventory but those that are off, their members, and the snapshots named in it or given.

    ``binaries`` are etcd's programs for members that are plain processes. ``readers`` read etcd's files in place of
    ``connections`` (:mod:`requorum.survey.member.copies`).
    """
    readers = readers or connections
    hosts = [host for host in inventory.hosts if host.name not in powered_off]
    reading = [
        partial(survey_member, host, connections[host.name], binaries, in_full=in_full, reader=readers[host.name])
        for host in hosts
    ]
    at_hosts = [partial(look_at_host, host, connections[host.name]) for host in hosts]
    wanted = [*inventory.snapshots, *snapshots]
    saved = [partial(read_snapshot, str(member), readers, in_full=in_full) for member in wanted]
    members, seen, read = _all_at_once(
        [member for member, host in zip(reading, hosts, strict=True) if "etcd" in host.roles], at_hosts, saved
    )
    assumed = {host.name for host in hosts if host.assumed}
    no_members = {host.name for host in seen if host.name in assumed and _has_api_server(host)}
    members = [member for member in members if not (member.absent and member.host in no_members)]
    members = leftovers.without_each_other(members)
    around = leftovers.snapshots(
        members, read, lambda member: connections[member.host], lambda member: member.host, in_full=in_full
    )
    read += (_all_at_once([], [], around))[2]
    members = status.hashed(members, lambda member: connections[member.host])
    together = _together(members, read, lambda member: readers[member.host], readers, in_full=in_full)
    return _survey(inventory.cluster, together, read, in_full=in_full, binaries=binaries, hosts=seen)


def _has_api_server(host: HostEvidence) -> bool:
    return any(
        "kube-apiserver" in name
        for name in (*(unit.unit for unit in host.services), *(pod.program for pod in host.pods))
    )


def _looks_like_an_inventory(path: Path) -> bool:
    """Judge by name only: a snapshot whose content is damaged must still be surveyed."""
    return path.is_file() and (path.suffix in (".yaml", ".yml", ".ini", ".json") or path.name in ("hosts", "inventory"))


def survey_dirs(
    dirs: Sequence[Path],
    *,
    in_full: bool,
    snapshots: Sequence[Path] = (),
    wal_dirs: Sequence[Path] = (),
    binaries: Binaries | None = None,
) -> Survey:
    """Survey plain data dirs, as copied from hosts, and snapshot files."""
    data_dirs, saved = [], [path.absolute() for path in snapshots]
    inner: dict[Path, str] = {}
    for path in (path.absolute() for path in dirs):
        if _looks_like_an_inventory(path):
            hint = f"requorum survey -i {quote(str(path))}"
            raise UsageError(f"{path} looks like an inventory, not a data dir or a snapshot", hint=hint)
        try:
            kind = datadir.kind_of(str(path))
        except EtcdFileError as err:
            if path.is_dir():
                raise UsageError(str(err), hint="give a folder that etcd knows as its --data-dir") from err
            kind = "db"
            if not path.exists():
                raise UsageError(str(err)) from err
        if kind in ("data dir", "member dir"):
            data_dirs.append(path)
            inner[path] = datadir.inner_of(str(path))
        elif kind == "db":
            saved.append(path)
        else:
            raise UsageError(f"{path} is a {kind}: give data dirs and snapshot files")
    apart: list[Path | None] = [*wal_dirs]
    apart += [None] * (len(data_dirs) - len(apart))
    names = _names(data_dirs)
    reading = [
        partial(
            read_dir,
            LocalConnection(),
            str(path),
            names[number],
            wal_dir=str(apart[number] or ""),
            in_full=in_full,
            inner=inner[path],
            others=tuple(str(other) for other in data_dirs if other != path),
        )
        for number, path in enumerate(data_dirs)
    ]
    members, _, read = _all_at_once(
        reading, [], [partial(read_snapshot, str(path), None, in_full=in_full) for path in saved]
    )
    around = leftovers.snapshots(members, read, lambda _: LocalConnection(), lambda _: "", in_full=in_full)
    read += (_all_at_once([], [], around))[2]
    together = _together(members, read, lambda _: LocalConnection(), None, in_full=in_full)
    return _survey("", together, read, in_full=in_full, binaries=binaries)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Together:
    """What only several members together tell, and the members with what that says of each."""

    members: Sequence[MemberEvidence]
    compared: tuple[Comparison, ...] = ()
    merged: tuple[MergedLog, ...] = ()
    forks: tuple[Fork, ...] = ()
    untied: tuple[Comparison, ...] = ()


def _together(
    members: Sequence[MemberEvidence],
    snapshots: Sequence[SnapshotEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    connections: Connections | None,
    *,
    in_full: bool,
) -> _Together:
    """What only several members together tell: whether their logs hold the same; and, unless one of them serves, whether
    they hold the same, and their logs put together, on top of a db that is not outvoted."""
    alive = any(member.status for member in members)

    def host_of(snapshot: SnapshotEvidence) -> Connection:
        return connections[snapshot.host] if snapshot.host and connections is not None else LocalConnection()

    def tell() -> _Together:
        told = restores.told(members, connection_of)
        forks = wals.forks(told, connection_of)
        if alive:
            return _Together(members=told, forks=forks, untied=disjoint_wals.with_served(told, connection_of, forks))
        placed = db_ahead_of_wal.placed(told, connection_of, forks)
        comparisons = dbs.compare(placed, connection_of, snapshots, host_of, in_full=in_full)
        checked = dbs.with_provenance(placed, comparisons, connection_of, forks) if in_full else placed
        out, _ = majority.outvoted(comparisons)
        merged = merge.merge(checked, connection_of, in_full=in_full, without=tuple(out), forks=forks)
        apart = disjoint_wals.with_furthest(checked, connection_of, forks) if in_full else ()
        return _Together(members=checked, compared=comparisons, merged=merged, forks=forks, untied=apart)

    return tell()


def _names(dirs: Sequence[Path]) -> list[str]:
    """A short name for each folder: the part of its path in which it differs from the others."""
    parts = [Path(os.path.realpath(path)).parts for path in dirs]
    for depth in range(1, max((len(part) for part in parts), default=1) + 1):
        names = [part[-depth] if depth <= len(part) else str(depth) for part in parts]
        if len(set(names)) == len(names):
            return names
    return [str(path) for path in dirs]


def _all_at_once(
    members: "Sequence[partial[MemberEvidence]]",
    hosts: "Sequence[partial[HostEvidence]]",
    snapshots: "Sequence[partial[SnapshotEvidence]]",
) -> tuple[list[MemberEvidence], list[HostEvidence], list[SnapshotEvidence]]:
    jobs: list[Callable[[], Any]] = [*members, *hosts, *snapshots]
    results = iter(parallel_map(lambda job: job(), jobs, limit=MAX_PARALLEL_READS))
    return [next(results) for _ in members], [next(results) for _ in hosts], [next(results) for _ in snapshots]


def _survey(
    cluster: str,
    together: _Together,
    snapshots: Sequence[SnapshotEvidence],
    *,
    in_full: bool,
    binaries: Binaries | None,
    hosts: Sequence[HostEvidence] = (),
) -> Survey:
    members = together.members
    known = [member.binaries for member in members if member.binaries] or ([binaries] if binaries else [])
    newest = max(
        (binaries.version for binaries in known),
        key=versions.numbers,
        default=member_binaries.version_of_images(members),
    )
    return Survey(
        cluster=cluster,
        at=datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        verified=in_full,
        members=tuple(members),
        snapshots=tuple(snapshots),
        etcd_version=newest,
        etcdutl_can_bump=all(versions.can_bump(binaries.version) for binaries in known)
        if known
        else versions.can_bump(newest),
        hosts=tuple(hosts),
        compared=together.compared,
        merged=together.merged,
        forks=together.forks,
        logs_compared=True,
        untied=together.untied,
    )


def look_at_host(host: Host, connection: Connection) -> HostEvidence:
    """A host's clock, and the units of Kubernetes on it."""
    evidence = HostEvidence(name=host.name, roles=host.roles, address=host.address)
    try:
        before = time.time()
        clock = connection.call(net.clock)
        ahead = clock - (before + time.time()) / 2
        evidence = dataclasses.replace(
            evidence, clock_ahead=round(ahead, 1), python=connection.has_python, why_bare=connection.why_bare
        )
        services = services_of(connection) if host.etcd.supervised else ()
        pods = pods_of(connection) if host.etcd.supervised else ()
    except Unreachable as err:
        return dataclasses.replace(evidence, unreachable=err.message)
    except (RequorumError, OSError) as err:
        return dataclasses.replace(evidence, fault=err.message if isinstance(err, RequorumError) else str(err))
    return dataclasses.replace(evidence, services=services, pods=pods)


def services_of(connection: Connection) -> tuple[Service, ...]:
    """The units of Kubernetes that are installed on a host."""
    return tuple(
        Service(unit=unit.name, active=unit.active, wanted=unit.wanted, fenced_by=unit.fenced_by, fences=unit.fences)
        for unit in connection.call(systemd.show, list(SERVICES))
        if unit.there
    )


def pods_of(connection: Connection) -> tuple[ControlPod, ...]:
    """The control plane's static pods on a host."""
    return controlplane.find(connection, kubelet.read(connection))


def survey_member(
    host: Host, connection: Connection, binaries: Binaries | None, *, in_full: bool, reader: Connection | None = None
) -> MemberEvidence:
    """One member of an inventory: its configuration, its process, its disk, and its answer when it runs."""
    try:
        deployment = kinds.find(connection, host.etcd)
        if deployment is None:
            return _nothing_of(host, Unknown(code="not-installed", unknown=kinds.missing(host.etcd)))
        config = kinds.of(deployment).read_config(connection, deployment)
        here = not deployment.supervised and connection.local
        its_tools = binaries if here and binaries else member_binaries.find(connection, deployment, config)
        found_here = read_dir(
            connection,
            config.data_dir,
            host.name,
            wal_dir=config.wal_dir,
            in_full=in_full,
            config=config,
            deployment=deployment,
            binaries=its_tools,
            reader=reader,
        )
        running = found_here.known_process is not None and found_here.known_process.running
        return dataclasses.replace(
            shutdown_record.with_certificates(connection, found_here),
            hindrance="" if running else kinds.of(deployment).hindrance(connection, deployment),
            certificates=_certificates(connection, config),
            clock=connection.call(net.clock),
            unresolved=name_resolution.unresolved(connection, config),
            still_at=name_resolution.still_at(connection, config, _known_urls(found_here)),
        )
    except (RequorumError, OSError) as err:
        reachable = not isinstance(err, Unreachable)
        said = (
            (f"{err.message} ({err.hint})" if err.hint else err.message) if isinstance(err, RequorumError) else str(err)
        )
        return _nothing_of(
            host,
            Unknown(code=causes.code_of(err), unknown=said if reachable else f"unreachable: {said}"),
            reachable=reachable,
        )


def _known_urls(member: MemberEvidence) -> tuple[str, ...]:
    """The peer URLs at which a member's own disk says that its cluster knows it."""
    if member.wal is None:
        return ()
    told = (*member.wal.peers, *(member.readable_db.peers if member.readable_db else ()))
    return tuple(dict.fromkeys(url for peer in told if peer.id == member.wal.member_id for url in peer.peer_urls))


def _certificates(connection: Connection, config: MemberConfig) -> tuple[Certificate, ...]:
    paths = [path for path in (*config.certificates, config.ca, config.cert) if path]
    if not paths:
        return ()
    from requorum.survey.member import tls  # only here: what reads them takes longer to load than all the rest

    return tls.read(connection, paths)


def _nothing_of(host: Host, why: Unknown, *, reachable: bool = True) -> MemberEvidence:
    # A missing configuration file does not prove that the member has no data.
    nothing = dataclasses.replace(why, code="failed") if why.code in HOLDS_NOTHING else why
    return MemberEvidence(
        name=host.member or host.name,
        host=host.name,
        data_dir="",
        wal_dir="",
        config=why,
        deployment=host.etcd.unseen or nothing,
        place=nothing,
        process=nothing,
        live=nothing,
        db=nothing,
        log=nothing,
        tail=nothing,
        reachable=reachable,
        absent=why.code == "not-installed",
    )


def read_dir(
    connection: Connection,
    path: str,
    name: str,
    *,
    wal_dir: str,
    in_full: bool,
    config: MemberConfig | None = None,
    deployment: Deployment | None = None,
    binaries: Binaries | Unknown | None = None,
    inner: str = "member",
    others: Sequence[str] = (),
    reader: Connection | None = None,
) -> MemberEvidence:
    """One data dir, or the ``inner`` of one. A db that a running etcd holds is read by its few pages only, never in full."""
    layout = datadir.layout_of(path, wal_dir or None, inner)
    port = _port_of(config.endpoint) if config else 0
    running = connection.call(data_dir.read_process, [layout.data_dir, layout.wal_dir], port)
    answer: LiveEvidence | Unknown = Unknown(code="not-running", unknown="it is not running")
    if (
        config is not None
        and isinstance(binaries, Binaries)
        and (running.running or status.answers(connection, config.endpoint))
    ):
        named = config.endpoint
        config = dataclasses.replace(config, endpoint=status.where(connection, config, binaries, running.ports))
        answer = status.ask(connection, config, binaries)
        if isinstance(answer, LiveEvidence) and config.endpoint != named:
            answer = dataclasses.replace(answer, next_at=named)
    db, log, tail = (reader or connection).call(
        data_dir.read_member,
        layout.data_dir,
        layout.wal_dir,
        in_full=in_full and not running.running,
        inner=layout.inner,
        key=KEY,
        live=running.running,
    )
    if isinstance(answer, Unknown) and answer.code == "auth-denied" and running.running:
        assert config is not None
        assert isinstance(binaries, Binaries)
        answer = status.from_disk(Endpoint(host=connection, tools=binaries, config=config), answer, db, log)
    if isinstance(answer, LiveEvidence) and isinstance(log, LogEvidence) and answer.member_id == log.member_id:
        # one that wants a password does not tell
        answer = dataclasses.replace(answer, cluster_id=answer.cluster_id or log.cluster_id)
    return MemberEvidence(
        name=config.name if config else name,
        host=name if config else os.uname().nodename,
        data_dir=layout.data_dir,
        wal_dir=layout.wal_dir,
        config=config or Unknown(code="skipped", unknown="plain data dirs come without one"),
        deployment=deployment or Unknown(code="skipped", unknown="plain data dirs come without one"),
        place=connection.call(disk_layout.read_place, layout),
        process=running,
        live=answer,
        db=db,
        log=log,
        tail=tail,
        tools=binaries or Unknown(code="skipped", unknown="not looked for"),
        disk=() if not connection.has_python else connection.call(data_dir.disk_of, layout),
        around=leftovers.look(connection, layout, log, running, deployment, others),
    )


def _port_of(url: str) -> int:
    try:
        return urlsplit(url).port or 0
    except ValueError:
        return 0


def read_snapshot(named: str, connections: Connections | None, *, in_full: bool) -> SnapshotEvidence:
    """A snapshot file: on this machine, or ``HOST:PATH`` on a host of the inventory."""
    place = location(named, connections.names() if connections is not None else ())
    if connections is not None and place.host and place.whole:
        try:
            return connections[place.host].call(data_dir.read_snapshot, place.path, place.host, in_full=in_full)
        except Unreachable as err:
            return SnapshotEvidence(path=place.path, host=place.host, db=causes.unknown_of(err))
    return data_dir.read_snapshot(named, "", in_full=in_full)
