"""Survey every host, member and snapshot in parallel, without changing anything."""

import dataclasses
import datetime
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from requorum.base import interfaces
from requorum.base.errors import RequorumError, Unreachable, UsageError
from requorum.base.shell.shellwords import quote
from requorum.deployments import kinds, name_resolution, surroundings
from requorum.deployments.config import MemberConfig
from requorum.deployments.controlplane import components
from requorum.deployments.values import Deployment
from requorum.etcd import datadir, versions
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import live_db
from requorum.hosts import batching
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.location import origin_of
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import files as host_files
from requorum.hosts.system import net
from requorum.inventory.inventory import Host, Inventory
from requorum.survey.comparison import WAL_HASH_KEY, ComparisonResults, compare_with_backups
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.bases import KnownRestore
from requorum.survey.evidence.codes import NO_DATA_CODES
from requorum.survey.evidence.leftovers import Leftovers
from requorum.survey.evidence.model import (
    Certificate,
    DbEvidence,
    HostEvidence,
    LiveEvidence,
    LogEvidence,
    MemberEvidence,
    ProcessEvidence,
    ReplayResult,
    Survey,
    Unknown,
)
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.member import (
    acknowledged,
    checked_revision,
    client_tls,
    distribution,
    ending,
    leftovers,
    liveness,
    locating,
    peer_urls,
    shell_fallback,
    shutdown_record,
    start_facts,
    status,
)
from requorum.survey.member import binaries as member_binaries
from requorum.survey.member.endpoint import Endpoint
from requorum.survey.readers import causes, data_dir, disk_layout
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


def survey_member(
    host: Host, connection: Connection, binaries: Binaries | None, *, in_full: bool, reader: Connection | None = None
) -> MemberEvidence:
    """Survey one member's configuration, process and disk, and its status if it is running."""
    try:
        try:
            located = locating.locate(connection, host)
        except Unreachable:
            raise
        except (RequorumError, OSError) as err:
            return ending.with_engine(connection, _unlocated_member(host, connection, _reason_for(err)), err)
        if located is None:
            reason = Unknown(code="not-installed", unknown=kinds.not_found_message(host.etcd))
            return _unlocated_member(host, connection, reason)
        _read_ahead(connection, located, reads_disk=reader in (None, connection), in_full=in_full)
        deployment, config = located.deployment, client_tls.choose(connection, located.config)
        local_process = deployment and not deployment.supervised and connection.local
        member, scan = _read_dir_and_start_scan(
            connection,
            config.data_dir,
            host.name,
            wal_dir=config.wal_dir,
            in_full=in_full,
            config=config,
            deployment=deployment,
            binaries=binaries if local_process and binaries else located.find_binaries(connection),
            reader=reader,
        )
        member = _with_host_facts(connection, member, config)
        if deployment is None:
            unknown = Unknown(code="failed", unknown=located.problem)
            if located.process is None:  # what was read are the helper's own directories
                member = dataclasses.replace(member, place=unknown, db=unknown, log=unknown, tail=unknown)
            return dataclasses.replace(member, deployment=unknown, around=scan.result())
        member = _with_storage(member, kinds.storage_of(deployment).label)
        return dataclasses.replace(
            ending.with_ending(connection, member, deployment),
            denied_paths=tuple(kinds.denied_paths(connection, deployment, config)),
            around=scan.result(),
        )
    except (RequorumError, OSError) as err:
        return _unknown_member(host, _reason_for(err), reachable=not isinstance(err, Unreachable))


def _read_ahead(connection: Connection, located: locating.Located, *, reads_disk: bool, in_full: bool) -> None:
    """Fetch in one request what the survey of a member reads once its settings are known.

    The disk is read only if etcd is down, because a running member is asked for its status first.
    """
    config = located.config
    layout = datadir.layout_of(config.data_dir, config.wal_dir or None)
    certificates = [Path(path) for path in dict.fromkeys((*config.certificates, config.ca, config.cert)) if path]
    calls: list[partial[Any] | batching.OnlyIf] = [
        *(partial(host_files.read_file, path) for path in certificates),
        *client_tls.readings(config),
        *(partial(host_files.read_size, path) for path in config.private_keys),
    ]
    if located.deployment:
        calls.append(member_binaries.search_of(located.deployment))
    calls += [
        batching.OnlyIf(
            _process_reading(layout, config), ProcessEvidence(pids=(), commands=(), ports=(), locked=False)
        ),
        batching.OnlyIf(partial(net.probe_port, config.endpoint), False),
    ]
    if reads_disk:
        calls += [_disk_reading(layout, in_full=in_full, live=False), *_place_readings(layout)]
    batching.read_ahead(connection, *calls)


