"""The reader recovers every intact record from a damaged WAL and reports the rest.

The tests damage the WAL of a killed etcd. They locate its records with a strict parser that is independent of the
reader under test.
"""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.etcd import checksum, messages, protowire
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry, HardState, SnapshotRecord
from requorum.etcd.wal import scan, waldir, writing
from requorum.etcd.wal.scan import CRC, ENTRY, METADATA, SNAPSHOT, STATE
from requorum.etcd.wal.waldir import Log

TAIL = bytes(8192)
"""The start of the space that etcd preallocates after the last record."""
LENGTH = 8
"""The size of a frame's length field, in bytes."""


@dataclass(frozen=True)
class Frame:
    """A record that spans ``offset`` to ``end``. Its body starts at ``offset + 8``, and its data at ``data_at``."""

    offset: int
    end: int
    kind: int
    crc: int
    data: bytes
    data_at: int

    @property
    def index(self) -> int:
        """The raft index of an entry."""
        return messages.decode_entry(self.data).index


@dataclass(frozen=True)
class RealWal:
    """The WAL of a killed member, truncated shortly after its last record."""

    raw: bytes
    frames: tuple[Frame, ...]
    entries: dict[int, Entry]

    @property
    def of_entries(self) -> list[Frame]:
        """The frames that hold entries."""
        return [frame for frame in self.frames if frame.kind == ENTRY]


def frames_of(raw: bytes) -> list[Frame]:
    """Parse an undamaged segment into frames, and verify every checksum."""
    offset = crc = 0
    frames: list[Frame] = []
    while True:
        (field,) = struct.unpack_from("<Q", raw, offset)
        if field == 0:
            return frames
        size, pad = field & ((1 << 56) - 1), (field >> 56) & 7
        body = raw[offset + LENGTH : offset + LENGTH + size]
        parts = {number: value for number, _, value in protowire.fields(body)}
        kind, stored, data = parts[1], parts[2], bytes(memoryview(parts[3])) if 3 in parts else b""  # type: ignore[arg-type]
        assert isinstance(kind, int)
        assert isinstance(stored, int)
        crc = stored if kind == CRC else checksum.crc32c(data, crc)
        assert stored == crc
        end = offset + LENGTH + size + pad
        frames.append(Frame(offset, end, kind, stored, data, offset + LENGTH + size - len(data)))
        offset = end


def frame(kind: int, crc: int, data: bytes) -> bytes:
    """Encode one record in etcd's frame format."""
    body = protowire.int_field(1, kind) + protowire.int_field(2, crc)
    body += b"" if kind == CRC else protowire.bytes_field(3, data)
    pad = -len(body) % 8
    return struct.pack("<Q", len(body) | ((0x80 | pad) << 56 if pad else 0)) + body + bytes(pad)


def chain(records: Iterable[tuple[int, bytes]], seed: int = 0) -> tuple[bytes, int]:
    """Return a segment whose checksum chain starts at ``seed``, and its final checksum."""
    chunks, crc = [frame(CRC, seed, b"")], seed
    for kind, data in records:
        crc = checksum.crc32c(data, crc)
        chunks.append(frame(kind, crc, data))
    return b"".join(chunks), crc


def entry(index: int, term: int = 1, data: bytes = b"x" * 50) -> tuple[int, bytes]:
    """Return an entry record."""
    return ENTRY, messages.encode_entry(Entry(0, term, index, data))


def metadata(node: int = 7, cluster: int = 8) -> tuple[int, bytes]:
    """Return a record with the member ID and cluster ID."""
    return METADATA, messages.encode_wal_metadata(node, cluster)


def state(term: int = 1, vote: int = 7, commit: int = 1) -> tuple[int, bytes]:
    """Return a hard state record."""
    return STATE, messages.encode_hard_state(HardState(term, vote, commit))


