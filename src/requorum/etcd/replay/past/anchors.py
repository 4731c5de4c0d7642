"""Tie steps to revisions, using surviving records and the mod revisions in later conditions."""

import itertools
from bisect import bisect_left, bisect_right
from typing import Dict, Iterator, List, NamedTuple, Optional, Sequence, Set, Tuple

from requorum.etcd.replay.past.evidence import Bounds, Contradiction, StepEvidence
from requorum.etcd.replay.past.steps import Put, Txn
from requorum.etcd.replay.past.versions import Change, digest_in
from requorum.etcd.spans import ENDLESS, covers

MARGIN = 8
"""The writes right after a hole may have lost races to writes in it, so conditions do not vouch for this many."""
_LOOKBACK = 8


class _Clue(NamedTuple):
    """A sign that a step wrote a revision. It is ``firm`` if it rests on more than a later condition."""

    position: int
    revision: int
    firm: bool
    key: bytes = b""


def match_records(evidence: StepEvidence, bounds: Bounds) -> None:
    """Require a step for each surviving record, and a record for each uncompacted put. Raises Contradiction."""
    low, high, holes = list(bounds.low), list(bounds.high), set(evidence.holes)
    for record in _recent_records(evidence, bounds):
        revision = record.revision
        first, last = bisect_left(high, revision), bisect_left(low, revision)
        if record.deleted:
            groups = [evidence.touches.get(record.key, []), evidence.blind]
        else:
            groups = [evidence.authors(record.key, digest) for digest in (record.digest, None)]
        ends = {at for group in (*groups, evidence.holes) for at in _outermost(group, first, last, bounds)}
        if not ends:
            raise Contradiction(first)
        bounds.limit(max(ends), revision, ENDLESS)
        if min(ends):
            bounds.limit(min(ends) - 1, 1, revision - 1)
        if len(ends) == 1 and ends.isdisjoint(holes):
            bounds.pin(min(ends), revision, revision)
    for position, (_, txn, _, _) in enumerate(evidence.steps):
        if isinstance(txn, Txn) and not txn.failure and not bounds.is_settled(position):
            puts = (op for op in txn.success if isinstance(op, Put))
            unmatched = any(op.ref and not evidence.authors(op.key, digest_in(op.ref)) for op in puts)
            if unmatched and covers(evidence.db.known, *bounds.window(position)):
                bounds.decide(position, False)


def _recent_records(evidence: StepEvidence, bounds: Bounds) -> Iterator[Change]:
    return (record for records in evidence.records.values() for record in records if record.revision > bounds.low[0])


def _outermost(positions: Sequence[int], first: int, last: int, bounds: Bounds) -> Iterator[int]:
    """Yield the first and the last of the sorted ``positions`` that are in a range and may have written."""
    within = range(bisect_left(positions, first), bisect_right(positions, last))
    for order in (within, reversed(within)):
        yield from itertools.islice((positions[at] for at in order if bounds.most[positions[at]]), 1)


def pin_agreeing(evidence: StepEvidence, bounds: Bounds, *, clues_required: int, restored: bool) -> None:
    """Pin steps where ``clues_required`` clues in a row agree exactly with the count of the steps between them.

    Logic alone cannot rule out that every conditional write in a WAL failed. This is the one rule that goes beyond it.
    """
    counts = list(itertools.accumulate(bounds.most))
    clues = _clues(evidence, bounds, counts)
    if restored and evidence.db.bump >= bounds.low[0]:
        clues.insert(0, _Clue(0, evidence.db.bump, True))
    runs = [list(run) for _, run in itertools.groupby(clues, lambda clue: counts[clue.position] - clue.revision)]
    runs = [run for run in runs if len(run) >= clues_required]
    refuted: Set[int] = set()
    for number, (left, right) in enumerate(zip(runs, runs[1:])):
        if not 0 < right[0].revision - left[-1].revision <= counts[right[0].position] - counts[left[-1].position]:
            refuted.update((number, number + 1))
    signs = _signs_of_success(evidence, bounds, clues)
    for number, run in enumerate(runs):
        for at, clue in enumerate(() if number in refuted else run):
            hole = evidence.holes[bisect_right(evidence.holes, clue.position) - 1]
            follows_success = bisect_right(signs, hole) < bisect_right(signs, clue.position)
            is_clear = (restored and not hole) or (follows_success and counts[clue.position] - counts[hole] > MARGIN)
            if not clue.position:
                bounds.limit(0, clue.revision, clue.revision)
            elif clue.firm or (is_clear and _is_enclosed(run, at)):
                bounds.pin(clue.position, clue.revision, clue.revision)


