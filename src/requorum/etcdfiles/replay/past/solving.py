"""Apply the rules of deduction until they find nothing new."""

import contextlib

from requorum.etcdfiles.replay.past import anchors, chains
from requorum.etcdfiles.replay.past.sweep import Sweep
from requorum.etcdfiles.replay.past.timeline import Bounds, Contradiction, Timeline
from requorum.etcdfiles.replay.past.versions import Values

_QUORUMS = (4, 12)
_MIN_ROUNDS, _MAX_ROUNDS, _MAX_WORK = 8, 100, 1_000_000
"""Limits on the rounds, and on rounds times steps. Stopping early only leaves more steps undecided."""


def solve(timeline: Timeline, values: Values, *, restored: bool) -> Sweep:
    """Return the last replay. If the clues mislead, ask for more of them, and then use none. Raises Contradiction."""
    for quorum in _QUORUMS:
        with contextlib.suppress(Contradiction):
            return _solve(timeline, values, quorum, restored)
    return _solve(timeline, values, 0, restored)


def _solve(timeline: Timeline, values: Values, quorum: int, restored: bool) -> Sweep:
    bounds, size = Bounds(timeline), len(timeline.steps)
    for number in range(min(max(_MAX_WORK // size, _MIN_ROUNDS), _MAX_ROUNDS)):
        sweep = Sweep(timeline, bounds, values).run()
        progress = bounds.progress
        bounds.propagate()
        anchors.match_records(timeline, bounds)
        if bounds.progress == progress and all(map(bounds.is_settled, range(1, size))):
            return sweep
        bounds.propagate()
        chains.follow(timeline, bounds)
        bounds.propagate()
        if quorum:
            anchors.pin_agreeing(timeline, bounds, quorum=quorum, restored=restored)
            bounds.propagate()
        if number and bounds.progress == progress:
            return sweep
        del sweep
    return Sweep(timeline, bounds, values).run()