def write(directory: Path, *segments: bytes, first: Sequence[int] = (0,)) -> Path:
    """Write segments to a WAL directory. ``first`` gives the first index in each file name."""
    directory.mkdir(parents=True, exist_ok=True)
    for seq, raw in enumerate(segments):
        (directory / f"{seq:016x}-{first[seq]:016x}.wal").write_bytes(raw)
    return directory


def read(directory: Path, *segments: bytes, first: Sequence[int] = (0,)) -> Log:
    """Write segments and read them with the reader under test."""
    return waldir.read_log(str(write(directory, *segments, first=first)))


def indexes(wal: Log) -> list[int]:
    """Return the indexes of all intact entries."""
    return [index for run in wal.runs for index in range(run.first, run.last + 1)]


def flip(raw: bytes, position: int, bit: int) -> bytes:
    """Flip one bit."""
    flipped = bytearray(raw)
    flipped[position] ^= 1 << bit
    return bytes(flipped)


def overwrite(raw: bytes, offset: int, data: bytes) -> bytes:
    """Replace the bytes at ``offset``."""
    return raw[:offset] + data + raw[offset + len(data) :]


@pytest.fixture(scope="module")
def real(crashed: Path) -> RealWal:
    """Return the first member's WAL."""
    (path,) = (crashed / "m1/data/member/wal").glob("*.wal")
    with path.open("rb") as file:
        raw = file.read(8 << 20)
    frames = frames_of(raw)
    entries = [messages.decode_entry(frame.data) for frame in frames if frame.kind == ENTRY]
    assert [entry.index for entry in entries] == list(range(1, len(entries) + 1)), (
        "this WAL must have no replaced entries"
    )
    return RealWal(raw[: frames[-1].end] + TAIL, tuple(frames), {entry.index: entry for entry in entries})


