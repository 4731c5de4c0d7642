"""Another db reveals a stale last leaf, unless a restore or etcd 3.4's lagging index explains its later records."""

import pytest

from requorum.etcd import protowire
from requorum.features.salvage import combine
from requorum.features.salvage.model import END, START, Gap, Record, main_of, revision_key
from requorum.features.salvage.read.examine import examine
from requorum.features.salvage.read.remains import Offer
from requorum.features.salvage.repair.comparing import name_of
from requorum.features.salvage.write.snapshot import write_snapshot
from tests.features.objects.workload import rewrite_wal
from tests.features.salvage.test_fill import items, members
from tests.fixtures import kubernetes


def rewritten(db, target, records=None, **buckets):
    """Return a well-formed copy of a db, without a trailer or freed pages, that has other records or buckets."""
    written = [Record(*item) for item in (records or items(db)).items()]

    with examine(db) as remains:
        for name, found in buckets.items():
            remains.set_bucket(name, found)
        remains.tree.pieces.remove(START, END)
        remains.add_records("test", [Offer(Gap(START, END), written)])
        write_snapshot(remains, target)
    target.write_bytes(target.read_bytes()[:-32])
    return target


def index_of(db):
    return main_of(items(db, b"meta")[b"consistent_index"])


def with_index(db, target, index):
    return rewritten(db, target, meta=items(db, b"meta") | {b"consistent_index": index.to_bytes(8)})


def oldest_first(root, minor):
    return sorted(members(root, "crashed", minor), key=lambda pair: index_of(pair[0]))


def ending_before(peer, db, target):
    """Return a copy of ``db`` that ends five revisions before ``peer``."""
    end = revision_key(main_of(max(items(peer))) - 4)
    return rewritten(db, target, {key: value for key, value in items(db).items() if key < end})


@pytest.mark.parametrize("minor", ["3.4", "3.6"])
def test_member_at_the_same_index_fills_a_stale_last_leaf(tmp_path, minor):
    (peer, _), *_ = oldest_first(tmp_path, minor)
    db, out = ending_before(peer, peer, tmp_path / "db"), tmp_path / "out"
    assert combine.combine([peer], [], out, primary=db).result.lossless
    assert items(out) == items(peer)


@pytest.mark.parametrize("with_wal", [False, True])
def test_member_at_a_lower_index_reveals_a_stale_last_leaf(tmp_path, with_wal):
    (peer, _), _, (db, wal) = oldest_first(tmp_path, "3.6")
    original, out, hole = items(db), tmp_path / "out", range(index_of(peer) - 6, index_of(peer) - 3)
    ending_before(peer, db, tmp_path / "db").replace(db)
    if with_wal:  # a hole stops the replay at the end of the db
        rewrite_wal(wal.rename(tmp_path / "wal"), wal, lambda index: index > 10 and index not in hole)
    result = combine.combine([db, peer], [wal] * with_wal, out).result
    assert result.lossless == with_wal != result.revision_may_be_lower
    assert items(out) == (original if with_wal else items(db))


def test_cluster_that_was_restored_from_the_db_opens_no_gap(tmp_path):
    (db, _), _, (later, _) = oldest_first(tmp_path, "3.6")
    restored = with_index(later, tmp_path / "restored", index_of(later) - index_of(db) + 3)
    assert combine.combine([restored], [], tmp_path / "out", primary=db).result.lossless
    assert items(tmp_path / "out") == items(db)


def test_wal_overrules_a_member_whose_index_is_behind_its_records(tmp_path):
    (db, wal), _, (later, _) = oldest_first(tmp_path, "3.6")
    peer = with_index(later, tmp_path / "peer", index_of(db))
    assert combine.combine([peer], [wal], tmp_path / "out", primary=db).result.lossless
    assert items(tmp_path / "out") == items(db)


@pytest.mark.parametrize("minor", ["3.4", "3.6"])
def test_later_deletion_at_the_same_index_proves_nothing_on_etcd_3_4(tmp_path, minor):
    (db, _), *_ = oldest_first(tmp_path, minor)
    last = Record(*max(items(db).items()))
    deletion = {revision_key(main_of(last.key) + 1) + b"t": protowire.bytes_field(1, name_of(last))}
    peer = rewritten(db, tmp_path / "peer", items(db) | deletion)
    assert combine.combine([peer], [], tmp_path / "out", primary=db).result.lossless
    assert items(tmp_path / "out") == items(db if minor == "3.4" else peer)


def test_member_that_was_compacted_as_far_supplies_a_missing_start(tmp_path):
    peer, out = kubernetes.unpack(tmp_path).compacted / "member/snap/db", tmp_path / "out"
    db = rewritten(peer, tmp_path / "db", dict(sorted(items(peer).items())[5:]))
    assert combine.combine([peer], [], out, primary=db).result.lossless
    assert items(out) == items(peer)
