"""Find the point of the WAL archive that ``latest`` or a time stands for. Every command uses the same rule."""

from collections.abc import Sequence
from dataclasses import dataclass

from requorum.features.backups.reading import stored
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import points
from requorum.survey.evidence.cluster_identity import parse_id


@dataclass(frozen=True, slots=True)
class Chosen:
    """The entries up to ``index``, replayed onto the stored ``backup``.

    ``hole`` describes the missing objects that keep it from being later.
    """

    backup: str
    index: int
    hole: str = ""


def end_after(listed: StoredBackups, path: str) -> Chosen | None:
    """Return the end of the entries after a backup, or None if the archive does not continue it."""
    end = listed.archive_end(path)
    return Chosen(path, end[0], hole=end[1]) if end else None


def from_first_base(listed: StoredBackups, chosen: Chosen, since: float) -> Chosen:
    """Extend ``chosen`` back to the first backup of its period, if that period began after a Unix time."""
    for period in listed.history.periods(listed.backups):
        bases = [stored.path_of(base) for base in period.bases]
        if chosen.backup in bases and since < period.since:
            return end_after(listed, bases[0]) or chosen
    return chosen


def at_time(listed: StoredBackups, backups: Sequence[Backup], time: float) -> points.Point | None:
    """Return the last of ``backups``, or of the shipments after them, before a Unix time. Raises RequorumError."""
    history = listed.history
    accepted = {backup.manifest.cluster_id for backup in backups if not history.is_given_up(backup)}
    given_up = {parse_id(backup.manifest.cluster_id) for backup in backups} - {*map(parse_id, accepted)}
    return points.at_time(history.periods(backups), backups, time, listed.stores.headers, given_up)


def around_revision(listed: StoredBackups, backups: Sequence[Backup], revision: int) -> Chosen | None:
    """Return the last backup before a revision, and enough entries to get past it."""
    is_newest = all(backup.manifest.revision < revision for backup in backups)
    for period in reversed(listed.history.periods(backups)):
        bases = [base for base in period.bases if base.manifest.revision <= revision]
        if bases and (revision <= period.span.revision or is_newest):  # the last entries may be past the last sample
            return Chosen(stored.path_of(bases[-1]), points.past_revision(period.span, revision))
        is_newest = False
    return None


def coverage(listed: StoredBackups) -> str:
    """Say which times the archive can restore, or return "" if there is none."""
    periods = listed.history.periods(listed.backups)
    return points.describe(periods) if periods else ""