@pytest.fixture(scope="module")
def scratch(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory that all Hypothesis examples reuse."""
    return tmp_path_factory.mktemp("wal")


def assert_only_lost(wal: Log, real: RealWal, lost: Sequence[int]) -> None:
    """Assert that the ``lost`` entries are reported as unreadable, and that all others are intact."""
    assert wal.entries == {index: entry for index, entry in real.entries.items() if index not in lost}
    assert indexes(wal) == sorted(wal.entries)
    assert wal.unreadable == tuple(lost)


@pytest.mark.slow
def test_undamaged_wal_is_read_completely(real: RealWal, tmp_path: Path) -> None:
    wal = read(tmp_path / "wal", real.raw)
    assert_only_lost(wal, real, [])
    assert wal.damage == ()
    assert wal.end == scan.CLEAN
    assert wal.last == (max(entry.term for entry in real.entries.values()), len(real.entries))
    last_state = [frame.data for frame in real.frames if frame.kind == STATE][-1]
    assert wal.hard_state == messages.decode_hard_state(last_state)
    identity = next(frame.data for frame in real.frames if frame.kind == METADATA)
    assert (wal.member_id, wal.cluster_id) == messages.decode_wal_metadata(identity)
    assert wal.marks == (SnapshotRecord(0, 0, None),)


def test_records_reencode_to_the_bytes_that_etcd_wrote(real: RealWal) -> None:
    for record in real.frames:
        if record.kind == ENTRY:
            assert messages.encode_entry(messages.decode_entry(record.data)) == record.data
        elif record.kind == STATE:
            assert messages.encode_hard_state(messages.decode_hard_state(record.data)) == record.data
        elif record.kind == METADATA:
            assert messages.encode_wal_metadata(*messages.decode_wal_metadata(record.data)) == record.data


def test_keep_after_drops_entry_data_but_keeps_indexes_and_conf_changes(real: RealWal, tmp_path: Path) -> None:
    wal = waldir.read_log(str(write(tmp_path / "wal", real.raw)), keep_after=500)
    assert sorted(wal.entries) == list(range(501, len(real.entries) + 1))
    assert indexes(wal) == sorted(real.entries)
    assert [entry.index for entry in wal.conf_changes] == [1, 2, 3]


def test_term_at_and_readable_to_respect_gaps(real: RealWal, tmp_path: Path) -> None:
    lost = len(real.entries) // 2
    target = next(frame for frame in real.of_entries if frame.index == lost)
    wal = read(tmp_path / "wal", flip(real.raw, target.end - 9, 0))
    assert [wal.term_at(index) for index in (1, lost - 1, lost, lost + 1, len(real.entries) + 1)] == [
        real.entries[1].term,
        real.entries[lost - 1].term,
        None,
        real.entries[lost + 1].term,
        None,
    ]
    assert wal.readable_to(1) == lost - 1
    assert wal.readable_to(lost) == lost - 1
    assert wal.readable_to(lost + 1) == len(real.entries)


@pytest.mark.parametrize("which", [0, 1, 2, 300, -3, -2, -1])
def test_flipped_bit_loses_only_that_entry(real: RealWal, tmp_path: Path, which: int) -> None:
    target = real.of_entries[which]
    wal = read(tmp_path / "wal", flip(real.raw, target.data_at + len(target.data) - 1, 3))
    assert [(damage.kind, damage.index, damage.offset) for damage in wal.damage] == [
        ("checksum", target.index, target.offset)
    ]
    assert_only_lost(wal, real, [target.index])


@pytest.mark.slow
@settings(max_examples=40)
@given(pick=st.data())
def test_any_flipped_bit_in_any_entry_loses_only_that_entry(real: RealWal, scratch: Path, pick: st.DataObject) -> None:
    """This includes the bits of the entry's index and term."""
    target = pick.draw(st.sampled_from(real.of_entries[1:]))
    at = pick.draw(st.integers(0, len(target.data) - 1))
    wal = read(scratch, flip(real.raw, target.data_at + at, pick.draw(st.integers(0, 7))))
    assert [(damage.kind, damage.index) for damage in wal.damage] == [("checksum", target.index)]
    assert_only_lost(wal, real, [target.index])


@pytest.mark.parametrize("first", [10, -2])
def test_adjacent_damaged_entries_are_both_reported(real: RealWal, tmp_path: Path, first: int) -> None:
    targets = [real.of_entries[first], real.of_entries[first + 1]]
    raw = real.raw
    for target in targets:
        raw = flip(raw, target.data_at + len(target.data) - 1, 0)
    wal = read(tmp_path / "wal", raw)
    assert [damage.index for damage in wal.damage] == [target.index for target in targets]
    assert_only_lost(wal, real, [target.index for target in targets])


@pytest.mark.parametrize("which", [0, 1, 300, -3])
@pytest.mark.parametrize("bit", [0, 6])
def test_damaged_stored_checksum_loses_no_entry(real: RealWal, tmp_path: Path, which: int, bit: int) -> None:
    """The next record's checksum verifies the data."""
    target = real.of_entries[which]
    crc_at = target.offset + LENGTH + 3
    wal = read(tmp_path / "wal", flip(real.raw, crc_at, bit))
    assert [(damage.kind, damage.offset) for damage in wal.damage] == [("stored checksum", target.offset)]
    assert_only_lost(wal, real, [])


@pytest.mark.parametrize("part", ["length", "unused", "padding"])
def test_flipped_bit_in_a_length_field_loses_no_entry(real: RealWal, tmp_path: Path, part: str) -> None:
    """The record's protobuf encoding also gives its length."""
    bits = {"length": range(56), "unused": range(59, 63), "padding": (56, 57, 58, 63)}[part]
    padded = next(frame for frame in real.of_entries[300:] if real.raw[frame.offset + 7])
    wrong = []
    for bit in bits:
        wal = read(tmp_path / "wal", flip(real.raw, padded.offset + bit // 8, bit % 8))
        lost = len(real.entries) - len(wal.entries)
        if lost or wal.unreadable or not {damage.offset for damage in wal.damage} <= {padded.offset}:
            wrong.append((bit, lost, [damage.detail for damage in wal.damage]))
    assert wrong == []


@pytest.mark.parametrize("change", [-64, -8, -1, 1, 8, 64, 1 << 40])
@pytest.mark.parametrize("which", [0, 300, -2, -1])
def test_wrong_length_field_is_reported_and_loses_no_entry(
    real: RealWal, tmp_path: Path, which: int, change: int
) -> None:
    target = real.of_entries[which]
    (field,) = struct.unpack_from("<Q", real.raw, target.offset)
    size = (field & ((1 << 56) - 1)) + change
    wrong = struct.pack("<Q", max(size, 1) | field >> 56 << 56)
    wal = read(tmp_path / "wal", overwrite(real.raw, target.offset, wrong))
    assert_only_lost(wal, real, [])
    assert [(damage.kind, damage.offset) for damage in wal.damage] == [("length", target.offset)]


@pytest.mark.parametrize("which", [0, 300, -2, -1])
def test_zeroed_length_field_does_not_end_the_wal(real: RealWal, tmp_path: Path, which: int) -> None:
    """etcd would treat a zero length as the end of the WAL, and erase the rest."""
    target = real.of_entries[which]
    wal = read(tmp_path / "wal", overwrite(real.raw, target.offset, bytes(LENGTH)))
    assert_only_lost(wal, real, [])
    assert [(damage.kind, damage.offset) for damage in wal.damage] == [("length", target.offset)]


@pytest.mark.parametrize("zeroed", [16, 24, 40])
def test_zeroed_header_loses_only_that_entry(real: RealWal, tmp_path: Path, zeroed: int) -> None:
    """The reader finds the next record, and infers the lost index from the gap."""
    target = real.of_entries[300]
    wal = read(tmp_path / "wal", overwrite(real.raw, target.offset, bytes(zeroed)))
    assert_only_lost(wal, real, [target.index])
    assert wal.damage


def test_zeroed_page_loses_only_the_entries_on_it(real: RealWal, tmp_path: Path) -> None:
    offset = real.of_entries[300].offset // 4096 * 4096
    lost = [frame.index for frame in real.of_entries if frame.offset < offset + 4096 and frame.end > offset]
    wal = read(tmp_path / "wal", overwrite(real.raw, offset, bytes(4096)))
    assert set(wal.unreadable) <= set(lost)
    assert set(real.entries) - set(lost) <= set(wal.entries)
    assert all(entry == real.entries[index] for index, entry in wal.entries.items())
    assert wal.damage
    assert wal.end == scan.CLEAN


@pytest.mark.parametrize("bit", [0, 1, 2, 7])
def test_flipped_bit_in_an_entry_record_type_is_detected(real: RealWal, tmp_path: Path, bit: int) -> None:
    """The checksum does not cover the record type."""
    target = real.of_entries[300]
    wal = read(tmp_path / "wal", flip(real.raw, target.offset + LENGTH + 1, bit))
    assert set(real.entries) - {target.index} <= set(wal.entries)
    assert set(wal.unreadable) <= {target.index}
    assert wal.damage
    last_state = [frame.data for frame in real.frames if frame.kind == STATE][-1]
    assert wal.hard_state == messages.decode_hard_state(last_state)


@pytest.mark.parametrize("bit", [0, 1, 2])
def test_hard_state_with_a_damaged_type_replaces_no_entry(tmp_path: Path, bit: int) -> None:
    first, then = [entry(n) for n in range(1, 6)], [entry(6, term=2), entry(7, term=2)]
    raw, _ = chain([metadata(), *first, state(term=2, vote=1 << 60, commit=3), *then])
    target = frames_of(raw + TAIL)[-3]
    wal = read(tmp_path / "wal", flip(raw, target.offset + LENGTH + 1, bit) + TAIL)
    assert indexes(wal) == [1, 2, 3, 4, 5, 6, 7]
    assert wal.last == (2, 7)
    assert wal.damage


def test_entry_that_a_damaged_record_may_have_replaced_is_unreadable(tmp_path: Path) -> None:
    """A damaged record at a term change may be the new leader's first entry, which can replace uncommitted entries."""
    old = [entry(n) for n in range(1, 6)]
    raw, _ = chain([metadata(), *old, entry(5, term=3), entry(6, term=3)])
    target = frames_of(raw + TAIL)[-2]
    wal = read(tmp_path / "one", overwrite(raw, target.data_at + 12, b"\xff\xff") + TAIL)
    assert indexes(wal) == [1, 2, 3, 4, 6]
    assert wal.unreadable == (5,)
    raw, _ = chain([metadata(), *old, state(term=2, vote=1 << 60, commit=5), entry(6, term=3), entry(7, term=3)])
    target = frames_of(raw + TAIL)[-2]
    wal = read(tmp_path / "other", overwrite(raw, target.data_at + 12, b"\xff\xff") + TAIL)
    assert indexes(wal) == [1, 2, 3, 4, 5, 7]


def test_damage_within_a_term_does_not_affect_earlier_entries(tmp_path: Path) -> None:
    """A leader never replaces its own entries."""
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 9))])
    target = frames_of(raw + TAIL)[-3]
    wal = read(tmp_path / "wal", overwrite(raw, target.data_at + 12, b"\xff\xff") + TAIL)
    assert indexes(wal) == [1, 2, 3, 4, 5, 7, 8]


