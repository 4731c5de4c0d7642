"""requorum's WAL reader agrees with the reader of every etcd minor version.

Each history is a random sequence of legal raft events on one member, encoded by the test's own WAL writer. It can
include overwritten entries at any term, local snapshots, leader snapshots that are far ahead of the log or conflict
with it, segment cuts, membership changes, empty entries and hard states. ``--wal-histories N`` sets the number of
histories per version, which defaults to 300.
"""

import json
import random
import shutil
import struct
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from lab.tools import walreaders
from requorum.etcd import checksum, messages, protowire
from requorum.etcd.messages import ConfState, Entry, HardState, SnapshotRecord
from requorum.etcd.wal import scan, waldir
from tests.fixtures import store

SEEDS = random.Random(store.SEED or 0)
BATCH = 250
SECONDS = 120
NO_STATE, NO_SNAPSHOT = HardState(0, 0, 0), SnapshotRecord(0, 0, None)


@dataclass
class Member:
    """One member's in-memory raft log, and everything that it wrote to its WAL."""

    draw: random.Random
    as_3_7: bool
    """Whether to omit zero-valued fields, as etcd 3.7 does."""
    segments: dict[str, bytes] = field(default_factory=dict)
    name: str = ""
    crc: int = 0
    written: int = 0
    """One less than the index in the next segment's name (wal.go, enti)."""
    identity: bytes = b""
    state: HardState = NO_STATE
    base: SnapshotRecord = NO_SNAPSHOT
    """The snapshot that the log starts after."""
    log: list[Entry] = field(default_factory=list)
    pending: SnapshotRecord | None = None
    """A leader's snapshot whose WAL record was written just before a crash. The entries that it covers are committed."""

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.base.index + len(self.log)

    def term(self, index: int) -> int:
        """Return the term of an entry, or the base snapshot's term if that snapshot covers the index."""
        return self.log[index - self.base.index - 1].term if index > self.base.index else self.base.term

    def put(self, kind: int, data: bytes) -> None:
        """Append one record with etcd's framing."""
        if kind != scan.CRC:
            self.crc = checksum.crc32c(data, self.crc)
        body = protowire.int_field(1, kind) + protowire.int_field(2, self.crc)
        body += b"" if kind == scan.CRC else protowire.bytes_field(3, data)
        pad = -len(body) % 8
        frame = struct.pack("<Q", len(body) | ((0x80 | pad) << 56 if pad else 0)) + body + bytes(pad)
        self.segments[self.name] += frame

    def start_segment(self) -> None:
        """Start a new segment, and write its header records."""
        self.name = f"{len(self.segments):016x}-{self.written + 1 if self.segments else 0:016x}.wal"
        self.segments[self.name] = b""
        self.put(scan.CRC, b"")
        self.put(scan.METADATA, self.identity)
        if self.state != NO_STATE:
            self.put_state(self.state)

    def put_state(self, state: HardState) -> None:
        """Append a hard state. etcd 3.7 omits a zero vote or commit index."""
        self.state = state
        data = messages.encode_hard_state(state)
        if self.as_3_7:
            named = enumerate((state.term, state.vote, state.commit), 1)
            data = b"".join(protowire.int_field(number, value) for number, value in named if value)
        self.put(scan.STATE, data)

    def put_snapshot(self, snapshot: SnapshotRecord) -> None:
        """Append a snapshot record (wal.go, SaveSnapshot)."""
        self.put(scan.SNAPSHOT, messages.encode_snapshot_record(snapshot))
        self.written = max(self.written, snapshot.index)

    def append(self, first: int, count: int) -> None:
        """Append entries with random legal terms, overwriting the log from index ``first``."""
        for index in range(first, first + count):
            term = self.draw.randint(max(self.term(index - 1), 1), self.state.term)
            if self.pending is not None and (index >= self.pending.index or term > self.pending.term):
                return
            del self.log[index - self.base.index - 1 :]
            kind = self.draw.choice((0, 0, 0, 0, 1, 2))
            data = self.draw.randbytes(self.draw.choice((0, 1, 30, 90, 700)) or kind)
            entry = Entry(kind, term, index, data)
            self.log.append(entry)
            raw = messages.encode_entry(entry)
            self.put(scan.ENTRY, raw[2:] if self.as_3_7 and not kind else raw)
            self.written = index


