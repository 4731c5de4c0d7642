"""Assemble the snapshots of one survey from the supplied and the found backups."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from requorum.etcdfiles import datadir
from requorum.evidence import identity
from requorum.evidence.bases import salvaged_name
from requorum.evidence.model import MemberEvidence, SnapshotEvidence
from requorum.evidence.stores import StoreEvidence, is_stored
from requorum.hosts.location import Location
from requorum.survey.snapshots import candidates, found, shortlist, supplied
from requorum.survey.snapshots.candidates import BackupReader, Candidate
from requorum.survey.snapshots.disks import Disks
from requorum.survey.snapshots.supplied import Supplied

if TYPE_CHECKING:
    from requorum.survey.snapshots.stored import StoredBackups

WITH_WAL = " + WAL"
"""The suffix of the source ID of a snapshot that the WAL is replayed onto."""


def file_of(source: str) -> str:
    """Return FILE from the source ID ``snapshot FILE`` or ``snapshot FILE + WAL``, or "" for any other source."""
    kind, _, name = (salvaged_name(source) or source).partition(WITH_WAL)[0].partition(" ")
    return name if kind == "snapshot" else ""


class Selection:
    """The backups that a survey has seen, and those that it has read.

    It starts with the best supplied backups, the dbs near the data dirs, and found backups that are ahead of the disks.
    """

    def __init__(
        self,
        members: Sequence[MemberEvidence],
        given: Supplied,
        reader: BackupReader,
        own_run: str,
        stored: "StoredBackups | None" = None,
    ) -> None:
        self._stored = stored
        self._reader = reader
        self._disks = disks = Disks.of(members)
        self._read: dict[Location, SnapshotEvidence] = {}
        member_dbs = {found.locate(member, path, reader) for member in members for path in _db_paths(member)}
        self._add(given.snapshots)
        self._supplied = self._without(given.listed, member_dbs)
        self._add(supplied.read_best(self._supplied, disks, reader))
        listed, self._problems = found.search(members, disks, reader, own_run)
        known = {*member_dbs, *self._read}
        self._found = self._without(listed, known)
        owner = disks
        if not (disks.ids or disks.identity.peer_urls):  # only the supplied backups identify the cluster
            dbs = filter(None, (snapshot.sound_db for snapshot in self._read.values()))
            urls = frozenset(url for db in dbs for url in identity.of_db(db).peer_urls)
            owner = replace(disks, identity=replace(disks.identity, peer_urls=urls))
        nearby = [candidate for candidate in found.nearby(members, owner, reader) if candidate.location not in known]
        self._add(reader.read(nearby[: found.MAX_NEARBY]))
        self._add(found.read_ahead(self._found, disks, reader))
        if stored:
            self._found += self._without(stored.candidates(disks), known)
            ahead = shortlist.read_best(stored.ahead(disks), disks, reader.read, reader.release)
            self._add(stored.without_needless(ahead, disks))

    def _add(self, snapshots: Iterable[SnapshotEvidence]) -> None:
        for snapshot in self._reader.with_other_entries([*snapshots]):
            self._read.setdefault(candidates.location_of(snapshot), snapshot)

    def _without(self, listed: Sequence[Candidate], locations: Iterable[Location]) -> list[Candidate]:
        excluded = set(map(self._reader.canonical, locations))
        return [candidate for candidate in listed if self._reader.canonical(candidate.location) not in excluded]

    def add_fallbacks(self) -> None:
        """Add the found backups that may replace what the disks cannot supply, and the searches that failed."""
        fallbacks = found.read_fallbacks(self._found, self.snapshots, self._disks, self._reader)
        self._add(self._stored.without_needless(fallbacks, self._disks) if self._stored else fallbacks)
        self._add(self._problems)

    def name_of(self, source: str) -> str:
        """Return the name of the backup that a source ID refers to, or an empty string if it was not read."""
        file = file_of(source)
        location = supplied.locate(file, self._reader)
        matches = (
            item for item in self.snapshots if candidates.location_of(item) == location or file_of(item.name) == file
        )
        return next((snapshot.name for snapshot in matches), "")

    def add_source(self, source: str) -> None:
        """Add the file that a source ID names, if it exists, whatever its rank and wherever it is."""
        if not (name := file_of(source)) or self.name_of(source):
            return
        location = supplied.locate(name, self._reader)
        matches = [candidate for candidate in (*self._found, *self._supplied) if candidate.location == location][:1]
        # The ID of a supplied snapshot usually omits its host.
        matches = matches or [candidate for candidate in self._supplied if candidate.location.path == name]
        if not matches and location.is_absolute:
            files = self._reader.search([location])[location].files
            matches = [candidates.from_file(location.host, file) for file in files if file.path == location.path]
        read = self._reader.read(matches or [Candidate(location=location)])  # an entry of an archive is not listed
        self._add(snapshot for snapshot in read if matches or snapshot.readable_db or is_stored(name))

    @property
    def snapshots(self) -> list[SnapshotEvidence]:
        """The backups that were read, each with a distinct name."""
        names = Counter(snapshot.name for snapshot in self._read.values())
        return [replace(snapshot, ambiguous=names[snapshot.name] > 1) for snapshot in self._read.values()]

    def store_evidence(self) -> StoreEvidence:
        """Return what the manifests in the stores show."""
        return self._stored.evidence(self._disks) if self._stored else StoreEvidence()

    @property
    def passed_over(self) -> int:
        """The number of backups that were seen but are not in :attr:`snapshots`."""
        others = self._without([*self._supplied, *self._found], self._read)
        return len({self._reader.canonical(candidate.location) for candidate in others})


def _db_paths(member: MemberEvidence) -> set[str]:
    """Return the paths of a member's own db, with and without its symlinks resolved."""
    configured = member.readable_db.path if member.readable_db else datadir.layout_of(member.data_dir).db
    return {configured, f"{member.layout.snap_dir}/db"} if member.layout else {configured}
