"""Choose the backup from which a revision can be reached, if the members' own files do not reach it."""

from collections.abc import Sequence

from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.objects.rewind.finder import Finder
from requorum.survey.evidence.model import Unknown
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.snapshots import candidates, found, supplied
from requorum.survey.snapshots.candidates import BackupReader, Candidate
from requorum.survey.snapshots.disks import Disks

MAX_READS = 3
"""How many backups of each kind to try. Each may need a download and a full read."""


def choose(finder: Finder, places: Sequence[str], search: StoreSearch, local: Sequence[str] = ()) -> str:
    """Return the location of a suitable backup in ``places``, on the hosts or in the stores, or an empty string.

    ``local`` holds the patterns that a survey searches on this machine.
    """
    members, revision = finder.survey.members, finder.revision
    disks, reader = Disks.of(members), BackupReader(files=finder.files, in_full=True)
    listed = found.search(found.usual_places(members, reader, local), members, disks, reader, "")[0]
    for pattern, listing in reader.search([supplied.locate_supplied(place, reader) for place in places]).items():
        listed += [candidates.from_file(pattern.host, file) for file in listing.files]
    stored = StoredBackups(search, reader.files, refresh=True).seen_from(disks)
    finder.obstacles += [f"cannot read the backup store {item.subject}: {item.text}" for item in stored.failures]
    for candidate in _shortlist([*listed, *stored.candidates(disks)], disks, finder):
        (snapshot,), location = reader.read([candidate]), str(candidate.location)
        if (db := snapshot.sound_db) is None:
            why = snapshot.db.unknown if isinstance(snapshot.db, Unknown) else "its db is damaged"
            finder.obstacles.append(f"cannot use {location}: {why}")
        elif disks.owns(candidate, db):
            if finder.from_snapshot(snapshot, named=False):
                return location
            if db.compact_revision <= revision <= db.revision:
                finder.unproven = finder.unproven or location
        reader.release(candidate.location)
    return ""


def _shortlist(listed: Sequence[Candidate], disks: Disks, finder: Finder) -> list[Candidate]:
    """Return the backups that hold the revision, the nearest before and after it, and the newest unopened ones."""
    revision = finder.revision
    covered = max((base.db.revision for base in finder.dbs if base.db.revision < revision), default=0)
    headers = [(item, item.header) for item in listed if item.header and disks.owns(item, item.header)]
    headers.sort(key=lambda pair: (not disks.shares_ids(pair[1]), abs(pair[1].revision - revision)))
    groups = (
        [item for item, db in headers if db.compact_revision <= revision <= db.revision],
        [item for item, db in headers if covered < db.revision < revision],
        sorted((item for item in listed if not item.header), key=lambda item: -item.taken),
        [item for item, db in headers if revision < db.compact_revision][:1],
    )
    return [item for group in groups for item in group[:MAX_READS]]