def random_history(seed: int) -> Member:
    """Return a member that has gone through a random sequence of events."""
    draw = random.Random(seed)
    member = Member(draw, draw.random() < 0.3)
    member.identity = messages.encode_wal_metadata(draw.getrandbits(64), draw.getrandbits(64))
    member.start_segment()
    member.put_snapshot(NO_SNAPSHOT)
    member.put_state(HardState(1, draw.choice((0, draw.getrandbits(63))), 0))
    events = (
        _start_term,
        _append_entries,
        _overwrite_entries,
        _commit,
        _take_snapshot,
        _receive_snapshot,
        _cut_segment,
    )
    for _ in range(draw.randint(1, 40)):
        (event,) = draw.choices(events, (2, 6, 3, 3, 1, 1, 1))
        event(member)
    if draw.random() < 0.7:
        member.segments[member.name] += bytes(draw.choice((8, 64, 4096)))
    return member


def _start_term(member: Member) -> None:
    state = member.state
    vote = member.draw.choice((0, member.draw.getrandbits(63)))
    member.put_state(HardState(state.term + member.draw.randint(1, 3), vote, state.commit))


def _append_entries(member: Member) -> None:
    member.append(member.last + 1, member.draw.randint(1, 8))


def _overwrite_entries(member: Member) -> None:
    """Overwrite uncommitted entries with a new leader's, as in figures 7 and 8 of the raft paper."""
    if member.last > member.state.commit:
        first = member.draw.randint(member.state.commit + 1, member.last)
        member.append(first, member.draw.randint(1, 5))


def _commit(member: Member) -> None:
    state, commit = member.state, member.draw.randint(member.state.commit, member.last)
    if member.pending is None or (commit < member.pending.index and member.term(commit) <= member.pending.term):
        member.put_state(HardState(state.term, state.vote, commit))


def _take_snapshot(member: Member) -> None:
    if member.state.commit > member.base.index:
        index = member.draw.randint(member.base.index + 1, member.state.commit)
        conf = member.draw.choice((None, ConfState((1, 2, 3), (4,))))
        member.put_snapshot(SnapshotRecord(index, member.term(index), conf))


def _receive_snapshot(member: Member) -> None:
    """Receive a leader's snapshot that is ahead of the log, or within it but with a different term.

    One time in four, etcd crashes before it writes the hard state, and continues with the old log.
    """
    draw, state, pending = member.draw, member.state, member.pending
    earliest = SnapshotRecord(state.commit + 1, member.term(state.commit), None) if pending is None else pending
    index = max(member.last, earliest.index) + draw.choice((1, 3, 20, 5000, 2_000_000, 1 << 40))
    if draw.random() < 0.5 and earliest.index <= member.last:
        index = draw.randint(earliest.index, member.last)
    term = draw.randint(max(earliest.term, 1), state.term)
    if pending is not None and draw.random() < 0.5:
        index = pending.index
    if pending is not None and index == pending.index:
        term = pending.term
    if index <= member.last and term == member.term(index):
        return
    snapshot = SnapshotRecord(index, term, draw.choice((None, ConfState((1, 2, 3)))))
    member.put_snapshot(snapshot)
    member.pending = snapshot
    if pending is not None or draw.random() < 0.75:
        member.base, member.log, member.pending = snapshot, [], None
        member.put_state(HardState(state.term, state.vote, index))


def _cut_segment(member: Member) -> None:
    member.start_segment()


def _read_with_etcd(program: Path, dirs: list[Path]) -> list[dict[str, object]]:
    """Return the output of etcd's reader for each WAL."""
    result = subprocess.run(
        [program],
        input="".join(f"{path}\n" for path in dirs),
        capture_output=True,
        text=True,
        check=True,
        timeout=SECONDS,
    )
    return [json.loads(line) for line in result.stdout.splitlines()]


def _in_go_format(log: waldir.Log, start: int) -> dict[str, object]:
    """Convert a WAL to the output format of the Go reader."""
    state = log.hard_state or NO_STATE
    return {
        "metadata": messages.encode_wal_metadata(log.member_id, log.cluster_id).hex(),
        "state": [state.term, state.vote, state.commit],
        "entries": [
            [entry.index, entry.term, entry.type, checksum.crc32c(entry.data)]
            for entry in (log.entries[index] for index in sorted(log.entries))
            if entry.index > start
        ],
        "error": "",
    }


