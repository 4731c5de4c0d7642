"""Read the backups that the operator supplied: files, directories, globs and stored backups."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.hosts.location import Location, parse_location
from requorum.survey.datafiles import layouts
from requorum.survey.evidence.model import SnapshotEvidence, Unknown
from requorum.survey.readers import backups
from requorum.survey.snapshots import candidates, shortlist
from requorum.survey.snapshots.candidates import BackupReader, Candidate
from requorum.survey.snapshots.disks import Disks

MAX_NAMED = 32
"""The number of files that are all read if they are named one by one. More are treated like a directory."""
SPARES = 2
"""The number of extra backups to keep in a plan if a host has no Python. Its files are verified only after fencing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Supplied:
    """The evidence of the named files and failed searches, and the ``listed`` backups that remain to choose from."""

    snapshots: Sequence[SnapshotEvidence]
    listed: Sequence[Candidate]


def locate_supplied(name: str | Path, reader: BackupReader) -> Location:
    """Convert a local path or ``HOST:/PATH`` to an absolute location. A stored backup keeps its path."""
    location = parse_location(str(name), reader.files.hosts)
    if location.data_origin == "stored-backup":
        return location
    return location if location.host and location.is_absolute else Location("", str(Path(name).absolute()))


def expand_supplied(names: Sequence[str | Path], reader: BackupReader) -> Supplied:
    """Read the files that are named one by one, and list the directories and globs."""
    named, listed, wals, problems = [], [], [], []
    locations = [locate_supplied(name, reader) for name in names]
    unlisted = [Candidate(location=location) for location in locations if location.data_origin == "stored-backup"]
    for pattern, listing in reader.search([location for location in locations if location.is_absolute]).items():
        matches = [candidates.from_file(pattern.host, file) for file in listing.files]
        problem = listing.problem
        if wal := listing.is_directory and _wal_without_db(pattern, reader):
            wals.append(wal)
        if [match.location for match in matches] == [pattern]:
            named += matches
        elif matches:
            listed += [replace(match, origin=str(pattern)) for match in matches]
        elif wal:
            pass
        elif listing.is_directory or backups.is_glob(pattern.path):
            text = "no backup was found in this directory" if listing.is_directory else "no backup matches this pattern"
            problem = problem or Unknown(code="absent", unknown=text)
        elif problem is None:
            unlisted.append(Candidate(location=pattern))  # reading it gives the exact reason
        if problem:
            problems.append(SnapshotEvidence(path=pattern.path, host=pattern.host, db=problem))
    if len(named) > MAX_NAMED:
        named, listed = [], [*named, *listed]
    return Supplied(snapshots=[*reader.read([*named, *unlisted]), *wals, *problems], listed=listed)


def _wal_without_db(directory: Location, reader: BackupReader) -> SnapshotEvidence | None:
    """Return the evidence for a WAL directory, or for a data dir that has lost its db."""
    with contextlib.suppress(RequorumError, OSError):  # the listing reports a failure
        member = layouts.find(reader.files.host(directory.host), Path(directory.path))
        if member and member.wal_dir and not member.db:
            wal_dir = str(member.wal_dir)
            return SnapshotEvidence(path=directory.path, host=directory.host, db=candidates.ONLY_WAL, wal_dir=wal_dir)
    return None


def read_best(listed: Sequence[Candidate], disks: Disks, reader: BackupReader) -> list[SnapshotEvidence]:
    """Read the best of the listed backups. If all belong to other clusters, read the newest, so that it is reported."""
    if disks.live and not reader.in_full:
        # A quick survey compares no records, so it would take an abandoned timeline for writes that the cluster lost.
        listed = [*filter(disks.predate, listed)] or listed
    verifiable = all(reader.files.host(host).has_python for host in {candidate.location.host for candidate in listed})
    spares = 0 if verifiable or disks.live else SPARES
    best = shortlist.read_best(listed, disks, reader.read, reader.release, spares=spares)
    return best or reader.read(sorted(listed, key=lambda candidate: candidate.taken)[-1:])
