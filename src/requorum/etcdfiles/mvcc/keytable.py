"""A compact integer map for millions of keys. It uses 12 or 16 bytes per key, compared with 150 for a dict.

Updates arrive in batches. Only the shard that is being updated is expanded into a dict.
"""

from array import array
from typing import Collection, Dict, Iterator, List, Set, Tuple

PARTS = 256

Part = Tuple["array[int]", "array[int]"]


class KeyTable:
    """A map from 64-bit key ids to integers. ``typecode`` is the :class:`array.array` type of the values."""

    def __init__(self, typecode: str, numbers: Dict[int, int]) -> None:
        self.typecode = typecode
        self.parts: List[Part] = [(array("Q"), array(typecode)) for _ in range(PARTS)]
        for key, value in numbers.items():
            keys, values = self.parts[key % PARTS]
            keys.append(key)
            values.append(value)

    def __len__(self) -> int:
        return sum(len(keys) for keys, _ in self.parts)

    def among(self, wanted: Collection[int]) -> Set[int]:
        """Return the key ids in ``wanted`` that are in the table."""
        present: Set[int] = set()
        for index in {key % PARTS for key in wanted}:
            present |= set(wanted).intersection(self.parts[index][0])
        return present

    def add_new(self, other: "KeyTable") -> None:
        """Add the keys of ``other`` that are not yet in this table."""
        if not len(self):
            self._copy(other)
            return
        for index, shard in enumerate(self._dicts()):
            for key, value in zip(*other.parts[index]):
                shard.setdefault(key, value)
            self._set(index, shard)

    def replace(self, touched: "KeyTable", current: "KeyTable") -> Iterator[Tuple[int, int]]:
        """Remove the keys in ``touched``, and then insert those in ``current``.

        Yields (value in ``touched``, old value in this table) for each key that was removed.
        """
        if not len(self):
            self._copy(current)
            return
        for index, shard in enumerate(self._dicts()):
            for key, value in zip(*touched.parts[index]):
                if key in shard:
                    yield value, shard.pop(key)
            shard.update(zip(*current.parts[index]))
            self._set(index, shard)

    def _copy(self, other: "KeyTable") -> None:
        self.parts = [(keys[:], values[:]) for keys, values in other.parts]

    def _dicts(self) -> Iterator[Dict[int, int]]:
        return (dict(zip(*part)) for part in self.parts)

    def _set(self, index: int, shard: Dict[int, int]) -> None:
        self.parts[index] = array("Q", shard.keys()), array(self.typecode, shard.values())
