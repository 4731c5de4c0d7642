"""Follow each key through the salvaged records, to name the keys that the gaps put in doubt."""

import errno
from collections import Counter
from collections.abc import Sequence

from requorum.etcdfiles.protowire import signed
from requorum.salvage import ranges
from requorum.salvage.model import Gap, revision_key
from requorum.salvage.read import leaves
from requorum.salvage.read.keytree import KeyTree

_MASK = (1 << 64) - 1


class Ledger:
    """The state of every key after the records that :meth:`add` was given, in order."""

    def __init__(self, tree: KeyTree, gaps: Sequence[Gap]) -> None:
        self.tree, self.gaps = tree, gaps
        self.live: dict[bytes, int] = {}
        """The version, create_revision and mod_revision of each live key, packed to save memory."""
        self.leases: dict[bytes, int] = {}
        self.unverified: set[bytes] = set()
        self._compact = tree.root.compact
        self._maybe_compacted: set[bytes] = set()
        self._lost_puts = {name: key for key, name in sorted(tree.named.items()) if ranges.contains(gaps, key)}
        self._explained: Counter[Gap] = Counter()

    def add(self, raw: bytes, start: int, middle: int, end: int) -> None:
        """Apply the record whose key, value and end are at these offsets. Raises OSError if it is no longer valid."""
        if middle == end:
            return
        key = raw[start:middle]
        fields = leaves.parse(raw, key, middle)
        if not fields:
            raise OSError(errno.EBUSY, "the db changed during the salvage")
        name, create, version, lease, _, _, _ = fields
        main, before = int.from_bytes(key[:8]), self.live.get(name, 0)
        if before:
            self.leases.pop(name, None)
            self._maybe_compacted.discard(name)
        if name in self._lost_puts and self._lost_puts[name] <= key:
            del self._lost_puts[name]
        if key in self.tree.unverified:
            self.unverified.add(name)
        if not version:
            self.live.pop(name, None)
            return
        self.live[name] = version << 128 | create << 64 | main
        if lease:
            self.leases[name] = signed(lease)
        if main <= self._compact:
            if ranges.contains(self.gaps, key):
                self._maybe_compacted.add(name)
        elif version > 1:
            since, seen = (before & _MASK, before >> 128) if before & _MASK >= create else (create, 0)
            if seen and before >> 64 & _MASK != create:
                self.unverified.add(name)  # the key existed throughout, so one create_revision is altered
            elif version - 1 != seen and since > self._compact:
                self._explain(name, version - 1 - seen, revision_key(since), key)

    def _explain(self, name: bytes, puts: int, low: bytes, high: bytes) -> None:
        """Attribute the ``puts`` that a key's version skips in [low, high) to a gap."""
        candidates = ranges.overlapping(self.gaps, low, high)
        if not candidates:
            self.unverified.add(name)  # nothing is lost, so a name or a version is altered
        elif len(candidates) == 1:
            self._explained[self.gaps[candidates[0]]] += puts

    def named_keys(self) -> frozenset[bytes]:
        """Return the keys whose last put is among the lost records."""
        return frozenset(self._lost_puts)

    def doubts(self) -> tuple[tuple[bytes, ...], tuple[bytes, ...], tuple[bytes, ...]]:
        """Return the keys that are missing, that may be stale, and that may be resurrected."""
        horizon = 0
        for gap in self.gaps:
            last, hole = _MASK if gap.last is None else gap.last, self.tree.holes.get(gap)
            known = hole and (all(item.name for item in hole) or self._explained[gap] == len(hole))
            # A finished compaction left one record per key, so a loss there supersedes no record that survives.
            if last > self.tree.root.finished and not known:
                horizon = last
        resurrected = sorted(
            name for name, state in self.live.items() if state & _MASK <= horizon or name in self._maybe_compacted
        )
        changed = [
            name
            for name in self._lost_puts
            if self.live.get(name, 0) & _MASK > horizon and name not in self._maybe_compacted
        ]
        missing = sorted(name for name in self._lost_puts if name not in self.live)
        return tuple(missing), tuple(sorted(resurrected + changed)), tuple(resurrected)
