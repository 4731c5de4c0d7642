"""Compare a snapshot's records with the WAL entries around its index.

A cluster that is restored with the same token reuses its IDs, indexes and terms. Only the data can show that a snapshot
and a WAL share a timeline: the entries before the index must have written the snapshot's latest revisions, in order,
and the entries after it must refer to revisions that a replay produces.
"""

from dataclasses import dataclass
from typing import Dict, List, Mapping, Optional, Sequence, Set, Tuple

from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.replay import matching, permissions, requests, simulate
from requorum.etcd.replay.writes import WalWrites


@dataclass(frozen=True)
class Overlap:
    """The result of pairing a db's revisions with the entries up to its index.

    - ``matched``: the number of distinct writes that are in both. A repeated write counts once.
    - ``unmatched``: the number of the oldest entries that may put a key, but explain no further revision.
    - ``last_write``: the newest entry that may have written the db's last revision.
    - ``contradiction``: why the entries cannot have produced the db, or an empty string.
    """

    matched: int = 0
    unmatched: int = 0
    last_write: int = 0
    contradiction: str = ""


@dataclass(frozen=True)
class References:
    """Counts of the distinct revisions that the entries after a db's index refer to.

    - ``to_db``: revisions in the db at which a transaction correctly expected a key to have been modified.
    - ``to_replay``: the same, for the revisions that the replay adds.
    - ``to_future``: revisions that the replay had not reached when an entry referred to them.
    - ``misplaced``: revisions that the replay had added, but without writing the key that an entry expected.
    - ``unmet``: revisions that entries expected, but at which no condition ever held.
    - ``newer``: revisions that are later than the expected key's last change. A client that lost a race expects an
      earlier one. A cache from before a restore can expect a later one, but not one that a bump has lifted.
    """

    to_db: int = 0
    to_replay: int = 0
    to_future: int = 0
    misplaced: int = 0
    unmet: int = 0
    newer: int = 0


def compare_records(facts: DbFacts, entries: Mapping[int, Entry], index: int, *, begins_empty: bool) -> Overlap:
    """Pair a db's revisions with ``entries``, which may have gaps, working backward from ``index``.

    Set ``begins_empty`` if the store was empty before entry 1. Raises EtcdFileError, BadPage or WireError if the db or
    an entry cannot be read.
    """
    first = min(entries, default=index + 1)
    revisions = matching.latest_revisions(facts, index - first + 1)
    may_reject = WalWrites(entries.values()).may_reject or bool(facts.alarms) or facts.auth_enabled
    pairing = matching.pair(revisions, entries, range(index, first - 1, -1), may_reject=may_reject)
    if pairing.lacking:
        return missing_write(pairing.lacking)
    if begins_empty and first == 1 and not pairing.reachable >> (facts.revision - 1) & 1:
        return Overlap(contradiction=f"WAL entries 1 to {index} did not write the snapshot's records")
    return Overlap(len(pairing.distinct), pairing.unmatched, pairing.last_write or first - 1)


def missing_write(index: int) -> Overlap:
    """Return the result for a db that lacks the write in entry ``index``."""
    return Overlap(contradiction=f"the snapshot lacks the write in WAL entry {index}")


def find_unapplied(store: simulate.Store, entries: Mapping[int, Entry], index: int) -> int:
    """Return an entry up to ``index`` whose put must have succeeded but is not in ``store``, or 0.

    :func:`compare_records` allows any transaction to have failed. That is impossible if its conditions hold in the
    store, and no entry since can have given the key its present state. The search stops at a missing entry.
    """
    absent = {
        put.key
        for entry in entries.values()
        for put in requests.puts_of(requests.request_of(entry))
        if put.key not in store.keys
    }
    unchanged = absent | set(store.keys)
    while index in entries and not store.doubts:
        entry, request = entries[index], requests.request_of(entries[index])
        if requests.may_reject_writes(request) and not permissions.is_query(entry):
            break
        for put in requests.puts_of(request):
            if put.key in store.keys and (put.ignore_value or put.value == store.keys[put.key].value):
                unchanged.discard(put.key)
        for delete in requests.deletes_of(request):
            deleted = {key for key in absent if isinstance(delete, requests.Revoke) or delete.covers(key)}
            unchanged -= deleted
            absent -= deleted
        if _certain_put(request, store) in unchanged and (
            store.policy is None or store.policy.permits(entry, request, store.keys_of_lease)
        ):
            return index
        index -= 1
    return 0


