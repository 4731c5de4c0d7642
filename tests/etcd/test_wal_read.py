"""Interpreting WAL records as etcd does: replaced entries, snapshot records, repaired segments and entry hashes."""

import tracemalloc
from pathlib import Path

import pytest

from requorum.etcd import datadir, messages, protowire
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry, SnapshotRecord
from requorum.etcd.spans import Indexes
from requorum.etcd.wal import scan, v2log, waldir
from requorum.etcd.wal.scan import ENTRY, SNAPSHOT
from requorum.survey.evidence.model import LogEvidence
from requorum.survey.readers import wal
from tests.etcd.test_wal_damage import (
    TAIL,
    chain,
    entry,
    flip,
    frames_of,
    indexes,
    metadata,
    overwrite,
    read,
    state,
    write,
)
from tests.limits import scaled_timeout

HIGH_INDEX = 2_000_000
KEY = b"drawn for this test"


def snapshot_record(index: int, term: int) -> tuple[int, bytes]:
    """Return a snapshot record."""
    return SNAPSHOT, messages.encode_snapshot_record(SnapshotRecord(index, term, None))


def test_an_entry_of_a_lower_term_replaces_one_of_a_higher(tmp_path: Path) -> None:
    """As in figure 8 of the raft paper, the leader of term 4 replaces an entry of term 3 with one of term 2."""
    log = read(tmp_path, chain([metadata(), entry(1), entry(2, term=3), entry(2, term=2), entry(3, term=4)])[0] + TAIL)
    assert [(run.first, run.last, run.term) for run in log.runs] == [(1, 1, 1), (2, 2, 2), (3, 3, 4)]
    assert log.damage == ()
    assert log.last == (4, 3)


@pytest.mark.parametrize("known", ["hard state", "own snapshot"])
def test_committed_entry_is_never_replaced(tmp_path: Path, known: str) -> None:
    """A second entry at or below a known commit index is reported as damage."""
    commit_record = state(term=1, commit=3) if known == "hard state" else snapshot_record(3, 1)
    records = [metadata(), *(entry(n) for n in range(1, 6)), commit_record, entry(3, term=2), entry(4, term=2)]
    log = read(tmp_path, chain(records)[0] + TAIL)
    assert [(run.first, run.last, run.term) for run in log.runs] == [(1, 3, 1), (4, 4, 2)]
    assert [damage.kind for damage in log.damage] == ["record"]


def test_index_jump_after_a_received_snapshot_is_not_a_gap(tmp_path: Path) -> None:
    """This happens on a member that was added late, and on a follower that lagged."""
    added = read(
        tmp_path / "added",
        chain([metadata(), snapshot_record(0, 0), snapshot_record(HIGH_INDEX, 3), entry(HIGH_INDEX + 1, term=3)])[0]
        + TAIL,
    )
    lagged = [
        metadata(),
        snapshot_record(0, 0),
        *(entry(n) for n in range(1, 11)),
        snapshot_record(HIGH_INDEX, 3),
        entry(HIGH_INDEX + 1, term=3),
    ]
    followed = read(tmp_path / "lagged", chain(lagged)[0] + TAIL)
    for log in (added, followed):
        assert (log.damage, log.end, log.last) == ((), scan.CLEAN, (3, HIGH_INDEX + 1))
        assert log.unreadable == ()
    assert indexes(followed) == [*range(1, 11), HIGH_INDEX + 1]


@pytest.mark.parametrize("before", [0, 10])
def test_damaged_entry_after_a_snapshot_record_is_numbered_from_the_snapshot(tmp_path: Path, before: int) -> None:
    records = [
        metadata(),
        snapshot_record(0, 0),
        *(entry(n) for n in range(1, before + 1)),
        snapshot_record(HIGH_INDEX, 3),
    ]
    raw, _ = chain([*records, *(entry(HIGH_INDEX + n, term=3) for n in (1, 2, 3))])
    target = next(frame for frame in frames_of(raw + TAIL) if frame.kind == ENTRY and frame.index == HIGH_INDEX + 1)
    log = read(tmp_path, flip(raw, target.data_at + len(target.data) - 1, 0) + TAIL)
    assert [damage.index for damage in log.damage] == [HIGH_INDEX + 1]
    assert log.unreadable == (HIGH_INDEX + 1,)
    assert indexes(log) == [*range(1, before + 1), HIGH_INDEX + 2, HIGH_INDEX + 3]


