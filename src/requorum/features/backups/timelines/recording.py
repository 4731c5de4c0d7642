"""Admit a serving cluster to a store, and record there what has happened to it.

Invariants:
- A cluster that has diverged from the store gets a timeline only through a run, or because the operator accepts it.
- A record says that a timeline follows others only if its cluster serves when the record is written. The
  exception is a move, which always replaces the timeline that it restored, and those at the addresses that it left.
- A timeline replaces one at other addresses only if the operator has said so.
- A drill leaves no record.
"""

import contextlib
import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.base.serialization.times import format_time, timestamp
from requorum.features.backups import catalog
from requorum.features.backups.archive.layout import Span
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Store, StoreError
from requorum.features.backups.timelines import ownership, records
from requorum.features.backups.timelines.continuity import (
    Live,
    Run,
    divergence,
    is_unaccepted_drill,
    last_request,
    last_span,
    recorded_wipe,
    source_of,
)
from requorum.features.backups.timelines.history import History, read_history
from requorum.features.backups.timelines.lineage import Lineage
from requorum.features.backups.timelines.listing import Listing, list_recent
from requorum.features.backups.timelines.records import Fork, Record
from requorum.reports.backup_manifest import Manifest
from requorum.survey.evidence.cluster_identity import ClusterIdentity, parse_id

_MAX_RETURNS = 3
"""How many wipes of one timeline are recorded. Two clusters with one name and the same addresses would take turns."""


@dataclass(frozen=True, slots=True)
class Admitted:
    """The fields that place a new backup in one store's history."""

    timeline: str = ""
    reset_time: str = ""


@dataclass(frozen=True, slots=True)
class Position:
    """A cluster's newest usable backup in a store, and the span to extend for it.

    Shipping proves that the cluster continues ``span``. ``needs_admission`` is set unless that is all there is to prove.
    """

    base: Backup | None
    span: Span | None
    needs_admission: bool


class Diverged(Exception):
    """The cluster does not continue the store's history, whose latest backup is ``backup``, if it has one."""

    def __init__(self, reason: str, backup: str) -> None:
        super().__init__(reason)
        self.backup = backup


class IsDrill(Diverged):
    """The cluster was restored as a drill, and so must not write to the store."""


def admit(
    store: Store, listing: Listing, live: Live, *, new_cluster: bool = False, make_current: bool = False
) -> Admitted:
    """Bring a store's records up to date, so that the cluster may add to it. Raises Diverged or RequorumError.

    With ``make_current``, the cluster's timeline also replaces those at other addresses.
    """
    whole = read_history([listing], live.rolled_back)
    history = ownership.seen_from(whole, live.state.identity)
    reason = divergence(history, live, last_request(store, history, live.state.cluster_id))
    recorder = _Recorder(store, listing, whole, history, live.state)
    if reason and not new_cluster:
        if is_unaccepted_drill(history, live):
            raise IsDrill(reason, "")
        with contextlib.suppress(StoreError):  # the refusal matters more
            recorder.add_runs(live.runs)
            recorder.add_wipe()
        raise Diverged(reason, history.backups[0].id if history.backups else "")
    recorder.add_runs(live.runs)
    # If this store is new, another may have the cluster that the operator has just given up.
    if reason or (new_cluster and not history.backups):
        return recorder.add_new_cluster()
    return recorder.add_current(live.built_by, make_current=make_current)


def _is_settled(history: History, cluster_id: str) -> bool:
    """Return whether the records already show a cluster ID's timeline as the current one."""
    lineage, timeline = history.lineage, history.lineage.accepted(cluster_id)
    if timeline not in lineage.began or lineage.is_given_up(timeline) or lineage.successors(timeline):
        return False
    elsewhere = _elsewhere(history, history.on_timeline(timeline)[0].manifest)
    return not lineage.undecided and not _unordered(history, timeline, elsewhere)


def _unordered(history: History, timeline: str, spared: set[str]) -> set[str]:
    """Return the timelines with backups that no record puts behind the serving cluster's yet, except ``spared``.

    A move counts even without backups, because only its record puts the former site behind.
    """
    lineage = history.lineage
    moves = {name for name, event in lineage.began.items() if event.record.moved}
    others = {*map(lineage.timeline_of, history.backups), *moves} - {timeline} - spared
    return {other for other in others if not lineage.outranks(timeline, other)}


def _elsewhere(history: History, ours: Manifest) -> set[str]:
    """Return the timelines of clusters at other addresses. They may still serve, as production does during a drill."""
    lineage, urls = history.lineage, ours.identity.peer_urls
    newest = {lineage.timeline_of(backup): backup for backup in reversed(history.backups)}
    away = {name for name, backup in newest.items() if not ours.shares_addresses(backup.manifest)}
    expired = {name: it.record for name, it in lineage.began.items() if name not in newest}
    expired = {name: record for name, record in expired.items() if record.cluster_id != ours.cluster_id}
    away |= {name for name, record in expired.items() if record.peer_urls and urls.isdisjoint(record.peer_urls)}
    # An earlier release recorded no addresses. The timeline was then where its successor is.
    followed = {name for it in away & lineage.began.keys() for name in lineage.began[it].follows}
    return away | {name for name in followed & expired.keys() if not expired[name].peer_urls}


