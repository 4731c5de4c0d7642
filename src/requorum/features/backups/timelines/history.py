"""Read a cluster's history from its stores. Every command takes the latest state from :func:`read_history`.

The timeline records decide. :mod:`inference` fills in what they do not say.
"""

import time
from collections.abc import Collection, Iterable, Sequence

from requorum.base.errors import NoSource
from requorum.features.backups import selection
from requorum.features.backups.archive import layout
from requorum.features.backups.archive.layout import Period, Series, Span
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import StoredObject
from requorum.features.backups.timelines import inference
from requorum.features.backups.timelines.inference import Shipped
from requorum.features.backups.timelines.lineage import Lineage
from requorum.features.backups.timelines.listing import Listing
from requorum.features.backups.timelines.records import Record, StoredRecord
from requorum.survey.evidence.backup_ids import LATEST


def read_history(listings: Iterable[Listing], rolled_back: Iterable[int] = (), now: float | None = None) -> "History":
    """Return the history that some stores show together.

    ``rolled_back`` has the IDs of clusters that are known to be rolled back. A store that was away has no record yet.
    """
    listings, now = [*listings], time.time() if now is None else now
    stored = [record for listing in listings for record in listing.records]
    stored += [StoredRecord(record=Record(timeline=f"{it:x}", cause="rollback"), date=now) for it in rolled_back if it]
    copies = [copy for listing in listings for copy in listing.loaded.values()]
    spans = layout.spans_of(piece for listing in listings for piece in listing.pieces)
    return History(copies, spans, stored, now, [*dict.fromkeys(key for it in listings for key in it.unsigned)])