def test_a_half_written_last_record_is_torn(tmp_path: Path) -> None:
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 6)), entry(6, data=b"y" * 3000)])
    sector = (len(raw) - 1500) // 512 * 512
    for damaged in (overwrite(raw, sector, bytes(512)), raw[:sector] + bytes(len(raw) - sector)):
        wal = read(tmp_path / "wal", damaged + TAIL)
        assert wal.end == scan.TORN
        assert wal.last == (1, 5)
        assert [damage.kind for damage in wal.damage] == ["torn"]
        assert indexes(wal) == [1, 2, 3, 4, 5]


def test_record_torn_within_its_header_is_reported_as_torn(tmp_path: Path) -> None:
    results = {}
    for filler in range(8, 520, 8):
        raw, _ = chain([metadata(), entry(1), entry(2, data=b"x" * filler), entry(3, data=b"y" * 3000)])
        last = frames_of(raw + TAIL)[-1]
        sector = (last.offset // 512 + 1) * 512
        if sector - last.offset <= 40:
            wal = read(tmp_path / "wal", raw[:sector] + bytes(len(raw) - sector) + TAIL)
            results[sector - last.offset] = wal.end, wal.last, [damage.kind for damage in wal.damage]
    assert results == dict.fromkeys((8, 16, 24, 32, 40), (scan.TORN, (1, 2), ["torn"]))


def test_bound_on_entries_in_a_broken_end_ignores_preallocated_space(tmp_path: Path) -> None:
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 41))])
    frames = frames_of(raw + TAIL)
    damaged = raw[: frames[20].offset] + bytes(frames[-1].end - frames[20].offset - 30) + b"z" * 30
    wal = read(tmp_path / "wal", damaged + TAIL)
    assert wal.end == scan.BROKEN
    assert wal.behind is not None
    assert 20 <= wal.behind <= 40 * frames[-1].end // (24 * 20)
    assert read(tmp_path / "few", raw + b"z" * 30 + TAIL).behind in (1, 2, 3)