def position_in(history: History, cluster_id: str) -> Position:
    """Return where the archiver of a cluster goes on."""
    history = ownership.seen_from(history, ClusterIdentity(cluster_ids=frozenset({parse_id(cluster_id)})))
    backups = history.on_timeline(history.lineage.accepted(cluster_id))
    base = next((backup for backup in backups if backup.usable), None)
    span, last = history.span_to_continue(base) if base else None, last_span(history, cluster_id)
    is_last = span is not None and last is not None and span.last == last.last
    return Position(base, span, needs_admission=not (is_last and _is_settled(history, cluster_id)))


def record_runs(store: Store, cluster: str, runs: Sequence[Run]) -> None:
    """Record runs while no cluster serves. Raises StoreError."""
    listing = list_recent(store, cluster)
    for record in _unrecorded(listing, read_history([listing]), runs):
        records.write(store, cluster, record)


def _unrecorded(listing: Listing, history: History, runs: Sequence[Run], serving: str = "") -> Iterator[Record]:
    """Yield the records that a store lacks of its cluster's ``runs``, which are given oldest first.

    They claim no order, because the store may have been away for any number of later events.
    """
    known = {*map(records.cluster_id_in, history.timelines), serving} - {""}
    present = {(it.record.timeline, it.record.cause) for it in listing.records if not it.problem}
    backups = {entry.id for entry in listing.entries}
    runs = _without_drills(runs, known - {serving})
    # The backup that a run restored may be pruned by now. A later run on the same disks still shows whose run it was.
    for run in reversed(runs) if backups else ():
        if run.record.timeline in known and run.record.parent:
            known.add(run.record.parent)
    for number, run in enumerate(runs):
        name = run.record.timeline
        source = source_of(history, run)
        is_related = run.record.parent in known or run.record.fork.backup in backups or (run.record.moved and source)
        is_ours = name in known or (run.finished and is_related)
        # Another store may have the backups of a cluster that this one cannot place, and be away during its rollback.
        if not (is_ours or (run.finished and run.rolled_back and backups)):
            continue
        known |= {name} if is_ours else set()
        record = _with_parent(run, history)
        if is_ours and name != serving and (name, record.cause) not in present:
            left = [it.record.timeline for it in runs[:number] if run.source_urls.intersection(it.record.peer_urls)]
            follows = tuple(dict.fromkeys((*record.follows, record.parent, *left)))
            yield replace(record, follows=follows) if record.moved and source else record
        if run.rolled_back and (name, "rollback") not in present:
            for timeline in dict.fromkeys((history.lineage.accepted(name), name)):
                yield replace(record, timeline=timeline, cause="rollback")


def _without_drills(runs: Sequence[Run], stored: set[str]) -> list[Run]:
    """Leave out the drills that a store has not accepted, and their rebuilds. A record would count as acceptance."""
    drills: set[str] = set()
    for run in runs:
        if run.record.timeline not in stored and (run.is_drill or (run.is_in_place and run.record.parent in drills)):
            drills.add(run.record.timeline)
    return [run for run in runs if run.record.timeline not in drills]


def _with_parent(run: Run, history: History) -> Record:
    record, source = run.record, source_of(history, run)
    parent = history.lineage.timeline_of(source) if source else history.lineage.accepted(record.parent)
    if source and record.fork.backup not in ("", source.id):
        # The restored backup is not here, and may be from before this parent. Its revision says nothing about that.
        record = replace(record, fork=Fork(backup=record.fork.backup))
    # The store's latest backup may be a copy's, which says nothing of what the run has replaced.
    replaced = ClusterIdentity(peer_urls=run.source_urls or frozenset(record.peer_urls))
    latest = ownership.seen_from(history, replaced).latest
    return replace(record, parent=parent, last_backup=latest.id if latest else "")


