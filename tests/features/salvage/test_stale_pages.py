"""Well-formed pages and records that are outdated or altered are never taken on trust."""

import hashlib

import pytest

from lab.programs import run
from lab.tools import bbolt, etcds
from requorum.etcd import checksum
from requorum.features.rehearsal import cluster
from requorum.features.salvage import combine
from requorum.features.salvage.model import revision_key
from requorum.features.salvage.read.examine import examine
from tests.damage import rawdisk
from tests.features.salvage.campaign import contents
from tests.features.salvage.campaign.stores import DB, WAL, create
from tests.features.salvage.test_engine import salvage_alone
from tests.features.salvage.test_fill import PAGE, items, overwrite, purged
from tests.features.salvage.test_fill_end import rewritten
from tests.fixtures import kubernetes


@pytest.fixture
def stored(tmp_path):
    return kubernetes.unpack(tmp_path)


def flip(db, value, at):
    db.write_bytes(db.read_bytes().replace(value, value[:at] + bytes([value[at] ^ 1]) + value[at:][1:]))


def test_flipped_bit_in_the_first_key_of_a_leaf_invents_no_revision(stored, tmp_path):
    db, out = stored.data_dir / DB, tmp_path / "out"
    original, pages = items(db), rawdisk.open_db(db)
    first = next(iter(rawdisk.items(pages, contents.layout(pages)["leaf"][3])))
    overwrite(db, first.at - 2, b"\x20")
    salvage_alone(db, out)
    assert items(out).items() <= original.items()


def test_root_with_an_outdated_index_is_not_used(stored, tmp_path):
    db, out = stored.compacted / DB, tmp_path / "out"
    pages, index = rawdisk.open_db(db), items(db, b"meta")[b"consistent_index"]
    older = int.from_bytes(pages.raw[contents.layout(pages)["older meta"][0] * PAGE + 32 :][:8], "little")
    root = pages.raw[pages.root * PAGE :][:PAGE]
    overwrite(db, older * PAGE + 8, root[8:])
    overwrite(db, pages.root * PAGE, root.replace(b"_index" + index, b"_index" + (20).to_bytes(8)))
    assert salvage_alone(db, out).consistent_index == int.from_bytes(index)


@pytest.mark.versions
def test_stale_root_that_both_meta_pages_name_gives_no_index(stored, tmp_path):
    db, out = stored.compacted / DB, tmp_path / "out"
    original, pages, index = items(db), rawdisk.open_db(db), items(db, b"meta")[b"consistent_index"]
    run([bbolt.binary(), "surgery", "freelist", "rebuild", db, "--output", db := tmp_path / "db"])  # an empty commit
    root, count = pages.raw[pages.root * PAGE :][:PAGE], db.stat().st_size // PAGE
    overwrite(db, count * PAGE, count.to_bytes(8, "little") + root[8:])
    overwrite(db, pages.root * PAGE, root.replace(b"_index" + index, b"_index" + (20).to_bytes(8)))
    result = salvage_alone(db, out)
    assert not result.consistent_index
    assert not result.lossless
    assert items(out).items() >= original.items()


@pytest.mark.etcd
def test_writes_before_etcd_3_4_enabled_auth_do_not_count_as_denied(tmp_path):
    tools, out = etcds.directory_for("3.4.23"), tmp_path / "out"
    (member,) = cluster.write_configs(tmp_path, 1, tools, "salvage")
    puts = [f"put key-{n} {str(n) * 1500}" for n in range(8)]
    processes = cluster.start([member], tools)
    try:
        for command in ["user add root:secret", "role add root", "user grant-role root root", *puts, "auth enable"]:
            run([tools / "etcdctl", "--endpoints", member.client_url, *command.split()])
    finally:
        cluster.kill_at_once(processes)
    db = member.data_dir / DB
    original = items(db)
    db.write_bytes(db.read_bytes().replace(last := original[revision_key(9)], bytes(len(last))))
    wal = purged(member.data_dir / WAL, tmp_path / "wal")
    assert combine.combine([db], [wal], out).result.lossless
    assert items(out) == original


