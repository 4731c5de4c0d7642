"""The WAL archive's parsers and rules, with seeded random input."""

import contextlib
import io
from random import Random

import pytest

from requorum.etcd import messages
from requorum.etcd.messages import Entry, SnapshotRecord
from requorum.etcd.wal import following, writing
from requorum.etcd.wal.chain import SNAPSHOT
from requorum.etcd.wal.following import Lacking, Report
from requorum.features.backups.archive import layout, shipments, upkeep
from requorum.features.backups.archive.shipments import Anchor, Header, Shipment
from requorum.features.backups.stores.directory import DirectoryStore

SERIES = layout.Series("20260101T000000Z-abcdef", "1f", "prod")
START = 1_767_225_600


def shipment(first, last, time):
    anchor, packed = Anchor(index=1, term=1, request_id="1"), b"x" * (last - first + 1)
    fields = {"first": first, "last": last, "complete_at": time, "read_at": time, "size": len(packed)}
    return Shipment(Header(timeline=SERIES.base, etcd_minor="3.5", revision=last, anchor=anchor, **fields), packed)


def random_wal(rng):
    """Return a segment in which leaders replace entries, its committed entries, and the commit index that it records."""
    file, log, term, commit = io.BytesIO(), [], 1, 0
    writer = writing.SegmentWriter(file.write, 1)
    writer.begin_segment()
    for _ in range(rng.randrange(1, 60)):
        if rng.random() < 0.15:
            term += 1
            del log[rng.randint(commit, len(log)) :]
        log.append(messages.encode_entry(Entry(0, term, len(log) + 1, rng.randbytes(rng.randrange(1, 40)))))
        writer.add_entry(log[-1])
        if rng.random() < 0.4:
            writer.commit(term, commit := rng.randint(commit, len(log)))
    return file.getvalue(), log, commit


def read(raw, first, report):
    entries = following.committed_entries(
        [writing.FIRST_SEGMENT], lambda _, at, size: raw[at : at + size], first, report
    )
    return (entry.raw for entry in entries)


def test_only_committed_entries_are_followed():
    for seed in range(300):
        rng = Random(seed)
        raw, log, recorded = random_wal(rng)
        reported, first = rng.randint(recorded, len(log)), rng.randint(1, len(log))
        assert [*read(raw, first, Report(reported))] == log[first - 1 : reported]


@pytest.mark.slow
def test_a_damaged_wal_never_yields_a_wrong_entry():
    for seed in range(2000):
        rng = Random(seed)
        raw, log, _ = random_wal(rng)
        damaged, at = bytearray(raw), rng.randrange(len(raw) - 8)
        damaged[at] ^= 1 << rng.randrange(8)
        found = []
        with contextlib.suppress(Lacking):
            found.extend(read(bytes(damaged), 1, Report(len(log))))
        assert found == log[: len(found)], seed


def test_a_snapshot_from_the_leader_does_not_commit_the_entries_that_it_replaces():
    file = io.BytesIO()
    writer = writing.SegmentWriter(file.write, 1)
    writer.begin_segment()
    writer.add_entry(messages.encode_entry(Entry(0, 1, 1, b"stale")))
    raw = file.getvalue()
    assert [*read(raw, 1, Report(1, term=2))] == []
    writer.write_record(SNAPSHOT, messages.encode_snapshot_record(SnapshotRecord(9000, 2, None)))
    writer.commit(2, 9000)
    with pytest.raises(Lacking, match="snapshot"):
        next(read(file.getvalue(), 1, Report(9000)))


def test_any_change_to_an_object_is_detected():
    parts = [shipment(1, 5, START), shipment(6, 5, START + 1), shipment(6, 9, START + 2)]
    raw = b"".join(part.encode() for part in parts)
    assert [*shipments.parse(raw[at : at + 7] for at in range(0, len(raw), 7))] == parts
    for at in range(len(raw)):
        with pytest.raises(ValueError):
            [*shipments.parse([raw[:at] + bytes([raw[at] ^ 1 << at % 8]) + raw[at + 1 :]])]


@pytest.mark.slow
def test_overlapping_shipments_merges_into_few_objects_without_a_gap(tmp_path):
    store, rng, ends = DirectoryStore("store", tmp_path), Random(0), [1, 1]
    for second in range(0, 3 * 3600, 120):
        for archiver in (0, 1):
            part = shipment(ends[archiver] + 1, max(ends) + rng.randrange(3), START + second + archiver)
            store.put(shipments.piece_of(SERIES, part.header).key, [part.encode()])
            ends[archiver] = part.header.last
    (before,) = layout.spans_of(layout.pieces_in(store.objects()))
    groups = [*upkeep.groups_to_merge([before])]
    for group in (*groups, *groups):  # the second pass is another archiver with the same listing
        upkeep.merge(store, group)
    (after,) = layout.spans_of(layout.pieces_in(store.objects()))
    assert (after.first, after.last, after.until) == (before.first, before.last, before.until)
    assert len(after.pieces) < 40 < len(before.pieces)
    headers = [part.header for piece in after.pieces for part in shipments.read(store, piece)]
    assert {index for it in headers for index in range(it.first, it.last + 1)} == set(range(2, before.last + 1))
