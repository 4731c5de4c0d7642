"""Match a db's records with the WAL entries that wrote them.

Two facts hold for a db and a WAL of one timeline, and every rule here follows from them:

- An entry adds at most one revision, and revisions are in the order of their entries.
- An unconditional put adds exactly one, unless an alarm or a permission rejects it.

:func:`pair` finds every way in which the last entries can have written the db's last revisions. :func:`find_anchors`
places records anywhere in the WAL. How many matches count as proof is the caller's decision. See
docs/design/matching.md.
"""

import contextlib
import itertools
from collections import Counter
from typing import Dict, FrozenSet, Iterable, Iterator, List, Mapping, NamedTuple, Optional, Sequence, Set, Tuple

from requorum.etcd import messages
from requorum.etcd.bolt.bbolt import Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc import dbfile
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.replay import requests
from requorum.etcd.replay.simulate import Written
from requorum.etcd.replay.writes import Change, EntryWrites, Revision, WalWrites, change_of

FIRST_REVISION = 2
"""The revision of the first write to an empty store."""
_BUMP = messages.decode_key_value(b"")


def records_of(bolt: Bolt) -> Iterator[Written]:
    """Yield a db's records, newest first, including the empty marker of a ``--bump-revision``."""
    bucket = bolt.bucket(b"key")
    for item in bolt.backwards(bucket) if bucket is not None else ():
        yield Written(*dbfile.parse_revision(item.key), messages.decode_key_value(item.value))


@contextlib.contextmanager
def _unchanged(facts: DbFacts) -> Iterator[Bolt]:
    with Bolt(facts.path) as bolt:
        if bolt.meta.txid != facts.txid:
            raise EtcdFileError(facts.path, "the db has changed since it was first read", "changed")
        yield bolt


def records_newest_first(facts: DbFacts) -> Iterator[Written]:
    """Yield the records that entries wrote. Raises EtcdFileError if the db has changed since ``facts`` was read."""
    with _unchanged(facts) as bolt:
        yield from (written for written in records_of(bolt) if written.deleted or written.record != _BUMP)


def latest_revisions(facts: DbFacts, count: int) -> List[Revision]:
    """Return a db's last ``count`` revisions, newest first, or all if it has fewer. Compacted ones have no changes.

    Raises EtcdFileError if the db has changed since ``facts`` was read, BadPage or WireError.
    """
    numbers = range(facts.revision, max(facts.revision - count, FIRST_REVISION - 1), -1)
    found: Dict[int, Set[Change]] = {}
    with _unchanged(facts) as bolt:
        for main, _, deleted, record in records_of(bolt):
            if main not in numbers:
                break
            found.setdefault(main, set()).add(change_of(record, deleted=deleted))
        bolt.reload()
        if bolt.meta.txid >= facts.txid + 2:  # bbolt can reuse the pages after two more commits
            raise EtcdFileError(facts.path, "the db changed while it was being read", "changed")
    return [
        Revision(main, frozenset(found[main]), main > facts.compact_revision) if main in found else Revision(main)
        for main in numbers
    ]


def is_bump(revision: Revision) -> bool:
    """Return whether a revision is the marker of a ``--bump-revision``, which no entry wrote."""
    return change_of(_BUMP, deleted=False) in revision.changes


