"""Find the last revision that a snapshot shares with a cluster, running or not. Only hashes leave their hosts."""

import secrets
from collections.abc import Collection

from requorum.datafiles.files import DataFiles
from requorum.errors import RequorumError
from requorum.evidence.lineage import Lineage
from requorum.evidence.model import SnapshotEvidence, Survey
from requorum.hosts.system import commands
from requorum.survey.compare.pairwise import DbFile, LiveDb
from requorum.survey.readers import data_dir


def trace(survey: Survey, snapshot: SnapshotEvidence, trusted: Collection[str], files: DataFiles) -> Lineage:
    """Compare a snapshot with the most advanced member that is serving or whose db is ``trusted``.

    A serving member is compared by key names and revisions, and a stopped one by values too.
    """
    db = snapshot.readable_db
    if db is None:
        return Lineage()
    for reached, member in sorted(_candidates(survey, trusted, files), key=lambda pair: -pair[0]):
        revision, key = min(reached, db.revision), secrets.token_hex(32)
        try:
            hashes, complete = member.hash_keys(revision, key)
            reader = files.open(snapshot.host, db.path)
            match = reader.call(data_dir.match_surviving, db.path, revision, key, hashes, whole=complete)
        except (RequorumError, commands.ProgramError, OSError):
            continue
        if match is not None:
            differs = bool(match.missing or match.only_in_older)
            return Lineage(
                shared=revision if complete and not differs else max(match.revision, 1),
                diverged=differs and db.compact_revision <= revision,  # otherwise compaction explains the difference
            )
    return Lineage()


def _candidates(survey: Survey, trusted: Collection[str], files: DataFiles) -> list[tuple[int, DbFile | LiveDb]]:
    """Return the members that can be compared, each with its revision."""
    candidates: list[tuple[int, DbFile | LiveDb]] = []
    for member in survey.members:
        host = files.host(member.host)
        if member.status and member.status.leader:
            candidates.append((member.status.revision, LiveDb(member.name, host, member)))
        elif member.name in trusted and (db := member.sound_db):
            candidates.append((db.revision, DbFile(member.name, host, db)))
    return candidates