def _signs_of_success(evidence: StepEvidence, bounds: Bounds, clues: Sequence[_Clue]) -> List[int]:
    """Return the steps that are known to have written, or that have a key's second clue since a hole.

    Before the first of these, a whole batch may have lost to the same batch in the hole. Its clues would all agree.
    """
    signs, seen = {position for position, wrote in enumerate(bounds.least) if wrote}, set()
    for clue in clues:
        subject = bisect_right(evidence.holes, clue.position), clue.key
        if subject in seen:
            signs.add(clue.position)
        seen.add(subject)
    return sorted(signs)


def _is_enclosed(run: Sequence[_Clue], at: int) -> bool:
    """Return whether independent clues lie on both sides of one.

    A failed condition that is off by one makes two false clues about its key, which agree with the true ones after them.
    """
    sides = run[max(at - MARGIN, 0) : at], run[at + 1 : at + 1 + MARGIN]
    return all(len(side) == MARGIN or any(clue.key != run[at].key for clue in side) for side in sides)


def _clues(evidence: StepEvidence, bounds: Bounds, counts: Sequence[int]) -> List[_Clue]:
    """Return the clues in order, without those that are impossible or that compete for a step or a revision."""
    found = [clue for key in evidence.touches for clue in _cited(evidence, bounds, counts, key)]
    for record in _recent_records(evidence, bounds):
        authors = set(_outermost(evidence.authors(record.key, record.digest), 0, ENDLESS, bounds))
        if len(authors) == 1:
            found.append(_Clue(authors.pop(), record.revision, True, record.key))
    by_position: Dict[int, Optional[_Clue]] = {}
    by_revision: Dict[int, int] = {}
    for clue in found:
        first, last = bounds.window(clue.position)
        if first <= clue.revision <= last:
            rival = by_position.get(clue.position, clue)
            by_position[clue.position] = clue if rival and rival.revision == clue.revision else None
            if by_revision.setdefault(clue.revision, clue.position) != clue.position:
                by_position[clue.position] = by_position[by_revision[clue.revision]] = None
    return sorted(clue for clue in by_position.values() if clue)


def _cited(evidence: StepEvidence, bounds: Bounds, counts: Sequence[int], key: bytes) -> Iterator[_Clue]:
    """Yield a clue for each mod revision in a condition on ``key`` that only one earlier put can plausibly have made."""
    puts: List[Tuple[int, Optional[int]]] = []
    for position in evidence.touches[key]:
        txn = evidence.steps[position].action
        if not isinstance(txn, Txn) or not bounds.most[position]:
            continue
        cited = None if txn.failure else txn.expected(key)
        author = _author(puts[-_LOOKBACK:], cited, counts) if cited else None
        if cited and author:
            yield _Clue(author, cited, False, key)
        if any(isinstance(op, Put) and op.key == key for op in txn.success):
            puts.append((position, cited))


def _author(puts: List[Tuple[int, Optional[int]]], revision: int, counts: Sequence[int]) -> Optional[int]:
    """Return the last of ``puts`` that can have written ``revision``, if its condition fits the put before it."""
    while puts:
        position, cited = puts.pop()
        if cited is None or (cited < revision and not puts):
            return position
        if cited >= revision:
            continue
        earlier, earlier_cited = puts[-1]
        if cited <= (-1 if earlier_cited is None and cited else earlier_cited or 0):
            return None
        # If the two do not fit, either of them may be the one that failed.
        return position if revision - cited <= counts[position] - counts[earlier] else None
    return None
