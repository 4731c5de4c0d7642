"""Ship one cluster's committed entries to one store.

The store is the only state, so a killed archiver loses nothing, and any machine can go on where another stopped.

Invariants:
- A shipment continues the shipment before it, or begins a new series at a backup.
- It is written only after the member's WAL was found to have the series' last request.
- A cluster that has diverged from the store gets no shipment and no base until the operator has decided.
"""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.base.serialization.times import format_time, timestamp
from requorum.etcd import versions
from requorum.etcd.wal import first_start
from requorum.etcd.wal.following import Committed, Lacking
from requorum.features.backups.archive import layout, resuming, shipments, upkeep
from requorum.features.backups.archive.layout import Series
from requorum.features.backups.archive.resuming import NeedsBase
from requorum.features.backups.archive.shipments import Anchor, Header
from requorum.features.backups.commands import admission, members, own_runs
from requorum.features.backups.commands.archive import source
from requorum.features.backups.commands.archive.source import Diverged, Sample
from requorum.features.backups.commands.archive.store_view import StoreView
from requorum.features.backups.commands.members import Member
from requorum.features.backups.reports.backup_archive import Shipped
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Denied, Store, StoreError, put_retrying
from requorum.features.backups.timelines import recording
from requorum.features.backups.timelines.continuity import Live
from requorum.operations.hosts import ClusterAccess
from requorum.reports.backup_manifest import Manifest, is_time

BATCH_BYTES = 4 << 20
_ATTEMPTS = 3
"""How often a member is read in one round. etcd may be in the middle of writing, or of saving, a committed entry."""
_PAUSE = 0.05
_GRACE_SECONDS = 300.0
"""How long to wait for a member that may have the next entry, and before replacing a backup that failed its test."""

_RUN_BACKUP_SECONDS, _RUN_SECONDS = 20.0, 60.0
"""How long to wait for the backup that ends a run: after the run has finished, and in all."""

TakeBase = Callable[[float], Manifest]
"""Return a backup that was finished after a monotonic time, and that the store has."""


@dataclass(frozen=True, slots=True)
class _Position:
    """The end of a series. ``unwritten`` is set while ``header`` only stands for its base."""

    series: Series
    header: Header
    unwritten: bool = False


class _NoMember(Exception):
    """Every member that responds lacks the next entry."""

    def __init__(self, causes: dict[str, Lacking]) -> None:
        super().__init__("; ".join(f"{name}'s WAL {cause}" for name, cause in causes.items()))
        self.diverged = any(isinstance(cause, Diverged) for cause in causes.values())