class _Masks:
    """An index of a db's latest revisions. In each mask, bit N stands for the Nth revision before the last one."""

    def __init__(self, revisions: Sequence[Revision]) -> None:
        self.writable = self.compacted = self.only_deletions = 0
        groups: Dict[Revision, int] = {}  # a heartbeat can repeat one write thousands of times
        for position, revision in enumerate(revisions):
            if is_bump(revision):
                continue
            self.writable |= 1 << position
            if not revision.changes:
                self.compacted |= 1 << position
                continue
            if all(value is None for _, value in revision.changes):
                self.only_deletions |= 1 << position
            group = revision._replace(number=0)
            groups[group] = groups.get(group, 0) | 1 << position
        counts = Counter(change for group in groups for change in group.changes)
        self._groups = groups
        self._by_rarest_change: Dict[Change, List[Revision]] = {}
        self._by_key: Dict[bytes, List[Revision]] = {}
        for group in groups:
            self._by_rarest_change.setdefault(min(group.changes, key=counts.__getitem__), []).append(group)
            for key, _ in group.changes:
                self._by_key.setdefault(key, []).append(group)

    def written_by(self, writes: EntryWrites) -> Dict[Revision, int]:
        """Return the surviving writes that a put, delete or transaction can have made, each with its mask."""
        found = [group for change in writes.named for group in self._by_rarest_change.get(change, ())]
        for write in requests.writes_of(writes.request) if writes.has_unnamed else ():
            if isinstance(write, requests.Put):
                found += self._by_key.get(write.key, ()) if write.ignore_value else ()
            elif write.end:
                found += [group for key, groups in self._by_key.items() if write.covers(key) for group in groups]
        # A range delete finds its own revision once for each key, and each check reads all of that revision's keys.
        return {group: self._groups[group] for group in dict.fromkeys(found) if writes.could_write(group)}


class Path(NamedTuple):
    """One way in which entries can have written the db's last revisions.

    - ``last_write``: the entry that wrote the newest revision that any entry did.
    - ``matched``: the number of surviving revisions that count as evidence for it.
    - ``ahead``: the number of revisions that were written after the last entry.
    """

    last_write: int = 0
    matched: int = 0
    ahead: int = 0

    @property
    def merit(self) -> Tuple[int, int]:
        """A sort key that prefers more evidence, and then fewer revisions without an entry."""
        return self.matched, -self.ahead


class Pairing:
    """All the ways in which the entries so far, newest first, can have written a db's last revisions.

    - ``reachable``: bit N is set if they can account for exactly N revisions. It is never 0.
    - ``paths``: the best path for each such N, if paths are tracked.
    - ``oldest``: the index of the oldest entry that was added.
    - ``lacking``: the entry whose write the db must have but lacks, or 0.
    - ``last_write``: the newest entry that can have written the db's last revision, or 0.
    - ``distinct``: the surviving writes with a put whose key and value an entry states. A repeated one counts once.
    - ``unmatched``: the number of the oldest entries that may put a key, but explain no further revision.
    """

    def __init__(self, revisions: Sequence[Revision], *, may_reject: bool, max_ahead: int, with_paths: bool) -> None:
        starts = range(min(max_ahead, len(revisions)) + 1)
        self.reachable = (1 << len(starts)) - 1
        self.paths = {ahead: Path(ahead=ahead) for ahead in starts} if with_paths else {}
        self.oldest = self.lacking = self.last_write = self.unmatched = 0
        self.distinct: Set[FrozenSet[Change]] = set()
        self._masks, self._may_reject = _Masks(revisions), may_reject
        self._named_only = max_ahead > 0  # with an unknown start, an unnamed change would often match by chance
        has_older = bool(revisions) and revisions[-1].number > FIRST_REVISION
        self._unexamined = 1 << len(revisions) if has_older else 0

    def add(self, index: int, request: requests.Request) -> None:
        """Extend every pairing by the next older entry, or set ``lacking`` if it rules them all out."""
        self.oldest = index
        if not requests.may_write(request):
            return
        masks, known = self._masks, len(self.distinct)
        possible, evidence = self._match(request)
        must_write = not self._may_reject and requests.is_plain_put(request)
        moved = self.reachable & possible
        stayed = self.reachable & self._unexamined if must_write else self.reachable
        if not (moved or stayed):
            self.lacking = index
            return
        if request is not requests.UNDECODABLE:
            # Shorter pairings are no evidence: any revocation matches the db's last deletion, however old it is.
            longest = 1 << self.reachable.bit_length() - 1
            explained = must_write or longest & (possible | masks.compacted << 1) or len(self.distinct) > known
            self.unmatched = 0 if explained else self.unmatched + bool(requests.puts_of(request))
        if moved and not self.last_write:
            self.last_write = index
        self.reachable = stayed | moved << 1
        before, self.paths = self.paths, {used: path for used, path in self.paths.items() if stayed >> used & 1}
        for used, path in before.items():
            if moved >> used & 1:
                longer = Path(path.last_write or index, path.matched + (evidence >> used & 1), path.ahead)
                if used + 1 not in self.paths or longer.merit > self.paths[used + 1].merit:
                    self.paths[used + 1] = longer

    def _match(self, request: requests.Request) -> Tuple[int, int]:
        """Return the masks of the revisions that a request can have written, and of those that count as evidence."""
        masks, writes = self._masks, EntryWrites(request)
        if request is requests.UNDECODABLE:
            return masks.writable, 0
        surviving, named = masks.only_deletions if isinstance(request, requests.Revoke) else 0, 0
        for revision, mask in masks.written_by(writes).items():
            surviving |= mask
            stated = revision.changes & writes.named
            named |= mask if stated else 0
            if self.reachable & mask and any(value is not None for _, value in stated):
                self.distinct.add(revision.changes)
        return surviving | masks.compacted, named if self._named_only else surviving


