"""The only member of a cluster elects itself, even on damaged files."""

import shutil

import pytest

from requorum.base.runtime.polling import wait_until
from requorum.features.rehearsal import wreck

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def _verdict(requorum, one):
    return requorum.json("survey", "-i", one.inventory)["verdict"]


def test_cause_is_the_lost_wal_although_the_member_serves(requorum, one):
    shutil.rmtree(one.data / "member" / "wal")
    one.start()
    verdict = _verdict(requorum, one)
    assert (verdict["rule_code"], verdict["cause"]["code"]) == ("live-db-contradicts-wal", "wal-missing")


def test_cause_is_the_hole_that_etcd_cut_out_of_its_wal(requorum, one):
    one.start()
    for number in range(40):
        one.call("/v3/kv/put", key="aw==", value="dnZ2" * (20 + number))
    revision, position = one.revision(), wreck.read_position(one.first)
    assert wait_until(lambda: wreck.read_position(one.first).consistent_index >= position.last_index, 10)
    one.kill()
    with one.wal.open("r+b") as wal:
        hole = wal.read(4 << 20).index(b"vvv" * 30) // 512 * 512 + 512
        wal.seek(hole)
        wal.write(bytes(1024))
    one.start()
    verdict = _verdict(requorum, one)
    assert (verdict["rule_code"], verdict["cause"]["code"]) == ("live-db-contradicts-wal", "wal-damaged")
    assert [source["last_resort"] for source in verdict["sources"]] == [False]
    requorum("fence", "-i", one.inventory, *one.yes, code=(0, 3))
    requorum("recover", "-i", one.inventory, *one.yes, code=(0, 3))
    assert one.revision() >= revision
