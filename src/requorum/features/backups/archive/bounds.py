"""Date the positions of one timeline, which are entries or revisions, from samples of its progress."""

import math
from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate

Sample = tuple[int, float, float]
"""A position, a Unix time before which no later one was acknowledged (or 0), and one by which it had been written."""


class Bounds:
    """The closest bounds that some samples give. They may overlap, as those of several archivers do.

    Invariant: another true sample never widens a bound. Two times that contradict each other are both ignored, so a
    clock that was set back cannot make a write look older.
    """

    def __init__(self, samples: Iterable[Sample]) -> None:
        self._use(ordered := sorted((at, began or -math.inf, read) for at, began, read in samples))
        self._use(
            [
                (
                    at,
                    began if began <= self.latest(at + 1) else -math.inf,
                    read if self.earliest(at) <= read else math.inf,
                )
                for at, began, read in ordered
            ]
        )

    def _use(self, ordered: list[Sample]) -> None:
        self.positions = [at for at, _, _ in ordered]
        self._earliest = [-math.inf, *accumulate((began for _, began, _ in ordered), max)]
        self._latest = [math.inf, *accumulate((read for _, _, read in reversed(ordered)), min)][::-1]

    def earliest(self, position: int) -> float:
        """Return a time before which ``position`` had not been acknowledged, or minus infinity."""
        return self._earliest[bisect_left(self.positions, position)]

    def latest(self, position: int) -> float:
        """Return a time by which ``position`` had been written, or infinity."""
        return self._latest[bisect_left(self.positions, position)]

    def last_by(self, time: float) -> int:
        """Return the last position that had certainly been written by ``time``, or 0."""
        return max((at for at in self.positions if self.latest(at) <= time), default=0)
