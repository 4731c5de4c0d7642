"""Find the backups that nobody supplied, and decide which of them a survey should include.

:func:`search` lists the usual places, and reads only headers. :func:`read_ahead` then opens the backups that have more
than the disks, and :func:`read_fallbacks` those that can replace damaged disks.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.hosts.location import Location
from requorum.survey.evidence.codes import NO_DATA_CODES
from requorum.survey.evidence.leftovers import SearchedPlace
from requorum.survey.evidence.model import MemberEvidence, SnapshotEvidence, Unknown
from requorum.survey.member import leftovers
from requorum.survey.snapshots import candidates, places, shortlist
from requorum.survey.snapshots.candidates import BackupReader, Candidate
from requorum.survey.snapshots.disks import Disks, member_ids

Wanted = dict[Location, tuple[MemberEvidence | None, places.Place]]
"""The patterns to search, each with its member and what is usually kept there."""
MAX_NEARBY = 8
"""The maximum number of dbs in and next to the data dirs that every survey reads."""


def locate(member: MemberEvidence, path: str, reader: BackupReader) -> Location:
    """Return the location of a path on a member's host."""
    return Location(member.host if member.host in reader.files.hosts else "", path)


def nearby(members: Sequence[MemberEvidence], disks: Disks, reader: BackupReader) -> list[Candidate]:
    """Return this cluster's dbs in and next to the data dirs, newest first.

    Every survey reads them, because one may be a member's real data, which only its records can show.
    """
    # A restore without flags leaves one-member clusters, whose ID says nothing about the original cluster.
    by_url = not disks.ids or len(disks.ids) == 1 < len(members)
    dbs = {
        locate(member, path, reader): (db.modified, leftovers.may_be_in_use(member, path))
        for member in members
        for path, db in leftovers.dbs(member).items()
        if not db.note and (disks.ids & set(db.ids) or (by_url and disks.identity.peer_urls & set(db.urls)))
    }
    return [
        Candidate(location=location, found=True, role="superseded", in_use=dbs[location][1])
        for location in sorted(dbs, key=lambda location: dbs[location][0], reverse=True)
    ]


def usual_places(members: Sequence[MemberEvidence], reader: BackupReader, local: Sequence[str]) -> Wanted:
    """Return the places to search on the members' hosts, and the ``local`` patterns on this machine."""
    wanted: Wanted = {
        locate(member, place.pattern, reader): (member, place)
        for member in members
        if member.reachable
        for place in places.around(member)
    }
    return wanted | {Location("", pattern): (None, places.Place(pattern)) for pattern in local}


def describe(wanted: Wanted) -> tuple[SearchedPlace, ...]:
    """Return the places for the survey's record. A work directory stands for everything in it."""
    hosts: dict[str, dict[str, None]] = {}
    for location, (_, place) in wanted.items():
        hosts.setdefault(place.work or place.pattern, {})[location.host] = None
    return tuple(SearchedPlace(pattern=pattern, hosts=tuple(names)) for pattern, names in hosts.items())


def search(
    wanted: Wanted, members: Sequence[MemberEvidence], disks: Disks, reader: BackupReader, own_run: str
) -> tuple[list[Candidate], list[SnapshotEvidence]]:
    """Return the backups in the ``wanted`` places, except those of ``own_run``, and one failed search per host."""
    listed, problems = [], {}
    for pattern, listing in reader.search([*wanted]).items():
        member, place = wanted[pattern]
        if listing.problem:
            problems[pattern.host] = SnapshotEvidence(
                path=pattern.path, host=pattern.host, db=listing.problem, found=True
            )
        for file in listing.files:
            run = place.run_of(file.path)
            candidate = replace(
                candidates.from_file(pattern.host, file),
                found=True,
                role=place.role,
                own=bool(place.work),
                run=run,
                wal_dir=places.separate_wal_dir(member, run, file.path) if member else "",
            )
            if not (run and run == own_run) and (not file.header or disks.owns(candidate, file.header)):
                listed.append(candidate)
    # An installer's place and its timer's lead to the same files. The first place knows their role.
    unique: dict[Location, Candidate] = {}
    for candidate in listed:
        unique.setdefault(candidate.location, candidate)
    return _mark_rolled_back([*unique.values()], members), [*problems.values()]


