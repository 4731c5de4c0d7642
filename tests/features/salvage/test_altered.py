"""Altered bytes that leave a page well formed are found without a second copy, where the db contradicts itself."""

from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest

from requorum.etcd import messages, protowire
from requorum.etcd.messages import encode_key_value
from requorum.features.salvage import combine
from requorum.features.salvage.model import main_of, revision_key
from requorum.features.salvage.read import values
from tests.damage import rawdisk
from tests.features.salvage.campaign import contents
from tests.features.salvage.campaign.stores import DB
from tests.features.salvage.test_engine import salvage_alone
from tests.features.salvage.test_fill import PAGE, destroy, items, members, overwrite
from tests.features.salvage.test_fill_end import rewritten
from tests.fixtures import kubernetes


@pytest.fixture
def stored(tmp_path):
    return kubernetes.unpack(tmp_path)


def leaves_of(db):
    pages = rawdisk.open_db(db)
    return [list(rawdisk.items(pages, pgid)) for pgid in contents.layout(pages)["leaf"]]


def name_in(record):
    return contents.field(record, contents.NAME)


def test_flipped_sub_revision_is_rejected_without_a_root(tmp_path):
    db = rewritten(members(tmp_path, "crashed", "3.6")[0][0], tmp_path / "db")
    original, out = items(db), tmp_path / "out"
    # A deletion shows that compaction had not reached the records after it.
    item = next(
        item
        for leaf in leaves_of(db)
        for before, item in pairwise(leaf[:-1])
        if len(before.key) == 18 and len(item.key) == 17
    )
    overwrite(db, item.at - 1, b"\x04")
    destroy(db, b"consistent_index")
    result = salvage_alone(db, out)
    assert items(out).items() == original.items() - {(item.key, item.value)}
    assert any(gap.low <= item.key < gap.high for gap in result.gaps)


def test_flipped_sub_revision_of_a_compacted_record_is_reported_if_a_copy_differs(stored, tmp_path):
    db = rewritten(stored.compacted / DB, tmp_path / "db")
    item = next(leaf[1] for leaf in leaves_of(db) if len(leaf) > 2)
    overwrite(db, item.at - 8, (256).to_bytes(8))  # as after the deletion of 256 keys in the same transaction
    assert salvage_alone(db, tmp_path / "out").lossless
    result = combine.combine([stored.compacted / DB], [], tmp_path / "out", primary=db).result
    assert result.unverified_keys == (name_in(item.value),)


def test_altered_create_revision_is_reported(stored, tmp_path):
    original = items(stored.data_dir / DB)
    key, put = next((k, put) for k, v in original.items() if (put := messages.decode_key_value(v)).version == 2)
    altered = original | {key: encode_key_value(replace(put, create_revision=put.create_revision - 1))}
    db = rewritten(stored.data_dir / DB, tmp_path / "db", altered)
    assert salvage_alone(db, tmp_path / "out").unverified_keys == (put.key,)


@pytest.mark.parametrize("name", [b"scheduledCompactRev", b"finishedCompactRev"])
def test_flipped_bit_in_a_compact_revision_does_not_raise_the_revision(stored, tmp_path, name):
    source, out = stored.compacted / DB, tmp_path / "out"
    meta, original = items(source, b"meta"), items(source)
    db = rewritten(source, tmp_path / "db", meta=meta | {name: revision_key(main_of(meta[name]) ^ 1 << 15)})
    result = salvage_alone(db, out)
    assert result.damage
    assert (result.revision, items(out), items(out, b"meta")) == (main_of(max(original)), original, meta)


def test_page_of_text_inside_an_encrypted_value_is_damage():
    noise, text = Random(1).randbytes(3 * PAGE), b"key: value\n" * PAGE
    for shift, verdict in ((0, values.DAMAGED), (100, values.SOUND)):
        raw = noise[: PAGE + shift] + text[:PAGE] + noise[2 * PAGE + shift :]
        assert values.assess(raw, 64, len(raw), PAGE) == verdict


@pytest.mark.parametrize("torn", [False, True])
def test_last_value_that_ends_like_another_page_is_reported(stored, tmp_path, torn):
    put = messages.KeyValue(key=b"/text", create_revision=3, mod_revision=3, version=1, value=b"x" * 2400, lease=0)
    first = replace(put, key=b"/first", create_revision=2, mod_revision=2, value=b"x")
    db = rewritten(
        stored.data_dir / DB,
        tmp_path / "db",
        {revision_key(2): encode_key_value(first), revision_key(3): encode_key_value(put)},
    )
    start = leaves_of(db)[0][0].at // PAGE * PAGE + 2048
    ending = protowire.int_field(1, 9000) * 9 if torn else b"x" * 27  # a value may be padded with zeros
    overwrite(db, start, ending.ljust(PAGE - 2048, b"\0"))
    assert salvage_alone(db, tmp_path / "out").unverified_keys == ((b"/text",) if torn else ())


def test_altered_page_count_of_a_small_bucket_hides_no_leaf(stored, tmp_path):
    source = stored.data_dir / DB
    leases = {n.to_bytes(8): protowire.int_field(1, n) + protowire.int_field(2, 60) for n in range(1, 60)}
    db = rewritten(source, tmp_path / "db", lease=leases)
    pages = rawdisk.open_db(db)
    roles, leaf = contents.layout(pages), leaves_of(db)[3]
    lost, end = roles["leaf"][3], len(pages.raw) // PAGE
    overwrite(db, end * PAGE, end.to_bytes(8, "little") + pages.raw[lost * PAGE + 8 : roles["leaf"][4] * PAGE])
    overwrite(db, lost * PAGE, bytes(PAGE))
    overwrite(db, roles["small bucket"][0] * PAGE + 12, b"\x40")
    salvage_alone(db, tmp_path / "out")
    assert {item.key for item in leaf} <= items(tmp_path / "out").keys()
