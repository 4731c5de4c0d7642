"""Decide which backups one survey reads. There may be thousands, and reading one can take minutes.

1. Every survey reads what could show that the disks are not the latest data: see :class:`Selection`.
2. If the disks cannot supply every write, it adds the best of the other backups: :meth:`Selection.add_fallbacks`.
3. Last, it adds the file that ``--source`` names: :meth:`Selection.add_named`.

A stored backup brings the entries that the WAL archive has after it.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from requorum.base import interfaces
from requorum.etcd import datadir
from requorum.hosts.location import Location
from requorum.survey.evidence import identity, source_ids
from requorum.survey.evidence.model import MemberEvidence, SnapshotEvidence
from requorum.survey.evidence.source_ids import NamedSnapshot
from requorum.survey.evidence.stores import ArchivedWal, StoreEvidence, is_in_backup
from requorum.survey.snapshots import archives, candidates, found, shortlist
from requorum.survey.snapshots.candidates import BackupReader, Candidate
from requorum.survey.snapshots.disks import Disks
from requorum.survey.snapshots.supplied import Supplied, locate_supplied, read_best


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
        stored: "interfaces.stores.StoredBackups | None" = None,
        local_places: Sequence[str] = (),
    ) -> None:
        self._stored = stored
        self._reader = reader
        self._disks = disks = Disks.of(members)
        self._read: dict[Location, SnapshotEvidence] = {}
        self._archives: dict[str, ArchivedWal] = {}
        member_dbs = {found.locate(member, path, reader) for member in members for path in _db_paths(member)}

        self._add(given.snapshots)
        self._supplied = self._without(given.listed, member_dbs)
        self._add(read_best(self._supplied, disks, reader))

        places = found.usual_places(members, reader, local_places)
        self.searched = found.describe(places)
        listed, self._problems = found.search(places, members, disks, reader, own_run)
        known = {*member_dbs, *self._read}
        listed = [candidate for candidate in listed if self.may_choose(candidate.location)]
        self._found = self._without(listed, known)
        self._add_nearby(members, known)
        self._add(found.read_ahead(self._found, disks, reader))

        if stored:
            self._found += self._without(stored.candidates(disks), known)
            ahead = shortlist.read_best(stored.ahead(disks), disks, reader.read, reader.release)
            self._add(stored.without_needless(ahead, disks))
            self._add_archives()

    def _add_nearby(self, members: Sequence[MemberEvidence], known: set[Location]) -> None:
        """Add this cluster's dbs in and next to the data dirs."""
        owner = self._disks
        if not (owner.ids or owner.identity.peer_urls):
            # The disks were wiped, so only the supplied backups identify the cluster.
            dbs = filter(None, (snapshot.sound_db for snapshot in self._read.values()))
            urls = frozenset(url for db in dbs for url in identity.of_db(db).peer_urls)
            owner = replace(owner, identity=replace(owner.identity, peer_urls=urls))
        nearby = [db for db in found.nearby(members, owner, self._reader) if db.location not in known]
        self._add(self._reader.read(nearby[: found.MAX_NEARBY]))

    def _add(self, snapshots: Iterable[SnapshotEvidence]) -> None:
        for snapshot in self._reader.with_other_entries([*snapshots]):
            self._read.setdefault(candidates.location_of(snapshot), snapshot)

    def _add_archives(self, named: str = "") -> None:
        """Give the last usable backup of each period of the WAL archive, and the ``named`` one, its entries."""
        stored = self._stored
        if not (stored and stored.spans and stored.search.automatic) or self._disks.live:
            return
        usable = [(item, item.sound_db.consistent_index) for item in self._read.values() if item.sound_db]
        seen: list[interfaces.stores.Span | None] = []
        for snapshot, index in sorted(usable, key=lambda pair: -pair[1]):
            if not (end := stored.archive_end(snapshot.path)):
                continue
            span = stored.span_after(snapshot.path)
            # The hole after an older backup may be where the archive was pruned.
            is_wanted = span not in seen and (span or not seen)
            if snapshot.path not in self._archives and (is_wanted or snapshot.name == named):
                archive = archives.read(self._reader.files, snapshot.path, end[0], hole=end[1])
                self._archives[snapshot.path] = archive
                if archive.last > index and (snapshot.name == named or not self._is_passed(stored, span, archive.last)):
                    self._read[candidates.location_of(snapshot)] = replace(snapshot, wal_dir=archive.path)
            seen.append(span)
        self._continue_disks(stored)

    def _is_passed(
        self, stored: "interfaces.stores.StoredBackups", span: "interfaces.stores.Span | None", last: int
    ) -> bool:
        """Return whether a usable backup of a span's timeline already has its entries up to ``last``."""
        usable = {snapshot.path for snapshot in self._read.values() if snapshot.sound_db}
        return span is not None and any(
            backup.manifest.index >= last and any(it is span for it in stored.history.spans_with(backup))
            for backup in stored.backups
            if f"{span.series.cluster}/{backup.id}" in usable
        )

    def _continue_disks(self, stored: "interfaces.stores.StoredBackups") -> None:
        """Add the archived entries that follow the disks, if no usable backup leads to them."""
        disks = self._disks
        span = next((span for span in stored.spans_ahead(disks) if span.first <= disks.last_index + 1), None)
        if span is None or any(archive.unread or archive.last >= span.last for archive in self._archives.values()):
            return
        after = max(span.first - 1, *(db.applied_index for db in disks.dbs), 0 if disks.dbs else disks.last_index, 1)
        series, hole = f"{span.series.cluster}/{span.series.base}", stored.hole_after(span)
        archive = archives.read(self._reader.files, series, span.last, after=after, hole=hole)
        if archive.problem and not archive.unread and after < disks.last_index and archive.last < disks.last_index:
            after = disks.last_index  # the WALs have the entries of the damaged object
            archive = archives.read(self._reader.files, series, span.last, after=after, hole=hole)
        self._archives[archive.path] = archive
        if archive.last > after and not self._is_passed(stored, span, archive.last):
            wal = SnapshotEvidence(path=archive.path, host="", db=candidates.ONLY_WAL, found=True, wal_dir=archive.path)
            self._read[candidates.location_of(wal)] = wal

    def _without(self, listed: Sequence[Candidate], locations: Iterable[Location]) -> list[Candidate]:
        excluded = set(map(self._reader.canonical, locations))
        return [candidate for candidate in listed if self._reader.canonical(candidate.location) not in excluded]

    def add_fallbacks(self) -> None:
        """Add the found backups that may replace what the disks cannot supply, and the searches that failed."""
        outdated = self._stored.outdated(self._disks) if self._stored else set()
        current = [candidate for candidate in self._found if candidate.location.path not in outdated]
        fallbacks = found.read_fallbacks(current, self.snapshots, self._disks, self._reader)
        # An earlier timeline is of use only if the recorded one has no backup that can be opened.
        if outdated and not any(item.sound_db and item.data_origin == "stored-backup" for item in fallbacks):
            fallbacks = found.read_fallbacks(self._found, self.snapshots, self._disks, self._reader)
        self._add(self._stored.without_needless(fallbacks, self._disks) if self._stored else fallbacks)
        self._add(self._problems)
        self._add_archives()

    def name_of(self, file: str) -> str:
        """Return the name of the backup in a file, or an empty string if it was not read."""
        location = locate_supplied(file, self._reader)
        for snapshot in self.snapshots:
            if candidates.location_of(snapshot) == location or snapshot.name == source_ids.of_snapshot(file):
                return snapshot.name
        return ""

    def may_choose(self, location: Location) -> bool:
        """Return whether a backup may be read although the operator has not named it."""
        stored = self._stored
        if not (stored and stored.stores.has_signers):
            return True
        if location.data_origin == "stored-backup":
            return stored.stores.vouches_for(location.path)
        # A store may be in one of the usual places. Its files must not pass for those of the host's own jobs.
        directories = tuple(f"/{store.url.partition('/')[2]}/" for store in stored.search.stores)
        return not is_in_backup(location.path) and not location.path.startswith(directories)

    def add_named(self, readings: Sequence[NamedSnapshot]) -> NamedSnapshot | None:
        """Add the snapshot that ``--source`` names. Return the first of the ID's ``readings`` whose file exists."""
        for named in readings:
            self.add_file(named.file)
            if name := self.name_of(named.file):
                if named.with_wal:
                    self._add_archives(name)
                return named
        return None

    def add_file(self, name: str) -> None:
        """Add a file if it exists, whatever its rank and wherever it is."""
        if self.name_of(name):
            return
        location = locate_supplied(name, self._reader)
        matches = [candidate for candidate in (*self._found, *self._supplied) if candidate.location == location][:1]
        # The ID of a supplied snapshot usually omits its host.
        matches = matches or [candidate for candidate in self._supplied if candidate.location.path == name]
        if not matches and location.is_absolute:
            files = self._reader.search([location])[location].files
            matches = [candidates.from_file(location.host, file) for file in files if file.path == location.path]
        read = self._reader.read(matches or [Candidate(location=location)])  # an entry of an archive is not listed
        self._add(
            snapshot for snapshot in read if matches or snapshot.readable_db or location.data_origin == "stored-backup"
        )

    @property
    def snapshots(self) -> list[SnapshotEvidence]:
        """The backups that were read, each with a distinct name."""
        names = Counter(snapshot.name for snapshot in self._read.values())
        return [replace(snapshot, ambiguous=names[snapshot.name] > 1) for snapshot in self._read.values()]

    def store_evidence(self) -> StoreEvidence:
        """Return what the manifests in the stores show."""
        if self._stored is None:
            return StoreEvidence()
        return replace(self._stored.evidence(self._disks), archives=tuple(self._archives.values()))

    @property
    def passed_over(self) -> int:
        """The number of backups that were seen but are not in :attr:`snapshots`."""
        others = self._without([*self._supplied, *self._found], self._read)
        return len({self._reader.canonical(candidate.location) for candidate in others})


def _db_paths(member: MemberEvidence) -> set[str]:
    """Return the paths of a member's own db, with and without its symlinks resolved."""
    configured = member.readable_db.path if member.readable_db else datadir.layout_of(member.data_dir).db
    return {configured, f"{member.known_place.snap_dir}/db"} if member.known_place else {configured}
