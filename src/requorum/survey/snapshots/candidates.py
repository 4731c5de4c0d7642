"""List the files that may be backups, with one call per host, and read them."""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.location import Location
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system.files import check_exists
from requorum.survey.datafiles.copies import Mirror, Unreadable
from requorum.survey.datafiles.failures import NotUnpacked
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import backup_order
from requorum.survey.evidence.model import DbEvidence, SnapshotEvidence, Unknown
from requorum.survey.readers import backups, causes, data_dir
from requorum.survey.readers.backups import ListedFile, Listing
from requorum.survey.snapshots import shell_listing
from requorum.survey.snapshots.places import Role

MAX_PARALLEL_READS = 40
ONLY_WAL = Unknown(code="absent", unknown="it is a WAL without a db")
_MAX_TIME = 1e11

shell_listing.register()


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A file that may be a backup.

    - ``taken``: the likely Unix time of the backup.
    - ``header``: the db's metadata, or None if the file must be opened to get it.
    - ``origin``: the directory or glob that the operator supplied.
    - ``own``: whether requorum wrote the file for this cluster. ``run`` is the run that did, if any.
    - ``wal_dir``: where the db's WAL would be, if not next to its directory.
    - ``in_use``: whether a running etcd may be writing to the file.
    """

    location: Location
    modified: str = ""
    taken: float = 0.0
    header: DbEvidence | None = None
    origin: str = ""
    found: bool = False
    role: Role = "backup"
    own: bool = False
    run: str = ""
    wal_dir: str = ""
    in_use: bool = False


Read = Callable[[Sequence[Candidate]], list[SnapshotEvidence]]


def from_file(host: str, file: ListedFile) -> Candidate:
    """Return the candidate for a listed file."""
    seconds = file.modified if 0 < file.modified < _MAX_TIME else 0.0
    modified = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    taken = backup_order.taken_at(file.path, modified)
    if taken and taken != backup_order.parse_time(modified):  # otherwise keep the fraction of a second
        seconds = taken.timestamp()
    return Candidate(location=Location(host, file.path), modified=modified, taken=seconds, header=file.header)


def location_of(snapshot: SnapshotEvidence) -> Location:
    """Return a snapshot's host and path."""
    return Location(snapshot.host, snapshot.path)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupReader:
    """A reader of the backups on this machine, on the hosts and in the stores."""

    files: DataFiles
    in_full: bool

    def canonical(self, location: Location) -> Location:
        """Return a location without its host if that host is this machine."""
        return Location("", location.path) if self.files.host(location.host).local else location

    def search(self, patterns: Sequence[Location]) -> dict[Location, Listing]:
        """List the backups that each path or glob stands for. A failure is reported in the listing."""

        def on_host(host: str) -> dict[Location, Listing]:
            wanted = [pattern for pattern in dict.fromkeys(patterns) if pattern.host == host]
            try:
                listings = self.files.host(host).call(backups.list_backups, [pattern.path for pattern in wanted])
                if len(listings) != len(wanted):
                    raise RequorumError(f"{host}: the list of backups is incomplete")
            except (RequorumError, OSError) as err:
                return dict.fromkeys(wanted, Listing(problem=causes.unknown_of(err)))
            return dict(zip(wanted, listings, strict=True))

        hosts = sorted({pattern.host for pattern in patterns})
        results = dict(zip(hosts, parallel_map(on_host, hosts, limit=MAX_PARALLEL_READS, abandon=True), strict=True))
        return {pattern: results[pattern.host][pattern] for pattern in patterns}

    def read(self, candidates: Sequence[Candidate]) -> list[SnapshotEvidence]:
        """Read candidates in parallel. An unreadable file is reported in its result."""
        return parallel_map(self._read, candidates, limit=MAX_PARALLEL_READS, abandon=True)

    def read_one(self, location: Location) -> SnapshotEvidence:
        """Read one backup, without any WAL next to it. A failure is reported in the result."""
        return self._read_file(self.files.host(location.host), location, in_full=self.in_full)

    def with_other_entries(self, snapshots: Sequence[SnapshotEvidence]) -> list[SnapshotEvidence]:
        """Return ``snapshots`` and every further db or WAL in their archives."""
        result, known = list(snapshots), set(map(location_of, snapshots))
        for snapshot in snapshots:
            for path, _ in snapshot.packing.others if snapshot.packing else ():
                if (location := Location(snapshot.host, path)) not in known:
                    known.add(location)
                    other = self.read_one(location)
                    result.append(
                        replace(snapshot, path=path, db=other.db, wal_dir=other.wal_dir, packing=other.packing)
                    )
        return result

    def release(self, location: Location) -> None:
        """Free the disk space of a backup that was unpacked but is not needed."""
        self.files.release(self.files.host(location.host), location.path)

    def _read(self, candidate: Candidate) -> SnapshotEvidence:
        host, path = candidate.location.host, candidate.location.path
        connection = self.files.host(host)
        wal_dir = _existing_wal_dir(connection, candidate)
        if isinstance(connection, Mirror):
            connection = _with_copies(connection, path, wal_dir)
        snapshot = self._read_file(connection, candidate.location, in_full=self.in_full and not candidate.in_use)
        if snapshot.readable_db and candidate.modified and not snapshot.packing and not connection.has_python:
            # The header was read from a partial local copy, which has the current time.
            snapshot = replace(snapshot, db=replace(snapshot.readable_db, modified=candidate.modified))
        origin = candidate.location.data_origin if candidate.role == "backup" else "set-aside"
        return replace(
            snapshot, host=host, found=candidate.found, wal_dir=snapshot.wal_dir or wal_dir, data_origin=origin
        )

    def _read_file(self, connection: Connection, location: Location, *, in_full: bool) -> SnapshotEvidence:
        path, host = location.path, location.host
        try:
            contents = self.files.contents(connection, path, refresh=True)
            snapshot = self.files.reader(connection, path).call(data_dir.read_snapshot, path, host, in_full=in_full)
        except NotUnpacked as err:
            return SnapshotEvidence(path=path, host=host, db=Unknown(code=err.cause.code, unknown=str(err.cause)))
        except (RequorumError, OSError) as err:
            return SnapshotEvidence(path=path, host=host, db=causes.unknown_of(err))
        if not (content := contents.get(path)):
            return snapshot
        if snapshot.readable_db and location.data_origin == "stored-backup":
            snapshot = replace(snapshot, db=_with_urls(snapshot.readable_db, self.files.peer_urls_in(path)))
        return replace(
            snapshot,
            db=snapshot.db if content.has_db else ONLY_WAL,
            wal_dir=f"{path}#wal" if content.has_wal else "",
            packing=content.packing,
        )


def _with_urls(db: DbEvidence, urls: Mapping[int, tuple[str, ...]]) -> DbEvidence:
    """etcd 3.5 may keep a member's former peer URLs in the db. A manifest has those that were in use."""
    return replace(db, peers=tuple(replace(it, peer_urls=urls.get(it.id) or it.peer_urls) for it in db.peers))


def _existing_wal_dir(connection: Connection, candidate: Candidate) -> str:
    path = candidate.location.path
    if path.endswith("/snap/db"):
        for wal_dir in filter(None, (candidate.wal_dir, f"{path.removesuffix('/snap/db')}/wal")):
            with contextlib.suppress(RequorumError, OSError):  # reading the db reports the failure
                if connection.call(check_exists, Path(wal_dir)):
                    return wal_dir
    return ""


def _with_copies(mirror: Mirror, path: str, wal_dir: str) -> Connection:
    """Copy a backup from a host without Python. If it is unreadable, return the host itself, which can say why."""
    try:
        mirror.copy_file(path)
    except Unreadable:
        return mirror.host
    if wal_dir:
        with contextlib.suppress(Unreadable):
            mirror.copy_directory(wal_dir)
    return mirror