def test_entries_after_a_lost_snapshot_record_are_kept(tmp_path: Path) -> None:
    """The size of the damage, not the jump in indexes, limits how many entries may be missing."""
    raw, _ = chain(
        [
            metadata(),
            *(entry(n) for n in range(1, 11)),
            snapshot_record(HIGH_INDEX, 3),
            *(entry(HIGH_INDEX + n, term=3) for n in (1, 2)),
        ]
    )
    target = next(frame for frame in frames_of(raw + TAIL) if frame.kind == SNAPSHOT)
    log = read(tmp_path, overwrite(raw, target.offset, bytes(target.end - target.offset)) + TAIL)
    assert indexes(log)[-2:] == [HIGH_INDEX + 1, HIGH_INDEX + 2]
    assert len(log.unreadable) < 5
    assert log.damage


def test_large_gap_is_stored_as_a_range(tmp_path: Path) -> None:
    """A missing file may have held millions of entries."""
    first, crc = chain([metadata(), *(entry(n) for n in range(1, 4))])
    second, _ = chain([metadata(), state(commit=HIGH_INDEX), entry(HIGH_INDEX + 1), entry(HIGH_INDEX + 2)], crc + 1)
    directory = write(tmp_path / "wal", first, b"", second + TAIL, first=(0, 4, HIGH_INDEX + 1))
    (directory / f"{1:016x}-{4:016x}.wal").unlink()
    tracemalloc.start()
    try:
        log = waldir.read_log(str(directory))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert log.unreadable.ranges == ((4, HIGH_INDEX),)
    assert (len(log.unreadable), log.unreadable[0], log.unreadable[-1]) == (HIGH_INDEX - 3, 4, HIGH_INDEX)
    assert peak_bytes < 8 * HIGH_INDEX, "the missing indexes were listed one by one"


def test_entries_superseded_by_a_snapshot_are_reported(tmp_path: Path) -> None:
    """etcd still reads old entries after a snapshot that contradicts them, although they were never committed."""
    old = [entry(n) for n in range(1, 9)]
    log = read(tmp_path, chain([metadata(), *old, snapshot_record(5, 3), state(term=3, commit=5)])[0] + TAIL)
    assert tuple(log.superseded) == (6, 7, 8)
    assert log.last == (3, 5)
    later = chain([metadata(), *old, snapshot_record(5, 3), state(term=3, commit=5), entry(6, term=3)])[0]
    assert tuple(read(tmp_path, later + TAIL).superseded) == ()


def test_damaged_entry_truncated_by_a_new_leader_is_not_lost(tmp_path: Path) -> None:
    raw, _ = chain(
        [
            metadata(),
            *(entry(n) for n in range(1, 5)),
            state(commit=3),
            *(entry(n) for n in range(5, 9)),
            entry(4, term=2),
        ]
    )
    target = next(frame for frame in frames_of(raw + TAIL) if frame.kind == ENTRY and frame.index == 8)
    log = read(tmp_path, flip(raw, target.data_at + 20, 1) + TAIL)
    assert indexes(log) == [1, 2, 3, 4]
    assert log.unreadable == ()


@pytest.mark.slow
@pytest.mark.timeout(scaled_timeout(60))
def test_repeatedly_overwritten_wal_is_read_quickly(tmp_path: Path) -> None:
    records = [metadata()]
    for term in range(1, 60):
        records += [entry(n, term=term, data=b"") for n in range(1, 800)]
    log = read(tmp_path, chain(records)[0] + TAIL)
    assert indexes(log) == [*range(1, 800)]


def test_broken_copy_gives_the_wal_before_etcd_repaired_it(tmp_path: Path) -> None:
    """etcd copies a torn last segment to .broken and truncates it. Segments created after that are ignored."""
    first, crc = chain([metadata(), entry(1), entry(2)])
    second, _ = chain([metadata(), state(), *(entry(n) for n in range(3, 8))], crc)
    frames = frames_of(second + TAIL)
    torn = overwrite(second, frames[4].data_at, b"\xff\xff")
    directory = write(tmp_path / "wal", first, second[: frames[4].offset], first=(0, 3))
    assert waldir.broken_copies(str(directory)) == []
    copy = directory / f"{1:016x}-{3:016x}.wal.broken"
    copy.write_bytes(torn + TAIL)
    (directory / f"{2:016x}-{4:016x}.wal").write_bytes(chain([metadata(), entry(4, term=9)], 5)[0])
    assert waldir.broken_copies(str(directory)) == [str(copy)]
    log = waldir.read_log(str(directory), with_broken=str(copy))
    assert indexes(log) == [1, 2, 3, 5, 6, 7]
    assert log.unreadable == (4,)
    assert [segment.path for segment in log.segments][-1] == str(copy)
    assert indexes(waldir.read_segment(str(copy))) == [3, 5, 6, 7]
    with pytest.raises(EtcdFileError, match="file name does not match"):
        waldir.read_log(str(directory), with_broken=str(directory / "0.tmp"))


