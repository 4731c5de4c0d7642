"""A claim that no write is lost names the bootstrap or restore with which the disks begin."""

import contextlib
import json
import shutil
from random import Random

import pytest

from requorum.etcd import protowire
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import first_start
from requorum.features.rehearsal.gateway import b64
from requorum.verdict.decide import decide
from tests.helpers import evidence

from .clusters import db_revision
from .process import wait_until
from .test_reverted_quorum import _restore_by_hand, _verdict

CREATED = "since this cluster was created at revision 1"


def _put_and_kill(one, count):
    for number in range(count):
        one.call("/v3/kv/put", key=b64(f"new/{number}"))
    wait_until(lambda: db_revision(one.first) == one.revision(), "the db has every write")
    one.kill()


def test_power_cut_keeps_a_one_line_loss(requorum, three):
    lines = requorum("survey", "-i", three.inventory, "--verify", code=0).out.splitlines()
    assert f"  loss: no write lost {CREATED}" in lines


def test_purged_wals_show_no_origin():
    members = [evidence.member(n, evidence.db(90), evidence.log(n, 100, first=50)) for n in evidence.THREE]
    verdict = decide(evidence.survey(*members))
    assert verdict.since is None
    assert verdict.summary.endswith("no write lost")


@pytest.mark.slow
@pytest.mark.etcd
def test_wiped_cluster_is_qualified_everywhere(requorum, one, on_terminal):
    shutil.rmtree(one.data)
    one.start()
    _put_and_kill(one, 5)
    since = _verdict(requorum, one)["since"]
    assert (since["kind"], since["revision"], since["revision_exact"]) == ("created", 1, True)
    assert json.loads(requorum("plan", "-i", one.inventory, "-o", "json", code=0).out)["since"] == since
    rebuilt = requorum("rebuild", one.data, "-o", one.root / "out.db", "--etcd-dir", one.etcd_dir, code=0).out
    assert f"no write lost {CREATED} (first started about {since['started_about']})" in rebuilt
    code, screen = on_terminal(f"{one.confirm}\n".encode(), "recover", "-i", one.inventory)
    assert code == 0, screen
    for claim in ("no write is lost", "covers only writes"):
        assert f"{claim} {CREATED}" in " ".join(screen.split())
    assert CREATED in requorum("runs", "-o", "json", code=0).out


@pytest.mark.slow
@pytest.mark.etcd
@pytest.mark.parametrize("bump", [0, 5000])
def test_restore_revision_is_exact_only_if_it_is_certain(requorum, one, bump):
    _restore_by_hand(one, one.members, *([f"--bump-revision={bump}", "--mark-compacted"] if bump else []))
    claim = f"since this cluster was restored at revision {dbfile.read_facts(str(one.saved)).revision + bump}"
    assert _verdict(requorum, one)["summary"].endswith(claim)
    one.start()
    _put_and_kill(one, 100)
    assert f"{claim} (first started about" in _verdict(requorum, one)["summary"]
    one.start()
    one.call("/v3/kv/deleterange", key=b64("absent"))
    _put_and_kill(one, 1)
    assert f"{claim} or later" in _verdict(requorum, one, "--verify")["summary"]


@pytest.mark.parametrize(
    ("seconds", "expected"), [(1_700_000_000, "2023-11-14 22:13:20 UTC"), (60, ""), (1_900_000_000, "")]
)
def test_time_is_read_from_a_request_id_unless_the_clock_was_implausible(seconds, expected):
    request = protowire.int_field(1, 0xABCD << 48 | seconds * 1000 % (1 << 40) << 8 | 1)
    for encoded in (request, protowire.bytes_field(100, request)):
        assert first_start.request_time(encoded, 1_800_000_000) == expected


def test_random_requests_raise_only_wire_errors():
    rng = Random(1)
    for _ in range(2000):
        body = rng.choice([b"", b"\x08"]) + rng.randbytes(rng.randrange(12))
        with contextlib.suppress(protowire.WireError):
            first_start.request_time(rng.choice([body, protowire.bytes_field(100, body)]), 1_800_000_000)
