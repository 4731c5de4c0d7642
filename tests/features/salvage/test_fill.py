"""Gaps are filled with exactly the records that etcd wrote, and only from the same timeline."""

import shutil
from pathlib import Path
from random import Random

import pytest

from requorum.etcd.bolt import bbolt
from requorum.etcd.wal import waldir, writing
from requorum.features.salvage import combine
from tests.features.salvage.test_engine import salvage_alone
from tests.fixtures import archive, kubernetes, store

PAGE = 4096


def items(db, name=b"key"):
    with bbolt.Bolt(str(db)) as bolt:
        return {bytes(item.key): bytes(item.value) for item in bolt.items(bolt.bucket(name))}


def overwrite(db, offset, data):
    with db.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def destroy(db, *needles):
    """Zero every page that contains one of ``needles``, including freed copies."""
    raw = db.read_bytes()
    for offset in range(2 * PAGE, len(raw), PAGE):
        if raw[offset + 8] == bbolt.LEAF and any(needle in raw[offset : offset + PAGE] for needle in needles):
            overwrite(db, offset, bytes(PAGE))


def members(root, kind, minor):
    killed = archive.unpack(store.path_of(kind, minor), root, Path("/nonexistent"))
    return [(member.data_dir / "member/snap/db", member.data_dir / "member/wal") for member in killed.members]


def purged(wal_dir, target):
    """Return a copy of a WAL that no longer starts with an empty store."""
    log = waldir.read_log(str(wal_dir))
    entries = [entry for index, entry in log.entries.items() if index > 10]
    writing.write_wal(
        str(target), member_id=1, cluster_id=log.cluster_id, marks=[], entries=entries, state=log.hard_state
    )
    return target


@pytest.mark.parametrize("minor", ["3.4", "3.7"])
def test_wal_fills_any_lost_leaf(tmp_path, minor):
    ((db, wal),) = members(tmp_path, "one", minor)
    original, out = items(db), tmp_path / "out"
    destroy(db, min(original), max(original), *Random(1).sample(sorted(original), 3))
    assert salvage_alone(db, out).gaps
    assert combine.combine([db], [wal], out).result.lossless
    assert items(out) == original


@pytest.mark.parametrize("helper", ["purged wal", "peer"])
def test_recent_gap_is_filled(tmp_path, helper):
    (db, wal), *_, (peer, _) = sorted(members(tmp_path, "crashed", "3.5"), key=lambda pair: max(items(pair[0])))
    original, out = items(db), tmp_path / "out"
    destroy(db, sorted(original)[-30])
    destroy(peer, min(original))
    dbs, wals = ([peer], []) if helper == "peer" else ([], [purged(wal, tmp_path / "wal")])
    assert salvage_alone(db, out).gaps
    assert combine.combine(dbs, wals, out, primary=db).result.lossless
    assert items(out) == original


def test_tail_has_the_records_that_a_later_member_wrote(tmp_path):
    (db, wal), *_, (peer, _) = sorted(members(tmp_path, "crashed", "3.6"), key=lambda pair: max(items(pair[0])))
    combined = combine.combine([db], [wal], tmp_path / "out", with_tail=True)
    assert not combined.findings.omitted_entries
    assert items(peer).keys() - items(db).keys()
    assert items(peer).items() <= items(tmp_path / "out").items()


def test_another_cluster_fills_nothing(tmp_path):
    (db, _), (other, wal) = (members(tmp_path / minor, "crashed", minor)[0] for minor in ("3.5", "3.6"))
    original = items(db)
    destroy(db, sorted(original)[-30])
    assert combine.combine([db, other], [wal], tmp_path / "out").result.gaps
    assert items(tmp_path / "out").items() < original.items()


def test_wal_makes_up_for_a_truncated_db(tmp_path):
    db, wal = members(tmp_path, "crashed", "3.5")[0]
    combine.combine([db], [wal], tmp_path / "whole", with_tail=True)
    db.write_bytes(db.read_bytes()[: 20 * PAGE])
    destroy(db, b"consistent_index")
    assert not combine.combine([db], [wal], tmp_path / "out", with_tail=True).result.gaps
    for name in (b"key", b"lease"):
        assert items(tmp_path / "out", name) == items(tmp_path / "whole", name)


def test_old_backup_does_not_resurrect_compacted_keys(tmp_path):
    stored = kubernetes.unpack(tmp_path)
    db, out = stored.compacted / "member/snap/db", tmp_path / "out"
    original = items(db)
    destroy(db, *sorted(original.keys() & items(stored.snapshot).keys())[-12:])
    combine.combine([db, stored.snapshot], [], out)
    assert items(out).items() < original.items()
    wal = purged(stored.compacted / "member/wal", tmp_path / "wal")
    assert combine.combine([db, stored.snapshot], [wal], out).result.lossless
    assert items(out) == original


@pytest.mark.parametrize("helper", ["wal", "backup", "unchecked copy"])
def test_flipped_bit_is_corrected_only_from_a_checksummed_input(tmp_path, helper):
    stored = kubernetes.unpack(tmp_path)
    db, out = stored.data_dir / "member/snap/db", tmp_path / "out"
    original, copy = items(db), Path(shutil.copy(db, tmp_path / "copy"))
    value = next(value for value in original.values() if b"/registry/services/specs/default/kubernetes" in value)
    db.write_bytes(db.read_bytes().replace(value, value[:-20] + bytes([value[-20] ^ 1]) + value[-19:]))
    wals = [purged(stored.data_dir / "member/wal", tmp_path / "wal")] if helper == "wal" else []
    dbs = {"wal": [], "backup": [stored.snapshot], "unchecked copy": [copy]}[helper]
    result = combine.combine([db, *dbs], wals, out).result
    assert result.lossless == (items(out) == original) == (helper != "unchecked copy")


def test_purged_wal_fills_a_compacted_gap(tmp_path):
    member = kubernetes.unpack(tmp_path).compacted / "member"
    db, out = member / "snap/db", tmp_path / "out"
    original = items(db)
    destroy(db, b"/registry/services/specs/default/kubernetes")
    result = combine.combine([db], [purged(member / "wal", tmp_path / "wal")], out).result
    assert items(out) == original
    assert result.lossless
