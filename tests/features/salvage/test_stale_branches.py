"""Salvage a db of three levels after a lost write left a well-formed page of another tree near its top."""

from itertools import pairwise

import pytest

from lab.tools import etcds
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.layout import encode_leaf, encode_page
from requorum.features.salvage.combine import combine
from requorum.features.salvage.model import main_of
from tests.damage import rawdisk
from tests.features.salvage.campaign import contents, stores
from tests.features.salvage.campaign.judge import Judgment
from tests.features.salvage.campaign.scenes import Scene

pytestmark = pytest.mark.etcd


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return stores.create(1, tmp_path_factory.mktemp("stale") / "store", etcds.STABLE, ["deep", "compacted", "freelist"])


@pytest.mark.slow
def test_an_inner_branch_in_place_of_the_top_page_hides_no_loss(store, tmp_path):
    scene = Scene(store.members[0] / stores.DB, tmp_path / "db")
    db = rawdisk.open_db(scene.original)
    with bbolt.Bolt(str(scene.original)) as bolt:
        top = bolt.bucket(b"key").root
        *_, (_, inner) = bbolt.branch_items(bolt.page(top))
        children = len(bbolt.branch_items(bolt.page(inner)))
    assert inner in contents.layout(db)["branch"]
    stale = bytearray(db.raw[inner * db.size :][: db.size])
    stale[:8] = top.to_bytes(8, "little")
    stale[16 * children + 8 : 16 * children + 16] = db.root.to_bytes(8, "little")  # its last leaf's page was reused
    scene.db.write_bytes(db.raw[: top * db.size] + stale + db.raw[(top + 1) * db.size :])
    combined = combine([scene.db], [], tmp_path / "salvaged.db")
    assert not Judgment(store, scene, tmp_path / "salvaged.db", combined).failures


def test_a_root_that_points_to_an_old_leaf_is_not_trusted_without_an_older_root(store, tmp_path):
    original = store.members[0] / stores.DB
    db = rawdisk.open_db(original)
    with bbolt.Bolt(str(original)) as bolt:
        top, leaf = bolt.bucket(b"key").root, next(bolt.leaves(bolt.bucket(b"key"))).pgid
    (tmp_path / "db").write_bytes(db.raw.replace(*(b"key" + pgid.to_bytes(8, "little") for pgid in (top, leaf))))
    result = combine([tmp_path / "db"], [], tmp_path / "salvaged.db").result
    assert result.consistent_index == 0
    assert not result.auth.exact


@pytest.mark.slow
def test_a_stale_branch_does_not_bring_back_a_record_that_another_leaf_shows_as_compacted(store, tmp_path):
    original = store.members[0] / stores.DB
    db, records = rawdisk.open_db(original), contents.buckets(original)["key"]
    before, removed, after = sorted(records)[:3]
    with bbolt.Bolt(str(original)) as bolt:
        *_, last = (leaf.pgid for leaf in bolt.leaves(bolt.bucket(b"key")))
        raw, free = bytearray(db.raw), bolt.meta.hwm
    for start in range(0, free * db.size, db.size):  # the trees of freed roots would vouch for the record
        if start != db.root * db.size and b"members_removed" in raw[start : start + db.size]:
            raw[start : start + db.size] = bytes(db.size)
    for pgid, keys in ((free, (before, after)), (last, ())):
        body = encode_leaf([(key, records[key]) for key in keys])
        page = encode_page(pgid, bbolt.LEAF, len(keys), body, db.size)
        raw[pgid * db.size : pgid * db.size + len(page)] = page
    (tmp_path / "db").write_bytes(raw)
    combine([tmp_path / "db"], [], tmp_path / "salvaged.db")
    assert contents.buckets(tmp_path / "salvaged.db")["key"].keys() & {before, removed, after} == {before, after}


def test_an_altered_branch_key_does_not_hide_the_first_record_of_a_lost_leaf(store, tmp_path):
    original = store.members[0] / stores.DB
    db = rawdisk.open_db(original)
    with bbolt.Bolt(str(original)) as bolt:
        (_, inner), *_ = bbolt.branch_items(bolt.page(bolt.bucket(b"key").root))
        key, leaf = next(  # the last child of a revision, so that the altered keys stay in order
            item for item, after in pairwise(bbolt.branch_items(bolt.page(inner))[1:]) if item[0][:8] != after[0][:8]
        )
        first, raw = bytes(key), bytearray(db.raw)
    raw[raw.index(first, inner * db.size) + 14] ^= 0x20
    raw[leaf * db.size : (leaf + 1) * db.size] = bytes(db.size)
    (tmp_path / "db").write_bytes(raw)
    result = combine([tmp_path / "db"], [], tmp_path / "salvaged.db").result
    assert main_of(first) <= result.compact_revision, "no sequence of revisions confirms the key"
    assert any(gap.low <= first < gap.high for gap in result.gaps)