def test_zeroed_sector_before_intact_records_is_not_a_torn_end(tmp_path: Path) -> None:
    """etcd would end the WAL at that sector."""
    raw, _ = chain([metadata(), entry(1), entry(2, data=b"y" * 3000), entry(3), entry(4)])
    target = frames_of(raw + TAIL)[3]
    wal = read(tmp_path / "wal", overwrite(raw, (target.offset // 512 + 2) * 512, bytes(512)) + TAIL)
    assert wal.end == scan.CLEAN
    assert indexes(wal) == [1, 3, 4]
    assert wal.unreadable == (2,)
    assert [(damage.kind, damage.index) for damage in wal.damage] == [("checksum", 2)]


@pytest.mark.parametrize("earlier", [False, True], ids=["intact", "damaged before"])
def test_truncation_within_the_last_record_is_detected(tmp_path: Path, earlier: bool) -> None:
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 6))])
    frames = frames_of(raw + TAIL)
    last = frames[-1]
    if earlier:
        raw = flip(raw, frames[3].data_at + 20, 0)
    wrong = []
    for size in range(last.offset + 1, last.end):
        wal = read(tmp_path / "wal", raw[:size])
        if wal.end != scan.CUT or indexes(wal)[: 3 if earlier else 4] != ([1, 3, 4] if earlier else [1, 2, 3, 4]):
            wrong.append((size - last.offset, wal.end, indexes(wal)))
    assert wrong == []


