"""Turn the manifests in the stores into candidates, and compare them with the disks without any download."""

import contextlib
import copy as copying
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.base.messages import unsigned
from requorum.base.shell import shellwords
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.wal import first_start
from requorum.features.backups.archive import layout
from requorum.features.backups.archive.layout import Span
from requorum.features.backups.reading import stores
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import ownership
from requorum.features.backups.timelines.history import History
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import backup_order
from requorum.survey.evidence.backup_ids import id_time
from requorum.survey.evidence.cluster_identity import parse_id
from requorum.survey.evidence.leftovers import LeftoverRun
from requorum.survey.evidence.model import DbEvidence, Peer, SnapshotEvidence, Unknown
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import (
    BackupElsewhere,
    BackupSummary,
    MissedBackup,
    StoredTimeline,
    StoreEvidence,
    StoreProblem,
    cluster_in,
    id_in,
)
from requorum.survey.readers.backups import ListedFile
from requorum.survey.readers.wal import read_entries
from requorum.survey.snapshots import candidates
from requorum.survey.snapshots.candidates import Candidate
from requorum.survey.snapshots.disks import Disks

_MAX_REVISION = 1 << 52
"""A higher revision is the result of damage, and a bump past it could overflow."""
_DATE_PRECISION = 2.0
"""The seconds by which a backup can seem to precede a bootstrap that it follows. Both dates are rounded."""


