"""Infer what no timeline record says, as in a store that an earlier release wrote.

No single witness is trusted. A writer's clock can be wrong, a copied store has new modification times, and revisions
start again when a cluster is wiped or restored.
"""

import bisect
import functools
import itertools
import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cached_property

from requorum.features.backups.archive.layout import Period, Series, Span
from requorum.features.backups.selection import SKEW, Backup, taken_together
from requorum.features.backups.timelines.lineage import Lineage
from requorum.survey.evidence.backup_ids import id_time
from requorum.survey.evidence.cluster_identity import Progress, parse_id


@dataclass(frozen=True)
class Shipped:
    """A series of the archive, with its spans in order, and its base if that manifest was read."""

    series: Series
    spans: tuple[Span, ...]
    base: Backup | None
    timeline: str

    @cached_property
    def first_stored(self) -> float:
        """When the store received its oldest object."""
        return min(span.first_stored for span in self.spans)

    @cached_property
    def since(self) -> float:
        """The time of its oldest shipment."""
        return min(min(it.since or it.modified, it.modified) for span in self.spans for it in span.pieces)

    @cached_property
    def until(self) -> float:
        """The time of its last shipment."""
        return max(span.until for span in self.spans)


def newest_first(backups: Sequence[Backup], lineage: Lineage, now: float) -> list[Backup]:
    """Order backups by their recorded timelines, within one by their counters, and otherwise by their dates."""
    chains = [(lineage.timeline_of(chain[0]), chain) for chain in _chains(backups, lineage, now)]
    ordered = []
    while chains:
        leading = [chain for name, chain in chains if not any(lineage.outranks(other, name) for other, _ in chains)]
        leading = leading or [chain for _, chain in chains]  # the records contradict each other
        while all(leading):
            ordered.append(functools.reduce(lambda a, b: b if _is_newer(b[-1], a[-1], now) else a, leading).pop())
        chains = [(name, chain) for name, chain in chains if chain]
    return ordered


def allow_for_unrecorded_rollbacks(lineage: Lineage, backups: Sequence[Backup], shipped: Sequence[Shipped]) -> None:
    """Drop a record's claim to follow a timeline that was backed up after its own had ended.

    An earlier release rolls a run back without a record.
    """
    placed = [(lineage.timeline_of(backup), backup) for backup in backups]
    for name, event in [*lineage.began.items()]:
        times = [backup.date for timeline, backup in placed if timeline == name]
        ended = max([event.date, *times, *(item.until for item in shipped if item.timeline == name)])
        for timeline, backup in placed:
            is_later = not backup.manifest.timeline and backup.id not in event.earlier and backup.date > ended
            if is_later and timeline in event.follows and not lineage.is_given_up(timeline):
                lineage.forget_order(name, timeline)


def ended_by(
    time: float, backups: Sequence[Backup], periods: Sequence[Period], rolled_back: Collection[int], *, resumed: bool
) -> set[str]:
    """Return the IDs of the clusters that were given up by a Unix time. ``resumed`` is set if an archive covers it.

    A cluster that was rolled back counts only until it was last seen, because a late record does not date the rollback.
    Another cluster's archive that goes on afterward also shows a rollback.
    """
    known = {it.manifest.cluster_id for it in (*backups, *(base for period in periods for base in period.bases))}
    running = {it.manifest.cluster_id for it in backups if it.taken > time}
    running |= {period.span.series.cluster_id for period in periods if period.until + 1 > time}
    return {name for name in known - running if resumed or parse_id(name) in rolled_back}


def was_reset_since(backup: Backup, others: Sequence[Backup]) -> bool:
    """Return whether a later backup shows that the cluster went back past ``backup`` on purpose."""
    lower = (other for other in others if other.manifest.revision < backup.manifest.revision)
    return any(other.replaces(backup) and other.manifest.same_cluster(backup.manifest) for other in lower)


def before_series(series: Series, backups: Sequence[Backup]) -> list[Backup]:
    """Return the backups with a series' cluster ID that are dated before its base."""
    return [backup for backup in backups if backup.manifest.cluster_id == series.cluster_id and backup.id < series.base]


def series_with(backup: Backup, timeline: str, shipped: Sequence[Shipped]) -> list[Shipped]:
    """Return the series that have the same raft log as a backup on ``timeline``.

    Archivers that start together each begin a series. So does one of an earlier release that finds a wiped cluster.
    """
    own = [item for item in shipped if item.series.base == backup.id]
    # A timeline can have another name in each store. A series under such a name counts if it outlasted the backup.
    names = {copy.manifest.timeline for copy in backup.copies if copy.manifest}
    same = [it for it in shipped if it.timeline == timeline or (it.timeline in names and it.until >= backup.date)]
    same = [item for item in same if item.series.base != backup.id]
    others = [item for item in same if _began_before(item, backup) and not _passed_earlier(item, backup)]
    reaching = [item for item in (*own, *others) if item.spans[0].first <= backup.manifest.index + 1]
    checked = bool(backup.manifest.timeline)
    return own + [item for item in others if not any(_ended_before(item, later, checked) for later in reaching)]


