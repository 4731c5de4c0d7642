"""A compact integer map for millions of keys. It uses 12 or 16 bytes per key, compared with 150 for a dict.

The map is split into shards, which are stored as arrays. An update expands only one shard at a time into a dict.
"""

from array import array
from typing import Collection, Dict, Iterator, List, Set, Tuple

SHARDS = 256

Shard = Tuple["array[int]", "array[int]"]


class KeyTable:
    """A map from 64-bit key ids to integers. ``typecode`` is the :class:`array.array` type of the values."""

    def __init__(self, typecode: str, numbers: Dict[int, int]) -> None:
        self.typecode = typecode
        self.shards: List[Shard] = [(array("Q"), array(typecode)) for _ in range(SHARDS)]
        for key, value in numbers.items():
            keys, values = self.shards[key % SHARDS]
            keys.append(key)
            values.append(value)

    def __len__(self) -> int:
        return sum(len(keys) for keys, _ in self.shards)

    def intersection(self, wanted: Collection[int]) -> Set[int]:
        """Return the key ids in ``wanted`` that are in the table."""
        present: Set[int] = set()
        for index in {key % SHARDS for key in wanted}:
            present |= set(wanted).intersection(self.shards[index][0])
        return present

    def add_new(self, other: "KeyTable") -> None:
        """Add the keys of ``other`` that are not yet in this table."""
        if not len(self):
            self._copy(other)
            return
        for index, shard in enumerate(self._dicts()):
            for key, value in zip(*other.shards[index]):
                shard.setdefault(key, value)
            self._set(index, shard)

    def replace(self, touched: "KeyTable", current: "KeyTable") -> Iterator[Tuple[int, int]]:
        """Remove the keys in ``touched``, and then insert those in ``current``.

        For each removed key, yield a pair: its value in ``touched``, and the value that it had in this table.
        """
        if not len(self):
            self._copy(current)
            return
        for index, shard in enumerate(self._dicts()):
            for key, value in zip(*touched.shards[index]):
                if key in shard:
                    yield value, shard.pop(key)
            shard.update(zip(*current.shards[index]))
            self._set(index, shard)

    def _copy(self, other: "KeyTable") -> None:
        self.shards = [(keys[:], values[:]) for keys, values in other.shards]

    def _dicts(self) -> Iterator[Dict[int, int]]:
        return (dict(zip(*part)) for part in self.shards)

    def _set(self, index: int, shard: Dict[int, int]) -> None:
        self.shards[index] = array("Q", shard.keys()), array(self.typecode, shard.values())