class StoredBackups:
    """The backups under one name in the stores, newest first. Creating this lists the stores.

    ``history`` may be only one branch of the ``whole`` history.
    """

    def __init__(self, search: StoreSearch, files: DataFiles, *, refresh: bool = False) -> None:
        self.search, self._files = search, files
        self._began = time.time()
        self.stores = files.stores(search.stores, refresh=refresh)
        self.whole = self.history = self.stores.history(search.name, search.rolled_back)
        self.paths = self.stores.paths(search.name)

    @property
    def backups(self) -> list[Backup]:
        """The backups in ``history``."""
        return self.history.backups

    @property
    def spans(self) -> Sequence[Span]:
        """The spans of the WAL archive in ``history``."""
        return self.history.spans

    def limited_to(self, history: History) -> "StoredBackups":
        """Return the backups of a part of the whole history."""
        part = copying.copy(self)
        part.history = history
        return part

    def seen_from(self, disks: Disks) -> "StoredBackups":
        """Return the backups of the disks' own branch.

        This allows for the rollbacks that only the hosts' journals show, because the store was away.
        """
        known = self
        if undone := {run.rebuilt_cluster_id for run in _rolled_back_runs(disks)} - {0, *self.search.rolled_back}:
            known = StoredBackups(replace(self.search, rolled_back=(*self.search.rolled_back, *undone)), self._files)
            known._began = self._began
        return known.limited_to(ownership.seen_from(known.whole, disks.identity))

    def restore_args(self, disks: Disks, path: str) -> tuple[str, ...]:
        """Return the arguments of a restore that includes the WAL archive after a backup, or nothing if it has none."""
        whole = self.whole if cluster_in(path) == self.search.name else self.stores.history(cluster_in(path), ())
        backup = whole.backup(id_in(path))
        return (ownership.restore_args(whole, disks.identity, backup) if backup else None) or ()

    def span_after(self, path: str) -> Span | None:
        """Return the entries of the WAL archive that continue a backup, if any."""
        return next((self.history.span_after(it) for it in self.backups if path_of(it) == path), None)

    def hole_after(self, span: Span) -> str:
        """Describe the missing entries between a span and the rest of its series, if there are any."""
        return layout.hole_after(span, self.spans)

    def archive_end(self, path: str) -> tuple[int, str] | None:
        """Return the last archived entry that a backup leads to, and the hole that follows it, if any.

        Return None if the WAL archive has nothing from that backup on.
        """
        for backup in (backup for backup in self.backups if path_of(backup) == path):
            span, hole = self.history.span_after(backup), self.history.hole_after(backup)
            if span or hole:
                return span.last if span else backup.manifest.index, hole
        return None

    def owned(self, disks: Disks) -> list[Backup]:
        """Return the backups that share a peer URL or member ID with the cluster."""
        return [backup for backup in self.backups if disks.owns(candidate_of(backup), _header(backup))]

    def candidates(self, disks: Disks) -> list[Candidate]:
        """Return the backups that the survey may choose from."""
        if not self.search.automatic:
            return []
        owned = self.owned(disks)
        newest = max((path_of(backup) for backup in owned if backup.usable), default="")
        listed = []
        for backup in owned:
            is_undone = self.history.lineage.timeline_of(backup) in self.history.lineage.rolled_back
            listed.append(replace(candidate_of(backup), role="rolled back" if is_undone else "backup"))
        return [*listed, *map(_candidate_without_header, self.bare_snapshots(newest))]

    def outdated(self, disks: Disks) -> set[str]:
        """Return the backups of the timelines that the latest one outranks, unless the disks may be on one of those."""
        owned = self.owned(disks)
        current = {backup.id for backup in self.history.current(owned)}
        return {path_of(it) for it in owned if it.id not in current and not disks.shares_ids(_header(it))}

    def bare_snapshots(self, after: str) -> list[str]:
        """Return the backups after the path ``after`` that have a snapshot but no readable manifest, newest first."""
        if self.stores.has_signers:
            return []  # only a signed manifest vouches for a snapshot
        paths = {stores.path_of(copy.entry) for copy in self.history.copies if copy.entry.snapshot_name}
        return sorted((path for path in paths - set(map(path_of, self.backups)) if path > after), reverse=True)

    def ahead(self, disks: Disks) -> list[Candidate]:
        """Return the backups to read even if the stopped disks look complete."""
        missed = {item.path for item in self._missed(disks) if item.is_danger and not disks.live}
        return [candidate for candidate in self.candidates(disks) if candidate.location.path in missed]

    def _missed(self, disks: Disks) -> list[MissedBackup]:
        owned = self.history.current(self.owned(disks)) if self.search.automatic else []
        missed = []
        for backup in owned:
            # A live cluster may have been backed up after its disks were read, but not before it was bootstrapped.
            recent = disks.live and self._began - 1 < backup.taken <= time.time()
            if (item := self._compare(backup, disks)) and (item.wiped or not recent):
                missed.append(item)
        return [*self._undecided(owned, disks), *self._missed_archive(disks), *missed]

    def _compare(self, backup: Backup, disks: Disks) -> MissedBackup | None:
        """Dates have whole seconds, so only the WAL shows whether a backup directly follows the bootstrap."""
        born = _birth(disks)
        if born - _DATE_PRECISION <= backup.taken < born and self._is_back(backup, None, disks):
            born = 0.0
        return _compare(backup, disks, born)

    def _undecided(self, owned: Sequence[Backup], disks: Disks) -> list[MissedBackup]:
        """Return an item for the latest stored state, if the disks were wiped or have diverged since."""
        latest = next((backup for backup in owned if backup.usable), None)
        if latest is None:
            return []
        span = self.history.span_after(latest)
        archived = span is not None and span.last > latest.manifest.index
        # The last shipment's time can be within a second of the bootstrap, so the backup's own date decides.
        end = replace(_at_end_of(span, latest), taken=latest.taken, stored=latest.stored) if span else latest
        if (item := self._compare(end, disks)) and item.wiped:
            return [replace(item, archived=archived, undecided=True)]
        recorded = {parse_id(wipe.cluster_id) for wipe in self.history.lineage.undecided}
        if not recorded & disks.identity.cluster_ids or self._is_back(latest, span, disks):
            return []
        revision = end.manifest.revision
        item = MissedBackup(path=path_of(latest), revision=revision, wiped=False, higher=revision > disks.revision)
        return [replace(item, archived=archived, undecided=True)]

    def _is_back(self, latest: Backup, span: Span | None, disks: Disks) -> bool:
        """Return whether a WAL has the last stored request, as it does once a missing disk is mounted again."""
        index, request_id = latest.manifest.last_request
        try:
            anchors = [header.anchor for header in self.stores.headers(span.end)] if span else []
        except RequorumError:
            return False
        index, request_id = max([(index, request_id), *((anchor.index, anchor.request_id) for anchor in anchors)])
        for member in disks.members if request_id else ():
            with contextlib.suppress(RequorumError, EtcdFileError, OSError):
                if member.known_log:
                    reader = self._files.open(member.host, member.known_log.wal_dir)
                    entries = reader.call(read_entries, member.known_log.wal_dir, index, index, 0)
                    if request_id in map(first_start.request_id_of, entries):
                        return True
        return False

    def spans_ahead(self, disks: Disks) -> list[Span]:
        """Return the spans of the stopped cluster's timeline that reach beyond its disks."""
        return self._spans_beyond(disks) if self._missed_archive(disks) else []

    def _spans_beyond(self, disks: Disks) -> list[Span]:
        """A cluster that has a leader outruns its archive, so only a stopped one is compared."""
        ids = disks.identity.cluster_ids if self.search.automatic and not disks.live else ()
        ours = [
            span for span in self.spans if parse_id(span.series.cluster_id) in ids or self._lists_members(span, disks)
        ]
        if not ours:
            return []
        cluster_id = max(reversed(ours), key=lambda span: span.until).series.cluster_id
        return [span for span in self.history.last_spans(cluster_id) if span.last > disks.last_index]

    def _lists_members(self, span: Span, disks: Disks) -> bool:
        """Without a WAL, only the member IDs in a db show which cluster ID the disks have."""
        same = [backup for backup in self.backups if backup.manifest.cluster_id == span.series.cluster_id]
        is_needed = self.search.automatic and not disks.live and not disks.wals
        return is_needed and any(disks.shares_ids(_header(backup)) for backup in same)

    def _missed_archive(self, disks: Disks) -> list[MissedBackup]:
        """Return an item for each backup of a timeline whose archived writes the disks lack, newest first."""
        if not (spans := self._spans_beyond(disks)):
            return []
        end = spans[-1]
        same = [backup for backup in self.backups if backup.manifest.cluster_id == end.series.cluster_id]
        bases = [backup for backup in same if any(span is end for span in self.history.spans_with(backup))]
        items = (_compare(_at_end_of(end, backup), disks, _birth(disks)) for backup in bases or same[:1])
        return [replace(item, archived=True) for item in items if item and item.higher and not item.wiped]

    def other_names(self) -> tuple[str, ...]:
        """Return the newest backup under each name that the inventory does not use."""
        newest = {cluster_in(path): path for path in sorted(self.stores.all_paths(with_unsigned=False))}
        return tuple(path for name, path in newest.items() if name not in (self.search.name, *self.search.siblings))

    def without_manifest(self, after: str) -> tuple[StoreProblem, ...]:
        """Return the backups after the path ``after`` whose manifests are unreadable in every store.

        Unsigned shipments after that backup are included, because they too may have later writes.
        """
        known = set(map(path_of, self.backups))
        problems = {
            stores.path_of(copy.entry): copy.problem
            for copy in self.history.copies
            if copy.entry.complete or self.stores.has_signers
        }
        for entry in (copy.entry for copy in self.history.copies if copy.entry.unsigned):
            sign = shellwords.requorum("backup", "sign", entry.id)
            problems[stores.path_of(entry)] = f"it has no valid signature; if you know it to be yours, run `{sign}`"
        unknown = sorted((path for path in problems if path > after and path not in known), reverse=True)
        for series in (
            it for backup in self.backups if path_of(backup) == after for it in self.history.unsigned_after(backup)
        ):
            unknown.append(path := series.key("").rstrip("/"))
            sign = shellwords.requorum("backup", "sign", path)
            problems[path] = (
                f"its later writes have no valid signature; if you know them to be yours, run `{sign}` first"
            )
        return tuple(StoreProblem(subject=path, text=problems[path]) for path in unknown)

    @property
    def failures(self) -> tuple[StoreProblem, ...]:
        """The stores that could not be read, including those in invalid settings."""
        invalid = [StoreProblem(subject="inventory", text=self.search.problem)] if self.search.problem else []
        return (*invalid, *self.stores.failures)

    def evidence(self, disks: Disks) -> StoreEvidence:
        """Summarize the stores."""
        owned = self.owned(disks)
        # Clients may have seen the revisions of any branch, at any address.
        related = ownership.with_related(self.whole, owned) if owned or self.search.automatic else self.whole.backups
        highest = max(
            (backup.manifest.revision for backup in related if backup.manifest.revision < _MAX_REVISION), default=0
        )
        ids = {backup.manifest.cluster_id for backup in related}
        highest = max([highest, *(span.revision for span in self.whole.spans if span.series.cluster_id in ids)])
        left_out = unsigned.directories(self.history.unsigned)
        if not self.search.automatic:
            return StoreEvidence(searched=True, highest_revision=highest, failures=self.failures, unsigned=left_out)
        newest = next((backup for backup in owned if backup.usable), None)
        choice = ownership.choose(self.whole, disks.identity)
        elsewhere = self._elsewhere(choice.latest, owned)
        others = tuple(path_of(backup) for backup in self.backups[:1] if backup not in owned and not elsewhere)
        if not owned and choice.latest:
            others = (path_of(choice.latest),)
        if not self.paths and disks.revision <= 1:
            others = self.other_names()
        if missed := max(self._missed(disks), key=lambda missed: missed.is_danger, default=None):
            missed = replace(missed, selector=self.restore_args(disks, missed.path))
        return StoreEvidence(
            searched=True,
            newest=BackupSummary(path=path_of(newest), revision=newest.manifest.revision) if newest else None,
            highest_revision=highest,
            missed=missed,
            failures=self.failures,
            damaged=self.without_manifest(path_of(newest) if newest else ""),
            others=others,
            unsigned=left_out,
            rivals=tuple(map(path_of, ownership.of_different_clusters(self.history.current(owned)))),
            other_selector=self.restore_args(disks, others[0]) if len(others) == 1 else (),
            timelines=tuple(StoredTimeline(id=it.id, hosts=it.hosts, until=it.until) for it in choice.rivals),
            undecided=choice.undecided,
            elsewhere=elsewhere,
        )

    def _elsewhere(self, latest: Backup | None, owned: Sequence[Backup]) -> BackupElsewhere | None:
        """Describe the latest backup if the records, and not only its date, put it before the hosts' own."""
        if latest is None or not owned or latest in owned:
            return None
        moved = self.whole.outranks(latest, owned[0]) and not self.whole.is_given_up(owned[0])
        if not moved and self.history.backup(latest.id) and not self.whole.is_given_up(owned[0]):
            return None
        return BackupElsewhere(path=path_of(latest), hosts=ownership.addresses_of(latest), moved=moved)

    def without_needless(self, snapshots: Iterable[SnapshotEvidence], disks: Disks) -> list[SnapshotEvidence]:
        """Drop the stored backups that could not be opened, if they have nothing to add to the other evidence."""
        read = {candidates.location_of(snapshot): snapshot for snapshot in snapshots}
        opened, locked = 0, False
        behind_archive = {item.path for item in self._missed_archive(disks)[:1]}
        for candidate in self.candidates(disks):
            snapshot, header = read.get(candidate.location), candidate.header
            if snapshot is None or header is None or snapshot.path in behind_archive:
                continue
            if isinstance(snapshot.db, Unknown):
                current, no_key = disks.shares_ids(header), snapshot.db.code in ("no-identity", "wrong-identity")
                on_disks = current and sum(db.revision >= header.revision for db in disks.dbs) == len(disks.members)
                if on_disks or (no_key and locked) or (header.revision <= opened and not current):
                    del read[candidate.location]
                else:
                    locked |= no_key
            elif snapshot.sound_db:
                opened = max(opened, header.revision)
        return [*read.values()]


