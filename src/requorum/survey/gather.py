"""Survey every host, member and snapshot in parallel, without changing anything."""

import dataclasses
import datetime
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from requorum.base import interfaces
from requorum.base.errors import RequorumError, Unreachable, UsageError
from requorum.base.shell.shellwords import quote
from requorum.deployments import surroundings
from requorum.deployments.controlplane import components
from requorum.etcd import datadir, versions
from requorum.etcd.faults import EtcdFileError
from requorum.hosts import batching
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.location import origin_of
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import net
from requorum.inventory.inventory import Host, Inventory
from requorum.survey.comparison import ComparisonResults, compare_with_backups
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.bases import KnownRestore
from requorum.survey.evidence.model import (
    HostEvidence,
    MemberEvidence,
    Survey,
)
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.member import (
    acknowledged,
    distribution,
    leftovers,
    liveness,
    locating,
    peer_urls,
    shell_fallback,
    start_facts,
    status,
)
from requorum.survey.member import binaries as member_binaries
from requorum.survey.member.reading import read_dir, survey_member
from requorum.survey.snapshots import places
from requorum.survey.snapshots.candidates import BackupReader
from requorum.survey.snapshots.disks import Disks
from requorum.survey.snapshots.selection import Selection
from requorum.survey.snapshots.supplied import Supplied, expand_supplied

MAX_PARALLEL_READS = 40

shell_fallback.register()

MAX_REREADS = 2
REREAD_SECONDS = 1.5


def survey_hosts(
    inventory: Inventory,
    connections: Connections,
    binaries: Binaries | None = None,
    *,
    in_full: bool,
    snapshots: Sequence[str | Path] = (),
    powered_off: Sequence[str] = (),
    files: DataFiles | None = None,
    source: str = "",
    own_run: str = "",
    stores: StoreSearch | None = None,
    find_restores: Callable[[], Sequence[KnownRestore]] = tuple,
) -> Survey:
    """Survey an inventory's hosts, members and snapshots, plus the extra ``snapshots``.

    Hosts in ``powered_off`` are skipped. ``binaries`` are used for members that run as plain processes. etcd's files
    are read through ``files``, which defaults to the files of ``connections``.
    The backup that the source ID ``source`` names is always read. The backups that ``own_run`` wrote are ignored.
    The ``stores`` are listed while the members are read. ``find_restores`` is called only if a backup is needed.
    """
    files = files or files_of(connections)
    hosts = [host for host in inventory.hosts if host.name not in powered_off]
    member_jobs = [
        partial(survey_member, host, connections[host.name], binaries, in_full=in_full, reader=files.host(host.name))
        for host in hosts
        if "etcd" in host.roles
    ]
    host_jobs = [partial(survey_host, host, connections[host.name]) for host in hosts]
    backups = BackupReader(files=files, in_full=in_full)
    listing = Task(partial(_list_stores, stores, files, refresh=not own_run), daemon=True)

    def snapshot_job() -> Supplied:
        names = (*inventory.snapshots, *snapshots)
        if any(origin_of(str(name)) == "stored-backup" for name in names):
            listing.wait()
        return expand_supplied(names, backups)

    with batching.remembering(*(connections[host.name] for host in hosts)):
        members, host_evidence, given = _run_together(member_jobs, host_jobs, snapshot_job)
        members = _read_again_while_starting(members, member_jobs, connections)
        members = distribution.recognize(members, hosts, connections)
        on_hosts = all(advice_for(member).has_host for member in members)
        if on_hosts and (powered_off or locating.may_lack_a_host(members)):
            host_evidence = parallel_map(
                lambda host: locating.with_installed(connections[host.name], host), host_evidence
            )
        assumed = {host.name for host in hosts if host.assumed}
        etcd_optional = {host.name for host in host_evidence if host.name in assumed and host.has_api_server}
        members = [member for member in members if not (member.absent and member.host in etcd_optional)]
        members = leftovers.drop_member_dirs(members)
        members = [peer_urls.among_others(member, members, connections[member.host]) for member in members]
        measured = Task(partial(start_facts.measure, members, host_evidence, connections), daemon=True)
        members = status.with_hashes(members, lambda member: connections[member.host])
        members = acknowledged.with_acknowledged(members, connections)
        stored = listed.seen_from(Disks.of(members)) if (listed := listing.result()) else None
        selection = Selection(members, given, backups, own_run, stored, places.on_this_machine(inventory))
        results = compare_with_backups(members, selection, source, files, in_full=in_full, find_restores=find_restores)
        facts, host_evidence = measured.result()
    results = dataclasses.replace(results, members=[*map(start_facts.with_facts, results.members, facts)])
    return _assemble_survey(
        inventory.cluster, results, selection, in_full=in_full, binaries=binaries, hosts=host_evidence
    )