class History:
    """A cluster's ``backups``, latest first, the ``spans`` of its WAL archive, and how they belong together.

    ``problems`` describes the timeline records that no store has intact. ``unsigned`` has the keys of the objects that
    are left out for lack of a valid signature.
    """

    def __init__(
        self,
        copies: Sequence[StoredBackup],
        spans: Sequence[Span],
        stored: Sequence[StoredRecord],
        now: float,
        unsigned: Sequence[str] = (),
    ) -> None:
        self.unsigned, self._stored, self._now = unsigned, stored, now
        self.copies, self.spans, self.lineage = copies, spans, Lineage(stored)
        intact = {(it.record.timeline, it.record.cause) for it in stored if not it.problem}
        self.problems = [it.problem for it in stored if (it.record.timeline, it.record.cause) not in intact]
        backups = selection.group(copies)
        self._by_id = {backup.id: backup for backup in reversed(backups)}
        grouped: dict[Series, list[Span]] = {}
        for span in spans:
            grouped.setdefault(span.series, []).append(span)
        self._shipped = [self._place(series, group) for series, group in grouped.items()]
        inference.allow_for_unrecorded_rollbacks(self.lineage, backups, self._shipped)
        self.backups = inference.newest_first(backups, self.lineage, now)

    def _place(self, series: Series, spans: Sequence[Span]) -> Shipped:
        base = self._by_id.get(series.base)
        if base:
            timeline = self.lineage.timeline_of(base)
        else:
            last_active = max(span.end.modified for span in spans)
            timeline = self.lineage.timeline_of_series(series.cluster_id, series.base, last_active)
        return Shipped(series, tuple(spans), base, timeline)

    def without(self, timelines: Collection[str]) -> "History":
        """Return the history that is left without the backups, shipments and records of some timelines."""
        if not timelines:
            return self
        ids = {backup.id for backup in self.backups if self.lineage.timeline_of(backup) in timelines}
        series = {item.series for item in self._shipped if item.timeline in timelines}
        return History(
            [copy for copy in self.copies if copy.entry.id not in ids],
            [span for span in self.spans if span.series not in series],
            [stored for stored in self._stored if stored.record.timeline not in timelines],
            self._now,
            self.unsigned,
        )

    def up_to(self, timeline: str) -> "History":
        """Return the history of one timeline, and of those that it follows."""
        event = self.lineage.began.get(timeline)
        earlier = event.follows if event and not self.lineage.is_given_up(timeline) else ()
        return self.without(self.timelines - {timeline, *earlier})

    def same_cluster(self, backup: Backup, other: Backup) -> bool:
        """Return whether two backups are of one cluster, which may have been rebuilt or moved in between.

        Kubernetes' UID decides if there is one. Otherwise the records do, and addresses only if those show no link.
        """
        if not (backup.manifest.kubernetes_uid or other.manifest.kubernetes_uid):
            origins = {self.lineage.origin(self.lineage.timeline_of(it)) for it in (backup, other)}
            if len(origins) == 1:
                return True
        return backup.manifest.same_cluster(other.manifest)

    def revision_of(self, timeline: str) -> int:
        """Return the highest revision that is stored of a timeline, or 0."""
        shipped = [span.revision for item in self._shipped if item.timeline == timeline for span in item.spans]
        return max([0, *shipped, *(backup.manifest.revision for backup in self.on_timeline(timeline))])

    @property
    def latest(self) -> Backup | None:
        """The first usable backup. :mod:`ownership` says whether ``latest`` names it."""
        return next((backup for backup in self.backups if backup.usable), None)

    @property
    def timelines(self) -> set[str]:
        """The timelines of all records, backups and shipments."""
        return {
            *self.lineage.began,
            *map(self.lineage.timeline_of, self.backups),
            *(it.timeline for it in self._shipped),
        }

    def backup(self, backup_id: str) -> Backup | None:
        """Return the backup with an ID, if its manifest was read."""
        return self._by_id.get(backup_id)

    def resolve(self, name: str, among: Sequence[Backup] | None = None) -> tuple[StoredBackup, ...]:
        """Return the copies of the backup that ``name`` selects, best first. Only ``latest`` skips damaged backups.

        Raises NoSource if none of ``among`` is usable, and UsageError if another name does not select exactly one.
        """
        if name != LATEST:
            return selection.by_name(self.copies, name)
        if among is None:
            among = self.backups
        for backup in among:
            if backup.usable:
                return backup.copies
        raise NoSource("no usable backup was found", hint=selection.LIST_HINT)

    def on_timeline(self, timeline: str) -> list[Backup]:
        """Return a timeline's backups, latest first."""
        return [backup for backup in self.backups if self.lineage.timeline_of(backup) == timeline]

    def is_given_up(self, backup: Backup) -> bool:
        """Return whether a backup is of a cluster that was rolled back, or that was wiped and never accepted."""
        return self.lineage.is_given_up(self.lineage.timeline_of(backup))

    def outranks(self, backup: Backup, other: Backup) -> bool:
        """Return whether the records put one backup's timeline before another's."""
        return self.lineage.outranks(self.lineage.timeline_of(backup), self.lineage.timeline_of(other))

    def current(self, backups: Sequence[Backup]) -> list[Backup]:
        """Drop those of some backups whose timeline the records put behind that of the first usable one."""
        first = next((backup for backup in backups if backup.usable), None)
        return [backup for backup in backups if not (first and self.outranks(first, backup))]

    def is_abandoned(self, backup: Backup) -> bool:
        """Return whether a backup has writes that the cluster gave up."""
        timeline = self.lineage.timeline_of(backup)
        forks = [it.record.fork for it in self.lineage.successors(timeline) if it.record.parent == timeline]
        if self.lineage.is_given_up(timeline) or (forks and 0 < forks[-1].revision < backup.manifest.revision):
            return True
        return inference.was_reset_since(backup, self.backups)

    def before_wipes(self, diverged: Sequence[Series] = ()) -> list[Backup]:
        """Return the last usable and the last verified backup before each wipe or new cluster.

        ``diverged`` has the series that an archiver began because the cluster had diverged, without a record.
        """
        records = [event.record for event in self.lineage.began.values()]
        ended = [record.parent for record in records if record.cause in ("wipe", "new-cluster")]
        # If the operator restored at once, no writer saw the wipe, and only the run's record shows it.
        lost = [self.backup(record.last_backup) for record in records if record.after_loss]
        ended += [self.lineage.timeline_of(backup) for backup in lost if backup]
        groups = [self.on_timeline(timeline) for timeline in ended]
        groups += [inference.before_series(series, self.backups) for series in diverged]
        last = []
        for group in groups:
            last += [backup for backup in group if backup.usable][:1]
            last += [backup for backup in group if backup.copies[0].verified][:1]
        return last

    def doubts(self, ordered: Sequence[Backup]) -> list[str]:
        """Return a warning for each reason why the first usable backup may not be the one that the operator wants."""
        latest = next((backup for backup in ordered if backup.usable), None)
        if latest is None:
            return []
        warnings = [f"{problem}, so latest was chosen by dates and revisions" for problem in self.problems]
        if self.is_given_up(latest):
            warnings.append(f"latest is {latest.id}, although its cluster was rolled back or had been wiped")
        for event in self.lineage.successors(self.lineage.timeline_of(latest))[-1:]:
            if not self.on_timeline(event.record.timeline):
                warnings.append(f"latest is {latest.id}, but its cluster was replaced by one that has no backup")
        # Accepting a wiped cluster may have been a mistake, so the backups with its cluster ID remain rivals.
        same_id = latest.manifest.cluster_id
        rivals = [it for it in ordered if it.manifest.cluster_id == same_id or not self.outranks(latest, it)]
        return warnings + inference.doubts(rivals, self.same_cluster)

    def spans_with(self, backup: Backup) -> list[Span]:
        """Return the spans of every series that has the same raft log as a backup."""
        shipped = inference.series_with(backup, self.lineage.timeline_of(backup), self._shipped)
        return [span for item in shipped for span in item.spans]

    def span_after(self, backup: Backup) -> Span | None:
        """Return the span that continues a backup furthest. Only its entries can prove that it does."""
        index = backup.manifest.index
        found = [span for span in self.spans_with(backup) if span.first <= index + 1 and index <= span.last]
        return max(found, key=lambda span: (span.last, span.until, span.series), default=None)

    def hole_after(self, backup: Backup) -> str:
        """Describe the missing entries that keep a backup and its span from reaching later entries, or return ""."""
        span = self.span_after(backup)
        return layout.hole_in(self.spans_with(backup), span.last if span else backup.manifest.index)

    def unsigned_after(self, backup: Backup) -> list[Series]:
        """Return the series whose unsigned objects claim to reach further than a backup and its span."""
        span = self.span_after(backup)
        last = span.last if span else backup.manifest.index
        pieces = layout.pieces_in(StoredObject(key=key, size=0, modified=0) for key in self.unsigned)
        ours = [piece for piece in pieces if piece.series.cluster_id == backup.manifest.cluster_id]
        return [*dict.fromkeys(piece.series for piece in ours if piece.last > last)]

    def last_spans(self, cluster_id: str) -> list[Span]:
        """Return the spans of the series that reaches furthest on a cluster ID's timeline, even if its base is gone."""
        timeline = self.lineage.accepted(cluster_id)
        shipped = inference.without_ended([it for it in self._shipped if it.timeline == timeline])
        return [*max((it.spans for it in shipped), key=lambda spans: (spans[-1].last, spans[-1].until), default=())]

    def span_to_continue(self, backup: Backup) -> Span | None:
        """Return the span that an archiver extends, so that it continues a backup.

        The choice does not depend on how far each series has got, so that all archivers make the same one.
        """

        def rank(span: Span) -> tuple[int, Series, int]:
            base = self.backup(span.series.base)
            return base.manifest.index if base else -1, span.series, span.first

        reachable = [span for span in self.spans_with(backup) if span.first <= backup.manifest.index + 1]
        return max(reachable, key=rank, default=None)

    def periods(self, backups: Iterable[Backup] | None = None) -> list[Period]:
        """Return the spans that continue a usable backup, oldest first."""
        bases: dict[int, list[Backup]] = {}
        for backup in sorted(
            self.backups if backups is None else backups, key=lambda it: (it.manifest.index, it.taken)
        ):
            if backup.usable and (span := self.span_after(backup)):
                bases.setdefault(id(span), []).append(backup)
        periods = [Period(span, tuple(bases[id(span)])) for span in self.spans if id(span) in bases]
        return sorted(periods, key=lambda period: (period.since, period.until))
