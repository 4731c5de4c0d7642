"""The WAL and the other inputs reveal stale pages that the db itself does not."""

import shutil

import pytest

from lab.tools import etcds
from requorum.features.rehearsal.gateway import RequestFailed, b64
from requorum.features.salvage import combine
from requorum.features.salvage.command import salvage
from requorum.features.salvage.model import main_of
from tests.damage import rawdisk
from tests.etcd.replay import recording
from tests.features.salvage.campaign import contents, stores
from tests.features.salvage.campaign.stores import DB, WAL
from tests.features.salvage.test_fill import PAGE, destroy, items, overwrite, purged
from tests.features.salvage.test_fill_end import ending_before, index_of, oldest_first, rewritten, with_index
from tests.features.salvage.test_fill_histories import files_of
from tests.fixtures import kubernetes


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return stores.create(1, tmp_path_factory.mktemp("audit") / "store", etcds.STABLE, ["many leases"])


def codes(report):
    return [reason.code for reason in report.warning_reasons]


@pytest.mark.slow
@pytest.mark.parametrize("minor", ["3.4", "3.7"])
def test_entries_after_a_stale_index_are_not_applied_twice(tmp_path, minor):
    (db, wal), *_ = oldest_first(tmp_path, minor)
    combine.combine([db], [wal], tmp_path / "expected", with_tail=True)
    with_index(db, tmp_path / "db", index_of(db) - 9).replace(db)
    report = salvage([db, wal], tmp_path / "out")
    assert items(tmp_path / "out") == items(tmp_path / "expected")
    assert any("older than its tree" in damage for damage in report.damage)


@pytest.mark.slow
def test_member_with_a_stale_last_leaf_is_no_base_for_a_replay(tmp_path):
    (peer, _), _, (db, wal) = oldest_first(tmp_path, "3.6")
    original, out, stale = items(db), tmp_path / "out", ending_before(peer, peer, tmp_path / "peer")
    destroy(db, *(key for key in original if key > max(items(stale))))
    combine.combine([stale], [purged(wal, tmp_path / "wal")], out, primary=db)
    assert items(out) == original


@pytest.mark.etcd
def test_wal_completes_a_transaction_that_a_stale_page_cut_in_two(store, tmp_path):
    member, out = store.members[1], tmp_path / "out"
    original = items(member / DB)
    end = max(key for key in original if len(key) == 17 and key[9:] != bytes(8))
    db = rewritten(member / DB, tmp_path / "db", {key: value for key, value in original.items() if key < end})
    assert combine.combine([db], [member / WAL], out).result.lossless
    assert items(out) == original


@pytest.mark.etcd
@pytest.mark.parametrize("witness", ["wal", "member"])
def test_stale_leases_are_not_called_intact(store, tmp_path, witness):
    member, out = store.members[1], tmp_path / "out"
    leases = items(member / DB, b"lease")
    db = rewritten(member / DB, tmp_path / "db", lease={key: leases[key] for key in sorted(leases)[:-1]})
    dbs, wals = ([member / DB], []) if witness == "member" else ([], [member / WAL])
    result = combine.combine(dbs, wals, out, primary=db).result
    assert result.leases.exact == (witness == "wal") == (items(out, b"lease") == leases)
    assert combine.combine(dbs, wals, out, primary=member / DB).result.lossless


def test_key_without_its_lease_is_reported(tmp_path):
    (source, _), *_ = oldest_first(tmp_path, "3.6")
    db = rewritten(source, tmp_path / "db", lease={})
    assert codes(salvage([db], tmp_path / "out")) == ["salvage-bucket-incomplete"]


def test_snapshot_that_lost_its_end_may_be_newer_than_the_base(tmp_path):
    (older, _), _, (newer, _) = oldest_first(tmp_path, "3.6")
    snapshot, end = tmp_path / "snapshot", main_of(max(items(older)))
    salvage([newer], snapshot)
    destroy(snapshot, *(key for key in items(newer) if main_of(key) > end))
    report = salvage([snapshot, older], tmp_path / "out")
    assert (report.revision, codes(report)) == (end, ["salvage-end-unknown"])
    assert str(snapshot) in report.warnings[0]


