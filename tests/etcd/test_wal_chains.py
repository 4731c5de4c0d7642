"""Records after damage count only if their checksum chain reaches a known point, so values cannot pose as records."""

import os
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from requorum.etcd import checksum, messages
from requorum.etcd.faults import BadBlocks
from requorum.etcd.messages import Entry
from requorum.etcd.wal.chain import Chains
from requorum.etcd.wal.scan import ENTRY
from requorum.etcd.wal.waldir import Log
from tests.etcd.test_wal_damage import (
    TAIL,
    chain,
    entry,
    flip,
    frame,
    frames_of,
    indexes,
    metadata,
    overwrite,
    read,
    state,
)
from tests.limits import scaled_timeout

SECTOR = 512
INJECTED = b"never in the log"


def forged_records(indexes: Sequence[int], term: int, seed: int, closing: int = 0) -> bytes:
    """Return forged records with a valid checksum chain, which a client could store in a value.

    The last record's data is padded with ``closing`` extra bytes.
    """
    records = b""
    for number, index in enumerate(indexes, 1):
        data = messages.encode_entry(Entry(0, term, index, INJECTED + bytes(closing if number == len(indexes) else 0)))
        seed = checksum.crc32c(data, seed)
        records += frame(ENTRY, seed, data)
    return records


def entry_containing(index: int, records: bytes, behind: int = 600) -> tuple[int, bytes]:
    """Return an entry whose value contains ``records`` at all eight alignments, so that one matches the WAL's."""
    body = b"A" * 1200
    for shift in range(8):
        body += b"A" * (-len(body) % 8 + shift) + records
    return entry(index, data=body + b"A" * behind)


def zero_headers(raw: bytes, *gone: int) -> bytes:
    """Zero one sector at the start of each of the given entries' records."""
    for target in frames_of(raw + TAIL):
        if target.kind == ENTRY and target.index in gone:
            raw = overwrite(raw, target.offset, bytes(SECTOR))
    return raw


def assert_nothing_injected(wal: Log) -> None:
    """Assert that the reader accepted no forged entry."""
    assert [entry.index for entry in wal.entries.values() if entry.data.startswith(INJECTED)] == []


@pytest.mark.parametrize("count", [1, 2, 3, 40])
@pytest.mark.parametrize("gone", ["zeroes", "ones", "noise"])
def test_records_inside_a_value_are_ignored(tmp_path: Path, count: int, gone: str) -> None:
    """The enclosing entry has lost its header and is unreadable. The entries after it are intact."""
    forged = forged_records(range(6, 6 + count), 1, 12345) if count < 40 else forged_records([6] * 40, 1, 12345)
    raw, _ = chain(
        [metadata(), *(entry(n) for n in range(1, 6)), entry_containing(6, forged), *(entry(n) for n in range(7, 10))]
    )
    target = next(frame for frame in frames_of(raw + TAIL) if frame.kind == ENTRY and frame.index == 6)
    lost = {"zeroes": bytes(SECTOR), "ones": b"\xff" * SECTOR, "noise": random.Random(1).randbytes(SECTOR)}[gone]
    wal = read(tmp_path, overwrite(raw, target.offset, lost) + TAIL)
    assert_nothing_injected(wal)
    assert indexes(wal) == [1, 2, 3, 4, 5, 7, 8, 9]
    assert wal.unreadable == (6,)
    assert tuple(wal.found) == (7, 8, 9)
    assert tuple(wal.unchecked) == (7,)


def test_forged_chain_directly_before_a_real_record_is_ignored(tmp_path: Path) -> None:
    for padding in range(8):
        forged = forged_records([6, 7], 1, 4711)
        body = b"A" * (1200 + padding) + forged
        raw, _ = chain([metadata(), *(entry(n) for n in range(1, 6)), entry(6, data=body), entry(7), entry(8)])
        wal = read(tmp_path / str(padding), zero_headers(raw, 6) + TAIL)
        assert_nothing_injected(wal)
        assert indexes(wal) == [1, 2, 3, 4, 5, 7, 8]


def test_forged_chain_between_two_damaged_records_is_ignored(tmp_path: Path) -> None:
    """The second damaged record shortens the real chain, which must not let the forged chain win."""
    forged = forged_records([6, 6, 6, 6, 6], 1, 99)
    records = [
        metadata(),
        *(entry(n) for n in range(1, 6)),
        entry_containing(6, forged),
        *(entry(n) for n in range(7, 14)),
    ]
    raw, _ = chain(records)
    second = next(frame for frame in frames_of(raw + TAIL) if frame.kind == ENTRY and frame.index == 9)
    raw = zero_headers(raw, 6)
    for damaged in (flip(raw, second.data_at + 20, 3), overwrite(raw, second.offset, bytes(20))):
        wal = read(tmp_path, damaged + TAIL)
        assert_nothing_injected(wal)
        assert indexes(wal)[:5] == [1, 2, 3, 4, 5]
        assert indexes(wal)[-4:] == [10, 11, 12, 13]
        assert set(wal.unreadable) <= {6, 7, 8, 9}


