"""Reconstruct the raft log from WAL records, and report any damage.

As in etcd (wal.go, ReadAll), an entry that repeats an index overwrites the log from that index on. The new entry may
have a lower term, because a leader can reinstate an older entry (figure 8 of the raft paper). Overwriting a committed
entry is reported as damage. An entry is reported as unreadable if a record in a damaged region may have overwritten it.

A snapshot whose index is past the last entry must have come from the leader, so the indexes in between are not reported
as missing.
"""

import itertools
from bisect import bisect_right
from dataclasses import dataclass, field
from typing import Dict, List, Optional, Tuple

from requorum.etcd import messages
from requorum.etcd.faults import Damage
from requorum.etcd.messages import Entry, HardState, SnapshotRecord
from requorum.etcd.protowire import WireError
from requorum.etcd.spans import NO_INDEXES, Indexes
from requorum.etcd.wal.chain import MAX_REQUEST_BYTES, MIN_ENTRY_BYTES, parse_entry_header
from requorum.etcd.wal.hashes import EntryHashes
from requorum.etcd.wal.scan import BROKEN, CLEAN, CRC, CUT, ENTRY, KINDS, METADATA, SNAPSHOT, STATE, TORN, Record, Scan

_UNKNOWN = 1 << 63
"""A sentinel for an unknown number of entries, such as those in a missing segment."""
SEGMENT_BYTES = 64_000_000
"""The size in bytes that etcd preallocates for a WAL segment, and fills before rotating (wal.go, SegmentSizeBytes)."""
MAX_JUMP = 1 << 20
"""The largest plausible jump in entry indexes, unless a snapshot record or damage explains the jump."""


@dataclass(frozen=True)
class Segment:
    """A WAL segment file, with the sequence number and first index from its name."""

    path: str
    seq: int
    first_index: int


@dataclass(frozen=True)
class TermRange:
    """An inclusive range of intact entries that have the same term."""

    first: int
    last: int
    term: int


@dataclass(frozen=True)
class Log:
    """The raft log reconstructed from a WAL, without the entries that were later overwritten.

    - ``marks``: the snapshot records.
    - ``runs``: the ranges of all intact entries, including those after damage.
    - ``entries``: the entries whose payloads the caller asked to keep.
    - ``unreadable``: the indexes that must have existed but cannot be read.
    - ``end``: how the last segment ends. It is ``clean`` (zeros, or the end of a full file), ``torn`` (a partly written
      record, then zeros), ``cut`` (truncated within a record) or ``broken`` (damage followed by more data).
    - ``found``: the entries salvaged after a break in the CRC chain. They are less reliable than the other entries.
    - ``unchecked``: the salvaged entries whose own bytes could not be verified by a CRC.
    - ``superseded``: never-committed entries that a snapshot from the leader made obsolete. etcd still reads them.
    - ``growing``: whether the read stopped at an incomplete record that etcd was still writing.
    - ``behind``: the maximum number of entries that the damaged end of the WAL could hold, or None if unknown.
    - ``brimful``: whether the last segment ends right after its last record, short of the preallocated size. This means
      that the file was truncated or the disk was full.
    - ``uncertain``: the intact entries that count as unreadable because a damaged record may have overwritten them.
      Their payloads are in ``uncertain_entries``.
    - ``overwritten``: for each intact entry that replaced earlier ones, those among them whose payloads were kept.
    """

    wal_dir: str
    segments: Tuple[Segment, ...]
    read_from: int
    member_id: int
    cluster_id: int
    hard_state: Optional[HardState]
    marks: Tuple[SnapshotRecord, ...]
    runs: Tuple[TermRange, ...]
    entries: Dict[int, Entry]
    conf_changes: Tuple[Entry, ...]
    unreadable: Indexes
    damage: Tuple[Damage, ...]
    end: str
    hashes: Optional[EntryHashes] = None
    found: Indexes = NO_INDEXES
    unchecked: Indexes = NO_INDEXES
    superseded: Indexes = NO_INDEXES
    growing: bool = False
    behind: Optional[int] = None
    brimful: bool = False
    uncertain: Tuple[TermRange, ...] = ()
    uncertain_entries: Dict[int, Entry] = field(default_factory=dict)
    overwritten: Tuple[Tuple[Entry, ...], ...] = ()

    def planned_entry(self, index: int) -> Optional[Entry]:
        """Return an entry that a planned replay names, even if it is uncertain, or None if it cannot be read."""
        return self.entries.get(index) or self.uncertain_entries.get(index)

    @property
    def last(self) -> Tuple[int, int]:
        """The (term, index) of the last intact entry or the newest snapshot record, whichever is later, or (0, 0)."""
        snapshot = max(((snapshot.term, snapshot.index) for snapshot in self.marks), default=(0, 0))
        return max((self.runs[-1].term, self.runs[-1].last), snapshot) if self.runs else snapshot

    def term_at(self, index: int) -> Optional[int]:
        """Return the term of the entry at ``index``, or None if it is missing or damaged."""
        low, high = 0, len(self.runs)  # binary search, because a badly damaged WAL has many ranges
        while low < high:
            middle = (low + high) // 2
            if self.runs[middle].last < index:
                low = middle + 1
            else:
                high = middle
        return self.runs[low].term if low < len(self.runs) and self.runs[low].first <= index else None

    def readable_to(self, start: int) -> int:
        """Return the end of the intact range of entries that begins at ``start``, or ``start - 1`` if there is none."""
        index = start - 1
        for term_range in self.runs:
            if term_range.first <= index + 1 <= term_range.last:
                index = term_range.last
        return index


