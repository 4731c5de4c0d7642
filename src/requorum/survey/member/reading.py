"""Read one member: its configuration, process and disk, and its status if it is running."""

import dataclasses
import os
import secrets
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import kinds, name_resolution, surroundings
from requorum.deployments.config import MemberConfig
from requorum.deployments.values import Deployment
from requorum.etcd import datadir
from requorum.etcd.mvcc import live_db
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import Task
from requorum.hosts.system import files as host_files
from requorum.hosts.system import net
from requorum.inventory.inventory import Host
from requorum.survey.evidence.codes import NO_DATA_CODES
from requorum.survey.evidence.leftovers import Leftovers
from requorum.survey.evidence.model import (
    Certificate,
    DbEvidence,
    LiveEvidence,
    LogEvidence,
    MemberEvidence,
    ProcessEvidence,
    ReplayResult,
    Unknown,
)
from requorum.survey.member import binaries as member_binaries
from requorum.survey.member import (
    checked_revision,
    client_tls,
    ending,
    leftovers,
    liveness,
    locating,
    peer_urls,
    shutdown_record,
    status,
)
from requorum.survey.member.endpoint import Endpoint
from requorum.survey.readers import causes, data_dir, disk_layout

WAL_HASH_KEY = secrets.token_bytes(32)
"""The key for hashing WAL entries. It is random per process, so a client cannot craft values whose hashes collide."""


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