def test_forged_chain_at_the_end_of_a_segment_is_ignored(tmp_path: Path) -> None:
    """The next segment begins with a checksum that no client knows."""
    for padding in range(8):
        first, crc = chain(
            [
                metadata(),
                *(entry(n) for n in range(1, 6)),
                entry(6, data=b"A" * (900 + padding) + forged_records([6, 7], 1, 7)),
            ]
        )
        second, _ = chain([metadata(), state(), entry(7), entry(8)], crc)
        wal = read(tmp_path / str(padding), zero_headers(first, 6), second + TAIL, first=(0, 7))
        assert_nothing_injected(wal)
        assert indexes(wal) == [1, 2, 3, 4, 5, 7, 8]
        assert wal.unreadable == (6,)


def test_records_found_at_the_end_of_the_wal_are_flagged(tmp_path: Path) -> None:
    """A forged chain at the end of the last record looks real. The flag gives other members' WALs precedence."""
    for padding in range(8):
        body = b"A" * (1200 + padding) + forged_records([6, 7], 1, 4711)
        raw, _ = chain([metadata(), *(entry(n) for n in range(1, 6)), entry(6, data=body)])
        wal = read(tmp_path / str(padding), zero_headers(raw, 6) + TAIL)
        taken = [index for index, entry in wal.entries.items() if entry.data.startswith(INJECTED)]
        assert set(taken) <= set(wal.found)


def test_long_run_of_entries_between_two_lost_headers_is_kept(tmp_path: Path) -> None:
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 400))])
    wal = read(tmp_path, zero_headers(raw, 50, 300) + TAIL)
    readable = set(indexes(wal))
    assert set(range(1, 50)) | set(range(60, 300)) | set(range(310, 400)) <= readable
    assert readable | set(wal.unreadable) == set(range(1, 400))
    assert not readable & set(wal.unreadable)


def test_chain_longer_than_any_request_is_trusted(tmp_path: Path) -> None:
    rng = random.Random(3)
    raw, _ = chain([metadata(), *(entry(n, data=rng.randbytes(100_000)) for n in range(1, 130))])
    wal = read(tmp_path, zero_headers(raw, 5) + TAIL)
    assert indexes(wal) == [1, 2, 3, 4, *range(6, 130)]
    assert tuple(wal.found) == ()
    assert tuple(wal.unchecked) == (6,)


@pytest.mark.slow
@pytest.mark.parametrize(
    "unit",
    [
        b"\x08\x02\x10\x01\x1a\xff\xff\xff",
        (16).to_bytes(8, "little") + b"\x08\x02\x10\x01\x1a\x0a\x00\x00" + bytes(8),
        (4096 + 7).to_bytes(7, "little") + b"\x87" + b"\x08\x02\x10\x01\x1a\x80\x20" + b"\x00",
    ],
    ids=["headers", "small records", "long records"],
)
@pytest.mark.timeout(scaled_timeout(60))
def test_search_through_megabytes_of_record_lookalikes_is_fast(tmp_path: Path, unit: bytes) -> None:
    body = b"A" * 1200 + unit * (4_000_000 // len(unit))
    raw, _ = chain(
        [metadata(), *(entry(n) for n in range(1, 11)), entry(11, data=body), *(entry(n) for n in range(12, 20))]
    )
    wal = read(tmp_path, zero_headers(raw, 11) + bytes(64_000_000))
    assert indexes(wal) == [*range(1, 11), *range(12, 20)]


def test_search_stops_with_a_reason_at_the_candidate_limit(tmp_path: Path) -> None:
    raw, _ = chain([metadata(), *(entry(n) for n in range(1, 40))])
    path = tmp_path / "segment"
    path.write_bytes(raw + TAIL)
    fd = os.open(path, os.O_RDONLY)
    try:
        unlimited = Chains(fd, len(raw + TAIL), 64, None, BadBlocks())
        assert unlimited.next_from(64, 1) is not None
        assert unlimited.why == ""
        capped = Chains(fd, len(raw + TAIL), 64, None, BadBlocks(), max_candidates=30)
        assert capped.next_from(64, 1) is None
        assert "too many possible WAL records" in capped.why
    finally:
        os.close(fd)


def test_records_between_a_lost_header_and_a_flipped_bit_are_kept(tmp_path: Path) -> None:
    """The record with the flipped bit chains to the end, so only the records before it can expose it."""
    raw, _ = chain([metadata(), *(entry(n, data=b"A" * 1200) for n in range(1, 14))])
    flipped = next(frame for frame in frames_of(raw + TAIL) if frame.kind == ENTRY and frame.index == 10)
    wal = read(tmp_path, flip(zero_headers(raw, 6), flipped.data_at + 20, 3) + TAIL)
    assert wal.unreadable == (6, 10)