@dataclass
class WalReader:
    """The state of one pass over a WAL's segments."""

    wal_dir: str
    keep_after: int
    hashes: Optional[EntryHashes] = None
    start: int = 0
    """The index of the snapshot to start reading from. Entries up to this index are skipped."""
    previous_crc: Optional[int] = None
    """The CRC stored in the previous WAL record, or None if unknown."""
    first_index: int = 1
    position: int = 0
    """The raft index that the reader has reached, or 0 if unknown. Damaged entries and leader snapshots also set it."""
    last_entry_index: int = 0
    """The index of the last entry read, even if it is damaged."""
    leader_snapshots: List[int] = field(default_factory=list)
    """The indexes of the snapshots received from the leader. The log can continue after any of them."""
    max_hidden: int = 0
    """The maximum number of entries that could fit in the damaged bytes since the last intact entry."""
    committed: int = 0
    """The commit index of the latest hard state. After damage, it is not updated until an intact entry is read."""
    known_commit: int = 0
    """The highest index known to be committed, from any hard state or any snapshot that this member took itself."""
    chain_broken: bool = False
    """Whether damage has broken the CRC chain, and the records after the damage are still unconfirmed."""
    segment_mismatch: bool = False
    """Whether any segment's initial CRC failed to match the end of the previous segment."""
    ids: Tuple[int, int] = (0, 0)
    hard_state: Optional[HardState] = None
    snapshots: List[SnapshotRecord] = field(default_factory=list)
    ranges: List[List[int]] = field(default_factory=list)
    entries: Dict[int, Entry] = field(default_factory=dict)
    conf_changes: List[Entry] = field(default_factory=list)
    lost: List[List[int]] = field(default_factory=list)
    """The index ranges of the missing or unreadable entries that lie between intact ones."""
    damaged: List[int] = field(default_factory=list)
    """The indexes of the damaged entries after the last intact entry."""
    salvaged: List[List[int]] = field(default_factory=list)
    unchecked: List[int] = field(default_factory=list)
    uncertain: List[List[int]] = field(default_factory=list)
    uncertain_entries: Dict[int, Entry] = field(default_factory=dict)
    overwritten: List[Tuple[Entry, ...]] = field(default_factory=list)
    conflicts: List[Tuple[int, int]] = field(default_factory=list)
    """The leader's snapshots that conflicted with this log, as (snapshot index, last entry index) pairs."""
    damage: List[Damage] = field(default_factory=list)
    end: str = CLEAN
    growing: bool = False
    max_tail_entries: Optional[int] = None
    """The maximum number of entries in the damaged tail of the WAL, or None if unknown."""
    lacks_preallocation: bool = False

    def report(self, path: str, offset: int, kind: str, detail: str, index: Optional[int] = None) -> None:
        self.damage.append(Damage(path, offset, kind, detail, index))

    def report_missing_segment(self, segment: Segment, seq: int) -> None:
        """Record that the segment with sequence number ``seq``, which precedes ``segment``, is missing."""
        self.report(
            segment.path, 0, "missing segment", f"an earlier WAL segment is missing (sequence number {seq:016x})"
        )
        self.previous_crc, self.max_hidden = None, _UNKNOWN

    def read_segment(self, segment: Segment, seed: Optional[int], *, last: bool, live: bool) -> None:
        """Process the records of one segment. ``seed`` is the next segment's initial CRC, if known."""
        scan = Scan(segment.path, self.previous_crc, seed, live=live)
        self.first_index = max(segment.first_index, 1)
        damage_before, empty, offset, resync_offset, found_before = len(self.damage), True, 0, 0, len(self.salvaged)
        for record in scan.records():
            if record.offset > offset:
                self.max_hidden += (record.offset - offset) // MIN_ENTRY_BYTES + 1
            offset = record.end
            if empty and record.type != CRC:
                self.report(record.path, record.offset, "chain", "the WAL segment does not start with a CRC record")
            empty = False
            if not record.checked:
                self.chain_broken, resync_offset = True, record.offset
            if not record.sound:
                self.add_damaged_record(record)
            elif record.type == CRC:
                if record.offset == 0 and self.previous_crc not in (None, 0, record.crc):
                    self.report(
                        record.path,
                        record.offset,
                        "chain",
                        "the segment's initial CRC does not match the previous WAL segment",
                    )
                    self.max_hidden, self.segment_mismatch = _UNKNOWN, True
            else:
                self.add_record(record)
        if empty and not scan.damage:
            self.report(segment.path, 0, "empty", "the WAL segment contains no records")
            scan.end = BROKEN
        self.damage += scan.damage
        self.previous_crc = scan.previous
        confirmed = (
            scan.offset - resync_offset > MAX_REQUEST_BYTES if last else seed is not None and seed == scan.previous
        )
        if (
            resync_offset and confirmed and not self.segment_mismatch
        ):  # such a chain cannot be forged inside a client's value
            del self.salvaged[found_before:]
            self.chain_broken = False
        if last:
            self.end, self.growing = scan.end, scan.growing
            self.lacks_preallocation = scan.end == CLEAN and scan.offset == scan.size < SEGMENT_BYTES
            if scan.broken_tail_bytes is not None and self.max_hidden < _UNKNOWN:
                self.max_tail_entries = self.max_hidden + scan.broken_tail_bytes // MIN_ENTRY_BYTES + 1
        elif scan.end != CLEAN:
            self.max_hidden = _UNKNOWN
        if not last and scan.end in (TORN, CUT) and len(self.damage) == damage_before:
            self.report(segment.path, scan.offset, "cut", "the file ends in the middle of a record")

    def add_damaged_record(self, record: Record) -> None:
        index = None
        self.max_hidden += 1
        if record.type == ENTRY:
            index = self.next_index(record)
            self.position = self.last_entry_index = index
            self.damaged.append(index)
        kind = KINDS.get(record.type, f"type {record.type}")
        self.report(record.path, record.offset, "checksum", f"the {kind} record has an invalid checksum", index)

    def next_index(self, record: Record) -> int:
        """Infer the raft index of a damaged entry.

        The sources are, in order of preference: the previous entry, the damaged entry's header, and the segment name.
        """
        if self.position:
            return self.position + 1
        header = parse_entry_header(record.data)
        return header[1] if header and header[1] <= self.first_index + MAX_JUMP else self.first_index

    def add_record(self, record: Record) -> None:
        try:
            kind = record.type or (ENTRY if parse_entry_header(record.data) else STATE)
            if kind == ENTRY:
                self.add_entry(record)
            elif kind == STATE:
                self.add_hard_state(record.data)
            elif kind == METADATA:
                ids = messages.decode_wal_metadata(record.data)
                if messages.encode_wal_metadata(*ids) != record.data:
                    raise WireError("invalid WAL metadata")
                if self.ids not in ((0, 0), ids):
                    self.report(
                        record.path,
                        record.offset,
                        "identity",
                        "the WAL segment belongs to a different member or cluster",
                    )
                else:
                    self.ids = ids
            elif kind == SNAPSHOT:
                self.add_snapshot(messages.decode_snapshot_record(record.data))
        except WireError as err:
            self.report(record.path, record.offset, "record", f"the record cannot be decoded: {err}")

    def add_hard_state(self, data: bytes) -> None:
        state = messages.decode_hard_state(data)
        self.hard_state = state
        self.known_commit = max(self.known_commit, state.commit)
        self.committed = self.committed if self.max_hidden else state.commit

    def add_snapshot(self, snapshot: SnapshotRecord) -> None:
        """Process a snapshot record. If the snapshot came from the leader, the log continues from its index."""
        self.snapshots.append(snapshot)
        local_term = self.term_at(snapshot.index)
        overtaken = any(first < snapshot.index <= last for first, last in self.conflicts)
        if local_term == snapshot.term and not self.start and not overtaken:
            self.known_commit = max(self.known_commit, snapshot.index)
        ahead = snapshot.index - self.last_entry_index
        if ahead > 0 and not (self.max_hidden and ahead <= self.max_hidden):
            self.damaged = []
        elif local_term is None or local_term == snapshot.term:
            return
        elif self.ranges[-1][1] > snapshot.index:
            self.conflicts.append((snapshot.index, self.ranges[-1][1]))
        self.position = snapshot.index
        self.leader_snapshots.append(snapshot.index)

    def term_at(self, index: int) -> Optional[int]:
        """Return the term of the entry read at ``index``, or None if there is none."""
        position = bisect_right(self.ranges, [index, _UNKNOWN]) - 1
        return self.ranges[position][2] if position >= 0 and index <= self.ranges[position][1] else None

    def add_entry(self, record: Record) -> None:
        data = record.data
        header = parse_entry_header(data)
        if header is None:
            raise WireError("invalid raft entry")
        kind, index, term, payload = header
        if not term:
            raise WireError("the entry has no term")
        if kind and payload == len(data):
            raise WireError("the configuration change entry has no data")
        if index <= self.start:
            self.position = self.last_entry_index = index
            return
        ranges = self.ranges
        if not (ranges and ranges[-1][1] == index - 1 and ranges[-1][2] == term and not self.max_hidden):
            self.insert_entry(index, term, empty=payload == len(data))
        elif index <= self.known_commit:
            raise WireError(_overwrite_message(index, self.known_commit))
        else:
            ranges[-1][1] = index
        self.position = self.last_entry_index = index
        if self.chain_broken or self.segment_mismatch:
            if self.salvaged and self.salvaged[-1][1] == index - 1:
                self.salvaged[-1][1] = index
            else:
                self.salvaged.append([index, index])
            if not record.checked:
                self.unchecked.append(index)
        if self.hashes is not None:
            self.hashes.add_entry(data, kind, index, term, payload)
        if index > self.keep_after or kind:
            entry = Entry(kind, term, index, data[payload:] if payload < len(data) else b"")
            if index > self.keep_after:
                self.entries[index] = entry
            if kind:
                self.conf_changes.append(entry)

    def insert_entry(self, index: int, term: int, empty: bool = False) -> None:
        """Add an entry that does not simply extend the current range of entries.

        The entry may overwrite earlier entries, start a new term, or follow a gap or a damaged region. Raises WireError
        if its index or term is inconsistent with the log read so far.
        """
        ranges = self.ranges
        if index <= self.known_commit:
            raise WireError(_overwrite_message(index, self.known_commit))
        if (
            not self.max_hidden
            and self.position
            and index > max(self.position, ranges[-1][1] if ranges else 0) + MAX_JUMP
        ):
            raise WireError(f"the index of entry {index} (term {term}) is too far ahead of the previous entry's index")
        if self.max_hidden and (self.term_at(self.committed) or 0) > term:
            raise WireError(f"entry {index} has term {term}, which is older than the term of a committed entry")
        if ranges and index <= ranges[-1][1]:
            if index in self.entries:
                replaced = itertools.takewhile(lambda entry: entry.index >= index, reversed(self.entries.values()))
                self.overwritten.append(tuple(replaced)[::-1])
            self.truncate(index)
        if self.max_hidden and ranges and ranges[-1][2] != term:
            # The damaged region may hide a new leader's first entries, which may have replaced entries already read.
            # Treat those as unreadable, except for committed entries, which are never replaced.
            first_uncertain = max(index - self.max_hidden, self.committed + 1)
            for first, _, local_term in reversed(ranges):
                if local_term <= term:
                    break
                first_uncertain = min(first_uncertain, max(first, self.committed + 1))
            # A leader's first entry is empty, so the entry before any other is of the same term.
            self.mark_uncertain(first_uncertain, index - 1 if empty else index - 2, term)
        self.record_gap(index)
        self.max_hidden, self.committed = 0, self.hard_state.commit if self.hard_state else 0
        if ranges and ranges[-1][1] == index - 1 and ranges[-1][2] == term:
            ranges[-1][1] = index
        else:
            ranges.append([index, index, term])

    def mark_uncertain(self, first: int, last: int, next_term: int) -> None:
        """Truncate the log at ``first``, but remember the entries up to ``last`` that can precede ``next_term``."""
        ranges = [
            [max(begin, first), min(end, last), term]
            for begin, end, term in self.ranges[max(bisect_right(self.ranges, [first]) - 1, 0) :]
            if max(begin, first) <= min(end, last) and term < next_term
        ]
        indexes = (index for begin, end, _ in ranges for index in range(begin, end + 1))
        entries = {index: self.entries[index] for index in indexes if index in self.entries}
        self.truncate(first)
        self.uncertain += ranges
        self.uncertain_entries.update(entries)

    def record_gap(self, index: int) -> None:
        """Record the entries that are missing before ``index``, except those skipped by a snapshot from the leader."""
        if self.ranges:
            first = self.ranges[-1][1] + 1
        elif self.damaged:
            first = self.damaged[0]
        else:
            return
        first = max([first, *(jump + 1 for jump in self.leader_snapshots if jump < index)])
        if self.max_hidden:
            first = max(first, index - self.max_hidden)
        if first < index:
            self.lost.append([first, index - 1])
        self.damaged = []

    def truncate(self, index: int) -> None:
        """Discard everything at and after ``index``, as raft does when a new leader overwrites entries."""
        for ranges in (self.ranges, self.lost, self.salvaged, self.uncertain):
            while ranges and ranges[-1][0] >= index:
                ranges.pop()
            if ranges:
                ranges[-1][1] = min(ranges[-1][1], index - 1)
        self.conflicts = [
            (snapshot_index, min(last, index - 1))
            for snapshot_index, last in self.conflicts
            if snapshot_index + 1 < index
        ]
        for indexes in (self.damaged, self.unchecked):
            while indexes and indexes[-1] >= index:
                indexes.pop()
        for entries in (self.entries, self.uncertain_entries):
            while entries and next(reversed(entries)) >= index:
                entries.popitem()
        while self.conf_changes and self.conf_changes[-1].index >= index:
            self.conf_changes.pop()
        if self.hashes is not None:
            self.hashes.truncate(index)

    def superseded(self) -> Indexes:
        """Return the indexes of the WAL entries that a conflicting snapshot from the leader made obsolete."""
        commit = self.hard_state.commit if self.hard_state else 0
        ranges: List[Tuple[int, int]] = []
        for snapshot_index, last in self.conflicts:
            if snapshot_index <= commit and not (ranges and ranges[-1][1] >= last):
                ranges.append((max(snapshot_index, ranges[-1][1] if ranges else 0) + 1, last))
        return Indexes(ranges)

    def result(self, segments: Tuple[Segment, ...], read_from: int) -> Log:
        last = self.ranges[-1][1] if self.ranges else 0
        lost = [(first, end) for first, end in self.lost]
        for index in self.damaged:
            if index > last and lost and lost[-1][1] == index - 1:
                lost[-1] = (lost[-1][0], index)
            elif index > last:
                lost.append((index, index))
        return Log(
            wal_dir=self.wal_dir,
            segments=segments,
            read_from=read_from,
            member_id=self.ids[0],
            cluster_id=self.ids[1],
            hard_state=self.hard_state,
            marks=tuple(self.snapshots),
            runs=tuple(TermRange(*term_range) for term_range in self.ranges),
            entries=self.entries,
            conf_changes=tuple(self.conf_changes),
            unreadable=Indexes(lost),
            damage=tuple(self.damage),
            end=self.end,
            hashes=self.hashes,
            found=Indexes((first, end) for first, end in self.salvaged),
            unchecked=Indexes((index, index) for index in self.unchecked),
            superseded=self.superseded(),
            growing=self.growing,
            behind=self.max_tail_entries,
            brimful=self.lacks_preallocation,
            uncertain=tuple(TermRange(*term_range) for term_range in self.uncertain),
            uncertain_entries=self.uncertain_entries,
            overwritten=tuple(self.overwritten),
        )


def _overwrite_message(index: int, commit: int) -> str:
    return f"entry {index} appears after the commit index had already reached {commit}"
