"""Compute keyed hashes of WAL entries, so that two WALs can be compared without transferring the entries.

Each entry has a 64-bit hash of its term, index, type and data. Clients do not know the hash key, so they cannot craft
collisions. A range of entries is compared by the sum of its hashes modulo 2 ** 64. etcd 3.7 omits the type of a normal
entry and older versions write 0, but both encodings get the same hash.
"""

from array import array
from hashlib import blake2b
from typing import List, Optional, Tuple

from requorum.etcd import messages

MASK = (1 << 64) - 1


class EntryHashes:
    """The 8-byte hash of each intact entry in a WAL, by raft index."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._blocks: List[Tuple[int, "array[int]"]] = []

    def add_entry(self, data: bytes, kind: int, index: int, term: int, payload: int) -> None:
        """Like :meth:`add`, but without the part of a bootstrap entry in which members may differ."""
        if term == messages.BOOTSTRAP_TERM:
            shared = messages.comparable(messages.Entry(kind, term, index, data[payload:]))
            data = messages.encode_entry(shared)
            payload = len(data) - len(shared.data)
        self.add(index, data, payload)

    def add(self, index: int, data: bytes, payload: int) -> None:
        """Hash the encoded entry ``data``, whose payload starts at offset ``payload``. Indexes must be ascending."""
        if data[1] == 0 and data[0] == 0x08:
            data = data[2:] if payload < len(data) or data[-2:] != b"\x22\x00" else data[2:-2]
        elif payload == len(data) and data[-2:] == b"\x22\x00":
            data = data[:-2]
        value = int.from_bytes(blake2b(data, digest_size=8, key=self._key).digest(), "little")
        if self._blocks:
            first, block = self._blocks[-1]
            if first + len(block) == index:
                block.append(value)
                return
        self._blocks.append((index, array("Q", (value,))))

    def truncate(self, index: int) -> None:
        """Drop the hashes at and after ``index``."""
        while self._blocks and self._blocks[-1][0] >= index:
            self._blocks.pop()
        if self._blocks:
            first, block = self._blocks[-1]
            del block[index - first :]

    def __len__(self) -> int:
        return sum(len(block) for _, block in self._blocks)

    def __getitem__(self, index: int) -> int:
        for first, block in self._blocks:
            if first <= index < first + len(block):
                return int(block[index - first])
        raise KeyError(index)

    def sum(self, first: int, last: int) -> Optional[int]:
        """Return the sum of the hashes of entries ``first`` to ``last``, or None if any is missing or damaged."""
        for begin, block in self._blocks:
            if begin <= first and last < begin + len(block):
                return sum(block[first - begin : last - begin + 1]) & MASK
        return None