def _mark_rolled_back(listed: Sequence[Candidate], members: Sequence[MemberEvidence]) -> list[Candidate]:
    """Mark every file of a run that was rolled back, including the snapshots that it took."""
    runs = {candidate.run for candidate in listed if candidate.role == "rolled back"}
    scans = [member.known_around for member in members if member.known_around]
    runs |= {run.run for scan in scans for run in scan.runs if run.state in ("rolling back", "rolled back")}
    return [replace(candidate, role="rolled back") if candidate.run in runs else candidate for candidate in listed]


def read_ahead(listed: Sequence[Candidate], disks: Disks, reader: BackupReader) -> list[SnapshotEvidence]:
    """Read the best backups that are ahead of every disk, unless a rollback explains their lead."""
    given_up = [candidate.header for candidate in listed if candidate.role == "rolled back" and candidate.header]
    ahead = []
    for candidate in listed:
        db = candidate.header
        if candidate.role != "backup" or db is None or not db.sound or not disks.are_behind(candidate):
            continue
        # A timer may have backed up a cluster that the operator then rolled back on purpose.
        if not any(member_ids(db) & member_ids(other) and db.revision <= other.revision for other in given_up):
            ahead.append(candidate)
    return shortlist.read_best(ahead, disks, reader.read, reader.release)


def read_fallbacks(
    listed: Sequence[Candidate], chosen: Sequence[SnapshotEvidence], disks: Disks, reader: BackupReader
) -> list[SnapshotEvidence]:
    """Read the best backups for a cluster whose disks cannot supply everything. The result may overlap ``chosen``.

    Backups of this incarnation come first. Any other must be more recent than the usable dbs and found backups.
    Data that was given up on purpose never competes with a member's db, a supplied backup, or one that a WAL continues.
    """
    current = [candidate for candidate in listed if _may_be_current(candidate, disks)]
    best = shortlist.read_best(current, disks, reader.read, reader.release)
    usable = [snapshot for snapshot in (*chosen, *best) if snapshot.sound_db]
    locations = set(map(candidates.location_of, usable))
    newest = max([disks.written, *(candidate.taken for candidate in listed if candidate.location in locations)])
    # Another incarnation matters only if it ran later, as when the disks are from before a restore.
    later = [other for other in listed if not _may_be_current(other, disks) and other.taken > newest]
    if _has_data(usable, disks):
        later = [other for other in later if other.role == "backup"]
    best += shortlist.read_best(later, disks, reader.read, reader.release)
    return [snapshot for snapshot in best if not _is_no_backup(snapshot)]


def _may_be_current(candidate: Candidate, disks: Disks) -> bool:
    """Return whether a backup may be of the same incarnation of the cluster as the disks."""
    if candidate.header is None and candidate.location.data_origin == "stored-backup":
        return True  # it has lost its manifest, so only its records can tell
    if disks.ids:
        return candidate.role != "rolled back" and disks.shares_ids(candidate.header)
    return candidate.role == "backup"


def _has_data(usable: Sequence[SnapshotEvidence], disks: Disks) -> bool:
    """Return whether there is a member's db, a supplied backup, or a backup that a WAL may continue."""
    if disks.dbs or any(not snapshot.found for snapshot in usable):
        return True
    return bool(disks.wals) and any(disks.shares_ids(snapshot.sound_db) for snapshot in usable)


def _is_no_backup(snapshot: SnapshotEvidence) -> bool:
    return isinstance(snapshot.db, Unknown) and snapshot.db.code in (*NO_DATA_CODES, "invalid")
