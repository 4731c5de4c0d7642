"""Fetch the data of the running cluster, or of one member."""

from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import join_hints
from requorum.deployments import kinds
from requorum.etcd import datadir
from requorum.features.backups.commands import capture, members
from requorum.features.objects.history import reading
from requorum.features.objects.history.reading import Files
from requorum.hosts import activity
from requorum.hosts.system.commands import ProgramError
from requorum.operations.hosts import ClusterAccess
from requorum.survey.datafiles import copies
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.member import locating


def live(cluster: ClusterAccess, fetcher: DataFiles, *, with_wal: bool) -> Files:
    """Take a snapshot from the member that is furthest ahead, and copy that member's WAL."""
    work = fetcher.workspace()
    try:
        # Whatever the cluster serves is the live data here, and nothing is stored.
        unchecked = replace(cluster, where=replace(cluster.where, ignored_checks=("mount",)))
        chosen = max(members.find(unchecked).sources, key=lambda member: member.applied)
        with (
            capture.capture(chosen, work.root, None, lambda _: None) as snapshot,
            activity.transferring("snapshot", chosen.size) as advance,
        ):
            file = work.new_file()
            for block in snapshot.blocks():
                work.append(file, block)
                advance(len(block))
    except RequorumError as err:
        advice = [err.advice] if err.advice and err.code != "no-space" else []  # that hint names a backup option
        err.hint = join_hints([*advice, "to read a member's files instead, use its name in place of `live`"])
        raise
    snapshot.path.unlink()  # unlike this file, the copy does not outlive a killed process
    wal_dir = reading.fetch_wal(fetcher, chosen.client.host, Path(chosen.client.config.wal_dir)) if with_wal else None
    return Files(f"live ({chosen.name})", Path(copies.path_of(file)), wal_dir, needs_wal=with_wal)


def member(cluster: ClusterAccess, name: str, fetcher: DataFiles) -> tuple[Files | None, list[str]]:
    """Fetch the files of the member or host ``name``. If there is none, return None and the names that exist."""
    hosts = [host for host in cluster.inventory.hosts if "etcd" in host.roles]
    named = [host for host in hosts if name in (host.name, host.member)]
    names, failures = [host.name for host in hosts], []
    for host in named or hosts:
        connection = cluster.connections[host.name]
        try:
            if not (located := locating.locate(connection, host)):
                if named:
                    failures.append(RequorumError(f"{host.name}: {kinds.not_found_message(host.etcd)}"))
                continue
            config = located.config
        except (RequorumError, ProgramError, OSError) as err:
            failures.append(err if isinstance(err, RequorumError) else RequorumError(f"{host.name}: {err}"))
            continue
        if named or config.name == name:
            db = Path(datadir.layout_of(config.data_dir).db)
            return reading.files_of_member(fetcher, connection, db, Path(config.wal_dir), f"member {config.name}"), []
        names.append(config.name)
    if failures:
        failures[0].message = f"cannot find a file or member named {name}: {failures[0].message}"
        failures[0].hint = failures[0].advice or "name a data dir as HOST:/PATH"
        raise failures[0]
    return None, sorted({*names})
