"""Reading MVCC records in parts and joining them gives the same result as reading them in one pass."""

import gzip
import itertools
import struct
import tracemalloc
from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.etcd.bolt.leaves import Leaves
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile, records
from requorum.etcd.mvcc.records import KeyFilter, Records
from tests.limits import examples

WANTED = KeyFilter(keys={b"a"}, ranges=((b"c", b"e"),), leases={7})


@dataclass(frozen=True)
class Change:
    """An MVCC record: a put with an optional lease, a tombstone, or a marker if the key is empty."""

    main: int
    sub: int
    key: bytes
    deleted: bool
    lease: int


@st.composite
def histories(draw: st.DrawFn) -> list[Change]:
    """Generate records in revision order, with gaps, multi-key transactions and markers."""
    changes, main = [], draw(st.integers(1, 3))
    for _ in range(draw(st.integers(0, 25))):
        main += draw(st.sampled_from([1, 1, 1, 2, 5]))
        if draw(st.integers(0, 9)) == 0:
            changes.append(Change(main, 0, b"", False, 0))
            continue
        for sub in range(draw(st.integers(1, 3))):
            key, lease = draw(st.sampled_from([b"a", b"b", b"c", b"d"])), draw(st.sampled_from([0, 0, 7]))
            changes.append(Change(main, sub, key, draw(st.booleans()), lease))
    return changes


def varint(value: int) -> bytes:
    """Encode a protobuf varint."""
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*encoded, value])


def leaf(changes: Sequence[Change]) -> Leaves:
    """Build a leaf page with these records (mvccpb.KeyValue fields: key 1, mod_revision 3, lease 6)."""
    data, items = b"", []
    for change in changes:
        name = struct.pack(">qcq", change.main, b"_", change.sub) + (b"t" if change.deleted else b"")
        value = b"\x0a" + varint(len(change.key)) + change.key if change.key else b""
        if change.key and not change.deleted:
            value += b"\x18" + varint(change.main) + (b"\x30" + varint(change.lease) if change.lease else b"")
        middle = len(data) + len(name)
        data += name + value
        items.append((name, middle, len(data)))
    return Leaves(data, items, [(9, 0, len(data))])


@pytest.mark.parametrize(
    ("numbers", "compact", "expected"),
    [
        ((0, 1, 2), 0, []),
        ((0, 2), 0, ["revision 7 has sub revision 2 where 1 was expected"]),
        ((1, 2), 0, ["revision 7 has sub revision 1 where 0 was expected"]),
        ((1, 2), 7, []),
        ((1 << 43,), 6, [f"revision 7 has sub revision {1 << 43} where 0 was expected"]),
    ],
)
def test_sub_revisions_must_count_from_zero_unless_compacted(
    numbers: Sequence[int], compact: int, expected: Sequence[str]
) -> None:
    """A continuation cannot check its first sub revision, so ``join`` checks it."""
    changes = [Change(7, sub, b"a", False, 0) for sub in numbers] + [Change(8, 0, b"b", False, 0)]
    assert faults(Records(WANTED, compact), changes) == expected
    rest = Records(WANTED, compact, continuation=True)
    unseen = numbers[0] != 0
    assert faults(rest, changes) == ([] if unseen else expected)
    if unseen:
        assert read([Change(6, 0, b"a", False, 0)], compact).join(rest) == (not expected)


@pytest.mark.parametrize(
    ("following", "joined"), [(Change(7, 1, b"b", False, 0), True), (Change(7, 2, b"b", False, 0), False)]
)
def test_sub_revisions_must_be_consecutive_across_parts(following: Change, joined: bool) -> None:
    rest = read([following, Change(8, 0, b"b", False, 0)], 0, rest=True)
    assert read([Change(7, 0, b"a", False, 0)], 0).join(rest) == joined


def faults(records: Records, changes: Sequence[Change]) -> list[str]:
    """Return the faults reported while reading the changes."""
    texts: list[str] = []
    records.read(leaf(changes), lambda _pgid, _kind, why: texts.append(why))
    return texts


def read(changes: Sequence[Change], compact: int, *, rest: bool = False) -> Records:
    """Read the changes, two per leaf page, and fail on any fault."""
    reader = Records(WANTED, compact, continuation=rest)

    def note(pgid: int, kind: str, why: str) -> None:
        raise AssertionError(f"page {pgid}: {kind}: {why}")

    for offset in range(0, len(changes), 2):
        reader.read(leaf(changes[offset : offset + 2]), note)
    return reader


def observable_state(reader: Records, kept: int) -> tuple[object, ...]:
    """Return everything that callers use from a reader, with only the last ``kept`` states."""
    states = reader.finish()
    last: tuple[array[int], ...] = (states.revisions[-kept:], states.live[-kept:], states.totals[-kept:])
    assert len(states.revisions) == len(states.live) == len(states.totals)
    checksums = sorted(
        (key, number) for part in reader.live_checksums.shards for key, number in zip(*part, strict=True)
    )
    return reader.last_main, checksums, reader.live, reader.gaps, last


@pytest.mark.slow
@settings(max_examples=examples(400))
@given(
    history=histories(),
    cuts=st.lists(st.integers(0, 60), max_size=3),
    compact=st.integers(0, 20),
    kept=st.sampled_from([1, 2, 5, 100_000]),
    chunk=st.sampled_from([1, 2, 100_000]),
)
def test_joined_parts_equal_a_single_pass(
    history: list[Change], cuts: list[int], compact: int, kept: int, chunk: int
) -> None:
    """The cases include splits within a transaction, few retained digests, and small key batches."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(records, "DIGESTS_KEPT", kept)
        whole = read(history, compact)
        patch.setattr(records, "BATCH_KEYS", chunk)
        ends = [*sorted({min(cut, len(history)) for cut in cuts}), len(history)]
        joined = read(history[: ends[0]], compact)
        for begin, end in itertools.pairwise(ends):
            assert joined.join(read(history[begin:end], compact, rest=True))
        assert observable_state(joined, kept) == observable_state(whole, kept)


def test_parts_out_of_revision_order_are_not_joined() -> None:
    early, late = [[Change(main, 0, b"a", False, 0)] for main in (5, 9)]
    assert not read(late, 0).join(read(early, 0, rest=True))
    assert read(early, 0).join(read(late, 0, rest=True))


@pytest.mark.slow
@pytest.mark.parametrize("rest", [False, True])
def test_peak_memory_is_under_60_bytes_per_key(rest: bool) -> None:
    """A db can have millions of live keys, so only one batch at a time may be held as Python objects."""
    keys, reader = 50_000, Records(KeyFilter(), 0, continuation=rest)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(records, "BATCH_KEYS", 1000)
        patch.setattr(records, "DIGESTS_KEPT", 100)
        tracemalloc.start()
        for main in range(1, keys, 10):
            changes = [Change(main + n, 0, b"/key/%d" % (main + n), False, 0) for n in range(10)]
            reader.read(leaf(changes), lambda _pgid, _kind, why: pytest.fail(why))
        reader.flush()
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert len(reader.live_checksums) == keys
    assert peak < 60 * keys


def test_compressed_backup_is_reported_as_compressed(tmp_path: Path) -> None:
    saved = tmp_path / "etcd.db.gz"
    saved.write_bytes(gzip.compress(bytes(9000)))
    with pytest.raises(EtcdFileError, match="is compressed; decompress it with `gzip -d`"):
        dbfile.read_facts(str(saved))
