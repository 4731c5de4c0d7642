"""Date snapshots and order them in time.

etcd stores no time, so a date is only a hint. Revisions give the order only within one timeline, because a restore can
set them back.
"""

import contextlib
import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from requorum.survey.evidence.identity import progress_of
from requorum.survey.evidence.model import DbEvidence, SnapshotEvidence, SnapshotTimeline
from requorum.survey.evidence.stores import is_in_backup

_DATE = re.compile(r"(?<!\d)(20\d\d)[-_.]?(\d\d)[-_.]?(\d\d)(?:[-_T ]?(\d\d)[-_:.]?(\d\d)(?:[-_:.]?(\d\d))?)?(?!\d)")
_UNIX_TIME = re.compile(r"-([12]\d{9})(?:\.[a-z.]+)?$")
_RUN_ID = re.compile(r"\d{8}-\d{6}-[0-9a-f]{4}")
"""The name of a run's directory. It does not date the files, because a resume or rollback can come weeks later."""
_TIME_ZONE_SECONDS = 2 * 86400
"""How far the date in a name can be from the file's time. A name has no time zone, and often no time of day."""
CLEAR_SECONDS = 3600
"""How far apart two dates must be to count as a hint. Copying a set of files gives them close dates in any order."""

CompareRecords = Callable[[SnapshotEvidence, SnapshotEvidence], tuple[int, bool]]
"""A function that returns the last revision that two snapshots are known to share, and whether their records differ."""


def db_of(snapshot: SnapshotEvidence) -> DbEvidence:
    """Return the db of a snapshot that is known to be readable."""
    assert snapshot.readable_db
    return snapshot.readable_db


def date_of(snapshot: SnapshotEvidence) -> datetime | None:
    """Return the likely time at which a readable snapshot was taken."""
    return taken_at(snapshot.path, db_of(snapshot).modified)


def by_revision(snapshots: Sequence[SnapshotEvidence]) -> list[SnapshotEvidence]:
    """Return the sound snapshots, highest revision first."""
    sound = [snapshot for snapshot in snapshots if snapshot.sound_db]
    return sorted(sound, key=lambda snapshot: (db_of(snapshot).revision, db_of(snapshot).modified), reverse=True)


def is_newer(snapshot: SnapshotEvidence, other: SnapshotEvidence, seconds: int = CLEAR_SECONDS) -> bool:
    """Return whether ``snapshot`` is dated at least ``seconds`` after ``other``.

    Any difference is enough for stored backups and for files found on hosts, because no copy has changed their dates.
    """
    # A writer's clock can be wrong. Within a recorded timeline the counters give the order, as they do for ``latest``.
    if _recorded_timeline(snapshot) and _recorded_timeline(snapshot) == _recorded_timeline(other):
        earlier, later = sorted((db_of(snapshot), db_of(other)), key=lambda db: db.consistent_index)
        if counters_continue(later, earlier):
            return db_of(snapshot).consistent_index > db_of(other).consistent_index
    own_date, other_date = date_of(snapshot), date_of(other)
    margin = 1 if all(_has_exact_date(file) for file in (snapshot, other)) else seconds
    return bool(own_date and other_date and (own_date - other_date).total_seconds() >= margin)


def _recorded_timeline(file: SnapshotEvidence) -> str:
    return file.packing.timeline if file.packing else ""


def _has_exact_date(file: SnapshotEvidence) -> bool:
    return bool(file.found and file.host) or file.data_origin == "stored-backup" or is_in_backup(file.path)


def was_restored_since(db: DbEvidence, other: DbEvidence) -> bool:
    """Return whether ``db`` shows a restore that ``other`` does not show.

    An entry adds at most one revision, so the revision's lead over the index never grows within one incarnation. A
    restore keeps the revision and restarts the index.
    """
    return db.revision - db.consistent_index > max(other.revision - other.consistent_index, 1)


def replaces(later: SnapshotEvidence, earlier: SnapshotEvidence) -> bool:
    """Return whether the timeline of ``later`` has probably replaced that of ``earlier``, given that the two differ.

    Copying a file changes its date, so a sign of a restore counts for more. Entries without writes erase that sign.
    """
    if was_restored_since(db_of(earlier), db_of(later)):
        return False
    return was_restored_since(db_of(later), db_of(earlier)) or is_newer(later, earlier)


def group(ordered: Sequence[SnapshotEvidence], compare: CompareRecords) -> list[SnapshotTimeline]:
    """Group snapshots, given highest revision first. Each joins the first timeline that continues it."""
    groups: list[list[SnapshotEvidence]] = []
    shared: dict[str, int] = {}
    for snapshot in ordered:
        forks = {}
        for members in groups:
            revision, differ = compare(snapshot, members[0])
            if not differ and (revision >= db_of(snapshot).revision or _may_continue(members[0], snapshot)):
                members.append(snapshot)
                break
            forks[members[0].name] = revision
        else:
            groups.append([snapshot])
            for other, revision in forks.items():
                for name in (other, snapshot.name):
                    shared[name] = min(shared.get(name, revision), revision)
    return [
        SnapshotTimeline(
            snapshots=tuple(snapshot.name for snapshot in members), shared_revision=shared.get(members[0].name, 0)
        )
        for members in groups
    ]


def _may_continue(higher: SnapshotEvidence, lower: SnapshotEvidence) -> bool:
    """Return whether the members, counters and dates of two snapshots are consistent with one incarnation.

    This decides if compaction has removed the records that would show a difference.
    """
    return counters_continue(db_of(higher), db_of(lower)) and not is_newer(lower, higher)


def counters_continue(higher: DbEvidence, lower: DbEvidence) -> bool:
    """Return whether the members and counters of two dbs are consistent with one incarnation."""
    later, earlier = progress_of(higher), progress_of(lower)
    later = later._replace(applied=later.applied + 1)  # etcd can save an index one entry early (etcd#13766)
    return (
        bool({peer.id for peer in higher.peers} & {peer.id for peer in lower.peers})
        and earlier.may_precede(later)
        and later.revision - earlier.revision <= later.applied - earlier.applied
    )


def taken_at(path: str, modified: str) -> datetime | None:
    """Return the likely time of a backup, or None if it is unknown.

    This is the file's time, ``modified``. Copying a file resets that time, so a date in the name of the file or its
    directory takes precedence if it is clearly earlier.
    """
    file_time, named = parse_time(modified), named_time(path)
    if named and is_in_backup(path):  # a backup's ID has the exact time in UTC
        return named
    if named and (file_time is None or (file_time - named).total_seconds() > _TIME_ZONE_SECONDS):
        return named
    return file_time


def named_time(path: str) -> datetime | None:
    """Return the time in the name of a file or, failing that, of its directory."""
    *_, directory, name = f"/{path}".split("/")
    if match := _UNIX_TIME.search(name):
        return datetime.fromtimestamp(int(match[1]), UTC)
    return parse_time(name) or (None if _RUN_ID.fullmatch(directory) else parse_time(directory))


def parse_time(text: str) -> datetime | None:
    """Return the first valid date in ``text``, with its time of day if there is one, in UTC."""
    for match in _DATE.finditer(text):
        year, month, day, hour, minute, second = (int(part or 0) for part in match.groups())
        with contextlib.suppress(ValueError):
            return datetime(year, month, day, hour, minute, second, tzinfo=UTC)
    return None
