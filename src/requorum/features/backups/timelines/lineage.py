"""Combine timeline records, and say which timeline a backup is on and which of two timelines counts for more.

Invariants:
- A timeline that was rolled back, or that a wipe began, replaces no other.
- Within one store, the answers need no clock. Dates only place what was stored without knowledge of a record.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import records
from requorum.features.backups.timelines.records import Record, StoredRecord

_WITH_DATA = ("restore", "rebuild")
"""The causes with which a timeline takes over its parent's data."""


@dataclass(frozen=True, slots=True)
class Event:
    """The combined records of how one timeline began, or was rolled back."""

    record: Record
    date: float
    follows: frozenset[str]
    earlier: frozenset[str]


class Lineage:
    """The recorded timelines. ``began`` is ordered, oldest first."""

    def __init__(self, stored: Sequence[StoredRecord]) -> None:
        began = _combine(it for it in stored if it.record.cause != "rollback")
        self.rolled_back = _combine(it for it in stored if it.record.cause == "rollback")
        self._wipes = {name for name, event in began.items() if event.record.cause == "wipe"}
        # A record names only the timelines at its own addresses, and so not those that a move to them has replaced.
        kept = {name: event.follows for name, event in began.items() if not self.is_given_up(name)}
        began = {name: replace(it, follows=_closure(it.follows, kept) - {name}) for name, it in began.items()}
        self.began = dict(sorted(began.items(), key=lambda item: (len(item[1].follows), item[1].date)))
        self._resets: dict[str, list[Event]] = {}
        for name, event in reversed(self.began.items()):
            if name != event.record.cluster_id:
                self._resets.setdefault(event.record.cluster_id, []).append(event)

    def is_given_up(self, timeline: str) -> bool:
        """Return whether a timeline was rolled back, or began with a wipe."""
        return timeline in self.rolled_back or timeline in self._wipes

    def successors(self, timeline: str) -> list[Event]:
        """Return the timelines that replace one, oldest first."""
        return [it for name, it in self.began.items() if timeline in it.follows and not self.is_given_up(name)]

    def outranks(self, timeline: str, other: str) -> bool:
        """Return whether the records show that the data of ``timeline`` is to be used before that of ``other``."""
        if self.is_given_up(timeline) != self.is_given_up(other):
            return self.is_given_up(other)
        if (timeline in self._wipes) != (other in self._wipes):
            return other in self._wipes
        return timeline in self.began and other in self.began[timeline].follows

    @property
    def heads(self) -> list[str]:
        """The timelines that were neither given up nor replaced."""
        replaced = {name for it, event in self.began.items() if not self.is_given_up(it) for name in event.follows}
        return [name for name in self.began if name not in replaced and not self.is_given_up(name)]

    def ancestry(self, timeline: str) -> list[Record]:
        """Return the records of the runs through which a timeline got its data, latest first."""
        found: dict[str, Record] = {}
        while timeline not in found and (event := self.began.get(timeline)) and event.record.cause in _WITH_DATA:
            found[timeline], timeline = event.record, event.record.parent
        return [*found.values()]

    def descends_from(self, timeline: str, other: str) -> bool:
        """Return whether a timeline got its data from ``other``, through any number of runs."""
        return any(record.parent == other for record in self.ancestry(timeline))

    def origin(self, timeline: str, *, across_wipes: bool = False) -> str:
        """Return the first timeline that a timeline's data comes from. ``across_wipes`` goes on past a new cluster."""
        seen = set()
        while timeline not in seen and (event := self.began.get(timeline)):
            seen.add(timeline)
            if event.record.cause in _WITH_DATA or (across_wipes and event.record.in_place):
                # A writer that had not read the restored backup names no parent, or the ID of a wiped cluster.
                followed = [name for name in self.began if name in event.follows and not self.is_given_up(name)]
                # `--make-current` also puts a timeline after its own copies.
                followed = [name for name in followed if not self.descends_from(name, timeline)]
                followed = [name for name in followed if not self._leads_nowhere(name)]
                parent = event.record.parent
                if not followed and (not parent or (parent in self.began and self._leads_nowhere(parent))):
                    followed = sorted(event.follows - self.began.keys())  # the first timeline may have no record
                is_known = (parent in self.began and not self._leads_nowhere(parent)) or not followed
                timeline = (parent or timeline) if is_known else followed[-1]
        return timeline

    def _leads_nowhere(self, timeline: str) -> bool:
        """Return whether a run was recorded late, in a store that lacks the backup that it restored."""
        event = self.began[timeline]
        return event.record.cause in _WITH_DATA and not (event.record.parent or event.follows)

    def forget_order(self, timeline: str, earlier: str) -> None:
        """Drop the claim that ``timeline`` follows ``earlier``."""
        self.began[timeline] = replace(self.began[timeline], follows=self.began[timeline].follows - {earlier})

    @property
    def undecided(self) -> list[Record]:
        """The wipes after which nobody has restored the cluster, accepted it, or brought its data back."""
        return [it.record for name, it in self.began.items() if name in self._wipes and not self._is_decided(it)]

    def _is_decided(self, wipe: Event) -> bool:
        record = wipe.record
        # A writer that cannot read a run's journal takes the cluster that a rollback brings back for a wiped one.
        if {record.timeline, record.parent} & self.rolled_back.keys() or self.successors(record.timeline):
            return True
        # The operator may have accepted it in another store, which knew nothing of the wipe.
        accepted = [it for it in self._resets.get(record.cluster_id, ()) if it.record.cause == "new-cluster"]
        return any(it.record.timeline not in wipe.follows and it.date >= wipe.date for it in accepted)

    def accepted(self, cluster_id: str) -> str:
        """Return the last timeline with a cluster ID, other than a wipe's."""
        resets = (event.record for event in self._resets.get(cluster_id, ()))
        return next((record.timeline for record in resets if record.cause != "wipe"), cluster_id)

    def timeline_of(self, backup: Backup) -> str:
        """Return the timeline that a backup is on."""
        resets = self._resets.get(backup.manifest.cluster_id, ())
        return next((it.record.timeline for it in resets if self._is_after(backup, it)), backup.manifest.cluster_id)

    def _is_after(self, backup: Backup, reset: Event) -> bool:
        manifest, name = backup.manifest, reset.record.timeline
        if name == (manifest.timeline or records.name_after_reset(manifest.cluster_id, manifest.reset_time)):
            return True
        if backup.id in reset.earlier:
            return False
        if name not in self._wipes:
            return backup.date >= reset.date
        # Only an earlier release, which names no timeline, backs up a wiped cluster that nobody has accepted.
        is_accepted = bool(manifest.timeline) or backup.reset >= reset.date
        data_was_back = name in self.rolled_back and backup.id not in self.rolled_back[name].earlier
        return not is_accepted and not data_was_back and backup.stored >= reset.date

    def timeline_of_series(self, cluster_id: str, base: str, last_active: float) -> str:
        """Return the timeline of a series of shipments. Use this only if the manifest of ``base`` is not known."""
        for reset in self._resets.get(cluster_id, ()):
            if reset.record.cause != "wipe" and base not in reset.earlier and last_active >= reset.date:
                return reset.record.timeline
        return cluster_id


def _closure(names: frozenset[str], follows: Mapping[str, frozenset[str]]) -> frozenset[str]:
    """Return some timelines with all that they follow, directly or not."""
    found, new = names, names
    while new := frozenset().union(*(follows.get(name, ()) for name in new)) - found:
        found |= new
    return found


def _combine(stored: Iterable[StoredRecord]) -> dict[str, Event]:
    groups: dict[str, list[StoredRecord]] = {}
    for item in stored:
        groups.setdefault(item.record.timeline, []).append(item)
    return {name: _event(group) for name, group in groups.items()}


def _gaps(stored: StoredRecord) -> tuple[bool, ...]:
    """Return what a record lacks, worst first. Its writer may not have known the run, or had the restored backup."""
    record = stored.record
    return bool(stored.problem), not record.run, record.cause == "start", not record.fork.revision, not record.parent


def _event(group: Sequence[StoredRecord]) -> Event:
    best = min(group, key=lambda it: (*_gaps(it), it.date, it.key))
    return Event(
        best.record,
        min(it.date for it in group),
        frozenset(name for it in group for name in it.record.follows) - {best.record.timeline},
        frozenset(name for it in group for name in it.record.earlier),
    )