def path_of(backup: Backup) -> str:
    """Return a backup's ``NAME/ID``."""
    return stores.path_of(backup.copies[0].entry)


def candidate_of(backup: Backup) -> Candidate:
    """Return the candidate for a backup, with its manifest as the header."""
    file = ListedFile(path=path_of(backup), size=0, modified=backup.taken, header=_header(backup))
    return replace(candidates.from_file("", file), found=True)


def _candidate_without_header(path: str) -> Candidate:
    file = ListedFile(path=path, size=0, modified=id_time(id_in(path)), header=None)
    return replace(candidates.from_file("", file), found=True)


def _at_end_of(span: Span, base: Backup) -> Backup:
    """Return a backup, described as if it had been taken when a span of its timeline ends."""
    manifest = replace(base.manifest, index=span.last, revision=span.revision)
    return replace(base, manifest=manifest, taken=span.until, stored=span.until)


def _header(backup: Backup) -> DbEvidence:
    manifest = backup.manifest
    return DbEvidence(
        path=path_of(backup),
        file_size=manifest.snapshot.plain_size,
        total_size=manifest.snapshot.plain_size,
        revision=manifest.revision,
        last_revision=manifest.revision,
        compact_revision=manifest.compact_revision,
        consistent_index=manifest.index,
        applied_index=manifest.index,
        term=manifest.term,
        peers=tuple(
            Peer(id=parse_id(member.id), name=member.name, peer_urls=member.peer_urls) for member in manifest.members
        ),
        removed=(),
        cluster_version="",
        storage_version="",
        alarms=(),
        auth_enabled=False,
        saved_snapshot=True,
        checked=Unknown(code="skipped", unknown="only the manifest was read"),
        faults=(),
    )