@pytest.mark.parametrize(("slot", "count"), [(0, 1), (1, 1), (0, 2)])
def test_lost_meta_pages_of_a_snapshot_hide_no_altered_value(stored, tmp_path, slot, count):
    db, out = stored.snapshot, tmp_path / "out"
    record = items(db)[revision_key(78)]
    overwrite(db, slot * PAGE, bytes(count * PAGE))
    assert salvage_alone(db, out).lossless
    overwrite(out, slot * PAGE, bytes(count * PAGE))
    assert salvage_alone(out, tmp_path / "again").lossless
    flip(db, record, -20)
    assert salvage_alone(db, out).checksum_mismatch


def test_oldest_put_of_a_wal_is_compared(stored, tmp_path):
    db, wal = stored.data_dir / DB, purged(stored.data_dir / WAL, tmp_path / "wal")
    log = next(wal.glob("*.wal")).read_bytes()[: 1 << 20]
    record = next(record for record in items(db).values() if contents.field(record, contents.VALUE) in log)
    flip(db, record, -20)
    result = combine.combine([db], [wal], tmp_path / "out").result
    assert result.unverified_keys == (contents.field(record, contents.NAME),)


def test_altered_value_that_looks_like_a_fork_is_reported(stored, tmp_path):
    db = stored.data_dir / DB
    record = items(db)[revision_key(78)]
    db.write_bytes(db.read_bytes().replace(record, record[:-40] + b"x" * 20 + record[-20:]))
    result = combine.combine([stored.snapshot], [], tmp_path / "out", primary=db).result
    assert result.unverified_keys == (contents.field(record, contents.NAME),)


def test_altered_lease_is_reported(stored, tmp_path):
    db, copy = stored.data_dir / DB, tmp_path / "copy"
    copy.write_bytes(db.read_bytes())
    flip(db, min(items(db, b"lease").values()), -1)
    assert not combine.combine([copy], [], tmp_path / "out", primary=db).result.leases.exact


@pytest.mark.slow
@pytest.mark.etcd
def test_freed_pages_of_a_compacted_member_fill_an_older_backup(tmp_path):
    store = create(2, tmp_path / "store", etcds.STABLE, ["compacted", "16 KiB pages", "freelist"])
    member, db, out = store.members[1] / DB, store.backups[1], tmp_path / "out"
    original, pages, raw = items(db), rawdisk.open_db(db), member.read_bytes()
    assert pages.size == 16 << 10
    # Which freed pages etcd has reused varies, so append one.
    leaf, count = contents.layout(pages)["leaf"][0], len(raw) // pages.size
    member.write_bytes(raw + count.to_bytes(8, "little") + pages.raw[leaf * pages.size :][8 : pages.size])
    lost = min({item.key for item in rawdisk.items(pages, leaf)} - items(member).keys())
    db.write_bytes(pages.raw.replace(lost + original[lost], lost + bytes(len(original[lost]))))
    combine.combine([member], [], out, primary=db)
    assert items(out)[lost] == original[lost]


def append_page(db, page):
    pgid = db.stat().st_size // PAGE
    overwrite(db, pgid * PAGE, pgid.to_bytes(8, "little") + page[8:PAGE])
    return pgid


def root_with_index(db, change):
    pages, index = rawdisk.open_db(db), items(db, b"meta")[b"consistent_index"]
    changed = (int.from_bytes(index) + change).to_bytes(8)
    return pages.raw[pages.root * PAGE :][:PAGE].replace(b"_index" + index, b"_index" + changed)


def test_tree_that_was_rewritten_without_a_change_may_lack_its_end(stored, tmp_path):
    db, out = stored.compacted / DB, tmp_path / "out"
    original, pages, root = items(db), rawdisk.open_db(db), root_with_index(db, -1)
    with examine(db) as remains:
        top, older = remains.basis.root.buckets["key"].root, remains.file.metas[1].root
    overwrite(db, older * PAGE + 8, root[8:])
    assert salvage_alone(db, out).lossless
    copy = append_page(db, pages.raw[top * PAGE :])
    overwrite(db, older * PAGE + 8, root[8:].replace(*(b"key" + pgid.to_bytes(8, "little") for pgid in (top, copy))))
    assert salvage_alone(db, out).revision_may_be_lower
    assert items(out) == original