def without_ended(shipped: Sequence[Shipped]) -> list[Shipped]:
    """Drop each series that ended before another began, and so may be of an earlier raft log."""
    return [item for item in shipped if not any(_ended_before(item, later, False) for later in shipped)] or [*shipped]


def _began_before(item: Shipped, backup: Backup) -> bool:
    base = item.base
    if base and not _counters(base).may_precede(_counters(backup)):
        return False
    if backup.manifest.timeline and (base is None or base.manifest.timeline):
        return True  # its writer compared the cluster with the store
    began = min(id_time(item.series.base), item.first_stored)
    return began <= max(backup.taken, backup.stored) + SKEW and not (base and base.replaces(backup))


def _passed_earlier(item: Shipped, backup: Backup) -> bool:
    """A cluster that was wiped keeps its ID. Entries that were stored before a backup began cannot follow it."""
    if item.base and item.base.reset < backup.reset and item.until <= backup.reset and not backup.manifest.timeline:
        return True
    later = (piece for span in item.spans for piece in span.pieces if piece.last > backup.manifest.index)
    first = next(later, None)
    return first is not None and max(first.modified, first.until) + SKEW < backup.date


def _ended_before(item: Shipped, later: Shipped, needs_both_clocks: bool) -> bool:
    """Return whether ``later`` may have begun because the cluster had diverged from ``item``."""
    was_compared = later.base and later.base.manifest.timeline  # its writer would have recorded a divergence
    if later is item or (was_compared and (item.base is None or item.base.manifest.timeline)):
        return False
    by_store = item.spans[-1].end.modified < later.first_stored
    return item.until <= later.since if by_store else item.until < later.since and not needs_both_clocks


def doubts(ordered: Sequence[Backup], same_cluster: Callable[[Backup, Backup], bool]) -> list[str]:
    """Return a warning for each reason why ``latest`` may not be the backup that the operator wants."""
    usable = [backup for backup in ordered if backup.usable]
    if not usable:
        return []
    latest, warnings = usable[0], []
    if ordered[0] is not latest:
        warnings.append(f"the newest backup, {ordered[0].id}, is damaged, so latest is {latest.id}")
    if other := next((b for b in usable if not same_cluster(b, latest)), None):
        warnings.append(f"latest is {latest.id}, but {other.id} is of a different cluster with the same name")
    ours = [backup for backup in usable if same_cluster(backup, latest)]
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


def _unrecorded_resets(backups: Sequence[Backup], lineage: Lineage) -> dict[str, list[float]]:
    """Return the times at which the cluster was replaced within what the records take for one timeline."""
    times: dict[str, set[float]] = {}
    with_earlier_release = {lineage.timeline_of(backup) for backup in backups if not backup.manifest.timeline}
    for backup in backups:
        timeline = lineage.timeline_of(backup)
        resets = times.setdefault(timeline, set())
        # Writers that take the first backups after a run or a rollback each give their own time for the same reset.
        event = lineage.began.get(timeline)
        is_recorded = event and (event.record.run or timeline not in with_earlier_release)
        resets.add(-math.inf if is_recorded and backup.manifest.timeline else backup.reset)
    return {timeline: sorted(resets)[1:] for timeline, resets in times.items()}


def _counters(backup: Backup) -> Progress:
    return Progress(backup.manifest.revision, backup.manifest.index, backup.manifest.term)


def _chains(backups: Sequence[Backup], lineage: Lineage, now: float) -> list[list[Backup]]:
    """Split backups into lists, oldest first, in which the cluster is the same and no counter ever decreases."""

    def position(backup: Backup) -> tuple[float, ...]:
        return *_counters(backup), backup.taken <= now + SKEW

    resets = _unrecorded_resets(backups, lineage)
    clusters: dict[tuple[str, str, int], list[list[Backup]]] = {}
    for backup in sorted(backups, key=lambda backup: (backup.taken, backup.stored, backup.id)):
        timeline = lineage.timeline_of(backup)
        era = bisect.bisect(resets[timeline], max(backup.taken, backup.reset))
        chains = clusters.setdefault((timeline, backup.manifest.kubernetes_uid, era), [])
        for chain in reversed(chains):
            at = bisect.bisect(chain, position(backup), key=position)
            around = map(_counters, [*chain[max(at - 1, 0) : at], backup, *chain[at : at + 1]])
            if all(earlier.may_precede(later) for earlier, later in itertools.pairwise(around)):
                chain.insert(at, backup)
                break
        else:
            chains.append([backup])
    return [chain for chains in clusters.values() for chain in chains]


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