def _process_reading(layout: datadir.Layout, config: MemberConfig | None) -> "partial[ProcessEvidence]":
    port = _port_of(config.endpoint) if config else 0
    return partial(data_dir.read_process, [layout.data_dir, layout.wal_dir], port)


def _disk_reading(
    layout: datadir.Layout, *, in_full: bool, live: bool
) -> "partial[tuple[DbEvidence | Unknown, LogEvidence | Unknown, ReplayResult | Unknown]]":
    return partial(
        data_dir.read_member,
        layout.data_dir,
        layout.wal_dir,
        in_full=in_full and not live,
        inner=layout.inner,
        key=WAL_HASH_KEY,
        live=live,
    )


def _place_readings(layout: datadir.Layout) -> "list[partial[Any]]":
    """Return the small reads that follow that of the disk."""
    return [
        partial(disk_layout.read_layout, layout),
        partial(data_dir.disk_identity, layout),
        partial(host_files.read_file, Path(f"{layout.data_dir}.requorum", shutdown_record.FILE_NAME)),  # usually
        partial(net.read_clock),
    ]


def _with_storage(member: MemberEvidence, storage: str) -> MemberEvidence:
    """Say which volume was read if it has no data. A path in a container does not tell the operator that."""
    if not (storage and member.has_no_files and isinstance(member.db, Unknown)):
        return member
    return dataclasses.replace(member, db=dataclasses.replace(member.db, unknown=f"{member.db.unknown} (in {storage})"))


def _reason_for(err: RequorumError | OSError) -> Unknown:
    text = locating.describe(err)
    return Unknown(code=causes.code_of(err), unknown=f"unreachable: {text}" if isinstance(err, Unreachable) else text)


def _unlocated_member(host: Host, connection: Connection, reason: Unknown) -> MemberEvidence:
    found = locating.find_data_dirs(connection, host)
    return dataclasses.replace(_unknown_member(host, reason), found_data_dirs=found)


def _with_host_facts(connection: Connection, member: MemberEvidence, config: MemberConfig) -> MemberEvidence:
    """Add a member's shutdown records, certificates, clock and name resolution."""
    # etcd's default peer URL is right if the disk records it, as after a bootstrap without the setting.
    if not set(config.peer_urls) & set(peer_urls.recorded(member)):
        urls = surroundings.of(connection).peer_urls(config, peer_urls.recorded(member))
        config = name_resolution.with_peer_urls(member.known_config or config, urls)
        member = dataclasses.replace(member, config=config)
    of_peers = [url for peer in peer_urls.listed_peers(member) for url in peer.peer_urls]
    recorded = Task(partial(shutdown_record.with_records, connection, member), daemon=True)
    clock = connection.call(net.read_clock)
    return dataclasses.replace(
        recorded.result(),
        checked_revision=checked_revision.read(member.known_config or config),
        certificates=_read_certificates(connection, config),
        clock=clock,
        unresolved=surroundings.of(connection).unresolved_names(config, of_peers),
        still_at=name_resolution.equivalent_peer_urls(connection, config, peer_urls.recorded(member)),
    )


def _read_certificates(connection: Connection, config: MemberConfig) -> tuple[Certificate, ...]:
    if not (config.certificates or config.ca or config.cert):
        return ()
    from requorum.survey.member import tls  # imported late, because cryptography is slow to load

    return (*tls.of_member(connection, config), *tls.missing_keys(connection, config.private_keys))


