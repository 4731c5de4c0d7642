"""Put backups in order, and find the one that an operator names.

No single witness is trusted. A writer's clock can be wrong, a copied store has new modification times, and revisions
start again when a cluster is wiped or restored.
"""

import bisect
import functools
import itertools
import math
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from requorum.backups import catalog
from requorum.backups.catalog import StoredBackup
from requorum.backups.identity import Progress
from requorum.backups.manifest import Manifest, timestamp
from requorum.errors import NoSource, UsageError

LATEST = "latest"
CLOCK_TOLERANCE = 3600.0
"""The seconds by which a writer and a store may differ and still agree. It includes the time that an upload takes."""
SKEW = 120.0
"""The seconds by which two clocks, or two backups that were taken together, may be out of order."""
_RECENT = 5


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


def newest_first(copies: Iterable[StoredBackup], now: float | None = None) -> list[Backup]:
    """Group the copies from any stores into backups, newest first. Copies without a manifest are left out."""
    now = time.time() if now is None else now
    timelines = _timelines(_group(copies), now)
    ordered = []
    while timelines:
        newest = functools.reduce(lambda a, b: b if _is_newer(b[-1], a[-1], now) else a, timelines)
        ordered.append(newest.pop())
        timelines = [timeline for timeline in timelines if timeline]
    return ordered


def load_recent(listed: Sequence[catalog.Entry]) -> list[Backup]:
    """Load a listing's last few backups by their own dates and by the store's, newest first. Raises StoreError."""
    by_id = [entry for entry in listed if entry.complete]
    by_arrival = sorted(by_id, key=lambda entry: -entry.arrival)
    entries = {entry.id: entry for entry in (*by_id[:_RECENT], *by_arrival[:_RECENT])}
    return newest_first(catalog.load_all(list(entries.values())))


def resolve(copies: Sequence[StoredBackup], name: str) -> tuple[StoredBackup, ...]:
    """Return the copies of the backup that ``name`` selects, best first. Only ``latest`` skips damaged backups.

    ``name`` is ``latest``, an ID, or a unique prefix of an ID or of its random suffix. Raises NoSource if there is no
    latest backup, and UsageError if any other name does not select exactly one.
    """
    hint = "run `requorum backup list` to see the backups"
    if name == LATEST:
        for backup in newest_first(copies):
            if backup.usable:
                return backup.copies
        raise NoSource("no usable backup was found", hint=hint)
    found = [copy for copy in copies if matches(copy.entry.id, name)]
    ids = {copy.entry.id for copy in found}
    if len(ids) != 1:
        raise UsageError(f"{name!r} matches {len(ids)} backups" if ids else f"no backup matches {name!r}", hint=hint)
    return tuple(sorted(found, key=_rank))


def matches(backup_id: str, name: str) -> bool:
    """Return whether ``name`` is the start of an ID, or of its random suffix."""
    return bool(name) and (backup_id.startswith(name) or backup_id.partition("-")[2].startswith(name))


def doubts(ordered: Sequence[Backup]) -> list[str]:
    """Return a warning for each reason why ``latest`` may not be the backup that the operator wants."""
    usable = [backup for backup in ordered if backup.usable]
    if not usable:
        return []
    latest, warnings = usable[0], []
    if ordered[0] is not latest:
        warnings.append(f"the newest backup, {ordered[0].id}, is damaged, so latest is {latest.id}")
    if other := next((b for b in usable if not b.manifest.same_cluster(latest.manifest)), None):
        warnings.append(f"latest is {latest.id}, but {other.id} is of a different cluster with the same name")
    ours = [backup for backup in usable if backup.manifest.same_cluster(latest.manifest)]
    dated = max(ours, key=lambda backup: backup.taken)
    # A run gives the cluster a new ID. A wipe keeps the ID, and may have been an accident.
    kept = [
        item for item in ours if item.manifest.cluster_id == latest.manifest.cluster_id or not latest.replaces(item)
    ]
    highest = max(kept, key=lambda backup: backup.manifest.revision)
    for rival, claim in ((dated, "a later date"), (highest, "a higher revision")):
        if rival.manifest.revision != latest.manifest.revision and not taken_together(rival, latest):
            warnings.append(
                f"latest is {latest.id} (revision {latest.manifest.revision}), but {rival.id} (revision "
                f"{rival.manifest.revision}) has {claim}: a clock was wrong, or the cluster was wiped or restored"
            )
    return warnings


def taken_together(a: Backup, b: Backup) -> bool:
    """Return whether two backups are so close in time and revision that their order means nothing."""
    low, high = sorted((a.manifest.revision, b.manifest.revision))
    return abs(a.taken - b.taken) <= SKEW and (high - low) * 100 <= min(high, 100_000)


def _rank(copy: StoredBackup) -> tuple[bool, ...]:
    return copy.manifest is None, bool(copy.problem), copy.verified is None


def _group(copies: Iterable[StoredBackup]) -> list[Backup]:
    groups: dict[tuple[str, str], tuple[Manifest, list[StoredBackup]]] = {}
    for copy in sorted(copies, key=_rank):
        if copy.manifest:
            key = copy.entry.id, copy.manifest.snapshot.plain_sha256
            groups.setdefault(key, (copy.manifest, []))[1].append(copy)
    backups = []
    for manifest, group in groups.values():
        taken = timestamp(manifest.time)
        delay = min((copy.entry.arrival - taken for copy in group), key=abs)
        backups.append(Backup(manifest=manifest, copies=tuple(group), taken=taken, stored=taken + delay))
    return backups


def _counters(backup: Backup) -> Progress:
    return Progress(backup.manifest.revision, backup.manifest.index, backup.manifest.term)


def _timelines(backups: Sequence[Backup], now: float) -> list[list[Backup]]:
    """Split backups into lists, oldest first, in which the cluster is the same and no counter ever decreases."""

    def position(backup: Backup) -> tuple[float, ...]:
        return *_counters(backup), backup.taken <= now + SKEW

    resets = sorted({backup.reset for backup in backups})
    clusters: dict[tuple[str, str, int], list[list[Backup]]] = {}
    for backup in sorted(backups, key=lambda backup: (backup.taken, backup.stored, backup.id)):
        era = bisect.bisect(resets, max(backup.taken, backup.reset))
        timelines = clusters.setdefault((backup.manifest.cluster_id, backup.manifest.kubernetes_uid, era), [])
        for timeline in reversed(timelines):
            at = bisect.bisect(timeline, position(backup), key=position)
            around = map(_counters, [*timeline[max(at - 1, 0) : at], backup, *timeline[at : at + 1]])
            if all(earlier.may_precede(later) for earlier, later in itertools.pairwise(around)):
                timeline.insert(at, backup)
                break
        else:
            timelines.append([backup])
    return [timeline for timelines in clusters.values() for timeline in timelines]


def _is_newer(a: Backup, b: Backup, now: float) -> bool:
    """Compare backups of different timelines. Their dates decide, unless other evidence contradicts them."""
    early, late = sorted((a, b), key=lambda backup: (backup.taken, backup.stored, backup.id))
    by_store = early.stored > late.stored
    by_revision = early.manifest.same_cluster(late.manifest) and early.manifest.revision > late.manifest.revision
    postdated = late.taken > late.stored + SKEW and early.taken <= early.stored + SKEW
    in_future = late.taken > now + SKEW >= early.taken
    swapped = (
        (by_store and early.time_confirmed and postdated)
        or (by_revision and (postdated or in_future))
        or (by_revision and by_store and late.time_confirmed and not early.time_confirmed)
    )
    return a is (early if swapped and not late.replaces(early) else late)