def test_root_that_is_two_commits_old_gives_no_index(stored, tmp_path):
    db, out = stored.compacted / DB, tmp_path / "out"
    with examine(db) as remains:
        top, slot = remains.basis.root.buckets["key"].root, remains.file.metas[1].slot
    for change in (1, 2):  # the later trees are lost
        append_page(db, root_with_index(db, change).replace(b"key" + top.to_bytes(4, "little"), b"key\xff\xff\0\0"))
    overwrite(db, slot * PAGE, bytes(PAGE))
    assert not salvage_alone(db, out).consistent_index


def test_freed_root_that_points_to_one_leaf_closes_no_earlier_gap(stored, tmp_path):
    db, out = stored.compacted / DB, tmp_path / "out"
    pages = rawdisk.open_db(db)
    first, *_, last = sorted(contents.layout(pages)["leaf"], key=lambda n: next(iter(rawdisk.items(pages, n))).key)
    with examine(db) as remains:
        top = remains.basis.root.buckets["key"].root
    append_page(db, root_with_index(db, -5).replace(*(b"key" + pgid.to_bytes(8, "little") for pgid in (top, last))))
    db.write_bytes(db.read_bytes().replace(bytes(PAGE), b"x" * PAGE))
    overwrite(db, first * PAGE, b"x" * PAGE)
    assert salvage_alone(db, out).gaps


def erase_smallest_put(db):
    key, value = min((item for item in items(db).items() if len(item[0]) == 17), key=lambda item: len(item[1]))
    db.write_bytes(db.read_bytes().replace(key + value, key + bytes(len(value))))
    return key


def test_records_of_another_leaf_inside_a_torn_leaf_are_recovered(stored, tmp_path):
    db, out = stored.data_dir / DB, tmp_path / "out"
    original, pages = items(db), rawdisk.open_db(db)
    key = erase_smallest_put(db)
    record = key + original[key]
    torn = next(n for n in contents.layout(pages)["leaf"] if min(item.key for item in rawdisk.items(pages, n)) > key)
    overwrite(db, torn * PAGE + 512, (record + revision_key(1000)).ljust(PAGE - 512, b"\0"))
    salvage_alone(db, out)
    assert key in items(out)
    assert items(out).items() <= original.items()


@pytest.mark.parametrize("tear", [512, 2048])
def test_records_of_a_leaf_inside_a_torn_root_are_recovered(stored, tmp_path, tear):
    db, out = stored.data_dir / DB, tmp_path / "out"
    original, pages = items(db), rawdisk.open_db(db)
    key = erase_smallest_put(db)
    overwrite(db, pages.root * PAGE + tear, (key + original[key]).ljust(PAGE - tear, b"\0"))
    salvage_alone(db, out)
    assert key in items(out)
    assert items(out).items() <= original.items()


def test_record_across_freed_pages_without_a_header_is_compared(stored, tmp_path):
    db, out, key = stored.data_dir / DB, tmp_path / "out", revision_key(78)
    record, end = items(db)[key], db.stat().st_size
    freed = b"x" * (PAGE - 100) + key + record
    freed += bytes(-len(freed) % PAGE)
    overwrite(db, end, freed)
    assert salvage_alone(db, out).lossless
    flip(db, record, -20)
    overwrite(db, end, freed)
    assert salvage_alone(db, out).unverified_keys == (contents.field(record, contents.NAME),)


def test_snapshot_with_a_high_transaction_id_is_confirmed_only_if_the_id_survives(stored, tmp_path):
    db, out = stored.snapshot, tmp_path / "out"
    original, raw = items(db), bytearray(db.read_bytes()[:-32])
    for slot in (0, 1):
        meta = raw[16:64] + (10**9 - slot).to_bytes(8, "little")
        raw[slot * PAGE + 16 : slot * PAGE + 80] = meta + checksum.fnv1a64(meta).to_bytes(8, "little")
    db.write_bytes(raw + hashlib.sha256(raw).digest())
    overwrite(db, 0, bytes(PAGE + 32))
    assert salvage_alone(db, out).lossless
    overwrite(db, PAGE, bytes(PAGE))
    assert salvage_alone(db, out).checksum_mismatch
    assert items(out) == original