@pytest.mark.parametrize("written", [b"", b"x"], ids=["empty entry", "client's write"])
def test_broken_copy_is_used_until_a_client_writes_after_the_repair(tmp_path: Path, written: bytes) -> None:
    """After the repair, a peer resends the unreadable entry unchanged.

    Only a new leader's entries start another timeline, which is preferred only if it contains a client write.
    """
    raw, _ = chain([metadata(), state(), *(entry(n, term=2) for n in range(1, 8)), state(term=2, commit=7)])
    target = next(frame for frame in frames_of(raw + TAIL) if frame.kind == ENTRY and frame.index == 4)
    cut = chain(
        [
            metadata(),
            state(),
            *(entry(n, term=2) for n in range(1, 5)),
            entry(5, term=3, data=written),
            state(term=3, commit=5),
        ]
    )[0]
    layout = datadir.Layout(str(tmp_path), str(write(tmp_path / "member/wal", cut + TAIL)))
    copy = tmp_path / "member/wal" / f"{0:016x}-{0:016x}.wal.broken"
    copy.write_bytes(overwrite(raw, target.data_at + 9, b"\xff\xff") + TAIL)
    evidence = wal.read(layout, None, in_full=True)[1]
    assert isinstance(evidence, LogEvidence)
    cut_since = (evidence.wal_dir != str(copy), evidence.last_term, evidence.last_index)
    assert cut_since == ((True, 3, 5) if written else (False, 2, 7))


def test_partial_last_record_of_a_live_wal_is_not_damage(tmp_path: Path) -> None:
    """A bad record that is followed by intact records is still damage."""
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 5)), entry(5, data=b"y" * 9000), entry(6)])
    frames = frames_of(raw + TAIL)
    for cut in (frames[-2].offset + 4, frames[-2].offset + 20, frames[-2].offset + 4096, frames[-2].end - 100):
        log = waldir.read_log(str(write(tmp_path / "wal", raw[:cut] + bytes(64_000))), live=True)
        assert (indexes(log), log.damage, log.end, log.growing) == ([1, 2, 3, 4], (), scan.CLEAN, True)
    log = waldir.read_log(
        str(write(tmp_path / "wal", overwrite(raw, frames[-3].data_at + 9, b"\xff\xff") + TAIL)), live=True
    )
    assert [damage.index for damage in log.damage] == [4]


def test_etcd_2_wal_is_recognized(tmp_path: Path) -> None:
    """Frames were not padded until etcd 2.2. Later WALs are recognized by having only v2 requests."""
    directory = write(
        tmp_path / "wal", b"\x04" + bytes(7) + b"\x08\x04\x10\x00" + b"\x1f" + bytes(7) + b"\x08\x01" + bytes(50)
    )
    with pytest.raises(EtcdFileError, match="etcd 2"):
        waldir.read_log(str(directory))
    request = b"\x08\x01\x12\x03PUT\x1a\x06/1/key\x22\x05value"
    sync = b"\x08\x02\x12\x04SYNC\x1a\x00"
    own = b"\x08\x03\x12\x03PUT\x1a\x0a/0/version\x22\x053.4.0"
    v3 = b"\xa2\x06\x02\x08\x01\x22\x06\x0a\x01k\x12\x01v"
    assert v2log.is_v2_only([Entry(0, 1, 1, request), Entry(0, 1, 2, b""), Entry(1, 1, 3, b"x")])
    assert v2log.is_v2_only([Entry(0, 1, 1, own), Entry(0, 1, 2, sync)])
    assert not v2log.is_v2_only([Entry(0, 1, 1, own)])
    assert not v2log.is_v2_only([Entry(0, 1, 1, request), Entry(0, 1, 2, v3)])