def _unknown_member(host: Host, reason: Unknown, *, reachable: bool = True) -> MemberEvidence:
    # A missing configuration file does not prove that the member has no data.
    unknown = dataclasses.replace(reason, code="failed") if reason.code in NO_DATA_CODES else reason
    return MemberEvidence(
        name=host.member or host.name,
        host=host.name,
        data_dir="",
        wal_dir="",
        config=reason,
        deployment=host.etcd.assumed_deployment or unknown,
        place=unknown,
        process=unknown,
        live=unknown,
        db=unknown,
        log=unknown,
        tail=unknown,
        reachable=reachable,
        absent=reason.code == "not-installed",
    )


def read_dir(
    connection: Connection,
    path: str,
    name: str,
    *,
    wal_dir: str,
    in_full: bool,
    config: MemberConfig | None = None,
    binaries: Binaries | None = None,
    inner: str = "member",
    others: Sequence[str] = (),
) -> MemberEvidence:
    """Survey one data dir. ``inner`` is its subdirectory that contains ``snap`` and ``wal``."""
    member, scan = _read_dir_and_start_scan(
        connection,
        path,
        name,
        wal_dir=wal_dir,
        in_full=in_full,
        config=config,
        binaries=binaries,
        inner=inner,
        others=others,
    )
    return dataclasses.replace(member, around=scan.result())


def _read_dir_and_start_scan(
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
) -> tuple[MemberEvidence, Task[Leftovers | Unknown]]:
    """Return a member without its ``around``, and the task that finds those leftovers.

    Of a db that a running etcd has open, only the pages are checked, not the records.
    """
    layout = datadir.layout_of(path, wal_dir or None, inner)
    process = batching.result_of(connection, _process_reading(layout, config))
    binaries = binaries or Unknown(code="skipped", unknown="the survey did not search for etcd binaries")
    live: LiveEvidence | Unknown
    if config is None:
        live = liveness.without_config(process)
    else:
        config, live = liveness.examine(connection, config, binaries, process)
        if process.running and live is liveness.NOT_RUNNING:  # it has crashed meanwhile, so its db can be read in full
            process = liveness.read_process(connection, config)
        if isinstance(live, LiveEvidence) and isinstance(binaries, Binaries):
            if reader in (None, connection):
                disk = _disk_reading(layout, in_full=in_full, live=process.running)
                batching.read_ahead(
                    connection, partial(live_db.find_bad_page, layout.db), disk, *_place_readings(layout)
                )
            bad_page = Endpoint(host=connection, binaries=binaries, config=config).find_bad_page()
            live = dataclasses.replace(live, bad_page=bad_page)
    db, wal, replay = batching.result_of(
        reader or connection, _disk_reading(layout, in_full=in_full, live=process.running)
    )
    if isinstance(live, Unknown) and live.code == "auth-denied" and process.running:
        assert config is not None
        assert isinstance(binaries, Binaries)
        live = status.from_disk(Endpoint(host=connection, binaries=binaries, config=config), live, db, wal)
    if isinstance(live, LiveEvidence) and isinstance(wal, LogEvidence) and live.member_id == wal.member_id:
        # With authentication enabled, the status may lack the cluster id.
        live = dataclasses.replace(live, cluster_id=live.cluster_id or wal.cluster_id)
    scan = Task(lambda: leftovers.scan(connection, layout, wal, process, deployment, others), daemon=True)
    batching.read_ahead(connection, *_place_readings(layout))
    member = MemberEvidence(
        name=config.name if config else name,
        host=name if config else os.uname().nodename,
        data_dir=layout.data_dir,
        wal_dir=layout.wal_dir,
        config=config
        or Unknown(code="skipped", unknown="the configuration is not available when only a data dir is surveyed"),
        deployment=deployment
        or Unknown(code="skipped", unknown="cannot determine how etcd is deployed when only a data dir is surveyed"),
        place=connection.call(disk_layout.read_layout, layout),
        process=process,
        live=live,
        db=db,
        log=wal,
        tail=replay,
        tools=binaries,
        disk=connection.call(data_dir.disk_identity, layout) if connection.has_python else (),
    )
    return member, scan


def _port_of(url: str) -> int:
    try:
        return urlsplit(url).port or 0
    except ValueError:
        return 0
