"""Split a suite into shards for several machines. A file's tests stay together, because they share fixtures."""

import re
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from tests.suites.selection import need_of

WEIGHTS = {"kubeadm": 150, "lab": 25, "root": 5, "versions": 5, "etcd": 5}
"""A test's rough cost, by its most demanding marker. Measured times would give each machine a different split."""


@dataclass(frozen=True)
class Shard:
    """One of ``count`` parts of a suite, numbered from 1."""

    number: int
    count: int

    @classmethod
    def parse(cls, text: str) -> "Shard":
        """Parse ``K/N``. Raises ValueError if that names no shard."""
        match = re.fullmatch(r"(\d+)/(\d{1,3})", text)
        if not match or not 1 <= int(match[1]) <= int(match[2]):
            raise ValueError(f"{text!r} is not a shard; use K/N with 1 <= K <= N < 1000, such as 2/4")
        return cls(int(match[1]), int(match[2]))

    def select(self, tests: Mapping[str, Collection[str]]) -> set[str]:
        """Return this shard's tests, given the markers of the whole suite by id."""
        costs: Counter[str] = Counter()
        for test, markers in tests.items():
            costs[test.partition("::")[0]] += WEIGHTS.get(need_of(markers), 1)
        loads, shard_of = [0] * self.count, {}
        for file in sorted(costs, key=lambda file: (-costs[file], file)):
            lightest = loads.index(min(loads))
            loads[lightest] += costs[file]
            shard_of[file] = lightest + 1
        return {test for test in tests if shard_of[test.partition("::")[0]] == self.number}