def test_truncation_between_records_looks_like_a_clean_end(tmp_path: Path) -> None:
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 6))])
    wal = read(tmp_path / "wal", raw[: frames_of(raw + TAIL)[-1].offset])
    assert wal.end == scan.CLEAN
    assert wal.damage == ()
    assert wal.last == (1, 4)


def split_into_segments(real: RealWal) -> tuple[tuple[bytes, bytes, bytes], tuple[int, int, int], list[list[int]]]:
    """Split the real WAL into three segments, each starting with checksum, metadata and hard state records.

    Return the segments, the first index in each file name, and the indexes in each segment.
    """
    identity = next((frame.kind, frame.data) for frame in real.frames if frame.kind == METADATA)
    body = [(frame.kind, frame.data) for frame in real.frames if frame.kind in (ENTRY, STATE)]
    parts = (body[:200], body[200:400], body[400:])
    segment_indexes = [[messages.decode_entry(data).index for kind, data in part if kind == ENTRY] for part in parts]
    chunks, crc, last_state = [], 0, state(0, 0, 0)
    for part in parts:
        raw, crc = chain([identity, last_state, *part], crc)
        chunks.append(raw)
        last_state = [record for record in part if record[0] == STATE][-1]
    return (chunks[0], chunks[1], chunks[2] + TAIL), (0, segment_indexes[1][0], segment_indexes[2][0]), segment_indexes


def test_segments_are_read_as_one_wal_from_any_index(real: RealWal, tmp_path: Path) -> None:
    segments, first, segment_indexes = split_into_segments(real)
    directory = write(tmp_path / "wal", *segments, first=first)
    wal = waldir.read_log(str(directory))
    assert_only_lost(wal, real, [])
    assert wal.damage == ()
    for from_index, begins in (
        (segment_indexes[1][0], 1),
        (segment_indexes[1][-1], 1),
        (segment_indexes[2][0], 2),
        (1 << 40, 2),
        (1, 0),
    ):
        part = waldir.read_log(str(directory), from_index=from_index)
        assert part.read_from == first[begins]
        assert indexes(part) == [index for segment in segment_indexes[begins:] for index in segment]
        assert part.damage == ()
        assert part.member_id == wal.member_id


def test_tmp_and_broken_files_are_ignored(real: RealWal, tmp_path: Path) -> None:
    directory = write(tmp_path / "wal", real.raw)
    (directory / "0.tmp").write_bytes(bytes(100))
    (directory / "0000000000000001-0000000000000009.wal.broken").write_bytes(b"?")
    assert_only_lost(waldir.read_log(str(directory)), real, [])


