"""Apply the rules of deduction until they find nothing new."""

import contextlib

from requorum.etcdfiles.replay.past import anchors, chains
from requorum.etcdfiles.replay.past.evidence import Bounds, Contradiction, StepEvidence
from requorum.etcdfiles.replay.past.sweep import Sweep
from requorum.etcdfiles.replay.past.versions import Values

_CLUES_REQUIRED = (4, 12)
_MIN_ROUNDS, _MAX_ROUNDS, _MAX_WORK = 8, 100, 1_000_000
"""Limits on the rounds, and on rounds times steps. Stopping early only leaves more steps undecided."""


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
        chains.follow(evidence, bounds)
        bounds.propagate()
        if clues_required:
            anchors.pin_agreeing(evidence, bounds, clues_required=clues_required, restored=restored)
            bounds.propagate()
        if number and bounds.progress == progress:
            return sweep
        del sweep
    return Sweep(evidence, bounds, values).run()
