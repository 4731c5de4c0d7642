"""The surviving versions and deletions of every key, and how far back they reach."""

import heapq
from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain, takewhile
from operator import attrgetter

from requorum.etcd.replay.past.settling import Settled
from requorum.etcd.replay.past.versions import INFERRED, Change
from requorum.etcd.spans import ENDLESS, Span, covers, span_at
from requorum.features.objects.history.archive.spool import Spool
from requorum.survey.evidence.revision_bumps import may_include_bump

Version = Change
_REVISION = attrgetter("revision")


def _position(version: Version) -> tuple[int, int]:
    return version.revision, version.sub or 0


@dataclass(frozen=True, slots=True)
class Deletion:
    """The deletion of a key.

    - ``exact``: if False, the key was deleted at or before ``revision``.
    - ``last``: the newest surviving version before the deletion, or None if the value is gone.
    - ``stale``: whether the key may have changed again between ``last`` and the deletion.
    - ``expired``: whether the key was deleted because its etcd lease ended. Only the WAL shows this.
    """

    key: bytes
    revision: int
    exact: bool
    last: Version | None
    stale: bool
    expired: bool


@dataclass(frozen=True)
class State:
    """The keys at one revision.

    - ``versions``: the keys whose version at that revision is certain.
    - ``stale``: the newest earlier version of each key that may have been changed or deleted since.
    - ``missing``: the keys that existed, or may have, and of which no earlier value survives.
    - ``complete``: whether ``versions`` is the whole store. If not, even the names of some keys may be unknown.
    """

    revision: int
    versions: dict[bytes, Version]
    stale: dict[bytes, Version]
    missing: tuple[bytes, ...]
    complete: bool