def test_missing_middle_segment_is_reported(real: RealWal, tmp_path: Path) -> None:
    segments, first, segment_indexes = split_into_segments(real)
    directory = write(tmp_path / "wal", *segments, first=first)
    (directory / f"{1:016x}-{first[1]:016x}.wal").unlink()
    wal = waldir.read_log(str(directory))
    assert_only_lost(wal, real, segment_indexes[1])
    assert [damage.kind for damage in wal.damage] == ["missing segment"]


@pytest.mark.parametrize("which", [0, 1, 2])
def test_empty_segment_is_reported(real: RealWal, tmp_path: Path, which: int) -> None:
    """Only its own entries are lost. If it is the last segment, the WAL's end is broken."""
    segments, first, segment_indexes = split_into_segments(real)
    files = list(segments)
    files[which] = b""
    wal = read(tmp_path / "wal", *files, first=first)
    assert [index for index in wal.entries if index in segment_indexes[which]] == []
    assert sorted(wal.entries) == sorted(set(real.entries) - set(segment_indexes[which]))
    assert "empty" in {damage.kind for damage in wal.damage}
    assert (wal.end == scan.BROKEN) == (which == 2)


@pytest.mark.parametrize("which", [0, 1, 2])
def test_zeroed_segment_is_reported(real: RealWal, tmp_path: Path, which: int) -> None:
    """Every segment starts with a checksum record, so a file of zeros is never a clean end."""
    segments, first, segment_indexes = split_into_segments(real)
    files = list(segments)
    files[which] = bytes(len(files[which]))
    wal = read(tmp_path / "wal", *files, first=first)
    assert sorted(wal.entries) == sorted(set(real.entries) - set(segment_indexes[which]))
    assert wal.damage


def test_truncated_middle_segment_loses_only_the_partial_record(real: RealWal, tmp_path: Path) -> None:
    segments, first, segment_indexes = split_into_segments(real)
    last = [frame for frame in frames_of(segments[1] + TAIL) if frame.kind == ENTRY][-1]
    wal = read(tmp_path / "wal", segments[0], segments[1][: last.end - 20], segments[2], first=first)
    assert_only_lost(wal, real, segment_indexes[1][-1:])
    assert wal.damage
    assert wal.end == scan.CLEAN


def test_next_segment_verifies_a_last_record_with_a_damaged_checksum(tmp_path: Path) -> None:
    """Each segment starts with the final checksum of the previous one."""
    first, crc = chain([metadata(), entry(1), entry(2)])
    second, _ = chain([metadata(), state(), entry(3)], crc)
    target = frames_of(first + TAIL)[-1]
    wal = read(tmp_path / "wal", flip(first, target.offset + LENGTH + 3, 0), second + TAIL, first=(0, 3))
    assert indexes(wal) == [1, 2, 3]
    assert len(wal.damage) == 1


def test_segment_from_another_wal_breaks_the_checksum_chain(tmp_path: Path) -> None:
    first, _ = chain([metadata(), entry(1), entry(2)])
    second, _ = chain([metadata(), state(), entry(3)], seed=12345)
    wal = read(tmp_path / "wal", first, second + TAIL, first=(0, 3))
    assert [damage.kind for damage in wal.damage] == ["chain"]


def test_repeated_index_replaces_that_entry_and_all_later_ones(tmp_path: Path) -> None:
    changed = ENTRY, messages.encode_entry(Entry(1, 1, 4, b"\x08\x01"))
    records = [metadata(), *(entry(n) for n in (1, 2, 3)), changed, entry(5), entry(3, term=2, data=b"new")]
    wal = read(tmp_path / "wal", chain(records)[0] + TAIL)
    assert indexes(wal) == [1, 2, 3]
    assert wal.last == (2, 3)
    assert [(run.first, run.last, run.term) for run in wal.runs] == [(1, 2, 1), (3, 3, 2)]
    assert sorted(wal.entries) == [1, 2, 3]
    assert wal.entries[3].data == b"new"
    assert wal.conf_changes == ()
    assert wal.unreadable == ()


