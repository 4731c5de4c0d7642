"""Apply the rules of deduction until they find nothing new.

One rule follows a key through the steps. A forward pass finds the mod revisions that the key can have before each step,
where 0 means absent. A backward pass keeps those that can lead to what a later db shows. A step that is left with one
outcome is decided.
"""

import contextlib
from bisect import bisect_left, bisect_right
from typing import List, NamedTuple, Sequence, Tuple

from requorum.etcd.replay.past import anchors
from requorum.etcd.replay.past.evidence import Bounds, Contradiction, StepEvidence
from requorum.etcd.replay.past.steps import Hole, Put, Txn, writes_in
from requorum.etcd.replay.past.sweep import Sweep
from requorum.etcd.replay.past.versions import Values
from requorum.etcd.replay.requests import DeleteRange
from requorum.etcd.spans import ENDLESS, Span, common, merged

_CLUES_REQUIRED = (4, 12)
_MIN_ROUNDS, _MAX_ROUNDS, _MAX_WORK = 8, 100, 1_000_000
"""Limits on the rounds, and on rounds times steps. Stopping early only leaves more steps undecided."""


_ANY, _ABSENT, _PRESENT = [(0, ENDLESS)], [(0, 0)], [(1, ENDLESS)]
_MAX_SPANS = 8
"""The oldest ranges of a larger set are joined, which loses precision but keeps the work linear."""


def solve(evidence: StepEvidence, values: Values, *, restored: bool) -> Sweep:
    """Return the last replay. If the clues mislead, ask for more of them, and then use none. Raises Contradiction."""
    for clues_required in _CLUES_REQUIRED:
        with contextlib.suppress(Contradiction):
            return _solve(evidence, values, clues_required, restored)
    return _solve(evidence, values, 0, restored)


def _solve(evidence: StepEvidence, values: Values, clues_required: int, restored: bool) -> Sweep:
    bounds, size = Bounds(evidence), len(evidence.steps)
    for number in range(min(max(_MAX_WORK // size, _MIN_ROUNDS), _MAX_ROUNDS)):
        sweep = Sweep(evidence, bounds, values).run()
        progress = bounds.progress
        bounds.propagate()
        anchors.match_records(evidence, bounds)
        if bounds.progress == progress and all(map(bounds.is_settled, range(1, size))):
            return sweep
        bounds.propagate()
        follow_keys(evidence, bounds)
        bounds.propagate()
        if clues_required:
            anchors.pin_agreeing(evidence, bounds, clues_required=clues_required, restored=restored)
            bounds.propagate()
        if number and bounds.progress == progress:
            return sweep
        del sweep
    return Sweep(evidence, bounds, values).run()


class _Move(NamedTuple):
    """What a step can do to a key.

    It can turn a mod revision in ``needs`` into one in ``gives``, and leave one in ``keeps`` alone. If ``decisive``, the
    step adds a revision only by changing this key.
    """

    needs: Sequence[Span]
    gives: Sequence[Span]
    keeps: Sequence[Span]
    decisive: bool = False


def follow_keys(evidence: StepEvidence, bounds: Bounds) -> None:
    """Narrow ``bounds`` using every key that has an unsettled step. Raises Contradiction."""
    for key, positions in evidence.touches.items():
        if not all(map(bounds.is_settled, positions)):
            _follow_key(_moves(evidence, bounds, key), bounds)


def _follow_key(moves: List[Tuple[int, _Move]], bounds: Bounds) -> None:
    before, possible = [], [(0, bounds.high[0])]
    for _, move in moves:
        before.append(possible)
        kept = common(possible, move.keeps)
        possible = _joined([*kept, *move.gives]) if common(possible, move.needs) else kept
    for (position, move), earlier in zip(reversed(moves), reversed(before)):
        given = common(possible, move.gives)
        needed = common(earlier, move.needs) if given else []
        kept = common(common(possible, move.keeps), earlier)
        if not needed and not kept:
            raise Contradiction(position)
        if position and not kept:
            bounds.pin(position, given[0][0], given[-1][1] if given[0][0] else ENDLESS)
        elif move.decisive and not needed:
            bounds.decide(position, False)
        possible = _joined(needed + kept)


def _joined(spans: List[Span]) -> List[Span]:
    spans = merged(spans)
    return spans if len(spans) <= _MAX_SPANS else [spans[0], (spans[1][0], spans[-5][1]), *spans[-4:]]


def _moves(evidence: StepEvidence, bounds: Bounds, key: bytes) -> List[Tuple[int, _Move]]:
    """Return a key's moves with their positions. The position is 0 for a move that is not one entry."""
    moves, last, unseen = [], 0, bounds.high[0]
    touches = set(evidence.touches[key])
    for position in sorted({*touches, *evidence.holes, *evidence.states}):
        if bisect_left(evidence.blind, last) < bisect_right(evidence.blind, position):
            moves.append((0, _Move([(1, unseen)], _ABSENT, _ANY)))  # a put that is not in the WAL may have had a lease
        action, last = evidence.steps[position].action, position
        if position in touches:
            moves.append((position, _move(evidence, bounds, key, position)))
            if isinstance(action, Txn) and any(isinstance(op, Put) and op.lease is None for op in writes_in([action])):
                unseen = bounds.high[position]
        elif position and isinstance(action, Hole) and bounds.most[position]:
            unseen = bounds.high[position]
            moves.append((0, _Move(_ANY, merged([(0, 0), (bounds.low[position - 1] + 1, unseen)]), _ANY)))
        state = evidence.states.get(position)
        if state and (state.intact or key in state.latest):
            record = state.latest.get(key)
            revision = record.revision if record and not record.deleted else 0
            moves.append((0, _Move((), (), [(revision, revision)])))
    return moves


def _move(evidence: StepEvidence, bounds: Bounds, key: bytes, position: int) -> _Move:
    txn, may_write = evidence.steps[position].action, bounds.most[position]
    if not isinstance(txn, Txn):
        return _Move(_PRESENT, _ABSENT if may_write else (), _ANY)
    first, last = bounds.window(position)
    ops = [op for op in writes_in([txn]) if (op.key == key if isinstance(op, Put) else op.covers(key))]
    if txn.failure or len(ops) > 1 or ops[0] not in txn.success:
        return _Move(_ANY, merged((first, last) if isinstance(op, Put) else (0, 0) for op in ops if may_write), _ANY)
    op, expected = ops[0], txn.expected(key)
    needs, keeps = _ANY if expected is None else [(expected, expected)], _ANY
    if bounds.least[position]:
        keeps = []
    elif bounds.accepted[position] and len(txn.conditions) == (expected is not None):
        keeps = [] if expected is None else merged([(0, expected - 1), (expected + 1, ENDLESS)])
    if isinstance(op, DeleteRange):
        decisive = len(txn.success) == 1 and not op.end
        keeps = keeps if decisive and bounds.least[position] else merged(keeps + _ABSENT)
        return _Move(common(needs, _PRESENT), _ABSENT if may_write else (), keeps, decisive)
    first = max(first, (expected or 0) + 1)
    return _Move(needs, [(first, last)] if may_write and first <= last else (), keeps, True)