def _difference(member: Member, directory: Path, etcd_result: dict[str, object]) -> str:
    """Describe how requorum's result differs from etcd's or from the member's in-memory log, or return ""."""
    start: int = etcd_result["start"][0]  # type: ignore[index]
    as_etcd = waldir.read_log(str(directory), from_index=start, start=start)
    if etcd_result["error"] == "wal: snapshot not found":
        # If etcd crashed after recording a leader's snapshot and later received the entries instead, the record can
        # precede the first segment that etcd reads. etcd reports this only after it has read everything.
        etcd_result["error"] = ""
    if _in_go_format(as_etcd, start) != {name: etcd_result[name] for name in ("metadata", "state", "entries", "error")}:
        return f"etcd's reader, from {start}: {etcd_result}\nrequorum: {_in_go_format(as_etcd, start)}"
    log = waldir.read_log(str(directory), key=b"key")
    for other in (log, as_etcd):
        if other.damage or other.unreadable or other.end != scan.CLEAN or other.found or other.growing:
            return f"false report of damage: {other.damage} {other.unreadable} {other.end} {other.found}"
    actual = [log.entries[index] for index in sorted(log.entries) if index > start and index not in log.superseded]
    expected = [entry for entry in member.log if entry.index > start]
    if actual != expected:
        return f"the member's log: {expected}\nread: {actual}"
    if log.hashes is None or len(log.hashes) != sum(run.last - run.first + 1 for run in log.runs):
        return "some intact entries have no hash"
    if (member.base.index, member.base.term) not in {(snapshot.index, snapshot.term) for snapshot in log.marks}:
        return f"the snapshot record at {member.base.index} is missing"
    return ""


@pytest.mark.versions
@pytest.mark.timeout(1800)
def test_random_wals_match_etcd_and_the_in_memory_log(tmp_path: Path, pytestconfig: pytest.Config) -> None:
    readers = {minor: walreaders.binary_for(minor) for minor in sorted(walreaders.MODULES)}
    differences: list[str] = []
    entries, remaining = 0, int(pytestconfig.getoption("--wal-histories"))
    while remaining > 0 and len(differences) < 6:
        seeds = [SEEDS.getrandbits(48) for _ in range(min(BATCH, remaining))]
        members, dirs = [random_history(seed) for seed in seeds], [tmp_path / f"{seed:012x}" for seed in seeds]
        for member, directory in zip(members, dirs, strict=True):
            directory.mkdir()
            for name, raw in member.segments.items():
                (directory / name).write_bytes(raw)
        results_by_minor = {minor: _read_with_etcd(program, dirs) for minor, program in readers.items()}
        for number, (seed, member, directory) in enumerate(zip(seeds, members, dirs, strict=True)):
            for minor, results in results_by_minor.items():
                difference = _difference(member, directory, results[number])
                if difference:
                    differences.append(f"history {seed}, {minor}: {difference}")
            entries += len(member.log)
            shutil.rmtree(directory)
        remaining -= len(seeds)
    assert differences == [], "\n".join(differences)
    assert entries


def test_random_histories_cover_every_kind_of_event() -> None:
    covered = set()
    for seed in range(300):
        member = random_history(seed)
        covered |= {"cut"} if len(member.segments) > 1 else set()
        covered |= {"3.7"} if member.as_3_7 else set()
        covered |= {"sent"} if member.base.index else set()
        covered |= {"far"} if member.base.index > 1 << 20 else set()
        order: list[tuple[int, int]] = []
        for raw in member.segments.values():
            offset = 0
            while offset + 8 <= len(raw) and (size := int.from_bytes(raw[offset : offset + 7], "little")):
                body = {number: value for number, _, value in protowire.fields(raw[offset + 8 : offset + 8 + size])}
                offset += 8 + (size + 7) // 8 * 8
                if body[1] == scan.ENTRY:
                    entry = messages.decode_entry(messages.as_bytes(body[3]))
                    if order and entry.index <= order[-1][0]:
                        covered.add("replaced")
                        replaced = [term for index, term in order if index == entry.index]
                        covered |= {"by a lower term"} if replaced and entry.term < replaced[-1] else set()
                    order.append((entry.index, entry.term))
                    covered.add(f"type {entry.type}")
                    covered |= {"empty"} if not entry.data else set()
    kinds = {"cut", "3.7", "sent", "far", "replaced", "by a lower term", "empty", "type 0", "type 1", "type 2"}
    assert covered >= kinds