def test_first_entry_can_be_replaced(tmp_path: Path) -> None:
    wal = read(tmp_path / "wal", chain([metadata(), entry(5), entry(6), entry(5, term=2)])[0] + TAIL)
    assert [(run.first, run.last, run.term) for run in wal.runs] == [(5, 5, 2)]


def test_damaged_entry_that_was_later_replaced_is_not_lost(tmp_path: Path) -> None:
    raw, _ = chain([metadata(), entry(1), entry(2), entry(3), entry(2, term=2), entry(3, term=2)])
    target = frames_of(raw + TAIL)[3]
    wal = read(tmp_path / "wal", flip(raw, target.data_at + 20, 0) + TAIL)
    assert indexes(wal) == [1, 2, 3]
    assert wal.unreadable == ()


def test_segment_from_another_member_is_reported(tmp_path: Path) -> None:
    first, crc = chain([metadata(7, 8), entry(1)])
    second, _ = chain([metadata(9, 8), state(), entry(2)], crc)
    wal = read(tmp_path / "wal", first, second + TAIL, first=(0, 2))
    assert [damage.kind for damage in wal.damage] == ["identity"]
    assert (wal.member_id, wal.cluster_id) == (7, 8)


def test_wal_ends_at_a_snapshot_record_if_no_entry_follows(tmp_path: Path) -> None:
    mark = SNAPSHOT, messages.encode_snapshot_record(SnapshotRecord(9, 3, None))
    wal = read(tmp_path / "wal", chain([metadata(), entry(1), entry(2), mark])[0] + TAIL)
    assert wal.last == (3, 9)
    assert wal.marks == (SnapshotRecord(9, 3, None),)


@pytest.mark.parametrize("case", ["missing", "file", "no segment", "directory"])
def test_path_without_a_readable_segment_is_an_error(tmp_path: Path, case: str) -> None:
    path = tmp_path / "wal"
    if case == "file":
        path.write_bytes(b"x")
    elif case == "no segment":
        path.mkdir()
    elif case == "directory":
        (path / f"{0:016x}-{0:016x}.wal").mkdir(parents=True)
    with pytest.raises(EtcdFileError, match=str(path)):
        waldir.read_log(str(path))


def test_written_wal_is_read_back_unchanged(real: RealWal, tmp_path: Path) -> None:
    before = read(tmp_path / "old", real.raw)
    assert before.hard_state is not None
    mark = SnapshotRecord(0, 0, messages.ConfState((1, 2, 3)))
    path = writing.write_wal(
        str(tmp_path / "new"),
        member_id=before.member_id,
        cluster_id=before.cluster_id,
        marks=[mark],
        entries=before.entries.values(),
        state=HardState(before.hard_state.term, before.hard_state.vote, before.last[1]),
    )
    after = waldir.read_log(str(tmp_path / "new"))
    assert after.entries == before.entries
    assert (after.member_id, after.cluster_id) == (before.member_id, before.cluster_id)
    assert after.hard_state == HardState(before.hard_state.term, before.hard_state.vote, before.last[1])
    assert after.marks == (mark,)
    assert (after.damage, after.end) == ((), scan.CLEAN)
    assert Path(path).stat().st_mode & 0o777 == 0o600
    assert [frame.kind for frame in frames_of(Path(path).read_bytes())][:3] == [CRC, METADATA, SNAPSHOT]


def test_writer_refuses_an_existing_directory(tmp_path: Path) -> None:
    directory = write(tmp_path / "wal", chain([metadata(), entry(1)])[0])
    with pytest.raises(FileExistsError):
        writing.write_wal(str(directory), member_id=1, cluster_id=2, marks=[], entries=[], state=HardState(1, 1, 0))
    assert len(list(directory.iterdir())) == 1
