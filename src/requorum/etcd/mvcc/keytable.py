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
        self.shards: List[Shard] = [(array("q"), array(typecode)) for _ in range(SHARDS)]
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
        for index, (keys, values) in enumerate(self.shards):
            shard = dict(zip(*other.shards[index]))
            shard.update(zip(keys, values))
            self._set(index, shard)

    def replace(self, touched: "KeyTable", current: "KeyTable") -> Iterator[Tuple[int, int]]:
        """Remove the keys in ``touched``, and then insert those in ``current``.

        Unless this table is empty, every key in ``current`` must be in ``touched``. Otherwise it could be stored twice.

        For each removed key, yield a pair: its value in ``touched``, and the value that it had in this table.
        """
        if not len(self):
            self._copy(current)
            return
        for index, (keys, values) in enumerate(self.shards):
            new_keys, new_values = current.shards[index]
            if set(touched.shards[index][0]).isdisjoint(keys):
                keys.extend(new_keys)
                values.extend(new_values)
                continue
            shard, positions = dict(zip(keys, values)), dict(zip(*touched.shards[index]))
            for key in shard.keys() & positions.keys():
                yield positions[key], shard.pop(key)
            shard.update(zip(new_keys, new_values))
            self._set(index, shard)

    def _copy(self, other: "KeyTable") -> None:
        self.shards = [(keys[:], values[:]) for keys, values in other.shards]

    def _set(self, index: int, shard: Dict[int, int]) -> None:
        self.shards[index] = array("q", shard.keys()), array(self.typecode, shard.values())