def _compare(backup: Backup, disks: Disks, born: float) -> MissedBackup | None:
    """Return how a backup shows writes that the disks lack, unless a restore or a rollback gave them up on purpose."""
    db, wals = _header(backup), disks.wals
    if db.revision <= 1 or not disks.ids:
        return None
    same_ids, higher = disks.shares_ids(db), db.revision > disks.revision
    # With the same IDs, only the dates tell incarnations apart, so the writer's and the store's clocks must agree.
    earlier = (max(backup.taken, backup.stored) if same_ids else backup.taken) < born
    bootstrapped = any(wal.restored_at == 0 for wal in wals) and not any(wal.restored_at for wal in wals)
    wiped = bootstrapped and earlier
    if wiped:
        return MissedBackup(path=db.path, revision=db.revision, wiped=True, higher=higher)
    if not higher or _was_rolled_back(backup, disks) or (backup.taken < born and any(wal.restored_at for wal in wals)):
        return None
    if same_ids:
        passed = bootstrapped and any(own.applied_index > db.consistent_index for own in disks.dbs)
        ahead = passed or db.consistent_index > disks.last_index
    else:  # the disks were reverted to their state before a rebuild
        ahead = not disks.live and bool(disks.dbs) and min(backup.taken, backup.stored) > disks.written
    return MissedBackup(path=db.path, revision=db.revision, wiped=False, higher=True) if ahead else None


def _birth(disks: Disks) -> float:
    """Return the Unix time of the bootstrap or restore with which the WALs begin, or 0 if it is unknown."""
    starts = filter(None, (backup_order.parse_time(wal.first_start) for wal in disks.wals))
    times = [start.timestamp() + 1 for start in starts]
    times += [member.known_around.created for member in disks.members if member.known_around and member.known_log]
    return min(filter(None, times), default=0.0)


def _was_rolled_back(backup: Backup, disks: Disks) -> bool:
    """Return whether a backup's revision is among those that a rollback set aside. The verdict reports them."""
    return any(
        run.rebuilt_cluster_id == parse_id(backup.manifest.cluster_id) != 0
        or 0 <= backup.manifest.revision - run.least_revision <= max(run.discarded, 0)
        for run in _rolled_back_runs(disks)
    )


def _rolled_back_runs(disks: Disks) -> list[LeftoverRun]:
    runs = [run for member in disks.members if member.known_around for run in member.known_around.runs]
    return [run for run in runs if run.state in ("rolling back", "rolled back")]
