"""Find a db whose history includes a revision, or a base and the WAL entries that lead to it.

If the revision is out of reach, the refusal says why, and names the nearest ones that are not.
"""

import contextlib
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from math import inf

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.etcd.messages import decode_entry
from requorum.etcd.wal import first_start
from requorum.features.backups.archive import layout
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.timelines import points
from requorum.hosts.connection import Connection
from requorum.hosts.location import Location
from requorum.hosts.parallel import parallel_map
from requorum.plans.route import Rewind, Route, Users
from requorum.survey.compare import base_fit, merge, pairwise, wal_copies
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import ranges, revision_bumps
from requorum.survey.evidence.bases import Base, find_base, list_bases
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.merge_plan import MergePlan
from requorum.survey.evidence.model import (
    BaseFit,
    DbEvidence,
    IndexRange,
    MemberEvidence,
    ReplayResult,
    SnapshotEvidence,
    Survey,
    Unknown,
    WalCopy,
    WalSlice,
    known,
)
from requorum.survey.evidence.stores import ArchivedWal
from requorum.survey.evidence.wal_timeline import Disk, Timeline, list_timelines
from requorum.survey.readers import bases as base_reader
from requorum.survey.snapshots import archives
from requorum.verdict.model import Loss, Source, Verdict
from requorum.verdict.recovery.candidates import Candidate

FIRST_WRITE = 2


