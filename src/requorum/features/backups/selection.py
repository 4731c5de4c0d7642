"""Group the copies of each backup, and find the one that an operator names by its ID."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from requorum.base.errors import UsageError
from requorum.base.serialization.times import timestamp
from requorum.features.backups.catalog import StoredBackup
from requorum.reports.backup_manifest import Manifest
from requorum.survey.evidence.backup_ids import matches

CLOCK_TOLERANCE = 3600.0
"""The seconds by which a writer and a store may differ and still agree. It includes the time that an upload takes."""
SKEW = 120.0
"""The seconds by which two clocks, or two backups that were taken together, may be out of order."""
LIST_HINT = "run `requorum backup list` to see the backups"


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """A backup with a readable manifest, and its copies: first the verified ones, and last the damaged ones.

    ``taken`` is a Unix time by the writer's clock, and ``stored`` by the clock of the store that agrees best with it.
    """

    manifest: Manifest
    copies: tuple[StoredBackup, ...]
    taken: float
    stored: float

    @property
    def id(self) -> str:
        """The backup's ID."""
        return self.manifest.id

    @property
    def usable(self) -> bool:
        """Whether a copy has no known problem."""
        return not self.copies[0].problem

    @property
    def date(self) -> float:
        """The earlier of its two times, so that neither a fast clock nor a copy makes it look new."""
        return min(self.taken, self.stored)

    @property
    def time_confirmed(self) -> bool:
        """Whether a store received the backup at about the time that its writer gives."""
        return abs(self.stored - self.taken) <= CLOCK_TOLERANCE

    @property
    def reset(self) -> float:
        """The Unix time at which the cluster was last replaced on purpose, or minus infinity."""
        return timestamp(self.manifest.reset_time) if self.manifest.reset_time else -math.inf

    def replaces(self, other: "Backup") -> bool:
        """Return whether the cluster was replaced on purpose between ``other`` and this backup."""
        return max(other.taken, other.reset) < self.reset


def by_name(copies: Sequence[StoredBackup], name: str) -> tuple[StoredBackup, ...]:
    """Return the copies of the backup that ``name`` selects, best first. Raises UsageError unless there is one.

    ``name`` is an ID, or a unique prefix of an ID or of its random suffix.
    """
    found = [copy for copy in copies if matches(copy.entry.id, name)]
    ids = {copy.entry.id for copy in found}
    if len(ids) != 1:
        raise UsageError(
            f"{name!r} matches {len(ids)} backups" if ids else f"no backup matches {name!r}", hint=LIST_HINT
        )
    return tuple(sorted(found, key=_rank))


def taken_together(a: Backup, b: Backup) -> bool:
    """Return whether two backups are so close in time and revision that their order means nothing."""
    low, high = sorted((a.manifest.revision, b.manifest.revision))
    return abs(a.taken - b.taken) <= SKEW and (high - low) * 100 <= min(high, 100_000)


def _rank(copy: StoredBackup) -> tuple[bool, ...]:
    return copy.manifest is None, bool(copy.problem), copy.verified is None


def group(copies: Iterable[StoredBackup]) -> list[Backup]:
    """Group the copies from any stores into backups. Copies without a manifest are left out."""
    groups: dict[tuple[str, str], tuple[Manifest, list[StoredBackup]]] = {}
    for copy in sorted(copies, key=_rank):
        if copy.manifest:
            key = copy.entry.id, copy.manifest.snapshot.plain_sha256
            groups.setdefault(key, (copy.manifest, []))[1].append(copy)
    backups = []
    for manifest, same in groups.values():
        taken = timestamp(manifest.time)
        delay = min((copy.entry.arrival - taken for copy in same), key=abs)
        backups.append(Backup(manifest=manifest, copies=tuple(same), taken=taken, stored=taken + delay))
    return backups
