"""Salvage a db of three levels after a lost write left a well-formed page of another tree near its top."""

import pytest

from lab import etcds
from requorum.etcdfiles.bolt import bbolt
from requorum.salvage.combine import combine
from tests.damage import rawdisk
from tests.salvage.campaign import contents, stores
from tests.salvage.campaign.judge import Judgment
from tests.salvage.campaign.scenes import Scene

pytestmark = pytest.mark.etcd


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return stores.create(1, tmp_path_factory.mktemp("stale") / "store", etcds.STABLE, ["deep", "compacted", "freelist"])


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
