"""Sets of log indexes as runs: clusters are at hundreds of millions of entries, so none is ever held one by one."""

from collections.abc import Iterable

from requorum.evidence.model import IndexRange

IndexSet = tuple[IndexRange, ...]


def union(*sets: Iterable[IndexRange]) -> IndexSet:
    """Every index that is in any of the sets."""
    out: list[IndexRange] = []
    for run in sorted((run for runs in sets for run in runs if run.first <= run.last), key=lambda run: run.first):
        if out and run.first <= out[-1].last + 1:
            out[-1] = IndexRange(first=out[-1].first, last=max(out[-1].last, run.last))
        else:
            out.append(run)
    return tuple(out)


def minus(runs: Iterable[IndexRange], other: Iterable[IndexRange]) -> IndexSet:
    """Every index of the first set that is not in the second."""
    left = list(union(runs))
    for gone in union(other):
        cut: list[IndexRange] = []
        for run in left:
            if gone.last < run.first or gone.first > run.last:
                cut.append(run)
                continue
            if run.first < gone.first:
                cut.append(IndexRange(first=run.first, last=gone.first - 1))
            if run.last > gone.last:
                cut.append(IndexRange(first=gone.last + 1, last=run.last))
        left = cut
    return tuple(left)


def within(runs: Iterable[IndexRange], first: int, last: int) -> IndexSet:
    """The indexes of a set from ``first`` to ``last``."""
    return tuple(
        IndexRange(first=max(run.first, first), last=min(run.last, last))
        for run in runs
        if run.last >= first and run.first <= last
    )


def count(runs: Iterable[IndexRange]) -> int:
    """How many indexes there are."""
    return sum(run.count for run in runs)