def _read_again_while_starting(
    members: list[MemberEvidence], jobs: Sequence[Callable[[], MemberEvidence]], connections: Connections
) -> list[MemberEvidence]:
    """Read the members again if one has a leader while another is starting.

    Supervisors restart etcd at any moment, above all just after an operator's fix. A disk that was read before the
    election lacks the entries that the others have committed since, and would look as if it had been reverted.
    """
    for _ in range(MAX_REREADS):
        has_leader = any(member.known_live and member.known_live.leader for member in members)
        if not (has_leader and any(liveness.is_starting(connections[it.host], it) for it in members)):
            break
        time.sleep(REREAD_SECONDS)
        batching.forget(*(connections[member.host] for member in members))
        members = parallel_map(lambda job: job(), jobs, limit=MAX_PARALLEL_READS, abandon=True)
    return members


def _list_stores(
    search: StoreSearch | None, files: DataFiles, *, refresh: bool
) -> "interfaces.stores.StoredBackups | None":
    if search is None or not (search.stores or search.problem):
        return None
    return interfaces.stores.StoredBackups(search, files, refresh=refresh and search.automatic)


def _looks_like_an_inventory(path: Path) -> bool:
    """Return whether a file's name suggests an inventory. Testing the content could misclassify a damaged snapshot."""
    return path.is_file() and (path.suffix in (".yaml", ".yml", ".ini", ".json") or path.name in ("hosts", "inventory"))


def survey_dirs(
    dirs: Sequence[Path],
    *,
    in_full: bool,
    snapshots: Sequence[str | Path] = (),
    wal_dirs: Sequence[Path] = (),
    binaries: Binaries | None = None,
    source: str = "",
    files: DataFiles | None = None,
    stores: StoreSearch | None = None,
) -> Survey:
    """Survey local data dirs, such as copies from the hosts, and snapshots, including one that ``source`` names.

    A snapshot may be on a host of ``files``, or in a store. The survey chooses backups from ``stores`` by itself.
    """
    files = files or DataFiles()
    data_dirs, snapshot_paths = [], [*snapshots]
    inner: dict[Path, str] = {}
    for path in (path.absolute() for path in dirs):
        if _looks_like_an_inventory(path):
            hint = f"run `requorum survey -i {quote(str(path))}` to survey the hosts in the inventory"
            raise UsageError(f"{path} looks like an inventory, not a data dir or a snapshot", hint=hint)
        try:
            kind = datadir.kind_of(str(path))
        except EtcdFileError as err:
            if path.is_dir():
                raise UsageError(str(err), hint="pass the directory that etcd uses as its `--data-dir`") from err
            kind = "db"
            if not path.exists():
                raise UsageError(str(err)) from err
        if kind in ("data dir", "member dir"):
            data_dirs.append(path)
            inner[path] = datadir.member_dir_name(str(path))
        elif kind in ("db", "wal dir"):
            snapshot_paths.append(path)
        else:
            raise UsageError(f"{path} is a {kind}; expected a data dir, a WAL directory or a snapshot file")
    names = _short_names(data_dirs)
    snapshot_paths += wal_dirs[len(data_dirs) :]  # a WAL without a data dir can still continue a db
    member_jobs = [
        partial(
            read_dir,
            LocalConnection(),
            str(path),
            names[number],
            wal_dir=str(wal_dirs[number]) if number < len(wal_dirs) else "",
            in_full=in_full,
            inner=inner[path],
            others=tuple(str(other) for other in data_dirs if other != path),
        )
        for number, path in enumerate(data_dirs)
    ]
    backups = BackupReader(files=files, in_full=in_full)
    members, _, given = _run_together(member_jobs, [], partial(expand_supplied, snapshot_paths, backups))
    # These members are read on this machine, even if a host of the inventory has its name.
    members = [dataclasses.replace(member, host="") if member.host in files.hosts else member for member in members]
    selection = Selection(members, given, backups, "", _list_stores(stores, files, refresh=True))
    results = compare_with_backups(members, selection, source, files, in_full=in_full)
    return _assemble_survey("", results, selection, in_full=in_full, binaries=binaries)