def _certain_put(request: requests.Request, store: simulate.Store) -> Optional[bytes]:
    """Return the key that a request would put, if its success depends only on that key's state in ``store``."""
    compares, operations = (request.compares, request.success) if isinstance(request, requests.Txn) else ((), [request])
    put = operations[0] if len(operations) == 1 else None
    if not isinstance(put, requests.Put) or put.lease or put.ignore_value or put.ignore_lease:
        return None
    holds = all(compare.key == put.key and not compare.end and store.evaluate(compare) for compare in compares)
    return put.key if holds else None


def expected_revisions(entry: Entry) -> List[requests.Compare]:
    """Return an entry's conditions that a key was last modified at a given revision, as in each Kubernetes update."""
    request = requests.request_of(entry)
    return [
        compare
        for compare in (request.compares if isinstance(request, requests.Txn) else ())
        if requests.expected_revision(compare)
    ]


def count_references(store: simulate.Store, entries: Sequence[Entry], bump: int = 0) -> References:
    """Apply ``entries`` to ``store``, and count the revisions that their conditions refer to.

    ``bump`` is the revision bump that ``store`` has just been restored with.
    """
    start = store.revision
    expected: Set[int] = set()
    correct: Set[int] = set()
    future: Set[int] = set()
    misplaced: Set[int] = set()
    newer: Set[int] = set()
    written: Set[Tuple[bytes, int]] = set()
    for entry in entries:
        if store.doubts:
            break
        for compare in expected_revisions(entry):
            expected.add(compare.number)
            record = store.keys.get(compare.key)
            if record and record.mod_revision < compare.number > start - bump // 2:
                newer.add(compare.number)
            if store.evaluate(compare):
                correct.add(compare.number)
            elif compare.number > store.revision:
                future.add(compare.number)
            elif compare.number > start and (compare.key, compare.number) not in written:
                misplaced.add(compare.number)
        if store.apply([entry]).writes:
            written.update((put.key, store.revision) for put in requests.puts_of(requests.request_of(entry)))
    in_db = sum(revision <= start for revision in correct)
    return References(in_db, len(correct) - in_db, len(future), len(misplaced), len(expected - correct), len(newer))


def count_reused_revisions(store: simulate.Store, entries: Sequence[Entry]) -> int:
    """Count the revisions that ``entries`` seem to have written, although ``store`` has used them for other writes.

    A condition on a key that an earlier entry put must expect the store's version of it, or a later revision than the
    store's. Nothing is applied, so the entries may have gaps.
    """
    put: Set[bytes] = set()
    reused: Set[int] = set()
    for entry in entries:
        for compare in expected_revisions(entry):
            record = store.keys.get(compare.key)
            is_stored_version = record is not None and record.mod_revision == compare.number
            if compare.key in put and compare.number <= store.revision and not is_stored_version:
                reused.add(compare.number)
        put.update(request.key for request in requests.puts_of(requests.request_of(entry)))
    return len(reused)


def revision_offsets(store: simulate.Store, entries: Sequence[Entry]) -> List[int]:
    """Apply ``entries`` to ``store``, and return how far their conditions are ahead of the revisions that it assigns.

    Only conditions on keys that these entries wrote are used. Each distinct offset is returned once, in order. The
    first ones are the most reliable, because a condition that fails here may have held in the cluster.
    """
    start = store.revision
    offsets: Dict[int, None] = {}
    for entry in entries:
        for compare in expected_revisions(entry):
            record = store.keys.get(compare.key)
            if record and record.mod_revision > start and compare.number > store.revision:
                offsets[compare.number - record.mod_revision] = None
        store.apply([entry])
    return list(offsets)