class Archiver:
    """The shipments to one store. The methods raise RequorumError.

    If it is ``following``, it may wait for another machine's backup.
    """

    def __init__(
        self, access: ClusterAccess, store: Store, recipients: Sequence[str], take_base: TakeBase, *, following: bool
    ) -> None:
        self._access, self._store, self._recipients, self._take_base = access, store, recipients, take_base
        self._cluster = access.inventory.backup_name
        self._members: list[Member] = []
        self._position: _Position | None = None
        self._following = following
        self._view = StoreView(store, self._cluster)
        self._base: Backup | None = None
        self._warnings: list[Reason] = []
        self._count = 0

    @property
    def base(self) -> Manifest | None:
        """The newest usable backup on the cluster's timeline, if the store was listed since the series began."""
        return self._base.manifest if self._base else None

    def reconsider(self) -> None:
        """Find the members and read the store again at the next shipment."""
        self._members, self._position = [], None

    def ship(self) -> tuple[Shipped, list[Reason]]:
        """Ship every entry that is committed now."""
        self._warnings, self._count, new_base = [], 0, ""
        try:
            self._continue()
        except (_NoMember, NeedsBase) as err:
            new_base = self._begin(str(err))
            if not self._view.listing.records and self._read_store().needs_admission:
                self._admit()  # to record the first timeline
        assert self._position
        self._access.connections.release_helpers(keep=self._members[0].client.host.name)
        header = self._position.header
        shipped = Shipped(
            store=self._store.url,
            entries=self._count,
            last=header.last,
            complete_at=format_time(header.complete_at) if header.complete_at else "",
            member=self._members[0].name,
            base=header.timeline,
            new_timeline=new_base,
        )
        return shipped, [*dict.fromkeys(self._warnings)]

    def _continue(self) -> None:
        """Add to the newest series. Raises NeedsBase or _NoMember if that is impossible."""
        known = bool(self._members)
        if not known:
            self._members = [*members.find(self._access).sources]
        try:
            self._add()
        except (RequorumError, _NoMember, NeedsBase) as err:
            if not known or isinstance(err, StoreError):
                raise
            self._members, self._position = [], None  # a run may have replaced them
            self._continue()

    def _add(self) -> None:
        if not (self._position and self._view.still_holds(self._base)):
            self._position = None  # in case the store fails
            self._position = self._resume()
        self._ship_from_any()
        before, minor = self._position.header.etcd_minor, self._minor()
        if versions.parse(before) < versions.parse(minor):  # a node's archiver sees only its own member's version
            raise NeedsBase(f"etcd was upgraded from {before} to {minor}")

    def _minor(self) -> str:
        """Return the cluster's version, which is that of its oldest member."""
        return versions.minor_of(min((member.version for member in self._members), key=versions.parse))

    def _resume(self) -> _Position:
        """Return the end of the entries that follow the newest backup on the cluster's timeline."""
        found = self._read_store()
        if not (found.base and found.span):
            raise resuming.why_no_span(self._view.history.spans, self._cluster_id)
        if found.needs_admission:
            self._admit()
        if hole := layout.hole_after(found.span, self._view.history.spans):
            self._warn(f"{hole}; they are shipped again if a member still has them")
        return _Position(found.span.series, resuming.last_header(self._store, found.span, self._warn))

    @property
    def _cluster_id(self) -> str:
        return f"{self._members[0].cluster_id:x}"

    def _read_store(self) -> recording.Position:
        self._warnings += self._view.read()
        found = recording.position_in(self._view.history, self._cluster_id)
        self._base = found.base
        return found

    def _admit(self) -> None:
        admission.admit(self._store, self._observe(), self._access, listing=self._view.listing)

    def _observe(self) -> Live:
        member = members.query(self._members[0].client)
        if member.cluster_id != self._members[0].cluster_id:
            raise RequorumError(f"{member.name} is now in another cluster", hint="repeat the command")
        return admission.observe_now(self._cluster, member)

    def _begin(self, cause: str) -> str:
        """Begin a new series at the newest backup if the members' WALs continue it, or else at a new one."""
        self._position = None
        if self._view.listing.complete or self._view.history.spans:
            self._admit()
        if self._following and not self._base:
            self._wait_for_backup_of_run()
        # Archivers that find the same backup begin the same series.
        manifest = self.base
        is_spent = cause not in resuming.EXPECTED_CAUSES and any(
            manifest and span.series.base == manifest.id and span.first <= manifest.index + 1
            for span in self._view.history.spans
        )
        if manifest and manifest.last_request[1] and not is_spent:
            with contextlib.suppress(_NoMember):
                if versions.minor_of(manifest.etcd_version) == self._minor():
                    return self._begin_at(manifest, cause)
        try:
            self._require_base_useful()
            self._base = None  # so that the next round reads the store
            return self._begin_at(self._take_base(self._view.read_at), cause)
        except _NoMember as err:
            raise RequorumError(f"no member's WAL can be archived: {err}", hint=members.SURVEY_HINT) from err

    def _wait_for_backup_of_run(self) -> None:
        """A run that builds a cluster ends with a backup. Each archiver would otherwise take one more."""
        deadline = time.monotonic() + _RUN_SECONDS
        while not self._base and time.monotonic() < deadline:
            runs = [run for run in own_runs.known_to(self._members[0]) if run.record.timeline == self._cluster_id]
            if not (runs and is_time(runs[0].record.time)) or runs[0].rolled_back:
                return
            if runs[0].finished and abs(time.time() - timestamp(runs[0].record.time)) > _RUN_BACKUP_SECONDS:
                return
            time.sleep(1)
            self._read_store()

    def _require_base_useful(self) -> None:
        """Raise unless a new backup can help, because every round would otherwise take another."""
        for backup in self._view.history.backups[:1]:
            if not backup.usable and 0 <= time.time() - backup.stored < _GRACE_SECONDS:
                text = f"the archive needs a base, but the backup {backup.id} is unusable: {backup.copies[0].problem}"
                raise RequorumError(text, code="backup-damaged", hint="run `requorum backup create`")
        self._on_any_member(source.require_readable)

    def _begin_at(self, base: Manifest, cause: str) -> str:
        series = Series(base.id, base.cluster_id, self._cluster)
        anchor = Anchor(index=base.last_request[0], term=base.term, request_id=base.last_request[1])
        header = Header(
            timeline=base.id,
            etcd_minor=self._minor(),
            first=base.index + 1,
            last=base.index,
            complete_at=0,
            revision=base.revision,
            read_at=0,
            anchor=anchor,
        )
        self._position = _Position(series, header, unwritten=True)
        try:
            self._ship_from_any()
        except BaseException:
            self._position = None
            raise
        put_retrying(self._store, series.key(layout.STARTED), lambda: [f"{cause}\n".encode()])
        if (spans := self._view.history.spans) and cause not in resuming.EXPECTED_CAUSES:
            until = format_time(max(span.until for span in spans))
            self._warn(f"times between {until} and the backup {base.id} cannot be restored, because {cause}")
        return cause

    def _ship_from_any(self) -> None:
        assert self._position
        # A member that was not read, or that another node's archiver reads, may have the entries that others lack.
        self._on_any_member(self._ship_from, patient=time.time() - self._position.header.complete_at < _GRACE_SECONDS)

    def _on_any_member(self, action: Callable[[Member], None], *, patient: bool = False) -> None:
        """Try the members in turn, and prefer the first that succeeds from now on. Raises _NoMember if they lack entries."""
        lacking: dict[str, Lacking] = {}
        errors = []
        for member in [*self._members]:
            try:
                action(member)
            except Lacking as err:
                lacking[member.name] = err
            except StoreError:
                raise
            except RequorumError as err:
                errors.append(err)
            else:
                self._members.sort(key=lambda other: other is not member)
                for name, cause in lacking.items():
                    text = f"{name}'s WAL {cause}; {member.name} was read instead"
                    self._warnings.append(Reason(code="backup-source-failed", subject=name, text=text))
                return
        if lacking:
            failure = _NoMember(lacking)
            if failure.diverged or not (patient and (errors or self._access.inventory.backups_only)):
                raise failure
            errors.append(RequorumError(str(failure)))
        message = "; ".join(error.message for error in errors)
        raise RequorumError(message, code=errors[0].code, hint=errors[0].advice or members.SURVEY_HINT)

    def _ship_from(self, member: Member) -> None:
        for remaining in range(_ATTEMPTS - 1, -1, -1):
            state = source.sample(member)
            if state.minor != versions.minor_of(member.version):
                raise RequorumError(f"{member.name} now runs etcd {state.minor}")
            try:
                if self._ship_entries(member, state):
                    return
                cause = Lacking(f"does not show that entry {state.index} is committed")
            except Diverged:
                raise
            except Lacking as err:
                cause = err
            if not remaining:
                raise cause
            time.sleep(_PAUSE)

    def _ship_entries(self, member: Member, state: Sample) -> bool:
        """Ship what can be proven to be committed. Return whether that reaches the sample."""
        assert self._position
        reached, size = self._position.header.last, 0
        batch: list[Committed] = []
        try:
            for entry in self._new_entries(member, state):
                if size >= BATCH_BYTES and batch[-1].number >= reached:
                    self._write(member, batch, state)
                    batch, size = [], 0
                batch.append(entry)
                size += len(entry.raw)
        except Lacking:
            if batch:  # no other member may have the entries before the gap
                self._write(member, batch, state)
            raise
        self._write(member, batch, state)
        return self._position.header.last >= state.index

    def _new_entries(self, member: Member, state: Sample) -> Iterator[Committed]:
        assert self._position
        header = self._position.header
        if not self._position.unwritten:
            if state.index < header.last:
                raise Diverged(f"ends at entry {state.index}, before the archive's entry {header.last}")
            entries = source.entries(member, state, header.anchor, header.anchor.index)
            yield from (entry for entry in entries if entry.number > header.last)
            return
        entries = source.entries(member, state, header.anchor, max(header.last - layout.OVERLAP, 1))
        try:
            yield next(entries)
        except Lacking:  # the WAL begins just before the base
            entries = source.entries(member, state, header.anchor, header.anchor.index)
        yield from entries

    def _write(self, member: Member, batch: Sequence[Committed], state: Sample) -> None:
        assert self._position
        series, header, now = self._position.series, self._position.header, time.time()
        if state.ahead or now < header.complete_at - source.CLOCK_TOLERANCE:
            self._warn_clock(member, state, header.complete_at - now)
        # If the clocks differ, either may be right, so each time is the one that claims less.
        header = replace(
            header,
            first=batch[0].number if batch else header.last + 1,
            last=batch[-1].number if batch else header.last,
            complete_at=min(header.complete_at, now),
            read_at=round(now - min(state.ahead, 0) + 0.001, 3),
            anchor=_anchor_in(batch, member) or header.anchor,
            reached=(0, 0) if batch else header.reached,
        )
        if header.last >= state.index:
            header = replace(
                header, complete_at=round(state.time - max(state.ahead, 0) - 0.001, 3), revision=state.revision
            )
            if not 0 < header.reached[0] == header.reached[1]:
                header = replace(header, reached=source.revision_bounds(member, state, header.last))
        elif not batch:
            return
        stored = shipments.pack(header, [entry.raw for entry in batch], self._recipients).encode()
        self._view.put(shipments.piece_of(series, header).key, stored)
        self._position = _Position(series, header)
        self._count += len(batch)

    def merge(self, seconds: float) -> list[Reason]:
        """Merge the objects that the last listing showed, for about ``seconds``. A problem becomes a warning.

        A damaged object after the newest backup would end every replay, so a new backup is taken.
        """
        deadline, spans, damaged = time.monotonic() + seconds, self._view.history.spans, []
        base, position = self._base, self._position
        warnings = []
        try:
            for group in itertools.takewhile(lambda _: time.monotonic() < deadline, upkeep.groups_to_merge(spans)):
                damaged += upkeep.merge_intact(self._store, group)
        except StoreError as err:
            advice = "; `requorum backup prune` combines them" if isinstance(err, Denied) else ""
            text = f"could not combine the WAL archive's small files into larger ones: {err.message}{advice}"
            warnings.append(Reason(code="wal-archive-not-merged", subject=self._store.url, text=text))
        ours = [it for it in damaged if position and it.piece.series == position.series]
        needed = [it for it in ours if base and it.piece.last > base.manifest.index]
        if needed:
            try:
                outcome = f"the new backup {self._take_base(time.monotonic()).id} does not need it"
            except RequorumError as err:
                outcome = err.message
            warnings.append(
                Reason(code="wal-archive-gap", subject=self._store.url, text=f"{needed[0].message}; {outcome}")
            )
        return warnings

    def _warn(self, text: str) -> None:
        self._warnings.append(
            Reason(code="wal-archive-gap", subject=self._store.url, text=f"{self._store.url}: {text}")
        )

    def _warn_clock(self, member: Member, state: Sample, behind_archive: float) -> None:
        other, seconds = (
            (f"{member.name}'s", state.ahead) if state.ahead else ("the archive's last time", -behind_archive)
        )
        side = "ahead of" if seconds > 0 else "behind"
        text = f"this machine's clock is {abs(seconds):.0f} s {side} {other}, so the archive's times are that much less certain"
        self._warnings.append(Reason(code="clock-skew", subject=member.name, text=f"{text}; correct the clock"))


def _anchor_in(batch: Sequence[Committed], member: Member) -> Anchor | None:
    for entry in reversed(batch):
        if request_id := first_start.request_id_of(entry.raw):
            segment, offset = entry.place
            return Anchor(
                index=entry.number,
                term=entry.term,
                request_id=request_id,
                member=f"{member.id:x}",
                segment=segment,
                offset=offset,
            )
    return None