def pair(
    revisions: Sequence[Revision],
    entries: Mapping[int, Entry],
    indexes: Iterable[int],
    *,
    may_reject: bool = False,
    max_ahead: int = 0,
    enough: Optional[int] = None,
) -> Pairing:
    """Pair a db's last ``revisions`` with the entries at ``indexes``, both newest first.

    A missing or malformed entry may have written anything. ``may_reject`` says that etcd may have rejected any write.
    Up to ``max_ahead`` revisions may be newer than the entries. If ``enough`` is given, paths are tracked, and the
    pairing ends once it has :func:`conclusive_paths`.
    """
    pairing = Pairing(revisions, may_reject=may_reject, max_ahead=max_ahead, with_paths=enough is not None)
    for index in indexes:
        pairing.add(
            index, requests.request_or_undecodable(entries[index]) if index in entries else requests.UNDECODABLE
        )
        if pairing.lacking or (enough and conclusive_paths(pairing, len(revisions), enough)):
            break
    return pairing


def conclusive_paths(pairing: Pairing, revisions: int, enough: int) -> List[Path]:
    """Return the paths that have ``enough`` matches, or that account for all ``revisions`` with entries."""
    return [
        path for used, path in pairing.paths.items() if path.matched >= enough or (used == revisions and not path.ahead)
    ]


def consecutive(entries: Mapping[int, Entry], last: int, after: int) -> Iterator[int]:
    """Yield the indexes from ``last`` down to ``after``, exclusive, for as long as no entry is missing."""
    return itertools.takewhile(entries.__contains__, range(last, after, -1))


class Anchor(NamedTuple):
    """A revision, and the index of the entry that wrote it."""

    revision: int
    entry: int


def find_anchors(puts: Iterable[Tuple[int, Optional[int]]], writes: WalWrites) -> List[Anchor]:
    """Return the puts that occur exactly once in both a db and a WAL, oldest first.

    ``puts`` has the revision and the ``writes.mark_of`` of each of the db's puts.
    """
    found = [(revision, mark) for revision, mark in puts if mark is not None and writes.puts.only(mark)]
    counts = Counter(mark for _, mark in found)
    return sorted({Anchor(revision, writes.puts.only(mark)) for revision, mark in found if counts[mark] == 1})


def in_sequence(anchors: Sequence[Anchor], end: Anchor) -> List[Anchor]:
    """Drop the anchors that match by chance, working backward from the db's own revision and index."""
    chain = [Anchor(end.revision + 1, end.entry + 1)]
    for anchor in reversed(anchors):
        if 0 < chain[-1].revision - anchor.revision <= chain[-1].entry - anchor.entry:
            chain.append(anchor)
    return chain[:0:-1]
