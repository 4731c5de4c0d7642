"""Damage that hides a term change, and so may hide that the entries before it were overwritten."""

import dataclasses

import pytest

from requorum.etcd.messages import Entry
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import damage
from tests.helpers.wal_rewrite import rewrite_wal

from .scene import entry_record


def change_leader(data, index):
    """End the WAL with a new leader's entries from ``index`` on. No earlier record says what was committed."""
    log = waldir.read_log(str(data / "member/wal"))
    term = log.last[0] + 1
    entries = [log.entries[number] for number in range(1, index)] + [Entry(0, term, index, b"")]
    entries += [
        dataclasses.replace(log.entries[number], term=term, index=number + 1)
        for number in range(index, log.last[1] + 1)
    ]
    rewrite_wal(data / "member/wal", log, entries, entries[-1].index)


@pytest.mark.parametrize("own_db", [True, False])
def test_entries_before_the_damage_are_replayed_but_unproven(scene, plain, own_db):
    data, late = scene.disk(plain["end"], db=False), plain["late"]
    if own_db:
        (data / "member/snap/db").write_bytes((plain["early"].root / "m1/member/snap/db").read_bytes())
    change_leader(data, late.index + 1)
    record = entry_record(data, late.index + 1)
    damage.write_at(record.path, record.offset, bytes(entry_record(data, late.index + 2).end - record.offset))
    assert waldir.read_log(str(data / "member/wal")).uncertain[-1].last == late.index
    source = scene.rebuilds(plain["end"], late.revision)
    assert source.loss.unproven
    assert not source.pieces[-1].proven