def _short_names(dirs: Sequence[Path]) -> list[str]:
    """Return a short name for each directory: the last path component that is different for all of them."""
    parts = [Path(os.path.realpath(path)).parts for path in dirs]
    for depth in range(1, max((len(part) for part in parts), default=1) + 1):
        names = [part[-depth] if depth <= len(part) else str(depth) for part in parts]
        if len(set(names)) == len(names):
            return names
    return [str(path) for path in dirs]


def _run_together(
    members: Sequence[Callable[[], MemberEvidence]],
    hosts: Sequence[Callable[[], HostEvidence]],
    snapshots: Callable[[], Supplied],
) -> tuple[list[MemberEvidence], list[HostEvidence], Supplied]:
    """Survey the members, hosts and snapshots in one thread pool, and return the results of each."""
    jobs: list[Callable[[], Any]] = [*members, *hosts, snapshots]
    results = iter(parallel_map(lambda job: job(), jobs, limit=MAX_PARALLEL_READS, abandon=True))
    return [next(results) for _ in members], [next(results) for _ in hosts], next(results)


def _assemble_survey(
    cluster: str,
    results: ComparisonResults,
    selection: Selection,
    *,
    in_full: bool,
    binaries: Binaries | None,
    hosts: Sequence[HostEvidence] = (),
) -> Survey:
    members = results.members
    installed = [member.known_tools.version for member in members if member.known_tools]
    etcd_versions = installed or [binaries.version if binaries else member_binaries.version_of_images(members)]
    return Survey(
        cluster=cluster,
        at=datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        verified=in_full,
        members=tuple(members),
        snapshots=tuple(selection.snapshots),
        stores=selection.store_evidence(),
        other_backups=selection.passed_over,
        searched=selection.searched,
        etcd_version=max(etcd_versions, key=versions.parse),
        etcdutl_can_bump=all(map(versions.can_bump, etcd_versions)),
        hosts=tuple(hosts),
        compared=results.compared,
        merged=results.combinations.merged,
        wal_copies=results.combinations.copies,
        fits=results.combinations.fits,
        assumed_restores=results.combinations.assumed_restores,
        snapshot_timelines=results.snapshot_timelines,
        forks=results.forks,
        logs_compared=True,
        untied=results.disjoint,
    )


def survey_host(host: Host, connection: Connection) -> HostEvidence:
    """Return a host's clock offset and Kubernetes components."""
    evidence = HostEvidence(name=host.name, roles=host.roles, address=host.address)
    try:
        python = connection.has_python  # this connects, which must not count as the clock's delay
        evidence = dataclasses.replace(evidence, python=python, why_bare=connection.python_rejection)
        ahead = Task(partial(_measure_clock_offset, connection), daemon=True)
        found = Task(lambda: components.find(connection) if host.etcd.supervised else (), daemon=True)
        evidence = dataclasses.replace(evidence, clock_ahead=ahead.result())
        if not host.etcd.supervised:
            return dataclasses.replace(evidence, unmanaged=surroundings.of(connection).why_api_server_is_out_of_reach())
        expected = "control-plane" in host.roles and not host.assumed
        unmanaged = components.why_unmanaged(connection, found.result(), expected=expected)
    except Unreachable as err:
        return dataclasses.replace(evidence, unreachable=err.message)
    except (RequorumError, OSError) as err:
        return dataclasses.replace(evidence, fault=err.message if isinstance(err, RequorumError) else str(err))
    services, pods = components.services_in(found.result()), components.pods_in(found.result())
    return dataclasses.replace(evidence, services=services, pods=pods, unmanaged=unmanaged)


def _measure_clock_offset(connection: Connection) -> float:
    before = time.time()
    clock = connection.call(net.read_clock)
    return round(clock - (before + time.time()) / 2, 1)
