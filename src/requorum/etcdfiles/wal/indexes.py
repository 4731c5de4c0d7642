"""A set of raft indexes, stored as ranges because a gap in a WAL can span millions of entries."""

from typing import Iterable, Iterator, Sequence, Tuple, Union, overload


class Indexes(Sequence[int]):
    """An ascending sequence of indexes that behaves like a tuple. ``ranges`` holds inclusive (first, last) pairs."""

    def __init__(self, ranges: Iterable[Tuple[int, int]] = ()) -> None:
        self.ranges = tuple(ranges)

    def __len__(self) -> int:
        return sum(last - first + 1 for first, last in self.ranges)

    def __iter__(self) -> Iterator[int]:
        for first, last in self.ranges:
            yield from range(first, last + 1)

    def __contains__(self, index: object) -> bool:
        return isinstance(index, int) and any(first <= index <= last for first, last in self.ranges)

    @overload
    def __getitem__(self, position: int) -> int: ...
    @overload
    def __getitem__(self, position: slice) -> Tuple[int, ...]: ...
    def __getitem__(self, position: Union[int, slice]) -> Union[int, Tuple[int, ...]]:
        if isinstance(position, slice):
            return tuple(self[number] for number in range(*position.indices(len(self))))
        offset = position if position >= 0 else position + len(self)
        for first, last in self.ranges:
            if 0 <= offset <= last - first:
                return first + offset
            offset -= last - first + 1
        raise IndexError(position)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Indexes):
            return self.ranges == other.ranges
        return isinstance(other, tuple) and len(other) == len(self) and all(a == b for a, b in zip(self, other))

    def __hash__(self) -> int:
        return hash(self.ranges)

    def __repr__(self) -> str:
        return f"Indexes({self.ranges})"


NO_INDEXES = Indexes()
"""The empty set of indexes."""