class _Recorder:
    """Writes records to a store, and adds them to its listing. The methods raise StoreError.

    ``history`` is the part of the ``whole`` one that is on the cluster's own branch.
    """

    def __init__(self, store: Store, listing: Listing, whole: History, history: History, ours: Manifest) -> None:
        self._store, self._listing, self._whole, self._history, self._ours = store, listing, whole, history, ours
        self._spared = _elsewhere(whole, ours)
        self._lineage = history.lineage
        # A slow clock must not date a record before the objects that it follows.
        self._time = max([timestamp(ours.time), *(stored.modified for stored in listing.objects)])

    def add_runs(self, runs: Sequence[Run]) -> None:
        late = [*_unrecorded(self._listing, self._whole, runs, self._ours.cluster_id)]
        for record in late:
            self._write(record)
        if late:  # one of them may be a move to these addresses
            self._spared = _elsewhere(read_history([self._listing]), self._ours)

    def add_wipe(self) -> None:
        """Record a divergence, unless the cluster is merely another one with the same name."""
        latest = self._history.latest
        if not latest or not self._ours.shares_addresses(latest.manifest):
            return
        parent = self._lineage.timeline_of(latest)
        wipes = [it for it in self._lineage.began.values() if (it.record.cause, it.record.parent) == ("wipe", parent)]
        if recorded_wipe(self._history, self._ours) or len(wipes) >= _MAX_RETURNS:
            return
        if self._lineage.accepted(self._ours.cluster_id) in self._lineage.rolled_back:
            return  # the rollback is about to stop it
        # Everyone who finds this wipe gives it the same name.
        suffix = hashlib.sha256(f"{parent} {latest.id} {len(wipes)}".encode()).hexdigest()[:8]
        self._write(self._after_all(self._at_end(f"{self._ours.cluster_id}-w{suffix}", "wipe")))
        catalog.write_pin(latest.copies[0].entry)  # the timers of earlier releases read no records

    def add_new_cluster(self) -> Admitted:
        moment = timestamp(self._ours.time)
        while (name := records.name_after_reset(self._ours.cluster_id, format_time(moment))) in self._lineage.began:
            moment += 1
        self._write(self._after_all(self._at_end(name, "new-cluster")))
        return Admitted(name, format_time(moment))

    def add_current(self, run: Run | None, *, make_current: bool) -> Admitted:
        ours, history = self._ours, self._history
        name = self._lineage.accepted(ours.cluster_id)
        if self._lineage.is_given_up(name) or self._lineage.successors(name):
            return self.add_new_cluster()  # the store has only records left
        own, event = history.on_timeline(name), self._lineage.began.get(name)
        if own or event:
            for wipe in self._lineage.undecided:  # the data is back, for example because its disk was mounted
                self._write(self._after_all(replace(wipe, cause="rollback")))
        for successor in Lineage(self._listing.records).successors(name):
            # Only an earlier release rolls a run back without a record. A record that was just written is no such case.
            if successor.record.timeline in self._whole.lineage.began:
                self._write(replace(successor.record, cause="rollback"))
        # A move replaces only the clusters that were there before it, and not a copy that is made later.
        if make_current or (not own and any(it and it.record.moved for it in (run, event))):
            self._spared = set()
        unordered = _unordered(self._whole, name, self._spared)
        if event is None and run:
            self._write(self._after_all(_with_parent(run, self._whole)))
        elif event is None and history.backups and not own:
            parent = self._lineage.timeline_of(history.backups[0])
            self._write(self._after_all(Record(timeline=name, cause="restore", parent=parent)))
        elif event is None and (unordered or self._listing.pieces or self._listing.records):
            # Until then, the directory has only backups, as scripts that list it expect.
            self._write(self._after_all(Record(timeline=name, cause="start")))
        elif event and unordered and not history.problems:  # a copy of an unreadable record would lack its content
            self._write(replace(self._after_all(event.record), earlier=event.record.earlier))
        return Admitted(name, self._reset_time(own[0].manifest if own else None))

    def _reset_time(self, own: Manifest | None) -> str:
        """Return the time by which earlier releases know that the cluster was replaced on purpose."""
        if own or not self._history.backups:
            return "" if own is None else own.reset_time if own.same_cluster(self._ours) else self._ours.time
        ours, newest = self._ours, self._history.backups[0].manifest
        continues = ours.same_cluster(newest) and ours.revision >= newest.revision
        return newest.reset_time if continues and ours.cluster_id != newest.cluster_id else ours.time

    def _at_end(self, name: str, cause: records.Cause) -> Record:
        """Return the record of a timeline that began after the store's latest state."""
        record = Record(timeline=name, cause=cause, first_revision=self._ours.revision)
        if not (latest := self._history.latest):
            return record
        fork = Fork(revision=latest.manifest.revision, index=latest.manifest.index, backup=latest.id)
        if span := self._history.span_after(latest):
            fork = replace(fork, revision=max(span.revision, fork.revision), index=span.last)
        in_place = self._ours.shares_addresses(latest.manifest)
        return replace(record, parent=self._lineage.timeline_of(latest), fork=fork, in_place=in_place)

    def _after_all(self, record: Record) -> Record:
        """Add to a record that it follows everything in the store."""
        listing, latest = self._listing, self._history.latest
        timelines = {*self._whole.timelines, *(it.record.timeline for it in listing.records), record.parent} - {""}
        if record.cause != "new-cluster":
            timelines -= self._spared
        earlier = {*(entry.id for entry in listing.entries), *(piece.series.base for piece in listing.pieces)}
        return replace(
            record,
            time=format_time(self._time),
            kubernetes_uid=self._ours.kubernetes_uid,
            peer_urls=tuple(sorted(self._ours.identity.peer_urls)),
            follows=tuple(sorted(timelines - {record.timeline})),
            earlier=tuple(sorted(earlier)[-records.MAX_EARLIER :]),
            last_backup=record.last_backup or (latest.id if latest else ""),
        )

    def _write(self, record: Record) -> None:
        first = self._whole.on_timeline(record.parent)[-1:]
        if first and all(stored.record.timeline != record.parent for stored in self._listing.records):
            self._write(Record(timeline=record.parent, cause="start", time=format_time(first[0].date)))
        self._listing.records.append(records.write(self._store, self._ours.cluster, record))
