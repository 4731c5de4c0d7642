"""Group deletions into bursts, and find the revision just before each."""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.base.serialization import decoding
from requorum.etcd import messages, protowire
from requorum.features.objects.catalog import NAMESPACES, Catalog
from requorum.features.objects.history.model import Deletion
from requorum.survey.kubernetes import keys

MAX_OTHER_WRITES = 20
"""A burst ends after this many revisions with other puts, not counting Leases and Events."""
MAX_RENEWALS = 15
"""A burst also ends once one Lease has been renewed this often, which takes a leader about 30 seconds."""
_ROUTINE = (("", "events"), ("coordination.k8s.io", "leases"))
_DELETION_TIMESTAMP = (2, 1, 9)
"""The field numbers of runtime.Unknown.raw, the object's metadata, and ObjectMeta.deletionTimestamp."""


@dataclass(frozen=True)
class Burst:
    """Deletions that happened together, from revision ``first`` to ``last``.

    - ``before``: the last revision before any of the objects was deleted or marked for deletion.
    - ``exact``: if False, the deletions happened at unknown revisions from ``first`` to ``last``, and ``before`` is the
      newest surviving version of any of the keys.
    - ``routine``: whether only Events, Leases and expired keys were deleted.
    """

    before: int
    first: int
    last: int
    deletions: tuple[Deletion, ...]
    exact: bool
    routine: bool


def find(catalog: Catalog, deletions: Sequence[Deletion] | None = None) -> list[Burst]:
    """Group ``deletions``, or all of the history's, into bursts, oldest first."""
    ordered = sorted(
        catalog.history.deletions() if deletions is None else deletions, key=lambda deletion: deletion.revision
    )
    pauses, namespaces = _Pauses(catalog), _namespace_deletions(catalog)
    deliberate, routine = [], []
    inferred: dict[tuple[int, bool], list[Deletion]] = {}
    for deletion in ordered:
        name = catalog.names[deletion.key]
        periods = namespaces.get(name.namespace, ()) if name else ()
        began = next((first for first, last in periods if first <= deletion.revision <= last), None)
        unimportant = deletion.expired or (began is None and is_routine(catalog, deletion.key))
        if not deletion.exact:
            inferred.setdefault((deletion.revision, unimportant), []).append(deletion)
        elif unimportant:
            routine.append((deletion.revision, deletion))
        else:
            deliberate.append((began or marked_at(catalog, deletion.key, deletion.revision), deletion))
    bursts = _group(deliberate, pauses, routine=False) + _group(routine, pauses, routine=True)
    for (last, unimportant), group in inferred.items():
        seen = [deletion.last.revision for deletion in group if deletion.last]
        bursts.append(Burst(max(seen), min(seen) + 1, last, tuple(group), False, unimportant))
    return sorted(bursts, key=lambda burst: (burst.last, burst.first))


def marked_at(catalog: Catalog, key: bytes, revision: int) -> int:
    """Return the revision at which an object that was deleted at ``revision`` got its deletionTimestamp, if earlier."""
    versions = catalog.history.versions_of(key)
    for position in reversed(range(bisect_left(versions, revision, key=lambda version: version.revision))):
        if not _is_terminating(catalog.plaintext(versions[position])):
            break
        revision = versions[position].revision
    return revision


def _is_terminating(value: bytes) -> bool:
    try:
        if value.startswith(keys.PROTOBUF):
            value = value[len(keys.PROTOBUF) :]
            for wanted in _DELETION_TIMESTAMP:
                found = (field for number, _, field in protowire.fields(value) if number == wanted)
                value = messages.as_bytes(next(found, b""))
            return bool(value)
        metadata = decoding.from_json(value, dict).get("metadata") if b'"deletionTimestamp"' in value else None
    except (protowire.WireError, *decoding.ERRORS):
        return False
    return isinstance(metadata, dict) and bool(metadata.get("deletionTimestamp"))


def is_routine(catalog: Catalog, key: bytes) -> bool:
    """Return whether a key is an Event, a Lease or a heartbeat."""
    name = catalog.names[key]
    return (name.group, name.resource) in _ROUTINE if name else keys.is_heartbeat(key)


def _namespace_deletions(catalog: Catalog) -> dict[str, list[tuple[int, int]]]:
    """Return the ranges of revisions in which each namespace was terminating, even if it still is."""
    result: dict[str, list[tuple[int, int]]] = {}
    history = catalog.history
    for key, name in catalog.objects_of(NAMESPACES).items():
        for end in (*(deletion.revision for deletion in history.deletions_of(key)), history.revision + 1):
            if (start := marked_at(catalog, key, end)) < end:
                result.setdefault(name.name, []).append((start, end))
    return result


class _Pauses:
    """The writes that show time passing between two deletions."""

    def __init__(self, catalog: Catalog) -> None:
        self.catalog, self.known = catalog, catalog.history.known

    def separates(self, after: int, before: int) -> bool:
        """Return whether enough happened between two revisions to end a burst."""
        if before - after <= MAX_RENEWALS:
            return False
        known = sum(max(min(last, before - 1) - max(first, after + 1) + 1, 0) for first, last in self.known)
        others: set[int] = set()
        renewals: dict[bytes, int] = {}
        for revision, key in self.catalog.history.puts_between(after, before):
            if is_routine(self.catalog, key):
                renewals[key] = renewals.get(key, 0) + 1
            else:
                others.add(revision)
            if len(others) >= MAX_OTHER_WRITES or renewals.get(key, 0) >= MAX_RENEWALS:
                return True
        return before - after - 1 - known >= MAX_OTHER_WRITES


def _group(started: list[tuple[int, Deletion]], pauses: _Pauses, *, routine: bool) -> list[Burst]:
    """Group deletions by the revisions at which they began, so that a stuck finalizer joins no unrelated bursts."""
    groups: list[tuple[int, list[Deletion]]] = []
    reached = 0
    for start, deletion in sorted(started, key=lambda pair: pair[0]):
        if not groups or pauses.separates(reached, start):
            groups.append((start, []))
        groups[-1][1].append(deletion)
        reached = max(reached, start)
        if not pauses.separates(reached, deletion.revision):
            reached = max(reached, deletion.revision)
    for _, group in groups:
        group.sort(key=lambda deletion: deletion.revision)
    return [
        Burst(start - 1, group[0].revision, group[-1].revision, tuple(group), True, routine) for start, group in groups
    ]
