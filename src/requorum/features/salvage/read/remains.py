"""What survives of one db, and the changes that a repair can make to it."""

import errno
import os
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO, NamedTuple

from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, BucketState, Gap, Record, main_of
from requorum.features.salvage.read import keytree, leaves, pages, pieces, trailer
from requorum.features.salvage.read.basis import Basis
from requorum.features.salvage.read.keytree import KeyTree
from requorum.features.salvage.read.orphans import Orphans


class Offer(NamedTuple):
    """Records that another input has for ``span``, in order. In the ranges ``complete``, the db had no others."""

    span: Gap
    records: Iterable[Record]
    complete: Sequence[Gap] = ()


class Spool:
    """The records that came from other inputs. They are kept in an unnamed file in ``directory``."""

    def __init__(self, directory: Path | None) -> None:
        self._directory, self._size = directory, 0
        self._file: BinaryIO | None = None

    def append(self, data: bytes) -> int:
        """Store ``data``, and return its offset."""
        self._file = self._file or tempfile.TemporaryFile(dir=self._directory)  # noqa: SIM115 - see close
        self._size += self._file.write(data)
        return self._size - len(data)

    def read(self, offset: int, size: int) -> bytes:
        """Return stored bytes."""
        assert self._file
        self._file.flush()
        return os.pread(self._file.fileno(), size, offset)

    def close(self) -> None:
        """Delete the file."""
        if self._file:
            self._file.close()