class Finder:
    """A search for one revision. ``reachable``, ``obstacles`` and ``unproven`` explain a failure.

    ``trusted`` names the members with a trusted db. Set ``clear`` if it is known which data is the cluster's latest.
    The WAL archive is used if ``stored`` is given. ``served`` is the revision at which a restore was planned, or 0.
    """

    def __init__(
        self,
        survey: Survey,
        verdict: Verdict,
        files: DataFiles,
        revision: int,
        trusted: Collection[str],
        *,
        clear: bool,
        stored: StoredBackups | None = None,
        served: int = 0,
    ) -> None:
        self._stored, self._served = stored, served
        self._copies: list[WalCopy] = []
        self.survey, self.files, self.revision, self.clear = survey, files, revision, clear
        self._verdict, self._trusted = verdict, trusted
        self.reachable: list[IndexRange] = []
        self.obstacles: list[str] = []
        self.unproven = ""  # a db that has the revision, but is not known to be on the cluster's timeline
        self._serving = {
            member.name: member.known_live.revision
            for member in survey.members
            if member.known_live and member.known_live.leader
        }

    @cached_property
    def dbs(self) -> list[Base]:
        """The members' trusted dbs on the cluster's timeline, newest first."""
        timeline, best = self._timeline_of(self.survey.members), self._verdict.source
        names = {disk.name for disk in timeline.disks} if timeline else set()
        names |= {member.name for member in self.survey.members if not member.known_log}
        names &= {source.member for source in self._verdict.sources if source.loss.known or source is best}
        usable = set(self._serving) or names.intersection(self._trusted)
        bases = [base for base in list_bases(self.survey.members) if base.name in usable and base.db.sound]
        return sorted(bases, key=lambda base: -base.db.applied_index) if self.clear else []

    @cached_property
    def timeline(self) -> Timeline | None:
        """The cluster's WAL, including the older files of running members, which a survey skips."""
        return self._timeline_of(parallel_map(self._with_whole_wal, self.survey.members))

    def from_members(self) -> Route | None:
        """Return a route that needs no backup."""
        for base in self.dbs:
            # A running etcd saves its db a moment after each write. A snapshot or the fence saves the rest.
            if self._spans(base.db.compact_revision, max(base.db.revision, self._serving.get(base.name, 0))):
                return self._route(base, (), max(base.db.revision, self.revision), self._users_in(base.db))
        if not self.clear or not self.timeline:
            return None
        for base in () if self._serving else self.dbs:
            if route := self._replay(base, self.timeline.slices_after(base.db.applied_index, base.name)):
                return route
        if self.timeline.begins_empty and all(self.revision < base.db.revision for base in self.dbs):
            return self._replay(None, self.timeline.slices_after(0))
        return None

    def from_staged(self, source: Source, rewind: Rewind, lineage: Lineage, *, resumed: bool) -> Route:
        """Return the route on which data was staged before the fence, even if etcd has compacted or purged it since.

        Raises Refused if the fenced disks do not confirm what the members supplied.
        """
        base = self._db_of(source.member) if source.member and source.db else find_base(self.survey, source.base)
        if any(not part.from_copy for part in source.slices):
            self._require_continued(base, source.from_index, resumed=resumed)
        route = self._route(base, source.slices, rewind.reaches, rewind.users)
        compacted = min((it.db.compact_revision for it in self.dbs if it.db.revision >= self.revision), default=inf)
        if compacted <= self.revision:  # the run compares the staged db with that one
            return replace(route, lineage=lineage)
        if resumed:  # someone may have replaced the members' data meanwhile
            snapshot = next((it for it in self.survey.snapshots if it.name == source.base), None)
            again = self.from_snapshot(snapshot, named=True) if snapshot else None
            if again is None or again.lineage.shared < lineage.shared:
                return replace(route, lineage=Lineage())
        # The plan knew the history up to the served revision. A later bump would have moved the compact revision.
        return replace(route, lineage=replace(lineage, unbroken=lineage.unbroken and compacted <= self._served))

    def _db_of(self, member: str) -> Base:
        """Return a member's db, or any other if the run has left that member out. Raises Refused unless it is trusted."""
        surveyed = any(it.name == member for it in self.survey.members)
        for base in self.dbs:
            if (base.name == member or not surveyed) and base.db.revision >= self.revision:
                return base
        text = f"the staged data is from {member}, whose db is not known to be an intact copy of the cluster's data"
        raise Refused(text, code="plan-outdated")

    def _require_continued(self, base: Base | None, index: int, *, resumed: bool) -> None:
        """Raise Refused unless the members' WAL continues ``base`` after entry ``index``."""
        if timeline := self.timeline:
            fit = self._fit(base) if base else None
            continues = fit.confirmed and fit.index == index if fit else base is None and timeline.begins_empty
            purged = index < timeline.wal.last_index and not timeline.slices_after(index)
            if continues or (purged and not resumed):  # this process checked the purged entries for its plan
                return
        raise Refused("the members' WAL no longer confirms the entries that were replayed", code="plan-outdated")

    def from_snapshot(self, snapshot: SnapshotEvidence, *, named: bool) -> Route | None:
        """Return a route that starts from a snapshot. Unless it was ``named``, it must be of the cluster's timeline."""
        (base,) = list_bases((), [snapshot])
        db, fit = base.db, self._fit(base)
        fits = bool(fit and fit.confirmed)
        lineage = Lineage(shared=db.revision, unbroken=True)
        if not fits:
            lineage = pairwise.trace_lineage(self.survey, snapshot, self._trusted, self.files, self._served)
        lineage = replace(lineage, diverged=lineage.diverged and lineage.shared < self.revision)
        last = db.revision if named else min(lineage.shared, db.revision)
        lineage = replace(lineage, shared=min(lineage.shared, self.revision))
        if self._spans(db.compact_revision, last):
            return replace(self._route(base, (), db.revision, "snapshot"), lineage=lineage)
        if fit and self.timeline:
            if fits and (route := self._replay(base, self.timeline.slices_after(fit.index), fit.index)):
                return route
            if not fits and named and db.revision < self.revision:
                self.obstacles.append(f"the cluster's WAL is not known to continue the snapshot: {fit.why}")
        for source in self._verdict.sources if named else ():  # the survey also follows set-aside and backed-up WALs
            usable = source.base == base.name and not source.last_resort
            if usable and any(part.from_copy for part in source.slices):
                route = self._replay(base, source.slices, ours=False)
                if route:
                    return replace(route, lineage=lineage)
        span = self._stored and self._stored.span_after(snapshot.path)
        if span and db.revision < self.revision and (named or not lineage.diverged):
            archive = archives.read(self.files, snapshot.path, points.past_revision(span, self.revision))
            self.obstacles += [f"the WAL archive after {snapshot.path}: {archive.problem}"] if archive.problem else []
            if route := self._replay(base, self._archived_slices(base, archive), ours=False):
                return self._through_archive(route, archive, lineage)
        return None

    def to_archived_entry(self, snapshot: SnapshotEvidence, archive: ArchivedWal) -> Route | None:
        """Return the route from a stored backup to the last entry of ``archive``, whatever revision that reaches."""
        (base,) = list_bases((), [snapshot])
        slices = self._archived_slices(base, archive)
        if not slices and archive.last > base.db.consistent_index:
            return None
        result = self._predict(base, slices, simulated=False) if slices else None
        self.revision = result.revision if result else base.db.revision
        route = self._route(base, slices, self.revision, "revision")
        if result:
            end = replace(route.candidate.end, doubts=result.doubts[:1], recorded_revision=result.recorded_revision)
            route = replace(route, candidate=replace(route.candidate, end=end))
        route = replace(
            route,
            rewind=replace(route.rewind, index=archive.last, kept_until=archive.complete_at),
        )
        traced = pairwise.trace_lineage(self.survey, snapshot, self._trusted, self.files, self._served)
        return self._through_archive(route, archive, traced)

    def _through_archive(self, route: Route, archive: ArchivedWal, of_base: Lineage) -> Route:
        source = route.source
        candidate = replace(
            route.candidate, enables_auth=source.from_index < archive.auth_enabled_at <= source.to_index
        )
        return replace(route, candidate=candidate, lineage=self._lineage_through(route, of_base))

    def _archived_slices(self, base: Base, archive: ArchivedWal) -> tuple[WalSlice, ...]:
        """Return the archived entries after a backup, unless its records contradict those before them."""
        if archive.last <= base.db.consistent_index:
            return ()
        if (copy := wal_copies.read_one(Location("", archive.path), self._open, b"")) is None:
            self.obstacles.append(f"cannot read {archive.path}")
            return ()
        self._copies.append(copy)
        (timeline,) = list_timelines((), (), [copy])
        fit = base_fit.check(replace(base, wal_dir=archive.path), timeline, (), (), self._open)
        if not fit.confirmed:
            self.obstacles.append(f"the WAL archive is not known to continue {base.db.path}: {fit.why}")
            return ()
        return tuple(timeline.slices_after(fit.index))

    def _lineage_through(self, route: Route, of_base: Lineage) -> Lineage:
        """Return the history that a route through the archive shares with the cluster. ``of_base`` is its backup's."""
        last = route.source.slices[-1] if route.source.slices else None
        own = self.timeline.proven_slices(last.last - layout.OVERLAP, last.last) if last and self.timeline else []
        if not (last and self.timeline and own and own[-1].last == last.last and route.source.revision_exact):
            return of_base
        locate = merge.locator([*self.timeline.disks, *self.timeline.rivals, *self._copies], self._open)
        archived = replace(last, first=max(own[-1].first, last.first))
        with contextlib.suppress(RequorumError):
            ours, theirs = (
                merge.fetch_entries([part], locate, merge.MAX_REPLAY_BYTES)
                for part in (replace(own[-1], first=archived.first), archived)
            )
            # etcd's versions encode the same entry differently.
            same = [*map(decode_entry, ours or ())] == [*map(decode_entry, theirs or ())]
            if ours and same and any(map(first_start.request_id_of, ours)):
                return Lineage(shared=route.source.revision, unbroken=True)
        return of_base

    def _users_in(self, db: DbEvidence) -> Users:
        """Return whether a member's db has the current users. After a crash, it can lack the latest changes."""
        wals = [member.known_log for member in self.survey.members if member.known_log and not self._serving]
        # The survey does not track changes of permissions, so with authentication any entry may be one.
        changes = [wal.last_index if db.auth_enabled else wal.users_changed_at for wal in wals]
        return "db" if max(changes, default=0) > db.applied_index else "current"

    def _spans(self, first: int, last: int) -> bool:
        """Record that the revisions ``first`` to ``last`` are in reach, and return whether the wanted one is."""
        first = max(first, FIRST_WRITE)
        if first <= last:
            self.reachable.append(IndexRange(first=first, last=last))
        return first <= self.revision <= last

    def _open(self, host: str, path: str) -> Connection:
        return self.files.open(host, path)

    def _with_whole_wal(self, member: MemberEvidence) -> MemberEvidence:
        host = self.files.host(member.host)
        with contextlib.suppress(RequorumError, OSError):
            if member.known_log and not host.has_python:
                self.obstacles.append(f"{member.host} needs python3 to plan a replay of its WAL")
                return replace(member, log=replace(member.known_log, runs=())) if self._serving else member
            if member.known_log and member.known_process and member.known_process.running:
                wal = known(host.call(base_reader.read_live_wal, member.data_dir, member.wal_dir))
                return replace(member, log=wal or member.log)
        return member

    def _timeline_of(self, members: Sequence[MemberEvidence]) -> Timeline | None:
        if self._serving:
            members = [
                member
                for member in members
                if member.name in self._serving and member.known_log and member.known_log.runs
            ]
        timelines = list_timelines(members, self.survey.forks, self.survey.wal_copies)
        timelines = [timeline for timeline in timelines if isinstance(timeline.head, MemberEvidence)]
        if len(timelines) == 1:
            return timelines[0]
        head = self._verdict.basis.follows if self.clear and self._verdict.basis else ""
        timelines.sort(key=lambda timeline: timeline.head.name != head)
        return next((timeline for timeline in timelines if any(disk.name == head for disk in timeline.disks)), None)

    def _fit(self, base: Base) -> BaseFit | None:
        survey, timeline = self.survey, self.timeline
        if timeline is None:
            return None
        surveyed = survey.fit_of(base.name, timeline.head.name)
        if surveyed and surveyed.bump:
            return None  # a route counts revisions from its base, and cannot cross a bump
        return surveyed or base_fit.check(base, timeline, survey.members, survey.compared, self._open)

    def _replay(
        self, base: Base | None, slices: Sequence[WalSlice], index: int = 0, *, ours: bool = True
    ) -> Route | None:
        """Return a route through ``slices``, which follow entry ``index``. Set ``ours`` for the cluster's own WAL."""
        start = base.db.revision if base else 1
        index = slices[0].first - 1 if slices else index or (base.db.applied_index if base else 0)
        slices = _up_to(slices, next((part.first - 1 for part in slices if not part.proven), 1 << 62))
        if self.revision <= start:
            return None
        end = slices[-1].last if slices else index
        if ours and self.timeline and end < self.timeline.wal.last_index:
            self.obstacles.append(f"the WAL has a gap at entry {end + 1}")
        if not slices:
            return None
        whole = self._predict(base, slices)
        # A member's db shows which revision its last entry reached, even if the simulation cannot.
        anchors = [other.db for other in self.dbs if ours and index < other.db.applied_index <= end]
        if any(not _explains(whole, start, db) for db in anchors):
            self.obstacles.append("a replay of the WAL does not arrive at the revision of the members' dbs")
            return None
        beyond = None
        repeatable = anchors and not 0 < whole.unchecked_deletion <= anchors[0].applied_index
        if repeatable and self._spans(start, anchors[0].revision):
            db = anchors[0]
            beyond = self._route(base, _up_to(slices, db.applied_index), db.revision, self._users_in(db))
            if db.auth_enabled:  # stopping early could turn authentication off
                return beyond
        needed = _up_to(slices, _index_of_write(whole.writes, self.revision - start) or end)
        result = self._predict(base, needed) if whole.doubts and needed != slices else whole
        if result.doubts:
            self.obstacles.append("the revisions of some WAL entries cannot be determined")
            return beyond
        # The end of a serving cluster's WAL may not be committed.
        if self._spans(start, min(result.revision, max(self._serving.values(), default=result.revision))):
            return self._route(base, needed, self.revision, "revision")
        return beyond

    def _predict(self, base: Base | None, slices: tuple[WalSlice, ...], *, simulated: bool = True) -> ReplayResult:
        disks: list[Disk] = [*self.survey.members, *self.survey.wal_copies, *self._copies]
        plan = MergePlan(
            follows=slices[0].member,
            base=base,
            from_index=slices[0].first - 1,
            to_index=slices[-1].last,
            to_term=0,
            slices=slices,
        )
        return merge.predict(plan, disks, self._open, in_full=True, simulated=simulated).tail

    def _route(self, base: Base | None, slices: tuple[WalSlice, ...], reaches: int, users: Users) -> Route:
        holder = None if base else next((item for item in self.survey.members if item.name == slices[0].member), None)
        label = "empty store" if base is None else f"{base.name}: db" if base.member else base.name
        first, last = (slices[0].first - 1, slices[-1].last) if slices else (0, 0)
        candidate = Candidate(
            id=f"{label} + WAL" if slices else label,
            base=base,
            holder=holder,
            end=ReplayResult(from_index=first, to_index=last, to_term=0, revision=self.revision, writes=(), doubts=()),
            pieces=slices,
            has_checksum=base is not None and base.has_checksum,
            count=Loss(at_most=-1, exact=False, why=(), unproven=""),  # the restore counts the loss, and sets the bump
        )
        rewind = Rewind(revision=self.revision, reaches=reaches, users=users)
        return Route(candidate=candidate, rewind=rewind, lineage=Lineage(shared=self.revision, unbroken=True))