def test_entry_hash_is_independent_of_the_encoding(tmp_path: Path) -> None:
    """etcd 3.7 omits empty data and the type of a normal entry."""
    entries = [Entry(0, 2, 1, b"data"), Entry(0, 2, 2, b""), Entry(1, 2, 300, b"change")]
    old = [(ENTRY, messages.encode_entry(entry)) for entry in entries]
    new = [(ENTRY, raw[2:] if raw[:2] == b"\x08\x00" else raw) for _, raw in old]
    empty = [old[0], (ENTRY, old[1][1] + b"\x22\x00"), old[2]]
    sums = set()
    for number, records in enumerate((old, new, empty)):
        log = waldir.read_log(str(write(tmp_path / str(number), chain([metadata(), *records])[0] + TAIL)), key=KEY)
        assert log.hashes is not None
        sums.add((log.hashes.sum(1, 2), log.hashes[300]))
    assert len(sums) == 1


def test_only_bootstrap_entries_may_differ_in_a_name(tmp_path: Path) -> None:
    """Each member writes the entries of term 1 from its own initial-cluster."""

    def hash_of(term: int, member: int, name: str) -> int:
        change = protowire.int_field(3, member) + protowire.bytes_field(4, b'{"name":"%s"}' % name.encode())
        record = ENTRY, messages.encode_entry(Entry(messages.ENTRY_CONF_CHANGE, term, 1, change))
        directory = write(tmp_path / f"{term}-{member}-{len(name)}", chain([metadata(), record])[0] + TAIL)
        return waldir.read_log(str(directory), key=KEY).hashes[1]

    assert hash_of(1, 7, "m3") == hash_of(1, 7, " m3") != hash_of(1, 8, "m3")
    assert hash_of(2, 7, "m3") != hash_of(2, 7, " m3")


def test_hashes_cover_current_entries_and_depend_on_content_and_key(tmp_path: Path) -> None:
    """The hash of a range is the sum of its entries' hashes."""
    base = [metadata(), *(entry(n) for n in range(1, 40))]
    directory = write(tmp_path / "one", chain([*base, entry(20, term=2), entry(21, term=2)])[0] + TAIL)
    log = waldir.read_log(str(directory), key=KEY)
    plain = waldir.read_log(str(write(tmp_path / "two", chain(base[:21])[0] + TAIL)), key=KEY)
    assert log.hashes is not None
    assert plain.hashes is not None
    assert len(log.hashes) == 21
    assert log.hashes.sum(1, 19) == plain.hashes.sum(1, 19)
    assert log.hashes[20] != plain.hashes[20]
    assert log.hashes.sum(3, 7) == sum(log.hashes[index] for index in range(3, 8)) % (1 << 64)
    assert len({log.hashes[index] for index in range(1, 22)}) == 21
    assert waldir.read_log(str(directory), key=b"another").hashes[5] != log.hashes[5]  # type: ignore[index]
    assert log.hashes.sum(20, 22) is None
    assert waldir.read_log(str(directory)).hashes is None


def test_indexes_behave_like_a_tuple() -> None:
    sequence = Indexes([(3, 5), (9, 9)])
    assert sequence == (3, 4, 5, 9)
    assert sequence != (3, 4, 5)
    assert (len(sequence), sequence[0], sequence[-1], sequence[1:3]) == (4, 3, 9, (4, 5))
    assert (4 in sequence, 6 in sequence, bool(Indexes())) == (True, False, False)
    with pytest.raises(IndexError):
        sequence[4]


@pytest.mark.parametrize(("ids", "kept"), [((7, 9), [1, 2]), ((6, 8), [1, 2, 3, 4])], ids=["cluster", "member"])
def test_only_a_segment_of_another_cluster_is_ignored(tmp_path: Path, ids, kept) -> None:
    """The stray segment continues the sequence numbers, the indexes and even the checksum."""
    own, crc = chain([metadata(), entry(1), entry(2), state(commit=2)])
    stray, _ = chain([metadata(*ids), entry(3), entry(4), state(commit=4)], crc)
    log = read(tmp_path, own + TAIL, stray + TAIL, first=(0, 3))
    assert (indexes(log), log.hard_state.commit) == (kept, kept[-1])
    assert "identity" in {damage.kind for damage in log.damage}