@pytest.mark.slow
def test_damaged_end_is_no_concern_if_it_is_older_or_its_wal_is_there(tmp_path):
    (older, wal), _, (newer, _) = oldest_first(tmp_path, "3.6")
    destroy(older, max(items(older)))
    assert not combine.combine([newer, older], [], tmp_path / "out").cut_short
    destroy(older, b"consistent_index")
    assert combine.combine([newer, older], [], tmp_path / "out").cut_short == (older,)
    assert not combine.combine([newer, older], [wal], tmp_path / "out").cut_short


@pytest.mark.parametrize("role", ["branch", "leaf"])
def test_repaired_snapshot_is_lossless_only_if_its_checksum_matches(tmp_path, role):
    stored = kubernetes.unpack(tmp_path)
    db, original = stored.snapshot, items(stored.snapshot)
    overwrite(db, contents.layout(rawdisk.open_db(db))[role][0] * PAGE + 9, b"\x40")
    assert salvage([db], tmp_path / "out").complete
    assert items(tmp_path / "out") == original
    value = max(original.values(), key=len)
    altered = shutil.copy(db, tmp_path / "altered")
    altered.write_bytes(db.read_bytes().replace(value, value[:-20] + bytes([value[-20] ^ 1]) + value[-19:]))
    assert codes(salvage([altered], tmp_path / "doubtful")) == ["salvage-values-unverified"]


def test_snapshot_that_a_member_completes_is_checked_against_its_checksum(tmp_path):
    stored = kubernetes.unpack(tmp_path)
    db, original, out = stored.snapshot, items(stored.snapshot), tmp_path / "out"
    overwrite(db, contents.layout(rawdisk.open_db(db))["leaf"][2] * PAGE, bytes(PAGE))
    assert combine.combine([stored.data_dir / DB], [], out, primary=db).result.lossless
    assert items(out) == original


def test_snapshot_whose_branch_points_far_outside_the_file_is_salvaged(tmp_path):
    db = kubernetes.unpack(tmp_path).snapshot
    original = items(db)
    overwrite(db, contents.layout(rawdisk.open_db(db))["branch"][0] * PAGE + 16 + 16 * 3 + 13, b"\1")
    assert codes(salvage([db], tmp_path / "out")) == ["salvage-values-unverified"]
    assert items(tmp_path / "out") == original


def test_wal_completes_a_stale_last_leaf_that_ends_at_the_compact_revision(tmp_path):
    (source, wal), *_ = oldest_first(tmp_path, "3.6")
    original, out = items(source), tmp_path / "out"
    last = max(key for key in sorted(original)[:-5] if len(key) == 17)
    meta = items(source, b"meta") | {b"scheduledCompactRev": last}
    db = rewritten(source, tmp_path / "db", {key: value for key, value in original.items() if key <= last}, meta=meta)
    assert combine.combine([db], [purged(wal, tmp_path / "wal")], out).result.lossless
    assert items(out) == original


@pytest.mark.etcd
def test_denied_revocation_leaves_the_leases_intact(tmp_path_factory, etcd_dir, tmp_path):
    with recording.record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("open", 10)
        etcd.call("lease/grant", ID=7, TTL=9000)
        etcd.call("kv/put", key=b64("/leased"), lease=7)
        for name in ("root", "guest"):
            etcd.call("auth/user/add", name=name, password=name)
        etcd.call("auth/role/add", name="root")
        etcd.call("auth/user/grant", user="root", role="root")
        etcd.call("auth/enable")
        etcd.log_in("guest")
        with pytest.raises(RequestFailed):
            etcd.call("lease/revoke", ID=7)
        etcd.log_in("root")
        etcd.call("auth/disable")
        etcd.save("end")
    db, wal = files_of(etcd.moments["end"])
    assert combine.combine([db], [wal], tmp_path / "out").result.leases.exact