@pytest.mark.slow
def test_donor_is_used_again_after_another_proves_more_of_it(stored, tmp_path):
    source, out = stored.data_dir / DB, tmp_path / "out"
    original, raw = items(source), source.read_bytes()
    db, first, second = (tmp_path / name for name in ("db", "first", "second"))
    for path, lost in ((db, range(50, 200)), (first, ()), (second, (78,))):
        damaged = raw.replace(b"consistent_index", bytes(16)) if path == first else raw
        for key in (key for key in original if contents.number(key) in lost):
            damaged = damaged.replace(key + original[key], key + bytes(len(original[key])))
        path.write_bytes(damaged)
    # The first donor has no index, so only shared records relate it to the db.
    combine.combine([first, second], [], out, primary=db)
    assert revision_key(78) in items(out)


def top_and_older(db):
    with examine(db) as remains:
        return remains.basis.root.buckets["key"].root, remains.file.metas[1].root


def pointing_to(root, top, other):
    return root.replace(*(b"key" + pgid.to_bytes(8, "little") for pgid in (top, other)))


def test_unfinished_commit_that_reused_freed_pages_leaves_no_doubt(stored, tmp_path):
    db, out = stored.data_dir / DB, tmp_path / "out"
    original, (top, older) = items(db), top_and_older(db)
    earlier = contents.layout(rawdisk.open_db(db))["leaf"][-9]
    overwrite(db, older * PAGE + 8, pointing_to(root_with_index(db, -1), top, earlier)[8:])
    assert salvage_alone(db, out).lossless
    assert items(out) == original


def test_lost_branch_hides_no_lost_last_leaf_that_another_branch_lists(stored, tmp_path):
    db, out = rewritten(stored.data_dir / DB, tmp_path / "db"), tmp_path / "out"
    pages = rawdisk.open_db(db)
    roles = contents.layout(pages)
    (top,), (last,) = roles["branch"], roles["last leaf"]
    copy = pages.raw[top * PAGE + 8 :][: PAGE - 8]
    overwrite(db, top * PAGE, bytes(PAGE))
    assert salvage_alone(db, out).lossless
    for pgid in range(last, top):  # the last leaf's pages still hold earlier branches
        overwrite(db, pgid * PAGE, pgid.to_bytes(8, "little") + copy)
    assert salvage_alone(db, out).revision_may_be_lower


def test_last_leaf_in_place_of_the_top_page_hides_no_compacted_start(stored, tmp_path):
    source, out = stored.compacted / DB, tmp_path / "out"
    meta, original = items(source, b"meta"), items(source)
    compacted = dict.fromkeys((b"scheduledCompactRev", b"finishedCompactRev"), max(original)[:8] + b"_" + bytes(8))
    db = rewritten(source, tmp_path / "db", meta=meta | compacted)
    pages, (top, _) = rawdisk.open_db(db), top_and_older(db)
    append_page(db, root_with_index(db, -1))
    overwrite(db, pages.root * PAGE, pointing_to(root_with_index(db, 0), top, contents.layout(pages)["last leaf"][0]))
    assert not salvage_alone(db, out).lossless
    assert items(out) == original


def test_last_leaf_in_place_of_the_only_branch_hides_no_key_that_it_changes(stored, tmp_path):
    source, out = stored.data_dir / DB, tmp_path / "out"
    original = items(source)
    pages = rawdisk.open_db(db := rewritten(source, tmp_path / "db"))
    roles = contents.layout(pages)
    (top,), (last,) = roles["branch"], roles["last leaf"]
    start = next(iter(rawdisk.items(pages, last))).key
    meta = items(source, b"meta") | {b"scheduledCompactRev": revision_key(contents.number(start) - 1)}
    pages = rawdisk.open_db(rewritten(source, db, meta=meta))
    overwrite(db, pages.root * PAGE, pointing_to(root_with_index(db, 0), top, last))
    assert not salvage_alone(db, out).lossless
    assert items(out) == original