def _up_to(slices: Sequence[WalSlice], index: int) -> tuple[WalSlice, ...]:
    return tuple(replace(part, last=min(part.last, index)) for part in slices if part.first <= index)


def _index_of_write(writes: Sequence[IndexRange], number: int) -> int:
    """Return the entry that makes write ``number``, counting from 1, or 0 if there are fewer."""
    for entries in writes:
        if number <= entries.count:
            return entries.first + number - 1
        number -= entries.count
    return 0


def _explains(replay: ReplayResult, start: int, db: DbEvidence) -> bool:
    """Return whether a replay from revision ``start`` can have a db's revision at that db's last entry."""
    revision = start + ranges.count(ranges.within(replay.writes, 0, db.applied_index))
    return revision >= db.revision if replay.doubts else revision == db.revision


def out_of_reach(finder: Finder, location: str = "", snapshot: DbEvidence | None = None) -> Refused:
    """Return the error for a failed search. Pass the snapshot and its location if the operator named one."""
    revision = finder.revision
    below = max((span.last for span in finder.reachable if span.last < revision), default=0)
    above = min((span.first for span in finder.reachable if span.first > revision), default=0)
    nearest = [str(number) for number in (below, above) if number]
    reasons = [*dict.fromkeys([_cause(finder, snapshot), *finder.obstacles])]
    if finder.unproven:
        reasons.append(f"{finder.unproven} has revision {revision}, but is not proven to match the cluster that far")
    if nearest:
        reasons.append(f"the nearest reachable revision{'s are' if below and above else ' is'} {join_names(nearest)}")
    return Refused(
        f"cannot reach revision {revision}: {'; '.join(reasons)}",
        code="revision-out-of-reach",
        changed="nothing was changed",
        hint=join_hints(_hints(finder, location, below or above)),
    )


