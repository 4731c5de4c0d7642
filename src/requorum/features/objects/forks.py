"""Find where two histories diverge, and what each has done since.

Two histories share a write if both have a record with the same revision, key and value. Compaction removes records, so
a record that only one of them has proves a fork only if the other would still have it.

Invariant: revisions are compared only to order one history's writes against the fork point. No side is called newer.
"""

from collections import defaultdict
from dataclasses import dataclass
from typing import NamedTuple

from requorum.etcd.replay.past.versions import INFERRED
from requorum.etcd.spans import covers
from requorum.features.objects import bursts, comparison, times
from requorum.features.objects.catalog import Catalog, Warnings
from requorum.features.objects.comparison import Difference
from requorum.features.objects.history.model import History

MAX_EXAMPLES = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class ForkPoint:
    """The last write that two histories are known to share.

    - ``revision``: its revision, or 0 if none was found.
    - ``exact``: whether it is known that they share no later write.
    - ``diverged``: whether each has a write that the other never had.
    """

    revision: int
    exact: bool
    diverged: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class KindCount:
    """A number of objects of one kind, or of plain keys, and the names of the first few."""

    kind: str
    count: int
    examples: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnChanges:
    """What sets one side apart, without Leases, Events and heartbeats. The largest kinds come first.

    - ``only``: what the other side lacks, and is not known to have deleted.
    - ``changed``: what this side changed, and the other has as it was at the fork point.
    - ``deleted``: what this side deleted, and the other still has.
    """

    only: tuple[KindCount, ...] = ()
    changed: tuple[KindCount, ...] = ()
    deleted: tuple[KindCount, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Divergence:
    """The differences between the newest states of two histories.

    - ``earliest``, ``latest``: the bounds on the time of the last shared write, in RFC 3339. Each may be empty.
    - ``conflicting``: what both have with different values, where both or either may have changed it.
    - ``routine``: the number of Leases, Events and heartbeats that differ. Every running control plane writes them.
    - ``complete``: whether every key of both sides is known.
    """

    point: ForkPoint
    earliest: str = ""
    latest: str = ""
    first: OwnChanges
    second: OwnChanges
    conflicting: tuple[KindCount, ...] = ()
    routine: int = 0
    complete: bool = True


class _Write(NamedTuple):
    key: bytes
    revision: int
    digest: int


def find_point(a: History, b: History) -> ForkPoint:
    """Return the last write that two histories share."""
    end = min(a.revision, b.revision)
    untouched = _untouched(a, b)
    keys = {*a, *b} - untouched.keys() - {b""}
    shared = set(untouched.values())
    conflict = end + 1
    writes_of_a, writes_of_b = _writes(a, keys, end), _writes(b, keys, end)
    for writes, other_writes, other in ((writes_of_a, writes_of_b, b), (writes_of_b, writes_of_a, a)):
        for write in writes:
            if write in other_writes:
                shared.add(write.revision)
            elif write.revision < conflict and _is_refuted(write, other):
                conflict = write.revision
    if conflict > end and a.revision == b.revision and _live_values(a, keys) != _live_values(b, keys):
        return ForkPoint(revision=0, exact=False, diverged=True)  # compaction has removed the writes that differ
    revision = max((revision for revision in shared if revision < conflict), default=0)
    # The first write of a cluster has revision 2.
    return ForkPoint(revision=revision, exact=conflict <= max(revision, 1) + 1, diverged=conflict <= end)


def _untouched(a: History, b: History) -> dict[bytes, int]:
    """Return the revision of each key whose only record is the same in both. These are most keys, and are not decoded."""
    ours, theirs = a.settled.db.table, b.settled.db.table
    return {
        key: ours.revisions[position]
        for key, position in a.settled.positions.items()
        if key in b.settled and ours.identity(position) == theirs.identity(b.settled.positions[key])
    }


def _live_values(history: History, keys: set[bytes]) -> dict[bytes, int]:
    return {key: version.digest for key, version in history.state_at(keys=keys).versions.items()}


def _writes(history: History, keys: set[bytes], end: int) -> set[_Write]:
    """Return the puts and deletions of ``keys`` up to revision ``end`` whose revision is certain."""
    certain = (item for item in history.changes(keys=keys) if item.revision <= end and item.origin != INFERRED)
    return {_Write(item.key, item.revision, item.digest) for item in certain}


def _is_refuted(write: _Write, other: History) -> bool:
    """Return whether ``other``, which has no record of a write, would have one if it had ever applied the write."""
    if covers(other.known, write.revision, write.revision):
        return True
    if write.key not in other or other.complete_from is None:
        return False
    current = other.versions_of(write.key)[-1]
    return not current.deleted and current.revision <= write.revision


def describe(a: Catalog, b: Catalog, point: ForkPoint, *, damaged: bool = False) -> Divergence:
    """Sort the differences that ``requorum diff`` lists by the side that caused them.

    ``damaged`` says that a side may have lost records, so that a missing key does not show a deletion.
    """
    complete = not damaged and a.history.complete_from is not None and b.history.complete_from is not None
    shared = point.revision if complete else 0
    found: dict[tuple[str, Catalog | None], list[Difference]] = defaultdict(list)
    routine = 0
    for key in sorted({*a.history, *b.history} - _untouched(a.history, b.history).keys() - {b""}):
        for item in comparison.compare(a, b, [key], Warnings(), unified=False, show_secrets=False):
            if bursts.is_routine(b if item.new_revision else a, key):
                routine += 1
            else:
                found[_attribute(item, a, b, shared)].append(item)

    def own_changes(side: Catalog) -> OwnChanges:
        only, changed, deleted = (_count(found[change, side]) for change in ("only", "changed", "deleted"))
        return OwnChanges(only=only, changed=changed, deleted=deleted)

    earliest, latest = times.bounds(_period(a, b, point.revision))
    return Divergence(
        point=point,
        earliest=earliest,
        latest=latest,
        first=own_changes(a),
        second=own_changes(b),
        conflicting=_count(found["conflicting", None]),
        routine=routine,
        complete=complete,
    )


def _attribute(item: Difference, a: Catalog, b: Catalog, shared: int) -> tuple[str, Catalog | None]:
    """Return what happened to a key that differs, and on which side. Both had every write up to revision ``shared``."""
    if item.old_revision and item.new_revision:
        if item.old_revision <= shared < item.new_revision:
            return "changed", b
        if item.new_revision <= shared < item.old_revision:
            return "changed", a
        return "conflicting", None
    holder, other = (a, b) if item.old_revision else (b, a)
    # A value from after the fork point is only on its side, even if the other side has deleted an earlier one.
    written = item.old_revision or item.new_revision or 0
    return ("deleted", other) if written <= shared else ("only", holder)


def _count(items: list[Difference]) -> tuple[KindCount, ...]:
    names: dict[str, list[str]] = defaultdict(list)
    for item in items:
        names[item.object.kind].append(item.object.title.removeprefix(f"{item.object.kind} "))
    kinds = sorted(names, key=lambda kind: (-len(names[kind]), kind))
    return tuple(
        KindCount(kind=kind, count=len(names[kind]), examples=(*names[kind][:MAX_EXAMPLES],)) for kind in kinds
    )


def _period(a: Catalog, b: Catalog, revision: int) -> times.Period:
    """Return the period in which a shared revision was written. Each side's later writes bound it."""
    if not revision:
        return times.Period()
    periods = [times.Clock(side).period(revision) for side in (a, b)]
    earliest, latest = max(period.earliest for period in periods), min(period.latest for period in periods)
    return times.Period(earliest, latest) if earliest <= latest else times.Period()