@dataclass(kw_only=True, eq=False)
class DbRemains:
    """The records and buckets of a damaged db. Implements :class:`~requorum.features.salvage.model.Remains`.

    Only the methods here change it. They keep these invariants:

    - Outside ``gaps``, it has exactly the records that the db had. Inside, it may have some of them, and also puts
      that a compaction had removed.
    - A record that may differ from the one that etcd wrote is ``unverified``, or ``checksum_mismatch`` is set.
    - ``consistent_index`` is 0, or the last entry that the records and the exact buckets reflect.
    """

    file: pages.PageFile
    basis: Basis
    tree: KeyTree
    orphans: Orphans
    spool: Spool
    damage: Mapping[int, str]
    buckets: Mapping[str, Mapping[bytes, bytes]]
    states: Mapping[str, BucketState]
    revision: int
    consistent_index: int
    term: int
    newest_seen: int
    """The highest revision on any page, committed or not."""
    checksum_mismatch: bool
    checksum_unconfirmed: bool
    auth_seen: bool
    """Whether a root page that may be newer has authentication on."""
    rolled_back_keys: AbstractSet[bytes]
    """The revision keys of the records that belong to a later transaction than the basis."""
    origins: list[str] = field(default_factory=lambda: [origin.value for origin in pieces.ORIGINS])
    """The name of each ``Piece.origin``."""

    @property
    def gaps(self) -> Sequence[Gap]:
        """The ranges that may lack records, sorted and disjoint. The last one ends at END if the db's end is unknown."""
        return self.tree.gaps

    @property
    def unverified(self) -> AbstractSet[bytes]:
        """The revision keys of the records that may be altered."""
        return self.tree.unverified

    @property
    def compact_revision(self) -> int:
        """The revision up to which the db may have been compacted."""
        return self.basis.root.compact

    @property
    def last_key(self) -> bytes:
        """The revision key of the newest record, or START."""
        return self.tree.pieces.last

    @property
    def has_valid_checksum(self) -> bool:
        """Whether the db is an undamaged snapshot with a correct SHA-256. No other input can then correct it."""
        return self.file.is_snapshot and not (self.damage or self.gaps or self.checksum_mismatch)

    def records(self, low: bytes = START, high: bytes = END) -> Iterator[Record]:
        """Yield the surviving records in [``low``, ``high``), in order."""
        return keytree.records_in(self.tree.pieces, self.load, low, high)

    def has_record(self, key: bytes) -> bool:
        """Return whether there is a record under a revision key."""
        return any(self.records(key, ranges.after(key)))

    def load(self, piece: pieces.Piece) -> bytes:
        """Return the bytes of a piece. Raises OSError if they have become unreadable."""
        if piece.origin < len(pieces.ORIGINS):
            return self.tree.load(piece)
        raw = self.spool.read(piece.offset, piece.size)
        if len(raw) != piece.size:
            raise OSError(errno.EIO, "a temporary file became unreadable during the salvage")
        return raw

    def withheld(self) -> int:
        """Count the well-formed records that were left out, and that nothing has replaced."""
        keys = self.rolled_back_keys | {key for key in self.file.suspects if ranges.contains(self.gaps, key)}
        return sum(not any(self.tree.pieces.between(key, key + b"u")) for key in keys)

    def open_gap(self, gap: Gap) -> None:
        """Record that a range may lack records."""
        self.tree.gaps = ranges.union([*self.gaps, gap])

    def mark_unverified(self, keys: Iterable[bytes]) -> None:
        """Record that the records under these revision keys may be altered."""
        self.tree.unverified.update(keys)

    def add_records(self, origin: str, offers: Iterable[Offer]) -> None:
        """Take the records of another input, and close the gaps where it is complete.

        Each span must be a gap, or lie outside every whole leaf. An offered record replaces the db's own.
        """
        if origin not in self.origins[len(pieces.ORIGINS) :]:
            self.origins.append(origin)
        number, held = self.origins.index(origin, len(pieces.ORIGINS)), self.tree.pieces
        added, closed = pieces.Pieces(), list[Gap]()
        for span, records, complete in offers:
            kept: dict[bytes, pieces.Piece] = {}
            for key, value in records:
                if not _is_well_formed(key, value):
                    complete = ()
                elif span.low <= key < span.high:
                    offset = self.spool.append(key + value)
                    kept[key[:17]] = pieces.Piece(key, number, len(key), key, offset, len(key) + len(value), 0)
                    if key in self.unverified and not any(held.between(key, ranges.after(key))):
                        self.tree.unverified.remove(key)  # the doubt was about a copy that was not kept
            complete = ranges.subtract([span], ranges.subtract([span], complete))
            for piece in held.between(span.low, span.high):
                # An orphaned put that a complete input lacks came from a freed page.
                if piece.key_size == 18 or not ranges.contains(complete, piece.first):
                    kept.setdefault(piece.first, piece)
            held.remove(span.low, span.high)
            for piece in kept.values():
                added.add(piece)
            closed += complete
        held.extend(added)
        self.tree.gaps = ranges.subtract(self.gaps, closed)
        self.revision = max(self.revision, main_of(self.last_key))

    def verify_record(self, origin: str, original: Record) -> bool:
        """Confirm or replace a record with a copy that has a checksum. Return whether the two differed."""
        held, span = self.tree.pieces, ranges.of_key(original.key)
        self.tree.unverified.discard(original.key)
        if original in self.records(span.low, span.high):
            return False
        for leaf in list(held.between(span.low, span.high)):
            held.remove(leaf.first, ranges.after(leaf.first))
            for piece in keytree.split(self.file, leaf):
                held.add(piece)
        self.add_records(origin, [Offer(span, [original])])
        return True

    def keep_suspects(self) -> bool:
        """Keep, as unverified, each unreplaced record that only looks damaged. Return whether there was any."""
        tree, kept = self.tree, set()
        for key, piece in tree.suspects.items():
            if ranges.contains(self.gaps, key) and not self.has_record(key):
                tree.pieces.add(piece)
                tree.unverified.add(key)
                del tree.named[key]
                kept.add(key)
        closed = []
        for gap, hole in tree.holes.items():
            keys = [item.key for item in hole]
            # Other doubts may have been added to a gap that reaches the end, so that one stays open.
            if kept.issuperset(keys) and gap.high != END and not self.basis.root_untrusted:
                chain = pairwise([tree.pieces.last_before(keys[0]), *keys, gap.high])
                if all(ranges.follows(*pair, self.compact_revision) for pair in chain):
                    closed.append(gap)
        tree.gaps = ranges.subtract(self.gaps, closed)
        self.revision = max(self.revision, main_of(self.last_key))
        return bool(kept)

    def set_bucket(self, name: str, items: Mapping[bytes, bytes], state: BucketState | None = None) -> None:
        """Replace a bucket's items, and its state if one is given."""
        self.buckets = {**self.buckets, name: items}
        self.set_state(name, state or self.states[name])

    def set_state(self, name: str, state: BucketState) -> None:
        """Record how far a bucket can be trusted."""
        self.states = {**self.states, name: state}

    def set_index(self, index: int, term: int | None) -> None:
        """Record the last entry that the db reflects, and its term if that is known."""
        meta = {**self.buckets["meta"], b"consistent_index": index.to_bytes(8, "big")}
        self.consistent_index = index
        if term is not None and b"term" in meta:
            self.term, meta[b"term"] = term, term.to_bytes(8, "big")
        self.set_bucket("meta", meta)

    def confirm_checksum(self, guesses: Iterable[Mapping[int, bytes]]) -> None:
        """Check a snapshot's SHA-256 with each guess at the contents of its damaged pages."""
        roots = self.orphans.equal_roots(self.basis.root)
        self.checksum_unconfirmed = not any(trailer.matches(self.file, roots, guess) for guess in guesses)


def _is_well_formed(key: bytes, value: bytes) -> bool:
    fields = leaves.parse(value, key, 0)
    return bool(leaves.KEY.fullmatch(key)) and (not value or (fields is not None and fields[6] == len(value)))