def _hints(finder: Finder, location: str, nearest: int) -> Iterator[str | Hint]:
    def preview(snapshot: str, revision: int) -> Suggestion:
        return suggest("restore", *filter(None, [snapshot]), "--at", str(revision), "--dry-run")

    if finder.unproven:
        command = preview(finder.unproven, finder.revision)
        yield Hint("to use that db anyway, run ", command, ", then repeat it without --dry-run")
    if nearest:
        yield Hint(f"to preview revision {nearest}, run ", preview(location, nearest))
    if not finder.clear:
        yield Hint("run ", suggest("survey"), " to compare the members' data")
    if location:
        yield "omit the snapshot to search the members' files and the other backups"
    elif not finder.unproven:
        yield Hint(
            "to start from another backup, run ",
            suggest("restore", "FILE", "--at", str(finder.revision)).with_blank("FILE"),
        )


def _cause(finder: Finder, snapshot: DbEvidence | None) -> str:
    revision = finder.revision
    dbs = [snapshot] if snapshot else [base.db for base in finder.dbs]
    if not dbs and not finder.clear:
        return "it is unclear which data is the cluster's latest"
    if not dbs:
        for member in finder.survey.members:
            if isinstance(member.db, Unknown) and member.db.code != "absent":
                return f"cannot read {member.name}'s db: {member.db.unknown}"
        return "no member has an intact, trusted db"
    compacted = [db.compact_revision for db in dbs if revision < db.compact_revision]
    if not compacted:
        return "it is after the last write that can be restored"
    for member in () if snapshot else finder.survey.members:
        for run in revision_bumps.member_rebuild_records(member):
            if run.bumped_from < revision < run.bumped_to:
                return f"run {run.run} skipped it with a revision bump from {run.bumped_from} to {run.bumped_to}"
    subject = "the snapshot was" if snapshot else "the members' dbs were"
    return f"{subject} compacted at revision {min(compacted)}"