@dataclass(frozen=True)
class History:
    """What a db, its WAL and older backups show of the past. The files must remain in place while values are read.

    - ``versions``: each key's puts and deletions, oldest first, unless it is ``settled``.
    - ``settled``: the keys that have nothing but one put. Each is read from the db when it is needed.
    - ``cluster_id``: the cluster that wrote the WAL, or 0.
    - ``backups``: the revision of each backup that was used, by path.
    - ``revision``: the newest known revision.
    - ``complete``: the revisions at which every key and value is known.
    - ``known``: the revisions of which every change is known.
    - ``indexes``: the WAL entry that wrote each revision before those in ``spool``, where known.
    - ``expiries``: the revisions at which an etcd lease ended.
    - ``undecided``: the number of WAL entries left out because their effect or revision cannot be established.
    - ``uncommitted``: the number of writes left out because the WAL does not show that they were committed.
    - ``notes``: what the user should know about damaged or unused input. The two counts above are not repeated.
    - ``bump``: the revision that the last restore with a revision bump skipped to, or 0.
    - ``contradicted``: whether the db and the WAL contradict each other.
    - ``spool``: the changes from the WAL archive. ``versions`` includes them, but reads each from disk, so do not
      collect them all.
    """

    versions: Mapping[bytes, Sequence[Version]]
    revision: int
    compact_revision: int
    complete: tuple[Span, ...]
    known: tuple[Span, ...]
    indexes: Mapping[int, int]
    expiries: frozenset[int]
    undecided: int
    uncommitted: int
    notes: tuple[str, ...]
    bump: int = 0
    settled: Settled = field(default_factory=Settled)
    backups: Mapping[str, int] = field(default_factory=dict)
    cluster_id: int = 0
    contradicted: bool = False
    spool: Spool | None = None

    def __contains__(self, key: bytes) -> bool:
        return key in self.versions or key in self.settled

    def __iter__(self) -> Iterator[bytes]:
        return chain(self.versions, self.settled)

    def versions_of(self, key: bytes) -> Sequence[Version]:
        """Return a key's puts and deletions, oldest first. Raises KeyError."""
        return self.versions.get(key) or self.settled[key]

    @property
    def complete_from(self) -> int | None:
        """The revision from which nothing is missing, or None if even the newest state is incomplete."""
        span = span_at(self.complete, self.revision)
        return span[0] if span else None

    @property
    def partial_from(self) -> int:
        """The oldest revision whose state or changes are known. Single versions can be older."""
        return min((first for first, _ in (*self.complete, *self.known)), default=self.revision)

    def is_complete_at(self, revision: int) -> bool:
        """Return whether every key and value at ``revision`` is known."""
        return span_at(self.complete, revision) is not None

    def nearest_complete(self, revision: int) -> tuple[int, ...]:
        """Return the closest revisions below and above ``revision`` at which the state is complete."""
        below = [min(last, revision - 1) for first, last in self.complete if first < revision]
        above = [max(first, revision + 1) for first, last in self.complete if last > revision]
        return (*below[-1:], *above[:1])

    def index_of(self, revision: int) -> int:
        """Return the WAL entry that wrote a revision, or 0 if it is unknown."""
        if self.spool and self.spool.start < revision <= self.spool.revision:
            return self.spool.indexes[revision - self.spool.start - 1]
        return self.indexes.get(revision, 0)

    def revision_by(self, index: int) -> int:
        """Return the last revision that an entry up to ``index`` is known to have written, or 0."""
        if self.spool and (count := bisect_right(self.spool.indexes, index)):
            return self.spool.start + count
        position = bisect_right(self._indexed, index, key=self.indexes.__getitem__)
        return self._indexed[position - 1] if position else 0

    @cached_property
    def _indexed(self) -> list[int]:
        return sorted(self.indexes)

    def skipped_after(self, revision: int) -> int | None:
        """Return the last write before ``revision`` if a restore's revision bump may have skipped ``revision``."""
        if revision >= self.bump:
            return None
        written = {self.bump, 1, *(version.revision for version in self._until(self.bump))}
        written.update(at for at, _ in self.settled.between(0, self.bump))
        before, after = max(at for at in written if at <= revision), min(at for at in written if at > revision)
        return before if before < revision and (after == self.bump or may_include_bump(after - before)) else None

    def changes(self, after: int = 0, keys: Collection[bytes] | None = None) -> list[Version]:
        """Return the puts and deletions of ``keys``, or of all keys, after a revision, oldest first."""
        found: list[Version] = []
        for _, versions in self._of(keys):
            found += versions[bisect_right(versions, after, key=_REVISION) :]
        return sorted(found, key=_position)

    def newest_changes(self, limit: int, after: int, keys: Collection[bytes]) -> tuple[list[Version], int]:
        """Return the last ``limit`` results of :meth:`changes`, and the number of older ones, which are not collected."""
        found: list[Version] = []
        total = 0
        for _, versions in self._of(keys):
            first = bisect_right(versions, after, key=_REVISION)
            total += len(versions) - first
            for position in range(max(first, len(versions) - limit), len(versions)):
                insort(found, versions[position], key=_position)
                if len(found) > limit:
                    del found[0]
        return found, total - len(found)

    def puts_between(self, after: int, before: int) -> Iterator[tuple[int, bytes]]:
        """Yield the revision and the key of each put between two revisions, oldest first."""
        puts = self._unsettled_puts
        within = range(bisect_left(puts, (after + 1,)), bisect_left(puts, (before,)))
        spooled = self.spool.puts_between(after, before) if self.spool else ()
        return chain(heapq.merge(map(puts.__getitem__, within), self.settled.between(after, before)), spooled)

    @cached_property
    def _unsettled_puts(self) -> list[tuple[int, bytes]]:
        in_memory = self._until(self.spool.start if self.spool else ENDLESS)
        return sorted((put.revision, put.key) for put in in_memory if not put.deleted)

    def _until(self, revision: int) -> Iterator[Version]:
        """Yield the changes up to a revision, except those of settled keys."""
        for versions in self.versions.values():
            yield from takewhile(lambda version: version.revision <= revision, versions)

    def _of(self, keys: Collection[bytes] | None) -> Iterator[tuple[bytes, Sequence[Version]]]:
        yield from (item for item in self.versions.items() if keys is None or item[0] in keys)
        yield from ((put.key, [put]) for put in self.settled.load(self.settled if keys is None else keys))

    def state_at(self, revision: int | None = None, keys: Collection[bytes] | None = None) -> State:
        """Return the state of ``keys``, or of all keys, at ``revision``, which defaults to the newest."""
        revision = self.revision if revision is None else revision
        complete = self.is_complete_at(revision)
        certain, stale, missing = {}, {}, []
        for key, versions in self._of(keys):
            position = bisect_right(versions, revision, key=_REVISION)
            following = versions[position] if position < len(versions) else None
            if position and not (version := versions[position - 1]).deleted:
                if complete or self._lasted(version, following, revision):
                    certain[key] = version
                else:
                    stale[key] = version
            elif not complete and following and following.previous != 0:
                still_deleted = position and covers(self.known, versions[position - 1].revision + 1, revision)
                if not still_deleted and (following.create_revision or 0) <= revision:
                    missing.append(key)
        return State(revision, certain, stale, tuple(sorted(missing)), complete)

    def deletions(self) -> list[Deletion]:
        """Return every deletion, oldest first, including those of keys that were created again."""
        found = (deletion for key in self.versions for deletion in self.deletions_of(key))
        return sorted(found, key=attrgetter("revision", "key"))

    def deletions_of(self, key: bytes) -> Iterator[Deletion]:
        """Yield the deletions of one key, oldest first."""
        last = None
        for version in self.versions.get(key, ()):
            if version.deleted:
                exact = version.origin != INFERRED
                stale = last is not None and not (exact and self._lasted(last, version, version.revision - 1))
                yield Deletion(key, version.revision, exact, last, stale, exact and version.revision in self.expiries)
            last = None if version.deleted else version

    def _lasted(self, version: Version, following: Version | None, revision: int) -> bool:
        """Return whether ``version`` was certainly still current at ``revision``."""
        if (following and following.previous == version.revision) or covers(self.known, version.revision + 1, revision):
            return True
        later = bisect_left(self.complete, revision, key=lambda span: span[1])
        return later < len(self.complete) and (not following or self.complete[later][0] < following.revision)
